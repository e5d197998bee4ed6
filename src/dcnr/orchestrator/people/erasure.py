"""Answers the requests of :mod:`dcnr.protocol.messages.erasure`.

An erasure is logged as begun before it deletes anything, and the name goes last, so that an interrupted one is seen and can be repeated.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any

from dcnr.community.people import erasure, labels
from dcnr.community.people.actions import outcome_of
from dcnr.community.people.directory import ERASED, REQUESTED, Directory, Person
from dcnr.community.people.log import EVIDENCE, LABELS, submission_of, text_key, tombstone_key
from dcnr.community.people.organizers import Actor, check_change
from dcnr.errors import Refused
from dcnr.orchestrator.people.changes import PeopleChanges
from dcnr.orchestrator.people.erasure_plans import ErasurePlans
from dcnr.orchestrator.people.labels import read_label
from dcnr.orchestrator.people.own_data import own_data
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.protocol import messages as m


@dataclass(eq=False, repr=False)
class Erasure:
    """The handlers of the requests about a person's data."""

    plans: ErasurePlans
    changes: PeopleChanges

    def __post_init__(self) -> None:
        changes = self.changes
        self._effects, self._directory, self._submissions = changes.effects, changes.directory, changes.submissions

    async def own_data(self, message: m.GetOwnData, person: Person) -> dict[str, Any]:
        votes = await self.changes.votes.fresh()
        return await own_data(self._effects, self._submissions, votes, person, message.after)

    async def plan(self, message: m.GetErasurePlan) -> dict[str, Any]:
        return asdict(await self.plans.of(erasure.find(await self._directory.fresh(), message.person, message.name)))

    async def deliver_label(self, label: str, data: bytes) -> None:
        """Stores a label that was set aside. If its person is erased, a tombstone makes the sender delete it. Raises ``ValueError``."""
        if not labels.owner_of(label) or not labels.text_of(label, data):
            raise ValueError("expected a label")
        if await self._effects.read(tombstone_key(label)) is None:
            await self._effects.write(text_key(label), data)
        if labels.owner_of(label) in (await self._submissions.fresh()).erased:
            await self._submissions.delete_texts([label])

    async def request(self, message: m.RequestErasure, person: Person) -> dict[str, Any]:
        stage = REQUESTED if message.requested else ""
        if person is self._directory.state.owner:
            raise Refused("this needs a personal key", reason_code="not_a_person")
        outcome = await self._directory.act(lambda directory: erasure.request(directory, person.id, stage))
        return {"erasure": person.erasure} | outcome

    async def erasable(self) -> dict[str, Any]:
        directory = await self._directory.fresh()
        people = [
            {
                "person": person.id,
                "name": person.name,
                "added_unix_s": person.added_unix_s,
                "stage": person.erasure,
                "removed": person.id in directory.removed,
                "organizer": person.organizer and person.id in directory.people,
            }
            for person in (*directory.people.values(), *directory.removed.values())
            if person.erasure != ERASED
        ]
        return {"people": people}

    async def erase(self, message: m.ErasePerson, actor: Actor) -> dict[str, Any]:
        """Returns the outcome with the plan that was carried out, or if it is overtaken, with the present one."""
        directory, id = await self._directory.fresh(), message.person
        person = erasure.find(directory, id, "")
        check_change(directory, actor, directory.people.get(id))
        plan = await self.plans.of(person)
        if overtaken := plan.overtaken(message.seen):
            return asdict(plan) | outcome_of(overtaken)
        plan.check(message.confirmed)
        beginning = await self.changes.act(actor, partial(erasure.begin, id=id, planned_at=plan.stage))
        if "by" in beginning:
            return asdict(await self.plans.of(person)) | beginning
        await self.changes.act(actor, partial(Directory.remove, id=id))
        (await self.plans.of(person)).check(message.confirmed)  # A document may have been approved meanwhile.
        while id not in (await self._submissions.fresh()).erased:  # Another orchestrator may log a last submission.
            await self._submissions.withdraw(id, None)
            await self._submissions.log.commit(partial(erasure.seal, person=id))
        sealed = await self.plans.of(person)  # A freeze or a session may have come before the seal.
        sealed.check(message.confirmed)
        for dataset in sealed.datasets:
            await self._effects.delete_dataset(dataset)
        await self._submissions.delete_texts([EVIDENCE + one for one in await self.plans.evidence_of(person)])
        await self._delete_labels(person)
        outcome = await self._directory.act(partial(Directory.advance_erasure, id=id, stage=ERASED))
        done = replace(plan, stage=ERASED, datasets=plan.datasets | sealed.datasets)
        return asdict(replace(done, remains=sealed.remains, subjects=sealed.subjects)) | outcome

    async def _delete_labels(self, person: Person) -> None:
        """Deletes the person's labels, others' reasons about the person's submissions, and the name where a crash has left it unlogged."""
        stored = list(map(submission_of, await self._effects.listed(LABELS)))
        own = [submission for submission in self._submissions.log.state.all if submission.author == person.id]
        about = {entry.get("label") for history in await self._submissions.histories(own) for entry in history}
        about.update(await self._unlogged_names(person, stored))
        due = [label for label in stored if label in about or labels.owner_of(label) == person.id]
        await self._submissions.delete_texts([label for label in due if label != person.label])
        await self._submissions.delete_texts([person.label] if person.label else [])

    async def _unlogged_names(self, person: Person, stored: list[str]) -> list[str]:
        """Returns those labels that have the person's name, and that belong to nobody and never will."""
        strays = [label for label in stored if not self._directory.state.present_or_removed(labels.owner_of(label))]
        texts = await concurrently(self._effects, partial(read_label, self._effects), strays)
        named = [label for label, text in zip(strays, texts, strict=True) if erasure.is_name_of(person, text)]
        if not named:
            return []
        await self._directory.commit(partial(erasure.fence, person=person.id))
        namesakes = await self.plans.namesakes(person)
        present = self._directory.state.present_or_removed
        return [label for label in named if (owner := labels.owner_of(label)) not in namesakes and not present(owner)]
