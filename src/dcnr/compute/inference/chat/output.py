"""Splits the text of a chat completion into reasoning, content and tool calls while it arrives."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from itertools import accumulate
from string import ascii_lowercase
from typing import Any, NamedTuple

from dcnr.compute.inference.chat.arguments import SCANNER, STRING, read_gemma, read_tags
from dcnr.compute.inference.chat.tools import ARGUMENTS, CALL_ID, NAME, CallFormat
from dcnr.compute.inference.detokenizer import partial_match

REASONING_MARKERS = {
    ("<think>", "</think>"): ("\n", "\n\n"),
    ("[THINK]", "[/THINK]"): ("", ""),
    ("<|channel>thought", "<channel|>"): ("\n", ""),
}
"""The markers around the reasoning of Qwen, Mistral and Gemma 4, with the whitespace that models write within them and after them."""
REASONING_KEYS = ("reasoning_content", "thinking")
"""The keys under which chat templates read a message's reasoning."""
_DEPTH_MOST = 1000
"""Deepest nesting of a call's arguments. Python would parse far more than the applications that get the call."""
_BEFORE_VALUE, _AFTER_VALUE = re.compile(r"\s*:\s*"), re.compile(r"\s*([,}])\s*")
_NAMED_CALL = re.compile(rf"({NAME.pattern})(?:{re.escape(CALL_ID)}\w+)?\s*{re.escape(ARGUMENTS)}\s*")


@dataclass(frozen=True, slots=True, kw_only=True)
class OutputFormat:
    """What a completion may consist of: reasoning, and then content or tool calls. The default is plain text."""

    reasoning: tuple[str, str] | None = None
    """The markers before and after reasoning. The first is '' if the prompt ends with it."""
    schema: dict[str, Any] | None = None
    """The JSON schema of the content; ``None`` = any text."""
    calls: CallFormat | None = None
    """``None`` = no tool may be called."""
    tools: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    """The JSON schema of each tool's arguments, by its name."""
    declared: Mapping[str, dict[str, Any]] = field(default_factory=dict)
    """The schemas that the model is shown for tools whose own are not enforced. They give the types of arguments in tags."""
    call_required: bool = False
    parallel_calls: bool = True

    @property
    def markers(self) -> frozenset[str]:
        """The markers that the parser must see even if they are special tokens."""
        reasoning = (marker.rstrip(ascii_lowercase) for marker in self.reasoning or ())  # A channel's name is text.
        return frozenset((*reasoning, *(self.calls.markers if self.calls else ()))) - {""}


def reasoning_markers(template: str, prompt_end: str) -> tuple[str, str] | None:
    """The :attr:`OutputFormat.reasoning` of the completion after a prompt that ends with ``prompt_end``."""
    for begin, end in REASONING_MARKERS:
        if (begin in template or end in template) and not prompt_end.rstrip().endswith(end):
            return "" if prompt_end.rstrip().endswith(begin) else begin, end
    return None


def has_thinking_switch(template: str) -> bool:
    """Whether a chat template turns reasoning on and off by the variable ``enable_thinking``."""
    return "enable_thinking" in template


class ToolCall(NamedTuple):
    name: str
    arguments: str
    """A JSON object, exactly as the model wrote it if that was JSON."""


class Parsed(NamedTuple):
    reasoning: str = ""
    content: str = ""
    calls: tuple[ToolCall, ...] = ()


class OutputParser:
    """Parses one completion. The result does not depend on how its text is divided. Tool calls are returned at the end, whole; text that
    only begins like a call, or that calls an unknown tool, is content."""

    def __init__(self, output: OutputFormat) -> None:
        self._output, self._held = output, ""
        self._state = "start" if output.reasoning else "answer"
        """``start`` → ``reasoning`` → ``answer`` (before its first character) → ``content`` → ``calls``."""
        self._strip = False
        """Whether whitespace at the beginning of the held text only follows a marker."""

    @property
    def reasoning(self) -> bool:
        """Whether the text so far ends within reasoning."""
        return self._state == "reasoning"

    @property
    def calling(self) -> bool:
        """Whether the text has begun like a tool call, so that the rest is held back."""
        return self._state == "calls"

    @property
    def after_call(self) -> bool:
        """Whether the text so far ends behind a complete call, and not within another."""
        if (calls := self._output.calls) and calls.notation != "json":
            return self.calling and calls.closing.strip() in self._held.rpartition(calls.begin)[2]
        outside = STRING.sub("", self._held).partition('"')[0]
        return self.calling and outside.count("{") == outside.count("}") > 0

    def push(self, text: str, *, last: bool = False) -> Parsed:
        """Adds text, and returns what has become certain. ``last``: the completion ends here."""
        self._held += text
        output, reasoning, content = self._output, "", ""
        if output.reasoning and self._state == "start":
            if self._begins(output.reasoning[0]):
                self._held = self._held.lstrip().removeprefix(output.reasoning[0])
                self._state, self._strip = "reasoning", True
            elif last or not self._may_begin(output.reasoning[0]):
                self._state = "answer"
        if output.reasoning and self._state == "reasoning":
            reasoning, found = self._take_until(output.reasoning[1], last)
            if found:
                self._held, self._state, self._strip = self._held.lstrip()[len(output.reasoning[1]) :], "answer", True
        if self._state == "answer":
            if output.calls and self._begins(output.calls.begin or "{"):
                self._state = "calls"
            elif last or not (output.calls and self._may_begin(output.calls.begin or "{")):
                self._state = "content"
        if self._state == "content":
            # A marker within structured content is part of a JSON string.
            marker = output.calls.begin if output.calls and output.schema is None else ""
            content, found = self._take_until(marker, last)
            if found:
                self._state = "calls"
        if self._state == "calls" and last:
            calls, rest = _read_calls(self._held.lstrip() if self._strip else self._held, output)
            return Parsed(reasoning, content + rest, calls)
        return Parsed(reasoning, content)

    def _begins(self, marker: str) -> bool:
        return self._held.lstrip().startswith(marker)

    def _may_begin(self, marker: str) -> bool:
        return marker.startswith(self._held.lstrip())

    def _take_until(self, marker: str, last: bool) -> tuple[str, bool]:
        """Removes and returns the held text before ``marker`` and the whitespace before that, and says whether the marker is there."""
        if self._strip:
            self._held = self._held.lstrip()
            self._strip = not self._held
        end = self._held.find(marker) if marker else -1
        if end >= 0:
            text = self._held[:end].rstrip()
        elif marker and not last:
            text = self._held[: len(self._held) - partial_match(marker, self._held)].rstrip()
        else:
            text = self._held
        self._held = self._held[len(text) :]
        return text, end >= 0


def _read_calls(text: str, output: OutputFormat) -> tuple[tuple[ToolCall, ...], str]:
    """Returns the calls at the beginning of a text, and the text after them."""
    assert output.calls is not None
    begin, closing = re.escape(output.calls.begin), re.escape(output.calls.closing.strip())
    between = re.compile("(?:" + "|".join(filter(None, (begin, closing, r"[\s\[\],;]"))) + ")*")
    calls, end = list[ToolCall](), 0
    while skipped := between.match(text, end):
        found = _read_call(text, skipped.end(), output)
        if found is None or found[0].name not in output.tools:
            break
        call, end = found
        calls.append(call)
    rest = re.sub(rf"^[\s\]]*(?:{closing})?\s*", "", text[end:]) if calls else text
    return tuple(calls if output.parallel_calls and output.calls.separator else calls[:1]), rest


def _read_call(text: str, at: int, output: OutputFormat) -> tuple[ToolCall, int] | None:
    """Returns the call at a position, and its end; ``None`` if there is none. Calls in JSON are read for any format."""
    calls = output.calls
    assert calls is not None
    default_arguments = "{}" if calls.begin else ""  # A call that a marker has announced may lack its arguments.
    head = re.compile(f"({NAME.pattern})".join(re.escape(text.strip()) for text in calls.around_name))
    try:
        if calls.notation != "json" and (named := head.match(text, at)):
            name, at = named[1], named.end()
            schema = output.declared.get(name) or output.tools.get(name, {})
            arguments, end = read_tags(text, at, schema) if calls.notation == "tags" else read_gemma(text, at)
        elif named := _NAMED_CALL.match(text, at):
            end = SCANNER.raw_decode(text, named.end())[1]
            name, arguments = named[1], text[named.end() : end]
        else:
            members, end = _members(text, at)
            name = json.loads(members["name"])
            arguments = members.get("arguments") or members.get("parameters") or default_arguments
    except (ValueError, KeyError, RecursionError):
        return None
    valid = isinstance(name, str) and NAME.fullmatch(name) and arguments.startswith("{")
    return (ToolCall(name, arguments), end) if valid and _depth(arguments) <= _DEPTH_MOST else None


def _depth(text: str) -> int:
    """Returns how deeply the arrays and objects of a JSON text are nested."""
    brackets = re.findall(r"[\[\]{}]", STRING.sub("", text))
    return max(accumulate(1 if bracket in "[{" else -1 for bracket in brackets), default=0)


def _members(text: str, at: int) -> tuple[dict[str, str], int]:
    """Returns the source text of each member of the JSON object at a position, and the object's end. Raises ``ValueError``."""
    value, end = SCANNER.raw_decode(text, at)
    if not isinstance(value, dict) or not value:
        raise ValueError("expected an object with members")
    members, at = {}, text.index('"', at)
    while True:
        key, at = SCANNER.raw_decode(text, at)
        before = _BEFORE_VALUE.match(text, at)
        assert before is not None
        after = _AFTER_VALUE.match(text, SCANNER.raw_decode(text, before.end())[1])
        assert after is not None
        members[key], at = text[before.end() : after.start()], after.end()
        if after[1] == "}":
            return members, end
