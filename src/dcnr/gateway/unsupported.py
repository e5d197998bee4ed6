"""Fields of OpenAI's and vLLM's requests that would change the response and are not implemented. They are refused, never ignored."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dcnr.gateway.fields import Fields

_OFF: tuple[Any, ...] = (False, "", [], {})
_NEUTRAL: Mapping[str, tuple[Any, ...]] = {
    **dict.fromkeys(("tools", "functions", "logit_bias", "suffix", "audio", "prediction", "moderation"), _OFF),
    **dict.fromkeys(("tool_choice", "function_call"), (*_OFF, "none", "auto")),
    "response_format": (*_OFF, {"type": "text"}),
    "modalities": (*_OFF, ["text"]),
    "verbosity": (*_OFF, "medium"),
    "web_search_options": (),
    # vLLM: constraints and sampling
    **dict.fromkeys(
        ("structured_outputs", "structural_tag", "logits_processors", "allowed_token_ids", "bad_words"), _OFF
    ),
    **dict.fromkeys(("guided_json", "guided_regex", "guided_choice", "guided_grammar"), _OFF),
    **dict.fromkeys(("use_beam_search", "repetition_detection", "watermarking", "vllm_xargs"), _OFF),
    "length_penalty": (1,),
    "thinking_token_budget": (-1,),
    "include_reasoning": (True,),
    # vLLM: prompts and caches
    **dict.fromkeys(("chat_template", "documents", "prompt_embeds", "truncate_prompt_tokens"), _OFF),
    **dict.fromkeys(("cache_salt", "kv_transfer_params", "ec_transfer_params"), _OFF),
    # vLLM: further contents of responses
    **dict.fromkeys(("return_token_ids", "return_tokens_as_token_ids", "return_token_offsets"), _OFF),
    **dict.fromkeys(("return_prompt_text", "return_weight_versions", "logprob_token_ids"), _OFF),
    "prompt_logprobs": (),
}
"""For each unsupported request field, the values that are accepted because they change nothing. ``null`` is always accepted."""


def refuse_unsupported(fields: Fields) -> None:
    """Raises :class:`~dcnr.errors.UsageError` for the first unsupported field that would have an effect."""
    for name, neutral in _NEUTRAL.items():
        if fields.get(name) not in (None, *neutral):
            raise fields.refused(name, "this gateway does not support it. Leave it out")
