"""Semi-synchronous replication: the reply to a decision waits until one standby has it, or says that it is on one machine only."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from dcnr.base.limits import Limits
from dcnr.community.trust.takeover import expects_standby
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.runtime.store.standby.changes import CURRENT, DECISIONS, PARTS, Changes
from dcnr.runtime.store.standby.reports import Standbys

_DECISIONS = (
    *(m.PublishCharter, m.PublishVoteCharter, m.PublishAuditCharter, m.Certify, m.BlockPeer),
    *(m.CreateInvite, m.CreateCopyInvite, m.RevokeInvite, m.Join, m.ChangePerson, m.SetConsent, m.OpenQuestions),
    *(m.CreateJoinLink, m.RevokeJoinLink, m.JoinByLink, m.SetOrganizer),
    *(m.RequestErasure, m.ErasePerson),
    *(m.SubmitExamples, m.SubmitQuestion, m.WithdrawExamples, m.ReviewSubmission, m.UndoReview, m.ModerateSubmission),
    *(m.AddDocument, m.UploadDocument, m.SetDocumentDate, m.KeepAddressing, m.SetEncoder, m.RecordDataset),
    *(m.RestoreDocument, m.RetireDocument),
    *(m.LendMachine, m.DecideMachine, m.ProposeMachine),
    *(m.OpenVote, m.CloseVote, m.CastBallot, m.AcceptSetAside),
    *(m.RequestTraining, m.CancelTraining, m.ReportTraining),
)
_RELEASE_DECISIONS = m.PromoteSession, m.RollBackModel, m.DeleteRelease, m.RecordVerification, m.CleanUp


def feed_for(request: m.Message) -> str:
    """Returns the feed that a standby must confirm before a request is acknowledged; '' = the request decides nothing."""
    match request:
        case m.ReviewSubmission(submission="") | m.JoinByLink(check_only=True) | m.OpenVote(candidate=""):
            return ""
        case m.AsOrganizer():
            return feed_for(request.request)
    if isinstance(request, _RELEASE_DECISIONS):
        return CURRENT
    return DECISIONS if isinstance(request, _DECISIONS) else ""


def on_one_machine(reply: m.Message) -> m.Message:
    """Marks a reply as that of a write which only one machine has. Replies to machines have no such field."""
    return replace(reply, single_copy=True) if hasattr(reply, "single_copy") else reply  # type: ignore[type-var]


class Barrier:
    """Tracks how far each standby has confirmed the feeds of ``changes``, and lets replies wait for that."""

    def __init__(self, changes: Changes, standbys: Standbys, limits: Limits) -> None:
        self._changes, self._standbys, self._limits = changes, standbys, limits
        self._positions: dict[str, dict[PeerId, int]] = {name: {} for name in PARTS}
        self._given_up = dict.fromkeys(PARTS, -1)
        """For each feed, the highest position that was acknowledged without a confirmation."""
        self._sent_at: dict[PeerId, float] = {}
        """When each standby was told of the decisions that it has yet to confirm."""
        self._asleep: set[PeerId] = set()
        """The standbys that were silent while a reply waited. They are not waited for until they report again."""
        self._slow: set[PeerId] = set()
        """The standbys that have reported, but not confirmed in time. They are not waited for until they confirm something in time."""

    def is_asleep(self, peer: PeerId) -> bool:
        return peer in self._asleep

    def holders(self) -> list[m.StandbyState]:
        """Returns the living standbys that have had a complete copy, from which the community could continue."""
        return [state for state in self._standbys.states() if self._standbys.is_living(state) and state.age_s >= 0]

    def awaited(self) -> list[m.StandbyState]:
        return [state for state in self.holders() if state.peer not in self._asleep | self._slow]

    def confirmed(self, feed: str) -> int:
        """Returns the highest position of a feed that a standby of the charter has confirmed; -1 = none has."""
        positions = self._positions[feed]
        return max((positions.get(state.peer, -1) for state in self._standbys.states()), default=-1)

    def has_given_up(self, feed: str) -> bool:
        """Whether a decision of this feed was acknowledged, and is still unconfirmed. Others are only on their way."""
        unconfirmed = self._changes.unconfirmed[feed]
        return bool(unconfirmed) and unconfirmed[0][0] <= self._given_up[feed]

    async def acknowledge(self, feed: str, reply: m.Message) -> m.Message:
        """Waits briefly until a standby has all of a feed so far, and returns the reply, which says so if none has."""
        if not feed or isinstance(reply, m.Refusal) or not expects_standby(self._standbys.community.charters):
            return reply
        position, wait_s = self._changes.feeds[feed].position, self._limits.mirror_wait_s

        def is_confirmed() -> bool:
            return self.confirmed(feed) >= position

        if is_confirmed() or (self.awaited() and await self._changes.until(is_confirmed, wait_s)):
            return reply
        for state in self.awaited():
            if state.silent_s >= wait_s:
                self._asleep.add(state.peer)
            elif feed == DECISIONS:  # Weights may take hours on a good connection.
                self._slow.add(state.peer)
        self._given_up[feed] = max(self._given_up[feed], position)
        return on_one_machine(reply)

    def heard(self, peer: PeerId) -> None:
        self._asleep.discard(peer)

    def _confirm(self, peer: PeerId, feed: str, position: int) -> None:
        if not any(state.peer == peer for state in self.holders()):
            return  # It repeats its position when its first copy is complete.
        if position > self._changes.feeds[feed].position:
            return
        self._positions[feed][peer] = position
        sent_at = self._sent_at.pop(peer, None) if feed == DECISIONS else None
        if sent_at is not None and asyncio.get_running_loop().time() - sent_at < self._limits.mirror_wait_s:
            self._slow.discard(peer)
        unconfirmed = self._changes.unconfirmed[feed]
        while unconfirmed and unconfirmed[0][0] <= position:
            unconfirmed.popleft()
        self._changes.notify()

    async def follow(self, message: m.FollowChanges) -> m.StoreChanges:
        """Takes a standby's confirmation, and returns the next keys of the feed as soon as there are any."""
        changes, name = self._changes, CURRENT if message.feed == CURRENT else DECISIONS
        feed, keys = changes.feeds[name], None
        if message.epoch == changes.epoch:
            self._confirm(message.peer, name, message.position)
            await changes.until(lambda: feed.position != message.position, self._limits.standby_report_s)
            keys = feed.after(message.position)
        if name == DECISIONS and keys != ():
            self._sent_at[message.peer] = asyncio.get_running_loop().time()
        return m.StoreChanges(
            position=feed.position, keys=keys or (), complete=keys is not None, other_writes=changes.other_writes
        )
