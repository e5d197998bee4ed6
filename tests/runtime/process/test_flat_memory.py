"""The memory of an orchestrator returns to the operating system."""

import platform
import subprocess
import sys

import pytest

WORKLOAD = """
import asyncio, gc, sys, threading, weakref
import psutil
from dcnr.runtime.process import flat_memory

THREADS, BUFFER_BYTES = 8, 8 << 20

class Session:
    pass

def read_object(together):
    buffer = b"x" * BUFFER_BYTES
    together.wait()

async def main():
    before = psutil.Process().memory_info().rss
    bytes(2 * BUFFER_BYTES)  # Freeing it raises glibc's threshold for mmap, so that the buffers come from arenas.
    together = threading.Barrier(THREADS)
    threads = [threading.Thread(target=read_object, args=(together,)) for _ in range(THREADS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    gc.disable()
    for _ in range(2):
        session, freed = Session(), asyncio.Event()
        session.cycle = session
        weakref.finalize(session, freed.set)
        del session
        await freed.wait()
    return (psutil.Process().memory_info().rss - before) // BUFFER_BYTES

print(flat_memory.run(main(), interval_s=0.01))
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the arenas are glibc's")
def test_reference_cycles_and_the_buffers_of_threads_are_freed_again_and_again():
    buffers_kept = subprocess.check_output([sys.executable, "-c", WORKLOAD], text=True, timeout=60)
    assert int(buffers_kept) <= 0
