"""Converts a ModernBERT embedding model of ``sentence-transformers`` to an encoder file (:mod:`dcnr.compute.inference.encoder_file`)."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from tokenizers import Tokenizer

from dcnr.compute.formats.fields import CONFIG, ConfigFields, one_of, read_rope, refusal
from dcnr.compute.formats.small_files import MODULES, POOLING, TOKENIZER, file_in, read_bytes, read_json, read_optional
from dcnr.compute.formats.tokenizer_files import read_tokenizer
from dcnr.compute.formats.weight_files import DTYPES, FileTensor, stored_tensors
from dcnr.compute.inference.encoder_file import EMBEDDINGS, EncoderConfig, write_encoder
from dcnr.compute.kernels.matrix import Parameter, Typed
from dcnr.errors import InvalidData

_MAX_TOKENS: Final = 1024
"""Length to which texts are truncated. It covers a passage in any script, and bounds the encoder's buffers and time."""
_BIASES: Final = ("norm_bias", "attention_bias", "mlp_bias")
_DEFAULTS: Final = {
    **dict.fromkeys(("model_type", "layer_types", "rope_parameters", "rope_scaling", *_BIASES)),
    "hidden_activation": "gelu",
    "max_position_embeddings": 8192,
    "norm_eps": 1e-5,
    "local_attention": 128,
    "global_attn_every_n_layers": 3,
    "global_rope_theta": 160_000.0,
    "local_rope_theta": 10_000.0,
}
_ACTIVATIONS: Final = {"silu": "silu", "swish": "silu", "gelu": "gelu"}
_GLOBAL, _LOCAL = "full_attention", "sliding_attention"


def pack_encoder(model_folder: Path, target: Path) -> None:
    """Writes the encoder file of a model. Raises :class:`DCNRError` if the model is unsupported or damaged, and ``OSError``."""
    config = read_encoder_config(model_folder)
    tensors = _tensors(model_folder, config)

    def read(name: str) -> Parameter:
        return Typed(tensors[name].dtype, tensors[name].shape, tensors[name].read())

    # A small server has no memory for all layers at once, least of all while the tokenizer is parsed.
    write_encoder(target, config, read, _tokenizer(model_folder, config))


def read_encoder_config(folder: Path) -> EncoderConfig:
    """Checks a model without its weights. Raises :class:`InvalidNetwork` or :class:`InvalidData` if it is not supported."""
    fields = ConfigFields(read_json(file_in(folder, CONFIG)), _DEFAULTS, {})
    if fields.value("model_type") != "modernbert":
        raise fields.refuse("model_type", "modernbert, the only supported kind of encoder")
    for bias in _BIASES:
        if fields.flag(bias):
            raise fields.refuse(bias, "false")
    _check_pooling(folder)
    dim, heads = fields.size("hidden_size"), fields.size("num_attention_heads")
    if dim % (2 * heads):
        raise fields.refuse("hidden_size", "an even multiple of num_attention_heads")
    max_tokens, kinds = min(fields.size("max_position_embeddings"), _MAX_TOKENS), _layer_types(fields)
    return EncoderConfig(
        vocab_size=fields.size("vocab_size"),
        dim=dim,
        hidden_dim=fields.size("intermediate_size"),
        heads=heads,
        activation=fields.choice("hidden_activation", _ACTIVATIONS),
        eps=fields.number("norm_eps"),
        max_tokens=max_tokens,
        windows=[max_tokens if kind == _GLOBAL else fields.size("local_attention") // 2 + 1 for kind in kinds],
        rope_thetas=[_rope_theta(fields, kind) for kind in kinds],
    )


def _layer_types(fields: ConfigFields) -> list[str]:
    layers, kinds = fields.size("num_hidden_layers"), fields.value("layer_types")
    if kinds is None:
        return [_LOCAL if layer % fields.size("global_attn_every_n_layers") else _GLOBAL for layer in range(layers)]
    if not isinstance(kinds, list) or len(kinds) != layers or any(kind not in (_GLOBAL, _LOCAL) for kind in kinds):
        raise fields.refuse("layer_types", f"{one_of((_GLOBAL, _LOCAL))} for each layer")
    return kinds


def _rope_theta(fields: ConfigFields, kind: str) -> float:
    if fields.value("rope_scaling"):
        raise fields.refuse("rope_scaling", "null")
    by_kind = fields.value("rope_parameters")
    given = by_kind.get(kind) if isinstance(by_kind, Mapping) else by_kind
    default = fields.value("global_rope_theta" if kind == _GLOBAL else "local_rope_theta")
    rope, _ = read_rope(f"rope_parameters.{kind}", given, default, _MAX_TOKENS)
    if rope.kind:
        raise refusal(f"rope_parameters.{kind}.rope_type", rope.kind, "default")
    return rope.theta


def _check_pooling(folder: Path) -> None:
    pooling = read_optional(folder / POOLING)
    modes = [key.removeprefix("pooling_mode_") for key in pooling if key.startswith("pooling_mode_") and pooling[key]]
    mode = pooling.get("pooling_mode") or " and ".join(modes) or "none"
    if mode not in ("cls", "cls_token"):
        raise InvalidData(f"{folder / POOLING}: found the pooling {mode}, expected an embedding model with CLS pooling")
    try:
        modules = {module["type"].rpartition(".")[2] for module in json.loads(read_bytes(folder / MODULES))}
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise InvalidData(f"{folder / MODULES}: expected a JSON list of modules with their types") from error
    if others := modules - {"Transformer", "Pooling", "Normalize"}:
        raise InvalidData(
            f"{folder / MODULES}: found the module {min(others)}, expected only pooling and normalization"
        )


def _tensors(folder: Path, config: EncoderConfig) -> dict[str, FileTensor]:
    tensors = {name.removeprefix("model."): tensor for name, tensor in stored_tensors(folder)[0].items()}
    weights: dict[str, FileTensor] = {}
    for name, shape in (*config.shapes(), (EMBEDDINGS, (config.vocab_size, config.dim))):
        tensor = tensors.get(f"{name}.weight")
        if tensor is None or tensor.shape != shape or tensor.dtype not in DTYPES:
            found = "no tensor" if tensor is None else f"{tensor.dtype} {tensor.shape}"
            raise InvalidData(f"{folder}: {name}.weight: found {found}, expected {one_of(DTYPES)} {shape}")
        weights[name] = tensor
    return weights


def _tokenizer(folder: Path, config: EncoderConfig) -> bytes:
    document: dict[str, Any] = json.loads(read_tokenizer(folder, {}, config.vocab_size).data or "{}")
    # Merges as strings load in half the memory of merges as pairs, but cannot have spaces in their tokens.
    merges = document.get("model", {}).get("merges")
    if merges and not any(" " in part for merge in merges for part in merge):
        document["model"]["merges"] = [" ".join(merge) for merge in merges]
    data = json.dumps(document, ensure_ascii=False, separators=(",", ":")).encode()
    del document, merges  # The library needs as much memory again.
    with suppress(ValueError):
        if Tokenizer.from_buffer(data).encode("").ids:
            return data
    raise InvalidData(f"{folder}: expected a valid {TOKENIZER} that begins each text with a CLS token")
