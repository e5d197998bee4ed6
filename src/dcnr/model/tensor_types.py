"""The GGUF tensor types in which a release can hold its matrices, and the config key that names them in a model's definition."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from dcnr.errors import UsageError
from dcnr.ids import VNodeId
from dcnr.model.graph import Definition
from dcnr.model.lora import LoRA
from dcnr.model.node_type import Mismatch, ParameterSpec, Settings

TENSOR_TYPES_KEY: Final = "tensor_types"
"""The config key with the types of a node's matrices, as in ``q.weight=Q4_K v.weight=Q6_K``."""
NEEDS_LORA: Final = (
    "the weights of this model are from a GGUF file, and stay as they are: train an adapter with --lora. To train all weights, "
    "import the original model instead"
)
_IQ4: Final = (0, 23, 44, 62, 78, 92, 105, 117, 128, 140, 152, 165, 180, 196, 216, 240)
"""The codebook of IQ4_NL and IQ4_XS, plus their zero point."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorType:
    """A GGUF tensor type. A quantized weight is ``scale * subscale * (level - zero_point) + offset * suboffset``.

    Its level is its unsigned code, or the code's entry in a codebook. Each block has a scale and possibly an offset, in fp16. A block of
    several groups has a small integer as the subscale and suboffset of each; otherwise they are 1.
    """

    name: str
    block: int = 1
    """Number of a row's weights that are stored together."""
    block_bytes: int
    bits: int = 0
    """Size of a weight's code; 0 = the type is floating-point."""
    dtype: str = "uint8"
    """The NumPy dtype of the stored rows. uint16 holds the bits of bfloat16."""
    group: int = 32
    zero_point: int = 0
    has_offset: bool = False
    scale_at: int = 0
    """Position in a stored block, in bytes, of the scale, which any offset follows."""
    codebook: tuple[int, ...] = ()

    @property
    def quantized(self) -> bool:
        return bool(self.bits)

    @property
    def subscales(self) -> int:
        """Number of subscales in a block."""
        return self.block // self.group if self.block > self.group else 0

    @property
    def coefficients(self) -> int:
        """Number of fp16 values in a block: its scale, and its offset if it has one."""
        return 2 if self.has_offset else 1

    @property
    def packed_block_bytes(self) -> int:
        """Size of a block as the kernels read it, with a whole byte for each subscale and suboffset."""
        if not self.quantized:
            return self.block_bytes
        return self.block * self.bits // 8 + (2 + self.subscales) * self.coefficients

    def row_bytes(self, width: int) -> int:
        """Returns the stored size of a row of ``width`` weights."""
        return width // self.block * self.block_bytes


TENSOR_TYPES: Final[Mapping[str, TensorType]] = {
    each.name: each
    for each in (
        TensorType(name="Q4_0", block=32, block_bytes=18, bits=4, zero_point=8),
        TensorType(name="Q4_1", block=32, block_bytes=20, bits=4, has_offset=True),
        TensorType(name="Q5_0", block=32, block_bytes=22, bits=5, zero_point=16),
        TensorType(name="Q5_1", block=32, block_bytes=24, bits=5, has_offset=True),
        TensorType(name="Q8_0", block=32, block_bytes=34, bits=8, zero_point=128),
        TensorType(name="Q4_K", block=256, block_bytes=144, bits=4, has_offset=True),
        TensorType(name="Q5_K", block=256, block_bytes=176, bits=5, has_offset=True),
        TensorType(name="Q6_K", block=256, block_bytes=210, bits=6, group=16, zero_point=32, scale_at=208),
        TensorType(name="IQ4_NL", block=32, block_bytes=18, bits=4, zero_point=127, codebook=_IQ4),
        TensorType(name="IQ4_XS", block=256, block_bytes=136, bits=4, zero_point=127, codebook=_IQ4),
        TensorType(name="F16", block_bytes=2, dtype="float16"),
        TensorType(name="BF16", block_bytes=2, dtype="uint16"),
        TensorType(name="F32", block_bytes=4, dtype="float32"),
    )
}


def is_quantized(spec: ParameterSpec) -> bool:
    """Whether a release stores this parameter as GGUF blocks."""
    return bool(spec.tensor_type) and TENSOR_TYPES[spec.tensor_type].quantized


def typed(
    parameters: tuple[ParameterSpec, ...], matrices: Sequence[Sequence[str]], settings: Settings
) -> tuple[ParameterSpec, ...]:
    """Returns a node's own parameters with the tensor types in its settings. ``matrices``: as its node type declares them. Raises
    :class:`Mismatch`."""
    if not settings[TENSOR_TYPES_KEY]:
        return parameters
    specs = {spec.name: spec for spec in parameters}
    possible = [name for names in matrices for name in names if name in specs]
    for entry in str(settings[TENSOR_TYPES_KEY]).split():
        name, _, kind = entry.partition("=")
        if name not in possible or specs[name].tensor_type or kind not in TENSOR_TYPES:
            raise Mismatch(
                f"config key {TENSOR_TYPES_KEY!r}: found {entry!r:.60}, expected MATRIX=TYPE, at most once for each own matrix "
                f"({', '.join(possible) or 'there is none'}), with one of {', '.join(TENSOR_TYPES)}"
            )
        width = specs[name].shape[1]
        if width % TENSOR_TYPES[kind].block:
            raise Mismatch(
                f"config key {TENSOR_TYPES_KEY!r}: found rows of {width} weights in {name}, expected a multiple of "
                f"{TENSOR_TYPES[kind].block} for {kind}"
            )
        specs[name] = replace(specs[name], tensor_type=kind)
    return tuple(specs.values())


def check_frozen(definition: Definition, lora: LoRA | None) -> None:
    """Raises :class:`UsageError` if a session without LoRA would change weights that have a GGUF tensor type."""
    if lora is None and any(node.config.get(TENSOR_TYPES_KEY) for node in definition.nodes):
        raise UsageError(NEEDS_LORA)


def with_tensor_types(definition: Definition, types: Mapping[VNodeId, Mapping[str, str]]) -> Definition:
    """Returns the definition with exactly these tensor types, by node and parameter."""
    nodes = []
    for node in definition.nodes:
        config = {key: value for key, value in node.config.items() if key != TENSOR_TYPES_KEY}
        if own := types.get(node.id):
            config[TENSOR_TYPES_KEY] = " ".join(f"{name}={kind}" for name, kind in sorted(own.items()))
        nodes.append(replace(node, config=config))
    return replace(definition, nodes=tuple(nodes))


def without_tensor_types(definition: Definition) -> Definition:
    """Returns the definition of the same model with ordinary weights."""
    return with_tensor_types(definition, {})
