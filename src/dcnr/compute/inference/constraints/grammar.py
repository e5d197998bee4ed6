"""Builds the Lark grammar of a completion with reasoning, structured content or tool calls, as :class:`OutputParser` reads them."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping

from dcnr.compute.inference.chat.output import OutputFormat
from dcnr.compute.inference.chat.tools import ARGUMENTS, CALL_ID, SHORT_ID, CallFormat
from dcnr.compute.inference.constraints.notations import ANY, ArgumentRules
from dcnr.compute.inference.constraints.schemas import Schema, closed, json_rule, moved


def grammar_of(output: OutputFormat, special: Mapping[int, str]) -> str:
    """Returns the grammar for an output with a schema or with tools. ``special``: the tokenizer's special tokens by id."""
    builder = _Builder({name: token for token, name in special.items() if name in output.markers})
    answers = []
    if output.schema is not None and not output.call_required:
        builder.rules["content"] = json_rule(closed(output.schema))
        answers.append("SPACE? content")
    if output.calls is not None:
        builder.add_calls(output, output.calls)
        if output.schema is not None or output.call_required:
            answers.append(f"SPACE? {builder.literal(output.calls.begin)} calls")
        else:
            answers += builder.text_or_calls(output.calls.begin, output.reasoning[0] if output.reasoning else "")
    builder.rules["answer"] = " | ".join(answers)
    reasoning = builder.reasoning(*output.reasoning) if output.reasoning else ""
    rules = {"start": f"{reasoning} answer", "SPACE": r"/[ \n]{1,2}/", **builder.rules}
    return "\n".join(f"{name}: {body}" for name, body in rules.items())


class _Builder:
    """Collects Lark rules. A marker that is a special token is matched by its id, and any other as text."""

    def __init__(self, special: Mapping[str, int]) -> None:
        self._special = special
        self.rules: dict[str, str] = {}

    def literal(self, text: str) -> str:
        parts = re.split(f"({'|'.join(map(re.escape, self._special))})", text) if self._special else [text]
        return " ".join(
            f"<[{self._special[part]}]>" if part in self._special else json.dumps(part) for part in parts if part
        )

    def _until(self, name: str, text: str, marker: str) -> str:
        """Adds the rule ``name``: a match of the regular expression ``text``, up to and including the first ``marker``."""
        if marker in self._special:
            # The parser would also take the marker's characters for the marker.
            self.rules[name.upper()] = f"({text}) & ~({ANY} {json.dumps(marker)} {ANY})"
            self.rules[name] = f"{name.upper()}? {self.literal(marker)}"
        else:
            self.rules[f"{name}[lazy]"] = f"({text}) {json.dumps(marker)}"
        return name

    def reasoning(self, begin: str, end: str) -> str:
        if not begin:
            return self._until("reasoning", ANY, end)
        if begin.startswith(tuple(self._special)):
            return f"({self.literal(begin)} {self._until('reasoning', ANY, end)})?"
        return self._until("reasoning", f"SPACE? {json.dumps(begin)} {ANY}", end) + "?"

    def text_or_calls(self, begin: str, reasoning_begin: str) -> list[str]:
        """The alternatives of an answer that is free text until the model begins a call."""
        excluded = [f"{ANY} {json.dumps(begin)} {ANY}" if begin in self._special else ""]
        excluded += [rf"/\s*/ {json.dumps(text)} {ANY}" for text in (reasoning_begin, "" if begin else "{") if text]
        self.rules["TEXT"] = " & ".join([ANY, *(f"~({text})" for text in excluded if text)])
        return ["TEXT?", f"{self._until('before_calls', 'TEXT', begin) if begin else 'SPACE?'} calls"]

    def add_calls(self, output: OutputFormat, calls: CallFormat) -> None:
        """Adds the rule ``calls``: all that follows the format's ``begin``."""
        for number, (name, schema) in enumerate(output.tools.items()):
            self.rules[f"tool_{number}"] = self._call(name, schema, calls)
        self.rules["call"] = " | ".join(f"tool_{number}" for number in range(len(output.tools)))
        more = f"({self.literal(calls.separator)} call)*" if calls.separator and output.parallel_calls else ""
        space = "SPACE?" if calls.begin else ""
        self.rules["calls"] = f"{space} {self.literal(calls.opening)} call {more} {self.literal(calls.closing)}"

    def _call(self, name: str, schema: Schema, calls: CallFormat) -> str:
        if calls.arguments_key:
            return json_rule(_call_schema(name, schema, calls))
        if calls.notation == "json":
            rule = f"arguments_{len(self.rules)}"
            self.rules[rule] = json_rule(schema)
            return (
                f"{self.literal(name)} ({self.literal(CALL_ID)} /{SHORT_ID.pattern}/)? {self.literal(ARGUMENTS)} {rule}"
            )
        rules = ArgumentRules(self.rules, self.literal, schema)
        return f"{self.literal(name.join(calls.around_name))} {rules.tags() if calls.notation == 'tags' else rules.gemma()}"


def _call_schema(name: str, arguments: Schema, calls: CallFormat) -> Schema:
    properties = {"name": {"const": name}, calls.arguments_key: moved(arguments, f"#/properties/{calls.arguments_key}")}
    required = list(properties)
    if calls.short_ids:
        properties["id"] = {"type": "string", "pattern": f"^{SHORT_ID.pattern}$"}
    return {"type": "object", "properties": properties, "required": required, "additionalProperties": False}
