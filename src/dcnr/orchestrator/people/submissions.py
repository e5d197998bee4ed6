"""Answers requests about submissions: stores and deletes their texts, logs reviews, and lists the approved ones for a dataset.

A text is stored before its log entry and deleted after it, and the reply comes last. A sweep deletes the texts that a crash has left behind.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from dcnr.community.membership.rate_limit import TokenBuckets
from dcnr.community.people import labels, moderation, private, reviews, versions
from dcnr.community.people.actions import Overtaken, outcome_of
from dcnr.community.people.corrections import has_short_question, kind_of
from dcnr.community.people.directory import Person
from dcnr.community.people.examples import BATCH_EXAMPLES, RatedExample, check_batch
from dcnr.community.people.history import FIRST_COUNT_HOURS, HOUR_S
from dcnr.community.people.log import (
    DOCUMENT,
    LABELS,
    TEXT_PREFIXES,
    TOMBSTONE,
    TOMBSTONES,
    Entry,
    submission_of,
    text_key,
    text_keys,
    tombstone_key,
)
from dcnr.community.people.submission import PENDING, REJECTED, REMOVED, WITHDRAWN, Submission
from dcnr.community.people.submissions import DATASET, Submissions, authored
from dcnr.documents.content.passages import DocumentText
from dcnr.errors import InvalidData, NoCapacity, StoreUnavailable, Unavailable
from dcnr.ids import sha256_of
from dcnr.model.recipe.dataset import manifest_key
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.labels import revealed
from dcnr.orchestrator.people.stored_log import StoredLog, concurrently
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreDelete
from dcnr.protocol.messages.people import FOLLOWED_MOST

PAGE = 20
"""Submissions in one page of a list for people."""
_TITLE_CHARACTERS = 100
_APPROVED_PAGE = 500
"""Approved submissions in one reply: at most 16 MiB."""
_DELETE_POLL_S = 0.05
_DAY_S = 86400.0
_EXAMPLES_PER_DAY = 2000
"""Rate limit of one person's submissions at an orchestrator: at most 64 MiB a day."""


class StoredSubmissions:
    """The submissions in the store, with the handlers of requests about them. ``person`` is the id of an authenticated person."""

    def __init__(self, effects: Effects) -> None:
        self._effects = effects
        self.log = StoredLog(effects, Submissions())
        self._rates = TokenBuckets(_EXAMPLES_PER_DAY / _DAY_S, _EXAMPLES_PER_DAY)
        self._sweeping = False

    async def fresh(self) -> Submissions:
        """Returns the newest state, with the number of approvals that the charter asks for."""
        state = await self.log.fresh()
        if (community := self._effects.community) is not None:
            rule = community.charter.approvals, community.charter.version
            if state.require(*rule) is not None:
                await self.log.commit(lambda state: state.require(*rule))
        return state

    async def queued_withdrawals(self) -> set[str]:
        """The ids of the submissions whose withdrawals are not logged yet. Only a standby has any."""
        return set()

    def start_sweeping(self) -> None:
        if not self._sweeping:
            self._sweeping = True
            self._effects.flows.start(self._sweep())
            self._effects.flows.start(self._count_hours())

    async def _stored(self) -> list[str]:
        """The ids of all texts in the store."""
        return [submission_of(key) for prefix in TEXT_PREFIXES for key in await self._effects.listed(prefix)]

    def _text_key(self, id: str) -> str:
        submission = self.log.state.by_id.get(id)
        return text_key(id, unconfirmed=submission is not None and submission.unconfirmed)

    async def write_texts(self, author: Person, texts: Mapping[str, bytes]) -> None:
        by_key = {text_key(id, unconfirmed=author.unconfirmed): data for id, data in texts.items()}
        await concurrently(self._effects, lambda key: self._effects.write(key, by_key[key]), list(by_key))

    async def text(self, id: str) -> bytes | None:
        """Reads a submission's text, with the passages that a correction has got since; ``None`` = it is missing or damaged."""
        data, submission = await self.stored_text(id), self.log.state.by_id.get(id)
        if data is None or submission is None or submission.references is None:
            return data
        return RatedExample.from_bytes(data).with_references(submission.references).to_bytes()

    async def stored_text(self, id: str) -> bytes | None:
        if (
            id in self.log.state.withdrawn
        ):  # A crash may have kept the text from being deleted, and a mirror deletes it later.
            return None
        data = await self._effects.read(self._text_key(id))
        return data if data is not None and sha256_of(data) == id.removeprefix(DOCUMENT) else None

    # --- submitting and withdrawing -------------------------------------------------------------------------

    def _examples(self, serialized: Sequence[bytes]) -> list[RatedExample]:
        check_batch(len(serialized), sum(map(len, serialized)))
        return [self._with_signed_setting(RatedExample.from_bytes(data)) for data in serialized]

    async def ids_of(self, author: Person, serialized: Sequence[bytes]) -> dict[str, Any]:
        """Returns the ids that examples would get, and those of them that are ``unknown`` so far. Nothing is stored."""
        examples, state = self._examples(serialized), await self.fresh()
        ids = [state.text_of(example, author.id)[0] for example in examples]
        return {"submissions": ids, "unknown": [id for id in ids if id not in state.by_id]}

    async def submit(
        self, author: Person, serialized: Sequence[bytes], edited: str = "", seen: Sequence[str] = ()
    ) -> dict[str, Any]:
        """Stores all examples or none. ``edited``: the id of the submission that they replace. ``seen``: their :meth:`ids_of`.
        Raises :class:`InvalidData`, and :class:`NoCapacity` beyond the person's rate limit."""
        examples, state = self._examples(serialized), await self.fresh()
        if not state.withdrawn.isdisjoint(seen):  # The commit refuses ids that are withdrawn from now on.
            return outcome_of(Overtaken(by="submission_withdrawn"))
        texts = [state.text_of(example, author.id) for example in examples]
        new = {id: data for id, data in texts if id not in state.by_id}
        self.count(author, len(new))
        await self.write_texts(author, new)
        by_id = {id: example for (id, _), example in zip(texts, examples, strict=True)}
        trains = {id: bool(example.chosen) for id, example in by_id.items()}
        corrects = {id: example.corrects for id, example in by_id.items()}
        kinds = {id: kind_of(example) for id, example in by_id.items()}

        def decide(state: Submissions) -> Entry | None:
            entry = state.submit(author.id, trains, self._effects.unix_s(), corrects, kinds)
            return authored(private.with_repeats(state, entry, by_id, edited), author)

        outcome = await self.log.act(decide)
        reply = {"submissions": list(by_id), "new": len(new), "approvals": state.approvals}
        taken_out = sum(id in state.private for id in by_id)
        return outcome | reply | ({"private": taken_out} if taken_out else {})

    def _with_signed_setting(self, example: RatedExample) -> RatedExample:
        """Empties the name and the instructions of a setting unless a version of the charter has them, because an author could invent them."""
        versions = self._effects.community.charters.versions if self._effects.community else ()
        signed = ((one.charter.name, one.charter.instructions) for one in versions)
        if not example.setting or (example.setting["community"], example.setting["instructions"]) in signed:
            return example
        return replace(example, setting={**example.setting, "community": "", "instructions": ""})

    def count(self, author: Person, examples: int) -> None:
        """Applies a person's rate limit to a number of new examples. A document counts by its size. Raises :class:`NoCapacity`."""
        if not self._rates.take(author.id, self._effects.now, examples):
            raise NoCapacity(
                f"a person can submit {_EXAMPLES_PER_DAY:,} examples a day: try again later", reason_code="daily_quota"
            )

    async def deliver(self, author: Person, queued: Mapping[str, RatedExample], unix_s: float, edited: str) -> None:
        """Stores a person's examples from a standby's queue, by their ids there, except those that have arrived or were withdrawn.
        ``edited``: as for :meth:`submit`."""
        state = await self.fresh()
        queued = {id: self._with_signed_setting(example) for id, example in queued.items()}
        texts = {id: state.text_of(example, author.id) for id, example in queued.items() if state.awaits(id)}
        new = {id: data for id, data in texts.values() if id not in state.by_id}
        await self.write_texts(author, new)
        logged = {id: (text[0], bool(queued[id].chosen)) for id, text in texts.items()}
        corrects = {text[0]: queued[id].corrects for id, text in texts.items()}
        kinds = {text[0]: kind_of(queued[id]) for id, text in texts.items()}
        contents = {text[0]: queued[id] for id, text in texts.items()}

        def decide(state: Submissions) -> Entry | None:
            entry = state.deliver(author.id, logged, unix_s, corrects, kinds)
            return authored(private.with_repeats(state, entry, contents, edited), author)

        await self.log.commit(decide)

    async def retract(self, person: str | None, queued: str) -> None:
        """Withdraws a submission by the id under which it is delivered, whether or not it has arrived; ``None`` = whoever its author is.
        Its tombstone is written in any case, because a standby may have its text from a replaced store."""
        if person is None:
            who = {"by": "", "unix_s": self._effects.unix_s()}
            await self.log.commit(lambda state: versions.retire_before_deletion(state, queued, who))
        state = await self.log.commit(lambda state: state.retract(person, queued))
        ids = dict.fromkeys((queued, state.queued.get(queued) or queued))
        await self.delete_texts([id for id in ids if id in state.withdrawn])

    async def conclude(self, queued: Sequence[str]) -> None:
        """Withdraws those ids of a delivery that were not logged, or under another id, so that their senders delete these texts."""
        state = await self.fresh()
        for id in queued:
            if state.awaits(id):
                await self.retract(None, id)
            elif id not in state.by_id:
                await self.log.commit(lambda state, id=id: state.withdraw([id]))  # type: ignore[misc]
                await self.delete_texts([id])

    async def withdraw(self, person: str, ids: Sequence[str] | None, seen: int = 0) -> dict[str, Any]:
        """Withdraws a person's submissions (``None`` = all), and waits until the store has deleted their texts.
        ``seen``: the log position at which the person saw them; 0 = the present one."""
        state, unix_s = await self.fresh(), self._effects.unix_s()
        if ids is None:  # With those whose texts an interrupted request has not deleted.
            outcome = await self.log.act(partial(reviews.withdraw_all, person=person, unix_s=unix_s, seen=seen))
            if "by" in outcome:
                return outcome | {"withdrawn": 0}
            left = (state.by_id.get(id) for id in await self._stored() if id in state.withdrawn)
            ids = [*state.by_author.get(person, ()), *(text.id for text in left if text and text.author == person)]
            seen = 0
        state.own(person, ids)
        outcome, ids = outcome_of(None), versions.with_history(state, ids)
        for start in range(0, len(ids), BATCH_EXAMPLES):
            some = ids[start : start + BATCH_EXAMPLES]
            outcome = await self.log.act(partial(reviews.withdraw, ids=some, seen=seen))
            if "by" in outcome:
                return outcome | {"withdrawn": start}
            await self.delete_texts(some)
        datasets = await self.datasets_holding(state.by_id[id] for id in ids if id.startswith(DOCUMENT))
        return outcome | {"withdrawn": len(ids)} | ({"datasets": datasets} if datasets else {})

    async def cancel(self, author: Person, ids: Sequence[str]) -> dict[str, Any]:
        """Withdraws examples by their :meth:`ids_of`, whether or not they have arrived. Those that have not count towards the person's
        rate limit, because each leaves a tombstone."""
        state = await self.fresh()
        self.count(author, sum(map(state.awaits, ids)))
        outcome = await self.log.act(partial(reviews.cancel, person=author.id, ids=ids))
        logged = (state.queued.get(id) or id for id in ids)
        await self.delete_texts([id for id in logged if id in state.withdrawn])
        return outcome

    async def datasets_holding(self, submissions: Iterable[Submission]) -> list[str]:
        """Names the frozen datasets with text of these submissions, except deleted datasets."""
        holding = dict(moderation.holding(self.log.state, submissions))
        manifests = await concurrently(self._effects, self._effects.read, [manifest_key(id) for id in holding])
        kept = (id for id, manifest in zip(holding, manifests, strict=True) if manifest is not None)
        return [f"{DATASET}-v{holding[id]} ({id[:12]})" for id in kept]

    async def delete_texts(self, ids: Sequence[str]) -> None:
        """Waits until the store has deleted the texts of withdrawn submissions. Raises :class:`StoreUnavailable`."""
        if not all(await concurrently(self._effects, self._delete, ids)):
            raise StoreUnavailable(
                "the submission is withdrawn, but the store does not delete its text: try again",
                reason_code="not_deleted",
            )

    async def _delete(self, id: str) -> bool:
        """Deletes a withdrawn text, after a tombstone for the mirror. Returns whether it is gone."""
        await self._effects.write(tombstone_key(id), TOMBSTONE)
        return all(await concurrently(self._effects, self.delete_object, text_keys(id)))

    async def delete_object(self, key: str) -> bool:
        """Deletes an object of the store, and returns whether it is gone."""
        effects, pause_s = self._effects, _DELETE_POLL_S
        while pause_s < effects.limits.create_patience_s / 2:
            effects.out.append(StoreDelete(keys=(key,)))  # It reports no result.
            if await effects.read(key) is None:
                return True
            await effects.pause(pause_s)
            pause_s *= 2
        return False

    async def _sweep(self) -> None:
        """Deletes the texts that are withdrawn, or that were stored but not logged within a request's deadline. Repeats that regularly."""
        effects, limits = self._effects, self._effects.limits
        while True:
            stored = await self._stored()
            await effects.pause(2 * limits.request_timeout_s)
            try:
                state = await self.log.commit(
                    lambda state, ids=stored: state.withdraw(id for id in ids if id not in state.by_id)  # type: ignore[misc]
                )
            except Unavailable:
                continue
            await concurrently(effects, self._delete, [id for id in stored if id in state.withdrawn])
            if state.erased:
                await self._sweep_labels()
            await effects.pause(limits.text_sweep_s)

    async def _count_hours(self) -> None:
        """Logs the hours that pass on the monotonic clock while versions in the history have deadlines, and deletes the expired ones."""
        await self.log.try_fresh()
        hours = FIRST_COUNT_HOURS
        while True:
            hour = self.log.state.history.hour + hours
            await self._effects.pause(hours * HOUR_S)
            hours = min(2 * hours, 1.0)
            if due := list(self.log.state.history.deadlines):
                with suppress(Unavailable):
                    state = await self.log.commit(lambda state, hour=hour: state.history.count_to(hour))  # type: ignore[misc]
                    await self.delete_texts([id for id in due if id in state.withdrawn])

    async def _sweep_labels(self) -> None:
        """Deletes the labels that have a tombstone. A store has some if an older version has made it as a copy."""
        tombstones = set(await self._effects.listed(TOMBSTONES))
        stored = map(submission_of, await self._effects.listed(LABELS))
        await concurrently(
            self._effects, self._delete, [label for label in stored if tombstone_key(label) in tombstones]
        )

    # --- listing and reviewing ------------------------------------------------------------------------------

    async def _by_author(self, person: str) -> dict[str, Submission]:
        return (await self.fresh()).by_author.get(person, {})

    async def own(self, person: str, before: int, *, documents: bool = False) -> dict[str, Any]:
        own = [one for one in (await self._by_author(person)).values() if documents or not one.document]
        seen = self.log.state.position
        older = [one for one in reversed(own) if not before or one.number < before]
        along = {submission.id: _withdrawn_along(self.log.state, submission) for submission in older[:PAGE]}
        refused = [one for one in older[:PAGE] if one.status in (REJECTED, REMOVED)]
        histories = dict(zip((one.id for one in refused), await self.histories(refused), strict=True))
        shown = [
            item | {"reasons": moderation.reasons(histories.get(item["id"], ()))} | along[item["id"]]
            for item in await self.shown(older[:PAGE])
        ]
        return {"submissions": shown, "more": len(older) > PAGE, "total": len(own), "seen": seen}

    async def shown(self, submissions: Sequence[Submission]) -> list[dict[str, Any]]:
        """Returns submissions for a list, with their status. A document is represented by its first passage."""
        by_id = {one.id: one for one in submissions}

        async def item(id: str) -> dict[str, Any]:
            return _shown(by_id[id], await self.text(id), passages=1) | self._status(by_id[id])

        return await concurrently(self._effects, item, list(by_id))

    def _status(self, submission: Submission) -> dict[str, Any]:
        """Returns a submission's status for a page, with the log position that an action on it sends back as ``seen``."""
        state = self.log.state
        seen = state.position if submission.id in state.by_id else 0
        return (
            submission.shown_status() | {"seen": seen} | ({"private": True} if submission.id in state.private else {})
        )

    async def followed(self, person: str, ids: Sequence[str]) -> dict[str, Any]:
        """Returns the present status of submissions that a person has submitted or reviewed, by the given ids. Others are left out.
        Each has a ``title``, except for the reviewers of a private one, and ``approve``, the person's verdict if there is one."""
        own, state = await self._by_author(person), self.log.state
        found = {}
        for given in ids[:FOLLOWED_MOST]:
            id = state.queued.get(given) or given
            submission = own.get(id) or state.by_id.get(id)
            if submission is None or not (submission.author == person or person in submission.reviews):
                continue
            title = "" if id in state.private and submission.author != person else await self.title(submission)
            described = {"number": submission.number, "title": title, "approve": submission.reviews.get(person)}
            found[given] = described | self._status(submission)
        return {"submissions": found}

    async def title(self, submission: Submission) -> str:
        """Returns a document's name, or the beginning of an example's question; '' = the text is deleted."""
        if submission.document:
            return "" if submission.status == WITHDRAWN else str(submission.document["name"])
        text = await self.text(submission.id)
        question = "" if text is None else RatedExample.from_bytes(text).prompt[-1]["content"]
        return " ".join(question.split())[:_TITLE_CHARACTERS]

    async def histories(self, submissions: Sequence[Submission]) -> list[list[Entry]]:
        """Reads the log entries that have reviewed or moderated each submission, except damaged ones."""
        numbers = {Submissions.key(number): number for submission in submissions for number in submission.entries}
        entries: dict[str, Entry] = {}
        for key, data in zip(
            numbers, await concurrently(self._effects, self._effects.read, list(numbers)), strict=True
        ):
            with suppress(ValueError):
                entries[key] = json.loads(data or b"")

        async def shown(key: str) -> Entry:
            entry = entries[key]
            if labels.author_of(entry) in self.log.state.erased:  # An older version may have logged the text itself.
                return labels.with_text(entry, "")
            return await revealed(self._effects, entry)

        shown_entries = await concurrently(self._effects, shown, list(entries))
        read = {numbers[key]: entry for key, entry in zip(entries, shown_entries, strict=True)}
        return [[read[number] for number in submission.entries if number in read] for submission in submissions]

    async def for_review(self, person: str, following: Submission | None) -> dict[str, Any]:
        state = self.log.state
        shown = None if following is None else _shown(following, await self.text(following.id))
        approvals = following.approvals_needed(state.approvals) if following else state.approvals
        return {"next": shown, "waiting": state.waiting_for(person), "approvals": approvals}

    async def approved(self, message: m.ListApproved) -> m.ApprovedList:
        """Returns a page of the approved submissions. Raises :class:`InvalidData` if the store has lost a text."""
        state = await self.fresh()
        position = message.position or state.position
        examples: list[m.ApprovedExample] = []
        while not examples and (page := list(islice(state.approved(position, message.after), _APPROVED_PAGE))):
            texts = await concurrently(self._effects, self.text, [one.id for one in page])
            await self.log.fresh()  # A text may be missing because it has just been withdrawn.
            for one, text in zip(page, texts, strict=True):
                if text is not None:
                    examples.append(
                        m.ApprovedExample(
                            submission=one.id, number=one.number, split=one.split, text=text, unix_s=one.unix_s
                        )
                    )
                elif one.id not in state.withdrawn:
                    raise InvalidData(
                        f"{self._text_key(one.id)} is missing or damaged: repair it with `dcnr store check`, or let its author withdraw it"
                    )
        return m.ApprovedList(
            examples=tuple(examples),
            position=position,
            version=state.next_version(position),
            pending=state.counts[PENDING],
            held_out_questions=() if message.position else tuple(state.held_out_questions),
        )

    async def record(self, message: m.RecordDataset) -> dict[str, Any]:
        state = await self.log.commit(
            lambda state: state.freeze(
                message.dataset,
                message.version,
                message.position,
                message.held_out,
                message.questions,
                message.documents,
            )
        )
        return {"version": state.datasets[message.dataset].number}


def _withdrawn_along(state: Submissions, submission: Submission) -> dict[str, Any]:
    """Returns the field of a listed document that names what its withdrawal deletes besides."""
    along = versions.withdrawn_along(state, submission)
    listed = [{"id": other.id, "name": other.name, "unix_s": other.unix_s} | other.shown_status() for other in along]
    return {"withdrawn_along": listed} if submission.document else {}


def _shown_example(example: RatedExample) -> dict[str, Any]:
    """Returns an example for a page. It only counts as public if its question can get the community's answer."""
    return replace(example, public=example.public and has_short_question(example)).to_json()


def _shown(submission: Submission, text: bytes | None, passages: int | None = None) -> dict[str, Any]:
    """Returns a submission for a page, with so many ``passages`` of a document. If the store has no text, ``example`` is ``None``, or there
    are no passages."""
    shown = {"id": submission.id, "number": submission.number, "unix_s": submission.unix_s}
    if not (summary := submission.document):
        return shown | {"example": None if text is None else _shown_example(RatedExample.from_bytes(text))}
    first = () if text is None else DocumentText.from_bytes(text).passages[:passages]
    listed = [{"id": one.id, "heading": one.heading, "page": one.page, "text": one.text} for one in first]
    title = first[0].title if first else ""
    document = {"name": summary["name"], "title": title, "passages": listed, "count": summary["passages"]}
    return shown | {"example": None, "document": document}
