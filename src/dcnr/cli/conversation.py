"""State of ``dcnr chat``: the message history, and the inference request for the next response."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.compute.completions.ports import Prompt
from dcnr.compute.completions.reasoning import reasoning_after
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.text_stream import TextChunk, complete
from dcnr.compute.inference.chat.output import OutputFormat
from dcnr.compute.inference.sampling_defaults import own_sampling
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.answers.truncation import prompt_room, truncated
from dcnr.gateway.ports import TextModels

FALLBACK_SAMPLING = {"temperature": 0.8}
"""Sampling settings for models without defaults of their own. At temperature 1, small models ramble."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatSettings:
    """Settings that apply to every response of a conversation."""

    system: str = ""
    """System prompt, placed before the first message."""
    max_tokens: int
    sampling: Mapping[str, Any] = field(default_factory=dict)
    """Sampling settings that override the model's defaults, by the field names of :class:`~dcnr.model.requests.Sampling`."""
    seed: int | None = None
    think: bool = False
    """Value of ``enable_thinking`` for the chat template. Only templates of models with an optional thinking mode read it. Without it,
    the reasoning of other models is left out of the response's chunks."""


class Conversation:
    """Chat history with the model ``name`` in ``network``. The model's weights may change between two messages."""

    def __init__(self, network: TextModels, name: str, settings: ChatSettings) -> None:
        self.history: list[tuple[str, str]] = []
        """Pairs of user message and response, without reasoning. A response that was stopped is kept as far as it was generated."""
        self.forgotten = 0
        """Number of old (message, response) pairs that were left out of the last prompt to fit the context length."""
        self._network = network
        self._name = name
        self._settings = settings

    async def model(self) -> TextModel:
        """Looks up the model. Raises :class:`~dcnr.errors.UnknownName`, or :class:`~dcnr.errors.InvalidData` if it reads no text."""
        return await self._network.model(self._name)

    async def ask(self, question: str) -> AsyncGenerator[TextChunk]:
        """Streams the response to a user message. Closing the generator cancels the request.

        Raises :class:`~dcnr.errors.UsageError` if the message is too long or the chat template refuses it, and
        :class:`~dcnr.errors.Unavailable`.
        """
        model, settings = await self.model(), self._settings
        prompt = await self._prompt(model, question)
        asked = CompletionParams(
            prompt=prompt.tokens,
            max_tokens=min(settings.max_tokens, model.context - len(prompt.tokens)),
            sampling=replace(own_sampling({**FALLBACK_SAMPLING, **model.generation}), **settings.sampling),
            seed=settings.seed,
            stop=prompt.stop,
            begins=True,
            output=OutputFormat(reasoning=reasoning_after(model, prompt)),
            include_reasoning=settings.think,
        )
        text = ""
        try:
            async with aclosing(complete(model, asked)) as parts:
                async for part in parts:
                    text += part.text
                    yield part
        finally:
            if text.strip():
                self.history.append((question, text.strip()))

    async def _prompt(self, model: TextModel, question: str) -> Prompt:
        messages: list[Mapping[str, Any]] = []
        if self._settings.system:
            messages.append({"role": "system", "content": self._settings.system})
        for asked, answered in self.history:
            messages += [{"role": "user", "content": asked}, {"role": "assistant", "content": answered}]
        messages.append({"role": "user", "content": question})
        variables = {"enable_thinking": self._settings.think}
        kept = await truncated(model, messages, variables, prompt_room(model, self._settings.max_tokens))
        self.forgotten = (len(messages) - len(kept)) // 2
        return await model.conversation(kept, variables)
