"""The public interface for node types: :class:`NodeType`, and what its forward function is called with.

It also exports the names of :mod:`.node_specs` and :mod:`.node_rules`, so that a node type needs only this module.

Shapes do not include the batch axis; ``T`` is a sequence length. Tensors in a kernel have the batch axis first. A "row" is one example.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from dcnr.ids import VNodeId
from dcnr.model.declarations import AdapterPart, LoRASite, StateSpec
from dcnr.model.graph import ConfigValue
from dcnr.model.node_rules import (
    BIAS,
    EPS,
    ROPE_THETA,
    SEQ_LEN,
    SOFTCAP,
    all_alike,
    along_last,
    always,
    axis_of,
    base_kernels,
    compute_dtype,
    copy_of,
    dimension,
    expect_dim,
    expect_float,
    expect_last,
    flag,
    infer_dim,
    integer,
    integers,
    kept_copies,
    kernels_with,
    matrix,
    number,
    per_element,
    positions,
    products,
    same_shape,
    taken,
    text,
    vector,
    zero,
)
from dcnr.model.node_specs import (
    AXES_MOST,
    DIMENSION_MOST,
    DTYPE_BYTES,
    DTYPE_OF,
    ELEMENTS_MOST,
    FLOATING,
    HEAD_CHUNK,
    INIT_STD,
    INPUT_DTYPES,
    LLAMA3_ROTATIONS,
    PRECISIONS,
    YARN_ROTATIONS,
    Count,
    Inputs,
    Key,
    Mismatch,
    ParameterSpec,
    Settings,
    TensorSpec,
    from_numpy,
)

__all__ = [
    "AXES_MOST",
    "BIAS",
    "DIMENSION_MOST",
    "DTYPE_BYTES",
    "DTYPE_OF",
    "ELEMENTS_MOST",
    "EPS",
    "FLOATING",
    "HEAD_CHUNK",
    "INIT_STD",
    "INPUT_DTYPES",
    "LLAMA3_ROTATIONS",
    "PRECISIONS",
    "ROPE_THETA",
    "SEQ_LEN",
    "SOFTCAP",
    "YARN_ROTATIONS",
    "Call",
    "Count",
    "Example",
    "Inputs",
    "Kernel",
    "Key",
    "Library",
    "Mismatch",
    "NodeType",
    "ParameterSpec",
    "Probe",
    "Settings",
    "Tensor",
    "TensorSpec",
    "Tensors",
    "Weights",
    "all_alike",
    "along_last",
    "always",
    "axis_of",
    "base_kernels",
    "compute_dtype",
    "copy_of",
    "dimension",
    "expect_dim",
    "expect_float",
    "expect_last",
    "flag",
    "from_numpy",
    "infer_dim",
    "integer",
    "integers",
    "kept_copies",
    "kernels_with",
    "matrix",
    "number",
    "per_element",
    "positions",
    "products",
    "same_shape",
    "taken",
    "text",
    "vector",
    "zero",
]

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
    """The known-answer test of a node type in the portable numeric class (:mod:`dcnr.compute.training.node_probes`)."""

    example: Example
    """A sample node with odd sizes, large enough for the library's vectorized and scalar code."""
    digest: str
    keys: tuple[str, ...] = ()
    """For a type that the frozen probes cover: the later config keys for which it needs this one."""
    first_digest: str = ""
    """The digest with which the probe was released, if newer libraries compute another. Records and PNodes still name the probe by it."""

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
