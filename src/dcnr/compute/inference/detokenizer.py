"""Turns the tokens of a completion into text while they arrive, and ends it at stop strings."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

_PLACEHOLDERS = range(0xD800, 0xE000)
"""The surrogates, which no decoded text has. While stop strings are searched, they stand for the skipped tokens that those name."""


class TextStream(Protocol):
    """Decodes token by token; returns a character as soon as its last byte has arrived."""

    def push(self, token: int) -> str: ...

    def finish(self) -> str:
        """Ends the stream. Returns U+FFFD if the last character is incomplete, else ''."""
        ...


class Tokenizer(Protocol):
    """The part of :class:`dcnr.compute.datasets.text.Tokenizer` that generation needs; that class describes the members."""

    vocab: int
    added: Mapping[int, str]
    special: Mapping[int, str]
    separator: int | None
    prefix: tuple[int, ...]

    async def tokenize(self, text: str, *, begins: bool) -> tuple[int, ...]: ...

    def escape(self, text: str) -> str: ...

    def stream(self, begins: bool = False) -> TextStream: ...


def begins_text(tokenizer: Tokenizer, prompt: Sequence[int]) -> bool:
    """Whether the completion of ``prompt`` begins a text, because the prompt has only special tokens."""
    return all(token in tokenizer.special for token in prompt)


def decoded(tokenizer: Tokenizer, tokens: Sequence[int]) -> str:
    """The text of tokens from the middle of a text, with the names of special tokens."""
    stream = tokenizer.stream()
    return "".join(map(stream.push, tokens)) + stream.finish()


def named_special(tokenizer: Tokenizer, texts: Sequence[str]) -> dict[int, str]:
    """The special tokens whose names occur in ``texts``, by id."""
    joined = "\0".join(texts)
    return {token: name for token, name in tokenizer.special.items() if name in joined}


class StopStrings:
    """Finds the first stop string, and holds back what may be the beginning of one. ``include``: the string stays in the text."""

    def __init__(self, texts: Sequence[str], include: bool = False) -> None:
        self._texts, self._include = texts, include
        self.held = ""

    def push(self, text: str, active: bool = True) -> tuple[str, bool]:
        """Adds a token's text. Returns the text that is now certain, and whether a stop string ends it, which needs ``active``."""
        before, text = len(self.held), self.held + text
        starts = ((text.find(stop, max(0, before - len(stop) + 1)), len(stop)) for stop in self._texts)
        ends = [start + length if self._include else start for start, length in starts if start >= 0]
        if ends and active:
            self.held = ""
            return text[: min(ends)], True
        partial = max((partial_match(stop, text) for stop in self._texts), default=0)
        self.held = text[len(text) - partial :]
        return text[: len(text) - partial], False


def partial_match(stop: str, text: str) -> int:
    """Length of the longest prefix of ``stop`` with which ``text`` ends."""
    longest = min(len(stop) - 1, len(text))
    return next((length for length in range(longest, 0, -1) if text.endswith(stop[:length])), 0)


class Detokenizer:
    """Incremental detokenizer for one completion. Its text does not depend on how the tokens are grouped into chunks."""

    def __init__(
        self,
        tokenizer: Tokenizer,
        stop_tokens: Collection[int],
        *,
        begins: bool,
        stop: Sequence[str] = (),
        min_tokens: int = 0,
        include_stop: bool = False,
        skip_special: bool = True,
        markers: Collection[str] = (),
    ) -> None:
        """``begins``: the completion begins a text, where SentencePiece tokenizers drop a space. ``stop``: stop strings, which count
        after ``min_tokens``, and also match skipped special tokens that they name. ``include_stop``: the stop string or token stays in
        the text. ``markers``: special tokens that are not skipped."""
        special = (token for token, name in tokenizer.special.items() if skip_special and name not in markers)
        self._skipped = {*(() if include_stop else stop_tokens), *special}
        named = {token: name for token, name in named_special(tokenizer, stop).items() if token in self._skipped}
        self._placeholders = dict(zip(named, map(chr, _PLACEHOLDERS), strict=False))
        self._names = {ord(placeholder): named[token] for token, placeholder in self._placeholders.items()}
        self._hidden, self._include_stop = dict.fromkeys(self._names), include_stop
        with_placeholders = list(stop)
        for code, name in sorted(self._names.items(), key=lambda item: -len(item[1])):
            with_placeholders = [text.replace(name, chr(code)) for text in with_placeholders]
        self._stream, self._stops = tokenizer.stream(begins), StopStrings([*{*stop, *with_placeholders}], include_stop)
        self._tokens_left = min_tokens
        self.decoded = 0
        """Number of the completion's characters decoded so far, including those held back because they may begin a stop string."""
        self.stopped = False
        """Whether a stop string has ended the text."""

    def push(self, token: int) -> str:
        """Decodes the completion's next token. Returns the new text that cannot be part of a stop string any more."""
        self._tokens_left -= 1
        if token in self._placeholders:
            return self._certain("", self._placeholders[token])
        return "" if token in self._skipped else self._certain(self._stream.push(token))

    def finish(self) -> str:
        """Ends the completion, and returns the text that was held back as a possible stop string or an incomplete character."""
        return "" if self.stopped else self._certain(self._stream.finish()) + self._stops.held.translate(self._hidden)

    def _certain(self, text: str, placeholder: str = "") -> str:
        self.decoded += len(text)
        certain, self.stopped = self._stops.push(text + placeholder, active=self._tokens_left < 0)
        return certain.translate(self._names if self.stopped and self._include_stop else self._hidden)
