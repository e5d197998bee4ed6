"""Fields of OpenAI's and vLLM's requests that would change the response and are not implemented. They are refused, never ignored."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from dcnr.compute.completions.fields import Fields

_OFF: tuple[Any, ...] = (False, "", [], {})
_NEUTRAL: Mapping[str, tuple[Any, ...]] = {
    **dict.fromkeys(("functions", "suffix", "audio", "moderation"), _OFF),
    "function_call": (*_OFF, "none", "auto"),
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
    # vLLM: prompts and caches
    **dict.fromkeys(("chat_template", "documents", "prompt_embeds", "truncate_prompt_tokens"), _OFF),
    **dict.fromkeys(("cache_salt", "kv_transfer_params", "ec_transfer_params"), _OFF),
    # vLLM: further contents of responses
    **dict.fromkeys(("return_token_ids", "return_tokens_as_token_ids", "return_token_offsets"), _OFF),
    **dict.fromkeys(("return_prompt_text", "return_weight_versions", "logprob_token_ids"), _OFF),
    "prompt_logprobs": (),
}
"""For each unsupported request field, the values that are accepted because they change nothing. ``null`` is always accepted."""
_REPLACED = {
    "functions": "tools",
    **dict.fromkeys(("guided_json", "guided_choice", "structured_outputs"), "response_format"),
}
_ONLY_IN_CHATS: Mapping[str, tuple[Any, ...]] = {
    "tools": _OFF,
    "search_documents": _OFF,
    "community_prompt": _OFF,
    "tool_choice": (*_OFF, "none", "auto"),
    "include_reasoning": (True,),
}
_STATEFUL = dict.fromkeys(("previous_response_id", "conversation", "prompt", "background"), _OFF)
_NEUTRAL_IN_RESPONSES: Mapping[str, tuple[Any, ...]] = {
    "context_management": _OFF,
    "truncation": ("disabled", "auto"),
    "n": (1,),
}
_UNSUPPORTED = "this gateway does not support it. Leave it out"


def refuse_unsupported(fields: Fields, *, chat: bool) -> None:
    """Raises :class:`~dcnr.errors.UsageError` for the first unsupported field that would have an effect."""
    for name, replacement in _REPLACED.items():
        _refuse(fields, {name: _NEUTRAL[name]}, f"this gateway does not support it. Use {replacement}")
    _refuse(fields, _NEUTRAL, _UNSUPPORTED)
    if not chat:
        _refuse(fields, _ONLY_IN_CHATS, "only /v1/chat/completions and /v1/responses support it")


def refuse_unsupported_in_responses(fields: Fields) -> None:
    """Raises :class:`~dcnr.errors.UsageError` for the first field that only the Responses API does not support."""
    _refuse(
        fields, _STATEFUL, "this gateway stores no responses. Leave it out, and send the whole conversation as input"
    )
    _refuse(fields, {"response_format": _OFF}, "the Responses API has it as text.format")
    _refuse(fields, _NEUTRAL_IN_RESPONSES, _UNSUPPORTED)
    _refuse(fields.fields("text"), {"verbosity": _NEUTRAL["verbosity"]}, _UNSUPPORTED)


def _refuse(fields: Fields, neutral: Mapping[str, tuple[Any, ...]], why: str) -> None:
    for name, values in neutral.items():
        if fields.get(name) not in (None, *values):
            raise fields.refused(name, why)
