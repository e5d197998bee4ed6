"""The file of a text encoder: its configuration, int8 weights and tokenizer. ``docs/design/encoder.md`` describes the format."""

from __future__ import annotations

import json
import math
import mmap
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, BinaryIO, Final

import numpy as np
import zstandard
from tokenizers import Tokenizer

from dcnr.base.platform.durable import replacing
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.formats.grouped import GroupedMatrix, quantize
from dcnr.compute.kernels.language import CACHE_LINE_BYTES
from dcnr.compute.kernels.matrix import Matrix, Parameter, read_rows
from dcnr.compute.kernels.packing import pack
from dcnr.errors import InvalidData
from dcnr.model.weight_formats import GROUP, WEIGHT_FORMATS

EMBEDDINGS: Final = "embeddings.tok_embeddings"
_MAGIC: Final = b"DCNR encoder 1\n"
"""The first line. Stores keep these files, so another layout, also of :class:`GroupedMatrix`, needs another number."""
_PRECISION: Final = "int8"
_CHECKSUM_BYTES: Final = 4
_READ_BYTES: Final = 1 << 20
_EMBEDDING_ROWS: Final = 1024
"""Number of embeddings that are quantized at a time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EncoderConfig:
    """The shape of a ModernBERT model (Warner et al., 2024)."""

    vocab_size: int
    dim: int
    hidden_dim: int
    heads: int
    activation: str
    """A key of :data:`dcnr.compute.kernels.rowwise.UNARY`."""
    eps: float
    max_tokens: int
    """Length to which texts are truncated, with their special tokens."""
    windows: list[int]
    """For each layer, the least distance at which tokens do not attend to each other."""
    rope_thetas: list[float]

    def shapes(self) -> Iterator[tuple[str, tuple[int, ...]]]:
        """Yields the norms and linear layers in the file's order, by their names in ``transformers``."""
        yield "embeddings.norm", (self.dim,)
        for layer in range(len(self.windows)):
            if layer > 0:
                yield f"layers.{layer}.attn_norm", (self.dim,)
            yield f"layers.{layer}.attn.Wqkv", (3 * self.dim, self.dim)
            yield f"layers.{layer}.attn.Wo", (self.dim, self.dim)
            yield f"layers.{layer}.mlp_norm", (self.dim,)
            yield f"layers.{layer}.mlp.Wi", (2 * self.hidden_dim, self.dim)
            yield f"layers.{layer}.mlp.Wo", (self.dim, self.hidden_dim)
        yield "final_norm", (self.dim,)

    @property
    def embedding_dtype(self) -> np.dtype[Any]:
        """The record of a token's embedding. Unlike a row of a packed matrix, it is contiguous."""
        group = math.gcd(self.dim, GROUP)
        return np.dtype([("values", "i1", (self.dim // group, group)), ("scales", "<f4", (self.dim // group,))])


def write_encoder(target: Path, config: EncoderConfig, read: Callable[[str], Parameter], tokenizer: bytes) -> None:
    """Writes an encoder file atomically. ``read`` returns a weight by its name. Raises ``OSError``, and :class:`ComputeError` unless
    the weights are finite."""
    checksum = 0
    with replacing(target) as file:
        for part in _parts(config, read, tokenizer):
            file.write(part)
            checksum = zlib.crc32(part, checksum)
        file.write(checksum.to_bytes(_CHECKSUM_BYTES, "little"))


def _parts(config: EncoderConfig, read: Callable[[str], Parameter], tokenizer: bytes) -> Iterator[bytes]:
    yield _padded(_MAGIC + json.dumps(asdict(config)).encode() + b"\n")
    for name, shape in config.shapes():
        if len(shape) == 1:
            yield _padded(read_rows([read(name)], name).tobytes())
        else:
            matrix = pack([read(name)], _PRECISION, name)
            yield from (_padded(array.tobytes()) for array in (*matrix.arrays.values(), matrix.columns))
    embeddings = read(EMBEDDINGS)
    for first in range(0, config.vocab_size, _EMBEDDING_ROWS):
        rows = read_rows([embeddings], EMBEDDINGS, first, first + _EMBEDDING_ROWS)
        records = np.empty(len(rows), config.embedding_dtype)
        records["values"], records["scales"] = quantize(rows.reshape(records["values"].shape), np.int8)
        yield records.tobytes()
    yield zstandard.compress(tokenizer)


def _padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % CACHE_LINE_BYTES)


class EncoderFile:
    """An open encoder file. Its layers are mapped, so that processes share them, and its embeddings are read when they are needed."""

    def __init__(self, file: BinaryIO) -> None:
        """``file`` must stay open. Raises ``OSError``, and :class:`InvalidData` if it is damaged or has another format."""
        _verify(file)
        file.seek(len(_MAGIC))
        self.config = EncoderConfig(**json.loads(file.readline()))
        self._file, self._offset = file, file.tell()
        self._mapping = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        self.norms: dict[str, NDArray] = {}
        self.matrices: dict[str, Matrix] = {}
        for name, shape in self.config.shapes():
            if len(shape) == 1:
                self.norms[name] = self._next_array(shape, np.float32)
            else:
                placeholder = np.broadcast_to(0, shape)
                self.matrices[name] = GroupedMatrix(WEIGHT_FORMATS[_PRECISION], [placeholder], self._next_array)
        self._embeddings_offset = self._aligned_offset()
        file.seek(self._embeddings_offset + self.config.vocab_size * self.config.embedding_dtype.itemsize)
        self.tokenizer = Tokenizer.from_buffer(zstandard.decompress(file.read()[:-_CHECKSUM_BYTES]))

    def embeddings(self, tokens: Iterable[int]) -> NDArray:
        """Returns the embeddings as float32 [tokens, dim]. If they were mapped, most of the table would soon be resident."""
        dtype, data = self.config.embedding_dtype, bytearray()
        for token in tokens:
            self._file.seek(self._embeddings_offset + token * dtype.itemsize)
            data += self._file.read(dtype.itemsize)
        records = np.frombuffer(data, dtype)
        groups: NDArray = records["values"] * records["scales"][..., None]
        return groups.reshape(len(records), -1)

    def _aligned_offset(self) -> int:
        return self._offset + -self._offset % CACHE_LINE_BYTES

    def _next_array(self, shape: tuple[int, ...], dtype: Any) -> NDArray:
        array = np.frombuffer(self._mapping, dtype, math.prod(shape), self._aligned_offset())
        self._offset = self._aligned_offset() + array.nbytes
        return array.reshape(shape)


def _verify(file: BinaryIO) -> None:
    if file.read(len(_MAGIC)) != _MAGIC:
        raise InvalidData("the file is damaged, or is for a newer version of DCNR")
    checksum = zlib.crc32(_MAGIC)
    while piece := file.read(_READ_BYTES):
        checksum = zlib.crc32(piece, checksum)
    # All data that end with their own CRC-32 have the same one.
    if checksum != zlib.crc32(bytes(_CHECKSUM_BYTES)):
        raise InvalidData("the file is damaged")
