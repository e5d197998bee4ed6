"""Follows unchecked steps from a session's log into releases, and into the weights that are trained on top of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass

from dcnr.errors import Refused, UnknownName
from dcnr.flow import Flow
from dcnr.orchestrator.community.rules import demands_auditor
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.people.provenance import describe_unchecked
from dcnr.protocol import messages as m
from dcnr.session.audit_facts import AuditFacts
from dcnr.session.log import Base
from dcnr.session.release import Release, Releases, release_in


@dataclass(eq=False, repr=False)
class UncheckedWeights:
    """Keeps the unchecked steps of weights in the release log, where they outlast their sessions. ``append`` writes to that log."""

    effects: Effects
    sessions: Sessions
    state: Releases
    described: dict[str, Release]
    append: Callable[..., Flow[bool]]

    def of_release(self, id: str) -> tuple[m.UncheckedSteps, ...]:
        if (release := self.described.get(id)) is None:
            return ()
        own = self._of_copy(id, str(release.origin.get("session", "")), release.origin.get("step"))
        return tuple(dict.fromkeys((*own, *self.of_release(release.base_id))))

    def _of_copy(self, key: str, session: str, step: object) -> list[m.UncheckedSteps]:
        """The unchecked steps in weights that were copied from a checkpoint, including those that a later verdict has discarded."""
        if key not in self.state.log_indexes or not isinstance(step, int):
            return []
        steps = list(self.state.unchecked[key])
        try:
            verdicts = self.sessions.find(session).state.audits.verdicts
        except UnknownName:
            return steps
        for verdict in verdicts:
            if verdict.suspect and verdict.index > self.state.log_indexes[key] and verdict.target < step:
                steps.append(m.UncheckedSteps(session=session, manifest="", first=verdict.target + 1, last=step))
        return steps

    async def record(self, key: str, steps: Sequence[m.UncheckedSteps], index: int) -> None:
        """Logs the unchecked steps of the weights with this release id or manifest, as of an ``index`` of their session's log."""
        while self.effects.community is not None:
            if await self.append("audited", weights=key, unchecked=list(map(asdict, steps)), index=index):
                return

    async def outlast(self, owner: Owner) -> None:
        """Logs what later verdicts say about the releases of a session that is about to be deleted."""
        for id, release in list(self.described.items()):
            if release.origin.get("session") == owner.id and (steps := self.of_release(id)):
                await self.record(id, steps, owner.state.last)

    def of_checkpoint(self, owner: Owner, commit: Base) -> list[m.UncheckedSteps]:
        """The unchecked steps in a session's checkpoint, including those in its initial weights."""
        steps = [
            m.UncheckedSteps(session=owner.id, manifest=commit.manifest or "", first=first, last=last)
            for first, last in owner.state.audits.doubtful(commit.step)
        ]
        if id := release_in(owner.record.init):
            steps += self.of_release(id)
        elif (source := owner.record.init) is not None:
            steps += self._of_copy(source.manifest, source.session, source.step)
        return steps

    def check(self, name: str, steps: Sequence[m.UncheckedSteps]) -> None:
        """Raises :class:`Refused` if the charter keeps weights with these steps from votes and promotions. It tolerates those that have
        been in the community's model already, whose sessions may be gone."""
        if not demands_auditor(self.effects):
            return
        for id in sorted(self.state.once_current):
            tolerated = *self.state.unchecked.get(id, ()), *self.of_release(id)
            steps = [part for part in steps if part not in tolerated]
        if steps:
            raise Refused(f"the charter demands audited training, but in {name!r}, {describe_unchecked(steps)}")

    async def check_release(self, release: Release) -> None:
        """Like :meth:`check`, after reading the verdicts that other orchestrators have logged."""
        if self.effects.community is not None:
            await self.sessions.all_fresh()
            self.check(release.name, self.of_release(release.id))

    async def verified(self, message: m.RecordVerification, owner: Owner) -> m.Controlled:
        """Clears verified steps in their session and in all weights that have them. Raises :class:`Refused`."""
        commits = owner.state.commits
        end = next((commit for commit in commits if commit.manifest in message.manifests[-1:]), None)
        if end is None or not 0 < message.first <= end.step:
            raise Refused("the session does not have the verified checkpoint any more: suspend it, and verify it again")

        def change(facts: AuditFacts) -> AuditFacts:
            return facts.verified(message.first, end.step) if end in owner.state.commits else facts

        await owner.log.update_audits(change)
        manifests = [*message.manifests, *(commit.manifest for commit in commits if commit.step > end.step)]
        while not await self.append("verified", manifests=manifests, first=message.first, last=end.step):
            pass
        return m.Controlled(session=owner.id, state=owner.status)
