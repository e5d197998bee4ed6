"""The results of :class:`dcnr.LLM`. Those of inference have the names of vLLM."""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from dcnr.compute.completions.ports import Tokenizer
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.compute.inference.chat.output import ToolCall
from dcnr.compute.inference.detokenizer import decoded
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.requests import TokenLogprobs


@dataclass(frozen=True, slots=True, kw_only=True)
class Logprob:
    """A token's log probability, before the sampling parameters apply."""

    logprob: float
    decoded_token: str


@dataclass(frozen=True, slots=True, kw_only=True)
class CompletionOutput:
    """Completion number ``index`` of a prompt or, in a stream, what is new of it."""

    index: int
    text: str
    token_ids: list[int]
    """All sampled tokens, also those of the reasoning, and the one that has ended the completion."""
    finish_reason: str | None
    """``stop`` or ``length``; ``None`` = more follows."""
    logprobs: list[dict[int, Logprob]] | None
    """For each token before a stop string, the logprobs of the sampled token and of the most probable ones, by id."""
    reasoning: str
    tool_calls: list[ToolCall]


@dataclass(frozen=True, slots=True, kw_only=True)
class RequestOutput:
    """The completions of one prompt or conversation."""

    request_id: str
    """The index of the prompt in its call."""
    prompt: str
    """The prompt as it was given, or else the text of its tokens."""
    prompt_token_ids: list[int] = field(repr=False)
    outputs: list[CompletionOutput]
    finished: bool
    """Whether all completions of the prompt have ended."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FinetuneOutput:
    """A trained adapter. It stands for its folder, so it can be given as ``lora_request``."""

    path: Path
    losses: list[float] = field(repr=False)
    """The training loss of each step."""
    validation_loss: float | None
    """The loss per answer token of the held-out examples, after training; ``None`` = none were held out."""
    recipe: Recipe = field(repr=False)
    """All hyperparameters, with the defaults that followed from the data."""

    def __fspath__(self) -> str:
        return str(self.path)


def completion_output(index: int, chunk: TextChunk, tokenizer: Tokenizer, *, with_logprobs: bool) -> CompletionOutput:
    return CompletionOutput(
        index=index,
        text=chunk.text,
        token_ids=list(chunk.token_ids),
        finish_reason=chunk.finish or None,
        logprobs=[_by_token(token.logprobs, tokenizer) for token in chunk.scored] if with_logprobs else None,
        reasoning=chunk.reasoning,
        tool_calls=list(chunk.calls),
    )


def _by_token(scores: TokenLogprobs, tokenizer: Tokenizer) -> dict[int, Logprob]:
    pairs = [(scores.token, scores.logprob), *zip(scores.top_tokens, scores.top_logprobs, strict=True)]
    return {token: Logprob(logprob=logprob, decoded_token=decoded(tokenizer, [token])) for token, logprob in pairs}
