"""A request on a GPU, which the CPU continues if the GPU fails, is turned off, or has no room for a longer sequence."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Final

from dcnr.model.requests import LENGTH, Answered, Ask

_LEAST_ROOM: Final = 256
"""Tokens of a completion for which a GPU must have room. Otherwise the CPU would soon have to compute the prompt again."""


def suits_gpu(ask: Ask, max_model_len: float) -> bool:
    """Whether a GPU with room for sequences of this length takes a request. Scoring a text is an evaluation, and signed tokens are audited."""
    fits = len(ask.prompt) + min(ask.max_tokens - ask.given, _LEAST_ROOM) <= max_model_len
    return ask.gpu and fits and ask.max_tokens > ask.given and not (ask.prompt_logprobs or ask.signed)


class GpuRequest:
    """A request and its tokens so far."""

    def __init__(self, ask: Ask, tokens: Iterable[int] = ()) -> None:
        self.ask, self._tokens = ask, list(tokens)
        self.outgrown = False
        """Whether the sequence has filled the GPU's room, but is not finished."""

    def within(self, max_model_len: int) -> Ask:
        """The request for the GPU's engine."""
        ask = self.ask
        return replace(ask, max_tokens=min(ask.max_tokens, max_model_len - len(ask.prompt) + ask.given))

    def record(self, chunk: Answered, serving_class: str) -> Answered:
        """Takes a chunk of the GPU's engine, and returns it for the client."""
        self._tokens += chunk.tokens
        self.outgrown = chunk.finish == LENGTH and self.ask.given + len(self._tokens) < self.ask.max_tokens
        return replace(chunk, finish="" if self.outgrown else chunk.finish, gpu_class=serving_class)

    def remaining(self) -> Ask:
        """The request whose prompt includes the tokens so far."""
        return replace(self.ask, prompt=(*self.ask.prompt, *self._tokens), given=self.ask.given + len(self._tokens))
