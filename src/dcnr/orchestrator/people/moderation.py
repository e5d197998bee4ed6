"""Answers requests about moderation: reviews and their undoing, the answers to correct, and the producers' search and decisions."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import chain, islice
from typing import Any

from dcnr.community.people import moderation, private, reviews, versions
from dcnr.community.people.directory import Directory
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import Entry
from dcnr.community.people.organizers import Actor
from dcnr.community.people.submission import PENDING, UNANSWERED, WITHDRAWN, Submission
from dcnr.documents.content.passages import DocumentText
from dcnr.errors import UsageError
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.rebinding import Rebinding
from dcnr.orchestrator.people.stored_log import StoredLog, concurrently
from dcnr.orchestrator.people.submissions import PAGE, StoredSubmissions
from dcnr.protocol import messages as m

_SCANNED_EXAMPLES, _SCANNED_DOCUMENTS = 500, 10
"""Most texts that one search request reads: some 16 and 30 MiB."""
_VIA_CHARACTERS = 20
"""Length to which a log entry cuts the name of the interface through which a submission was moderated."""
_QUOTED_CHARACTERS = 40
"""Length to which an error message cuts a client's text."""


@dataclass(eq=False, repr=False)
class Moderation:
    """The handlers of requests about moderation."""

    effects: Effects
    submissions: StoredSubmissions
    directory: StoredLog[Directory]
    rebinding: Rebinding

    async def review(self, person: str, message: m.ReviewSubmission) -> dict[str, Any]:
        """Logs a review, if there is one, and returns the next submission. Its author and the other reviews stay hidden.
        ``reviewed`` says whether the person's verdict is among the reviews, as after a repeated request."""
        state, reply = await self.rebinding.check(), dict[str, Any]()
        if message.submission:
            reply = await self.rebinding.naming(lambda: self._log_review(person, message))
            reviewed = state.by_id[message.submission]
            reply["reviewed"] = reviewed.reviews.get(person) == message.approve
            if reviewed.is_reviewable(person):  # It was revised, and is shown again.
                return reply | await self._with_changes(await self.submissions.for_review(person, reviewed))
        after = (
            0 if "corrections" in reply else message.after
        )  # They wait now, and have lower numbers than the document.
        waiting = (other for other in state.to_review(person, after) if message.documents or not other.document)
        return reply | await self._with_changes(await self.submissions.for_review(person, next(waiting, None)))

    async def _log_review(self, person: str, message: m.ReviewSubmission) -> dict[str, Any]:
        log, id = self.submissions.log, message.submission
        reason, unix_s = moderation.checked_reason(message.reason), self.effects.unix_s()
        if not message.private:
            approve, seen_at = message.approve, message.seen_at
            return await log.act(lambda state: reviews.review(state, person, id, approve, reason, unix_s, seen_at))
        if message.approve:
            raise UsageError("expected a rejection together with private, found an approval")
        marks = await self._marks(id)
        return await log.act(lambda state: reviews.reject_as_private(state, person, id, marks, reason, unix_s))

    async def _marks(self, id: str) -> list[str]:
        """Returns the marks by which a repetition of a submission is recognized; none if its text is gone."""
        submission = self.submissions.log.state.by_id.get(id)
        if submission is None or (text := await self.submissions.text(id)) is None:
            return []
        return private.logged_marks(_content(submission, text))

    async def undo(self, person: str, id: str, seen: int) -> dict[str, Any]:
        submissions, unix_s = self.submissions, self.effects.unix_s()
        undone = moderation.find(await submissions.fresh(), id)
        outcome = await self.rebinding.naming(
            lambda: submissions.log.act(lambda state: reviews.undo(state, person, id, unix_s, seen))
        )
        reply = await submissions.for_review(person, undone if undone.is_reviewable(person) else None)
        return await self._with_changes(reply) | outcome

    async def _with_changes(self, reply: dict[str, Any]) -> dict[str, Any]:
        """Adds to the next submission the version that it ``replaces``, or the ``changes`` of its passages."""
        if reply["next"] is None:
            return reply
        state = self.submissions.log.state
        following, shown = state.by_id[reply["next"]["id"]], reply["next"] | {"seen": state.position}
        if following.document and (current := state.documents.get(following.lineage)):
            shown["replaces"] = current.id
        if following.suspended:
            shown["changes"] = await self.rebinding.changes(following)
        return reply | {"next": shown}

    async def to_correct(self, before: int) -> dict[str, Any]:
        waiting = moderation.to_correct(await self.submissions.fresh())
        older = [one for one in waiting if not before or one.number < before]
        shown = await self.submissions.shown(older[:PAGE])
        return {"submissions": shown, "more": len(older) > PAGE, "total": len(waiting)}

    async def moderate(self, message: m.ModerateSubmission, actor: Actor) -> dict[str, Any]:
        who = moderation.attribution(actor, self.effects.unix_s()) | {
            "via": message.via[:_VIA_CHARACTERS],
            "reason": moderation.checked_reason(message.reason),
        }
        submissions = self.submissions
        state = await submissions.fresh()
        submission = moderation.find(state, message.submission)
        marks = await self._marks(submission.id) if message.private else None
        outcome = await submissions.log.act(
            lambda state: moderation.moderate(state, submission, message.action, who, message.seen, marks)
        )
        affected = versions.removed_with(state, submission)
        if submission.status == WITHDRAWN:
            await submissions.delete_texts([version.id for version in affected])
        datasets = [] if message.action == "reopen" else await submissions.datasets_holding(affected)
        return outcome | {"submission": (await self._described([submission]))[0], "datasets": datasets}

    async def search(self, message: m.SearchSubmissions, actor: Actor) -> dict[str, Any]:
        """Returns one page of matching submissions, newest first, and the cursor ``before`` of the next page; 0 = there is none."""
        state = await self.rebinding.check()
        if message.summary:
            pending = [version for version in chain(*state.lineages.values()) if version.status == PENDING]
            paused = Rebinding.waiting(state)
            reviewable = sum(submission.is_reviewable(actor.organizer) for submission in (*pending, *paused))
            counts = {"documents": len(pending), "unanswered": state.counts[UNANSWERED], "reviewable": reviewable}
            namesakes = sum(len(versions.named(state, name)) > 1 for name in state.lineages_named)
            return counts | {"namesakes": namesakes} | await self.rebinding.named(paused)
        if message.submission:
            found_one = moderation.find(state, message.submission)
            (described,) = await self._described([found_one])
            changes = {"changes": await self.rebinding.changes(found_one)} if found_one.suspended else {}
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
            texts = await concurrently(self.effects, self.submissions.text, [one.id for one in scanned])
            pairs = zip(scanned, texts, strict=True)
            found = [one for one, text in pairs if text and wanted in _folded(" ".join(_texts_in(one, text)))]
        before = scanned[-1].number if more else 0
        if len(found) > PAGE:
            before = found[PAGE - 1].number
        return {"submissions": await self._described(found[:PAGE]), "before": before}

    async def _described(self, submissions: list[Submission]) -> list[dict[str, Any]]:
        """Returns submissions with their authors and histories, as only producers and organizers see them."""
        directory = await self.directory.fresh()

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

        def consequences(submission: Submission) -> dict[str, Any]:
            """Returns the versions that a deletion takes along, and the log position for which that holds."""
            state = self.submissions.log.state
            others = [
                {"name": (other.document or {})["name"], "author": name(other.author or other.organizer)}
                | {"number": other.number, "unix_s": other.unix_s}
                | other.shown_status()
                for other in versions.removed_along(state, submission)
            ]
            return {"removed_along": others, "seen": state.position}

        # They come first, so that a change during the reads makes an action on the older state fail.
        before = {submission.id: consequences(submission) for submission in submissions}
        shown, histories = await self.submissions.shown(submissions), await self.submissions.histories(submissions)
        return [
            item
            | before[one.id]
            | {
                "author": name(one.author or one.organizer),
                "history": list(map(event, entries)),
                "reasons": moderation.reasons(entries),
            }
            for one, item, entries in zip(submissions, shown, histories, strict=True)
        ]


def _content(submission: Submission, text: bytes) -> RatedExample | DocumentText:
    return DocumentText.from_bytes(text) if submission.document else RatedExample.from_bytes(text)


def _texts_in(submission: Submission, text: bytes) -> list[str]:
    """Returns all that people have written in a submission's stored text."""
    content = _content(submission, text)
    if isinstance(content, DocumentText):
        return [content.name, content.title, *(f"{passage.heading} {passage.text}" for passage in content.passages)]
    return [*(turn["content"] for turn in content.prompt), content.chosen, content.rejected]


def _folded(text: str) -> str:
    return " ".join(text.casefold().split())
