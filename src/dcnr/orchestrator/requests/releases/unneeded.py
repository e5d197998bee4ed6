"""Decides which sessions, datasets and releases no release or rollback needs."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from dcnr.community.people.votes import CLOSED, LOST, Votes
from dcnr.errors import UnknownName
from dcnr.model.recipe.dataset import Manifest
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.phase import Phase
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import release_in

SESSION, DATASET, RELEASE, UPLOADS, ENCODER = "session", "dataset", "release", "uploads", "encoder"
UNRELEASED = "unreleased"
"""The reason of an item of which no release was made, and which a producer may therefore still want."""
_OVER = Phase.FINISHED, Phase.STOPPED, Phase.FAILED
_ID_CHARACTERS = 12


@dataclass(frozen=True, slots=True, kw_only=True)
class Item:
    """One thing that a cleanup deletes."""

    kind: str
    subject: str
    """The id of the session, dataset or release, or else a digest of the objects' keys."""
    name: str = ""
    reason: str = "unused"
    step: int = 0
    """A session's newest checkpoint. With another one, it is not the item that was shown."""

    @property
    def id(self) -> str:
        return f"{self.kind}:{self.subject}:{self.step}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Unneeded:
    """A view of the orchestrator's present state. Only the items that ``is_chosen`` accepts go, so what the others need stays too."""

    sessions: Sessions
    unread: Sequence[Record]
    """The store's other sessions, which another orchestrator has created, or whose log is damaged. They stay."""
    releases: StoredReleases
    votes: Votes
    datasets: Mapping[str, Manifest]
    is_served: Callable[[str], bool]
    is_chosen: Callable[[Item], bool]

    def items(self) -> list[Item]:
        """Returns the items in an order in which they can be deleted."""
        going = {item.subject: item for item in self._ended_sessions() if self.is_chosen(item)}
        kept = [*self.unread, *(owner.record for owner in self.sessions.oldest_first() if owner.id not in going)]
        for record in kept:  # It grows: a session finds its base release through the sessions from which it descends.
            if (parent := self._parent(record)) in going:
                kept.append(self.sessions.find(going.pop(parent).subject).record)
        return [*going.values(), *filter(self.is_chosen, (*self._datasets(kept), *self._candidates(kept)))]

    @property
    def is_freezing(self) -> bool:
        """Whether a training request has no session yet, and may come to need any dataset or shard."""
        records = (owner.record for owner in self.sessions.oldest_first())
        return self.votes.training is not None and not any(map(self._is_requested, records))

    def _session(self, id: str | int) -> str:
        """The present id of a session, which has another one after a takeover; '' = there is none."""
        try:
            return self.sessions.find(str(id)).id
        except UnknownName:
            return ""

    def _parent(self, record: Record) -> str:
        """The id of the session with whose checkpoint a session began; '' = there is none."""
        return "" if record.init is None else self._session(record.init.session)

    def _is_requested(self, record: Record) -> bool:
        """Whether a session is that of the active training request."""
        return self.votes.training is not None and record.nonce.startswith(self.votes.training.nonce)

    def _outcome(self, id: str) -> str:
        """``lost`` or ``closed``, for a release that has not won its vote and has never been the current one; otherwise ''."""
        vote = self.votes.about(id)
        is_rejected = vote is not None and vote.outcome in (LOST, CLOSED) and not self.releases.was_current(id)
        return vote.outcome if vote is not None and is_rejected else ""

    def _ended_sessions(self) -> Iterator[Item]:
        released, needed = set(), set()
        for id, release in self.releases.readable.items():
            session = self._session(release.origin["session"]) if "session" in release.origin else ""
            released.add((session, release.origin.get("step")))
            if self.votes.running is not None and self.votes.running.candidate == id:
                needed.add(session)
            # A release names only its last dataset, and an erasure has to find the earlier ones.
            if session and self._parent(self.sessions.find(session).record):
                needed.add(session)
            if not self._outcome(id):  # Only ``dcnr session verify`` can clear these steps.
                needed.update(self._session(steps.session) for steps in self.releases.unchecked.of_release(id))
        for owner in self.sessions.oldest_first():
            is_used = owner.id in needed or owner.commits.held or self._is_requested(owner.record)
            if owner.phase in _OVER and not is_used:
                step, name = owner.state.newest().step, owner.record.name or owner.id[:_ID_CHARACTERS]
                reason = "empty" if not step else "released" if (owner.id, step) in released else UNRELEASED
                yield Item(kind=SESSION, subject=owner.id, name=name, reason=reason, step=step)

    def _datasets(self, kept: list[Record]) -> Iterator[Item]:
        if self.is_freezing:
            return
        read = {record.dataset for record in kept}
        trained_on = {release.dataset for release in self.releases.readable.values()}
        for id, manifest in self.datasets.items():
            if id not in read:
                reason = "released" if id in trained_on else UNRELEASED
                yield Item(kind=DATASET, subject=id, name=manifest.name, reason=reason)

    def _candidates(self, kept: list[Record]) -> Iterator[Item]:
        readable = self.releases.readable
        bases = {release.origin.get("base") for release in readable.values()}  # A rollback may return to them.
        needed = {release_in(record.init) for record in kept}
        if self.votes.training is not None:
            needed.add(self.votes.training.base)
        for id, release in readable.items():
            is_base = release.name in bases or self.releases.state.adapters_of(id)
            if (outcome := self._outcome(id)) and not (is_base or id in needed or self.is_served(id)):
                yield Item(kind=RELEASE, subject=id, name=release.name, reason=outcome)
