"""Writes a decoder or its LoRA adapter as a GGUF file for llama.cpp: its hyperparameters and tensors. :mod:`.gguf_text` has the metadata about text."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import groupby
from typing import Any, BinaryIO

import gguf
import numpy as np

from dcnr.errors import InvalidData, InvalidNetwork
from dcnr.huggingface.adapters import adapted_tensors
from dcnr.huggingface.decoder import DecoderSpec, usual_scale
from dcnr.huggingface.exporting import file_tensor, match_family
from dcnr.huggingface.families import TensorMap, layer_kinds
from dcnr.huggingface.gguf_layout import NAMES, ROPE_FACTORS, gguf_tensors, reordered, rope_factors, score_size
from dcnr.huggingface.weight_files import Array
from dcnr.ids import VNodeId
from dcnr.model.lora import LoRA
from dcnr.model.network import Network
from dcnr.runtime.tensors import widened

Metadata = dict[str, Any]
"""Key-value pairs of a GGUF header."""

_Type = gguf.GGMLQuantizationType
_LARGEST = {_Type.F32: float(np.finfo(np.float32).max), _Type.F16: 65_504.0, _Type.Q8_0: 127 * 65_504.0}
"""Largest magnitude by tensor type. A block of Q8_0 has int8 values and a float16 scale."""
_CHUNK_VALUES = 1 << 22
"""Number of values that are converted at once, so that a large embedding is not copied several times."""
_GEMMA3_PERIOD = 6


def refusal(found: str, expected: str) -> InvalidNetwork:
    """Builds the error for a feature that a GGUF file cannot have."""
    return InvalidNetwork([f"llama.cpp cannot represent this model: found {found}, expected {expected}"])


@dataclass(frozen=True, slots=True, kw_only=True)
class _Tensor:
    name: str
    source: TensorMap
    shape: tuple[int, ...]
    type: gguf.GGMLQuantizationType


class GgufModel:
    """A model as llama.cpp computes it. ``dtype``: ``f16`` or ``q8_0``. Raises :class:`InvalidNetwork` if llama.cpp cannot compute it."""

    def __init__(self, network: Network, dtype: str) -> None:
        self._network, self._match = network, (match := match_family(network, b""))
        self.architecture = match.family.gguf
        self.remarks: list[str] = []
        """Differences from DCNR that the user should know."""
        self.spec = self._checked(match.written)
        self._type = {"f16": _Type.F16, "q8_0": _Type.Q8_0}[dtype]
        self._hyperparameters = _hyperparameters(self.architecture, self.spec)
        if "attention.sliding_window_pattern" in self._hyperparameters:
            self.remarks.append(
                f"use llama.cpp: Ollama 0.24 gives Gemma 3 full attention in every {_GEMMA3_PERIOD}th block"
            )
        if (self.architecture, self._hyperparameters.get("rope.scaling.type")) == ("qwen3", "yarn"):
            self.remarks.append("use llama.cpp: Ollama 0.24 computes Qwen 3 without YaRN's attention factor")
        self._tensors = [self._planned(network, source) for source in gguf_tensors(match.family, self.spec)]
        if kept := sum(tensor.type == _Type.F16 != self._type for tensor in self._tensors):
            self.remarks.append(f"{kept} matrices are in F16, because Q8_0 needs a row length that is a multiple of 32")

    def _checked(self, spec: DecoderSpec) -> DecoderSpec:
        name = self.architecture
        activation = "silu" if name in ("llama", "qwen2", "qwen3") else "gelu_tanh"
        if (spec.activation, activation) == ("gelu", "gelu_tanh"):
            self.remarks.append("llama.cpp computes GELU with the tanh approximation, which differs by up to 0.0005")
        elif spec.activation != activation:
            raise refusal(f"the activation {spec.activation}", f"{activation} in the architecture {name}")
        if spec.out_bias and name in ("qwen3", "gemma", "gemma3"):
            raise refusal("attention_bias", f"none in the architecture {name}")
        if not spec.tied and name == "gemma":
            raise refusal("a head with its own weights", "tie_word_embeddings in the architecture gemma")
        if spec.heads * spec.head_dim != spec.dim and name in ("qwen2", "starcoder2"):
            raise refusal(f"head_dim {spec.head_dim}", f"hidden_size / num_attention_heads in the architecture {name}")
        if name == "starcoder2":  # llama.cpp needs these biases. Missing ones are written as zeros.
            spec = replace(spec, qkv_bias=True, out_bias=True, feed_forward_bias=True)
        if name == "gemma3" or (shorter := spec.within(1)).positions == spec.positions:
            return spec
        self.remarks.append(
            f"the context length is {shorter.positions:,} instead of {spec.positions:,}, because llama.cpp has no sliding window "
            f"in the architecture {name}"
        )
        return shorter

    def _planned(self, network: Network, source: TensorMap) -> _Tensor:
        shapes = {one.name: one.shape for one in network.vnodes[self._match.nodes[source.vnode]].parameters}
        shape = (sum(rows for _, _, rows in source.parts), *shapes.get(source.parts[0][0], ())[1:])
        # llama.cpp needs norms, biases and position embeddings in float32.
        matrix = len(shape) == 2 and not source.name.startswith(NAMES["positions"])
        kind = _Type.F32 if not matrix else _Type.F16 if shape[1] % 32 else self._type
        return _Tensor(name=source.name, source=source, shape=shape, type=kind)

    def write(self, file: BinaryIO, weights: Callable[[VNodeId], Mapping[str, Array]], metadata: Metadata) -> None:
        """Write the model into an empty file that has a name. ``weights`` is called once for each VNode with parameters.

        Raises :class:`InvalidData` for a weight that is not finite or too large for its type, and ``OSError``.
        """
        rope = self.spec.layers[0].rope
        constants = {ROPE_FACTORS: rope_factors(rope, self.spec.head_dim)} if rope and rope.kind == "llama3" else {}
        header = {
            "general.file_type": int(gguf.LlamaFileType[f"MOSTLY_{self._type.name}"]),
            "general.quantization_version": gguf.GGML_QUANT_VERSION,
            **{f"{self.architecture}.{key}": value for key, value in self._hyperparameters.items()},
            **metadata,
        }
        self._begin(file, header, constants, self._tensors)
        for vnode, group in groupby(self._tensors, lambda tensor: tensor.source.vnode):
            parameters = weights(self._match.nodes[vnode])
            for tensor in group:
                array = self._adapted(tensor.name, file_tensor(tensor.source, parameters))
                _write_tensor(file, tensor.name, tensor.type, array)

    def write_adapter(
        self, file: BinaryIO, lora: LoRA, weights: Callable[[VNodeId], Mapping[str, Array]], metadata: Metadata
    ) -> None:
        """Like :meth:`write`, but only a LoRA adapter of the model, in float32. ``weights`` returns the parameters of an adapter VNode."""
        if self.architecture in ("qwen3", "gemma3"):
            self.remarks.append(f"use llama.cpp or --merge: Ollama 0.24 applies no adapter to {self.architecture}")
        arrays: dict[str, Array] = {}
        mappings = (tensor.source for tensor in self._tensors)
        for name, module in adapted_tensors(self._network, self._match, lora, mappings):
            a, b = module.matrices(weights, lora.rank)
            # llama.cpp divides alpha by each tensor's own rank, which is the sum of those of its targets.
            arrays |= {f"{name}.lora_a": a, f"{name}.lora_b": self._adapted(name, b * len(module.parts))}
        header = {"general.type": "adapter", "adapter.type": "lora", "adapter.lora.alpha": lora.alpha}
        self._begin(file, header | metadata, arrays, ())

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

    def _adapted(self, name: str, array: Array) -> Array:
        """Returns a tensor, or the matrix B of its adapter, with which llama.cpp's attention gives the same result as DCNR's."""
        spec = self.spec
        if not name.startswith("blk."):
            return array
        _, block, part, _ = name.split(".")
        array = reordered(self.architecture, name, array, spec.head_dim, to_file=True)
        layer = spec.layers[int(block)]
        factor = layer.scale / usual_scale(score_size(self.architecture, spec), layer.rope)
        if part in (("attn_q_norm",) if spec.qk_norm else ("attn_q", "attn_qkv")) and not math.isclose(factor, 1):
            # llama.cpp's scale of attention scores is fixed, so the queries get the difference.
            array = widened(array).copy()
            array[: spec.heads * spec.head_dim] *= factor
        return array


def _align(file: BinaryIO) -> None:
    file.write(bytes(-file.tell() % gguf.GGUF_DEFAULT_ALIGNMENT))


def _write_tensor(file: BinaryIO, name: str, kind: gguf.GGMLQuantizationType, array: Array) -> None:
    rows = max(1, _CHUNK_VALUES // math.prod(array.shape[1:]))
    for first in range(0, len(array), rows):
        chunk = widened(array[first : first + rows])
        if not (largest := float(np.abs(chunk).max())) <= _LARGEST[kind]:
            raise InvalidData(f"{name}: found the magnitude {largest:g}, expected one that {kind.name} can hold")
        # The reciprocal of a subnormal scale overflows. That scale is stored as 0.
        with np.errstate(over="ignore", invalid="ignore"):
            file.write(gguf.quantize(chunk, kind).tobytes())
    _align(file)


def _hyperparameters(architecture: str, spec: DecoderSpec) -> Metadata:
    """Returns the metadata whose keys begin with the name of the architecture, without it."""
    values: Metadata = {
        "vocab_size": spec.vocab,
        "context_length": spec.positions,
        "embedding_length": spec.dim,
        "block_count": len(spec.layers),
        "feed_forward_length": spec.hidden,
        "attention.head_count": spec.heads,
        "attention.head_count_kv": spec.kv_heads,
        "attention.key_length": spec.head_dim,
        "attention.value_length": spec.head_dim,
        f"attention.layer_norm{'_rms' * (spec.norm == 'rmsnorm')}_epsilon": float(spec.eps),
    }
    if (rope := layer_kinds(spec.layers)[0].rope) is None:
        return values
    values |= {"rope.dimension_count": spec.head_dim, "rope.freq_base": float(rope.theta)}
    if (rope.kind == "llama3" and architecture != "llama") or (rope.kind, architecture) == ("yarn", "gemma3"):
        raise refusal(f"the RoPE scaling {rope.kind}", f"linear or none in the architecture {architecture}")
    if rope.kind in ("linear", "yarn"):
        values |= {"rope.scaling.type": rope.kind, "rope.scaling.factor": float(rope.factor)}
    if rope.kind == "yarn":
        values["rope.scaling.original_context_length"] = rope.original_len
    if (
        architecture == "gemma3" and not rope.kind
    ):  # For each of these keys that is missing, Ollama assumes Gemma 3 4B's value.
        values |= {"rope.scaling.type": "none", "rope.scaling.factor": 1.0}
    return values | (_sliding_windows(spec) if architecture == "gemma3" else {})


def _sliding_windows(spec: DecoderSpec) -> Metadata:
    """Returns the metadata of Gemma 3's local attention. llama.cpp gives every n-th block full attention."""
    _, local = layer_kinds(spec.layers)
    sliding = [layer == local for layer in spec.layers]
    period = sliding.index(False) + 1 if False in sliding else 1
    if local is None or period == 1 or sliding != [(block + 1) % period > 0 for block in range(len(sliding))]:
        raise refusal("other layer_types", "sliding windows, and full attention in every n-th block")
    assert local.rope is not None
    if local.rope.kind:
        raise refusal("RoPE scaling in blocks with a sliding window", "it only in those with full attention")
    return {
        "attention.sliding_window": local.window or spec.positions,
        **({} if period == _GEMMA3_PERIOD else {"attention.sliding_window_pattern": period}),
        # The names in llama.cpp and in Ollama.
        **dict.fromkeys(("rope.freq_base_swa", "rope.local.freq_base"), float(local.rope.theta)),
    }
