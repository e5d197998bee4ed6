"""Finds the community's reviewed correction for a question."""

from __future__ import annotations

import asyncio
import datetime
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from dcnr.errors import DCNRError
from dcnr.people.document_calls import Calls
from dcnr.people.examples import question_sha256
from dcnr.protocol import messages as m
from dcnr.retrieval.index import Source
from dcnr.retrieval.library import Library

_PATIENCE_S = 2.0
"""Time for which a request waits for an orchestrator to confirm the corrections."""


@dataclass(frozen=True, slots=True)
class Correction:
    """A reviewed answer. ``date`` is the day of its submission, and its citation numbers refer to ``sources``."""

    id: str
    question: str
    answer: str
    date: str
    sources: tuple[Source, ...]


class Corrections:
    """A gateway's copy of the corrections. It is only in memory, and an orchestrator confirms it for every request."""

    def __init__(self, calls: Calls, library: Library) -> None:
        self._calls, self._library = calls, library
        self._known: dict[str, m.CorrectionInfo] = {}

    async def find(self, messages: Sequence[Mapping[str, Any]], sources: Sequence[Source]) -> Correction | None:
        """Returns the newest correction for the last message, whose content is a text. ``sources``: what search has found for it."""
        for one in await self._in_force():
            if question_sha256(one.question) == question_sha256(messages[-1]["content"]):
                found = await self._library.passages(one.passages)
                if found.keys() >= set(one.passages):
                    date = datetime.date.fromtimestamp(one.unix_s).isoformat()
                    return Correction(one.id, one.question, one.answer, date, tuple(found[id] for id in one.passages))
        return None

    async def _in_force(self) -> list[m.CorrectionInfo]:
        """Returns the corrections, the newest first; none unless an orchestrator confirms them."""
        known, more = self._known, True
        try:
            async with asyncio.timeout(_PATIENCE_S):
                while more:
                    reply = await self._calls.expect(m.ListCorrections(known=tuple(known)), m.CorrectionList)
                    # A new dictionary, because concurrent requests apply their replies to the one whose ids they have sent.
                    kept = {id: known[id] for id in known.keys() - reply.ended}
                    self._known = known = kept | {one.id: one for one in reply.new}
                    more = reply.more
        except (DCNRError, TimeoutError):
            return []
        return sorted(known.values(), key=lambda one: -one.number)
