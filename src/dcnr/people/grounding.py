"""Builds the prompt of an answer from documents. Serving, ballots and training all use it, so it depends on its arguments alone."""

from __future__ import annotations

import datetime
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.people.citations import without_citations
from dcnr.people.decisions import is_change, is_newer, upcoming_sentences
from dcnr.people.documents import without_passages
from dcnr.people.excerpts import Excerpt as Excerpt
from dcnr.people.injection import addressing_sentences
from dcnr.people.intent import Intent, intent_of
from dcnr.people.language import LANGUAGE_NAMES, language_of
from dcnr.training.chat import HAS_PASSAGES, SETTING_DATE

Message = Mapping[str, Any]

GATE_QUESTION = "Is this information provided in the text?"
_INSTRUCTIONS = {
    Intent.FACT: "Answer in one sentence from the text above",
    Intent.OVERVIEW: "Answer briefly from the text above",
    Intent.WRITING: "Write it, using the text above only where it helps",
}
_QUESTION = "\n\nQuestion: "
_MONTHS = "January February March April May June July August September October November December"
"""The names of ``strftime`` would depend on the locale."""


@dataclass(frozen=True, slots=True)
class Setting:
    """Where and when a model answers."""

    community: str
    """The community's name; '' = the network has none."""
    today: str
    """An ISO date."""
    instructions: str = ""
    """The charter's instructions."""


def with_setting(messages: Sequence[Message], setting: Setting) -> list[dict[str, Any]]:
    """Puts the setting before a conversation's own system message. Earlier answers lose their citations, which a model would imitate."""
    day = datetime.date.fromisoformat(setting.today)
    introduction = (
        f"You are the assistant of {setting.community or 'a community'} and answer its members in the language of their question. "
        f"Today is {day.day} {_MONTHS.split()[day.month - 1]} {day.year}."
    )
    turns = [dict(one) for one in messages]
    own = turns.pop(0) if turns and turns[0]["role"] == "system" else {"role": "system", "content": ""}
    own[SETTING_DATE] = setting.today
    for turn in turns[:-1]:
        if turn["role"] == "assistant" and turn.get("content"):
            turn["content"] = without_citations(turn["content"])
    return [own | {"content": "\n\n".join(filter(None, (introduction, setting.instructions, own["content"])))}, *turns]


def with_excerpts(
    messages: Sequence[Message], excerpts: Sequence[Excerpt], today: str, ending: str | None = None
) -> list[dict[str, Any]]:
    """Puts excerpts, given with the best first, before the last question, and ``ending`` after it; by default the instruction to answer."""
    turns = [dict(one) for one in messages]
    questions = [one for one in turns if one["role"] == "user"]
    if excerpts and questions:
        question, quoted = questions[-1]["content"], _quoted(excerpts, today)
        if ending is None:
            ending = _instruction([one["content"] for one in questions], quoted)
        questions[-1] |= {"content": f"{quoted}{_QUESTION}{question}\n{ending}", HAS_PASSAGES: True}
    return turns


def question_of(text: str) -> str:
    """Returns the question in a message with excerpts or whole passages, and any other text as it is."""
    before, _, ending = text.rpartition("\n")
    if _QUESTION in before and ending.startswith(tuple(_INSTRUCTIONS.values())):
        return before.partition(_QUESTION)[2]
    return without_passages(text)


def _instruction(questions: Sequence[str], quoted: str) -> str:
    """Names the language where that is not English throughout: small models would answer in that of the instruction or the excerpts."""
    intent, written = intent_of(questions[-1]), language_of(quoted)
    asked = next(filter(None, map(language_of, reversed(questions))), "")
    if not asked and _shares_words(questions[-1], quoted):
        asked = written
    if intent is Intent.WRITING or (asked == "en" and written in ("en", "")):
        return f"{_INSTRUCTIONS[intent]}."
    return f"{_INSTRUCTIONS[intent]}, in {LANGUAGE_NAMES.get(asked, 'the language of the question')}."


def _shares_words(question: str, quoted: str) -> bool:
    """Whether most words of a question without function words, such as "guest fee?", begin as some in the excerpts do."""
    beginnings = re.findall(r"\b\w{3}", question.casefold())
    known = set(re.findall(r"\b\w{3}", quoted.casefold()))
    return 2 * sum(one in known for one in beginnings) > len(beginnings)


def _quoted(excerpts: Sequence[Excerpt], today: str) -> str:
    """Formats excerpts with the best one last, nearest to the question. If that is a change, it is marked as newer than others."""
    texts = [one.marked(upcoming_sentences(one.passage.text, one.date, today)) for one in excerpts]
    labels = list(map(excerpt_label, excerpts))
    best = excerpts[0]
    if is_change(best.text) and texts[0] == best.text and best.date <= today:
        older = [at for at, one in enumerate(excerpts) if is_newer(best.date, one.date)]
        for at in older:
            labels[at] += " (older)"
        if older:
            labels[0] += " (newest decision, valid now)"
    blocks = [f"{label}:\n{text}".removeprefix(":\n") for label, text in zip(labels, texts, strict=True)]
    return "\n\n".join(reversed(blocks))


def excerpt_label(excerpt: Excerpt) -> str:
    """Returns the title and the heading, and the date unless they have its year."""
    names = dict.fromkeys((excerpt.passage.title, excerpt.passage.heading))
    label = ", ".join(name for name in names if name and not addressing_sentences(name))
    return label if excerpt.date[:4] in label else f"{label} ({excerpt.date})".lstrip()
