"""Node types for attention: attention, shared_attention, attention_head. Their config keys, checks and shapes."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

from dcnr.model.catalogue import attention_arithmetic as arithmetic
from dcnr.model.declarations import BASE_KERNELS, VARIANT_KERNELS, AdapterPart, LoRASite
from dcnr.model.graph import ConfigValue
from dcnr.model.node_type import (
    ROPE_THETA,
    SEQ_LEN,
    Example,
    Inputs,
    Key,
    Mismatch,
    NodeType,
    Probe,
    Settings,
    TensorSpec,
    base_kernels,
    copy_of,
    dimension,
    expect_last,
    flag,
    integer,
    kernels_with,
    number,
    text,
)


def _expect_sequence(settings: Settings, spec: TensorSpec) -> None:
    expect_last(settings, spec, integer(settings, "input_dim"), "input_dim")
    limit = settings["seq_len"]
    if len(spec.shape) != 2 or (limit is not None and spec.shape[0] > integer(settings, "seq_len")):
        bound = "" if limit is None else f" with T <= {limit} (seq_len)"
        raise Mismatch(f"found input {spec}, expected [T, {settings['input_dim']}]{bound}")


def _projection_targets(site: LoRASite) -> tuple[AdapterPart, ...]:
    return tuple(AdapterPart(name.partition(".")[0], name, 0, *shape) for name, shape in site.shapes.items())


# --- attention ---------------------------------------------------------------------------------------------


def _attention_shape(settings: Settings, inputs: Inputs) -> Inputs:
    spec, *shared = inputs
    _expect_sequence(settings, spec)
    width = integer(settings, "num_heads") * integer(settings, "head_dim")
    out = integer(settings, "dim") if flag(settings, "output_projection") else width
    kv = replace(spec, shape=(spec.shape[0], 2, integer(settings, "num_kv_heads"), integer(settings, "head_dim")))
    if shared and shared != [kv]:
        raise Mismatch(
            f"found input {shared[0]} at slot 1, expected {kv}, the second output of an attention with kv_output"
        )
    output = TensorSpec(shape=(spec.shape[0], out), dtype=spec.dtype)
    return (output, kv) if settings.get("kv_output") else (output,)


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
    if settings["position_encoding"] != "rope":
        given = (name for name in ("rope_dim", "rope_frequencies") if settings.get(name))
        return tuple(f"config key {name!r}: found it without position_encoding rope, expected both" for name in given)
    head, (width, pairs) = integer(settings, "head_dim"), arithmetic.rope_extent(settings)
    if width % 2:
        name = "rope_dim" if settings.get("rope_dim") else "head_dim"
        return (f"config key {name!r}: found {width}, expected an even number with position_encoding rope",)
    if width > head:
        return (f"config key 'rope_dim': found {width}, expected at most head_dim {head}",)
    if pairs > width // 2:
        return (
            f"config key 'rope_frequencies': found {pairs}, expected at most the {width // 2} pairs that RoPE covers",
        )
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


def _attention_infer(_config: Settings, inputs: Inputs, _tied: tuple[int, ...] | None) -> Settings:
    shape = inputs[0].shape
    if len(shape) != 2:
        return {}
    shared = dict(zip(("num_kv_heads", "head_dim"), inputs[1].shape[2:], strict=False)) if len(inputs) > 1 else {}
    return {"dim": shape[-1], "input_dim": shape[-1], "seq_len": shape[0], **shared}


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


def _of_head[T](function: Callable[..., T]) -> Callable[..., T]:
    """Applies a function of ``attention``'s settings to those of a head."""
    return lambda settings, *others: function(arithmetic.as_attention(settings), *others)


def _head_infer(_config: Settings, inputs: Inputs, _tied: tuple[int, ...] | None) -> Settings:
    shape = inputs[0].shape
    return {"input_dim": shape[-1], "seq_len": shape[0]} if len(shape) == 2 else {}


_PROJECTIONS = (("q.weight", "k.weight", "v.weight"), ("o.weight",))
_CAUSAL = Key(name="causal", kind="bool", default=True, about="Whether positions attend to earlier positions only.")
_POSITION_ENCODING = Key(
    name="position_encoding",
    kind="str",
    default="rope",
    choices=("rope", "none"),
    about="`rope` rotates queries and keys by their positions (Su et al., 2021).",
)
_SWITCHES = {
    "output_gate": "Whether the heads' outputs are multiplied by sigmoid gates (Qiu et al., 2025). `q.weight` has the rows of all gates first, then those of the queries.",
    "value_norm": "Whether each head's values are RMS-normalised, without a gain.",
    "values_from_keys": "Whether the values are the keys before their norm and rotation. There is no `v.weight` then.",
    "kv_output": "Whether a second output [T, 2, `num_kv_heads`, `head_dim`] has the finished keys and values, for `shared_attention`.",
}
_OPTIONS = ("rope_dim", "rope_frequencies", *_SWITCHES)
"""The keys that neither the base kernel family nor the frozen probes of the portable class cover."""
_PROBED: dict[str, ConfigValue] = {
    "num_heads": 3,
    "num_kv_heads": 1,
    "head_dim": 35,
    "dim": 67,
    "qk_norm": "rms",
    "rope_dim": 22,
    "rope_frequencies": 7,
}

_ATTENTION = NodeType(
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
        dimension(
            "rope_dim",
            "Partial RoPE: only a head's first so many features rotate, as in a head of that size. Default: all.",
        ),
        dimension(
            "rope_frequencies",
            "Proportional RoPE: only the first so many pairs rotate, with their usual frequencies. Default: all.",
        ),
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
        *(Key(name=name, kind="bool", default=False, about=about) for name, about in _SWITCHES.items()),
    ),
    shape=_attention_shape,
    kernel=arithmetic.attention,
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
        Example(config={"num_heads": 2, "dim": 12, "rope_dim": 4, "output_gate": True}, inputs=((5, 12),)),
        Example(
            config={"num_heads": 2, "dim": 8, "rope_frequencies": 1, **dict.fromkeys(_SWITCHES, True)}, inputs=((5, 8),)
        ),
    ),
    check=_attention_check,
    parameters=arithmetic.attention_parameters,
    orthogonalised=True,
    flops=arithmetic.attention_flops,
    kept=arithmetic.attention_kept,
    factors=arithmetic.attention_factors,
    infer=_attention_infer,
    kernel_families=kernels_with(*_OPTIONS),
    outputs=lambda settings: 2 if settings["kv_output"] else 1,
    probe=Probe(
        keys=_OPTIONS,
        example=Example(config=_PROBED | dict.fromkeys(_SWITCHES, True), inputs=((37, 67),)),
        digest="52388f7bfcfb",
        first_digest="6f199af82fdd",
    ),
    matrices=_PROJECTIONS,
    state=arithmetic.kv_cache,
    saved=arithmetic.attention_saved,
    lora_targets=_projection_targets,
)

TYPES = (
    _ATTENTION,
    replace(
        _ATTENTION,
        name="shared_attention",
        purpose="Attention to the keys and values of an earlier `attention` with `kv_output` (cross-layer attention, Brandon et al., 2024).",
        shapes="[T, input_dim], [T, 2, num_kv_heads, head_dim] -> [T, dim]",
        aliases=(),
        keys=tuple(key for key in _ATTENTION.keys if key.name not in ("value_norm", "values_from_keys", "kv_output")),
        inputs=2,
        outputs=lambda _settings: 1,
        examples=(
            Example(
                config={"num_heads": 2, "num_kv_heads": 1, "dim": 8, "qk_norm": "rms", "window": 3},
                inputs=((5, 8), (5, 2, 1, 4)),
            ),
        ),
        kernel_families=lambda _settings, _inputs: (VARIANT_KERNELS, BASE_KERNELS),
        probe=Probe(
            example=Example(config=_PROBED | {"output_gate": True}, inputs=((37, 67), (37, 2, 1, 35))),
            digest="1a1f1ed14cdb",
            first_digest="2fa86bcbe72e",
        ),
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
        shape=_of_head(_attention_shape),
        kernel=arithmetic.head,
        examples=(
            Example(config={"input_dim": 6, "head_dim": 4}, inputs=((5, 6),)),
            Example(
                config={"input_dim": 6, "head_dim": 3, "causal": False, "position_encoding": "none", "bias": True},
                inputs=((5, 6),),
            ),
        ),
        check=_rotation_check,
        parameters=_of_head(arithmetic.attention_parameters),
        orthogonalised=True,
        flops=_of_head(arithmetic.attention_flops),
        kept=arithmetic.head_kept,
        factors=_of_head(arithmetic.attention_factors),
        infer=_head_infer,
        kernel_families=base_kernels,
        matrices=_PROJECTIONS,
        state=_of_head(arithmetic.kv_cache),
        saved=_of_head(arithmetic.attention_saved),
        lora_targets=_projection_targets,
    ),
)
