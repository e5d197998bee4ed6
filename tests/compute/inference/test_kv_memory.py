"""The KV cache and training take memory from the system as they use it, also where the system does not overcommit."""

import ctypes
import gc
import sys

import numpy as np
import pytest

from dcnr.base.platform import machine, memory
from dcnr.compute.inference.kv_cache import KVCache
from dcnr.compute.kernels.attention import PAGE
from dcnr.errors import ComputeError
from dcnr.model import templates
from tests.compute.qlora.microbatches import ALL, Pipeline, examples, model_of, random_weights

pytestmark = pytest.mark.portable
on_windows = pytest.mark.windows(reason="other systems overcommit")

PAGE_BYTES = PAGE * 1024
MEM_COMMIT, MEM_RESERVE, MEM_FREE = 0x1000, 0x2000, 0x10000


def region_at(address):
    """The state and the size of the equal pages from ``address`` on, as Windows' MEMORY_BASIC_INFORMATION has them."""
    words = (ctypes.c_uint64 * 6)()
    assert ctypes.windll.kernel32.VirtualQuery(ctypes.c_void_p(address), words, ctypes.c_size_t(ctypes.sizeof(words)))
    return words[4] & 0xFFFFFFFF, words[3]


def cache_and_pages():
    cache = KVCache(slots=4, context=1 << 20, tokens=1 << 20, position_bytes=1024)
    return cache, cache.claim((PAGE_BYTES,), np.uint8)


def fill(cache, slot, pages):
    cache.place([(slot, position, 0) for position in range(cache.lengths[slot], pages * PAGE)])


@on_windows
def test_a_kv_cache_commits_the_most_pages_that_were_in_use_and_returns_them_at_its_end():
    cache, pages = cache_and_pages()
    address = pages.ctypes.data
    assert region_at(address) == (MEM_RESERVE, 1 << 30)
    fill(cache, 0, 2)
    fill(cache, 1, 3)
    cache.free(0)
    fill(cache, 2, 1)
    assert region_at(address) == (MEM_COMMIT, 5 * PAGE_BYTES)
    fill(cache, 2, 4)
    assert region_at(address) == (MEM_COMMIT, 7 * PAGE_BYTES)
    del cache
    gc.collect()
    assert not pages[:7].any(), "a view keeps the memory"
    del pages
    assert region_at(address)[0] == MEM_FREE


@pytest.mark.skipif(sys.platform == "darwin", reason="it takes released pages only when it needs them")
def test_compaction_keeps_the_content_and_returns_the_rest_to_the_system():
    cache, pages = cache_and_pages()
    state = cache.claim_per_sequence((8 << 20,), np.uint8)
    for slot, count in enumerate((300, 300, 2, 3)):
        fill(cache, slot, count)
        pages[cache.tables[slot, :count]], state[slot] = slot, slot
    for slot in (0, 1):
        cache.free(slot)
    with pytest.raises(ComputeError, match="does not fit"):
        cache.compact(4 * PAGE, 4, {})
    before_bytes = machine.resident_bytes()
    cache.compact(6 * PAGE, 2, {2: 1, 3: 0})
    assert before_bytes - machine.resident_bytes() > 590 * PAGE_BYTES + state[2:].nbytes - (1 << 20)
    assert (cache.lengths, cache.tables.max()) == ([3 * PAGE, 2 * PAGE, 0, 0], 4)
    for slot, count in enumerate((3, 2)):
        assert (pages[cache.tables[slot, :count]] == count).all()
        assert (state[slot] == count).all()
    fill(cache, 3, 100)
    pages[cache.tables[3, :100]] = 1  # What was released can be used again.


@on_windows
def test_a_short_microbatch_commits_only_its_part_of_a_slot():
    network = model_of(templates.llama(layers=4, dim=48, heads=4, vocab=100, context=256))
    pipeline = Pipeline(network, random_weights(network), host_of=lambda group: str(group // 9))
    slot = pipeline.forward(*examples([9], 256, 100), spare_bytes=ALL)[0].saved.slot
    state, size_bytes = region_at(np.frombuffer(slot.memory, np.uint8).ctypes.data)
    assert state == MEM_COMMIT
    assert slot.touched_bytes <= size_bytes < len(slot.memory) / 4


def test_a_kv_cache_that_gets_no_memory_stays_as_it_was(monkeypatch):
    def refuse(part):
        raise OSError("the paging file is too small")

    cache, _ = cache_and_pages()
    fill(cache, 0, 1)
    with monkeypatch.context() as full:
        full.setattr(memory, "commit", refuse)
        with pytest.raises(ComputeError, match="no memory left for the KV cache: the paging file is too small"):
            fill(cache, 0, 3)
    assert cache.lengths[0] == PAGE
    fill(cache, 0, 3)
    assert cache.tables[0, :3].tolist() == [0, 1, 2]
