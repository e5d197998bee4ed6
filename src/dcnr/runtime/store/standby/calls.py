"""Routes the calls of a standby's clients: to the store's orchestrator while it answers, and otherwise to the standby's state machine."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass, replace

from dcnr.community.people.directory import key_sha256
from dcnr.errors import DCNRError, NoCapacity, NotAdmitted, StoreUnavailable, Unavailable
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import UNCHECKED
from dcnr.protocol.session.standby import BLOCKED
from dcnr.runtime.driver.ports import ClientCalls
from dcnr.runtime.store.standby import queue
from dcnr.runtime.store.standby.barrier import feed_for, on_one_machine
from dcnr.runtime.store.standby.follower import Follower, StoreLink
from dcnr.runtime.store.standby.source import Source
from dcnr.runtime.store.standby.takeover import Takeover

FORWARDED = (
    *(m.ListNodes, m.ListCredit, m.Certify, m.ListCertificates, m.FollowEvents),
    *(m.ListNetworks, m.GetNetwork, m.ListReleases, m.SessionQuery, m.ReadSession, m.FollowSession, m.Locate),
    *(m.FollowReplicas, m.ReportAnswer, m.CheckFit, m.GetAudiences, m.Generate, m.Forward),
    *(m.ListPersonalKeys, m.GetProfile, m.SetConsent, m.OpenQuestions, m.JoinByLink, m.GetProvenance),
    *(m.GetOwnData, m.RequestErasure, m.LendMachine, m.DecideMachine, m.ListOwnMachines),
    *(m.SubmitExamples, m.WithdrawExamples, m.ListSubmissions, m.ReviewSubmission, m.UndoReview, m.ListToCorrect),
    *(m.ListDocuments, m.ReadDocuments, m.UploadDocument, m.ReadEncoderPiece, m.SubmitQuestion, m.ListCorrections),
    *(m.GetTally, m.PrepareBallot, m.CastBallot),
    *(m.AsOrganizer, m.ListPeopleChanges),
)
"""The requests that a standby makes at the store in its own name for its clients: those that every member may make, and ballots."""
_QUEUED = m.SubmitExamples | m.WithdrawExamples | m.ListSubmissions | m.CorrectionRequest
_STORE, _OWN = "store", "own"
_Updates = asyncio.Queue[tuple[str, m.Message | None]]
"""Updates of a model's replicas, each with its origin; ``None`` = the origin has stopped sending them."""


@dataclass(eq=False, repr=False, kw_only=True)
class StandbyCalls:
    """The :class:`~dcnr.runtime.driver.ports.ClientCalls` of a standby. ``machine`` are those of its state machine."""

    machine: ClientCalls
    follower: Follower
    takeover: Takeover

    async def call(self, message: m.Message, *, local: bool = False) -> m.Message:
        follower = self.follower
        match message:
            case m.ReportStandby():
                follower.standbys.heard(replace(message.state, silent_s=0.0))
                await asyncio.sleep(follower.limits.standby_report_s if message.wait else 0)
                return m.StandbyReported(stores=(), orchestrators=(), standbys=(follower.state(),))
            case m.ListStore() | m.ReadStore() if follower.source is not None:
                return await Source(follower.served, follower.source.stores[-1]).answer(message)
            case m.InspectStandby():
                return await self.takeover.inspect()
            case m.TakeOver():
                return await self.takeover.take_over(message)
            case m.GetStatus(of_store=True):
                status: m.Message = await follower.call(message)
                return status
            case m.GetStatus():
                return await self._status(message)
            case m.ReadEncoderPiece():  # A piece never changes, so the mirror's copy saves the store's uplink.
                piece = await self.machine.call(message)
                if isinstance(piece, m.EncoderPiece) and piece.data:
                    return piece
            case m.ReportAnswer() if follower.link is not None:
                # Both this standby and the store get the report, because only the one that has placed the replica audits it.
                verdict = await self.machine.call(message)
                if isinstance(verdict, m.AnswerReported) and verdict.result not in ("", UNCHECKED):
                    return verdict
        if not isinstance(message, m.PeopleRequest):
            return await self._routed(message, local)
        blocked = {key.removeprefix(BLOCKED) for key in await follower.mirror.list(BLOCKED)}
        if key_sha256(getattr(message, "key", "")) in blocked:
            raise NotAdmitted("the operator of this standby has blocked this personal key")
        reply = await self._routed(message, local)
        if isinstance(reply, m.PersonList):
            return replace(reply, people=tuple(one for one in reply.people if one.key_sha256 not in blocked))
        if isinstance(message, m.GetProfile) and isinstance(reply, m.Document):
            status = await self.machine.call(m.GetStatus())
            waits_for = status.waits_for if isinstance(status, m.Status) else ""
            return m.Document(json=json.dumps(json.loads(reply.json) | {"waits_for": waits_for}).encode())
        return reply

    async def _routed(self, message: m.Message, local: bool) -> m.Message:
        # While entries wait, the store does not know all submissions, and later withdrawals must not overtake them.
        queued = isinstance(message, _QUEUED) and await queue.of_people(self.follower.mirror)
        if isinstance(message, FORWARDED) and not queued:
            try:
                reply: m.Message = await self.follower.call(message)
                return reply
            except (Unavailable, StoreUnavailable) as error:
                if isinstance(error, NoCapacity):
                    raise
        reply = await self.machine.call(message, local=local)
        return on_one_machine(reply) if feed_for(message) else reply

    async def _status(self, message: m.GetStatus) -> m.Message:
        follower, reply = self.follower, await self.machine.call(message)
        states = (follower.state(), *follower.others())
        with suppress(Unavailable):
            if message.mirrored:
                known = (await follower.call(message)).standbys
                states = tuple(sorted(known, key=lambda state: state.peer != follower.peer))
        return replace(reply, standbys=states) if isinstance(reply, m.Status) else reply

    def stream(self, message: m.Message) -> AsyncIterator[m.Message]:
        link = self.follower.link
        if isinstance(message, m.FollowSession) and link is not None:
            return link.connection.stream(message)  # The curves of the standby's dashboard.
        return self._replicas(message) if isinstance(message, m.FollowReplicas) else self.machine.stream(message)

    async def _replicas(self, request: m.FollowReplicas) -> AsyncGenerator[m.Message]:
        """Streams the replicas that the store's orchestrator has placed. While it has none, the standby places its own. The store's last
        ones still count until then, because they serve until their leases expire."""
        updates: _Updates = asyncio.Queue()
        from_store, own = asyncio.create_task(self._from_store(request, updates)), None
        newest: dict[str, m.Replicas] = {}
        shown, store_answers, store_serves = "", False, False
        shown_wait = False, False
        try:
            if self.follower.link is None:
                updates.put_nowait((_STORE, None))
            while True:
                origin, update = await updates.get()
                if isinstance(update, m.Refusal) and (origin == _STORE or self.follower.link is None):
                    yield update
                    return
                if origin == _STORE:
                    store_answers = update is not None
                    # The standby must not take the memory that the store's orchestrator has yielded to training.
                    store_serves = isinstance(update, m.Replicas) and (bool(update.replicas) or request.preemptible)
                    if own is not None and (store_serves or own.done()):
                        own.cancel()
                        own = None
                        newest.pop(_OWN, None)
                    if own is None and not store_serves:
                        own = asyncio.create_task(_pump(_OWN, self.machine.stream(request), updates))
                changed = None
                if isinstance(update, m.Replicas) and (origin == _STORE or own is not None):
                    before, changed = update if update.definition else newest.get(origin, update), update
                    newest[origin] = replace(update, definition=before.definition, description=before.description)
                if not newest:
                    continue
                best = max(newest, key=lambda each: (bool(newest[each].replicas), (each == _STORE) == store_serves))
                placing = [newest.get(each) for each, places in ((_STORE, store_answers), (_OWN, own)) if places]
                queued, too_large = _wait_of(placing)
                if newest[best].replicas:  # Those of a lost store may have expired.
                    queued, too_large = queued and best == _STORE and not store_answers, False
                wait = queued, too_large
                if (changed and best == origin) or (best, wait) != (shown, shown_wait):
                    # The model's definition is only sent when it may have changed.
                    sent = changed if changed and best == origin == shown else newest[best]
                    yield replace(sent, queued=queued, too_large=too_large)
                    shown, shown_wait = best, wait
        finally:
            for task in filter(None, (from_store, own)):
                task.cancel()

    async def _from_store(self, request: m.FollowReplicas, updates: _Updates) -> None:
        while True:
            link: StoreLink = await self.follower.next_link()
            try:
                await link.during(_pump(_STORE, link.connection.stream(request), updates))
            except (Unavailable, StoreUnavailable):
                pass
            except DCNRError as error:
                refusal = m.Refusal(kind=type(error).__name__, reason=str(error), reason_code=error.reason_code)
                updates.put_nowait((_STORE, refusal))
            updates.put_nowait((_STORE, None))
            await asyncio.sleep(self.follower.limits.redial_most_s)


def _wait_of(placing: list[m.Replicas | None]) -> tuple[bool, bool]:
    """Whether a model waits for its turn at one of the orchestrators that try to place it, and whether it is too large for the PNodes of
    all. ``placing``: the newest update of each; ``None`` = it has sent none yet."""
    return any(update and update.queued for update in placing), all(update and update.too_large for update in placing)


async def _pump(origin: str, stream: AsyncIterator[m.Message], updates: _Updates) -> None:
    async with aclosing(stream):  # type: ignore[type-var]
        async for update in stream:
            updates.put_nowait((origin, update))
