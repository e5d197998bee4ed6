"""Reads an evidence file that may be larger than the memory."""

from __future__ import annotations

import mmap
from collections.abc import Mapping
from pathlib import Path
from typing import cast

from dcnr.community.trust.evidence import VerifiedEvidence, from_file
from dcnr.ids import Sha256
from dcnr.runtime.driver.keys import verify


class _MappedParts:
    """A :class:`~dcnr.community.trust.evidence.FileContent` that maps the file anew for each part, whose pages are released with it."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def __len__(self) -> int:
        return self._path.stat().st_size

    def __getitem__(self, part: slice, /) -> bytes:
        return cast(bytes, memoryview(self._map())[part])

    def find(self, wanted: bytes, start: int, /) -> int:
        return self._map().find(wanted, start)

    def _map(self) -> mmap.mmap | bytes:
        with self._path.open("rb") as file:
            return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) if len(self) else b""


def open_evidence(path: Path) -> tuple[VerifiedEvidence, Mapping[Sha256, bytes]]:
    """Verifies a file as :func:`~dcnr.community.trust.evidence.from_file` does. The objects are read-only views."""
    return from_file(_MappedParts(path), verify)
