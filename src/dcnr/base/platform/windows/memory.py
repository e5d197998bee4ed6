"""Reserved memory on Windows, which does not overcommit: an anonymous ``mmap`` would count in full against the machine's commit limit."""

import ctypes
import mmap
import weakref
from ctypes.wintypes import BOOL, DWORD, LPVOID

from dcnr.base.platform.windows.api import function

_MEM_COMMIT, _MEM_RESERVE, _MEM_DECOMMIT, _MEM_RELEASE, _PAGE_READWRITE = 0x1000, 0x2000, 0x4000, 0x8000, 0x04
_allocate = function("kernel32", "VirtualAlloc", LPVOID, LPVOID, ctypes.c_size_t, DWORD, DWORD)
_free = function("kernel32", "VirtualFree", BOOL, LPVOID, ctypes.c_size_t, DWORD)


def reserve(size_bytes: int, *, huge_pages: bool = True) -> memoryview:
    size_bytes = max(size_bytes, 1)
    address = _allocate(None, size_bytes, _MEM_RESERVE, _PAGE_READWRITE)
    block = (ctypes.c_ubyte * size_bytes).from_address(address)
    weakref.finalize(block, _free, address, 0, _MEM_RELEASE).atexit = False  # Daemon threads may still compute in it.
    return memoryview(block).cast("B")


def commit(part: memoryview) -> memoryview:
    if len(part):
        _allocate(ctypes.addressof(ctypes.c_ubyte.from_buffer(part)), len(part), _MEM_COMMIT, _PAGE_READWRITE)
    return part


def release(reservation: memoryview, kept_bytes: int) -> None:
    if part := reservation[kept_bytes + -kept_bytes % mmap.PAGESIZE :]:
        _free(ctypes.addressof(ctypes.c_ubyte.from_buffer(part)), len(part), _MEM_DECOMMIT)


def prefer_huge_pages(mapping: mmap.mmap) -> None:
    """Does nothing: large pages need a privilege that users lack."""
