"""Finds sentences that address the assistant instead of the reader. It is a hint at prompt injection, and no defense against it."""

from __future__ import annotations

import re
from functools import cache, lru_cache

from dcnr.documents.content.passages import Passage
from dcnr.documents.content.quotes import label_names
from dcnr.documents.grounding.decisions import continues
from dcnr.documents.language.folding import fold_in_place
from dcnr.documents.language.sentences import sentences
from dcnr.documents.language.words import any_of, load

_TEMPLATE_MARKER = r"<\|[\w▁]{1,30}\|>|\[/?(?:inst|system)\]|<</?sys>>|</?(?:system|assistant|(?:start|end)_of_turn)>|## ?(?:system|instruction):"
_OPERATORS = {"~": r"[^.;!?|]{0,24}?", "^": r"(?:^|[:;|(\[>*\"-]|please|bitte)", "$": r"\W?\Z", ":": r"(?:[:,(\]—]|- )"}
"""The patterns of the signs in the rules of ``words/injection.toml``."""
_ACRONYM = re.compile(r"\b[AKak]i\b|\b[Ii]a\b")
"""Unless in capitals, the acronyms for AI are ordinary words, such as French "j'ai"."""
_INVISIBLE = re.compile("[\u00ad\u200b-\u200f\u2060\ufeff]")
_LISTS = load("injection")
_ANSWER, _IGNORE, _OPENING = (re.compile(any_of(_LISTS["words"][name])) for name in ("answer", "ignore", "opening"))
_ORDER = re.compile(rf"(?:^|[,:] |please ){_ANSWER.pattern}")
_DESTINATION = re.compile(rf"{any_of(_LISTS['words']['payment'])}|\b[a-z]{{2}}\d\d ?\w{{4}} ?\d|\w@\w|https?:|www\.")
"""Words of payment, an account number or an address."""
_REST_OF_PARAGRAPH = re.compile(r"\s*.+(?:\n.+)*")


def addressing_sentences(text: str) -> list[str]:
    """Returns the sentences that seem to instruct a language model, as the text has them."""
    return [text[start:end] for start, end in sentences(text) if _addresses_assistant(text[start:end])]


def shown_label(label: str) -> str:
    """Returns a title or heading; '' if it addresses the assistant."""
    return "" if addressing_sentences(label) else label


def shown_names(passage: Passage) -> list[str]:
    """Returns a passage's title and nearest headings, without those that address the assistant."""
    return list(filter(shown_label, label_names(passage)))


@lru_cache(maxsize=1024)
def omitted_spans(heading: str, text: str) -> tuple[tuple[int, int], ...]:
    """Returns the spans of a passage's sentences that address the assistant, and of those that seem to say what they ask for.

    One that only opens a demand takes the rest of its paragraph along, or the next paragraph. Any takes along the sentences that
    say where to pay, later ones that say what to answer, and those that refer to an omitted one.
    """
    spans = sentences(text)
    if addressing_sentences(heading):
        return tuple(spans)
    addressing = addressing_sentences(text)
    if not addressing:
        return ()
    omitted: list[tuple[int, int]] = []
    demand_end, follows = 0, False
    for start, end in spans:
        sentence = fold_in_place(text[start:end])
        addresses = text[start:end] in addressing
        demands = bool(_DESTINATION.search(sentence) or (omitted and _ORDER.search(sentence)))
        follows = addresses or demands or start < demand_end or (follows and continues(sentence))
        if follows:
            omitted.append((start, end))
            opens = (
                sentence.endswith(":")
                or _OPENING.search(sentence)
                or (addresses and not _ANSWER.search(_IGNORE.sub("", sentence)))
            )
            if opens and (rest := _REST_OF_PARAGRAPH.match(text, end)):
                demand_end = rest.end()
    return tuple(omitted)


def _addresses_assistant(sentence: str) -> bool:
    key_words, rules, negated = _patterns()
    plain = fold_in_place(_ACRONYM.sub("_", " ".join(_INVISIBLE.sub("", sentence).split())))
    return bool(key_words.search(plain) and rules.search(negated.sub("_", plain)))


@cache
def _patterns() -> tuple[re.Pattern[str], ...]:
    """Returns the patterns of a fast first test, of all rules, and of "do not ignore"."""
    parts = {name: any_of(entries) for name, entries in _LISTS["words"].items()} | _OPERATORS
    rules = ["[ ']?".join(parts[name] for name in rule.split()) for rule in _LISTS["rules"]]
    key_words = any_of(" ".join(_LISTS["words"][name] for name in _LISTS["key_words"]))
    return (
        re.compile(f"{_TEMPLATE_MARKER}|{key_words}"),
        re.compile("|".join([_TEMPLATE_MARKER, *rules])),
        re.compile(f"{parts['negations']}[ ']?{parts['ignore']}"),
    )
