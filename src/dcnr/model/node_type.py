"""The public interface for node types: :class:`NodeType`, and helpers for its keys, shapes, parameters and cost estimates.

Shapes do not include the batch axis; ``T`` is a sequence length. Tensors in a kernel have the batch axis first. A "row" is one example.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, Protocol

from dcnr.ids import VNodeId
from dcnr.model.declarations import BASE_KERNELS, VARIANT_KERNELS, AdapterPart, LoRASite, StateSpec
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


def zero(_settings: Settings, _inputs: Inputs, _outputs: Inputs) -> int:
    return 0


# --- arithmetic --------------------------------------------------------------------------------------------

Tensor = Any
"""A torch tensor, typed ``Any`` so that describing a model never imports torch. In a kernel's inputs, the batch axis comes first."""
Tensors = tuple[Tensor, ...]
Weights = Mapping[str, Tensor]
"""A node's parameters by name, a tied one included."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Call:
    """Context of one call of a node's forward function: all that it may depend on besides inputs and weights, such as seed and step."""

    vnode: VNodeId
    settings: Settings
    seed: int = 0
    step: int = 0
    first_row: int = 0
    """Position of the microbatch's first example in the step's batch."""
    training: bool = False
    target: Tensor = None
    """Target tensor of the microbatch; for losses only."""
    valid: int = 0
    """Number of targets in the whole step that are not ignored; for losses only."""
    gradient: float = 0.0
    """Upstream gradient of a loss node's output, given if backward follows at once, so that the node can fuse both passes; 0 = unknown."""
    ranked: bool = False
    """Whether a classification loss must also return each target's rank (:meth:`Library.ranks`), for the accuracy in an evaluation."""


class Library(Protocol):
    """The operations available to kernels: torch and a few extras. It is passed in, so that describing a model never imports torch."""

    torch: Any
    functional: Any
    """The module ``torch.nn.functional``."""

    def dtype(self, settings: Settings) -> Any:
        """The dtype in which a node with these settings computes."""
        ...

    def linear(self, x: Tensor, weights: Weights, matrix: str, bias: str = "") -> Tensor:
        """Returns ``x @ weights[matrix].T``, plus ``weights[bias]`` if the node has it. LoRA adapts only products that are computed here."""
        ...

    def fan_out(self, tensor: Tensor, count: int) -> Tensors:
        """Copies of ``tensor`` for ``count`` uses, whose gradients are summed in their order."""
        ...

    def recomputed(self, function: Callable[..., Tensors], *tensors: Tensor) -> Tensors:
        """Returns ``function(*tensors)`` with activation checkpointing: backward keeps only the arguments, and calls the function again."""
        ...

    def rotate(
        self,
        tensor: Tensor,
        theta: float,
        scaling: float,
        rope_type: str = "linear",
        original_len: int = 0,
        pairs: int | None = None,
    ) -> Tensor:
        """Apply rotary position embeddings (RoPE; Su et al., 2021) to [rows, T, heads, size].

        ``linear`` divides all positions by ``scaling``; ``llama3`` and ``yarn`` only scale frequencies that are low for ``original_len``.
        Only the first ``pairs`` rotate; ``None`` = all.
        """
        ...

    def dropout_mask(self, call: Call, tensor: Tensor, rate: float) -> Tensor:
        """Returns a dropout mask for ``tensor``, 0 or 1 / (1 - rate) per element, determined by seed, VNode, step and example."""
        ...

    def fixed_pattern(self, seed: int, length: int, rate: float) -> Tensor:
        """Returns a boolean matrix [length, length], True with probability ``rate``, determined by seed, row and column."""
        ...

    def ranks(self, scores: Tensor, target: Tensor, ignored: int) -> Tensor:
        """Returns each target's rank in its ``scores`` [n, classes], 0 = best. Lower classes win ties; ignored targets get ``classes``."""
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
        softcap: float = 0.0,
    ) -> Tensor:
        """Returns the summed cross entropy of ``x @ weight.T`` over valid targets, in chunks, without holding all logits at once.

        The targets' :meth:`ranks` are written to ``ranks``, if given. With ``gradient``, that which the sum will get, the logits are
        computed once instead of twice, with the same bits. A ``softcap`` c above 0 turns each logit y into c * tanh(y / c).
        """
        ...


Kernel = Callable[[Library, Tensors, Weights, Call], Tensors]
"""The forward function of a node type. It must not change its arguments or keep state between calls."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Example:
    """A small sample node, with which a node type's gradients, limits and bits are tested. Every type needs one."""

    config: Mapping[str, ConfigValue] = field(default_factory=dict)
    inputs: tuple[tuple[int, ...], ...] = ((3, 4),)
    """Shape of the sample node's input at each slot, without the batch axis."""
    indexes: int = 0
    """Exclusive upper bound of a test node's integer inputs, such as token ids; 0 = its inputs are floating."""
    positive: bool = False
    """Whether a test node must be fed probabilities instead of arbitrary numbers."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Probe:
    """The known-answer test of a node type in the portable numeric class (:mod:`dcnr.compute.node_probes`)."""

    example: Example
    """A sample node with odd sizes, large enough for the library's vectorized and scalar code."""
    digest: str
    keys: tuple[str, ...] = ()
    """For a type that the frozen probes cover: the later config keys for which it needs this one."""

    def covers(self, settings: Settings) -> bool:
        return not self.keys or any(settings.get(key) for key in self.keys)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeType:
    """A node type, such as ``linear``: its config keys, shape rule, parameters, forward function and cost estimates.

    - ``purpose``, ``shapes`` (inputs -> outputs, without the batch axis): documentation. ``package``: name and version; '' = built in.
    - ``inputs``: number of input slots, ``None`` = two or more. ``shape``: infers the outputs, or raises :class:`Mismatch`.
    - ``check``: finds problems in the settings alone. ``infer``: the config that follows from the inputs and a tied weight's shape.
    - ``kernel``: the forward function. ``revision`` grows when its arithmetic changes; sessions record the revisions of their types.
    - ``casts_weights``: the kernel gets its weights in the compute dtype. Otherwise it gets them as stored, and casts the rows it uses.
    - ``tensor``: the parameter that can be tied, or ''. ``orthogonalised``: Muon trains the matrices, and AdamW the other parameters.
    - ``target``: makes the type a loss, and gives its target's spec. ``ignored``: the target value that does not count, or ``None``.
    - ``flops``: forward work per example. ``kept``: bytes per example that backward needs besides the outputs. ``factors``: bytes per
      example kept for deferred weight gradients. ``working``: temporary bytes of the kernel for a number of examples, without gradients.
    - ``active_share``: the share of the parameters that one token reads, from which the speed of decoding is estimated.
    - ``views``: the outputs always share the input's memory.
    - ``by_position``: each output position (first axis) depends only on the same input position. That allows KV-cached decoding, in which
      the kernel also gets single positions, as [rows, 1, ..].

    These count only for built-in types (:mod:`dcnr.model.declarations`):

    - ``kernel_families``: the families of native kernels that serve a node, first the one with its layer; none = it runs in torch.
    - ``matrices``: the matrices that are served in the weight format, each as the parameters whose rows it has. All others are float32.
    - ``state``: what the native kernels keep between decoding steps. ``lora_targets``: the matrices that LoRA can adapt.
    - ``saved``: bytes per example that the native layer needs for its backward pass, besides its inputs and outputs.
      ``scratch``: those of its large temporaries in training, which all nodes of the type share.
    - ``probe``: needed by every type that the frozen probes of the portable class do not cover.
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
    active_share: Callable[[Settings], float] = lambda _settings: 1.0
    views: bool = False
    default_input: Callable[[Settings], TensorSpec | None] = lambda _settings: None
    infer: Callable[[Settings, Inputs, tuple[int, ...] | None], Settings] = lambda _config, _inputs, _tied: {}
    by_position: Callable[[Settings, Inputs, Inputs], bool] = lambda _settings, _inputs, _outputs: False
    revision: int = 1
    package: str = ""
    kernel_families: Callable[[Settings, Inputs], tuple[str, ...]] = lambda _settings, _inputs: ()
    matrices: tuple[tuple[str, ...], ...] = ()
    state: Callable[[Settings], tuple[StateSpec, ...]] = lambda _settings: ()
    lora_targets: Callable[[LoRASite], tuple[AdapterPart, ...]] = lambda _site: ()
    saved: Count = zero
    scratch: Count = zero
    probe: Probe | None = None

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
    # Losses have their own key, in addition to that of every node.
    return DTYPE_OF[str(settings.get("cost_precision") or settings["activation_precision"])]


def taken(settings: Settings, inputs: Inputs) -> Inputs:
    """Returns the input specs as a node's kernel sees them, with floating ones cast to its compute dtype."""
    dtype = compute_dtype(settings)
    if all(spec.dtype not in FLOATING or spec.dtype == dtype for spec in inputs):
        return inputs
    return tuple(replace(spec, dtype=dtype) if spec.dtype in FLOATING else spec for spec in inputs)


def from_numpy(dtype: str) -> str:
    """Returns the numpy dtype that can hold ``dtype``: the same one, or float32 for bfloat16."""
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
    for slot, spec in enumerate(inputs):
        expect_float(settings, spec)
        if spec != inputs[0]:
            raise Mismatch(f"found input {spec} at slot {slot}, expected {inputs[0]} as at slot 0")
    return inputs[:1]


def axis_of(found: TensorSpec, axis: int) -> int:
    """Returns ``axis`` as a non-negative index. Raises :class:`Mismatch` if the tensor does not have it."""
    rank = len(found.shape)
    if not -rank <= axis < rank:
        raise Mismatch(f"found input {found}, expected one with axis {axis} (the batch axis is not counted)")
    return axis % rank


def always(_settings: Settings, _inputs: Inputs, _outputs: Inputs) -> bool:
    """Says that a node type never mixes sequence positions, so that KV-cached decoding may use it: ``by_position`` of elementwise types."""
    return True


def along_last(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> bool:
    """Whether a node that works along the last axis keeps sequence positions independent (``by_position``): true unless that is its only axis."""
    return len(inputs[0].shape) > 1


def base_kernels(_settings: Settings, _inputs: Inputs) -> tuple[str, ...]:
    """Says that the base family of native kernels serves a node type: its ``kernel_families``."""
    return (BASE_KERNELS,)


def kernels_with(*keys: str) -> Callable[[Settings, Inputs], tuple[str, ...]]:
    """Returns the ``kernel_families`` of a type of the base family, whose nodes belong to ``variants`` if they use one of ``keys``."""
    return lambda settings, _inputs: (
        (VARIANT_KERNELS, BASE_KERNELS) if any(settings[key] for key in keys) else (BASE_KERNELS,)
    )


# --- parameters --------------------------------------------------------------------------------------------


def matrix(settings: Settings, name: str, shape: tuple[int, ...], std_key: str = "init_std") -> ParameterSpec:
    """Declares a parameter of two or more dimensions, initialized as the node's ``init`` and ``std_key`` settings say."""
    return ParameterSpec(
        name=name,
        shape=shape,
        dtype=DTYPE_OF[text(settings, "param_precision")],
        init=text(settings, "init"),
        std=number(settings, std_key),
    )


def vector(settings: Settings, name: str, size: int, init: str) -> ParameterSpec:
    """Declares a one-dimensional parameter: a bias (``zeros``) or a norm's gain (``ones``)."""
    dtype = DTYPE_OF[text(settings, "param_precision")]
    return ParameterSpec(name=name, shape=(size,), dtype=dtype, init=init, std=0.0)


# --- cost estimates, keys ----------------------------------------------------------------------------------


def positions(inputs: Inputs) -> int:
    """Number of vectors along the last axis of the first input."""
    return math.prod(inputs[0].shape[:-1])


def per_element(count: int) -> Count:
    """Returns a function that estimates a node's FLOPs as ``count`` per input element. A transcendental function counts as eight."""

    def flops(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
        return count * sum(spec.elements for spec in inputs)

    return flops


def products(_settings: Settings, inputs: Inputs, outputs: Inputs) -> int:
    """Returns the FLOPs of multiplying the first input by a matrix."""
    return 2 * inputs[0].elements * outputs[0].shape[-1]


def kept_copies(count: int) -> Count:
    """Returns a function that estimates a node's bytes saved for backward (``NodeType.kept``) as ``count`` times its first input."""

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
SOFTCAP: Final = Key(
    name="softcap",
    kind="float",
    none=True,
    least=1e-6,
    about="Soft-capping: each product y becomes `softcap` * tanh(y / `softcap`).",
)
EPS: Final = Key(
    name="eps", kind="float", default=1e-5, least=0.0, about="Added under the root to prevent a division by 0."
)
