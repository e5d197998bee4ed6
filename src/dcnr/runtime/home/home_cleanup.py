"""Finds and deletes the files of DCNR in a home folder by their names, so that other files of its user are never touched."""

from __future__ import annotations

import re
import shutil
from contextlib import suppress
from pathlib import Path

from dcnr.base.platform.durable import TEMPORARY
from dcnr.ids import AUDIT, SHARED, is_sha256

KERNELS = "kernels"
"""Folder of a home with the machine code of compiled kernels, a few megabytes."""
DISK_WARNING = "disk_warning.txt"
"""File of a home that says why the community's model does not fit; it is empty if that fits."""
SEARCH = "search"
"""Folder of a home with the search caches of commands and gateways."""
OWN_NAMES = (
    KERNELS,
    DISK_WARNING,
    "lock",
    "key",
    "peer_id",
    "certificate.pem",
    "join.json",
    "paused",
    "status.json",
    "reachability.json",
    "boot",
    "snapshots",
    "guarded",
    "retained",
    "sockets",
    "tables",
    "serving",
)
PERSISTED = "fence.json", "community.json"
"""Files that the state machine writes."""
LOG = "log.jsonl"
ROTATED_LOGS = f"{LOG}.2", f"{LOG}.1"
"""The old log files that are kept, the oldest first."""
LOGS = LOG, *ROTATED_LOGS, "stderr.log"
SOCKETS = "sockets"
_OF_SESSIONS = "snapshots", "guarded", "retained"
"""Folders of a home that have a subfolder for each session."""
_SESSION = re.compile(f"({AUDIT})?[0-9a-f]{{32}}(-[0-9]+|{SHARED})?")
CACHES = "serving", "tables"


def clear(home: Path) -> None:
    """Delete all snapshots and cached weights, tables and kernels from a PNode's home folder. No process may be using the folder."""
    remove_leftovers(home)
    for folder in session_folders(home):
        shutil.rmtree(folder, ignore_errors=True)
    for file in (file for kind in (*CACHES, KERNELS) for file in cached_files(home / kind)):
        file.unlink(missing_ok=True)


def remove_leftovers(home: Path) -> None:
    """Clean a home folder at startup: delete what only the previous process could use, and files that it left half written."""
    sessions, sha256 = session_folders(home), "[0-9a-f]" * 64
    for folder in (home / "retained", home / SOCKETS, *(one for one in sessions if one.name.endswith(SHARED))):
        shutil.rmtree(folder, ignore_errors=True)
    # Only names that DCNR gives: a user's backup such as .bashrc.20240131 looks like a temporary file.
    for folder, pattern in (
        *((home, TEMPORARY.format(name)) for name in (*OWN_NAMES, *PERSISTED)),
        *((folder, TEMPORARY.format(f"{sha256}*")) for folder in (*sessions, home / "serving", home / KERNELS)),
        *((home / kind, f"{sha256}.part") for kind in CACHES),
    ):
        for file in folder.glob(pattern):
            with suppress(OSError):
                file.unlink()


def session_folders(home: Path) -> list[Path]:
    """Lists the folders that are named like sessions: the user may keep other things in a home."""
    return [folder for kind in _OF_SESSIONS for folder in _listed(home / kind) if _SESSION.fullmatch(folder.name)]


def cached_files(folder: Path) -> list[Path]:
    return [file for file in _listed(folder) if is_sha256(file.stem)]


def _listed(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except OSError:
        return []
