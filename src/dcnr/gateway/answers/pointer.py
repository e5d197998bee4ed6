"""The pointer: one greedy token, by which a model chooses the text that answers a question, or none.

Its threshold is a logit bias instead of a comparison of logprobs, so the decision is a token, which receipts and audits cover.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile

from dcnr.compute.completions.messages import ChatInput
from dcnr.compute.completions.reasoning import reasoning_after
from dcnr.compute.completions.request import CompletionParams
from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.grounding.pointer_prompt import (
    pointer_messages,
    pointer_reply,
)
from dcnr.gateway.answers.ports import TextModel
from dcnr.model.requests import LOGIT_BIAS_MOST, Constraint, Sampling

_GREEDY = Sampling(temperature=0.0)
_LIFT = LOGIT_BIAS_MOST / 2
"""Bias that lifts the replies above all other tokens, and leaves room for their own."""


@dataclass(frozen=True, slots=True)
class Pointer:
    """The pointer's prompt, which ends with what all replies begin with."""

    prompt: tuple[int, ...]
    tokens: Mapping[int | None, int]
    """The next token of each reply, by the index of its quote; ``None`` = no quote."""

    @property
    def count(self) -> int:
        """Number of quotes that the model reads."""
        return len(self.tokens) - 1

    def completion(self, biases: Mapping[int | None, float]) -> CompletionParams:
        """The completion that chooses among the replies in ``biases``, each of which is added to its logit."""
        lifted = sorted((self.tokens[choice], _LIFT + bias) for choice, bias in biases.items())
        constraint = Constraint(logit_bias=tuple(lifted))
        return CompletionParams(prompt=self.prompt, max_tokens=1, sampling=_GREEDY, seed=None, constraint=constraint)

    def choice(self, token: int | None) -> int | None:
        return next((choice for choice, own in self.tokens.items() if own == token), None)


async def pointer_for(model: TextModel, chat: ChatInput, quotes: Sequence[Excerpt]) -> Pointer | None:
    """Tokenizes the pointer for as many of the first quotes as fit into the context; ``None`` = no replica is ready, or the model cannot point."""
    if not (quotes and model.serving.replicas and model.serving.constraints):
        return None
    choices = [*range(len(quotes)), None]
    replies = [await model.tokenizer.tokenize(pointer_reply(choice), begins=False) for choice in choices]
    columns = list(zip(*replies, strict=False))
    beginning = tuple(column[0] for column in takewhile(lambda column: len(set(column)) == 1, columns))
    tokens = dict(zip(choices, columns[len(beginning)], strict=True)) if len(beginning) < len(columns) else {}
    if len(set(tokens.values())) < len(choices):
        return None
    variables = {**chat.variables, "enable_thinking": False}
    for count in range(len(quotes), 0, -1):
        asking = replace(chat, messages=pointer_messages(chat.messages, quotes[:count]), variables=variables)
        rendered = await asking.prompt(model)
        markers, prompt = reasoning_after(model, rendered), rendered.tokens + beginning
        if markers is not None and not markers[0]:  # The model always reasons first.
            return None
        if len(prompt) < model.context:
            return Pointer(prompt, {choice: tokens[choice] for choice in [*range(count), None]})
    return None
