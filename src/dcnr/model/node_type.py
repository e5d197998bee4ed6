"""The class of a catalogue entry, with its keys, slots, shapes, parameters, costs and arithmetic, and shared helpers.

Shapes do not include the batch axis; ``T`` is a sequence length. The tensors in a kernel have the batch axis first.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol

from dcnr.ids import VNodeId
from dcnr.model.graph import ConfigValue

Settings = Mapping[str, ConfigValue]
"""A node's config with all defaults, values in their declared types."""

DTYPE_OF: Final[Mapping[str, str]] = {"float32": "float32", "float64": "float64", "bf16": "bfloat16"}
"""Precisions as named in files, with the dtype of their tensors."""
PRECISIONS: Final = tuple(DTYPE_OF)
FLOATING: Final = frozenset(DTYPE_OF.values())
DTYPE_BYTES: Final[Mapping[str, int]] = {"float32": 4, "float64": 8, "bfloat16": 2, "int64": 8}
INPUT_DTYPES: Final = ("float32", "float64", "int64")
"""Dtypes of a network's inputs. Datasets use numpy's dtypes, which do not include bfloat16."""
HEAD_CHUNK: Final = 1 << 22
"""Number of logits that ``Library.head_cross_entropy`` holds at a time: 16 MiB in float32. It is part of the arithmetic,
because it decides which rows are multiplied together."""
INIT_STD: Final = 0.02
DIMENSION_MOST: Final = 2**31 - 1
"""Largest dimension. Tensor libraries use 32-bit indexes in kernels, and a larger number is probably a typing error."""
ELEMENTS_MOST: Final = 2**40
"""Elements of the largest tensor: more than any machine can hold, and small enough that no product of sizes overflows."""
AXES_MOST: Final = 8
"""Largest number of axes without the batch axis. Torch's kernels are made for few axes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TensorSpec:
    """Shape without the batch axis, and dtype (one of :data:`DTYPE_BYTES`)."""

    shape: tuple[int, ...]
    dtype: str

    @property
    def elements(self) -> int:
        return math.prod(self.shape)

    @property
    def bytes(self) -> int:
        """Bytes of one row."""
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
    """A violated shape rule: what was found and what was expected. It becomes a line of :class:`~dcnr.errors.InvalidNetwork`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Key:
    """One config key. ``default`` None means absent, unless ``derive`` computes it from the other values.

    ``kind``: ``str``, ``bool``, ``int``, ``float`` or ``ints`` (a list of integers). ``none``: the text ``none`` means
    absent. ``count``: of ``ints``, how many there are; a single integer then stands for that many equal ones. ``least`` and
    ``below`` limit each of them. ``about`` describes the key and ``derived`` the value of ``derive``, both for the
    documentation.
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
"""Computes a number for one row from the settings, the inputs and the outputs."""


def zero(_settings: Settings, _inputs: Inputs, _outputs: Inputs) -> int:
    return 0


# --- arithmetic --------------------------------------------------------------------------------------------

Tensor = Any
"""Tensors of the library that computes, with the batch axis first."""
Tensors = tuple[Tensor, ...]
Weights = Mapping[str, Tensor]
"""A node's parameters by name, a tied one included."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """Everything except tensors on which a kernel may depend. It is in the record or follows from (step, row)."""

    vnode: VNodeId
    settings: Settings
    seed: int = 0
    step: int = 0
    first_row: int = 0
    """Position of the first row in the step's batch."""
    training: bool = False
    target: Tensor = None
    """The target; for costs only."""
    valid: int = 0
    """Valid targets in the complete step; for costs only."""
    gradient: float = 0.0
    """The gradient that the cost's value will get, if backward follows at once; 0 = not known. A cost may then compute its own
    gradients together with its value."""
    ranked: bool = False
    """Evaluation: a cost with classes also returns the rank of each target (:meth:`Library.ranks`), from which the accuracy
    follows."""


class Library(Protocol):
    """The functions for kernels: torch, and a few that it lacks.

    It is passed to every kernel instead of being imported, so that processes which only describe networks never load torch.
    """

    torch: Any
    functional: Any
    """``torch.nn.functional``."""

    def dtype(self, settings: Settings) -> Any:
        """The dtype in which a node with these settings computes."""
        ...

    def fan_out(self, tensor: Tensor, count: int) -> Tensors:
        """Copies of ``tensor`` for ``count`` uses, whose gradients are summed in their order."""
        ...

    def rotate(
        self, tensor: Tensor, theta: float, scaling: float, rope_type: str = "linear", original_len: int = 0
    ) -> Tensor:
        """Apply rotary positions to [rows, T, heads, size] (Su et al., 2021).

        ``linear`` divides all positions by ``scaling``. ``llama3`` and ``yarn`` only divide the speeds of those rotations that are
        slow for a sequence of ``original_len``."""
        ...

    def dropout_mask(self, call: Call, tensor: Tensor, rate: float) -> Tensor:
        """0 or 1 / (1 - rate) per element of ``tensor``: a function of (seed, VNode, step, row)."""
        ...

    def fixed_pattern(self, seed: int, length: int, rate: float) -> Tensor:
        """Booleans [length, length], True with probability ``rate``: a function of (seed, row, column)."""
        ...

    def ranks(self, scores: Tensor, target: Tensor, ignored: int) -> Tensor:
        """For each element of ``target`` [n], the number of classes before it when ``scores`` [n, classes] are sorted in
        descending order; among equal scores, lower classes come first. Ignored targets have the rank ``classes``."""
        ...

    def head_cross_entropy(
        self,
        x: Tensor,
        weight: Tensor,
        target: Tensor,
        *,
        ignored: int,
        smoothing: float,
        z: float,
        ranks: Tensor | None = None,
        gradient: Tensor | None = None,
    ) -> Tensor:
        """The sum of the cross entropies of ``x @ weight.T`` over valid targets, without holding all logits at once.

        The :meth:`ranks` of the targets are written to ``ranks``, if it is given. ``gradient``: that which the sum will get, if
        it is known; then the logits are computed once instead of twice. The bits are the same."""
        ...


Kernel = Callable[[Library, Tensors, Weights, Call], Tensors]
"""The arithmetic of a type. It must not change its arguments or keep anything between calls."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Example:
    """A small use of a type, with which its derivatives, limits and bits are tested. Every type needs one."""

    config: Mapping[str, ConfigValue] = field(default_factory=dict)
    inputs: tuple[tuple[int, ...], ...] = ((3, 4),)
    """Shapes per input slot."""
    indexes: int = 0
    """If it is not 0, inputs are integers below this number."""
    positive: bool = False
    """Inputs are probabilities."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeType:
    """One entry of the catalogue.

    ``shape`` raises :class:`Mismatch`. ``check`` finds problems among the settings alone. ``inputs`` is the number of input
    slots, ``None`` = two or more. ``tensor`` names the parameter that an alias shares, empty where the type has none to share.
    ``factors``: bytes per row of the data for the gradients of its weights, if these are computed apart from backward.
    ``kernel`` is the arithmetic; ``revision`` grows when it changes: sessions record the revisions of their types.
    ``target`` makes the type a cost and gives the shape and dtype of its target column. ``ignored`` is then the value of
    targets that do not count, ``None`` if all count.
    ``orthogonalised``: Muon trains its matrices, and AdamW its other parameters.
    ``flops`` is the work of a forward pass of one row; ``kept`` the bytes per row that backward needs in addition to the
    outputs. ``views``: the outputs always use the memory of the input. ``casts_weights``: the kernel gets its weights in the dtype of the
    computation. Without it, the kernel gets the stored weight, and casts the few rows that it uses. ``working`` gives the bytes, for a
    number of rows, that the kernel needs only while it runs, without gradients. ``infer`` gives the builder the config that follows
    from the inputs (and from the shape of a tied weight). ``purpose`` and ``shapes`` (inputs -> outputs, without the batch axis) are
    for the documentation.
    ``by_position``: each position of the outputs (their first axis) is computed from the same position of the inputs alone. Text is then
    generated without computing earlier positions again, and the kernel also gets single positions, as [rows, 1, ..].
    ``package``: name and version of the installed package that the type comes from, empty for our own.
    """

    name: str
    purpose: str = ""
    shapes: str = ""
    aliases: tuple[str, ...] = ()
    keys: tuple[Key, ...] = ()
    inputs: int | None = 1
    outputs: Callable[[Settings], int] = lambda _settings: 1
    shape: Callable[[Settings, Inputs], Inputs]
    kernel: Kernel
    examples: tuple[Example, ...]
    check: Callable[[Settings], tuple[str, ...]] = lambda _settings: ()
    parameters: Callable[[Settings], tuple[ParameterSpec, ...]] = lambda _settings: ()
    tensor: str = ""
    target: Callable[[Settings, TensorSpec], TensorSpec] | None = None
    ignored: Callable[[Settings], int | None] = lambda _settings: None
    orthogonalised: bool = False
    casts_weights: bool = True
    flops: Count = zero
    kept: Count = zero
    factors: Count = lambda _settings, inputs, outputs: sum(spec.bytes for spec in (*inputs, *outputs))
    working: Callable[[Settings, Inputs, int], int] = lambda _settings, _inputs, _rows: 0
    views: bool = False
    default_input: Callable[[Settings], TensorSpec | None] = lambda _settings: None
    infer: Callable[[Settings, Inputs, tuple[int, ...] | None], Settings] = lambda _config, _inputs, _tied: {}
    by_position: Callable[[Settings, Inputs, Inputs], bool] = lambda _settings, _inputs, _outputs: False
    revision: int = 1
    package: str = ""

    @property
    def is_cost(self) -> bool:
        return self.target is not None


# --- typed reading of settings -----------------------------------------------------------------------------


def integer(settings: Settings, name: str) -> int:
    value = settings[name]
    assert isinstance(value, int)
    return value


def number(settings: Settings, name: str) -> float:
    value = settings[name]
    assert isinstance(value, int | float)
    return float(value)


def text(settings: Settings, name: str) -> str:
    value = settings[name]
    assert isinstance(value, str)
    return value


def flag(settings: Settings, name: str) -> bool:
    value = settings[name]
    assert isinstance(value, bool)
    return value


def integers(settings: Settings, name: str) -> tuple[int, ...]:
    value = settings[name]
    assert isinstance(value, tuple)
    return value


# --- precision ---------------------------------------------------------------------------------------------


def compute_dtype(settings: Settings) -> str:
    """The dtype in which a node computes: floating inputs and weights are cast to it, and outputs have it."""
    # Costs have their own key, in addition to the one of every node.
    return DTYPE_OF[str(settings.get("cost_precision") or settings["activation_precision"])]


def taken(settings: Settings, inputs: Inputs) -> Inputs:
    """The inputs of a node's kernel, with floating ones in the node's dtype."""
    wanted = compute_dtype(settings)
    if all(spec.dtype not in FLOATING or spec.dtype == wanted for spec in inputs):
        return inputs
    return tuple(replace(spec, dtype=wanted) if spec.dtype in FLOATING else spec for spec in inputs)


def from_numpy(dtype: str) -> str:
    """``dtype`` if numpy has it. bfloat16 becomes float32, which has all of its values."""
    return "float32" if dtype == "bfloat16" else dtype


# --- shape rules that types share --------------------------------------------------------------------------


def expect_float(settings: Settings, found: TensorSpec) -> None:
    if found.dtype != compute_dtype(settings):
        raise Mismatch(f"found input {found}, expected dtype {compute_dtype(settings)}")


def expect_last(settings: Settings, found: TensorSpec, size: int, key: str) -> None:
    expect_float(settings, found)
    if not found.shape or found.shape[-1] != size:
        raise Mismatch(f"found input {found}, expected [.., {size}] ({key})")


def expect_dim(settings: Settings, inputs: Inputs) -> Inputs:
    """Shape rule of types that keep the shape and have ``dim`` as last axis."""
    expect_last(settings, inputs[0], integer(settings, "dim"), "dim")
    return inputs


def same_shape(settings: Settings, inputs: Inputs) -> Inputs:
    """Shape rule of elementwise types."""
    expect_float(settings, inputs[0])
    return inputs


def all_alike(settings: Settings, inputs: Inputs) -> Inputs:
    """Shape rule of elementwise types with several inputs, without broadcasting."""
    for slot, found in enumerate(inputs):
        expect_float(settings, found)
        if found != inputs[0]:
            raise Mismatch(f"found input {found} at slot {slot}, expected {inputs[0]} as at slot 0")
    return inputs[:1]


def axis_of(found: TensorSpec, axis: int) -> int:
    """``axis`` counted from the front. Raises :class:`Mismatch` if the tensor does not have it."""
    rank = len(found.shape)
    if not -rank <= axis < rank:
        raise Mismatch(f"found input {found}, expected one with axis {axis} (the batch axis is not counted)")
    return axis % rank


def always(_settings: Settings, _inputs: Inputs, _outputs: Inputs) -> bool:
    """For ``NodeType.by_position`` of elementwise types."""
    return True


def along_last(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> bool:
    """For ``NodeType.by_position`` of types that mix the values of the last axis, which may be the only one."""
    return len(inputs[0].shape) > 1


# --- parameters --------------------------------------------------------------------------------------------


def matrix(settings: Settings, name: str, shape: tuple[int, ...], std_key: str = "init_std") -> ParameterSpec:
    """A parameter of two or more dimensions, initialised by ``init`` and ``init_std``."""
    return ParameterSpec(
        name=name,
        shape=shape,
        dtype=DTYPE_OF[text(settings, "param_precision")],
        init=text(settings, "init"),
        std=number(settings, std_key),
    )


def vector(settings: Settings, name: str, size: int, init: str) -> ParameterSpec:
    """A bias (``zeros``) or a gain (``ones``)."""
    dtype = DTYPE_OF[text(settings, "param_precision")]
    return ParameterSpec(name=name, shape=(size,), dtype=dtype, init=init, std=0.0)


# --- costs, keys -------------------------------------------------------------------------------------------


def positions(inputs: Inputs) -> int:
    """Number of vectors along the last axis of the first input."""
    return math.prod(inputs[0].shape[:-1])


def per_element(count: int) -> Count:
    """FLOPs of an elementwise type; transcendental functions are counted as eight."""

    def flops(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
        return count * sum(found.elements for found in inputs)

    return flops


def products(_settings: Settings, inputs: Inputs, outputs: Inputs) -> int:
    """FLOPs of a product of the first input with a matrix."""
    return 2 * inputs[0].elements * outputs[0].shape[-1]


def kept_copies(count: int) -> Count:
    """Backward needs ``count`` times the size of the first input."""

    def kept(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
        return count * inputs[0].bytes

    return kept


def infer_dim(_config: Settings, inputs: Inputs, _tied: tuple[int, ...] | None) -> Settings:
    return {"dim": inputs[0].shape[-1]} if inputs[0].shape else {}


def dimension(
    name: str,
    about: str,
    *,
    required: bool = False,
    derive: Callable[[Settings], ConfigValue] | None = None,
    derived: str = "",
) -> Key:
    return Key(
        name=name,
        kind="int",
        required=required,
        derive=derive,
        least=1,
        below=DIMENSION_MOST + 1,
        about=about,
        derived=derived,
    )


def copy_of(name: str) -> Callable[[Settings], ConfigValue]:
    return lambda settings: settings.get(name)


SEQ_LEN: Final = dimension("seq_len", "Longest sequence; unlimited if absent.")
ROPE_THETA: Final = Key(
    name="rope_theta", kind="float", default=10000.0, least=1.0, about="Base of the rotation angles."
)
BIAS: Final = Key(name="bias", kind="bool", default=True, about="Whether a bias is added.")
EPS: Final = Key(
    name="eps", kind="float", default=1e-5, least=0.0, about="Added under the root to prevent a division by 0."
)
