"""The values that describe a node: its settings and config keys, and the shapes and dtypes of its tensors and parameters."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from dcnr.model.graph import ConfigValue

Settings = Mapping[str, ConfigValue]
"""A node's config with all defaults, values in their declared types."""

DTYPE_OF: Final[Mapping[str, str]] = {"float32": "float32", "float64": "float64", "bf16": "bfloat16"}
"""Precisions as named in files, with the dtype of their tensors."""
LLAMA3_ROTATIONS: Final = (1.0, 4.0)
YARN_ROTATIONS: Final = (1.0, 32.0)
"""Bounds of RoPE scaling in all published models: frequencies with fewer rotations in the original context are low, with more are high."""
PRECISIONS: Final = tuple(DTYPE_OF)
FLOATING: Final = frozenset(DTYPE_OF.values())
DTYPE_BYTES: Final[Mapping[str, int]] = {"float32": 4, "float64": 8, "bfloat16": 2, "int64": 8}
INPUT_DTYPES: Final = ("float32", "float64", "int64")
"""Dtypes of a model's inputs. Datasets use numpy's dtypes, which do not include bfloat16."""
HEAD_CHUNK: Final = 1 << 22
"""Logits per chunk of ``Library.head_cross_entropy``: 16 MiB in float32. It affects bits, by which rows are multiplied together."""
INIT_STD: Final = 0.02
DIMENSION_MOST: Final = 2**31 - 1
"""Limit on the size of a tensor's axis. Tensor libraries use 32-bit indexes in kernels, and a larger number is probably a typo."""
ELEMENTS_MOST: Final = 2**40
"""Limit on a tensor's elements: more than any machine can hold, and small enough that no product of sizes overflows."""
AXES_MOST: Final = 8
"""Limit on a tensor's number of axes, without the batch axis. Torch's kernels are made for few axes."""


def from_numpy(dtype: str) -> str:
    """Returns the numpy dtype that can hold ``dtype``: the same one, or float32 for bfloat16."""
    return "float32" if dtype == "bfloat16" else dtype


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorSpec:
    """Type of a tensor in the graph: its shape without the batch axis, and its dtype (one of :data:`DTYPE_BYTES`)."""

    shape: tuple[int, ...]
    dtype: str

    @property
    def elements(self) -> int:
        return math.prod(self.shape)

    @property
    def bytes(self) -> int:
        """Size of the tensor per example, in bytes."""
        return self.elements * DTYPE_BYTES[self.dtype]

    def __str__(self) -> str:
        return f"{list(self.shape)} {self.dtype}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ParameterSpec:
    """A parameter that a VNode owns. ``init`` is ``normal``, ``zeros`` or ``ones``; ``std`` belongs to normal."""

    name: str
    shape: tuple[int, ...]
    dtype: str
    init: str
    std: float
    tensor_type: str = ""
    """The GGUF type in which releases store this matrix (:mod:`dcnr.model.tensor_types`); '' = they store ordinary floats."""

    @property
    def elements(self) -> int:
        return math.prod(self.shape)

    @property
    def bytes(self) -> int:
        return self.elements * DTYPE_BYTES[self.dtype]

    @property
    def wide_dtype(self) -> str:
        """Dtype of gradient sums and of the optimizer's state, for which bfloat16 is not precise enough."""
        return from_numpy(self.dtype)

    @property
    def wide_bytes(self) -> int:
        return self.elements * DTYPE_BYTES[self.wide_dtype]


class Mismatch(Exception):
    """Raised by a shape rule for invalid inputs. Its message becomes a line of :class:`~dcnr.errors.InvalidNetwork`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Key:
    """Schema of one config key of a node type. ``default=None`` means absent, unless ``derive`` computes it from the other values.

    ``kind``: ``str``, ``bool``, ``int``, ``float`` or ``ints`` (a list). ``none``: the text ``none`` means absent. ``count``: the length of
    ``ints``, to which a single integer is repeated. ``least`` and ``below`` bound each number. ``about`` documents the key, and ``derived``
    the result of ``derive``.
    """

    name: str
    kind: str
    default: ConfigValue = None
    required: bool = False
    derive: Callable[[Settings], ConfigValue] | None = None
    choices: tuple[str, ...] = ()
    none: bool = False
    count: int | None = None
    least: float | None = None
    below: float | None = None
    about: str = ""
    derived: str = ""


Inputs = tuple[TensorSpec, ...]
Count = Callable[[Settings, Inputs, Inputs], int]
"""Computes a per-example estimate, such as FLOPs or bytes, from a node's settings, input specs and output specs."""
