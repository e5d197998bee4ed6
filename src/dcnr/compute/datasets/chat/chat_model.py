"""Turns conversations into a model's prompts for inference."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.compute.completions.ports import Prompt
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.datasets.chat.chat_format import ChatFormat
from dcnr.compute.inference.chat.conversation import template_inputs
from dcnr.compute.inference.chat.templates import PLAIN_STOPS
from dcnr.compute.inference.chat.tools import CallFormat, with_template_ids


@dataclass(frozen=True, kw_only=True)
class ChatModel(ChatFormat):
    """The members of a :class:`~dcnr.compute.completions.ports.LanguageModel` that make prompts. Subclasses add the generation of tokens."""

    templates: ChatTemplates

    @property
    def origin(self) -> Mapping[str, str | int]:
        return {} if self.release is None else self.release.origin

    @property
    def begin(self) -> int | None:
        name = self.named.get("bos_token")
        named = (token for token, content in self.tokenizer.added.items() if content == name)
        return next(iter((*self.tokenizer.prefix, *named)), self.tokenizer.separator)

    async def call_format(self) -> CallFormat | None:
        return await self.templates.call_format(self.chat_template, self.named)

    async def conversation(self, messages: Sequence[Mapping[str, Any]], variables: Mapping[str, Any]) -> Prompt:
        calls = await self.call_format()
        escaped = await asyncio.to_thread(self.escaped, {**variables, "messages": with_template_ids(messages, calls)})
        inputs = template_inputs(self.chat_template, calls, {**self.named, **escaped})
        text = await self.templates.render(self.chat_template, inputs["messages"], inputs)
        tokens = await self.tokenizer.tokenize(text, begins=self.adds_prefix)
        return Prompt(tokens=tokens, stop=() if self.chat_template else PLAIN_STOPS)
