"""Node types for attention: attention, attention_head, mask."""

from __future__ import annotations

import math

from dcnr.model.declarations import AdapterPart, LoRASite, StateSpec
from dcnr.model.graph import ConfigValue
from dcnr.model.node_type import (
    DTYPE_BYTES,
    ROPE_THETA,
    SEQ_LEN,
    Call,
    Example,
    Inputs,
    Key,
    Library,
    Mismatch,
    NodeType,
    ParameterSpec,
    Settings,
    Tensor,
    Tensors,
    TensorSpec,
    Weights,
    base_kernels,
    copy_of,
    dimension,
    expect_float,
    expect_last,
    flag,
    integer,
    matrix,
    number,
    per_element,
    text,
    vector,
)
from dcnr.model.weight_formats import PANEL


def _expect_sequence(settings: Settings, spec: TensorSpec) -> None:
    expect_last(settings, spec, integer(settings, "input_dim"), "input_dim")
    limit = settings["seq_len"]
    if len(spec.shape) != 2 or (limit is not None and spec.shape[0] > integer(settings, "seq_len")):
        bound = "" if limit is None else f" with T <= {limit} (seq_len)"
        raise Mismatch(f"found input {spec}, expected [T, {settings['input_dim']}]{bound}")


def _scores(settings: Settings, steps: int, width: int) -> int:
    """Returns attention's FLOPs for QK^T and for weighting V. Causal kernels skip half, except with a sliding window's mask."""
    skipped = bool(settings["causal"]) and settings.get("window") is None
    return 4 * steps * steps * width // (2 if skipped else 1)


def _project(lib: Library, tensor: Tensor, weights: Weights, name: str, heads: int, settings: Settings) -> Tensor:
    """Projects [rows, T, input_dim] to ``q``, ``k`` or ``v`` as [rows, T, heads, head_dim], with QK norm and RoPE applied."""
    size = integer(settings, "head_dim")
    made = lib.linear(tensor, weights, f"{name}.weight", f"{name}.bias")
    part = made.view(*tensor.shape[:2], heads, size)
    gain = weights.get(f"{name}_norm.weight")
    if gain is not None:
        part = lib.functional.rms_norm(part, (size,), gain, _QK_EPS)
    if name != "v" and text(settings, "position_encoding") == "rope":
        part = lib.rotate(part, number(settings, "rope_theta"), *_rope_scaling(settings))
    return part


def _rope_scaling(settings: Settings) -> tuple[float, str, int]:
    """Returns the RoPE scaling factor, type and original length for :meth:`Library.rotate`. ``attention_head`` has no such keys."""
    if settings.get("rope_scaling") is None:
        return 1.0, "linear", 0
    original = 0 if settings["rope_original_len"] is None else integer(settings, "rope_original_len")
    return number(settings, "rope_scaling"), text(settings, "rope_type"), original


def _window_mask(lib: Library, length: int, window: int, *, causal: bool) -> Tensor:
    """Returns the sliding-window mask [T, T]: whether the key (column) lies within the window of the query (row)."""
    position = lib.torch.arange(length)
    distance = position.unsqueeze(1) - position
    return (distance < window) & ((distance >= 0) if causal else (distance > -window))


def _kv_cache(settings: Settings) -> tuple[StateSpec, ...]:
    """Declares a token's key and value for each KV head, padded to whole panels, and their scales."""
    heads = integer(settings, "num_kv_heads") if "num_kv_heads" in settings else 1
    size = integer(settings, "head_dim")
    return (
        StateSpec(per="token", shape=(heads, 2, size + -size % PANEL), quantized=True),
        StateSpec(per="token", shape=(heads, 2)),
    )


def _projection_targets(site: LoRASite) -> tuple[AdapterPart, ...]:
    return tuple(AdapterPart(name.partition(".")[0], name, 0, *shape) for name, shape in site.shapes.items())


# --- attention ---------------------------------------------------------------------------------------------


def _attention_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    _expect_sequence(settings, spec)
    width = integer(settings, "num_heads") * integer(settings, "head_dim")
    out = integer(settings, "dim") if flag(settings, "output_projection") else width
    return (TensorSpec(shape=(spec.shape[0], out), dtype=spec.dtype),)


def _attention_check(settings: Settings) -> tuple[str, ...]:
    problems: list[str] = []
    heads, kv_heads, head, dim = (integer(settings, key) for key in ("num_heads", "num_kv_heads", "head_dim", "dim"))
    if heads % kv_heads:
        problems.append(f"config key 'num_kv_heads': found {kv_heads}, expected a divisor of num_heads {heads}")
    problems.extend(_rotation_check(settings))
    problems.extend(_rope_scaling_check(settings))
    if number(settings, "scale") <= 0:
        problems.append(f"config key 'scale': found {settings['scale']}, expected more than 0")
    if not settings["output_projection"] and dim != heads * head:
        problems.append(
            f"config key 'dim': found {dim}, expected num_heads * head_dim = {heads * head} without output_projection"
        )
    return tuple(problems)


def _rotation_check(settings: Settings) -> tuple[str, ...]:
    head = integer(settings, "head_dim")
    if settings["position_encoding"] == "rope" and head % 2:
        return (f"config key 'head_dim': found {head}, expected an even number with position_encoding rope",)
    return ()


def _rope_scaling_check(settings: Settings) -> tuple[str, ...]:
    kind, original = text(settings, "rope_type"), settings["rope_original_len"]
    if settings["rope_scaling"] is None:
        given = {"rope_type": kind != "linear", "rope_original_len": original is not None}
        return tuple(
            f"config key {name!r}: found it without rope_scaling, expected both"
            for name, there in given.items()
            if there
        )
    if settings["position_encoding"] != "rope":
        return ("config key 'rope_scaling': found it without position_encoding rope, expected both",)
    if kind == "linear" and original is not None:
        return ("config key 'rope_original_len': found it with rope_type linear, expected llama3 or yarn",)
    if kind != "linear" and original is None:
        return (f"config key 'rope_original_len': found nothing, expected it with rope_type {kind}",)
    if kind == "yarn" and number(settings, "rope_theta") == 1:
        return ("config key 'rope_theta': found 1, expected more than 1 with rope_type yarn",)
    return ()


def _attention_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    columns, head = integer(settings, "input_dim"), integer(settings, "head_dim")
    width, kv_width = integer(settings, "num_heads") * head, integer(settings, "num_kv_heads") * head
    specs: list[ParameterSpec] = []
    for name, rows in (("q", width), ("k", kv_width), ("v", kv_width)):
        specs.append(matrix(settings, f"{name}.weight", (rows, columns)))
        if settings["qkv_bias"]:
            specs.append(vector(settings, f"{name}.bias", rows, "zeros"))
    if settings["qk_norm"] == "rms":
        specs.extend(vector(settings, f"{name}_norm.weight", head, "ones") for name in "qk")
    if settings["output_projection"]:
        rows = integer(settings, "dim")
        specs.append(matrix(settings, "o.weight", (rows, width), "output_init_std"))
        if settings["out_bias"]:
            specs.append(vector(settings, "o.bias", rows, "zeros"))
    return tuple(specs)


def _attention(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    settings = call.settings
    heads, kv_heads = integer(settings, "num_heads"), integer(settings, "num_kv_heads")
    rows, length, _ = inputs[0].shape
    counts = {"q": heads, "k": kv_heads, "v": kv_heads}
    q, k, v = (
        _project(lib, tensor, weights, name, counts[name], settings).transpose(1, 2)
        for name, tensor in zip("qkv", lib.fan_out(inputs[0], 3), strict=True)
    )
    causal, mask = flag(settings, "causal"), None
    if settings["window"] is not None:
        causal, mask = False, _window_mask(lib, length, integer(settings, "window"), causal=causal).to(q.device)
    mixed = lib.functional.scaled_dot_product_attention(
        q, k, v, attn_mask=mask, is_causal=causal, scale=number(settings, "scale"), enable_gqa=kv_heads != heads
    )
    output = mixed.transpose(1, 2).reshape(rows, length, heads * integer(settings, "head_dim"))
    if flag(settings, "output_projection"):
        output = lib.linear(output, weights, "o.weight", "o.bias")
    return (output,)


def _attention_flops(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    steps = inputs[0].shape[0]
    width = integer(settings, "num_heads") * integer(settings, "head_dim")
    projections = sum(math.prod(p.shape) for p in _attention_parameters(settings) if len(p.shape) == 2)
    return 2 * steps * projections + _scores(settings, steps, width)


def _attention_kept(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes saved for backward: q, k, v before and after norm and RoPE, the heads' output, and the softmax's log-sum-exp. With
    a window, which fused kernels do not support, the scores are saved too."""
    heads, steps = integer(settings, "num_heads"), inputs[0].shape[0]
    width = (2 * heads + 2 * integer(settings, "num_kv_heads")) * integer(settings, "head_dim")
    copies = 1 + (settings["position_encoding"] == "rope") + (settings["qk_norm"] == "rms")
    scores = steps * heads if settings["window"] is not None else heads
    return steps * (copies * width + scores) * DTYPE_BYTES[inputs[0].dtype]


def _attention_factors(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    """Returns the bytes kept for deferred weight gradients: the projections' inputs and output gradients."""
    matrices = [p.shape for p in _attention_parameters(settings) if len(p.shape) == 2]
    read = integer(settings, "input_dim") + (matrices[-1][1] if settings["output_projection"] else 0)
    return inputs[0].shape[0] * (read + sum(rows for rows, _ in matrices)) * DTYPE_BYTES[inputs[0].dtype]


def _attention_infer(_config: Settings, inputs: Inputs, _tied: tuple[int, ...] | None) -> Settings:
    shape = inputs[0].shape
    if len(shape) != 2:
        return {}
    return {"dim": shape[-1], "input_dim": shape[-1], "seq_len": shape[0]}


def _whole_head(settings: Settings) -> ConfigValue:
    dim, heads = settings.get("dim"), settings.get("num_heads")
    if isinstance(dim, int) and isinstance(heads, int) and heads > 0 and dim % heads == 0:
        return dim // heads
    return None


def _default_scale(settings: Settings) -> ConfigValue:
    """Returns the default score scale: 1 / sqrt(head_dim) as torch computes it, with YaRN's correction (Peng et al., 2023, section 3.4)."""
    head, scaling = settings.get("head_dim"), settings.get("rope_scaling")
    if not isinstance(head, int):
        return None
    usual = 1.0 / math.sqrt(head)
    if settings.get("rope_type") == "yarn" and isinstance(scaling, float):
        # The last digits of a logarithm depend on the machine.
        usual *= round(0.1 * math.log(scaling) + 1.0, 12) ** 2
    return usual


# --- attention_head ----------------------------------------------------------------------------------------


def _head_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    _expect_sequence(settings, spec)
    return (TensorSpec(shape=(spec.shape[0], integer(settings, "head_dim")), dtype=spec.dtype),)


def _head_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    rows, columns = integer(settings, "head_dim"), integer(settings, "input_dim")
    specs: list[ParameterSpec] = []
    for name in "qkv":
        specs.append(matrix(settings, f"{name}.weight", (rows, columns)))
        if settings["bias"]:
            specs.append(vector(settings, f"{name}.bias", rows, "zeros"))
    return tuple(specs)


def _head(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    q, k, v = (
        _project(lib, tensor, weights, name, 1, call.settings).transpose(1, 2)
        for name, tensor in zip("qkv", lib.fan_out(inputs[0], 3), strict=True)
    )
    mixed = lib.functional.scaled_dot_product_attention(q, k, v, is_causal=flag(call.settings, "causal"))
    return (mixed.squeeze(1),)


def _head_flops(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    steps, head = inputs[0].shape[0], integer(settings, "head_dim")
    return 6 * inputs[0].elements * head + _scores(settings, steps, head)


def _head_kept(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    copies = 2 if settings["position_encoding"] == "rope" else 1
    per_position = copies * 3 * integer(settings, "head_dim") + 1
    return inputs[0].shape[0] * per_position * DTYPE_BYTES[inputs[0].dtype]


def _head_factors(settings: Settings, inputs: Inputs, _: Inputs) -> int:
    width = integer(settings, "input_dim") + 3 * integer(settings, "head_dim")
    return inputs[0].shape[0] * width * DTYPE_BYTES[inputs[0].dtype]


def _head_infer(_config: Settings, inputs: Inputs, _tied: tuple[int, ...] | None) -> Settings:
    shape = inputs[0].shape
    return {"input_dim": shape[-1], "seq_len": shape[0]} if len(shape) == 2 else {}


# --- mask --------------------------------------------------------------------------------------------------


def _mask_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    expect_float(settings, spec)
    if len(spec.shape) < 2 or spec.shape[-1] != spec.shape[-2]:
        raise Mismatch(f"found input {spec}, expected [.., T, T]")
    return inputs


def _mask_check(settings: Settings) -> tuple[str, ...]:
    precision = settings["activation_precision"] or settings["precision"]
    most = MASK_MOST.get(str(precision), math.inf)
    if abs(number(settings, "mask_val")) > most:
        return (f"config key 'mask_val': found {settings['mask_val']}, expected at most {most:g} away from 0",)
    return ()


def _mask(lib: Library, inputs: Tensors, _: Weights, call: Call) -> Tensors:
    """Masks attention scores. The random part is a fixed pattern, also outside of training, and never hides the diagonal."""
    settings, (x,) = call.settings, inputs
    length, rate = x.shape[-1], number(settings, "random_prob")
    hidden = lib.torch.zeros(length, length, dtype=lib.torch.bool)
    if flag(settings, "causal"):
        hidden |= lib.torch.ones_like(hidden).triu(1)
    if rate:
        hidden |= lib.fixed_pattern(integer(settings, "seed"), length, rate) & ~lib.torch.eye(
            length, dtype=hidden.dtype
        )
    return (x.masked_fill(hidden.to(x.device), number(settings, "mask_val")),)


MASK_MOST = {"float32": 3.4028234663852886e38, "bf16": 3.3895313892515355e38}
"""Largest finite value of each precision, which bounds ``mask_val``: torch refuses to fill with a larger one."""
_QK_EPS = 1e-6
"""Epsilon of the norm of queries and keys, as in published models."""
_PROJECTIONS = (("q.weight", "k.weight", "v.weight"), ("o.weight",))
_CAUSAL = Key(name="causal", kind="bool", default=True, about="Whether positions attend to earlier positions only.")
_POSITION_ENCODING = Key(
    name="position_encoding",
    kind="str",
    default="rope",
    choices=("rope", "none"),
    about="`rope` rotates queries and keys by their positions (Su et al., 2021).",
)

TYPES = (
    NodeType(
        name="attention",
        purpose="Multi-head attention with its four projections (Vaswani et al., 2017).",
        shapes="[T, input_dim] -> [T, dim]",
        aliases=("multiheadattention",),
        keys=(
            dimension("num_heads", "Number of query heads.", required=True),
            dimension("dim", "Size of the output's last axis.", required=True),
            dimension(
                "num_kv_heads",
                "Number of heads for keys and values, a divisor of `num_heads` (grouped-query attention, Ainslie et al., 2023).",
                derive=copy_of("num_heads"),
                derived="`num_heads`",
            ),
            dimension(
                "head_dim", "Size of a head.", required=True, derive=_whole_head, derived="`dim` / `num_heads` if whole"
            ),
            dimension("input_dim", "Size of the input's last axis.", derive=copy_of("dim"), derived="`dim`"),
            SEQ_LEN,
            _CAUSAL,
            _POSITION_ENCODING,
            ROPE_THETA,
            Key(
                name="rope_scaling",
                kind="float",
                none=True,
                least=1.0,
                about="RoPE scaling: factor by which sequences may be longer than in pretraining; needs `rope`.",
            ),
            Key(
                name="rope_type",
                kind="str",
                default="linear",
                choices=("linear", "llama3", "yarn"),
                about="What `rope_scaling` divides: `linear` all positions (Chen et al., 2023), `llama3` and `yarn` (Peng et al., 2023) "
                "only slow rotations, as in `transformers`.",
            ),
            dimension("rope_original_len", "Longest sequence in pretraining, for `llama3` and `yarn`."),
            Key(
                name="output_projection",
                kind="bool",
                default=True,
                about="Whether there is an output projection. Without it, `dim` is `num_heads` * `head_dim`.",
            ),
            Key(name="qkv_bias", kind="bool", default=False, about="Whether queries, keys and values have biases."),
            Key(name="out_bias", kind="bool", default=True, about="Whether the output projection has a bias."),
            Key(
                name="output_init_std",
                kind="float",
                derive=copy_of("init_std"),
                least=0.0,
                derived="`init_std`",
                about="`init_std` of the output projection, which is often smaller in residual models.",
            ),
            Key(
                name="qk_norm",
                kind="str",
                default="none",
                choices=("none", "rms"),
                about="Whether each head's queries and keys are normalised before the rotation, with a gain (Henry et al., 2020).",
            ),
            Key(
                name="window",
                kind="int",
                none=True,
                least=1,
                about="Sliding window: newest positions that a position attends to, itself included (Beltagy et al., 2020); all if absent.",
            ),
            Key(
                name="scale",
                kind="float",
                derive=_default_scale,
                derived="1 / √`head_dim`; with `yarn` times (0.1 ln `rope_scaling` + 1)²",
                about="Factor of the scores, before the softmax.",
            ),
        ),
        shape=_attention_shape,
        kernel=_attention,
        examples=(
            Example(config={"num_heads": 2, "dim": 8}, inputs=((5, 8),)),
            Example(
                config={"num_heads": 4, "num_kv_heads": 2, "head_dim": 2, "dim": 6, "input_dim": 3, "qkv_bias": True},
                inputs=((5, 3),),
            ),
            Example(
                config={
                    "num_heads": 2,
                    "dim": 4,
                    "causal": False,
                    "position_encoding": "none",
                    "output_projection": False,
                },
                inputs=((5, 4),),
            ),
            Example(
                config={"num_heads": 2, "dim": 8, "qk_norm": "rms", "window": 2, "rope_scaling": 4.0}, inputs=((5, 8),)
            ),
            Example(config={"num_heads": 1, "dim": 4, "window": 2, "causal": False}, inputs=((5, 4),)),
            Example(
                config={"num_heads": 1, "dim": 8, "rope_scaling": 8.0, "rope_type": "llama3", "rope_original_len": 64},
                inputs=((5, 8),),
            ),
            Example(
                config={"num_heads": 1, "dim": 8, "rope_scaling": 4.0, "rope_type": "yarn", "rope_original_len": 512},
                inputs=((5, 8),),
            ),
            Example(config={"num_heads": 2, "dim": 8, "scale": 0.2}, inputs=((5, 8),)),
        ),
        check=_attention_check,
        parameters=_attention_parameters,
        orthogonalised=True,
        flops=_attention_flops,
        kept=_attention_kept,
        factors=_attention_factors,
        infer=_attention_infer,
        kernel_families=base_kernels,
        matrices=_PROJECTIONS,
        state=_kv_cache,
        lora_targets=_projection_targets,
    ),
    NodeType(
        name="attention_head",
        purpose="One head of an attention, without an output projection.",
        shapes="[T, input_dim] -> [T, head_dim]",
        aliases=("singleheadattention",),
        keys=(
            dimension("input_dim", "Size of the input's last axis.", required=True),
            dimension("head_dim", "Size of the head.", required=True),
            SEQ_LEN,
            _CAUSAL,
            _POSITION_ENCODING,
            ROPE_THETA,
            Key(name="bias", kind="bool", default=False, about="Whether queries, keys and values have biases."),
        ),
        shape=_head_shape,
        kernel=_head,
        examples=(
            Example(config={"input_dim": 6, "head_dim": 4}, inputs=((5, 6),)),
            Example(
                config={"input_dim": 6, "head_dim": 3, "causal": False, "position_encoding": "none", "bias": True},
                inputs=((5, 6),),
            ),
        ),
        check=_rotation_check,
        parameters=_head_parameters,
        orthogonalised=True,
        flops=_head_flops,
        kept=_head_kept,
        factors=_head_factors,
        infer=_head_infer,
        kernel_families=base_kernels,
        matrices=_PROJECTIONS,
        state=_kv_cache,
        lora_targets=_projection_targets,
    ),
    NodeType(
        name="mask",
        purpose="Overwrites hidden positions in attention scores.",
        shapes="[.., T, T] -> [.., T, T]",
        keys=(
            _CAUSAL,
            Key(name="mask_val", kind="float", default=-1e9, about="Value of hidden positions."),
            Key(
                name="random_prob",
                kind="float",
                default=0.0,
                least=0.0,
                below=1.0,
                about="Share of positions that are also hidden, by a fixed random pattern.",
            ),
            Key(name="seed", kind="int", default=0, least=0, below=2**63, about="Seed of that pattern."),
        ),
        check=_mask_check,
        shape=_mask_shape,
        kernel=_mask,
        examples=(
            Example(inputs=((2, 4, 4),)),
            Example(config={"causal": False, "random_prob": 0.5, "mask_val": -3.0, "seed": 5}, inputs=((4, 4),)),
        ),
        flops=per_element(1),
        kept=lambda _settings, inputs, _outputs: math.prod(inputs[0].shape[-2:]),
    ),
)
