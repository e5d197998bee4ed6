"""A conversation with a model: what has been said, and how the next answer is asked for."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from typing import Any

from dcnr.errors import UsageError
from dcnr.gateway.ports import Model, Network, Prompt
from dcnr.gateway.responses import Part, Question, answer
from dcnr.inference.sampling_defaults import own_sampling

FALLBACK_SAMPLING = {"temperature": 0.8}
"""For models without defaults of their own. At 1, small ones ramble."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatSettings:
    """What is the same for all answers."""

    system: str = ""
    """Instructions before the first question."""
    max_tokens: int
    sampling: Mapping[str, Any] = field(default_factory=dict)
    """Settings that replace the model's own, with the names of :class:`~dcnr.protocol.inference.Sampling`."""
    seed: int | None = None
    think: bool = False
    """Whether models may think first. Only the templates of models that can do both ask for it."""


class Conversation:
    """With ``name`` in ``network``: the weights may change between two questions."""

    def __init__(self, network: Network, name: str, wishes: ChatSettings) -> None:
        self.said: list[tuple[str, str]] = []
        """Questions with their answers. An answer that was stopped is there as far as it came."""
        self.forgotten = 0
        """So many older ones are gone, because the model cannot read more."""
        self._network = network
        self._name = name
        self._wishes = wishes

    async def model(self) -> Model:
        """Raises :class:`~dcnr.errors.UnknownName`, :class:`~dcnr.errors.InvalidData` if it reads no text."""
        return await self._network.model(self._name)

    async def ask(self, question: str) -> AsyncGenerator[Part]:
        """The answer, part by part. To close the generator stops it.

        Raises :class:`~dcnr.errors.UsageError` if the question is too long or the chat template refuses it, and
        :class:`~dcnr.errors.Unavailable`.
        """
        model, wishes = await self.model(), self._wishes
        prompt = await self._fitting(model, question)
        asked = Question(
            prompt=prompt.tokens,
            max_tokens=min(wishes.max_tokens, model.context - len(prompt.tokens)),
            sampling=replace(own_sampling({**FALLBACK_SAMPLING, **model.generation}), **wishes.sampling),
            seed=wishes.seed,
            stop=prompt.stop,
            begins=True,
        )
        text = ""
        try:
            async with aclosing(answer(model, asked)) as parts:
                async for part in parts:
                    text += part.text
                    yield part
        finally:
            if text.strip():
                self.said.append((question, text.strip()))

    async def _fitting(self, model: Model, question: str) -> Prompt:
        """The prompt, with as much of what was said as leaves room for the answer."""
        room = model.context - min(self._wishes.max_tokens, model.context // 4)
        prompt = await self._prompt(model, question)
        if len(prompt.tokens) > room:
            # PNodes remember what they have read, up to the first difference. So forget much at once, and not a little each time.
            while self.said and len(prompt.tokens) > room // 2:
                del self.said[0]
                self.forgotten += 1
                prompt = await self._prompt(model, question)
        if len(prompt.tokens) >= model.context:
            raise UsageError(
                f"the message is too long: with it, the model would read {len(prompt.tokens):,} tokens, and it can read {model.context:,}"
            )
        return prompt

    async def _prompt(self, model: Model, question: str) -> Prompt:
        messages: list[Mapping[str, Any]] = []
        if self._wishes.system:
            messages.append({"role": "system", "content": self._wishes.system})
        for asked, answered in self.said:
            messages += [{"role": "user", "content": asked}, {"role": "assistant", "content": answered}]
        messages.append({"role": "user", "content": question})
        return await model.conversation(messages, {"enable_thinking": self._wishes.think})
