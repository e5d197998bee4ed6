"""Finds invisible characters in files that people write, such as no-break spaces that were copied from a web page.

Parsers take them for letters, and then report another problem, often in another line.
"""

from __future__ import annotations

import re
import unicodedata
from dataclasses import dataclass

_SPACES = ("Zs", "Zl", "Zp")
_FORMAT = "Cf"
"""Unicode's category of characters without width."""
_TOKENS = re.compile(r"""(?P<comment>(?<![^ \t])#.*)|(?<!\w)(?:"(?:[^"\\]|\\.){0,999}+"|'[^']{0,999}+')|[^\x00-\x7f]""")
"""In a line of YAML or TOML: a comment, a quoted string, or another character outside of ASCII."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Invisible:
    """The first invisible character of a line. ``line`` and ``column`` count from 1."""

    line: int
    column: int
    problem: str
    """What was found and what to do, for a message."""

    def message(self, file: object) -> str:
        return f"{file}, line {self.line}, column {self.column}: {self.problem}"


def name_at(text: str, position: int) -> str:
    """The name of an invisible character for a message; '' if the text has another character there, or none."""
    character = text[position : position + 1]
    if character.isascii() or unicodedata.category(character) not in (*_SPACES, _FORMAT):
        return ""
    return f"the invisible character U+{ord(character):04X} ({unicodedata.name(character, 'unnamed').lower()})"


def cleaned(text: str, *, in_strings: bool = False) -> tuple[str, list[Invisible]]:
    """YAML or TOML as its author sees it, and the places where that differs from ``text``.

    Comments are kept as they are, and so are quoted strings unless ``in_strings`` is set.
    """
    found: dict[int, Invisible] = {}
    lines = text.split("\n")
    for index, line in enumerate(lines):
        if line.isascii():
            continue
        characters = list(line)
        for token in _TOKENS.finditer(line):
            if token["comment"] or (len(token[0]) > 1 and not in_strings):
                continue
            for position in range(*token.span()):
                if name := name_at(line, position):
                    is_space = unicodedata.category(line[position]) in _SPACES
                    problem = f"found {name}: {'replace it by a normal space' if is_space else 'delete it'}"
                    found.setdefault(index, Invisible(line=index + 1, column=position + 1, problem=problem))
                    characters[position] = " " * is_space
        lines[index] = "".join(characters)
    return "\n".join(lines), list(found.values())
