"""Sends the corrections whose passages have changed back to review, and shows reviewers what has changed.

The check compares the corrections with the documents, and follows no event. So it also finds what a crash or an older version has left.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass
from functools import partial
from itertools import batched, chain
from typing import Any, NamedTuple

from dcnr.community.people import corrections
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import Entry
from dcnr.community.people.rebinding import Change, rebinding, rests_on
from dcnr.community.people.submission import APPROVED, OUTDATED, PENDING, WITHDRAWN, Submission
from dcnr.community.people.submissions import Submissions
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.documents.language.terms import terms
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.queued_submissions import QueuedSubmissions
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import PAGE, StoredSubmissions
from dcnr.protocol.machine.flow import Flow

BATCH_PASSAGES = 25
"""Passages that are compared with others without a pause: some 50 ms in the longest document."""
BATCH_PAUSE_S = 0.001
"""Pause after a batch of passages, in which the state machine handles other events."""
_BATCH_CORRECTIONS = 100
"""Corrections in one log entry, and in one search for successors."""
_SCANNED_PASSAGES = 5000
"""Passages after which the search for a successor ends if the changed passage's document is unknown: some five seconds."""
_QUESTION_CHARACTERS = 200
"""Length to which a reply cuts the question by which it names a correction."""


@dataclass(frozen=True, slots=True)
class _Indexed:
    """The ids of the passages in a version of a document."""

    citable: frozenset[str]
    changed: frozenset[str]


def _ids(passages: Iterable[Passage]) -> frozenset[str]:
    return frozenset(passage.id for passage in passages)


class _Key(NamedTuple):
    """A correction with one set of passages."""

    id: str
    revised_at: int
    is_suspended: bool


def _key_of(correction: Submission) -> _Key:
    return _Key(correction.id, correction.revised_at, bool(correction.suspended))


def _entry(rebound: Mapping[_Key, Entry], revision: int, unix_s: float, state: Submissions) -> Entry | None:
    """Logs the parts that are news, unless the correction or the documents have changed meanwhile. The next check then goes on."""
    current = {key.id: part for key, part in rebound.items() if key == _key_of(state.by_id[key.id])}
    parts = {id: part for id, part in current.items() if part["changes"] != state.by_id[id].changes}
    return {"do": "rebind", "corrections": parts, "unix_s": unix_s} if parts and state.revision == revision else None


class Rebinding:
    """Keeps corrections in step with documents. It caches ids of passages, and no text."""

    def __init__(self, effects: Effects, submissions: StoredSubmissions) -> None:
        self._effects = effects
        self._submissions = submissions
        self._rests_on: dict[_Key, tuple[str, ...]] = {}
        self._dispensable: dict[_Key, list[str]] = {}
        """The missing passages that a correction does without, so that their successors are not searched again."""
        self._indexed: dict[str, _Indexed] = {}
        self._in_use: set[str] = set()
        """The ids of the indexed versions that are in use."""
        self._unread: set[str] = set()
        """The ids of the versions whose texts the store has not had so far."""
        self._present: Counter[str] = Counter()
        """How many of the versions in use have each passage."""
        self._earlier: Counter[str] = Counter()
        """Likewise for the other versions, as far as these are stored."""
        self._indexed_at = 0
        """The log position up to which the changes of documents are indexed."""
        self._newest = 0
        """Number of the newest log entry that has approved an indexed version."""
        self._checked_at = 0
        """The log position at which the last complete check has begun."""

    async def naming(self, request: Callable[[], Flow[dict[str, Any]]], *, questions: bool = True) -> dict[str, Any]:
        """Runs a request that may change documents, and adds the ``corrections`` that this has sent to review to its reply."""
        before = (await self._submissions.log.fresh()).position
        reply = await request()
        state = await self.check()
        changed = [correction for correction in self.waiting(state) if correction.revised_at > before]
        return reply | (await self.named(changed, questions=questions) if changed else {})

    @staticmethod
    def waiting(state: Submissions) -> list[Submission]:
        return [correction for correction in corrections.standing(state) if correction.suspended]

    async def named(self, changed: list[Submission], *, questions: bool = True) -> dict[str, Any]:
        """Returns the first corrections, each with its number, status and question, and the number of all."""

        async def item(id: str) -> dict[str, Any]:
            correction = self._submissions.log.state.by_id[id]
            example = await self._example(correction) if questions else None
            question = example.prompt[-1]["content"][:_QUESTION_CHARACTERS] if example else ""
            return {"number": correction.number, "status": correction.status, "question": question}

        items = await concurrently(self._effects, item, [correction.id for correction in changed[:PAGE]])
        return {"corrections": items, "corrections_total": len(changed)}

    async def check(self) -> Submissions:
        """Logs what the documents in use mean for the corrections, and returns the newest state. A standby leaves that to the store."""
        state = await self._submissions.fresh()
        if isinstance(self._submissions, QueuedSubmissions) or state.position == self._checked_at:
            return state
        position, revision = state.position, state.revision
        rests_on = await self.passages_of_corrections(state)
        if not any(rests_on.values()):
            return state
        is_complete = await self._index(state)
        missing = {key: [id for id in ids if not self._present[id]] for key, ids in rests_on.items()}
        self._dispensable = {key: ids for key, ids in self._dispensable.items() if missing.get(key) == ids}
        due = [
            key for key in missing if key not in self._dispensable and self._is_due(state.by_id[key.id], missing[key])
        ]
        for batch in batched(due, _BATCH_CORRECTIONS, strict=False):
            rebound = await self._rebound({key: missing[key] for key in batch})
            await self._submissions.log.commit(partial(_entry, rebound, revision, self._effects.unix_s()))
            self._dispensable |= {
                key: missing[key] for key in rebound if not (rebound[key]["changes"] or key.is_suspended)
            }
        if is_complete and state.revision == revision:
            self._checked_at = position
        return state

    def _is_due(self, correction: Submission, missing: list[str]) -> bool:
        """Whether other passages are missing than the log says, one of their successors is, or a new document may have one."""
        if correction.status == OUTDATED and self._newest > max(correction.revised_at, self._checked_at):
            return True
        if correction.status == PENDING and not correction.suspended:  # Invented ids must not start a search.
            return any(self._earlier[id] for id in missing)
        changes = dict(correction.changes)
        return changes.keys() != set(missing) or any(new and not self._present[new] for new in changes.values())

    async def _rebound(self, missing: Mapping[_Key, list[str]]) -> dict[_Key, Entry]:
        """Returns each correction's part of the entry ``rebind``, given the passages that it lacks."""
        state, earlier = self._submissions.log.state, await self._find(chain(*missing.values()))
        searches: dict[_Key, tuple[RatedExample, dict[str, Change]]] = {}
        for key, ids in missing.items():
            correction = state.by_id[key.id]
            if (example := await self._example(correction)) is None:
                continue
            changes: dict[str, Change] = {}
            for id in ids:
                passage, lineage = earlier.get(id, (None, ""))
                changes[id] = Change(example, passage, lineage, self._beside(id))
            for id in (old for old, new in correction.changes if not new and old in changes):
                changes[id].lineage, changes[id].after = "", max(correction.revised_at, self._checked_at)
            searches[key] = example, changes
        await self._find_successors([change for _, changes in searches.values() for change in changes.values()])
        return {key: rebinding(example, changes) for key, (example, changes) in searches.items()}

    def _beside(self, id: str) -> frozenset[str]:
        """Returns the ids of the passages of the versions that have this one."""
        return frozenset().union(*(indexed.citable for indexed in self._indexed.values() if id in indexed.citable))

    async def _find_successors(self, changes: list[Change]) -> None:
        """Shows passages to the changes, beginning with the document that has changed last."""
        state, scanned = self._submissions.log.state, 0
        changed = state.changed_lineages(min((change.after for change in changes), default=state.position))
        for current in filter(None, map(state.documents.get, changed)):
            lineages = (current.lineage, "") if scanned < _SCANNED_PASSAGES else (current.lineage,)
            searching = [
                change for change in changes if change.lineage in lineages and change.after < current.approved_at
            ]
            document = await self._document(current.id) if searching else None
            for passage in document.passages if document else ():
                passage_terms = set(terms(passage.text))
                for change in searching:
                    change.consider(passage, passage_terms, state.details[current.id].date)
                scanned += 1
                if scanned % BATCH_PASSAGES == 0:
                    await self._effects.pause(BATCH_PAUSE_S)

    async def passages_of_corrections(self, state: Submissions) -> dict[_Key, tuple[str, ...]]:
        """Returns the ids of the passages on which each correction rested when it was last approved, or else submitted."""
        keys = {correction.id: _key_of(correction) for correction in corrections.standing(state)}
        known = self._rests_on = {key: self._rests_on[key] for key in keys.values() if key in self._rests_on}

        async def read(id: str) -> None:
            if example := await self._example(state.by_id[id]):
                known[_key_of(state.by_id[id])] = rests_on(example)

        await concurrently(self._effects, read, [id for id, key in keys.items() if key not in known])
        return {key: known[key] for key in keys.values() if key in known}

    async def _example(self, correction: Submission) -> RatedExample | None:
        """Reads a correction as it was before its passages changed."""
        text = await self._submissions.stored_text(correction.id)
        references = correction.suspended["references"] if correction.suspended else correction.references
        return None if text is None else RatedExample.from_bytes(text).with_references(references)

    async def _document(self, id: str) -> DocumentText | None:
        text = await self._submissions.text(id)
        return None if text is None else DocumentText.from_bytes(text)

    async def _index(self, state: Submissions) -> bool:
        """Reads the versions that are or were approved, each once. Returns whether the store has the texts of all that are in use."""
        position, changed = state.position, state.changed_lineages(self._indexed_at)
        ids = [version.id for lineage in changed for version in state.lineages[lineage] if version.approved_at]

        async def follow(id: str) -> None:
            indexed = self._indexed.get(id)
            if indexed is None and (document := await self._document(id)):
                indexed = _Indexed(_ids(document.citable), _ids(document.changed))
            self._recount(state.by_id[id], indexed)

        await concurrently(self._effects, follow, list(dict.fromkeys((*ids, *sorted(self._unread)))))
        self._indexed_at = max(self._indexed_at, position)
        return len(self._in_use) == len(state.documents)

    def _recount(self, version: Submission, indexed: _Indexed | None) -> None:
        """Counts the passages of a version as its status demands, in place of how they were counted before."""
        id = version.id
        if before := self._indexed.pop(id, None):
            (self._present if id in self._in_use else self._earlier).subtract(before.citable)
            self._earlier.subtract(before.changed)
        self._in_use.discard(id)
        self._unread.discard(id)
        if version.status == WITHDRAWN or id in self._submissions.log.state.private:  # No reviewer may see its text.
            return
        if (indexed := indexed or before) is None:
            self._unread.add(id)
            return
        self._indexed[id] = indexed
        if version.status == APPROVED:
            self._in_use.add(id)
            self._newest = max(self._newest, version.approved_at)
        (self._present if id in self._in_use else self._earlier).update(indexed.citable)
        self._earlier.update(indexed.changed)

    async def _find(self, ids: Iterable[str]) -> dict[str, tuple[Passage, str]]:
        """Returns those of the passages that any version still has, each with the lineage of its document."""
        wanted, found = set(ids), dict[str, tuple[Passage, str]]()
        for id, indexed in list(self._indexed.items()):
            is_holder = wanted & indexed.citable or wanted & indexed.changed
            document = await self._document(id) if is_holder else None
            for passage in (*document.citable, *document.changed) if document else ():
                if passage.id in wanted:
                    wanted.remove(passage.id)
                    found[passage.id] = passage, self._submissions.log.state.by_id[id].lineage
        return found

    async def changes(self, correction: Submission) -> list[dict[str, Any]]:
        """Returns the ``old`` and the ``new`` text of each changed passage; ``None`` = it is deleted, or there is none."""
        found = {id: asdict(passage) for id, (passage, _) in (await self._find(chain(*correction.changes))).items()}
        return [{"old": found.get(old), "new": found.get(new)} for old, new in correction.changes]
