"""Processes that are started one by one, each with a home of its own."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path

from dcnr.client.blocking import Client, Run
from dcnr.runtime.local.supervisor import Child, LocalNetwork
from tests.released import old_version
from tests.waiting import until


class Processes:
    """``folder`` has their homes, and the store of those that share one."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.store = folder / "store"
        self._spawner = LocalNetwork(folder, 0)
        self._running: list[Child] = []

    def launch(self, name: str, *arguments: str) -> Child:
        """``dcnr ARGUMENTS`` with the home ``name``."""
        self._running.append(child := self._spawner._spawn(name, list(arguments)))
        return child

    def start(self, name: str, *arguments: str) -> Child:
        """Like :meth:`launch`, but waits until the process says that it is ready."""
        child = self.launch(name, *arguments)
        self._spawner._wait_ready(child)
        return child

    def start_role(self, role: str, *arguments: str, old: bool = False) -> Child:
        """Starts an orchestrator or PNode on loopback without a charter. ``old``: of the oldest supported version."""
        with old_version() if old else nullcontext():
            name = f"old-{role}" if old else role
            return self.start(name, role, *arguments, "--listen", "127.0.0.1:0", "--insecure")

    def end(self) -> None:
        for child in self._running:
            child.kill()


def wait_for_nodes(client: Client, count: int) -> None:
    """Until so many PNodes are available."""
    until(lambda: sum(node.colour == "green" and not node.leaving for node in client.nodes()) >= count)


def hosts(local: LocalNetwork, run: Run) -> list[int]:
    """The numbers of the PNodes that have VNodes. On a busy machine, one of the three may seem too slow for any."""
    peers = {place.peer for place in run.info().placement}
    return [number for number, child in enumerate(local.pnodes) if child.peer in peers]
