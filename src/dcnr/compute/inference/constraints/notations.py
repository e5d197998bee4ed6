"""Compiles a tool's schema to Lark rules for arguments that are not JSON, as :mod:`~dcnr.compute.inference.chat.arguments` reads them.

Structure, constants and the maximum lengths of strings are enforced in the model's own notation. Any other subschema, such as one with a
``pattern``, is left to llguidance, and so the model has to write its value as JSON.
"""

from __future__ import annotations

import json
from collections.abc import Callable

from dcnr.base.limits import LIMITS
from dcnr.compute.inference.chat import arguments
from dcnr.compute.inference.chat.arguments import (
    FUNCTION_END,
    GEMMA_KEY,
    PARAMETER_END,
    QUOTE,
    TAG_KEY,
    alternatives,
    is_plain,
)
from dcnr.compute.inference.constraints.schemas import Schema, json_rule, moved

ANY = "/(?s:.*)/"
_ANY_VALUE: Schema = {"type": ["string", "number", "boolean", "null", "array", "object"]}
_TAG_END = f"\n{PARAMETER_END}\n"


class ArgumentRules:
    """Adds the rules for one tool's arguments to ``rules``. ``literal`` gives the expression for a text with markers."""

    def __init__(self, rules: dict[str, str], literal: Callable[[str], str], schema: Schema) -> None:
        self._rules, self._literal, self._root = rules, literal, schema
        self._names: dict[str, str] = {}
        """The rule of each subschema in Gemma's notation, by its JSON text."""
        self._pending: list[tuple[str, object]] = []
        """Rules that are named but not yet written. References may be cyclic, or too deep for recursion."""
        self._size = sum(map(len, rules.values()))

    def tags(self) -> str:
        """The expression for the parameters of a function, and its end tag."""
        [schema] = alternatives(self._root, self._root) or [self._root]
        if not (is_plain(schema, "object") and all(map(TAG_KEY.fullmatch, _listed(schema)))):
            return f'{self._json(schema)} "\\n{FUNCTION_END}"'
        return self._members(schema, "", lambda key: f"<parameter={key}>\n", self._parameter) + f' "{FUNCTION_END}"'

    def gemma(self) -> str:
        """The expression for the arguments with their braces."""
        start = self._value(self._root)
        while self._pending:
            name, schema = self._pending.pop()
            self._rules[name] = self._either(schema if schema not in (True, {}) else _ANY_VALUE, self._gemma_choice)
        return start

    def _add(self, body: str, prefix: str = "part") -> str:
        self._size += len(body)
        name = f"{prefix}_{len(self._rules)}"
        self._rules[name] = body
        return name

    def _either(self, schema: object, expression: Callable[[Schema], str]) -> str:
        if self._size > LIMITS.grammar_bytes:  # References can multiply the size.
            return "too_large"  # An undefined rule, for which the grammar is refused.
        choices = alternatives(schema, self._root)
        return self._add(" | ".join(map(expression, choices)) or self._json({"enum": []}))

    def _json(self, schema: Schema) -> str:
        if '"$ref"' in json.dumps(schema) and self._size <= LIMITS.grammar_bytes:
            schema = moved(schema, "#/$defs/root") | {"$defs": {"root": moved(self._root, "#/$defs/root")}}
        return self._add(json_rule(schema))

    def _text_until(self, schema: Schema, begin: str, space: str, end: str) -> str:
        """Adds a rule for ``begin``, a string of a plain schema, an optional ``space``, and the first ``end``. It is a lazy lexeme, because
        excluding ``end`` from a text with a ``maxLength`` exceeds the limits of llguidance."""
        gap = f"{json.dumps(space)}?" if space else ""
        text = f"{_text(schema)} {gap} {json.dumps(end)}"
        if schema.get("minLength"):  # In a plain schema, it is at most 1.
            text = f"({text}) & ~({gap} {json.dumps(end)} {ANY})"
        name = f"part_{len(self._rules)}"
        self._rules[f"{name}[lazy]"] = f"{self._literal(begin)} ({text})"
        return name

    def _parameter(self, schema: object) -> str:
        def text(choice: Schema) -> str:
            if isinstance(choice.get("const"), str):
                return json.dumps(choice["const"] + _TAG_END)
            if "const" in choice:
                return " | ".join(json.dumps(word + _TAG_END) for word in ("null", "None"))
            return self._text_until(choice, "", "\n", PARAMETER_END) + ' "\\n"'

        def value(choice: Schema) -> str:
            python = f" | {json.dumps(str(choice['const']))}" if _is_word(choice) else ""
            return f"({self._json(choice)}{python}) {json.dumps(_TAG_END)}"

        is_text = self._size <= LIMITS.grammar_bytes and arguments.is_text(alternatives(schema, self._root))
        return self._either(schema, text if is_text else value)

    def _value(self, schema: object) -> str:
        if (key := json.dumps(schema)) not in self._names:
            self._names[key] = self._add("")
            self._pending.append((self._names[key], schema))
        return self._names[key]

    def _gemma_choice(self, schema: Schema) -> str:
        if not schema:
            return self._value(True)
        if schema.keys() == {"type", "const"}:
            constant = self._literal(arguments.written_gemma(schema["const"]))
            return f'{constant} | "None"' if schema["const"] is None else constant
        if is_plain(schema, "string"):
            if (quote := self._literal(QUOTE)) == json.dumps(QUOTE):  # It is no special token.
                return self._text_until(schema, QUOTE, "", QUOTE)
            text = self._add(f"{_text(schema)} & ~({ANY} {json.dumps(QUOTE)} {ANY})", "PART")
            return f"{quote} {_optional_if(not schema.get('minLength'), text)} {quote}"
        if is_plain(schema, "array") and (most := schema.get("maxItems")) != 0:
            item, least = self._value(schema.get("items", True)), schema.get("minItems", 0)
            more = "" if most == 1 else f'("," {item}){{{max(least - 1, 0)},{most - 1 if most else ""}}}'
            items = _optional_if(not least, f"({item} {more})")
            return f'"[" {items} "]"'
        if is_plain(schema, "object"):
            members = self._members(schema, '","', lambda key: arguments.gemma_key(key) + ":", self._value)
            return f'"{{" {members} "}}"'
        return self._json(schema)

    def _members(
        self, schema: Schema, comma: str, opening: Callable[[str], str], value: Callable[[object], str]
    ) -> str:
        """The expression for the members of an object: its listed ones in order, and then any others. Only Gemma's have a ``comma``."""
        listed, required, others = _listed(schema), schema.get("required", []), schema.get("additionalProperties", True)
        rest = ""  # The rule for one or more of the members that follow.
        optional = True  # Whether all of those may be missing.
        if others is not False:
            pattern = f"/{GEMMA_KEY.pattern}:/" if comma else f"/<parameter={TAG_KEY.pattern}>\\n/"
            key = self._add(" & ".join([pattern, *(f"~{json.dumps(opening(key))}" for key in listed)]), "PART")
            member = f"{key} {value(others)}"
            rest = self._add(f"{member} ({comma} {member})*")
        for key in reversed(sorted(listed, key=str.lower) if comma else listed):
            if listed[key] is not False or key in required:
                more = _optional_if(optional, f"({comma} {rest})") if rest else ""
                skipped = f" | {rest}" if rest and key not in required else ""
                rest = self._add(f"{json.dumps(opening(key))} {value(listed[key])} {more}{skipped}")
                optional = optional and key not in required
        return _optional_if(optional, rest) if rest else ""


def _optional_if(optional: bool, expression: str) -> str:
    return f"{expression}?" if optional else expression


def _listed(schema: Schema) -> dict[str, object]:
    """The schemas of the members that an object names, also of those that are only required."""
    listed, others = schema.get("properties", {}), schema.get("additionalProperties", True)
    return {key: listed.get(key, others) for key in (*listed, *map(str, schema.get("required", ())))}


def _text(schema: Schema) -> str:
    return f"/(?s:.{{{schema.get('minLength', 0)},{schema.get('maxLength', '')}}})/"


def _is_word(schema: Schema) -> bool:
    return schema.keys() == {"type", "const"} and schema["type"] in ("boolean", "null")
