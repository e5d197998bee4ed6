"""Finds invisible characters in hand-written files, such as no-break spaces, which make parsers report misleading errors."""

from __future__ import annotations

import re
import unicodedata
from dataclasses import dataclass

_SPACES = ("Zs", "Zl", "Zp")
_FORMAT = "Cf"
"""Unicode's category of characters without width."""
_TOKENS = re.compile(r"""(?P<comment>(?<![^ \t])#.*)|(?<!\w)(?:"(?:[^"\\]|\\.){0,999}+"|'[^']{0,999}+')|[^\x00-\x7f]""")
"""Matches a comment, a quoted string or a non-ASCII character in a line of YAML or TOML."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Invisible:
    """Location of an invisible character, such as a no-break space, in a YAML or TOML file: the first of its line. Both count from 1."""

    line: int
    column: int
    problem: str
    """Message that names the character and says how to fix it."""

    def message(self, file: object) -> str:
        return f"{file}, line {self.line}, column {self.column}: {self.problem}"


def name_at(text: str, position: int) -> str:
    """The name of an invisible character for a message; '' if the text has another character there, or none."""
    character = text[position : position + 1]
    if character.isascii() or unicodedata.category(character) not in (*_SPACES, _FORMAT):
        return ""
    return f"the invisible character U+{ord(character):04X} ({unicodedata.name(character, 'unnamed').lower()})"


def cleaned(text: str, *, in_strings: bool = False) -> tuple[str, list[Invisible]]:
    """Returns YAML or TOML without invisible characters, and where they were. Skips comments, and quoted strings unless ``in_strings``."""
    by_line: dict[int, Invisible] = {}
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
                    by_line.setdefault(index, Invisible(line=index + 1, column=position + 1, problem=problem))
                    characters[position] = " " if is_space else ""
        lines[index] = "".join(characters)
    return "\n".join(lines), list(by_line.values())
