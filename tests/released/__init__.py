"""What released versions have stored, which every later one must open, and the one old peer that tests run.

Stored data is never removed from here. Each ``store-NAME.tar.gz`` has a finished and a suspended session, and
``store-NAME.json`` the sha256 of their weights.

========================  =============================================================================================
``store-format-1``        version 0.1: their dataset and model
``store-20ec03c``         0.2: a promoted release, and a data-parallel session with a delay that began with it
``store-ad64d92``         0.3: LoRA, adapter releases, people, submissions and an open vote
``person.json``           0.3: a person's link, and the entry that adds her to that store
``volunteer.json``        0.3: a volunteer's settings, totals and service
``store-4a2353c1``        0.4: a Qwen3.5 in Q4_K_M with an adapter release, two documents and a removed one
``evidence-4a2353c1``     0.4: the evidence of a wrong response, with the model's weights
``store-f53f83f5``        0.5: a join link, an unconfirmed person, corrections, an open question, a document's date
``store-1ac66107``        0.6: home links, an organizer, an erased person, a replaced document
``community-1ac66107``    0.6: the homes of three machines and a backup (:mod:`.community`)
========================  =============================================================================================

``source.tar.xz`` is the package of the old peer. These describe the last release, and the next one replaces them:

- ``surface.txt``: the Python names, commands and options that its documentation shows;
- ``imports.txt``: the names below the modules that its documentation imports (:mod:`.surface`);
- ``routes.json``: the form of its HTTP responses and metrics (:mod:`.routes`);
- ``proto/baseline.binpb``, in the root: its messages and services.

:mod:`.archive` writes the community, the source, the imports and the routes.
"""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from dcnr.runtime.local.forks import FORK_SERVERS, ORCHESTRATOR
from tests.sources import ROOT, STARTUP

OLDEST_COMMIT = "1ac66107"
"""The commit of the old peer, whose version is :data:`dcnr.base.limits.OLDEST_VERSION`."""
FOLDER = Path(__file__).parent
SOURCE = FOLDER / "source.tar.xz"
STORE = FOLDER / "store-format-1.tar.gz"
WEIGHTS: dict[str, str] = json.loads((FOLDER / "store-format-1.json").read_text())
"""The sha256 of the weights of each session in :data:`STORE`; the finished one first."""
CATALOGUE = "6fdd41d3f882d2112ef687ce7d5fcda6abd82096e28370d395bd7b5560f92835"
"""What the records in :data:`STORE` say of their node types."""


def unpack(file: Path, folder: Path) -> None:
    with tarfile.open(file) as archive:
        archive.extractall(folder)


def source_folder() -> Path:
    """The folder with the old peer's package. It is the same in all tests, which so share byte code and fork servers."""
    folder = ROOT / "build" / "released" / OLDEST_COMMIT
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as unpacked:
            unpack(SOURCE, Path(unpacked))
            with contextlib.suppress(OSError):  # Another worker was faster.
                Path(unpacked, "src").rename(folder)
    return folder


@contextlib.contextmanager
def old_version(source: Path | None = None) -> Iterator[None]:
    """The processes that start within this block run the old peer's code, or the package in the folder ``source``."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", os.pathsep.join([str(source or source_folder()), str(STARTUP)]))
        # With torch's CUDA build, each PNode would load it again in a process that looks for a GPU.
        patch.setenv("DCNR_PNODE_DEVICE", "cpu")
        yield


def old_command(*arguments: object) -> subprocess.CompletedProcess[str]:
    """Runs a command of the old peer, from the fork server of its orchestrators."""
    words = list(map(str, arguments))
    with old_version():
        environment = dict(os.environ)
    with FORK_SERVERS.running("dcnr.cli.main", words, environment, ORCHESTRATOR) as (process, errors):
        output = process.stdout.read().decode()
        return subprocess.CompletedProcess(words, process.wait(), output, errors())


def records(store: str) -> dict[str, bytes]:
    """The session records of a store, by session."""
    sessions = json.loads((FOLDER / f"{store}.json").read_text())
    with tarfile.open(FOLDER / f"{store}.tar.gz") as archive:
        found = {session: archive.extractfile(f"./sessions/{session}/record.json") for session in sessions}
        return {session: file.read() for session, file in found.items() if file is not None}
