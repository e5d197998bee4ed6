"""The user's cache of packed weights and compiled kernels, with which a model starts quickly. It can be deleted at any time.

::

    kernels/HASH                            machine code
    packed/NAME-PATHS/VERSION/HASH.packed   the packed matrices of one version of a model's files, in one weight format
"""

from __future__ import annotations

import logging
import os
import re
import shutil
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path

from dcnr.base.platform import files, machine
from dcnr.compute.kernels.target import cache_in
from dcnr.ids import sha256_of

logger = logging.getLogger(__name__)

_DIGEST_DIGITS = 16
_NAME_CHARACTERS = 40
_ABANDONED_S = 600
"""Time without a write after which a temporary file counts as that of a killed process."""


def cache_kernels() -> None:
    """Lets this process keep its machine code for later ones."""
    cache_in(Path(os.environ.get("DCNR_KERNEL_CACHE") or machine.cache_folder(os.environ) / "kernels"))


def version_of(paths: Iterable[Path]) -> str:
    """Returns a digest that changes whenever one of the files is written or replaced, without reading them."""
    states = (path.stat() for path in paths)
    return _digest([(state.st_ino, state.st_size, state.st_mtime_ns, state.st_ctime_ns) for state in states])


def packed_folder(name: str, paths: Sequence[Path], version: str) -> Path | None:
    """Creates the folder for the packed form of one ``version`` of the weight files ``paths``, and deletes the others. ``name`` helps
    people to recognize it. Returns ``None`` if it cannot be created."""
    label = re.sub(r"[^\w.-]", "-", name)[-_NAME_CHARACTERS:]
    versions = (
        machine.cache_folder(os.environ) / "packed" / f"{label}-{_digest([str(path.resolve()) for path in paths])}"
    )
    # Another version of DCNR may import the same files differently.
    folder = versions / f"{metadata.version('dcnr')}-{version}"
    try:
        files.make_private_folder(folder)
        for outdated in set(versions.iterdir()) - {folder}:
            shutil.rmtree(outdated, ignore_errors=True)
    except OSError as error:
        logger.warning("the packed weights stay in memory, because %s cannot be written: %s", versions, error.strerror)
        return None
    for unfinished in folder.glob(".*"):
        with suppress(OSError):
            if time.time() - unfinished.stat().st_mtime > _ABANDONED_S:
                unfinished.unlink()
    return folder


def _digest(facts: object) -> str:
    return sha256_of(ascii(facts).encode())[:_DIGEST_DIGITS]
