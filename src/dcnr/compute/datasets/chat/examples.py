"""Turns conversations into tokens with a loss mask, with the chat template and the tokenizer of serving.

Each answer follows exactly the prompt that serving makes of the messages before it. Its text is the target of :mod:`~.targets`,
up to the first end token. Answers share an example as long as each prompt begins with the example so far. It does not if the template
renders earlier turns differently (Qwen3 drops their reasoning, Mistral moves the system message): then the answer begins a new example.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from typing import Any

from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.datasets.chat.chat_format import ChatFormat
from dcnr.compute.datasets.chat.marks import MASKED
from dcnr.compute.datasets.chat.records import Conversation
from dcnr.compute.datasets.chat.targets import Remark, Targets
from dcnr.compute.inference.chat.conversation import joined_system_messages, template_inputs
from dcnr.compute.inference.chat.output import REASONING_KEYS, has_thinking_switch, reasoning_markers
from dcnr.compute.inference.chat.tools import reads_tools, shows_calls, with_template_ids
from dcnr.compute.inference.special_tokens import document_separator
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.chat import Example

BATCH_CHARACTERS = 1_000_000
"""Text that is rendered and tokenized at once, the copies of the template included. Tokenizing takes 100 bytes per character."""
TOKEN_CHARACTERS_LEAST = 32
"""Least length that is assumed for a vocabulary's longest token, because normalizers and chat templates can shorten a text."""

NO_LOSS = (
    "masked answers",
    "They get no loss, because they are marked as bad or are part of a prompt",
)
NO_ANSWER = "no answer", "Add their answers to train on them"

Messages = Sequence[Mapping[str, Any]]
_Rendering = str | UsageError
"""A rendered conversation, or the template's refusal."""
_OVERHEAD_CHARACTERS = 200
"""Size that each rendering adds to a batch besides its messages and its template."""


@dataclass(slots=True, kw_only=True)
class Tokenized:
    """A conversation with its examples. It has none if it has no answer, or is too long."""

    conversation: Conversation
    messages: Messages
    """The conversation's messages as serving passes them to the chat template, but not escaped."""
    answers: Sequence[int]
    """Indexes of the ``messages`` that are trained on."""
    remarks: list[Remark]
    """How the examples differ from the conversation, once for each answer that this concerns."""
    examples: list[Example] = field(default_factory=list)
    length: int = 0
    """Positions that the longest example takes; only a lower bound if the conversation is far too long."""
    refused: bool = False
    """Whether the chat template has refused the conversation, which then has no examples."""


@dataclass(frozen=True, slots=True)
class _Turn:
    """An answer: the last one of ``messages``, which are escaped."""

    owner: Tokenized
    messages: Messages


class ChatTokenizer:
    """Tokenizes conversations for one model. Those with an example of more than ``limit`` positions get no examples."""

    def __init__(self, chat: ChatFormat, templates: ChatTemplates, limit: int, *, strict: bool = True) -> None:
        """``strict``: a conversation that the template refuses is an error; otherwise it is only marked."""
        self._chat, self._templates, self._limit, self._strict = chat, templates, limit, strict
        self._named = chat.named
        # One time for all, or a template that writes the date could render a prompt and its answer differently.
        self._unix_s = time.time()
        end = document_separator(chat.generation, chat.tokenizer.added, chat.tokenizer.separator)
        if end is None and not chat.ends:
            raise InvalidData("the model has no end token, so it could not learn where an answer ends: choose another")
        self._end = chat.ends[0] if end is None else end
        """The token after an answer for which the template writes no end token, as the plain template does."""
        self._thinking_off: dict[str, bool] = {}
        """The template's variables for an answer without reasoning."""

    async def tokenized(self, conversations: Iterable[Conversation]) -> AsyncIterator[Tokenized]:
        """Yields each conversation, in order. Raises :class:`InvalidData` with the place of one that the template refuses."""
        calls = await self._templates.call_format(self._chat.chat_template, self._named)
        targets = Targets(self._chat, calls)
        self._thinking_off = await self._switch_off()
        for batch in self._batches(conversations, targets):
            fitting = [
                one for one in batch if one.answers and one.length <= self._limit and self._shows_tools(one, targets)
            ]
            escaped = [
                self._chat.escaped(with_template_ids(one.messages[: one.answers[-1] + 1], calls)) for one in fitting
            ]
            # The last answers come first, because the work for the earlier ones grows with the square of the length.
            lasts = await self._examples(list(map(_Turn, fitting, escaped)), targets)
            earlier = [
                _Turn(one, messages[: index + 1])
                for one, messages in zip(fitting, escaped, strict=True)
                for index in one.answers[:-1]
                if one.length <= self._limit
            ]
            for turn, example in (*await self._examples(earlier, targets), *lasts):
                _append(turn.owner.examples, example)
            for one in batch:
                if one.length > self._limit or one.refused:
                    one.examples.clear()
                yield one

    async def _switch_off(self) -> dict[str, bool]:
        """The variables that turn thinking off, as the chat page does. A template whose switch only appends empty reasoning to its
        default prompt gets none: Qwen3's answers begin with that block, so one example teaches both forms."""
        template, off = self._chat.chat_template, {"enable_thinking": False}
        if not has_thinking_switch(template):
            return {}
        asked = {**self._named, "messages": [{"role": "user", "content": "a"}], "add_generation_prompt": True}
        default, switched = map(str, await self._templates.render_all(template, [asked, asked | off], self._unix_s))
        opens = (reasoning_markers(template, default) or ("",))[0] == ""
        return {} if switched.startswith(default) and not opens else off

    def _shows_tools(self, one: Tokenized, targets: Targets) -> bool:
        """Refuses a conversation with tools or calls that the template would silently leave out. Returns whether it is kept."""
        template = self._chat.chat_template
        if one.conversation.uses_tools and not (reads_tools(template) and shows_calls(template, targets.calls)):
            reason = "found tools, but the model's chat template has none. Choose a model with tools, import this one with such a chat_template.jinja, or remove such examples"
            self._refuse(_Turn(one, ()), reason)
        return not one.refused

    def _batches(self, conversations: Iterable[Conversation], targets: Targets) -> Iterator[list[Tokenized]]:
        token_characters = max(self._chat.tokenizer.longest, TOKEN_CHARACTERS_LEAST)
        batch: list[Tokenized] = []
        size = 0
        for conversation in conversations:
            messages = joined_system_messages(list(map(targets.with_reasoning_field, conversation.messages)))
            masked = {n for n, one in enumerate(messages) if one.pop(MASKED, False)}
            # A first message has no prompt, so it is only context.
            given = [
                n
                for n, one in enumerate(messages)
                if n and one["role"] == "assistant" and (one["content"].strip() or "tool_calls" in one)
            ]
            answers = [n for n in given if n not in masked]
            remarks = [NO_LOSS] * (len(given) - len(answers)) if given else [NO_ANSWER]
            characters = [len(one["content"]) + len(str(one.get("tool_calls", ""))) for one in messages]
            characters[:1] = [sum(characters[:1]) + sum(len(str(tool)) for tool in conversation.tools)]
            thoughts = [len(one.get(REASONING_KEYS[0], "")) for one in messages]
            ends = list(accumulate(characters))
            lengths = (ends[n] + thoughts[n] if targets.reasons else ends[n] for n in answers)
            least = max(lengths, default=0) // token_characters
            batch.append(
                Tokenized(conversation=conversation, messages=messages, answers=answers, remarks=remarks, length=least)
            )
            rendered = sum(characters) + 2 * sum(thoughts) + len(self._chat.chat_template) + _OVERHEAD_CHARACTERS
            size += rendered * max(1, len(answers))
            if size >= BATCH_CHARACTERS:
                yield batch
                batch, size = [], 0
        yield batch

    async def _examples(self, turns: Sequence[_Turn], targets: Targets) -> list[tuple[_Turn, Example]]:
        """Makes an example of each answer alone, and records its length in its conversation."""
        tokenizer, begins = self._chat.tokenizer, self._chat.adds_prefix
        texts = await self._texts(turns, targets)
        # The tokenizer's prefix would also bring its suffix, so an answer is tokenized after a prompt without them.
        bare = tokenizer.encode_prompts([prompt for prompt, _ in texts], begins=False)
        prompts = tokenizer.encode_prompts([prompt for prompt, _ in texts], begins=True) if begins else bare
        wholes = tokenizer.encode_prompts([prompt + answer.rstrip() for prompt, answer in texts], begins=False)
        examples = []
        for turn, (_, text), prompt, before, whole in zip(turns, texts, prompts, bare, wholes, strict=True):
            if text and not prompt:
                self._refuse(turn, "the prompt is empty, expected a question")
            if turn.owner.refused or not text:
                continue
            # Tokenized together, the end of the prompt and the beginning of the answer may merge, which they cannot in serving.
            apart = whole[: len(before)] == before
            answer = whole[len(before) :] if apart else tokenizer.encode_continuation(text.rstrip())
            end = min((answer.index(token) for token in self._chat.ends if token in answer), default=None)
            answer = [*answer, self._end] if end is None else answer[: end + 1]
            example = Example(tokens=(*prompt, *answer), mask=(False,) * len(prompt) + (True,) * len(answer))
            turn.owner.length = max(turn.owner.length, example.length)
            examples.append((turn, example))
        return examples

    async def _texts(self, turns: Sequence[_Turn], targets: Targets) -> list[tuple[str, str]]:
        """Returns the prompt of each answer, and its target; '' = it has none."""
        rendered = await self._rendered(turns, targets)
        # Some templates write the system message only if the last message is the user's. They add the same to the last question alone.
        others = [n for n, pair in enumerate(rendered) if _added(*pair) is None and len(turns[n].messages) > 2]
        shortened = await self._rendered([_Turn(turns[n].owner, turns[n].messages[-2:]) for n in others], targets)
        alone = dict(zip(others, shortened, strict=True))
        texts = []
        for number, (turn, (prompt, whole)) in enumerate(zip(turns, rendered, strict=True)):
            conversation, added, target = turn.owner.conversation, _added(*alone.get(number, (prompt, whole))), ""
            if isinstance(prompt, UsageError) or isinstance(whole, UsageError):
                self._refuse(turn, _refusal(conversation, prompt if isinstance(prompt, UsageError) else whole))
            elif added is not None and not added.strip():
                self._refuse(turn, "the model's chat template does not write this answer")
            else:
                offered = {tool["function"]["name"]: tool["function"]["parameters"] for tool in conversation.tools}
                target, remarks = targets.target(turn.messages[-1], offered, prompt, added or "", whole)
                turn.owner.remarks += remarks
            texts.append((prompt if isinstance(prompt, str) else "", target))
        return texts

    async def _rendered(self, turns: Sequence[_Turn], targets: Targets) -> list[tuple[_Rendering, _Rendering]]:
        """Renders the messages of each turn without and with its answer."""
        inputs = []
        for turn in turns:
            variables = {**self._named, "tools": self._chat.escaped(turn.owner.conversation.tools) or None}
            thinks = targets.reasons and REASONING_KEYS[0] in turn.messages[-1]
            variables |= {"enable_thinking": True} if thinks else self._thinking_off
            inputs.append(variables | {"messages": turn.messages[:-1], "add_generation_prompt": True})
            inputs.append(variables | {"messages": turn.messages, "add_generation_prompt": False})
        template = self._chat.chat_template
        inputs = [template_inputs(template, targets.calls, variables) for variables in inputs]
        texts = await self._templates.render_all(template, inputs, self._unix_s)
        return list(zip(texts[::2], texts[1::2], strict=True))

    def _refuse(self, turn: _Turn, reason: str) -> None:
        if self._strict:
            raise InvalidData(f"{turn.owner.conversation.where}: {reason}")
        turn.owner.refused = True


def _added(prompt: _Rendering, whole: _Rendering) -> str | None:
    """The text that a template adds to its ``prompt`` for an answer; ``None`` = its rendering with the answer begins otherwise."""
    continues = isinstance(prompt, str) and isinstance(whole, str) and whole.startswith(prompt)
    return str(whole)[len(str(prompt)) :] if continues else None


def _append(examples: list[Example], new: Example) -> None:
    """Adds the example of a conversation's next answer, in place of the last one if its prompt begins with that."""
    shared = len(examples[-1].tokens) if examples else 0
    if examples and new.tokens[:shared] == examples[-1].tokens and not new.mask[shared - 1]:
        new = Example(tokens=new.tokens, mask=examples.pop().mask + new.mask[shared:])
    examples.append(new)


def _refusal(conversation: Conversation, error: _Rendering) -> str:
    system = "system" in str(error).lower() and any(one["role"] == "system" for one in conversation.messages)
    remedy = "Move the system message's text into the first question" if system else "Correct or remove the record"
    return f"the model's chat template refuses this conversation, as it would in a chat: {str(error)!r}. {remedy}"
