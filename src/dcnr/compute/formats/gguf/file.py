"""Writes a decoder or its LoRA adapter as a GGUF file for llama.cpp. :mod:`.text` has the metadata about text."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import BinaryIO

import gguf
import numpy as np

from dcnr.base.arrays import widened
from dcnr.compute.formats.adapters import adapted_tensors
from dcnr.compute.formats.exporting import file_tensors, match_family
from dcnr.compute.formats.gguf.hyperparameters import (
    GEMMA3_PERIOD,
    Metadata,
    checked,
    hyperparameters,
    refusal,
    score_scale,
)
from dcnr.compute.formats.gguf.layout import ROPE_FACTORS, gguf_tensors, is_matrix, rope_factors
from dcnr.compute.formats.tensor_map import TensorMap
from dcnr.compute.formats.weight_files import Array
from dcnr.compute.kernels.matrix import Parameter, Typed
from dcnr.errors import InvalidData
from dcnr.ids import VNodeId
from dcnr.model.lora import LoRA
from dcnr.model.model import Model

_Type = gguf.GGMLQuantizationType
_LARGEST = {_Type.F32: float(np.finfo(np.float32).max), _Type.F16: 65_504.0, _Type.Q8_0: 127 * 65_504.0}
"""Largest magnitude by tensor type. A block of Q8_0 has int8 values and a float16 scale."""
_CHUNK_VALUES = 1 << 22
"""Number of values that are converted at once, so that a large embedding is not copied several times."""
_OLLAMA_ENGINE = ("qwen3", "qwen3moe", "qwen35", "qwen35moe", "gemma3", "gemma4", "mistral3")
"""The architectures that Ollama 0.24 computes with its own code, and not with llama.cpp's."""
_QUANTIZED_BLOCK = 32
"""Number of weights in a quantized block. A matrix whose rows are not whole blocks is written in F16."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Tensor:
    name: str
    shape: tuple[int, ...]
    type: gguf.GGMLQuantizationType


class GgufModel:
    """A model as llama.cpp computes it. ``dtype``: ``f16`` or ``q8_0``. Raises :class:`InvalidNetwork` if llama.cpp cannot compute it."""

    def __init__(self, model: Model, dtype: str) -> None:
        match = match_family(model, b"")
        self._model, self._match = model, match
        self.architecture = match.family.gguf
        self.remarks: list[str] = []
        """Differences from DCNR that the user should know."""
        self.spec = checked(self.architecture, match.written, self.remarks)
        self._type = {"f16": _Type.F16, "q8_0": _Type.Q8_0}[dtype]
        self._hyperparameters = hyperparameters(match.family, self.spec)
        if self.architecture == "gemma3" and "attention.sliding_window_pattern" in self._hyperparameters:
            self.remarks.append(
                f"use llama.cpp: Ollama 0.24 gives Gemma 3 full attention in every {GEMMA3_PERIOD}th block"
            )
        if self.architecture.startswith("qwen3") and self._hyperparameters.get("rope.scaling.type") == "yarn":
            self.remarks.append("use llama.cpp: Ollama 0.24 computes Qwen 3 without YaRN's attention factor")
        self._mappings = tuple(gguf_tensors(match.family, self.spec))
        # A tensor with shares is written with the last one.
        self._tensors = [
            self._planned(one) for one in self._mappings if not one.share or one.share[1] + 1 == one.share[2]
        ]
        if kept := sum(tensor.type == _Type.F16 != self._type for tensor in self._tensors):
            self.remarks.append(f"{kept} matrices are in F16, because Q8_0 needs a row length that is a multiple of 32")

    def _planned(self, source: TensorMap) -> _Tensor:
        info, kind = self._model.vnodes[self._match.nodes[source.vnode]], _Type.F32
        # As in llama.cpp's converter, routers are not rounded: a small error would choose other experts.
        if is_matrix(info, source) and ".ffn_gate_inp" not in source.name:
            width = next(spec.shape[1] for spec in info.parameters if spec.name == source.parts[0][0])
            kind = _Type.F16 if width % _QUANTIZED_BLOCK else self._type
        return _Tensor(name=source.name, shape=source.file_shape(info), type=kind)

    def write(self, file: BinaryIO, weights: Callable[[VNodeId], Mapping[str, Array]], metadata: Metadata) -> None:
        """Write the model into an empty file that has a name. ``weights`` is called once for each VNode with parameters.

        Raises :class:`InvalidData` for a weight that is not finite or too large for its type, and ``OSError``.
        """
        self._begin_model(file, metadata, self._tensors)
        arrays = file_tensors(self._mappings, lambda vnode: weights(self._match.nodes[vnode]), Path(file.name).parent)
        for tensor, (_, array) in zip(self._tensors, arrays, strict=True):
            _write_tensor(file, tensor.name, tensor.type, self._scaled(tensor.name, array))

    def write_weights(self, file: BinaryIO, weights: Mapping[str, Parameter]) -> None:
        """Like :meth:`write`, but without a tokenizer, and from ``weights`` by ``<node id>.<name>``, of which only some rows are in memory
        at a time. Matrices with a GGUF type keep their bytes."""
        shares: dict[str, list[TensorMap]] = {}
        for mapping in self._mappings:
            shares.setdefault(mapping.name, []).append(mapping)
        tensors = []
        for tensor in self._tensors:
            matrix = next(iter(self._parameters(shares[tensor.name][0], weights).values()), None)
            tensors.append(
                replace(tensor, type=getattr(_Type, matrix.tensor_type)) if isinstance(matrix, Typed) else tensor
            )
        self._begin_model(file, {"tokenizer.ggml.model": "none"}, tensors)
        for tensor in tensors:
            for rows in self._chunks(tensor, shares[tensor.name], weights):
                if self._model.gguf and self._is_matrix(shares[tensor.name][0]):
                    file.write(np.ascontiguousarray(rows).data)
                else:
                    _write_rows(file, tensor.name, tensor.type, rows)
            _align(file)

    def _is_matrix(self, source: TensorMap) -> bool:
        return is_matrix(self._model.vnodes[self._match.nodes[source.vnode]], source)

    def _parameters(self, source: TensorMap, weights: Mapping[str, Parameter]) -> dict[str, Parameter]:
        """The parameters of which a tensor consists, without a bias that the model lacks."""
        keys = {name: f"{self._match.nodes[source.vnode]}.{name}" for name, _, _ in source.parts}
        return {name: weights[key] for name, key in keys.items() if key in weights}

    def _chunks(
        self, tensor: _Tensor, shares: Sequence[TensorMap], weights: Mapping[str, Parameter]
    ) -> Iterator[Array]:
        """Yields the rows of a tensor. Those whose rows need a conversion come whole, which are never the large ones."""
        source = shares[0]
        if len(shares) > 1 and source.share and source.share[0] == 0:
            for share in shares:
                yield from self._chunks(tensor, [share], weights)
            return
        stored = []
        for share in shares:
            named = self._parameters(share, weights).items()
            stored.append({name: value.stored if isinstance(value, Typed) else value for name, value in named})
        if self._is_matrix(source) and not (
            source.rows or source.columns or source.transposed or ".attn_q" in tensor.name
        ):
            for name, first, count in source.parts:
                step = max(1, _CHUNK_VALUES // tensor.shape[-1])
                for begin in range(first, first + count, step):
                    rows = slice(begin, min(begin + step, first + count))
                    yield np.concatenate([parameters[name][rows] for parameters in stored], axis=1)
        elif self._model.gguf and self._is_matrix(source):
            parts = [stored[0][name][first : first + count] for name, first, count in source.parts]
            yield np.concatenate(parts)[source.row_order()]
        else:
            yield self._scaled(tensor.name, source.to_file({name: rows[:] for name, rows in stored[0].items()}))

    def write_adapter(
        self, file: BinaryIO, lora: LoRA, weights: Callable[[VNodeId], Mapping[str, Array]], metadata: Metadata
    ) -> None:
        """Like :meth:`write`, but only a LoRA adapter of the model, in float32. ``weights`` returns the parameters of an adapter VNode."""
        if self.architecture in _OLLAMA_ENGINE:
            self.remarks.append(
                f"Ollama 0.24 applies no adapter to {self.architecture}, even with the Modelfile: use llama.cpp or --merge"
            )
        arrays: dict[str, Array] = {}
        for name, module in adapted_tensors(self._model, self._match, lora, self._mappings):
            if name.startswith("per_layer"):  # llama.cpp would load this adapter, and not apply it.
                raise refusal(f"an adapter for {name}", "none there: export with --merge")
            a, b = module.matrices(weights, lora.rank)
            # llama.cpp divides alpha by each tensor's own rank, which is the sum of those of its targets.
            arrays |= {f"{name}.lora_a": a, f"{name}.lora_b": self._scaled(name, b * len(module.parts))}
        header = {"general.type": "adapter", "adapter.type": "lora", "adapter.lora.alpha": lora.alpha}
        self._begin(file, header | metadata, arrays, ())

    def _begin_model(self, file: BinaryIO, metadata: Metadata, tensors: Iterable[_Tensor]) -> None:
        last, constants = self.spec.layers[-1], {}
        if last.rope and (last.rope.kind == "llama3" or self.architecture == "gemma4"):
            constants[ROPE_FACTORS] = rope_factors(last.rope, last.head_dim)
        header = {
            "general.file_type": int(gguf.LlamaFileType[f"MOSTLY_{self._type.name}"]),
            "general.quantization_version": gguf.GGML_QUANT_VERSION,
            **{f"{self.architecture}.{key}": value for key, value in self._hyperparameters.items()},
            **metadata,
        }
        self._begin(file, header, constants, tensors)

    def _begin(self, file: BinaryIO, header: Metadata, floats: Mapping[str, Array], later: Iterable[_Tensor]) -> None:
        """Write the header and the float32 tensors ``floats``. The data of the tensors ``later`` has to follow."""
        # The library only writes the header: its errors for tensors do not say that the disk is full.
        with closing(gguf.GGUFWriter(file.name, self.architecture)) as writer:
            for key, value in header.items():
                kind = gguf.GGUFValueType.UINT32 if type(value) is int else gguf.GGUFValueType.get_type(value)
                writer.add_key_value(key, value, kind)
            for name, array in floats.items():
                writer.add_tensor_info(name, array.shape, array.dtype, array.nbytes)
            for tensor in later:
                size = math.prod(gguf.quant_shape_to_byte_shape(tensor.shape, tensor.type))
                writer.add_tensor_info(tensor.name, tensor.shape, np.dtype(np.float32), size, tensor.type)
            writer.write_header_to_file()
            writer.write_kv_data_to_file()
            writer.write_ti_data_to_file()
        file.seek(0, os.SEEK_END)
        _align(file)
        for name, array in floats.items():
            _write_tensor(file, name, _Type.F32, array)

    def _scaled(self, name: str, array: Array) -> Array:
        """Returns a tensor, or the matrix B of its adapter, with which llama.cpp's attention gives the same result as DCNR's."""
        spec = self.spec
        if not name.startswith("blk."):
            return array
        _, block, part, *_ = name.split(".")
        layer = spec.layers[int(block)]
        factor = layer.scale / score_scale(self.architecture, spec, layer)
        if part in (("attn_q_norm",) if spec.qk_norm else ("attn_q", "attn_qkv")) and not math.isclose(factor, 1):
            # llama.cpp's scale of attention scores is fixed, so the queries get the difference.
            array = widened(array).copy()
            array[: spec.heads * spec.head_dim] *= factor
        return array


def _align(file: BinaryIO) -> None:
    file.write(bytes(-file.tell() % gguf.GGUF_DEFAULT_ALIGNMENT))


def _write_tensor(file: BinaryIO, name: str, kind: gguf.GGMLQuantizationType, array: Array) -> None:
    _write_rows(file, name, kind, array)
    _align(file)


def _write_rows(file: BinaryIO, name: str, kind: gguf.GGMLQuantizationType, array: Array) -> None:
    rows = max(1, _CHUNK_VALUES // math.prod(array.shape[1:]))
    for first in range(0, len(array), rows):
        chunk = widened(np.ascontiguousarray(array[first : first + rows]))
        if not (largest := float(np.abs(chunk).max())) <= _LARGEST[kind]:
            raise InvalidData(f"{name}: found the magnitude {largest:g}, expected one that {kind.name} can hold")
        # The reciprocal of a subnormal scale overflows. That scale is stored as 0.
        with np.errstate(over="ignore", invalid="ignore"):
            file.write(gguf.quantize(chunk, kind).tobytes())
