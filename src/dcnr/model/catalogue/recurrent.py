"""Node types whose state belongs to a sequence and does not grow with it: causal_conv, gated_delta."""

from __future__ import annotations

import math
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

from dcnr.model.declarations import BASE_KERNELS, DELTA_KERNELS, StateSpec
from dcnr.model.node_type import (
    DTYPE_BYTES,
    Call,
    Example,
    Inputs,
    Key,
    Library,
    Mismatch,
    NodeType,
    ParameterSpec,
    Probe,
    Settings,
    Tensor,
    Tensors,
    TensorSpec,
    Weights,
    dimension,
    expect_float,
    from_numpy,
    infer_dim,
    integer,
    matrix,
    vector,
    zero,
)
from dcnr.model.weight_formats import PANEL

L2_EPS: Final = 1e-6
"""Added to the squared length of a query or key before it is normalized, as in published models."""
GATES: Final = 4
"""Numbers that the kernels of ``gated_delta`` derive for each token and head."""
_CHUNK: Final = 64
"""Tokens of ``gated_delta`` that torch computes together. It affects bits."""
_A_LOG_STD: Final = 2.0
"""Standard deviation of the initial ``a_log``. Heads start with memories from less than one token to about a hundred."""


def _widened(lib: Library, tensor: Tensor) -> Tensor:
    """Upcasts bfloat16, which is too coarse for sums and states."""
    return tensor.to(lib.torch.promote_types(tensor.dtype, lib.torch.float32))


def _wide_bytes(inputs: Inputs) -> int:
    return DTYPE_BYTES[from_numpy(inputs[0].dtype)]


def _expect_sequences(settings: Settings, inputs: Inputs, widths: dict[str, int]) -> None:
    """Checks that the inputs are sequences of one length. ``widths`` has the last axis of each, by its name in a message."""
    for slot, (spec, (name, width)) in enumerate(zip(inputs, widths.items(), strict=True)):
        expect_float(settings, spec)
        if spec.shape != (*inputs[0].shape[:1], width):
            length = inputs[0].shape[0] if slot else "T"
            raise Mismatch(f"found input {spec} at slot {slot}, expected [{length}, {width}] ({name})")


def _state(*heads: int, rows: int, columns: int) -> tuple[StateSpec, ...]:
    """Declares a matrix for each sequence and head, in panels of its columns."""
    return (StateSpec(per="sequence", shape=(*heads, -(-columns // PANEL), rows, PANEL)),)


# --- causal_conv -------------------------------------------------------------------------------------------


def conv_chunk(lib: Library, settings: Settings, recent: Tensor, x: Tensor, weight: Tensor) -> Tensors:
    """Returns the outputs of ``causal_conv`` for some tokens, and the ``recent`` inputs [rows, kernel_size, dim] after them."""
    length, joined = x.shape[1], _widened(lib, lib.torch.cat([recent, x], 1))
    taps = _widened(lib, weight).T.contiguous()
    y: Tensor = sum(joined[:, first : first + length] * tap for first, tap in enumerate(taps, 1))
    return (lib.functional.silu(y) if settings["activation"] == "silu" else y).to(x.dtype), joined[:, length:]


def _conv(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    def whole(x: Tensor, weight: Tensor) -> Tensors:
        return conv_chunk(lib, call.settings, x.new_zeros(len(x), *weight.T.shape), x, weight)[:1]

    return lib.recomputed(whole, inputs[0], weights["weight"])


def _conv_shape(settings: Settings, inputs: Inputs) -> Inputs:
    _expect_sequences(settings, inputs, {"dim": integer(settings, "dim")})
    return inputs


def _conv_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    shape = (integer(settings, "dim"), integer(settings, "kernel_size"))
    return (matrix(settings, "weight", shape, "output_init_std"),)


def _conv_saved(settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
    """Returns the bytes that the kernels save for backward: the sums before an activation."""
    return DTYPE_BYTES["float32"] * inputs[0].elements if settings["activation"] == "silu" else 0


# --- gated_delta -------------------------------------------------------------------------------------------


class DeltaSizes(NamedTuple):
    """The numbers and sizes of the heads of a ``gated_delta`` node."""

    key_heads: int
    value_heads: int
    key_dim: int
    value_dim: int

    @classmethod
    def of(cls, settings: Settings) -> DeltaSizes:
        return cls(*(integer(settings, key) for key in ("num_key_heads", "num_value_heads", "key_dim", "value_dim")))

    @property
    def widths(self) -> tuple[int, int, int]:
        """The features of a token's queries, keys and values."""
        return self.key_heads * self.key_dim, self.key_heads * self.key_dim, self.value_heads * self.value_dim

    @property
    def state_elements(self) -> int:
        return self.value_heads * self.key_dim * self.value_dim


def delta_chunk(
    lib: Library, settings: Settings, state: Tensor, qkv: Tensor, a: Tensor, b: Tensor, a_log: Tensor, dt_bias: Tensor
) -> Tensors:
    """Returns the outputs of ``gated_delta`` for a few tokens, and the ``state`` [rows, value heads, key_dim, value_dim] after them.

    This is the chunked form (Yang et al., 2025): the tokens' updates of the state solve one triangular system.
    """
    torch, sizes, (rows, length, _) = lib.torch, DeltaSizes.of(settings), qkv.shape
    q, k, v = _widened(lib, qkv).split(sizes.widths, -1)
    q, k = (x.reshape(rows, length, -1, sizes.key_dim).transpose(1, 2) for x in (q, k))
    q, k = (x / (x.square().sum(-1, keepdim=True) + L2_EPS).sqrt() for x in (q, k))
    q, k = (x.repeat(1, sizes.value_heads // sizes.key_heads, 1, 1) for x in (q / math.sqrt(sizes.key_dim), k))
    v = v.reshape(rows, length, -1, sizes.value_dim).transpose(1, 2)
    shifted = _widened(lib, a) + dt_bias
    # Torch's own softplus calls the C library, whose results depend on its version.
    softplus = torch.stack([shifted, torch.zeros_like(shifted)]).logsumexp(0)
    log_decay, beta = (x.mT.unsqueeze(-1) for x in (-_widened(lib, a_log).exp() * softplus, _widened(lib, b).sigmoid()))
    causal = state.new_ones(length, length).tril()
    # Each span of tokens gets its own sum, because a difference of running sums would lose the small terms.
    between, since_start = (causal @ (log_decay * causal.tril(-1))).exp() * causal, (causal @ log_decay).exp()
    updates = _unit_lower_inverse(lib, beta * (k @ k.mT) * between) @ (beta * (v - since_start * (k @ state)))
    y = since_start * (q @ state) + ((q @ k.mT) * between) @ updates
    after = since_start[:, :, -1:] * state + (k * between[:, :, -1:].mT).mT @ updates
    return y.transpose(1, 2).to(qkv.dtype), after


def _unit_lower_inverse(lib: Library, lower: Tensor) -> Tensor:
    """Inverts matrices with ones on the diagonal and the elements of ``lower`` below it, by doubling the inverted diagonal blocks.

    Unlike LAPACK's solver, this needs only products, which the portable numeric class has.
    """
    index = lib.torch.arange(lower.shape[-1], device=lower.device)
    inverse = (index[:, None] == index).to(lower.dtype)
    for level in range((len(index) - 1).bit_length()):
        block = index >> level
        joining = (block[:, None] == block + 1) & (block % 2 == 0)
        inverse = inverse - inverse @ (lower * joining) @ inverse
    return inverse


def _delta(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    sizes, step, outputs = DeltaSizes.of(call.settings), partial(delta_chunk, lib, call.settings), []
    state = _widened(lib, inputs[0].new_zeros(len(inputs[0]), sizes.value_heads, sizes.key_dim, sizes.value_dim))
    for chunk in zip(*(x.split(_CHUNK, 1) for x in inputs), strict=True):
        y, state = lib.recomputed(step, state, *chunk, weights["a_log"], weights["dt_bias"])
        outputs.append(y)
    return (lib.torch.cat(outputs, 1),)


def _delta_shape(settings: Settings, inputs: Inputs) -> Inputs:
    sizes = DeltaSizes.of(settings)
    widths = {"queries, keys and values": sum(sizes.widths), "a": sizes.value_heads, "b": sizes.value_heads}
    _expect_sequences(settings, inputs, widths)
    return (TensorSpec(shape=(inputs[0].shape[0], sizes.value_heads, sizes.value_dim), dtype=inputs[0].dtype),)


def _delta_check(settings: Settings) -> tuple[str, ...]:
    keys, values, _, _ = DeltaSizes.of(settings)
    if values % keys:
        return (f"config key 'num_key_heads': found {keys}, expected a divisor of num_value_heads {values}",)
    return ()


def _delta_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    heads = integer(settings, "num_value_heads")
    a_log = replace(vector(settings, "a_log", heads, "normal"), std=_A_LOG_STD)
    return a_log, vector(settings, "dt_bias", heads, "zeros")


def _delta_kept(settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
    """Returns the bytes saved for backward: the state before each chunk."""
    return math.ceil(inputs[0].shape[0] / _CHUNK) * DeltaSizes.of(settings).state_elements * _wide_bytes(inputs)


def _delta_working(settings: Settings, inputs: Inputs, rows: int) -> int:
    """Returns the bytes of one chunk's intermediate results and their gradients, and of the chunks' results before they are joined."""
    sizes, length = DeltaSizes.of(settings), min(_CHUNK, inputs[0].shape[0])
    chunk = sizes.value_heads * length * (24 * length + 12 * (sizes.key_dim + sizes.value_dim))
    return rows * ((chunk + 6 * sizes.state_elements) * _wide_bytes(inputs) + inputs[0].bytes)


def _delta_saved(_settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
    """Returns the bytes that the kernels save for backward: normalized queries and keys, each token's update, and its gates."""
    return DTYPE_BYTES["float32"] * (inputs[0].elements + GATES * inputs[1].elements)


def _delta_scratch(settings: Settings, inputs: Inputs, _outputs: Inputs) -> int:
    """Returns the bytes of the kernels' temporaries in training: three vectors per token and head, the state and its transpose."""
    sizes = DeltaSizes.of(settings)
    return DTYPE_BYTES["float32"] * (3 * inputs[1].elements * sizes.key_dim + 2 * sizes.state_elements)


def _delta_state(settings: Settings) -> tuple[StateSpec, ...]:
    sizes = DeltaSizes.of(settings)
    return _state(sizes.value_heads, rows=sizes.key_dim, columns=sizes.value_dim)


def _delta_example(length: int, *sizes: int) -> Example:
    config = dict(zip(("num_key_heads", "num_value_heads", "key_dim", "value_dim"), sizes, strict=True))
    return Example(config=config, inputs=((length, sum(DeltaSizes(*sizes).widths)), *[(length, sizes[1])] * 2))


def _delta_kernels(_settings: Settings, _inputs: Inputs) -> tuple[str, ...]:
    return DELTA_KERNELS, BASE_KERNELS


TYPES = (
    NodeType(
        name="causal_conv",
        purpose="Convolves each feature over a token and those just before it (depthwise, no bias). The last tap of `weight` "
        "[dim, kernel_size] belongs to the token itself.",
        shapes="[T, dim] -> [T, dim]",
        keys=(
            dimension("dim", "Size of the last axis.", required=True),
            dimension("kernel_size", "Number of taps.", required=True),
            Key(name="activation", kind="str", default="none", choices=("none", "silu"), about="Applied to the sum."),
            Key(
                name="output_init_std",
                kind="float",
                default=0.3,
                least=0.0,
                about="Takes the place of `init_std`, whose default is too small for a sum of so few terms.",
            ),
        ),
        shape=_conv_shape,
        kernel=_conv,
        examples=(
            Example(config={"dim": 3, "kernel_size": 4, "activation": "silu"}, inputs=((6, 3),)),
            Example(config={"dim": 4, "kernel_size": 5}),
        ),
        parameters=_conv_parameters,
        flops=lambda settings, inputs, _outputs: (2 * integer(settings, "kernel_size") + 10) * inputs[0].elements,
        factors=zero,
        working=lambda _settings, inputs, rows: 6 * rows * inputs[0].elements * _wide_bytes(inputs),
        infer=infer_dim,
        kernel_families=_delta_kernels,
        state=lambda settings: _state(rows=integer(settings, "kernel_size"), columns=integer(settings, "dim")),
        saved=_conv_saved,
        probe=Probe(
            example=Example(config={"dim": 67, "kernel_size": 4, "activation": "silu"}, inputs=((13, 67),)),
            digest="3911acece5c8",
            first_digest="fce370f640d9",
        ),
    ),
    NodeType(
        name="gated_delta",
        purpose="Linear attention by the gated delta rule (Yang et al., 2025), without projections. Each value head has a state S "
        "[key_dim, value_dim]. For each token, S decays by exp(-exp(`a_log`) · softplus(a + `dt_bias`)) and gains "
        "k ⊗ sigmoid(b) · (v - Sᵀk), and the output is Sᵀq / √`key_dim`. Queries and keys are L2-normalized first. The inputs are "
        "q, k and v side by side, then a, then b.",
        shapes="[T, 2 * num_key_heads * key_dim + num_value_heads * value_dim], [T, num_value_heads], [T, num_value_heads] "
        "-> [T, num_value_heads, value_dim]",
        keys=(
            dimension(
                "num_key_heads",
                "Number of heads for queries and keys, a divisor of `num_value_heads`. Value head h uses head h % `num_key_heads`.",
                required=True,
            ),
            dimension("num_value_heads", "Number of heads for values and outputs.", required=True),
            dimension("key_dim", "Size of a head's query and key.", required=True),
            dimension("value_dim", "Size of a head's value and output.", required=True),
        ),
        inputs=3,
        shape=_delta_shape,
        kernel=_delta,
        examples=(_delta_example(5, 1, 1, 4, 3), _delta_example(_CHUNK + 3, 2, 4, 3, 2)),
        check=_delta_check,
        parameters=_delta_parameters,
        flops=lambda settings, inputs, _outputs: 7 * inputs[0].shape[0] * DeltaSizes.of(settings).state_elements,
        kept=_delta_kept,
        factors=zero,
        working=_delta_working,
        kernel_families=_delta_kernels,
        state=_delta_state,
        saved=_delta_saved,
        scratch=_delta_scratch,
        probe=Probe(
            example=_delta_example(_CHUNK + 13, 3, 6, 19, 35), digest="14f6ab219eb5", first_digest="87a84f487543"
        ),
    ),
)
