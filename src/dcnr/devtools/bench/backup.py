"""``dcnr bench backup``: time and peak memory of a backup and a restore, at two sizes. It needs 16 GB of disk, and runs one round.

The store has the submissions of :mod:`.people`, and a release with random weights. ``dcnr backup`` reads it from a real orchestrator over TLS
on loopback, and has no local copy of the weights. The restore is that of ``dcnr init --restore``, without the installation of services.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, redirect_stdout, suppress
from pathlib import Path
from unittest.mock import patch

from dcnr.client.wiring import connect_async
from dcnr.community.membership.invite import Invite
from dcnr.devtools.bench.harness import Figure, Testbed, figure
from dcnr.devtools.bench.processes import call, peak_bytes
from dcnr.errors import Unavailable
from dcnr.ids import NetworkId, VNodeId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.protocol.session import release
from dcnr.protocol.session.log import definition_key
from dcnr.runtime.local.supervisor import LocalNetwork
from dcnr.runtime.store.folder import FolderStore

SIZES = (10_000, 100_000)
"""Numbers of submissions."""
WEIGHT_BYTES = 50_000
"""Bytes of weights for each submission."""
_VNODES = 40
_MEMORY_MIB = 1024.0


def write_store(folder: Path, submissions: int) -> None:
    """Founds a community in the state folder ``old``, and writes its store."""
    from dcnr.devtools.bench.people import fill

    with _orchestrator(folder / "old"):
        pass
    store, weights = FolderStore(_store(folder / "old")), {}
    fill(store.root, submissions, 1)
    for number in range(_VNODES):
        data = os.urandom(submissions * WEIGHT_BYTES // _VNODES)
        weights[VNodeId(f"block{number}")] = stored = release.WeightsObject(
            sha256=sha256_of(data), size_bytes=len(data)
        )
        store.create_now(release.weights_key(stored.sha256), data)
    model = release.Release(name="random", network=NetworkId(sha256_of(b"{}")), network_name="none", weights=weights)
    store.create_now(definition_key(model.network), b"{}")
    store.create_now(release.description_key(model.id), model.to_bytes())
    store.create_now(release.entry_key(1), json_bytes({"do": "add", "release": model.id, "unix_s": 0}))


def serve(state: Path) -> float:
    """Starts an orchestrator, and returns its peak memory in MiB when it has read the submissions and written their snapshot."""
    with _orchestrator(state) as network:
        asyncio.run(_read_submissions(network.address))
        while not FolderStore(_store(state)).list_now("snapshots/submissions/"):
            asyncio.run(_read_submissions(network.address))
        return peak_bytes(network.orchestrators[0].pid) / 2**20


def back_up(folder: Path) -> dict[str, float]:
    with _orchestrator(folder / "old") as network:
        orchestrator = network.orchestrators[0]
        invite = Invite(community=asyncio.run(_read_submissions(network.address)), addresses=(orchestrator.listen,))
        shutil.copytree(folder / "old" / "dcnr" / "client", folder / "home" / "dcnr" / "client")
        with _account(folder / "home"):
            ((seconds, mib),) = call(_backup_command, folder / "club.tar", str(invite))
        serving_mib = peak_bytes(orchestrator.pid) / 2**20
    return {"time of a backup": seconds, "dcnr backup": mib, "the orchestrator during a backup": serving_mib}


def restore(folder: Path) -> dict[str, float]:
    with _account(folder / "new"):
        ((seconds, mib),) = call(_restore_command, folder / "club.tar")
    return {"time of a restore": seconds, "the restore": mib, "the restored orchestrator": serve(folder / "new")}


def _backup_command(file: str, network: str) -> Iterator[tuple[float, float]]:
    from dcnr.cli.backup import backup

    begun = time.monotonic()
    with redirect_stdout(sys.stderr):
        backup(Path(file), takeover=True, network=network)
    yield time.monotonic() - begun, peak_bytes() / 2**20


def _restore_command(file: str) -> Iterator[tuple[float, float]]:
    from dcnr.cli.founding import record, restoring
    from dcnr.orchestrator.process.backup import verify

    begun, options = time.monotonic(), restoring.Restore(file=Path(file), key=None, incomplete=False, yes=True)
    record.folder().mkdir(parents=True)
    with options.file.open("rb") as opened:
        backup = asyncio.run(verify(opened, file))
        asyncio.run(options.make_home(backup, options.takeover(backup), record.Record()))
    restoring.place_store()
    yield time.monotonic() - begun, peak_bytes() / 2**20


async def _read_submissions(address: str) -> str:
    """Waits until an orchestrator has read its submissions, and returns its community's id."""
    async with connect_async(address) as client:
        while True:
            with suppress(Unavailable):
                await client.document_list()
                return (await client.status()).community
            await asyncio.sleep(client.limits.redial_first_s)


def _store(state: Path) -> Path:
    return state / "dcnr" / "orchestrator" / "store"


def _account(state: Path) -> AbstractContextManager[object]:
    """Gives this process and its children another state folder, so that the user's keys and copies stay out of it."""
    return patch.dict(os.environ, XDG_STATE_HOME=str(state))


@contextmanager
def _orchestrator(state: Path) -> Iterator[LocalNetwork]:
    with _account(state), LocalNetwork(state / "dcnr", 0, store=str(_store(state)), community=True) as network:
        yield network


def _with_processor_time(name: str, phase: Callable[[Path], dict[str, float]], folder: Path) -> dict[str, float]:
    """Runs a phase, and adds the processor time of its command and its orchestrator, on which other load has little effect."""
    before, results, after = os.times(), phase(folder), os.times()
    seconds = after.children_user + after.children_system - before.children_user - before.children_system
    return results | {f"processor time of {name}": seconds}


def measure(rounds: int) -> Iterator[Figure]:
    results = []
    for submissions in SIZES:
        with Testbed() as bed:
            write_store(bed.folder, submissions)
            serve(bed.folder / "old")
            backed_up = _with_processor_time("a backup", back_up, bed.folder)
            results.append(backed_up | _with_processor_time("a restore", restore, bed.folder))
    for name, value in results[-1].items():
        samples = [result[name] for result in results]
        if "time" in name:
            yield figure(name, value, "s", None, samples)
        else:
            yield figure(f"peak memory of {name}", value, "MiB", None, samples, at_most=_MEMORY_MIB)
