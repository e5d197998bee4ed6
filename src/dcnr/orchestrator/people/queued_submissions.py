"""A standby's submissions and withdrawals, which wait in its queue (:mod:`dcnr.protocol.session.standby`) until the store is back."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from dcnr.community.people import versions
from dcnr.community.people.actions import Overtaken, outcome_of
from dcnr.community.people.directory import Person
from dcnr.community.people.examples import RatedExample, check_batch
from dcnr.community.people.submission import Submission
from dcnr.community.people.submissions import Submissions
from dcnr.errors import NoCapacity, StoreUnavailable, UnknownName
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.protocol.session.standby import QUEUE, RETRACT, SUBMIT, queue_key

WAITING = "waiting"
"""The status of a submission in a standby's queue."""


class QueuedSubmissions(StoredSubmissions):
    """The submissions in a standby's mirror together with those in its queue. An entry leaves the queue when the mirror has its outcome,
    so the queue is always read before the log."""

    def __init__(self, effects: Effects) -> None:
        super().__init__(effects)
        self._entries: dict[str, Submission] = {}
        """Cache of the queued submissions without their texts, by key."""

    async def fresh(self) -> Submissions:
        """Returns the mirror's newest state. Only the store logs a change of the number of approvals."""
        return await self.log.fresh()

    async def queued_withdrawals(self) -> set[str]:
        return {key.rpartition("/")[2] for key in await self._effects.listed(queue_key(RETRACT, ""))}

    def start_sweeping(self) -> None:
        """Does nothing: the store sweeps its texts, and the mirror follows it."""

    async def _queue(self) -> tuple[list[Submission], set[str], Submissions]:
        """Returns the waiting submissions, oldest first, the ids whose withdrawals wait, and the mirror's newest state."""
        keys = await self._effects.listed(QUEUE)
        submitted = [key for key in keys if key.startswith(queue_key(SUBMIT, ""))]
        entries = {key: self._entries[key] for key in submitted if key in self._entries}
        unknown = [key for key in submitted if key not in entries]
        for key, data in zip(unknown, await concurrently(self._effects, self._effects.read, unknown), strict=True):
            with suppress(ValueError, TypeError, KeyError):  # It was delivered meanwhile, or is damaged.
                value = json.loads(data or b"")
                entries[key] = Submission(
                    id=value["id"],
                    number=0,
                    author=value["person"],
                    unix_s=value["unix_s"],
                    trains=True,
                    status=WAITING,
                )
        self._entries, state = entries, await self.fresh()
        retracted = {key.rpartition("/")[2] for key in keys if key.startswith(queue_key(RETRACT, ""))}
        waiting = (one for one in entries.values() if state.awaits(one.id) and one.id not in retracted)
        return sorted(waiting, key=lambda one: (one.unix_s, one.id)), retracted, state

    def _examples(self, serialized: Sequence[bytes]) -> list[RatedExample]:
        """Leaves the settings as they are: the store checks them at the delivery."""
        check_batch(len(serialized), sum(map(len, serialized)))
        return [RatedExample.from_bytes(data) for data in serialized]

    async def ids_of(self, author: Person, serialized: Sequence[bytes]) -> dict[str, Any]:
        examples, (waiting, retracted, state) = self._examples(serialized), await self._queue()
        ids = [state.text_of(example, author.id, retracted)[0] for example in examples]
        queued = {submission.id for submission in waiting}
        return {"submissions": ids, "unknown": [id for id in ids if state.awaits(id) and id not in queued]}

    async def submit(
        self, author: Person, serialized: Sequence[bytes], edited: str = "", seen: Sequence[str] = ()
    ) -> dict[str, Any]:
        examples = self._examples(serialized)
        effects, (waiting, retracted, state) = self._effects, await self._queue()
        if not (retracted.isdisjoint(seen) and state.withdrawn.isdisjoint(seen)):
            return outcome_of(Overtaken(by="submission_withdrawn"))
        by_id = {state.text_of(example, author.id, retracted)[0]: example for example in examples}
        new = [id for id in by_id if state.awaits(id) and queue_key(SUBMIT, id) not in self._entries]
        if len(waiting) + len(new) > effects.limits.standby_queue:
            raise NoCapacity(
                f"{len(waiting):,} submissions wait here for the community's store: try again later",
                reason_code="standby",
            )
        self.count(author, len(new))
        entry = {"do": SUBMIT, "person": author.id, "unix_s": effects.unix_s(), "edited": edited}

        async def keep(id: str) -> None:
            await effects.write(queue_key(SUBMIT, id), json_bytes(entry | {"id": id, "example": by_id[id].to_json()}))

        await concurrently(effects, keep, new)
        approvals = 0 if effects.community is None else effects.community.charter.approvals
        reply = {"submissions": list(by_id), "new": len(new), "approvals": approvals, "waiting": True}
        return outcome_of(entry if new else None) | reply

    async def withdraw(self, person: str, ids: Sequence[str] | None, seen: int = 0) -> dict[str, Any]:
        """Queues withdrawals, also of waiting submissions: the store may have those from a call whose reply was lost.
        What the person has ``seen`` is not compared, because only the store knows the present state."""
        waiting, retracted, state = await self._queue()
        own = [*state.by_author.get(person, ()), *(one.id for one in waiting if one.author == person)]
        chosen = [id for id in own if id not in retracted] if ids is None else versions.with_history(state, ids)
        if not {*own, *retracted, *state.withdrawn}.issuperset(chosen):
            raise UnknownName("you have no such submission", reason_code="removed")
        return await self._retract(person, chosen, set(own), retracted)

    async def cancel(self, author: Person, ids: Sequence[str]) -> dict[str, Any]:
        waiting, retracted, state = await self._queue()
        known = {submission.id: submission for submission in waiting}
        known |= {id: state.by_id[id] for id in ids if id in state.by_id}
        own = [id for id in ids if id not in known or known[id].author == author.id]
        self.count(author, sum(id not in known and id not in retracted for id in own))
        return await self._retract(author.id, own, set(own), retracted)

    async def _retract(self, person: str, chosen: Sequence[str], own: set[str], retracted: set[str]) -> dict[str, Any]:
        """Deletes the ``chosen`` submissions from the queue, and queues the withdrawals of those that are the person's ``own``.
        ``retracted``: the ids whose withdrawals wait already."""

        async def retract(id: str) -> bool:
            if id in own:
                await self._effects.write(
                    queue_key(RETRACT, id), json_bytes({"do": RETRACT, "person": person, "id": id})
                )
            return await self.delete_object(queue_key(SUBMIT, id))

        if not all(await concurrently(self._effects, retract, chosen)):
            raise StoreUnavailable(
                "the submission is withdrawn, but the standby does not delete its text: try again",
                reason_code="not_deleted",
            )
        is_new = not retracted.issuperset(own.intersection(chosen))
        return {"outcome": "done" if is_new else "already", "withdrawn": len(chosen), "waiting": True}

    async def _by_author(self, person: str) -> dict[str, Submission]:
        waiting, retracted, state = await self._queue()
        stored = {id: one for id, one in state.by_author.get(person, {}).items() if id not in retracted}
        numbered = enumerate((one for one in waiting if one.author == person), len(state.all) + 1)
        return stored | {one.id: replace(one, number=number) for number, one in numbered}

    async def text(self, id: str) -> bytes | None:
        if (
            await self._effects.read(queue_key(RETRACT, id)) is not None
        ):  # The mirror has the text until the store is back.
            return None
        with suppress(ValueError, TypeError, KeyError):
            return json_bytes(json.loads(await self._effects.read(queue_key(SUBMIT, id)) or b"")["example"])
        return await super().text(id)
