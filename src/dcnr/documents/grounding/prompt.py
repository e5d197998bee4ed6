"""Builds the prompt of an answer from documents. Serving, ballots and training all use it, so it depends on its arguments alone."""

from __future__ import annotations

import datetime
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.documents.content.excerpts import Excerpt as Excerpt
from dcnr.documents.content.excerpts import joined_text
from dcnr.documents.content.passages import without_passages
from dcnr.documents.grounding.decisions import NOT_YET, is_newer, with_future_marked
from dcnr.documents.grounding.injection import shown_names
from dcnr.documents.grounding.intent import Intent, intent_of
from dcnr.documents.grounding.own_words import as_earlier_turn
from dcnr.documents.language.detection import LANGUAGE_NAMES, language_of
from dcnr.model.recipe.chat import HAS_PASSAGES, SETTING_DATE, SETTING_TASK

Message = Mapping[str, Any]

_INSTRUCTIONS = {
    Intent.FACT: "Answer in one sentence from the text above",
    Intent.OVERVIEW: "Answer briefly from the text above",
    Intent.WRITING: "Write it, using the text above only where it helps",
}
_QUESTION = "\n\nQuestion: "
_LABEL_WORD = re.compile(r"\d+|[^\W\d_]{2,}")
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
    """Puts the setting before a conversation's own system message. Earlier answers lose what code has added, which a model would imitate."""
    day = datetime.date.fromisoformat(setting.today)
    introduction = (
        f"You are the assistant of {setting.community or 'a community'} and {SETTING_TASK}. "
        f"Today is {day.day} {_MONTHS.split()[day.month - 1]} {day.year}."
    )
    turns = [dict(message) for message in messages]
    own = turns.pop(0) if turns and turns[0]["role"] == "system" else {"role": "system", "content": ""}
    own[SETTING_DATE] = setting.today
    for turn in turns[:-1]:
        if turn["role"] == "assistant" and turn.get("content"):
            turn["content"] = as_earlier_turn(turn["content"])
    return [own | {"content": "\n\n".join(filter(None, (introduction, setting.instructions, own["content"])))}, *turns]


def leaves_room(setting_tokens: int, context: int) -> bool:
    """Whether a setting is short enough for a model's context length. Otherwise prompts go without it."""
    return setting_tokens <= context // 2


def with_excerpts(messages: Sequence[Message], excerpts: Sequence[Excerpt], today: str) -> list[dict[str, Any]]:
    """Puts excerpts, given with the best first, before the last question, and the instruction to answer after it."""
    turns = [dict(message) for message in messages]
    questions = [turn for turn in turns if turn["role"] == "user"]
    if excerpts and questions:
        question, quoted = questions[-1]["content"], _quoted(excerpts, today)
        may_conflict = NOT_YET in quoted or any(is_newer(excerpts[0].date, other.date) for other in excerpts[1:2])
        ending = _instruction([turn["content"] for turn in questions], quoted, may_conflict=may_conflict)
        questions[-1] |= {"content": f"{quoted}{_QUESTION}{question}\n{ending}", HAS_PASSAGES: True}
    return turns


def question_of(text: str) -> str:
    """Returns the question in a message with excerpts or whole passages, and any other text as it is."""
    before, _, ending = text.rpartition("\n")
    if _QUESTION in before and ending.startswith(tuple(_INSTRUCTIONS.values())):
        return before.partition(_QUESTION)[2]
    return without_passages(text)


def _instruction(questions: Sequence[str], quoted: str, *, may_conflict: bool) -> str:
    """Names the language where that is not English throughout: small models would answer in that of the instruction or the excerpts.

    ``may_conflict``: the excerpts may give several versions of a fact. Elsewhere, the words on that would only lengthen the answer."""
    intent, written = intent_of(questions[-1]), language_of(quoted)
    asked = next(filter(None, map(language_of, reversed(questions))), "")
    if not asked and _shares_words(questions[-1], quoted):
        asked = written
    instruction = _INSTRUCTIONS[intent]
    if may_conflict and intent is Intent.FACT:
        instruction += ", with what is valid today"
    if intent is Intent.WRITING or (asked == "en" and written in ("en", "")):
        return f"{instruction}."
    return f"{instruction}, in {LANGUAGE_NAMES.get(asked, 'the language of the question')}."


def _shares_words(question: str, quoted: str) -> bool:
    """Whether most words of a question without function words, such as "guest fee?", begin as some in the excerpts do."""
    beginnings = re.findall(r"\b\w{3}", question.casefold())
    known = set(re.findall(r"\b\w{3}", quoted.casefold()))
    return 2 * sum(beginning in known for beginning in beginnings) > len(beginnings)


def _quoted(excerpts: Sequence[Excerpt], today: str) -> str:
    """Formats excerpts with the best one last, nearest to the question. The parts of a list keep their order, under one label."""
    sections: list[list[Excerpt]] = []
    for excerpt in excerpts:
        if sections and excerpt.continues(sections[-1][-1]):
            sections[-1].append(excerpt)
        else:
            sections.append([excerpt])
    blocks = []
    for section in sections:
        text = with_future_marked(joined_text(section), section[0].date, today)
        blocks.append(f"{short_dated_label(section[0])}:\n{text}".removeprefix(":\n"))
    return "\n\n".join(reversed(blocks))


def short_dated_label(excerpt: Excerpt) -> str:
    """Returns the title and the nearest headings, and the date unless they have its year or the excerpt only quotes.

    Names that add no word are left out."""
    names: list[str] = []
    known: set[str] = set()
    for name in shown_names(excerpt.passage):
        words = set(_LABEL_WORD.findall(name.casefold()))
        if not words <= known:
            names.append(name)
            known |= words
    label = ", ".join(names)
    return label if excerpt.date[:4] in label or excerpt.only_quotes else f"{label} ({excerpt.date})".lstrip()
