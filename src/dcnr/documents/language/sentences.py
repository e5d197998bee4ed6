"""Splits text of any script into sentences, list items and table rows. It takes linear time."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise

from dcnr.documents.language.dates import find_dates
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.words import load

CELL_SEPARATOR = " | "
QUOTE_MARK = "> "
"""Begins a quoted line, once for each level. Such a line is one sentence, so that no excerpt lacks the mark."""
_QUOTE_MARKS = re.compile(f" *((?:{QUOTE_MARK})*)")
_WRAPPED_COLUMNS = range(40, 133)
"""The widths at which text is hard-wrapped."""
_FULL_SHARE = 0.85
"""A line is full if, with the next word, it has this share of its paragraph's width. Proportional fonts make widths vary."""
_CONTEXT_CHARACTERS = 30
_WORDS = {name: frozenset(entries.split()) for name, entries in load("sentences").items()}
_PARAGRAPH = re.compile(r"\S.*(?:\n[^\S\n]*\S.*)*")
_LINE = re.compile(r"\S(?:.*\S)?")
ITEM = re.compile(
    f"(?:{QUOTE_MARK})*"
    r"(?:[•◦▪‣・☐☑☒]|(?:[-–*+·]|#+|\[[ x]\]|\(?(?:\d{1,3}|[a-z]|[ivx]{2,4})\)|[a-z]\.|(?:\d{1,3}\.)+)\s)"
)
"""The marker with which an item of a list begins."""
_LABEL = re.compile(r"(?:[^\s:：.,]{1,30}\.? ){0,3}[^\s:：]{1,30} ?(?::\s|：)")
_CONTACT = re.compile(r"\w@\w|\d{3}[ /-]?\d{3}|\d\d \d\d \d\d|\A\S+ \d\d?[:.]\d\d|\t|\S {3}")
"""Signs of a line in a list of contacts or times: an address, a phone number, a leading time, or columns."""
_IDEOGRAPHIC_LINE = re.compile(r"\A.{19,60}[\u3001-\u9fff，]\Z")
_STOP = re.compile(
    r"""(?:[.!?…؟۔।॥։።။។](?: »(?=\s))?["'”“’»«)*]{0,3}(?: ?\[\d{1,3}\]){0,9}(?=\s|\Z)|[。！？｡]+[”」』）]*)"""
)
_NEXT_WORD = re.compile(r"\s*(\d{1,2}\.|\S\w{0,30})")
_NUMBERING = re.compile(r"(?:§ ?|art\w*\.? )?(?:\d{1,2}(?:\.\d{1,2})*|[ivx]+)")


def sentences(text: str) -> list[tuple[int, int]]:
    """Returns the start and the end of each sentence, list item and table row. Only whitespace lies outside of them."""
    spans = []
    for start, end in _unwrapped_lines(text):
        if not _stands_alone(text[start:end]):
            for stop in _STOP.finditer(text, start, end):
                following = _NEXT_WORD.match(text, stop.end(), end)
                before = text[max(start, stop.start() - _CONTEXT_CHARACTERS) : stop.start()]
                if following and _ends_sentence(before, stop[0], following[1]):
                    spans.append((start, stop.end()))
                    start = following.start(1)
        spans.append((start, end))
    return spans


def quote_depth(line: str) -> int:
    """Returns the nesting of the quotation in which a line of a passage stands; 0 for the document's own words."""
    marks = _QUOTE_MARKS.match(line)
    assert marks
    return len(marks[1]) // len(QUOTE_MARK)


def _stands_alone(line: str) -> bool:
    """Whether a line is a row or a quoted sentence, which is neither divided nor joined."""
    return CELL_SEPARATOR in line or line.startswith(QUOTE_MARK)


def _unwrapped_lines(text: str) -> Iterator[tuple[int, int]]:
    """Yields the spans of the lines, with those that were hard-wrapped joined."""
    for paragraph in _PARAGRAPH.finditer(text):
        lines = list(_LINE.finditer(text, *paragraph.span()))
        width = max(len(line[0]) for line in lines)
        is_prose = any(_STOP.search(line[0][-3:]) for line in lines)
        start = paragraph.start()
        for line, following in pairwise(lines):
            if not _is_wrapped(line[0], following[0], width, is_prose):
                yield start, line.end()
                start = following.start()
        yield start, lines[-1].end()


def _is_wrapped(line: str, following: str, width: int, is_prose: bool) -> bool:
    """Whether a line goes on in the following one. ``width`` and ``is_prose`` describe their paragraph."""
    if _stands_alone(line) or _stands_alone(following):
        return False
    last_word, next_word = line.split()[-1], following.split()[0]
    is_unfinished = last_word.islower() and fold_in_place(last_word) in _WORDS["unfinished"]
    if ITEM.match(following):
        return is_unfinished and following[0].isdecimal() and last_word in _WORDS["before_ordinal"]
    if is_unfinished:
        return True
    if any(entry(line) and entry(following) for entry in (_LABEL.match, _CONTACT.search)):
        return False
    if following[0].islower():
        return is_prose or width in _WRAPPED_COLUMNS
    if _IDEOGRAPHIC_LINE.search(line):
        return is_prose and len(line) >= _FULL_SHARE * width
    is_full = width in _WRAPPED_COLUMNS and len(f"{line} {next_word}") >= _FULL_SHARE * width
    return is_prose and is_full and not _LABEL.match(following) and not _CONTACT.search(line)


def _ends_sentence(before: str, stop: str, next_word: str) -> bool:
    """Whether the punctuation ``stop`` ends the sentence whose last characters are ``before``."""
    if stop[0] in "。！？｡":
        return not (stop[-1] in "」』" and next_word[0] == "と")  # A Japanese quotation goes on with this particle.
    if next_word[0].islower():
        return False
    if stop != ".":
        return True
    before = fold_in_place(before)
    previous, word = ["", *re.split(r"[\s(]+", before)][-2:]
    if _NUMBERING.fullmatch(before):
        return False
    if re.fullmatch(r"(?:\d\d?\.?[-/.])?\d{1,3}", word):
        is_spaced_date = re.fullmatch(r"\d\d?\.|20\d\d", next_word)  # 7. 3. 2025
        is_date = find_dates(f"{word}. {next_word}") or next_word[0] in "-–" or is_spaced_date
        return not (is_date or previous in _WORDS["before_ordinal"] or next_word.lower() in _WORDS["after_ordinal"])
    word = re.split("[-/]", word)[-1]
    if re.fullmatch(r"(?:[^\W\d]\.)*[^\W\d]", word):  # After a number it is a unit, as in "200 m." and "6 p.m."
        is_unit = previous[-1:].isdecimal() and not next_word[0].isdecimal()
        return is_unit or next_word.lower() in _WORDS["openers"]
    if next_word[0].isdecimal() and (word in _WORDS["before_number"] or word.endswith("str")):
        return False
    return word not in _WORDS["abbreviations"]
