"""Slices hold every number exactly, in few bytes, and bytes from other machines cannot do harm."""

import random
import tracemalloc

import numpy as np
import pytest
import zstandard

from dcnr.pnode.workers.data_parallel.shards import FlatBuffer, from_bytes, labels, to_bytes

(LABEL,) = labels("update", 1, 1)


@pytest.mark.parametrize("dtype", ["int8", "int16", "int32", "int64", "uint8", "uint16", "uint32", "uint64"])
@pytest.mark.parametrize("pack", [False, True])
def test_numbers_at_the_border_of_each_size_return(dtype, pack):
    limits = np.iinfo(dtype)
    borders = {sign * 2**bits + more for sign in (1, -1) for bits in range(65) for more in (-1, 0)}
    for number in sorted(borders):
        if limits.min <= number <= limits.max:
            numbers = np.array([0, number, number // 3, 0, 1], dtype)
            (found,) = from_bytes(LABEL, to_bytes(LABEL, [numbers], pack=pack), [(5, dtype)])
            assert found.tolist() == numbers.tolist()


def test_numbers_take_about_their_entropy_and_a_spike_costs_little():
    numbers = np.random.default_rng(0).normal(0, 8, 300_000).round().astype(np.int32)
    numbers[200_000] = -(2**31)
    data = to_bytes(LABEL, [numbers])
    assert 8 * len(data) / len(numbers) < 5.2, "the entropy is 5.05 bits"
    assert np.array_equal(from_bytes(LABEL, data, [(len(numbers), "int32")])[0], numbers)


@pytest.mark.parametrize("deviation", [0.2, 0.5, 1, 8])
def test_packed_numbers_take_about_their_entropy_however_sparse(deviation):
    numbers = np.random.default_rng(0).normal(0, deviation, 300_001).round().astype(np.int32)
    shares = np.unique(numbers, return_counts=True)[1] / len(numbers)
    packed, plain = (to_bytes(LABEL, [numbers], pack=pack) for pack in (True, False))
    assert 8 * len(packed) / len(numbers) < -shares @ np.log2(shares) + 0.2
    assert len(packed) < len(plain) or (deviation == 8 and packed == plain)
    assert np.array_equal(from_bytes(LABEL, packed, [(len(numbers), "int32")])[0], numbers)


@pytest.mark.parametrize("lengths", [(1,), (5, 1, 1, 9), (1000, 3, 64)])
@pytest.mark.parametrize("slices", [1, 3, 32])
def test_slices_are_equal_parts_whatever_the_tensors(lengths, slices):
    whole = np.arange(1, sum(lengths) + 1, dtype=np.int32)
    source, target = FlatBuffer(np.split(whole, np.cumsum(lengths)[:-1])), [np.zeros(n, np.int32) for n in lengths]
    sizes = []
    for label in labels("sum", 1, slices):
        (part,) = from_bytes(
            label, to_bytes(label, [source.between(*label.bounds(len(whole)))]), [(len(whole), "int32")]
        )
        FlatBuffer(target).put(label.bounds(len(whole))[0], part)
        FlatBuffer(target).add(label.bounds(len(whole))[0], part)
        sizes.append(len(part))
    assert len(sizes) == slices
    assert max(sizes) - min(sizes) <= 1
    assert np.concatenate(target).tolist() == (2 * whole).tolist()


def block(frame, planes=1):
    return LABEL.line() + bytes([planes]) + (len(frame).to_bytes(4, "little") + frame) * planes


def test_wrong_sizes_and_bombs_are_refused_without_memory():
    right, bomb = zstandard.compress(bytes(100)), zstandard.compress(bytes(1 << 24))
    unsized = zstandard.ZstdCompressor(write_content_size=False).compress(bytes(1 << 24))
    lying = right[: zstandard.frame_header_size(right)] + bomb[zstandard.frame_header_size(bomb) :]
    assert not from_bytes(LABEL, block(right), [(100, "int32")])[0].any()
    wrong = [block(frame) for frame in (bomb, unsized, lying, right + bomb, zstandard.compress(bytes(99)), b"")]
    tracemalloc.start()
    try:
        for data in (*wrong, block(right, planes=5), block(right) + b"\0"):
            with pytest.raises(ValueError, match=r"found|cannot be decoded"):
                from_bytes(LABEL, data, [(100, "int32")])
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("deviation", "pack"), [(300, False), (1, True)])
def test_damaged_bytes_are_refused_or_give_as_many_numbers(deviation, pack):
    """The sha256 of an object tells damage from other numbers."""
    chance, forms = random.Random(0), [(500, "int32")]
    data = to_bytes(LABEL, [np.array([round(chance.gauss(0, deviation)) for _ in range(500)], np.int32)], pack=pack)
    for at in range(len(data)):
        with pytest.raises(ValueError, match=r"truncated|is not shard"):
            from_bytes(LABEL, data[:at], forms)
        try:
            (found,) = from_bytes(LABEL, data[:at] + chance.randbytes(1) + data[at + 1 :], forms)
        except ValueError:
            continue
        assert len(found) == 500
