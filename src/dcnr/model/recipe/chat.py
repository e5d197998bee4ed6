"""A tokenized chat example with its loss mask, and the summary of a chat dataset that users are shown."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, islice

from dcnr.model.recipe.dataset import IGNORED_TARGET, VALIDATION_SPLIT, Manifest

HAS_PASSAGES = "has_passages"
"""Key that is true in a message with passages. Serving and training escape all added tokens of such a message."""
SETTING_DATE = "setting_date"
"""Key of a system message with a community's setting. Its value is the ISO date that the chat template reads as today."""
SETTING_TASK = "answer its members in the language of their question"
"""Words of every system message with a community's setting, by which an exported example is recognized after an upload."""
UNMARKED_INSTRUCTION = (
    "If I ask for a fact, answer in one sentence with the exact words of the passages above, "
    "followed by the passage's number in square brackets."
)
"""The instruction of version 0.4.0, whose exported examples lack :data:`HAS_PASSAGES` and are recognized by this text. It never changes."""


SHOWN_ANSWERS = 3
SHOWN_CHARACTERS = 400
"""Longest prompt or answer that a summary shows in full."""
HELD_OUT_LEAST, HELD_OUT_MOST = 3, 500
"""Bounds of the default validation split, in examples: enough to show some answers, and few enough to evaluate often."""
HELD_OUT_FROM = 20
"""Number of examples from which ``HELD_OUT_LEAST`` applies."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Example:
    """The tokens of a conversation up to the end token of an answer."""

    tokens: tuple[int, ...]
    mask: tuple[bool, ...]
    """The loss mask: for each token, whether it belongs to an answer or is its end token."""

    @property
    def length(self) -> int:
        """Positions that the example takes in a row. Its last token is only a target."""
        return len(self.tokens) - 1

    @property
    def targets(self) -> list[int]:
        """The next token at each position, or ``IGNORED_TARGET`` where the loss ignores it."""
        return [token if on else IGNORED_TARGET for token, on in zip(self.tokens[1:], self.mask[1:], strict=True)]

    @staticmethod
    def from_row(tokens: Sequence[int], targets: Sequence[int]) -> Example:
        """The example in a padded row of a chat dataset."""
        length = len(tokens) - tokens.count(IGNORED_TARGET)
        mask = (target != IGNORED_TARGET for target in targets[:length])
        return Example(tokens=(*tokens[:length], targets[length - 1]), mask=(False, *mask))

    def answers(self) -> Iterator[tuple[int, int]]:
        """Yields the start and the end of each answer in ``tokens``. What precedes the start is the prompt that serving would make."""
        start = 0
        for trained, run in groupby(self.mask):
            end = start + len(list(run))
            if trained:
                yield start, end
            start = end


def default_held_out(count: int) -> int:
    """The default size of the validation split of ``count`` chat examples."""
    least = HELD_OUT_LEAST if count >= HELD_OUT_FROM else 0
    return min(max(round(VALIDATION_SPLIT * count), least), HELD_OUT_MOST)


def counts(manifest: Manifest) -> dict[str, str]:
    """Describes the size of a chat dataset and what was left out of it, by heading."""
    chat = manifest.chat
    assert chat is not None
    return {
        "conversations": f"{chat.conversations:,}; left out: {chat.too_long:,} too long, {chat.unanswered:,} without an answer",
        "examples": f"{manifest.train.count:,} for training, {manifest.validation.count:,} for validation; the longest has "
        f"{manifest.chat_length:,} tokens",
        "tokens": f"{chat.tokens:,} for training, with the loss on {chat.answer_tokens:,}",
    }


def preview(example: Example, decode: Callable[[Sequence[int]], str]) -> dict[str, str]:
    """Shows an example as its alternating untrained and trained parts, by heading. Each is quoted, with control characters escaped."""
    parts: dict[str, str] = {}
    shown = 0
    for number, (start, end) in enumerate(islice(example.answers(), SHOWN_ANSWERS), 1):
        turn = f" {number}" if number > 1 else ""
        parts[f"example, prompt{turn}"] = _quoted(decode(example.tokens[shown:start]))
        parts[f"example, trained{turn}"] = _quoted(decode(example.tokens[start:end]))
        shown = end
    if more := len(example.tokens) - shown:
        parts["example, rest"] = f"{more:,} more tokens"
    return parts


def _quoted(text: str) -> str:
    half = SHOWN_CHARACTERS // 2
    return repr(text) if len(text) <= SHOWN_CHARACTERS else f"{text[:half]!r} ... {text[-half:]!r}"
