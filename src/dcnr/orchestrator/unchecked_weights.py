"""Follows unchecked steps from a session's log into releases, and into the weights that are trained on top of them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from typing import Any

from dcnr.community.people.provenance import describe_unchecked
from dcnr.errors import ProtocolError, Refused, UnknownName
from dcnr.ids import Sha256
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Flow
from dcnr.protocol.ranges import Ranges
from dcnr.protocol.session.audit_facts import AuditFacts, within, without
from dcnr.protocol.session.log import Base
from dcnr.protocol.session.release import CopiedCheckpoint, Release, Releases, release_in


def _marks(session: str, manifest: str, steps: Iterable[tuple[int, int]]) -> list[m.UncheckedSteps]:
    return [m.UncheckedSteps(session=session, manifest=manifest, first=first, last=last) for first, last in steps]


def copy_of(owner: Owner, commit: Base) -> tuple[CopiedCheckpoint, list[m.UncheckedSteps]]:
    """Describes a checkpoint that is about to be copied, and the unchecked steps that its own session has added."""
    init, manifest = owner.record.init, commit.manifest or ""
    parent = "" if init is None else release_in(init) or init.manifest
    copy = CopiedCheckpoint(
        session=owner.id, step=commit.step, manifest=manifest, index=owner.state.last, parent=parent
    )
    return copy, _marks(owner.id, manifest, owner.state.audits.doubtful(commit.step))


@dataclass(eq=False, repr=False)
class UncheckedWeights:
    """Keeps the unchecked steps of weights in the release log, where they outlast their sessions. ``append`` writes to that log."""

    effects: Effects
    sessions: Sessions
    state: Releases
    described: dict[str, Release]
    append: Callable[..., Flow[bool]]

    def of_release(self, key: str) -> tuple[m.UncheckedSteps, ...]:
        """The unchecked steps in the weights with this release id or manifest, and in all from which they descend, even deleted ones."""
        if key in self.state.copied:
            return *self._own(key), *self.of_release(self.state.copied[key].parent)
        return self.of_release(self.described[key].base_id) if key in self.described else ()

    def _own(self, key: str) -> list[m.UncheckedSteps]:
        """The logged steps of a copied checkpoint, and those that later verdicts of its session have discarded or could not undo,
        unless they are verified."""
        copy, steps = self.state.copied[key], list(self.state.unchecked[key])
        try:
            facts = self.sessions.find(copy.session).state.audits
        except UnknownName:
            facts = AuditFacts()
        if targets := [verdict.target for verdict in facts.verdicts if verdict.suspect and verdict.index > copy.index]:
            kept_step = min(copy.step, *targets)
            steps += _marks(copy.session, copy.manifest, within(facts.unchecked, 1, kept_step))
            if kept_step < copy.step:
                steps += _marks(copy.session, "", ((kept_step + 1, copy.step),))
        verified = _marks(copy.session, copy.manifest, self.state.verified.get(copy.manifest, ()))
        return list(dict.fromkeys(self._except(steps, verified)))

    def _present_id(self, session: str) -> str:
        """The id of a session in this store. A store that continues another one gives all sessions new ids."""
        try:
            return self.sessions.find(session).id
        except UnknownName:
            return session

    def _except(
        self, marks: Iterable[m.UncheckedSteps], others: Collection[m.UncheckedSteps]
    ) -> list[m.UncheckedSteps]:
        """Removes from ``marks`` the steps of the same sessions in ``others``, whichever checkpoints they name."""
        left = []
        for mark in marks:
            steps: Ranges = ((mark.first, mark.last),)
            for other in others:
                if self._present_id(other.session) == self._present_id(mark.session):
                    steps = without(steps, other.first, other.last)
            left += _marks(mark.session, mark.manifest, steps)
        return left

    async def record(self, key: str, copy: CopiedCheckpoint, steps: Sequence[m.UncheckedSteps]) -> None:
        """Logs the result of :func:`copy_of` for the weights with this release id or manifest."""
        while self.effects.community is not None:
            if await self.append("audited", weights=key, checkpoint=asdict(copy), unchecked=list(map(asdict, steps))):
                return

    async def outlast(self, owner: Owner) -> None:
        """Logs what later verdicts say about the copied checkpoints of a session that is about to be deleted."""
        for key, copy in list(self.state.copied.items()):
            if self._present_id(copy.session) == owner.id and (steps := self._own(key)):
                await self.record(key, copy, steps)

    def accepted(self, release: Release) -> dict[str, Any]:
        """The field of a ``promote`` entry that records the release's unchecked steps at this moment."""
        steps = self.of_release(release.id)
        return {"unchecked": list(map(asdict, steps))} if steps else {}

    def warnings(self) -> tuple[str, ...]:
        """The warning that the current release has unchecked steps, which a verdict may add long after its promotion."""
        steps = self.of_release(self.state.current)
        return (f"in the current release, {describe_unchecked(steps)}",) if steps else ()

    def check(self, name: str, steps: Sequence[m.UncheckedSteps]) -> None:
        """Raises :class:`Refused` if these steps keep weights from votes and promotions. It tolerates those with which
        a release was promoted, whose sessions may be gone, unless a verdict has discarded them."""
        kept = [part for part in steps if part.manifest]
        for id, accepted in self.state.accepted.items():
            discarded = [part for part in self.of_release(id) if not part.manifest]
            kept = self._except(kept, self._except(accepted, discarded))
        steps = [*kept, *(part for part in steps if not part.manifest)]
        if steps:
            raise Refused(f"in {name!r}, {describe_unchecked(steps)}")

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
        manifests += await self._recomputed(owner, message.manifests)
        while not await self.append("verified", manifests=manifests, first=message.first, last=end.step):
            pass
        return m.Controlled(session=owner.id, state=owner.status)

    async def _recomputed(self, owner: Owner, verified: Sequence[str]) -> list[str]:
        """The manifests of a session's copied checkpoints that have the states of a verified one. A checkpoint that is computed again
        after a rollback has another manifest, even if all its bits are equal."""
        copied = [copy.manifest for copy in self.state.copied.values() if self._present_id(copy.session) == owner.id]
        states = {}
        for sha256 in dict.fromkeys((*verified, *copied)):
            with suppress(ProtocolError):
                manifest = await owner.commits.read(Sha256(sha256))
                states[sha256] = manifest.step, {vnode: stored.sha256 for vnode, stored in manifest.states.items()}
        sound = [states[sha256] for sha256 in verified if sha256 in states]
        return [sha256 for sha256 in copied if sha256 not in verified and states.get(sha256) in sound]
