"""Parses a request with a conversation, for chat completions and the Responses API alike."""

from __future__ import annotations

from dataclasses import asdict, dataclass, replace
from typing import Any

from dcnr.compute.completions.fields import Fields
from dcnr.compute.completions.messages import ChatInput, read_chat_input
from dcnr.compute.completions.parameters import read_completions, read_length
from dcnr.compute.completions.reasoning import reasoning_after
from dcnr.compute.completions.structured import read_structure
from dcnr.compute.inference.sampling_defaults import own_sampling
from dcnr.gateway.answers.outcome import AnswerType, Outcome
from dcnr.gateway.answers.plan import AnswerRequest
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.answers.prompts import ChatPrompt, Conversation, allowed_model, current_date, with_community_setting
from dcnr.gateway.generation import Gateway, GenerationRequest, read_generation
from dcnr.gateway.pending_answer import PendingAnswer

SOURCES_TEMPERATURE = 0.3
"""Highest default temperature of an answer with passages. At 1, which many models have, small ones stray from them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatFields:
    """The fields of a chat request, with those that its endpoint names in its own way."""

    gateway: Gateway
    fields: Fields
    name: str
    """The field with the conversation."""
    response_format: Fields
    logprobs: int

    async def read(self, model: TextModel) -> GenerationRequest | PendingAnswer:
        """Parses the request. If it searches the documents, its prompt is not known yet. Raises :class:`~dcnr.errors.UsageError`."""
        fields, limits, people = self.fields, self.gateway.limits, self.gateway.people
        if fields.flag("echo"):
            raise fields.refused("echo", "only /v1/completions supports it")
        truncates = fields.get("truncation") == "auto"
        chat = await read_chat_input(fields, model, self.name, any_length=truncates)
        max_tokens = read_length(fields, limits.default_max_tokens, limits)
        conversation = Conversation(
            model=model, chat=chat, max_tokens=max_tokens, today=current_date(), truncates=truncates
        )
        if people and fields.flag("search_documents") and chat.messages:
            request = AnswerRequest(
                conversation=conversation,
                is_plain=self._is_plain(chat),
                guesses=fields.flag("guess"),
                allows_corrections=fields.flag("corrections", True),
            )
            return PendingAnswer(self.gateway, people.planner, request, self._generation)
        if people and fields.flag("community_prompt"):
            await people.library.refresh()
            conversation = replace(conversation, model=allowed_model(model, people.library, ()))
            [conversation] = await with_community_setting([conversation], people.library)
        conversation = await conversation.truncated()
        prompt = await conversation.prompt()
        generation = await self._generation(prompt)
        if fields.flag("search_documents"):  # There is nothing to search.
            return generation.with_outcome(Outcome(AnswerType.GENERAL, prompt))
        return generation

    def _is_plain(self, chat: ChatInput) -> bool:
        structured = self.fields.get("tools") or self.response_format.get("type") not in (None, "text")
        replies = chat.variables["add_generation_prompt"] and chat.messages[-1]["role"] == "user"
        return bool(replies) and not structured and self.logprobs < 0

    async def _generation(self, prompt: ChatPrompt) -> GenerationRequest:
        """Parses the fields whose meaning depends on the prompt."""
        fields, limits = self.fields, self.gateway.limits
        conversation, rendered = prompt.conversation, prompt.rendered
        model = conversation.model
        if prompt.sources:
            temperature = min(own_sampling(model.generation).temperature, SOURCES_TEMPERATURE)
            fields = fields.with_defaults(temperature=temperature)
        reasoning = reasoning_after(model, rendered)
        structure = await read_structure(fields, self.response_format, model, limits, reasoning, rendered.thinking)
        completions = await read_completions(
            fields,
            model,
            [rendered.tokens],
            structure,
            self.gateway.grammars,
            limits,
            name=self.name,
            max_tokens=None,
            chat=rendered,
            logprobs=self.logprobs,
        )
        about: dict[str, Any] = {}
        if conversation.setting:
            about["setting"] = asdict(conversation.setting)
        if conversation.truncates:
            about["omitted_messages"] = conversation.omitted_messages
        return replace(read_generation(fields, model, [rendered.tokens], structure, completions), about_prompt=about)
