"""Answers requests about moderation: reviews and their undoing, the answers to correct, and the producers' search and decisions."""

from __future__ import annotations

from dataclasses import replace
from itertools import islice
from typing import Any

from dcnr.documents.content.passages import DocumentText
from dcnr.errors import UsageError
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.older import FindOlder, refuse_beside_older
from dcnr.orchestrator.people.rebinding import Rebinding
from dcnr.orchestrator.people.stored_log import StoredLog, concurrently
from dcnr.orchestrator.people.submissions import PAGE, StoredSubmissions
from dcnr.people import moderation, versions
from dcnr.people.directory import Directory
from dcnr.people.examples import RatedExample
from dcnr.people.log import Entry
from dcnr.people.organizers import Actor
from dcnr.people.submission import PENDING, UNANSWERED, WITHDRAWN, Submission
from dcnr.protocol import messages as m

_SCANNED_EXAMPLES, _SCANNED_DOCUMENTS = 500, 10
"""Most texts that one search request reads: some 16 and 30 MiB."""
_VIA_CHARACTERS = 20
"""Length to which a log entry cuts the name of the interface through which a submission was moderated."""
_QUOTED_CHARACTERS = 40
"""Length to which an error message cuts a client's text."""


class Moderation:
    """The handlers of requests about moderation. ``older`` finds the living orchestrators that would skip its log entries."""

    def __init__(
        self,
        effects: Effects,
        submissions: StoredSubmissions,
        directory: StoredLog[Directory],
        rebinding: Rebinding,
        older: FindOlder,
    ) -> None:
        self._effects = effects
        self._submissions = submissions
        self._directory = directory
        self._rebinding = rebinding
        self._older = older

    async def review(self, person: str, message: m.ReviewSubmission) -> dict[str, Any]:
        """Logs a review, and returns the next submission. One that has changed since the reviewer saw it is returned again, as ``stale``."""
        seen = (await self._rebinding.check()).by_id.get(message.submission)
        if seen and 0 < message.seen_at < seen.revised_at and seen.is_reviewable(person):
            return await self._with_changes(await self._submissions.for_review(person, seen)) | {"stale": True}
        reply = await self._rebinding.naming(lambda: self._submissions.review(person, message))
        if "corrections" in reply:  # They wait now, and have lower numbers than the document.
            reply |= await self._submissions.review(person, replace(message, submission="", after=0))
        return await self._with_changes(reply)

    async def undo(self, person: str, id: str) -> dict[str, Any]:
        await refuse_beside_older(self._older, "a review cannot be undone")
        submissions = self._submissions

        async def undo() -> dict[str, Any]:
            await submissions.log.commit(lambda state: moderation.undo(state, person, id, self._effects.unix_s()))
            return {}

        undone, named = moderation.find(await submissions.fresh(), id), await self._rebinding.naming(undo)
        reply = await submissions.for_review(person, undone if undone.is_reviewable(person) else None)
        return await self._with_changes(reply) | named

    async def _with_changes(self, reply: dict[str, Any]) -> dict[str, Any]:
        """Adds to the next submission the version that it ``replaces``, or the ``changes`` of its passages."""
        if reply["next"] is None:
            return reply
        state = self._submissions.log.state
        following, shown = state.by_id[reply["next"]["id"]], reply["next"] | {"seen_at": state.position}
        if following.document and (current := state.documents.get(following.lineage)):
            shown["replaces"] = current.id
        if following.suspended:
            shown["changes"] = await self._rebinding.changes(following)
        return reply | {"next": shown}

    async def to_correct(self, before: int) -> dict[str, Any]:
        waiting = moderation.to_correct(await self._submissions.fresh())
        older = [one for one in waiting if not before or one.number < before]
        shown = await self._submissions.shown(older[:PAGE])
        return {"submissions": shown, "more": len(older) > PAGE, "total": len(waiting)}

    async def moderate(self, message: m.ModerateSubmission, actor: Actor) -> dict[str, Any]:
        who = moderation.attribution(actor, self._effects.unix_s()) | {
            "via": message.via[:_VIA_CHARACTERS],
            "reason": moderation.checked_reason(message.reason),
        }
        await refuse_beside_older(self._older, "submissions cannot be removed or reopened")
        submissions = self._submissions
        submission = moderation.find(await submissions.fresh(), message.submission)
        if message.action in ("remove", "delete"):
            await submissions.log.commit(lambda state: versions.delete_others(state, submission))
        state = await submissions.log.commit(lambda state: moderation.moderate(submission, message.action, who))
        affected = versions.removed_with(state, submission)
        if submission.status == WITHDRAWN:
            await submissions.delete_texts([version.id for version in affected])
        datasets = [] if message.action == "reopen" else await submissions.datasets_holding(affected)
        return {"submission": (await self._described([submission]))[0], "datasets": datasets}

    async def search(self, message: m.SearchSubmissions) -> dict[str, Any]:
        """Returns one page of matching submissions, newest first, and the cursor ``before`` of the next page; 0 = there is none."""
        state = await self._rebinding.check()
        if message.summary:
            pending = (
                version for lineage in state.lineages.values() for version in lineage if version.status == PENDING
            )
            counts = {"documents": sum(1 for _ in pending), "unanswered": state.counts[UNANSWERED]}
            return counts | await self._rebinding.named(self._rebinding.waiting(state))
        if message.submission:
            found_one = moderation.find(state, message.submission)
            (described,) = await self._described([found_one])
            changes = {"changes": await self._rebinding.changes(found_one)} if found_one.suspended else {}
            return {"submissions": [described | changes], "before": 0}
        if message.status not in ("", *moderation.STATUSES):
            raise UsageError(
                f"unknown status {message.status[:_QUOTED_CHARACTERS]!r}: expected {', '.join(moderation.STATUSES)}"
            )
        statuses = {message.status} if message.status else {*moderation.STATUSES} - {WITHDRAWN}
        older = reversed(state.all[: message.before - 1] if message.before > 0 else state.all)
        matching = (one for one in older if one.status in statuses and bool(one.document) == message.documents)
        most = PAGE
        if message.text:
            most = _SCANNED_DOCUMENTS if message.documents else _SCANNED_EXAMPLES
        found = scanned = list(islice(matching, most))
        more = next(matching, None) is not None
        if wanted := _folded(message.text):
            texts = await concurrently(self._effects, self._submissions.text, [one.id for one in scanned])
            pairs = zip(scanned, texts, strict=True)
            found = [one for one, text in pairs if text and wanted in _folded(" ".join(_texts_in(one, text)))]
        if len(found) > PAGE:
            before = found[PAGE - 1].number
        elif more:
            before = scanned[-1].number
        else:
            before = 0
        return {"submissions": await self._described(found[:PAGE]), "before": before}

    async def _described(self, submissions: list[Submission]) -> list[dict[str, Any]]:
        """Returns submissions with their authors and histories, as only producers and organizers see them."""
        directory = await self._directory.fresh()

        def name(person: str) -> str:
            if not person:
                return ""
            if known := directory.get(person):
                return known.name
            return "a removed person" if person in directory.removed else "a person whom a takeover has missed"

        def event(entry: Entry) -> dict[str, Any]:
            action = {
                "document": "add",
                "document_unconfirmed": "add",
                "details": "date" if "corrected_date" in entry else "addressing",
                "review": "approve" if entry.get("approve") else "reject",
            }
            return {
                "action": action.get(entry["do"], entry["do"]),
                "by": name(entry.get("person") or entry.get("by_organizer", "")) or entry.get("by", ""),
                "via": entry.get("via", ""),
                "unix_s": entry.get("unix_s", 0.0),
                "reason": entry.get("reason", ""),
            }

        shown, histories = await self._submissions.shown(submissions), await self._submissions.histories(submissions)
        return [
            item
            | {
                "author": name(one.author or one.organizer),
                "history": list(map(event, entries)),
                "reasons": moderation.reasons(entries),
            }
            for one, item, entries in zip(submissions, shown, histories, strict=True)
        ]


def _texts_in(submission: Submission, text: bytes) -> list[str]:
    """Returns all that people have written in a submission's stored text."""
    if submission.document:
        document = DocumentText.from_bytes(text)
        return [document.name, document.title, *(f"{one.heading} {one.text}" for one in document.passages)]
    example = RatedExample.from_bytes(text)
    return [*(one["content"] for one in example.prompt), example.chosen, example.rejected]


def _folded(text: str) -> str:
    return " ".join(text.casefold().split())
