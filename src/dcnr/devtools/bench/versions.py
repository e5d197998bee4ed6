"""Runs ``dcnr up`` and other commands of this version or of another one, for comparisons side by side."""

from __future__ import annotations

import os
import re
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from dcnr.base.platform import children, processes
from dcnr.errors import Unavailable, UsageError

_MAIN = "dcnr.cli.main"
_NETWORK = re.compile(rb"network at (127\.0\.0\.1:\d+)")
_GATEWAY = re.compile(rb"http://(127\.0\.0\.1:\d+)")


@dataclass(frozen=True, slots=True)
class RunningVersion:
    """A local network of one version, with the addresses of its orchestrator and its gateway."""

    network: str
    gateway: str
    environment: Mapping[str, str]

    def run(self, *arguments: object) -> None:
        """Runs a command of the same version on this network. Its exit code is ignored, and its errors go to standard error."""
        command = children.command(_MAIN, *arguments, "--network", self.network)
        subprocess.run(command, env=self.environment, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, check=False)


def output_of(home: Path, *arguments: object) -> str:
    """Runs a command of this version with the identity of :func:`running_up` in ``home``, and returns its output. Raises
    :class:`Unavailable` if it fails."""
    command = children.command(_MAIN, *arguments)
    done = subprocess.run(
        command, env=_environment(home), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, check=False
    )
    if done.returncode:
        raise Unavailable(f"`dcnr {arguments[0]} {arguments[1]}` has failed; its error is above")
    return done.stdout.decode().strip()


def _environment(home: Path) -> dict[str, str]:
    return os.environ | {"XDG_STATE_HOME": str(home), "PYTHONUNBUFFERED": "1"}


@contextmanager
def running_up(home: Path, sources: Path | None, *options: object) -> Iterator[RunningVersion]:
    """Runs ``dcnr up`` with a gateway. ``sources``: the folder ``src`` of another version; ``None`` = this version."""
    environment = _environment(home)
    if sources is not None:
        if not (sources / "dcnr" / "cli").is_dir():
            raise UsageError(f"expected the folder src of another version, found {sources}")
        environment["PYTHONPATH"] = str(sources.resolve())
    arguments = "up", "--home", home, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", *options
    process = children.start(_MAIN, arguments, environment | {"DCNR_LIFELINE": "1"})
    try:
        printed = b""
        for line in process.stdout:
            printed += line
            network, gateway = _NETWORK.search(printed), _GATEWAY.search(printed)
            if network and gateway:
                break
        else:
            raise Unavailable("`dcnr up` has ended without a gateway; its error is above")
        yield RunningVersion(network[1].decode(), gateway[1].decode(), environment)
        processes.request_stop(process.pid)
        process.wait()
    finally:
        children.end(process)
