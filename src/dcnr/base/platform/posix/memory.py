"""Large blocks of memory that are reserved at once and used gradually, on Linux and macOS."""

import mmap
import sys
from contextlib import suppress


def reserve(size_bytes: int, *, huge_pages: bool = True) -> memoryview:
    """Reserves address space, which is returned to the system with its last view. Use only the parts that :func:`commit` has returned."""
    # Private, because shared anonymous memory gets no huge pages.
    mapping = mmap.mmap(-1, max(size_bytes, 1), access=mmap.ACCESS_COPY)
    if huge_pages:
        prefer_huge_pages(mapping)
    return memoryview(mapping)


def commit(part: memoryview) -> memoryview:
    """Makes a part of a reservation usable, and returns it. New memory holds zeros. Raises ``OSError`` if the system has too little."""
    return part  # A page gets its memory when it is first touched.


def release(reservation: memoryview, kept_bytes: int) -> None:
    """Returns the memory after the first ``kept_bytes`` of a whole reservation to the system. That part needs :func:`commit` again, and
    its content is then undefined."""
    mapping, start = reservation.obj, kept_bytes + -kept_bytes % mmap.PAGESIZE
    assert isinstance(mapping, mmap.mmap)
    if start < len(mapping):
        # On macOS, MADV_DONTNEED keeps the content. On Linux, MADV_FREE leaves the pages in the resident set.
        mapping.madvise(mmap.MADV_DONTNEED if sys.platform == "linux" else mmap.MADV_FREE, start)  # type: ignore[attr-defined, unused-ignore]


def prefer_huge_pages(mapping: mmap.mmap) -> None:
    """Asks for huge pages where the system has them: a step reads all this memory, and small pages would miss the TLB."""
    with suppress(OSError, AttributeError):
        mapping.madvise(mmap.MADV_HUGEPAGE)  # type: ignore[attr-defined, unused-ignore]
