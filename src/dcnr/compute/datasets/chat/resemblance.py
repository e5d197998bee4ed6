"""Decides from the first records of a file whether it holds examples for a chat model, and not plain text or a table of numbers."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import pairwise

from dcnr.compute.datasets.chat.fields import candidates, is_message_list, plain
from dcnr.compute.datasets.chat.forms import with_messages
from dcnr.compute.datasets.chat.marks import RECORD_MARKS
from dcnr.compute.datasets.tables.cells import BOOLEANS
from dcnr.compute.datasets.tables.dialect import is_number
from dcnr.compute.datasets.tables.series import MISSING_TEXTS

_SENTENCE = re.compile(r"[^\W\d],? [^\W\d]+,? [^\W\d]|\w ?[?\uff1f]|[\u0e00-\u0eff\u3000-\u9fff]{6}")
"""Matches in sentences, but not in most class labels: three words, a question mark, or a run of a script without spaces."""


def resemble_examples(
    records: Sequence[Mapping[str, object]], chosen: Mapping[str, str], *, is_table: bool, only_known: bool
) -> bool:
    """Whether records look like chat examples. ``chosen``: the user's column names. ``only_known``: other names than the usual or
    chosen ones do not count. ``is_table``: the file could also be read as numbers."""
    cells: dict[str, list[object]] = {}
    for record in records:
        for name, value in record.items():
            cells.setdefault(name, []).extend([] if value in (None, "") else [value])
    parts = candidates(list(cells), chosen)
    prompts, answers = set(parts.get("prompt", ())), {*parts.get("completion", ()), *parts.get("chosen", ())}
    chats = {name for name, values in cells.items() if any(is_message_list(with_messages(one)) for one in values)}
    texts = chats | {name for name, values in cells.items() if any(map(_is_text, values))}
    sentences = chats | {name for name in texts if any(map(_is_sentence, cells[name]))}
    numbers = {name for name, values in cells.items() if is_table and values and name not in texts}
    if prompts & texts and answers & texts:  # Marks of such examples are no features.
        numbers = {
            name for name in numbers if plain(name) not in (*RECORD_MARKS, "label", "ktotag", "chosen", "rejected")
        }
    # A model of numbers leaves out the columns of text, so with such columns it takes more to call them examples.
    has_features = any(name in prompts or not (name in answers or _is_index(cells[name])) for name in numbers)
    has_text_field = any(plain(name) == "text" for name in texts)

    if any(
        name in chats or not (name in numbers or has_features or has_text_field) for name in parts.get("messages", ())
    ):
        return True
    if prompts and answers and (prompts & sentences or not has_features):
        return True
    if chosen.keys() & {"messages", "prompt"}:
        return bool(texts)
    if only_known or has_text_field:
        return False
    if has_features:
        return len(sentences) > 1
    return bool(chats or len(texts) > 1 or texts & (prompts | answers))


def has_sentences(records: Sequence[Mapping[str, object]]) -> bool:
    return any(_is_sentence(cell) for record in records for cell in record.values())


def _is_sentence(cell: object) -> bool:
    return _SENTENCE.search(str(cell)[:200]) is not None


def _is_text(cell: object) -> bool:
    """Whether a cell is text that a table of numbers cannot have."""
    return isinstance(cell, str) and not (
        is_number(cell.replace(",", ".")) or cell.strip().lower() in (*BOOLEANS, *MISSING_TEXTS)
    )


def _is_index(values: Sequence[object]) -> bool:
    """Whether a column counts the rows."""
    numbers = [int(one) for one in map(str, values) if one.isdecimal() and len(one) < 20]
    return len(numbers) == len(values) and all(one < following for one, following in pairwise(numbers))
