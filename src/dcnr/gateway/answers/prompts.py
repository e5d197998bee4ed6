"""Turns a conversation into a model's prompt: with the community's setting, and as many excerpts as the context has room for.

Excerpts go into the last user message, so all earlier turns are the same as in the next request, and stay in the prefix cache.
"""

from __future__ import annotations

import datetime
from collections.abc import Sequence
from dataclasses import dataclass, replace

from dcnr.community.trust.readers import COMMUNITY_DATA, TRUSTED_DATA, strictest
from dcnr.compute.completions.messages import ChatInput
from dcnr.compute.completions.ports import Prompt
from dcnr.documents.grounding.prompt import Setting, leaves_room, with_excerpts, with_setting
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.answers.search.index import Source
from dcnr.gateway.answers.truncation import prompt_room, truncated

_RESERVED_TOKENS = 1200
"""Tokens that a truncated conversation leaves free for excerpts: enough for those of a summary."""
_RESERVED_DIVISOR = 3
"""In a short context, only the context length divided by this is left free for passages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Conversation:
    """A conversation that is being prepared for a model."""

    model: TextModel
    chat: ChatInput
    max_tokens: int
    """The length of the answer, for which the prompt leaves room."""
    today: str
    truncates: bool = False
    """Whether its oldest turns are left out if it does not fit into the context."""
    setting: Setting | None = None
    """The setting that has been put before its messages."""
    omitted_messages: int = 0

    @property
    def room(self) -> int:
        return prompt_room(self.model, self.max_tokens)

    async def truncated(self, reserved_tokens: int = 0) -> Conversation:
        """Returns the conversation without the turns that do not fit beside ``reserved_tokens``, if it may be truncated."""
        if not self.truncates:
            return self
        kept = await truncated(self.model, self.chat.messages, self.chat.variables, self.room - reserved_tokens)
        omitted = len(self.chat.messages) - len(kept)
        return replace(self, chat=replace(self.chat, messages=kept), omitted_messages=omitted)

    async def prompt(self, sources: Sequence[Source] = ()) -> ChatPrompt:
        messages = with_excerpts(self.chat.messages, [source.excerpt for source in sources], self.today)
        return ChatPrompt(self, await replace(self.chat, messages=messages).prompt(self.model), sources)


@dataclass(frozen=True, slots=True)
class ChatPrompt:
    """A conversation as its model reads it, with the excerpts of ``sources``."""

    conversation: Conversation
    rendered: Prompt
    sources: Sequence[Source]

    @property
    def fits(self) -> bool:
        """Whether it leaves room for the answer. A single source may take half of that room."""
        room = self.conversation.room
        if len(self.sources) == 1:
            room = (room + self.conversation.model.context) // 2
        return len(self.rendered.tokens) <= room


def current_date() -> str:
    return datetime.date.today().isoformat()


def allowed_model(model: TextModel, library: Library, sources: Sequence[Source]) -> TextModel:
    """Returns the model, whose requests are also as private as the documents: earlier answers may quote those, or a
    correction, even without ``sources`` and after their withdrawal. Call it after the search, which refreshes
    the library's copy of the charter's rule."""
    return for_documents(model, library) if sources or library.may_be_quoted else model


def for_documents(model: TextModel, library: Library) -> TextModel:
    """Returns the model for prompts with passages or corrections."""
    return model.with_privacy(strictest(model.privacy, TRUSTED_DATA if library.trusted_only else COMMUNITY_DATA))


async def answer_prompts(
    conversations: Sequence[Conversation], library: Library, sources: Sequence[Source]
) -> list[ChatPrompt]:
    """Returns the prompts for an answer from ``sources``. A chat has one conversation. A ballot has one for each model, and both prompts
    get the same setting and sources: as many of the first ones as fit."""
    prepared = []
    for conversation in await with_community_setting(conversations, library):
        chat = replace(conversation.chat, variables={"enable_thinking": False, **conversation.chat.variables})
        reserved_tokens = (
            await _reserved_tokens(conversation, sources) if conversation.truncates and library.count else 0
        )
        prepared.append(await replace(conversation, chat=chat).truncated(reserved_tokens))
    if any(message["role"] == "user" for message in prepared[0].chat.messages):
        for count in range(len(sources), 0, -1):
            prompts = [await conversation.prompt(sources[:count]) for conversation in prepared]
            if all(prompt.fits for prompt in prompts):
                return prompts
    return [await conversation.prompt() for conversation in prepared]


async def with_community_setting(conversations: Sequence[Conversation], library: Library) -> Sequence[Conversation]:
    """Puts the community's setting before all conversations, unless it would take more than half of one model's context."""
    setting = Setting(community=library.community, today=conversations[0].today, instructions=library.instructions)
    [system_message] = with_setting([], setting)
    introduced = []
    for conversation in conversations:
        tokens = await conversation.model.tokenizer.tokenize(system_message["content"], begins=False)
        if not leaves_room(len(tokens), conversation.model.context):
            return conversations
        chat = replace(conversation.chat, messages=with_setting(conversation.chat.messages, setting))
        introduced.append(replace(conversation, chat=chat, setting=setting))
    return introduced


async def _reserved_tokens(conversation: Conversation, sources: Sequence[Source]) -> int:
    """The room that a truncated conversation leaves for passages. Unless the best one is unusually long, it does not depend on them, so the
    conversation's beginning stays the same."""
    model, best = conversation.model, [sources[0].excerpt] if sources else []
    [message] = with_excerpts([{"role": "user", "content": ""}], best, conversation.today)
    best_tokens = await model.tokenizer.tokenize(message["content"], begins=False)
    return max(min(model.context // _RESERVED_DIVISOR, _RESERVED_TOKENS), len(best_tokens))
