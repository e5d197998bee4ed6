"""Finds out whether a model's reply to a prompt may begin with reasoning, for the API, ballots and ``dcnr chat`` alike."""

from __future__ import annotations

from dcnr.compute.completions.ports import LanguageModel, Prompt
from dcnr.compute.inference.chat.output import reasoning_markers
from dcnr.compute.inference.detokenizer import decoded

_PROMPT_END_TOKENS = 32
"""Number of a prompt's last tokens in which a chat template may begin or end reasoning."""


def reasoning_after(model: LanguageModel, prompt: Prompt) -> tuple[str, str] | None:
    """The :attr:`~dcnr.compute.inference.chat.output.OutputFormat.reasoning` of the completion of ``prompt``."""
    prompt_end = decoded(model.tokenizer, prompt.tokens[-_PROMPT_END_TOKENS:])
    return None if prompt.continued else reasoning_markers(model.chat_template, prompt_end)
