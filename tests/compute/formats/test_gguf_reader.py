"""The GGUF reader agrees with the package ``gguf`` on valid files, and refuses all others within its bounds."""

import random
import struct
import tracemalloc

import gguf
import numpy as np
import pytest

from dcnr.compute.formats.gguf import reader as gguf_reader
from dcnr.compute.formats.gguf.reader import read_header
from dcnr.compute.formats.gguf.sources import Part, local_part
from dcnr.errors import InvalidData

pytestmark = pytest.mark.portable


TYPES = ["Q4_0", "Q4_1", "Q5_0", "Q5_1", "Q8_0", "Q4_K", "Q5_K", "Q6_K", "IQ4_NL", "IQ4_XS", "F16", "BF16", "F32"]
Kind, Value = gguf.GGMLQuantizationType, gguf.GGUFValueType


def part(data, size_bytes=None):
    """A file that begins with ``data``, and has zeros up to ``size_bytes``."""
    size_bytes = size_bytes or len(data)

    def read(first, count):
        assert 0 <= first <= first + count <= size_bytes
        return data[first : first + count].ljust(count, b"\0")

    return Part(name="a.gguf", size_bytes=size_bytes, read=read, digest=str)


def random_file(path, seed):
    """Writes metadata and tensors of random types with the package ``gguf``. All floats of the tensors are finite."""
    draw = random.Random(seed)
    writer = gguf.GGUFWriter(path, "llama")
    if seed % 2:
        writer.add_custom_alignment(draw.choice([8, 64, 256]))
    for number, kind in enumerate(draw.choices([one for one in Value if one != Value.ARRAY], k=8)):
        choices = {Value.STRING: ["", "公园", "a\nb"], Value.BOOL: [True, False]}.get(kind, [0, 3, 127])
        if draw.random() < 0.5:
            writer.add_key_value(f"key.{number}", draw.choices(choices, k=draw.randint(1, 5)), Value.ARRAY, kind)
        else:
            writer.add_key_value(f"key.{number}", draw.choice(choices) or choices[1], kind)
    for number in range(draw.randint(1, 4)):
        kind = Kind[draw.choice(TYPES)]
        shape = (draw.randint(1, 3), gguf.GGML_QUANT_SIZES[kind][1] * draw.randint(1, 2))
        writer.add_tensor(f"t.{number}", np.random.default_rng(seed).integers(0, 64, shape, np.uint8), raw_dtype=kind)
    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()
    return path


@pytest.mark.parametrize("seed", range(20))
def test_a_valid_file_is_read_as_the_package_gguf_reads_it(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(gguf_reader, "_READ_AHEAD_BYTES", 1 + 7 * seed)
    file = random_file(tmp_path / "a.gguf", seed)
    ours, theirs = read_header([local_part(file)]), gguf.GGUFReader(file)
    assert ours.metadata == {key: one.contents() for key, one in theirs.fields.items() if not key.startswith("GGUF.")}
    assert list(ours.tensors) == [tensor.name for tensor in theirs.tensors]
    for tensor, expected in zip(ours.tensors.values(), theirs.tensors, strict=True):
        assert (tensor.type, tensor.shape[::-1]) == (expected.tensor_type.name, tuple(expected.shape))
        assert b"".join(tensor.rows(row, 1).tobytes() for row in range(tensor.shape[0])) == expected.data.tobytes()


@pytest.mark.parametrize("seed", range(3))
def test_every_truncation_is_refused(seed, tmp_path):
    data = random_file(tmp_path / "a.gguf", seed).read_bytes()
    end = max(tensor.first + tensor.size_bytes for tensor in read_header([part(data)]).tensors.values())
    for size in range(end):
        with pytest.raises(InvalidData, match=f"found {size:,} bytes" if size >= 4 else "expected a GGUF file"):
            read_header([part(data[:size])])


@pytest.mark.parametrize("seed", range(10))
def test_a_mutated_header_is_refused_or_describes_disjoint_tensors_within_the_file(seed, tmp_path):
    data, draw, refused = random_file(tmp_path / "a.gguf", seed).read_bytes(), random.Random(seed), 0
    header_bytes = min(tensor.first for tensor in read_header([part(data)]).tensors.values())
    for _ in range(300):
        mutated = bytearray(data)
        for _ in range(draw.randint(1, 3)):
            number = draw.choice([0, 9, draw.randrange(256), 2**31, 2**32 - 1, 2**63, 2**64 - 32])
            new, at = number.to_bytes(8, "little")[: draw.choice([1, 4, 8])], draw.randrange(header_bytes)
            mutated[at : at + len(new)] = new
        try:
            tensors = read_header([part(bytes(mutated))]).tensors.values()
        except InvalidData:
            refused += 1
            continue
        used = [at for tensor in tensors for at in range(tensor.first, tensor.first + tensor.size_bytes)]
        assert len(used) == len(set(used))
        assert max(used, default=0) < len(mutated)
    assert 0 < refused < 300


def string(text):
    return struct.pack("<Q", len(text)) + text


def key(name, kind, value):
    return string(name) + struct.pack("<I", kind) + value


def array(kind, count, name=b"a"):
    return key(name, Value.ARRAY, struct.pack("<IQ", kind, count))


def tensor(name, shape, offset=0, kind=Kind.Q8_0):
    return string(name) + struct.pack(f"<I{len(shape)}QIQ", len(shape), *shape, kind, offset)


def header(keys=(), tensors=()):
    return b"".join([b"GGUF", struct.pack("<IQQ", 3, len(tensors), len(keys)), *keys, *tensors])


ONE = key(b"a", Value.UINT8, b"\1")
BAD = {
    "git lfs pull": b"version https://git-lfs.github.com/spec/v1\noid sha256:",
    "a web page": b"\n<!DOCTYPE html>",
    "begins with b'tjgg": b"tjgg\3",
    "big-endian": b"GGUF" + struct.pack(">IQQ", 3, 1, 1),
    "version 1,": b"GGUF\1",
    "4,294,967,296 tensors": b"GGUF" + struct.pack("<IQQ", 3, 2**32, 0),
    "4,294,967,296 keys": b"GGUF" + struct.pack("<IQQ", 3, 0, 2**32),
    "1,048,576 bytes in a string": header([struct.pack("<Q", 2**20)]),
    "1,073,741,824 bytes in a string": header([key(b"a", Value.STRING, struct.pack("<Q", 2**30))]),
    "a header of 67,108,9": header([key(b"a", Value.STRING, struct.pack("<Q", 2**26))]),
    "100,000,000 further elements": header([array(Value.STRING, 10**8)]),
    "2,097,152 further elements": header([array(Value.UINT8, 1) + b"\0", array(Value.UINT8, 2**21, b"b")]),
    "an array of arrays": header([array(Value.ARRAY, 1) + struct.pack("<IQ", Value.ARRAY, 1) * 5000]),
    "a value of the type 13": header([key(b"a", 13, b"")]),
    "the key a twice": header([ONE, ONE]),
    "a printable name": header([key(b"\x1b[2J", Value.UINT8, b"\1")]),
    "general.alignment 0": header([key(b"general.alignment", Value.UINT32, bytes(4))]),
    "general.alignment 'x'": header([key(b"general.alignment", Value.STRING, string(b"x"))]),
    "the tensor a twice": header([], [tensor(b"a", [32]), tensor(b"a", [32], 64)]),
    "5 dimensions": header([], [tensor(b"a", [32] * 5)]),
    "shape .0, 32.": header([], [tensor(b"a", [32, 0])]),
    "whole blocks of Q8_0": header([], [tensor(b"a", [16, 2])]),
    "at least 19,599,665": header([], [tensor(b"a", [2**32, 2**32])]),
    "at least 18,446,744": header([], [tensor(b"a", [32], 2**64 - 32)]),
    "a and b overlap": header([], [tensor(b"b", [32], 32), tensor(b"a", [32])]),
    "a multiple of 32": header([], [tensor(b"a", [32], 1)]),
    "split.count 3": header([key(b"split.count", Value.UINT16, b"\3\0")]),
}


@pytest.mark.parametrize("message", BAD)
def test_a_bad_header_of_a_large_file_is_refused_in_little_memory(message):
    tracemalloc.start()
    try:
        with pytest.raises(InvalidData, match=f"^a.gguf: found .*{message}"):
            read_header([part(BAD[message], 2**33)])
        assert tracemalloc.get_traced_memory()[1] < 4 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("name", TYPES)
def test_exactly_the_blocks_that_decode_to_nan_or_infinity_are_refused(name):
    block, block_bytes = gguf.GGML_QUANT_SIZES[Kind[name]]
    begin, refused = header([], [tensor(b"a", [block, 1], kind=Kind[name])]).ljust(96, b"\0"), 0
    for at in range(0, block_bytes, 2):
        for bits in (0x7C00, 0xFF80, 0x7BFF):
            data = np.ones((1, block_bytes), np.uint8)
            data.view("<u2")[0, at // 2] = bits
            with np.errstate(invalid="ignore"):
                finite = np.isfinite(gguf.dequantize(data, Kind[name])).all()
            read = read_header([part(begin + data.tobytes())]).tensors["a"].rows
            if finite:
                assert np.array_equal(read(0, 1), data)
                continue
            refused += 1
            with pytest.raises(InvalidData, match="a: found NaN or infinity"):
                read(0, 1)
    assert refused


def test_a_file_that_changes_while_it_is_read_is_refused(tmp_path):
    file = random_file(tmp_path / "a.gguf", 0)
    first = read_header([local_part(file)]).tensors["t.0"]
    file.write_bytes(b"GGUF")
    with pytest.raises(InvalidData, match="has changed while it was read"):
        first.rows(0, 1)
