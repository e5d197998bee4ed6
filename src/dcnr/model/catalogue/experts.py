"""The node type experts: the sparse feed-forward network of a mixture of experts."""

from __future__ import annotations

from dcnr.model.declarations import BASE_KERNELS, EXPERT_KERNELS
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
    along_last,
    copy_of,
    dimension,
    expect_last,
    flag,
    integer,
    matrix,
    positions,
    text,
    vector,
)
from dcnr.model.weight_formats import PANEL


def _shape(settings: Settings, inputs: Inputs) -> Inputs:
    x, logits = inputs
    expect_last(settings, x, integer(settings, "dim"), "dim")
    expected = TensorSpec(shape=(*x.shape[:-1], integer(settings, "num_experts")), dtype=x.dtype)
    if logits != expected:
        raise Mismatch(f"found input {logits} at slot 1, expected the router's logits {expected} (num_experts)")
    return (x,)


def _check(settings: Settings) -> tuple[str, ...]:
    top_k, count = integer(settings, "top_k"), integer(settings, "num_experts")
    if top_k > count:
        return (f"config key 'top_k': found {top_k}, expected at most num_experts {count}",)
    return ()


def _infer(_config: Settings, inputs: Inputs, _tied: tuple[int, ...] | None) -> Settings:
    return {key: spec.shape[-1] for key, spec in zip(("dim", "num_experts"), inputs, strict=False) if spec.shape}


def _parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    count, dim, hidden = (integer(settings, key) for key in ("num_experts", "dim", "hidden_dim"))
    return (
        matrix(settings, "gate.weight", (count * hidden, dim)),
        matrix(settings, "up.weight", (count * hidden, dim)),
        matrix(settings, "down.weight", (count * dim, hidden), "output_init_std"),
        *([vector(settings, "scale", count, "ones")] if flag(settings, "expert_scales") else []),
    )


def route(logits: Tensor, weights: Weights, settings: Settings) -> tuple[Tensor, Tensor]:
    """Returns the experts that each token chooses and their routing weights, both [tokens, top_k]."""
    # Unlike topk, a stable sort ranks equal logits by their index.
    chosen = logits.detach().sort(dim=-1, descending=True, stable=True).indices[:, : integer(settings, "top_k")].clone()
    if flag(settings, "normalize"):
        shares = logits.gather(1, chosen).softmax(-1)
    else:
        shares = logits.softmax(-1).gather(1, chosen)
    if "scale" in weights:
        shares = shares * weights["scale"].expand_as(logits).gather(1, chosen)
    return chosen, shares


def _experts(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    """Groups the tokens by expert. Every index occurs once in each gather, so that no gradient is accumulated in an arbitrary order."""
    settings, (x, logits) = call.settings, (each.reshape(-1, each.shape[-1]) for each in inputs)
    count, top_k = integer(settings, "num_experts"), integer(settings, "top_k")
    chosen, shares = route(logits, weights, settings)
    order = chosen.flatten().argsort(stable=True)
    copies = x.unsqueeze(1).expand(-1, top_k, -1).flatten(0, 1)
    groups = copies.index_select(0, order).split(chosen.flatten().cpu().bincount(minlength=count).tolist())
    matrices = (weights[f"{name}.weight"].chunk(count) for name in ("gate", "up", "down"))
    results = [
        feed_forward(lib, settings, group, *own) for group, *own in zip(groups, *matrices, strict=True) if len(group)
    ]
    by_token = lib.torch.cat(results).index_select(0, order.argsort()).unflatten(0, (-1, top_k))
    return ((by_token * shares.unsqueeze(-1)).sum(1).view(inputs[0].shape),)


def feed_forward(lib: Library, settings: Settings, x: Tensor, gate: Tensor, up: Tensor, down: Tensor) -> Tensor:
    """Returns the output of the expert with these matrices."""
    gates, silu = x @ gate.T, text(settings, "activation") == "silu"
    activated = lib.functional.silu(gates) if silu else lib.functional.gelu(gates, approximate="tanh")
    return (activated * (x @ up.T)) @ down.T


def _flops(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    return 6 * inputs[0].elements * integer(settings, "top_k") * integer(settings, "hidden_dim")


def _kept(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes saved for backward: the input, the output, four hidden tensors and three indexes of each chosen expert, and
    the routing weights."""
    top_k, dim, hidden, count = (integer(settings, key) for key in ("top_k", "dim", "hidden_dim", "num_experts"))
    floats = top_k * (2 * dim + 4 * hidden + 4) + count
    return positions(inputs) * (floats * DTYPE_BYTES[inputs[0].dtype] + 3 * top_k * DTYPE_BYTES["int64"])


def _saved(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes that the native layer saves for backward: the router's softmax, and each chosen expert's gates, values, routing
    weight and two indexes."""
    top_k, hidden, count = (integer(settings, key) for key in ("top_k", "hidden_dim", "num_experts"))
    floats = top_k * (2 * hidden + 1) + count
    return positions(inputs) * (floats * DTYPE_BYTES["float32"] + 2 * top_k * DTYPE_BYTES["int64"])


def _scratch(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    top_k, dim, hidden = (integer(settings, key) for key in ("top_k", "dim", "hidden_dim"))
    return positions(inputs) * top_k * (10 * dim + 12 * hidden)


def _kernel_families(settings: Settings, _: Inputs) -> tuple[str, ...]:
    """The native kernels need each expert's rows to be whole panels of a packed matrix."""
    whole = not any(integer(settings, key) % PANEL for key in ("dim", "hidden_dim"))
    return (EXPERT_KERNELS, BASE_KERNELS) if whole else ()


TYPES = (
    NodeType(
        name="experts",
        purpose="A mixture of experts (Shazeer et al., 2017): each position goes through the `top_k` gated feed-forward networks with the "
        "highest router logits, and their results are weighted by the softmax of those. Equal logits rank by index.",
        shapes="[.., dim] and the router's logits [.., num_experts] -> [.., dim]",
        keys=(
            dimension("num_experts", "Number of experts.", required=True),
            dimension("top_k", "Number of experts that each position uses.", required=True),
            dimension("dim", "Size of the last axis of input and output.", required=True),
            dimension(
                "hidden_dim",
                f"Intermediate size of one expert. The native kernels need multiples of {PANEL} here and for `dim`.",
                required=True,
            ),
            Key(name="activation", kind="str", default="silu", choices=("silu", "gelu_tanh"), about="Of the gate."),
            Key(
                name="normalize",
                kind="bool",
                default=True,
                about="Whether the softmax is over the chosen experts, so that their weights add up to 1. Otherwise it is over all.",
            ),
            Key(
                name="expert_scales",
                kind="bool",
                default=False,
                about="Whether each expert's result has a learned factor.",
            ),
            Key(
                name="output_init_std",
                kind="float",
                derive=copy_of("init_std"),
                least=0.0,
                derived="`init_std`",
                about="`init_std` of the down projections.",
            ),
        ),
        inputs=2,
        shape=_shape,
        kernel=_experts,
        examples=(
            Example(config={"num_experts": 5, "top_k": 2, "dim": 4, "hidden_dim": 3}, inputs=((3, 4), (3, 5))),
            Example(
                config={
                    "num_experts": 3,
                    "top_k": 2,
                    "dim": 2,
                    "hidden_dim": 5,
                    "activation": "gelu_tanh",
                    "normalize": False,
                    "expert_scales": True,
                },
                inputs=((3, 2), (3, 3)),
            ),
        ),
        probe=Probe(
            example=Example(
                config={"num_experts": 7, "top_k": 3, "dim": 37, "hidden_dim": 19, "expert_scales": True},
                inputs=((23, 37), (23, 7)),
            ),
            digest="820ef78351b6",
        ),
        check=_check,
        parameters=_parameters,
        by_position=along_last,
        flops=_flops,
        kept=_kept,
        saved=_saved,
        scratch=_scratch,
        factors=lambda _settings, _inputs, _outputs: 0,
        infer=_infer,
        kernel_families=_kernel_families,
        matrices=(("gate.weight",), ("up.weight",), ("down.weight",)),
        active_share=lambda settings: integer(settings, "top_k") / integer(settings, "num_experts"),
    ),
)
