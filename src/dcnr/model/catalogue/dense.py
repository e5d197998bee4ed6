"""Node types with a weight matrix: linear, embedder."""

from __future__ import annotations

from dcnr.model.declarations import AdapterPart, LoRASite
from dcnr.model.graph import ConfigValue
from dcnr.model.node_type import (
    BIAS,
    ROPE_THETA,
    SEQ_LEN,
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
    Tensors,
    TensorSpec,
    Weights,
    along_last,
    always,
    base_kernels,
    compute_dtype,
    dimension,
    expect_last,
    integer,
    kernels_with,
    matrix,
    products,
    text,
    vector,
)

_BLOCK_TARGETS = {
    **{f"delta_{name}": name for name in ("qkv", "z", "out")},
    "delta_a": "decay",
    "delta_b": "beta",
    "shared_weight": "shared_gate",
    **dict.fromkeys(("per_layer_input", "per_layer_gate", "per_layer_out"), "per_layer"),
}
"""The LoRA targets of an imported model's further linear layers, by what follows ``block_N_`` in their ids."""


def _linear_shape(settings: Settings, inputs: Inputs) -> Inputs:
    expect_last(settings, inputs[0], integer(settings, "in_dim"), "in_dim")
    return (TensorSpec(shape=(*inputs[0].shape[:-1], integer(settings, "out_dim")), dtype=inputs[0].dtype),)


def _linear_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    rows, columns = integer(settings, "out_dim"), integer(settings, "in_dim")
    weight = matrix(settings, "weight", (rows, columns))
    return (weight, vector(settings, "bias", rows, "zeros")) if settings["bias"] else (weight,)


def _linear(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    y, cap = lib.linear(inputs[0], weights, "weight", "bias"), call.settings["softcap"]
    return (y if cap is None else lib.torch.tanh(y / cap) * cap,)


def _linear_infer(_config: Settings, inputs: Inputs, tied: tuple[int, ...] | None) -> Settings:
    known: dict[str, ConfigValue] = {"in_dim": inputs[0].shape[-1]} if inputs[0].shape else {}
    if tied is not None:
        # A tied node rarely needs its own bias, and a bias prevents fusing a head with its loss.
        known |= {"out_dim": tied[0], "bias": False}
    return known


def _linear_targets(site: LoRASite) -> tuple[AdapterPart, ...]:
    """Names a linear layer's LoRA target by its id or shape. The halves of a fused up and gate projection count separately, as in peft."""
    rows, columns = site.shapes["weight"]
    if site.routes:
        return ()
    if site.readers == {"swiglu"}:
        half = rows // 2
        return AdapterPart("up", "weight", 0, half, columns), AdapterPart("gate", "weight", half, half, columns)
    target = site.id.rpartition("_")[2]
    if target not in ("up", "gate", "down"):
        target = "up" if rows > columns else "down" if rows < columns else "o"
    if site.id.startswith("block_"):
        target = _BLOCK_TARGETS.get(site.id.split("_", 2)[-1], target)
    return (AdapterPart(target, "weight", 0, rows, columns),)


def _embedder_shape(settings: Settings, inputs: Inputs) -> Inputs:
    (spec,) = inputs
    if spec.dtype != "int64":
        raise Mismatch(f"found input {spec}, expected dtype int64")
    limit = settings["seq_len"]
    if limit is not None and (len(spec.shape) != 1 or spec.shape[0] > integer(settings, "seq_len")):
        raise Mismatch(f"found input {spec}, expected [T] with T <= {limit} (seq_len)")
    return (TensorSpec(shape=(*spec.shape, integer(settings, "dim")), dtype=compute_dtype(settings)),)


def _embedder_check(settings: Settings) -> tuple[str, ...]:
    if settings["position_encoding"] == "learned" and settings["seq_len"] is None:
        return ("config key 'seq_len': found nothing, expected it with position_encoding learned",)
    return ()


def _embedder_parameters(settings: Settings) -> tuple[ParameterSpec, ...]:
    dim = integer(settings, "dim")
    weight = matrix(settings, "weight", (integer(settings, "vocab_size"), dim))
    if settings["position_encoding"] == "learned":
        return (weight, matrix(settings, "position.weight", (integer(settings, "seq_len"), dim)))
    return (weight,)


def _embedder(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    rows = lib.functional.embedding(inputs[0], weights["weight"])
    if text(call.settings, "position_encoding") == "learned":
        rows = rows + weights["position.weight"][: inputs[0].shape[1]]
    return (rows.to(lib.dtype(call.settings)),)


def _embedder_infer(_config: Settings, inputs: Inputs, tied: tuple[int, ...] | None) -> Settings:
    known: dict[str, ConfigValue] = {"seq_len": inputs[0].shape[0]} if len(inputs[0].shape) == 1 else {}
    if tied is not None:
        known |= {"vocab_size": tied[0], "dim": tied[1]}
    return known


def _tokens(settings: Settings) -> TensorSpec | None:
    if settings["seq_len"] is None:
        return None
    return TensorSpec(shape=(integer(settings, "seq_len"),), dtype="int64")


TYPES = (
    NodeType(
        name="linear",
        purpose="Multiplies the last axis by a weight matrix, plus an optional bias.",
        shapes="[.., in_dim] -> [.., out_dim]",
        aliases=("dense",),
        keys=(
            dimension("in_dim", "Size of the input's last axis.", required=True),
            dimension("out_dim", "Size of the output's last axis.", required=True),
            BIAS,
            SOFTCAP,
        ),
        shape=_linear_shape,
        kernel=_linear,
        examples=(
            Example(config={"in_dim": 4, "out_dim": 5}),
            Example(config={"in_dim": 4, "out_dim": 5, "bias": False}),
            Example(config={"in_dim": 4, "out_dim": 5, "softcap": 1.5}),
        ),
        parameters=_linear_parameters,
        tensor="weight",
        orthogonalised=True,
        by_position=along_last,
        flops=products,
        kept=lambda settings, _inputs, outputs: outputs[0].bytes if settings["softcap"] else 0,
        infer=_linear_infer,
        kernel_families=kernels_with("softcap"),
        probe=Probe(
            keys=("softcap",),
            example=Example(config={"in_dim": 67, "out_dim": 131, "softcap": 7.0}, inputs=((13, 67),)),
            digest="2b565011c8cf",
            first_digest="8f31a5873107",
        ),
        matrices=(("weight",),),
        lora_targets=_linear_targets,
    ),
    NodeType(
        name="embedder",
        purpose="Returns a row of its weight for each token, plus an optional learned position.",
        shapes="[T] int64 -> [T, dim]",
        keys=(
            dimension("vocab_size", "Number of tokens.", required=True),
            dimension("dim", "Size of the output's last axis.", required=True),
            SEQ_LEN,
            Key(
                name="position_encoding",
                kind="str",
                default="learned",
                choices=("learned", "rope", "none"),
                about="`learned` needs `seq_len`. `rope` only says that the attention VNodes use it, and adds nothing here.",
            ),
            ROPE_THETA,
        ),
        shape=_embedder_shape,
        kernel=_embedder,
        examples=(
            Example(config={"vocab_size": 7, "dim": 4, "seq_len": 6}, inputs=((5,),), indexes=7),
            Example(config={"vocab_size": 7, "dim": 4, "position_encoding": "none"}, inputs=((5,),), indexes=7),
        ),
        check=_embedder_check,
        parameters=_embedder_parameters,
        tensor="weight",
        casts_weights=False,
        by_position=always,
        flops=lambda _settings, _inputs, outputs: outputs[0].elements,
        default_input=_tokens,
        infer=_embedder_infer,
        kernel_families=base_kernels,
        matrices=(("weight",),),
    ),
)
