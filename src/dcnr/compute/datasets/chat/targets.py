"""Decides the text that a model learns to write for an answer: one that the parser of serving turns back into that answer.

That is the chat template's own rendering if possible. Many templates only render an answer as history: they drop its reasoning or the
text beside its calls, or never close the reasoning that their prompt opens. Then the target is written as the parser reads it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any

from dcnr.compute.datasets.chat.chat_format import ChatFormat
from dcnr.compute.inference.chat.output import (
    REASONING_KEYS,
    REASONING_MARKERS,
    OutputFormat,
    OutputParser,
    reasoning_markers,
)
from dcnr.compute.inference.chat.tools import CallFormat

Message = Mapping[str, Any]

NO_REASONING = (
    "reasoning left out",
    "The model's chat template has no markers of reasoning, so only the answers are trained",
)
NO_TEXT = "calls without text", "This model's calls are whole responses, so the text beside them is not trained"
UNPARSED = "unsupported calls", "They are trained in the format of the chat template, which the gateway cannot parse"
UNSERVABLE = (
    "not trainable",
    "These answers are left out, because serving would not return them: they call a tool that is not offered or more tools than the "
    "model can, the chat template cannot write their calls, or their text has a marker of reasoning or of calls",
)
Remark = tuple[str, str]
"""A heading of the summary of a dataset, and the explanation that follows the places."""


class Targets:
    """Makes the training targets of one model. ``calls``: its call format."""

    def __init__(self, chat: ChatFormat, calls: CallFormat | None) -> None:
        self._chat, self.calls = chat, calls
        self.reasons = reasoning_markers(chat.chat_template, "") is not None
        """Whether the model can write reasoning."""
        added = chat.tokenizer.added
        self._end = _any_of([added[token] for token in chat.ends if token in added])
        self._special = _any_of(list(chat.tokenizer.special.values()))

    def with_reasoning_field(self, message: Message) -> Message:
        """Moves the reasoning with which an answer's content begins into its own field. Its first marker may be missing, because the
        prompt of the model that wrote it ended with that."""
        content = message["content"]
        if not self.reasons or message["role"] != "assistant":
            return message
        for begin, end in REASONING_MARKERS:
            opened = begin not in content and f"{end}\n" in content
            if opened or content.lstrip().startswith(begin):
                parsed = OutputParser(OutputFormat(reasoning=("" if opened else begin, end))).push(content, last=True)
                reasoning = dict.fromkeys(REASONING_KEYS, parsed.reasoning) if parsed.reasoning else {}
                return {**reasoning, **message, "content": parsed.content}
        return message

    def target(
        self, answer: Message, offered: Mapping[str, dict[str, Any]], prompt: str, rendered: str, whole: str
    ) -> tuple[str, list[Remark]]:
        """Returns the text after ``prompt`` for an escaped answer, '' if there is none, and how it differs from the answer.

        ``offered``: the schemas of the tools, by name. ``rendered``: what the template adds to the prompt; '' = it does not continue the prompt.
        ``whole``: its rendering of the conversation with the answer.
        """
        functions = [call["function"] for call in answer.get("tool_calls", ())]
        output = OutputFormat(
            reasoning=reasoning_markers(self._chat.chat_template, prompt),
            calls=self.calls if functions else None,
            tools=offered or {one["name"]: {} for one in functions},
        )
        reasoning, content, remarks = answer.get(REASONING_KEYS[0], "").strip(), answer["content"], []
        if reasoning and not output.reasoning:
            reasoning, remarks = "", [NO_REASONING]
        if functions and not output.calls:
            if output.reasoning and not rendered:  # The template writes finished reasoning unlike its prompt.
                closed_before = prompt.count(output.reasoning[1])
                after = "".join(whole.split(output.reasoning[1], closed_before + 1)[closed_before + 1 :])
                rendered = _written(output, prompt, reasoning, after.lstrip(), ())
            thought, said, _ = self._served(rendered, output)
            if not said or (reasoning and not thought):
                return "", [UNSERVABLE]
            return rendered, [*remarks, UNPARSED]
        if output.calls and not output.calls.begin and content.strip():
            content, remarks = "", [*remarks, NO_TEXT]
        unescaped = self._chat.tokenizer.unescape
        calls = json.loads(
            unescaped(json.dumps([[one["name"], one["arguments"]] for one in functions], ensure_ascii=False))
        )
        expected = unescaped(reasoning), unescaped(content).strip(), calls
        if self._served(rendered, output) == expected:
            return rendered, remarks
        ends = self._end.findall(whole)
        written = _written(output, prompt, reasoning, content.strip(), functions) + "".join(ends[-1:])
        return (written, remarks) if self._served(written, output) == expected else ("", [UNSERVABLE])

    def _served(self, text: str, output: OutputFormat) -> tuple[str, str, list[list[Any]]]:
        """The reasoning, the content and the calls that serving returns if the model writes this text."""
        markers = output.markers
        text = self._special.sub(lambda found: found[0] if found[0] in markers else "", self._end.split(text, 1)[0])
        parsed = OutputParser(output).push(self._chat.tokenizer.unescape(text), last=True)
        calls = [[call.name, json.loads(call.arguments)] for call in parsed.calls]
        return parsed.reasoning.strip(), parsed.content.strip(), calls


def _written(output: OutputFormat, prompt: str, reasoning: str, content: str, functions: Sequence[Message]) -> str:
    """Writes an answer with the line breaks of the models that use these markers. Reasoning that the prompt opens is always closed."""
    text = ""
    if output.reasoning and (reasoning or not output.reasoning[0]):
        begin, end = output.reasoning
        space, after = next(spaces for markers, spaces in REASONING_MARKERS.items() if end in markers)
        opening = "" if not begin and prompt.endswith(space) else begin + space
        text = f"{opening}{reasoning}{space}{end}{after}"
    if output.calls is None:
        return text + content
    if content:
        text += content + output.calls.space
    return text + output.calls.written(functions)


def _any_of(names: Sequence[str]) -> re.Pattern[str]:
    """A pattern that matches the longest of the names, and nothing if there is none."""
    return re.compile("|".join(map(re.escape, sorted(names, key=len, reverse=True))) or "(?!)")
