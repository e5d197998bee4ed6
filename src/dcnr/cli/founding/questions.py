"""Asks the questions of ``dcnr init``, and parses their answers. All parsers raise :class:`~dcnr.errors.UsageError`."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from dcnr.base.sizes import UNITS, parse_size
from dcnr.cli.flags import spelled
from dcnr.cli.show.output import warn
from dcnr.errors import DCNRError, UsageError

NONE = "none"
_CORES_MOST = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class Interview:
    """Takes each answer from ``answers`` by the name of its option, or asks for it and adds it there. ``yes``: take the defaults."""

    answers: dict[str, str]
    yes: bool

    def answer[T](self, option: str, question: str, parse: Callable[[str], T], default: str = "") -> T:
        if self.yes and default:
            self.answers.setdefault(option, default)
        if option in self.answers:
            try:
                return parse(self.answers[option])
            except UsageError as error:
                raise UsageError(f"{spelled(option)}: {error}") from error
        if self.yes or not sys.stdin.isatty():
            advice = f", or --yes for {default}" if default else ""
            raise UsageError(f"{question} Nobody is asked here, so add {spelled(option)}{advice}")
        self.answers[option], value = prompt(question, parse, default)
        return value


def prompt[T](question: str, parse: Callable[[str], T], default: str) -> tuple[str, T]:
    """Asks on the terminal until ``parse`` accepts the answer. Returns its text and its value."""
    while True:
        sys.stderr.write(f"{question} [{default}] " if default else f"{question} ")
        sys.stderr.flush()
        if not (line := sys.stdin.readline()):
            raise KeyboardInterrupt
        text = line.strip() or default
        try:
            return text, parse(text)
        except DCNRError as error:
            warn(f"  {error}")


def parse_yes(text: str) -> bool:
    if text.lower() not in ("y", "yes", "n", "no"):
        raise UsageError(f"expected yes or no, found {text!r}")
    return text.lower().startswith("y")


def parse_place(text: str) -> str:
    if text.lower() not in ("lan", "internet"):
        raise UsageError(f"expected lan or internet, found {text!r}")
    return text.lower()


def parse_community_name(text: str) -> str:
    from dcnr.community.trust.charter import NAME_BYTES, NAME_CHARACTERS

    name = " ".join(text.split())
    if not name:
        raise UsageError("expected a name, such as Chess club")
    if not (name.isprintable() and len(name) <= NAME_CHARACTERS and len(name.encode()) <= NAME_BYTES):
        raise UsageError(
            f"expected 1 to {NAME_CHARACTERS} printable characters, with up to {NAME_BYTES} bytes in UTF-8"
        )
    return name


def parse_person_name(text: str) -> str:
    from dcnr.community.people.directory import Directory, key_sha256

    entry = Directory().add(text, key_sha256(""), 0.0)
    assert entry is not None
    return str(entry["name"])


def parse_documents(text: str) -> str:
    """Returns the absolute path of a folder or file, or :data:`NONE`. One that was dragged into a terminal has quotes or backslashes."""
    if text.lower() in ("", NONE):
        return NONE
    spellings = [text, text.strip('"')]
    with suppress(ValueError):
        spellings.append(" ".join(shlex.split(text)))
    for path in map(os.path.expanduser, spellings):
        if os.path.exists(path):
            return os.path.abspath(path)
    raise UsageError(f"expected a folder on this machine, or {NONE}; {text} does not exist")


def parse_memory(text: str) -> int:
    """Parses a machine's memory into bytes. A number without a unit means GiB."""
    count = parse_size(f"{text}G" if text[-1:].isdecimal() else text, "memory")
    if not UNITS["g"] <= count <= UNITS["t"]:
        raise UsageError(f"expected 1GiB to 1TiB, found {text!r}")
    return count


def parse_cores(text: str) -> int:
    if not (text.isdecimal() and 0 < int(text) <= _CORES_MOST):
        raise UsageError(f"expected a number from 1 to {_CORES_MOST}, found {text!r}")
    return int(text)
