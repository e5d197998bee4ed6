"""Node types for losses: ``cost``, and ``tied_lm_head_ce``, which fuses a language model head with its cross entropy."""

from __future__ import annotations

from dcnr.model.declarations import VARIANT_KERNELS
from dcnr.model.graph import ConfigValue
from dcnr.model.node_type import (
    DTYPE_BYTES,
    DTYPE_OF,
    HEAD_CHUNK,
    SOFTCAP,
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
    expect_last,
    from_numpy,
    integer,
    kept_copies,
    matrix,
    number,
    per_element,
    positions,
    text,
    zero,
)


def _cost_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    expect_float(settings, spec)
    for key in ("vocab_size", "in_dim"):
        if settings[key] is not None:
            expect_last(settings, spec, integer(settings, key), key)
    if settings["cost_function"] != "mse" and not spec.shape:
        raise Mismatch(f"found input {spec}, expected [.., classes]")
    return (TensorSpec(shape=(), dtype=spec.dtype),)


def _cost_check(settings: Settings) -> tuple[str, ...]:
    function = settings["cost_function"]
    problems = []
    if number(settings, "label_smoothing") and function == "mse":
        problems.append("config key 'label_smoothing': found it with cost_function mse, expected ce or ce_logits")
    if number(settings, "z_loss") and function != "ce_logits":
        problems.append(f"config key 'z_loss': found it with cost_function {function}, expected ce_logits")
    return tuple(problems)


def _cost_target(settings: Settings, spec: TensorSpec) -> TensorSpec:
    """Returns shape and dtype of a loss's target: class indexes for cross entropy; for mse like the input, in a dtype that numpy has."""
    if settings["cost_function"] == "mse":
        return TensorSpec(shape=spec.shape, dtype=from_numpy(spec.dtype))
    return _classes(settings, spec)


def _classes(_: Settings, spec: TensorSpec) -> TensorSpec:
    return TensorSpec(shape=spec.shape[:-1], dtype="int64")


def _head_shape(settings: Settings, inputs: Inputs) -> Inputs:
    expect_last(settings, inputs[0], integer(settings, "in_dim"), "in_dim")
    return (TensorSpec(shape=(), dtype=inputs[0].dtype),)


def _head_infer(_config: Settings, inputs: Inputs, tied: tuple[int, ...] | None) -> Settings:
    known: dict[str, ConfigValue] = {"in_dim": inputs[0].shape[-1]} if inputs[0].shape else {}
    if tied is not None:
        known["out_dim"] = tied[0]
    return known


def _head_check(settings: Settings) -> tuple[str, ...]:
    if settings["tie_weight_alias"] is None:
        return ("config key 'tie_weight_alias': found nothing, expected the alias of the head's weight",)
    return ()


def _head_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    return (matrix(settings, "weight", (integer(settings, "out_dim"), integer(settings, "in_dim"))),)


def _head_flops(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    per_position = 2 * integer(settings, "in_dim") * integer(settings, "out_dim") + 8 * integer(settings, "out_dim")
    return positions(inputs) * per_position


def _head_working(settings: Settings, inputs: Inputs, rows: int) -> int:
    """Returns the temporary bytes of the fused LM head and loss: two buffers the size of one chunk of logits."""
    vocabulary = integer(settings, "out_dim")
    logits = min(rows * positions(inputs) * vocabulary, max(HEAD_CHUNK, vocabulary))
    return 2 * logits * DTYPE_BYTES[text(settings, "cost_precision")]


def _ignored(settings: Settings) -> int | None:
    return None if settings.get("cost_function") == "mse" else integer(settings, "ignore_index")


def _cost(lib: Library, inputs: Tensors, _: Weights, call: Call) -> Tensors:
    """Returns the microbatch's summed loss divided by the whole step's valid targets, so that the microbatch size has no influence."""
    settings, target, (x,) = call.settings, call.target, inputs
    if text(settings, "cost_function") == "mse":
        if target.shape != x.shape:
            raise ValueError(f"target of shape {list(target.shape)}, expected {list(x.shape)}")
        total = lib.functional.mse_loss(x, target.to(x.dtype), reduction="sum")
        return (total / max(call.valid, 1),)
    scores, classes = x.reshape(-1, x.shape[-1]), target.reshape(-1)
    mean = _cross_entropy(lib, scores, classes, settings) / max(call.valid, 1)
    return (mean, lib.ranks(scores, classes, integer(settings, "ignore_index"))) if call.ranked else (mean,)


def _cross_entropy(lib: Library, x: Tensor, target: Tensor, settings: Settings) -> Tensor:
    """Returns the summed cross entropy of ``x`` [n, classes] over the valid elements of ``target`` [n]."""
    ignored, smoothing = integer(settings, "ignore_index"), number(settings, "label_smoothing")
    z = number(settings, "z_loss")
    if text(settings, "cost_function") == "ce_logits":
        total = lib.functional.cross_entropy(
            x, target, ignore_index=ignored, reduction="sum", label_smoothing=smoothing
        )
        if z:
            mask = target != ignored
            total = total + z * (lib.torch.logsumexp(x, dim=-1).square() * mask).sum()
        return total
    # Zero has no logarithm, so use the smallest normal number instead.
    logs = x.clamp_min(lib.torch.finfo(x.dtype).tiny).log()
    total = lib.functional.nll_loss(logs, target, ignore_index=ignored, reduction="sum")
    if smoothing:
        mask = target != ignored
        spread = -(logs.mean(dim=-1) * mask).sum()
        total = (1.0 - smoothing) * total + smoothing * spread
    return total


def _head(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    settings = call.settings
    ranks = lib.torch.empty(call.target.numel(), dtype=lib.torch.int64) if call.ranked else None
    valid = max(call.valid, 1)
    # The gradient that backward will pass through the division below.
    gradient = inputs[0].new_full((), call.gradient) / valid if call.gradient else None
    total = lib.head_cross_entropy(
        inputs[0].reshape(-1, inputs[0].shape[-1]),
        weights["weight"],
        call.target.reshape(-1),
        ignored=integer(settings, "ignore_index"),
        smoothing=number(settings, "label_smoothing"),
        z=number(settings, "z_loss"),
        ranks=ranks,
        gradient=gradient,
        softcap=number(settings, "softcap") if settings["softcap"] else 0.0,
    )
    mean = total / valid
    return (mean,) if ranks is None else (mean, ranks)


_IGNORE_INDEX = Key(
    name="ignore_index",
    kind="int",
    default=-100,
    least=-(2**63),
    below=2**63,
    about="Targets with this value are ignored (not with mse).",
)
_LABEL_SMOOTHING = Key(
    name="label_smoothing",
    kind="float",
    default=0.0,
    least=0.0,
    below=1.0,
    about="Share of the target that is distributed over all classes (not with mse).",
)
_Z_LOSS = Key(
    name="z_loss",
    kind="float",
    default=0.0,
    least=0.0,
    about="Weight of the squared log-sum of the exponentials, which is added for every valid target "
    "(Chowdhery et al., 2022; of logits only).",
)
_COST_PRECISION = Key(
    # Sums with thousands of terms need more precision than bf16.
    name="cost_precision",
    kind="str",
    derive=lambda settings: from_numpy(DTYPE_OF[text(settings, "activation_precision")]),
    choices=("float32", "float64"),
    derived="that of the activations, float32 for bf16",
    about="Precision of the loss's computation and value.",
)

TYPES = (
    NodeType(
        name="cost",
        purpose="The loss that training minimises: the mean over all valid targets of a step.",
        shapes="[.., classes] -> [] (ce, ce_logits; targets [..] int64), [..] -> [] (mse; targets [..])",
        keys=(
            Key(
                name="cost_function",
                kind="str",
                required=True,
                choices=("mse", "ce", "ce_logits"),
                about="Squared error; cross entropy of probabilities; cross entropy of logits.",
            ),
            dimension("vocab_size", "Number of classes; if given, it must match the input's last axis."),
            dimension("in_dim", "Another name for `vocab_size`."),
            _IGNORE_INDEX,
            _COST_PRECISION,
            _LABEL_SMOOTHING,
            _Z_LOSS,
        ),
        shape=_cost_shape,
        kernel=_cost,
        examples=(
            Example(config={"cost_function": "mse"}),
            Example(config={"cost_function": "ce_logits"}),
            Example(config={"cost_function": "ce_logits", "label_smoothing": 0.1, "z_loss": 0.01, "ignore_index": 2}),
            Example(config={"cost_function": "ce"}, positive=True),
            Example(config={"cost_function": "ce", "label_smoothing": 0.2}, positive=True),
        ),
        check=_cost_check,
        target=_cost_target,
        ignored=_ignored,
        flops=per_element(8),
        kept=kept_copies(1),
        revision=2,
    ),
    NodeType(
        name="tied_lm_head_ce",
        purpose="Combines a tied head with the cross entropy of its logits, without holding all logits at once. "
        "A rewrite creates it from `linear` and `cost`.",
        shapes="[.., in_dim] -> [] (targets [..] int64)",
        aliases=("fusedlmheadce",),
        keys=(
            dimension("in_dim", "Size of the input's last axis.", required=True),
            dimension("out_dim", "Number of classes.", required=True),
            _IGNORE_INDEX,
            _COST_PRECISION,
            _LABEL_SMOOTHING,
            _Z_LOSS,
            SOFTCAP,
        ),
        shape=_head_shape,
        kernel=_head,
        examples=(
            Example(config={"in_dim": 4, "out_dim": 7, "tie_weight_alias": "head"}),
            Example(
                config={"in_dim": 4, "out_dim": 7, "tie_weight_alias": "head", "label_smoothing": 0.1, "z_loss": 0.01}
            ),
            Example(config={"in_dim": 4, "out_dim": 7, "tie_weight_alias": "head", "softcap": 1.5, "z_loss": 0.01}),
        ),
        check=_head_check,
        parameters=_head_parameters,
        tensor="weight",
        infer=_head_infer,
        target=_classes,
        ignored=_ignored,
        flops=_head_flops,
        factors=zero,
        working=_head_working,
        kernel_families=lambda settings, _inputs: (VARIANT_KERNELS,) if settings["softcap"] else (),
        probe=Probe(
            keys=("softcap",),
            example=Example(
                config={"in_dim": 67, "out_dim": 131, "tie_weight_alias": "head", "softcap": 7.0}, inputs=((13, 67),)
            ),
            digest="39f883ecc182",
        ),
        # The log-sums of the exponentials, the classes, and which of them count.
        kept=lambda _settings, inputs, _outputs: (
            positions(inputs) * (DTYPE_BYTES[inputs[0].dtype] + DTYPE_BYTES["int64"] + 1)
        ),
        revision=2,
    ),
)
