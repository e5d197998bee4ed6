"""Reads the examples for a chat model from files, as a stream of conversations."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from dcnr.data.text.documents import Corpus
from dcnr.errors import InvalidData


@dataclass(frozen=True, slots=True)
class Conversation:
    """One example for a chat model."""

    messages: tuple[dict[str, str], ...]
    """Each has a ``role`` (system, user or assistant) and a ``content``, which may be empty."""
    where: str
    """The file and the line or row of the example, for messages."""


def read_conversations(
    paths: Sequence[Path],
    columns: Mapping[str, str],
    *,
    invalid_utf8: str = "refuse",
    notes: MutableMapping[str, str] | None = None,
) -> Iterator[Conversation]:
    """Yields the examples of files in order. Raises :class:`InvalidData` with the file and the line of a bad record.

    ``columns`` maps ``messages``, ``prompt`` or ``completion`` to the files' names for them. ``invalid_utf8``: refuse or replace.
    ``notes`` receives, by heading, what the user should know about how the files were read.
    """
    corpus = Corpus(paths, invalid_utf8=invalid_utf8)
    for path in paths:
        for line, record in corpus._json_lines(path, corpus._decoded(path)):
            where = f"{path}, line {line}"
            match record:
                case {"messages": list(messages)}:
                    yield Conversation(tuple(messages), where)
                case dict() if columns.get("prompt", "prompt") in record:
                    prompt = {"role": "user", "content": record[columns.get("prompt", "prompt")]}
                    answer = {"role": "assistant", "content": record.get(columns.get("completion", "completion"), "")}
                    yield Conversation((prompt, answer), where)
                case _:
                    raise InvalidData(f"{where}: expected messages, or a prompt and a completion")


def is_chat(paths: Sequence[Path], columns: Mapping[str, str]) -> bool:
    """Whether files hold examples for a chat model, not plain text or numbers. Only their beginning is read."""
    try:
        return any(islice(read_conversations(paths, columns), 1))
    except InvalidData:
        return False
