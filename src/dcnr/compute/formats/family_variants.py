"""The families whose ``config.json`` has fields that Llama's does not. Each extends how :class:`~.family.Family` reads and writes it."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from dcnr.compute.formats.decoder import DecoderSpec, DeltaSpec, ExpertsSpec, LayerSpec, Rope
from dcnr.compute.formats.family import FULL, SLIDING, Family, listed_kinds
from dcnr.compute.formats.fields import ConfigFields, positive, read_rope, refusal, write_rope

_LINEAR = "linear_attention"
_EXPERTS_MOST = 4096
"""Limit for the experts of a block, several times that of published models. A wrong count would exhaust memory."""


def _with_layers(decoder: DecoderSpec, **changes: Any) -> DecoderSpec:
    return replace(decoder, layers=tuple(replace(layer, **changes) for layer in decoder.layers))


def _read_experts(fields: ConfigFields, *, normalize: bool = True, dense: str = "") -> ExpertsSpec:
    count = fields.size("num_experts", _EXPERTS_MOST)
    top_k, hidden = fields.size("num_experts_per_tok", count), fields.size("moe_intermediate_size")
    return ExpertsSpec(count=count, top_k=top_k, hidden=hidden, normalize=normalize, dense=dense)


def _written_experts(experts: ExpertsSpec | None) -> dict[str, Any]:
    if experts is None:
        return {}
    return {
        "num_experts": experts.count,
        "num_experts_per_tok": experts.top_k,
        "moe_intermediate_size": experts.hidden,
        "norm_topk_prob": experts.normalize,
        "enable_moe_block": True,
    }


def _rotated_share(name: str, value: Any, head_dim: int) -> float:
    share = positive(f"{name}.partial_rotary_factor", value)
    if not 2 <= share * head_dim <= head_dim:
        raise refusal(f"{name}.partial_rotary_factor", value, f"a number from 2/{head_dim} to 1")
    return share


def _written_rope(layer: LayerSpec, head_dim: int) -> dict[str, Any]:
    """Returns a block's ``rope_parameters``. ``head_dim``: the number by whose square root the family divides attention scores."""
    if (rope := layer.rope) is None:
        return {}
    values = {"rope_type": "default", **(write_rope(rope, layer.scale, head_dim) or {}), "rope_theta": rope.theta}
    if rope.frequencies:
        return values | {"rope_type": "proportional", "partial_rotary_factor": 2 * rope.frequencies / layer.head_dim}
    return values | ({"partial_rotary_factor": rope.dim / layer.head_dim} if rope.dim else {})


class Granite(Family):
    """Llama with constant factors for the embedding, the attention scores, the residual branches and the logits."""

    def read(self, fields: ConfigFields) -> DecoderSpec:
        decoder = super().read(fields)
        # The multiplier takes the place of 1/sqrt(head_dim), but not of YaRN's factor.
        _, factor = self._rope(fields, *self._rope_field(fields), decoder.head_dim)
        return replace(
            _with_layers(decoder, scale=factor * fields.number("attention_multiplier")),
            embedding_factor=fields.number("embedding_multiplier"),
            residual_factor=fields.number("residual_multiplier"),
            logit_factor=1.0 / fields.number("logits_scaling"),
        )

    def _written(self, decoder: DecoderSpec) -> dict[str, Any]:
        first = decoder.layers[0]
        return super()._written(decoder) | {
            "rope_scaling": write_rope(first.rope, 1.0, 1) if first.rope else None,
            "attention_multiplier": first.scale,
            "embedding_multiplier": decoder.embedding_factor,
            "residual_multiplier": decoder.residual_factor,
            "logits_scaling": 1.0 / decoder.logit_factor,
        }


class GraniteHybrid(Granite):
    """Granite 4.0, of which only the models without Mamba layers and experts are supported."""

    def read(self, fields: ConfigFields) -> DecoderSpec:
        kinds = fields.value("layer_types")
        if not isinstance(kinds, list) or any(kind not in ("attention", FULL) for kind in kinds):
            raise fields.refuse("layer_types", "only attention, because Mamba layers are not supported")
        if fields.value("num_local_experts"):
            raise fields.refuse("num_local_experts", "0, because Granite's experts are not supported")
        fields.choice("position_embedding_type", {"rope": "rope"})
        return _with_layers(super().read(fields), hidden=fields.size("shared_intermediate_size"))


class SmolLM3(Family):
    """Llama with some blocks without RoPE."""

    def _layers(self, fields: ConfigFields, count: int, plain: LayerSpec) -> list[LayerSpec]:
        rotary = fields.value("no_rope_layers")  # Despite the name, 1 means RoPE.
        if rotary is None:
            rotary = [(number + 1) % fields.size("no_rope_layer_interval") > 0 for number in range(count)]
        if not isinstance(rotary, list) or len(rotary) < count or any(entry not in (0, 1) for entry in rotary):
            raise fields.refuse("no_rope_layers", f"{count} times 0 or 1")
        listed_kinds(fields, count, (FULL,), every=1)
        layers = super()._layers(fields, count, plain)
        return [layer if rotates else plain for layer, rotates in zip(layers, rotary, strict=False)]

    def _written(self, decoder: DecoderSpec) -> dict[str, Any]:
        return super()._written(decoder) | {"no_rope_layers": [int(bool(layer.rope)) for layer in decoder.layers]}


class Ministral3(Family):
    """Mistral with YaRN, whose attention factor is a quotient, and with larger queries beyond the original context length."""

    def read(self, fields: ConfigFields) -> DecoderSpec:
        decoder = super().read(fields)
        name, given = self._rope_field(fields)
        if not (given or {}).get("llama_4_scaling_beta"):
            return decoder
        # The queries' factor is 1 up to this length, and the node type `attention` has no other.
        original = positive(
            f"{name}.original_max_position_embeddings", given.get("original_max_position_embeddings"), 1
        )
        return replace(decoder, positions=min(decoder.positions, int(original)))

    def is_typical(self, decoder: DecoderSpec) -> bool:
        rope, scale = decoder.layers[0].rope, decoder.layers[0].scale
        cancelled = math.isclose(scale * math.sqrt(decoder.head_dim), 1.0)
        return rope is not None and rope.kind == "yarn" and cancelled and decoder.positions <= rope.original_len

    def _written(self, decoder: DecoderSpec) -> dict[str, Any]:
        values, rope = super()._written(decoder), decoder.layers[0].rope
        # `transformers` needs both values of the queries' factor, and expects YaRN's factor to be the ratio of the two lengths.
        own = {"original_max_position_embeddings": decoder.positions, "llama_4_scaling_beta": 0.0}
        own |= _written_rope(decoder.layers[0], decoder.head_dim)
        if rope is not None and self.is_typical(decoder) and decoder.positions == rope.original_len:
            values["max_position_embeddings"] = round(rope.factor * rope.original_len)
            own |= {"llama_4_scaling_beta": 0.1, "mscale": 1.0, "mscale_all_dim": 1.0}
            del own["attention_factor"]
        return values | {"rope_parameters": own}


class Qwen3Moe(Family):
    """Qwen3 with experts in place of each feed-forward network."""

    def read(self, fields: ConfigFields) -> DecoderSpec:
        if fields.size("decoder_sparse_step") != 1:
            raise fields.refuse("decoder_sparse_step", "1, as in all published models")
        experts = _read_experts(fields, normalize=fields.flag("norm_topk_prob"))
        return replace(_with_layers(super().read(fields), hidden=0), experts=experts, fused=False)

    def _written(self, decoder: DecoderSpec) -> dict[str, Any]:
        return super()._written(decoder) | _written_experts(decoder.experts)


class Qwen35(Family):
    """Qwen3.5: the gated delta rule in most blocks, and in the others attention with partial RoPE and an output gate."""

    _DELTA: Mapping[str, str] = {
        "key_heads": "linear_num_key_heads",
        "value_heads": "linear_num_value_heads",
        "key_dim": "linear_key_head_dim",
        "value_dim": "linear_value_head_dim",
        "kernel_size": "linear_conv_kernel_dim",
    }

    def read(self, fields: ConfigFields) -> DecoderSpec:
        decoder = replace(super().read(fields), output_gate=True)
        if "num_experts" not in self.defaults:
            return decoder
        decoder = _with_layers(decoder, hidden=fields.size("shared_expert_intermediate_size"))
        return replace(decoder, experts=_read_experts(fields, dense="shared"))

    def _layers(self, fields: ConfigFields, count: int, plain: LayerSpec) -> list[LayerSpec]:
        delta = DeltaSpec(**{key: fields.size(field) for key, field in self._DELTA.items()})
        if delta.value_heads % delta.key_heads:
            raise fields.refuse("linear_num_value_heads", f"a multiple of linear_num_key_heads {delta.key_heads}")
        kinds = listed_kinds(fields, count, (FULL, _LINEAR), fields.size("full_attention_interval"))
        if FULL not in kinds:
            raise refusal("layer_types", kinds, f"at least one {FULL}")
        layers = super()._layers(fields, count, plain)
        return [
            layer if kind == FULL else replace(layer, delta=delta) for layer, kind in zip(layers, kinds, strict=True)
        ]

    def _rope(self, fields: ConfigFields, name: str, given: Any, head_dim: int) -> tuple[Rope, float]:
        share = fields.value("partial_rotary_factor")
        if isinstance(given, Mapping):
            share, given = given.get("partial_rotary_factor", share), {**given, "partial_rotary_factor": 1}
        rope, factor = super()._rope(fields, name, given, head_dim)
        dim = int(head_dim * _rotated_share(name, share, head_dim))
        if dim < head_dim and not math.isclose(factor, 1.0):
            # It would apply to the rotated features only, and `attention` has one scale for all.
            raise refusal(
                name, fields.value(name), "no YaRN, because its attention factor is not supported with partial RoPE"
            )
        return replace(rope, dim=dim % head_dim), factor

    def _written(self, decoder: DecoderSpec) -> dict[str, Any]:
        values = super()._written(decoder) | _written_experts(decoder.experts)
        values["shared_expert_intermediate_size"] = decoder.hidden
        values["layer_types"] = [_LINEAR if layer.delta else FULL for layer in decoder.layers]
        if delta := next((layer.delta for layer in decoder.layers if layer.delta), None):
            values |= {field: getattr(delta, key) for key, field in self._DELTA.items()}
        own = {"partial_rotary_factor": 1.0} | _written_rope(decoder.layers[0], decoder.head_dim)
        return values | {"rope_parameters": own}


class Gemma4(Family):
    """Gemma 4: other heads in blocks with full attention, and optionally shared KV caches, per-layer embeddings and experts."""

    def read(self, fields: ConfigFields) -> DecoderSpec:
        if fields.value("use_bidirectional_attention") not in (None, False, "vision"):
            raise fields.refuse("use_bidirectional_attention", "null or vision, because text must be read causally")
        decoder = super().read(fields)
        width = fields.size("hidden_size_per_layer_input") if fields.value("hidden_size_per_layer_input") else 0
        if width and fields.size("vocab_size_per_layer_input") != decoder.vocab:
            raise fields.refuse("vocab_size_per_layer_input", f"vocab_size {decoder.vocab}")
        return replace(
            decoder,
            experts=_read_experts(fields, dense="parallel") if fields.flag("enable_moe_block") else None,
            value_norm=True,
            layer_scale=True,
            per_layer_dim=width,
            softcap=fields.number("final_logit_softcapping") if fields.value("final_logit_softcapping") else 0.0,
        )

    def _layers(self, fields: ConfigFields, count: int, plain: LayerSpec) -> list[LayerSpec]:
        kinds = [*listed_kinds(fields, count, (FULL, SLIDING), every=6)[:-1], FULL]  # As in `transformers`.
        own = count - (fields.size("num_kv_shared_layers", count) if fields.value("num_kv_shared_layers") else 0)
        sources = {kind: number for number, kind in enumerate(kinds[:own])}
        if sources.keys() != set(kinds):
            raise fields.refuse("num_kv_shared_layers", "a number that leaves a block of each kind its own KV cache")
        layers = []
        for number, kind in enumerate(kinds):
            layer = self._with_heads(fields, number, kind, plain)
            rope, factor = self._rope_of(fields, kind, layer.head_dim)
            window = fields.size("sliding_window") if kind == SLIDING else None
            layer = replace(layer, rope=rope, scale=factor, window=window)
            if number < own:
                layers.append(replace(layer, values_from_keys=kind == FULL and fields.flag("attention_k_eq_v")))
            else:
                hidden = 2 * layer.hidden if fields.flag("use_double_wide_mlp") else layer.hidden
                layers.append(replace(layer, kv_source=sources[kind], hidden=hidden))
        return layers

    def _with_heads(self, fields: ConfigFields, number: int, kind: str, plain: LayerSpec) -> LayerSpec:
        """Returns ``plain`` with the size and the KV heads of one block. Newer files list them by block, older ones by kind."""
        sizes = {"head_dim": plain.head_dim, "num_key_value_heads": plain.kv_heads}
        own: dict[str, Any] = {}
        if (given := fields.value("per_layer_config")) is not None:
            valid = isinstance(given, Mapping) and all(
                str(key).isdecimal() and isinstance(one, Mapping) and one.keys() <= sizes.keys()
                for key, one in given.items()
            )
            if not valid:
                raise fields.refuse("per_layer_config", "only head_dim and num_key_value_heads, by the block's number")
            own = next((one for key, one in given.items() if int(key) == number), {})
        elif kind == FULL:
            own = {"head_dim": fields.size("global_head_dim")}
            if fields.flag("attention_k_eq_v") and (heads := fields.optional_size("num_global_key_value_heads")):
                own["num_key_value_heads"] = heads
        block = ConfigFields(own, sizes, {})
        return replace(plain, head_dim=block.size("head_dim"), kv_heads=block.size("num_key_value_heads"))

    def _rope_of(self, fields: ConfigFields, kind: str, head_dim: int) -> tuple[Rope, float]:
        name = f"rope_parameters.{kind}"
        by_kind = fields.value("rope_parameters") or self.defaults["rope_parameters"]
        given = by_kind.get(kind) if isinstance(by_kind, Mapping) else None
        if not isinstance(given, Mapping):
            raise fields.refuse("rope_parameters", f"{FULL} and {SLIDING}")
        pairs = 0
        if given.get("rope_type") == "proportional":
            pairs = int(_rotated_share(name, given.get("partial_rotary_factor", 1), head_dim) * head_dim // 2)
            scaling = "default" if given.get("factor", 1) == 1 else "linear"
            given = {**given, "rope_type": scaling, "partial_rotary_factor": 1}
        theta = self.defaults["rope_parameters"][kind]["rope_theta"]
        rope, factor = read_rope(name, given, theta, fields.size("max_position_embeddings"))
        return replace(rope, frequencies=0 if 2 * pairs == head_dim else pairs), factor

    def _written(self, decoder: DecoderSpec) -> dict[str, Any]:
        full = decoder.layers[-1]
        sliding = [(layer.window, layer.rope) != (full.window, full.rope) for layer in decoder.layers]
        local = decoder.layers[sliding.index(True)] if True in sliding else full
        return super()._written(decoder) | {
            **_written_experts(decoder.experts),
            "head_dim": local.head_dim,
            "num_key_value_heads": local.kv_heads,
            "global_head_dim": full.head_dim,
            "num_global_key_value_heads": full.kv_heads,
            "attention_k_eq_v": any(layer.values_from_keys for layer in decoder.layers),
            "layer_types": [SLIDING if slides else FULL for slides in sliding],
            "sliding_window": local.window or decoder.positions,
            "rope_parameters": {SLIDING: _written_rope(local, 1), FULL: _written_rope(full, 1)},
            "num_kv_shared_layers": sum(layer.kv_source is not None for layer in decoder.layers),
            "use_double_wide_mlp": full.hidden != decoder.hidden,
            "hidden_size_per_layer_input": decoder.per_layer_dim,
            "vocab_size_per_layer_input": decoder.vocab,
            "final_logit_softcapping": decoder.softcap or None,
        }
