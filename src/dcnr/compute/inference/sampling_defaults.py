"""The sampling defaults that are published with a model, under the names of Hugging Face's ``generation_config.json``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dcnr.model.requests import RANGES, Sampling

_FOLLOWED = ("temperature", "top_k", "top_p", "min_p", "repetition_penalty")
_NEUTRAL: Mapping[str, Any] = {
    **dict.fromkeys(("num_beams", "typical_p", "guidance_scale", "encoder_repetition_penalty"), 1),
    **dict.fromkeys(
        ("min_length", "min_new_tokens", "no_repeat_ngram_size", "epsilon_cutoff", "eta_cutoff", "penalty_alpha"), 0
    ),
    **dict.fromkeys(("suppress_tokens", "begin_suppress_tokens", "bad_words_ids", "sequence_bias", "stop_strings"), 0),
    **dict.fromkeys(
        ("forced_bos_token_id", "forced_eos_token_id", "exponential_decay_length_penalty", "max_new_tokens"), 0
    ),
}
"""Settings that change what ``transformers`` generates and are not followed here, with the value at which they have no effect."""


def own_sampling(generation: Mapping[str, Any]) -> Sampling:
    """A model's sampling defaults. Values outside of the possible ranges are ignored."""
    usable: dict[str, Any] = {
        name: type(RANGES[name].least)(generation[name])
        for name in _FOLLOWED
        if isinstance(generation.get(name), int | float) and RANGES[name].least <= generation[name] <= RANGES[name].most
    }
    return Sampling(**usable)


def not_followed(generation: Mapping[str, Any]) -> list[str]:
    """The settings of a model that have an effect in ``transformers``, but none here."""
    return [name for name, neutral in _NEUTRAL.items() if generation.get(name) and generation[name] != neutral]
