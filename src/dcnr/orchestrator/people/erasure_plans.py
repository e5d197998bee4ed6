"""Finds what the store has of a person, for the plan of an erasure."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from dcnr.community.people import corrections, moderation, versions
from dcnr.community.people.directory import Directory, Person
from dcnr.community.people.erasure import Plan, digest, is_name_of
from dcnr.community.people.set_aside import SetAside
from dcnr.community.people.submission import APPROVED, REPLACED, WITHDRAWN, Submission
from dcnr.community.people.submissions import is_frozen_name
from dcnr.community.people.votes import Votes
from dcnr.community.trust.evidence import PREFIX as EVIDENCE
from dcnr.community.trust.evidence import described, description_key
from dcnr.community.trust.responses import WrongResponse
from dcnr.errors import ProtocolError
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.datasets import stored_datasets
from dcnr.orchestrator.people.labels import revealed
from dcnr.orchestrator.people.stored_log import StoredLog, concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.phase import ENDED, Phase
from dcnr.orchestrator.releases import StoredReleases

_ID_DIGITS = 12


@dataclass(eq=False, repr=False)
class ErasurePlans:
    effects: Effects
    directory: StoredLog[Directory]
    submissions: StoredSubmissions
    votes: StoredLog[Votes]
    releases: StoredReleases
    sessions: Sessions
    _set_aside: StoredLog[SetAside] = field(init=False)

    def __post_init__(self) -> None:
        self._set_aside = StoredLog(self.effects, SetAside())

    async def of(self, person: Person) -> Plan:
        state = await self.submissions.fresh()
        own = [submission for submission in state.all if submission.author == person.id]
        was_approved = any(submission.spans or submission.status == APPROVED for submission in own)
        holding = dict(moderation.holding(state, own))
        datasets, loose_shards = await self._frozen(holding) if was_approved else ({}, set())
        await self.sessions.all_fresh()
        await self.releases.fresh()
        sessions, releases = self._trained_on({*holding, *datasets})
        votes = await self.votes.fresh()
        reading = (owner for owner in sessions if owner.record.dataset in datasets and owner.status not in ENDED)
        if votes.training and was_approved:  # It is named in place of its session.
            reading = (owner for owner in reading if not owner.record.nonce.startswith(votes.training.nonce))
        obstacles = {
            "training": [votes.training.name] if votes.training and was_approved else [],
            "sessions": list(map(_session_name, reading)),
            "votes": [str(votes.running.number)] if votes.running and votes.running.candidate in releases else [],
        }
        derived = self._derived(own)
        remains = {
            "releases": list(releases.values()),
            "sessions": list(map(_session_name, sessions)),
            "submissions": [str(submission.number) for submission in derived],
            "documents": [
                submission.document["name"]
                for submission in state.all
                if submission.document and submission.organizer == person.id and submission.status != WITHDRAWN
            ],
            "entries": await self._entries([person.id, *(submission.id for submission in own)]),
            "shards": [str(len(loose_shards))] if loose_shards else [],
            "evidence": await self._other_evidence(person),
            "invites": list(person.invites),
            "namesakes": await self.namesakes(person),
        }
        derived_ids = [submission.id for submission in derived]
        subjects = await concurrently(self.effects, lambda id: self.submissions.title(state.by_id[id]), derived_ids)
        directory = await self.directory.fresh()
        going = state.by_author.get(person.id, {})
        files = {id: submission.document["name"] for id, submission in going.items() if submission.document}
        in_use, earlier = ([id for id in files if going[id].status == status] for status in (APPROVED, REPLACED))
        returning = versions.returning(state, person.id)
        lineages = {version.lineage for version in returning}
        answers = corrections.in_force(state, directory, needs_review=self.effects.community is not None)
        return Plan(
            person=person.id,
            name=person.name,
            stage=person.erasure,
            submissions=len(going),
            documents={id: files[id] for id in (*in_use, *earlier)},
            earlier=earlier,
            staying=[id for id in in_use if going[id].lineage in lineages],
            uploads=[name for id, name in files.items() if going[id].status not in (APPROVED, REPLACED)],
            answers=sum(correction.author == person.id for correction in answers),
            returning=[version.document["name"] for version in returning if version.document],
            datasets=datasets,
            obstacles={kind: names for kind, names in obstacles.items() if names},
            remains={kind: names for kind, names in remains.items() if names},
            subjects={str(submission.number): subject for submission, subject in zip(derived, subjects, strict=True)},
            seen=digest(person.erasure, going, in_use, earlier, datasets, (version.id for version in returning)),
        )

    async def namesakes(self, person: Person) -> list[str]:
        """Returns the ids of the others who have or had a person's name, also of those whose addition waits for a governor."""
        ids = [other.id for other in (await self.directory.fresh()).all_named(person.name)]
        for offer in list((await self._set_aside.fresh()).waiting.values()):
            if offer.decision["log"] == "directory" and "name" in offer.decision:
                decision = await revealed(self.effects, offer.decision)
                if is_name_of(person, str(decision["name"])):
                    ids.append(str(decision.get("person")))
        return [id for id in dict.fromkeys(ids) if id != person.id]

    async def _frozen(self, holding: Collection[str]) -> tuple[dict[str, str], set[str]]:
        """Returns the names of the stored ones of these datasets, by id, and the shards of no dataset. An interrupted freeze leaves
        such shards, or a dataset that is not recorded. That counts too, because its examples are unknown."""
        stored, loose_shards = await stored_datasets(self.effects)
        recorded = self.submissions.log.state.datasets
        unrecorded = (id for id, manifest in stored.items() if id not in recorded and is_frozen_name(manifest.name))
        return {id: stored[id].name for id in (*holding, *unrecorded) if id in stored}, loose_shards

    def _trained_on(self, datasets: Collection[str]) -> tuple[list[Owner], dict[str, str]]:
        """Returns the sessions, and the names of the releases by id, whose weights were trained on these datasets, also in an ancestor."""
        owners = [owner for owner in self.sessions.oldest_first() if owner.phase is not Phase.DELETED]
        releases = self.releases.readable
        sources: dict[str, set[Any]] = {}
        ids = {release.name: id for id, release in self.releases.described.items()}
        for id, release in self.releases.described.items():
            parent = ids.get(str(release.origin.get("base")))  # Its session may be deleted.
            sources[id] = {release.dataset, release.base_id, release.origin.get("session"), parent}
        for owner in owners:
            base, init = self.releases.base(owner.record), owner.record.init
            sources[owner.id] = {owner.record.dataset, base and base.id, init and init.session}
        trained = set(datasets)
        while more := {id for id, parents in sources.items() if id not in trained and parents & trained}:
            trained |= more
        names = {id: release.name for id, release in releases.items() if id in trained}
        return [owner for owner in owners if owner.id in trained], names

    def _derived(self, own: Sequence[Submission]) -> list[Submission]:
        """Returns the submissions of others that have text of these: a correction has the question of the answer that it corrects, and
        a document's later version has the sentences that it has not changed."""
        ids = {submission.id for submission in own}
        first = {submission.lineage: submission.number for submission in reversed(own) if submission.document}
        others = (
            other for other in self.submissions.log.state.all if other.id not in ids and other.status != WITHDRAWN
        )
        return [other for other in others if other.corrects in ids or other.number > first.get(other.lineage, math.inf)]

    async def _entries(self, ids: Sequence[str]) -> list[str]:
        """Returns the store keys of the log entries that have a text of or about these people or submissions, and no label."""
        await self._set_aside.fresh()
        logs: tuple[StoredLog[Any], ...] = self.directory, self.submissions.log, self._set_aside
        return sorted({log.state.key(number) for log in logs for id in ids for number in log.unlabeled.get(id, ())})

    async def evidence_of(self, person: Person) -> list[str]:
        """Returns the ids of the evidence with a person's questions, and with those of version 0.6.0, which has not recorded who asked."""
        own = []
        for id in await self._evidence_ids():
            with suppress(ProtocolError):  # It was deleted meanwhile.
                evidence = described(await self.effects.read(description_key(id)) or b"")
                if isinstance(evidence, WrongResponse) and (evidence.person == person.id or evidence.privacy is None):
                    own.append(id)
        return own

    async def _other_evidence(self, person: Person) -> list[str]:
        return sorted(id[:_ID_DIGITS] for id in {*await self._evidence_ids()} - {*await self.evidence_of(person)})

    async def _evidence_ids(self) -> list[str]:
        parts = (key.removeprefix(EVIDENCE).partition("/") for key in await self.effects.listed(EVIDENCE))
        return [id for id, _, name in parts if name == f"{id}.json"]


def _session_name(owner: Owner) -> str:
    return owner.record.name or owner.id[:_ID_DIGITS]
