"""Runs a ModernBERT text encoder on the native kernels. A text's vector is the normalized final state of its first token."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import numpy as np

from dcnr.compute.inference.encoder_file import EncoderFile
from dcnr.compute.inference.rope import Rope, RopeTable
from dcnr.compute.kernels import flash_attention, rowwise
from dcnr.compute.kernels.binding import Call, Kernel, NDArray, aligned
from dcnr.compute.kernels.program import Program
from dcnr.compute.kernels.target import Target
from dcnr.errors import ComputeError
from dcnr.model.weight_formats import PANEL

_BATCH_TOKENS: Final = 128
"""Number of tokens up to which texts share a pass over the weights. The activations of more would not stay in the CPU's cache."""
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


class EncoderModel:
    """A compiled encoder. A vector's bits depend on neither the CPU, nor the number of threads, nor the other texts."""

    def __init__(self, file: EncoderFile, target: Target, threads: int = 1) -> None:
        self._file, self._config = file, file.config
        file.tokenizer.no_padding()
        file.tokenizer.enable_truncation(file.config.max_tokens)
        file.tokenizer.encode_special_tokens = True  # Their names in a text are ordinary text.

        compiler = self._compiler = _EncoderCompiler(file, target)
        last = len(file.config.windows) - 1
        compiler.norm("embeddings.norm", compiler.state)
        for layer in range(last):
            compiler.attend(layer)
            compiler.finish_layer(layer)
        compiler.attend(last)
        self._all_tokens = compiler.take_program(threads)
        # After the last attention, only the first token of each text matters.
        compiler.finish_layer(last)
        compiler.norm("final_norm", compiler.state)
        self._first_tokens = compiler.take_program(threads)

    def tokenize(self, text: str) -> list[int]:
        """Returns the truncated token ids of a text, between the model's special tokens."""
        return list(self._file.tokenizer.encode(_SURROGATE.sub("\ufffd", text)).ids)

    def encode(self, texts: Iterable[str]) -> NDArray:
        """Returns unit vectors as float32 [texts, dim]. Raises :class:`ComputeError` if the model's activations overflow."""
        batches = _batches(map(self.tokenize, texts), min(_BATCH_TOKENS, self._config.max_tokens))
        vectors = [_unit(state) for batch in batches for state in self._run(batch)]
        return np.array(vectors, np.float32).reshape(-1, self._config.dim)

    def _run(self, batch: Sequence[Sequence[int]]) -> NDArray:
        compiler = self._compiler
        locations = np.array([(len(tokens), position) for tokens in batch for position in range(len(tokens))])
        count, positions = len(locations), locations[:, 1]
        compiler.locations[:count] = locations
        compiler.state[:count] = self._file.embeddings(itertools.chain.from_iterable(batch))
        for table, cos_sin in compiler.ropes.values():
            cos_sin[:count] = table[positions]
        self._all_tokens(count)
        for buffer in (compiler.state, compiler.attended):
            buffer[: len(batch)] = buffer[:count][positions == 0]
        self._first_tokens(len(batch))
        return compiler.state[: len(batch)]


def _batches(sequences: Iterable[list[int]], most_tokens: int) -> Iterator[list[list[int]]]:
    batch: list[list[int]] = []
    for tokens in sequences:
        if batch and sum(map(len, batch)) + len(tokens) > most_tokens:
            yield batch
            batch = []
        batch.append(tokens)
    if batch:
        yield batch


def _unit(state: NDArray) -> NDArray:
    # The order of NumPy's own sums is not specified.
    length = math.sqrt(math.fsum(np.square(state, dtype=np.float64).tolist()))
    if not 0 < length < math.inf:
        raise ComputeError("the model computes vectors that are zero or not finite")
    return state.astype(np.float64) / length


class _EncoderCompiler:
    """The buffers of an encoder, and the kernel calls so far (:class:`dcnr.compute.kernels.matrix.Calls`)."""

    def __init__(self, file: EncoderFile, target: Target) -> None:
        self._file, self._target, self._config, self._rows = file, target, file.config, file.config.max_tokens
        self._calls: list[Call] = []
        self._temporaries: dict[tuple[str, tuple[int, ...]], NDArray] = {}
        self.locations = aligned((self._rows, 2), np.int64)
        self.state = aligned((self._rows, file.config.dim), np.float32)
        """The residual stream."""
        self.attended = aligned(self.state.shape, np.float32)
        """The result of the latest attention, before its output projection."""
        self._normalized = aligned(self.state.shape, np.float32)
        size = self._head_dim = file.config.dim // file.config.heads
        self.ropes: dict[float, tuple[RopeTable, NDArray]] = {}
        for theta in set(file.config.rope_thetas):
            table = RopeTable(Rope(size, theta, 1.0, "linear", 0, size // 2))
            self.ropes[theta] = table, aligned((self._rows, 2, size // 2), np.float32)

    def call(self, kernel: Kernel, **arguments: NDArray | float) -> None:
        self._calls.append(kernel.bind(self._target, **arguments))

    def temporary(self, name: str, *shape: int, dtype: Any = np.float32) -> NDArray:
        if (name, shape) not in self._temporaries:
            self._temporaries[name, shape] = aligned(shape, dtype)
        return self._temporaries[name, shape]

    def take_program(self, threads: int) -> Program:
        calls, self._calls = self._calls, []
        return Program(calls, self._rows, threads, self._target)

    def norm(self, name: str, y: NDArray) -> NDArray:
        """Appends a LayerNorm of :attr:`state` into ``y``, and returns ``y``."""
        x, gain, eps = self.state[:, None], self._file.norms[name][None], self._config.eps
        self.call(rowwise.norm, x=x, gain=gain, bias=np.zeros_like(gain), eps=eps, centered=True, y=y[:, None])
        return y

    def attend(self, layer: int) -> None:
        """Appends a layer's calls up to :attr:`attended`."""
        config, size = self._config, self._head_dim
        x = self.norm(f"layers.{layer}.attn_norm", self._normalized) if layer > 0 else self.state
        heads = self._linear(f"layers.{layer}.attn.Wqkv", x).reshape(self._rows, -1, size)
        _, cos_sin = self.ropes[config.rope_thetas[layer]]
        self.call(rowwise.rotate, x=heads[:, : 2 * config.heads], distance=size // 2, cos_sin=cos_sin, direction=1.0)
        q, k, v = np.split(heads, 3, axis=1)
        scale, window, y = 1 / math.sqrt(size), config.windows[layer], self.attended.reshape(q.shape)
        self.call(
            flash_attention.bidirectional, q=q, k=k, v=v, locations=self.locations, scale=scale, window=window, y=y
        )

    def finish_layer(self, layer: int) -> None:
        """Appends the rest of a layer, which computes each token by itself."""
        self._add(self._linear(f"layers.{layer}.attn.Wo", self.attended))
        x = self.norm(f"layers.{layer}.mlp_norm", self._normalized)
        gate, value = np.split(self._linear(f"layers.{layer}.mlp.Wi", x), 2, axis=1)
        if self._config.activation == "silu":
            self.call(rowwise.BINARY["swiglu"], a=value, b=gate, y=value)
        else:
            self.call(rowwise.UNARY[self._config.activation], x=gate, y=gate)
            self.call(rowwise.BINARY["multiply"], a=value, b=gate, y=value)
        self._add(self._linear(f"layers.{layer}.mlp.Wo", value))

    def _linear(self, name: str, x: NDArray) -> NDArray:
        matrix = self._file.matrices[name]
        y = self.temporary("output", self._rows, matrix.outputs)
        matrix.multiply(self, x, self.temporary("zero bias", matrix.panels, PANEL), y)
        return y

    def _add(self, term: NDArray) -> None:
        self.call(rowwise.BINARY["add"], a=self.state, b=term, y=self.state)
