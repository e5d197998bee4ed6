"""Finds the community's reviewed correction for a question."""

from __future__ import annotations

import asyncio
import datetime
import json
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from dcnr.community.people.corrections import QUESTION_CHARACTERS
from dcnr.community.people.examples import RatedExample
from dcnr.documents.calls import Calls, list_documents
from dcnr.documents.content.editions import Ages
from dcnr.documents.content.excerpts import Span
from dcnr.documents.content.passages import CITATION, DocumentText
from dcnr.documents.content.quotation import Quotation, read_quotation
from dcnr.documents.grounding.own_words import without_citations
from dcnr.documents.language.question import read_question
from dcnr.documents.language.sentences import sentences
from dcnr.errors import DCNRError
from dcnr.gateway.answers.corrections.paraphrases import Matcher, is_nearly_identical, mentions
from dcnr.gateway.answers.corrections.relative_time import is_outdated
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.search.index import Source
from dcnr.gateway.answers.search.vectors import distance
from dcnr.protocol import messages as m

_PATIENCE_S = 2.0
"""Time for which a request waits for an orchestrator to confirm the corrections."""
_SAME_MATTER_DISTANCE = 0.67
_CONTINUATION = re.compile(r"\W*(?:and|(?:what|how) about|und|y|et|e|а|и)\b", re.IGNORECASE)
"""The beginning of a question that continues the previous one, however many words it has."""


@dataclass(frozen=True, slots=True)
class Correction:
    """A reviewed answer. ``date`` is the day of its submission, and its citation numbers refer to ``sources``."""

    id: str
    question: str
    answer: str
    date: str
    sources: tuple[Source, ...]
    quotation: Quotation | None = None
    is_doubtful: bool = False
    """Whether its question is only similar to the one that was asked, so that a model must confirm it."""
    fallback: Correction | None = None
    """An older correction of the very question, which is served if this doubtful one is not confirmed."""


class Corrections:
    """A gateway's copy of the corrections. It is only in memory, and an orchestrator confirms it for every request."""

    def __init__(self, calls: Calls, library: Library) -> None:
        self._calls, self._library = calls, library
        self._known: dict[str, m.CorrectionInfo] = {}
        self._ages: dict[str, Ages] = {}
        """The ages of the texts of documents that were stored after a correction, by their ids."""

    async def find(self, messages: Sequence[Mapping[str, Any]], sources: Sequence[Source]) -> Correction | None:
        """Returns the newest correction for the last message, whose content is a text. ``sources``: what search has found for it."""
        *earlier, last = messages
        is_later_turn = any(message["role"] == "user" for message in earlier)
        if last["role"] != "user" or (is_later_turn and _refers_back(last["content"])):
            return None
        with suppress(DCNRError, TimeoutError):
            matching = await self._matching(last["content"], await self._in_force())
            identical = [info for info in matching if is_nearly_identical(last["content"], info.question)]
            direct = await self._newest(identical, sources)
            newest = await self._newest(matching, sources) if matching != identical else None
            if newest and not any(info.question == newest.question for info in identical):
                return replace(newest, is_doubtful=True, fallback=direct)
            return direct
        return None

    async def _newest(self, matching: Sequence[m.CorrectionInfo], sources: Sequence[Source]) -> Correction | None:
        """Returns the first correction whose passages exist, unless it is outdated or gives way to ``sources``."""
        for info in matching:
            if is_outdated(info.question, info.answer, datetime.date.fromtimestamp(info.unix_s), datetime.date.today()):
                return None
            if correction := await self._with_sources(info):
                return None if await self._gives_way(info, correction, sources) else correction
        return None

    async def newest_questions(self, count: int) -> list[str]:
        """Returns those questions of the newest ``count`` corrections that are still answered by them."""
        newest = (await self._in_force())[:count]
        return list(dict.fromkeys([info.question for info in newest if await self._newest([info], ())]))

    async def without_ratings(self, examples: Sequence[RatedExample]) -> list[RatedExample]:
        """Leaves out the examples that only rate a correction as good or bad. Such a copy would outlast its withdrawal."""
        by_answer = defaultdict(list)
        for info in await self._in_force():
            by_answer[without_citations(info.answer)].append(info)
        kept = []
        for example in examples:
            rated = by_answer.get(without_citations(example.chosen or example.rejected), [])
            corrects = example.chosen and (example.rejected or example.corrects)
            if corrects or not await self._matching(example.prompt[-1]["content"], rated):
                kept.append(example)
        return kept

    async def _matching(self, question: str, corrections: Sequence[m.CorrectionInfo]) -> list[m.CorrectionInfo]:
        if not corrections or len(question) > QUESTION_CHARACTERS:
            return []
        same = await Matcher(self._library.encode).same(question, [info.question for info in corrections])
        return [info for info in corrections if info.question in same]

    async def _with_sources(self, info: m.CorrectionInfo) -> Correction | None:
        """Looks up the cited passages, and numbers them from 1. ``None`` = one of them is gone, or all that the author had."""
        found = await self._library.passages(info.passages)
        ids = {str(number): id for number, id in enumerate(info.passages, 1)}
        spans = dict(zip(info.passages, json.loads(info.spans), strict=False))
        cited: dict[str, int] = {}

        def renumber(number: re.Match[str]) -> str:
            return str(cited.setdefault(ids[number[0]], len(cited) + 1)) if number[0] in ids else number[0]

        answer = CITATION.sub(lambda citation: re.sub(r"\d+", renumber, citation[0]), info.answer)
        quotation = read_quotation(json.loads(info.quotation or b"null"), info.passages)
        for id in quotation.spans if quotation else ():
            cited.setdefault(id, len(cited) + 1)
        if cited.keys() - found.keys() or (ids and not found):
            return None
        sources = tuple(found[id].quoting(spans.get(id, ())) for id in cited)
        date = datetime.date.fromtimestamp(info.unix_s).isoformat()
        return Correction(info.id.partition("-")[0], info.question, answer, date, sources, quotation)

    async def _gives_way(self, info: m.CorrectionInfo, correction: Correction, sources: Sequence[Source]) -> bool:
        """Whether text about the matter first appeared after the correction, and is not dated before what that rests on."""
        async with asyncio.timeout(_PATIENCE_S):
            added_unix_s = {document.id: document.unix_s for document in (await list_documents(self._calls)).documents}
        if any(cited.document not in added_unix_s for cited in correction.sources):
            return True  # The library may have missed a removal.
        basis = min(max((cited.date for cited in correction.sources), default="") or correction.date, correction.date)
        self._ages = {id: ages for id, ages in self._ages.items() if id in added_unix_s}
        for source in sources:
            stored_unix_s = added_unix_s.get(source.document, 0)
            is_later = stored_unix_s > info.unix_s and source.passage.id not in info.passages
            # A date without day or month, and a missing one, compare as equal to the days that they may mean.
            is_recent = source.date >= basis[: len(source.date)]
            if is_later and is_recent:
                news = _written_after(info.unix_s, source, await self._ages_of(source.document, stored_unix_s))
                if news.spans and await self._is_about(correction, news, is_best=source is sources[0]):
                    return True
        return False

    async def _ages_of(self, document: str, stored_unix_s: float) -> Ages:
        """Reads a document once. Raises :class:`InvalidData` if its text is lost."""
        if (ages := self._ages.get(document)) is None:
            async with asyncio.timeout(_PATIENCE_S):
                reply = await self._calls.expect(m.ReadDocuments(ids=(document,)), m.DocumentTexts)
            text = await asyncio.to_thread(DocumentText.from_bytes, reply.texts[0])
            ages = self._ages[document] = Ages(text, stored_unix_s)
        return ages

    async def _is_about(self, correction: Correction, source: Source, *, is_best: bool) -> bool:
        """Whether an excerpt has most of the question's words, or is the best source and near the correction in meaning."""
        text = f"{source.passage.heading}\n{source.excerpt.text}"
        answer = without_citations(correction.answer)
        lacks_number = re.search(r"\d", answer) and not re.search(r"\d", text)
        if mentions(f"{source.passage.title}\n{text}", correction.question) and (is_best or not lacks_number):
            return True
        vectors = await self._library.encode([f"{correction.question} {answer}", text]) if is_best else None
        return vectors is not None and distance(*vectors) <= _SAME_MATTER_DISTANCE

    async def _in_force(self) -> list[m.CorrectionInfo]:
        """Returns the corrections, the newest first; none unless an orchestrator confirms them."""
        known, more = self._known, True
        try:
            async with asyncio.timeout(_PATIENCE_S):
                while more:
                    reply = await self._calls.expect(m.ListCorrections(known=tuple(known)), m.CorrectionList)
                    # A new dictionary, because concurrent requests apply their replies to the one whose ids they have sent.
                    kept = {id: known[id] for id in known.keys() - reply.ended}
                    self._known = known = kept | {info.id: info for info in reply.new}
                    more = reply.more
        except (DCNRError, TimeoutError):
            return []
        return sorted(known.values(), key=lambda info: -info.number)


def _written_after(unix_s: float, source: Source, ages: Ages) -> Source:
    """Returns a source with the sentences of its excerpt that appeared after ``unix_s``, or else with those of its passage."""
    id = source.passage.id

    def is_new(span: Span) -> bool:
        return max(ages.appeared_unix_s(id, span[0]), ages.appeared_unix_s(id, span[1] - 1)) > unix_s

    spans = tuple(filter(is_new, source.spans)) or tuple(filter(is_new, sentences(source.passage.text)))
    return replace(source, spans=spans)


def _refers_back(question: str) -> bool:
    return read_question(question).refers_back or bool(_CONTINUATION.match(question))
