"""The event streams of clients: the steps of a session once each and in order, and every other event as it happens."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from heapq import merge
from itertools import takewhile
from typing import Any

from dcnr.community.membership.guest_view import event_privacy
from dcnr.community.trust.readers import PUBLIC_DATA, Reader, documents_privacy, may_read
from dcnr.errors import Refused
from dcnr.ids import SessionId
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.phase import Phase
from dcnr.orchestrator.requests.reading import check_reader
from dcnr.orchestrator.store_health import RECOVERED, STALLED, StoreHealth
from dcnr.protocol import messages as m
from dcnr.protocol.session import events


@dataclass(slots=True, kw_only=True)
class Follower:
    """A client's event stream; ``session`` None = all sessions. ``seen``: the newest step that it has received."""

    session: SessionId | None
    seen: int = 0
    reader: Reader | None = None
    """The client's standing; ``None`` = there is no community."""


class Followers:
    """The open event streams of clients, by request id."""

    def __init__(self, effects: Effects, sessions: Sessions, store_health: StoreHealth) -> None:
        self._store_health = store_health
        self._effects = effects
        self._sessions = sessions
        self._followers: dict[int, Follower] = {}

    def gone(self, request: int) -> None:
        """Forgets a stream that its client has closed."""
        self._followers.pop(request, None)

    def follow_all(self, request: int, after: int, *, follow: bool, reader: Reader | None = None) -> None:
        """Send the stored events after number ``after``, then new ones if ``follow``, except those that the client may not read."""
        effects = self._effects
        stored = merge(effects.events, effects.step_events, key=lambda record: record.sequence)
        records = [record for record in stored if record.sequence > after and self._is_for(reader, record)]
        for record in records:
            effects.respond(request, record, last=not follow and record is records[-1])
        if follow:
            self._followers[request] = Follower(session=None, reader=reader)
        elif not records:
            effects.respond(request, m.EventRecord(sequence=after, unix_s=0.0, kind="", session="", data="{}"))

    def _is_for(self, reader: Reader | None, record: m.EventRecord) -> bool:
        """Whether a client may have an event. Losses and the reasons of failures are derived from a session's examples."""
        community = self._effects.community
        if reader is None or community is None:
            return True
        if not record.session:
            return may_read(reader, event_privacy(record.kind))
        owner = self._sessions.owners.get(SessionId(record.session))
        # The privacy of an ended session is not kept current, and a new charter may have narrowed it, unless it is public.
        if owner is not None and owner.access.is_known and (owner.active or owner.privacy == PUBLIC_DATA):
            return may_read(reader, owner.privacy)
        return may_read(reader, documents_privacy(community.charter))

    def _refuses(self, request: int, follower: Follower, owner: Owner) -> bool:
        """Ends the stream of a follower that may no longer read its session, and returns whether it has."""
        try:
            check_reader(follower.reader, owner.privacy, f"session {owner.id[:12]}")
        except Refused as error:
            self.gone(request)
            self._effects.refuse(request, error)
            return True
        return False

    def follow(
        self, request: int, owner: Owner, asked: m.FollowSession, evaluations: Iterable[Mapping[str, Any]]
    ) -> None:
        """Send a new follower ``evaluations``, the placement and the steps so far, in order, and then events as they happen. If the
        session has ended, send its end at once."""
        follower = Follower(session=owner.id, seen=asked.after_step, reader=asked.reader)
        if self._refuses(request, follower, owner):
            return
        for result in evaluations:
            self._send(request, owner, events.Evaluated.kind, dict(result))
        if asked.after_step == 0 and owner.placing.placed is not None:
            self._send(request, owner, owner.placing.placed.kind, owner.placing.placed.data())
        self._catch_up(request, follower, owner)
        if owner.phase is Phase.WAITING:
            waiting = events.Waiting(reason=owner.reason)
            self._send(request, owner, waiting.kind, waiting.data())
        if owner.active:
            self._followers[request] = follower
            if owner.checkpoints.full:
                full = events.StoreIsFull(reason=owner.checkpoints.full)
                self._send(request, owner, full.kind, full.data())
            if stalled := self._store_health.stalled:
                self._send(request, owner, STALLED, {"reason": stalled})
            return
        step = owner.state.newest().step
        data: dict[str, Any] = {"step": step}
        if owner.phase is Phase.FINISHED:
            data["loss"] = owner.history.steps[-1].loss if owner.history.steps else 0.0
        elif owner.phase is Phase.FAILED:
            data |= {"vnode": "", "reason": owner.reason}
        elif owner.phase is Phase.SUSPENDED:
            data["reason"] = owner.reason
        self._send(request, owner, owner.phase.value, data, last=True)

    def _send(self, request: int, owner: Owner, kind: str, data: dict[str, Any], *, last: bool = False) -> None:
        """Sends one follower an event that is not in the event log, and so has no sequence number."""
        record = m.EventRecord(
            sequence=0, unix_s=self._effects.unix_s(), kind=kind, session=owner.id, data=json.dumps(data)
        )
        self._effects.respond(request, record, last=last)

    def _catch_up(self, request: int, follower: Follower, owner: Owner) -> None:
        """Send the steps that a follower has not received, for example because it came while a new owner read the log."""
        missed = list(takewhile(lambda event: event.step > follower.seen, reversed(owner.history.steps)))
        for event in reversed(missed):
            self._send(request, owner, event.kind, event.data())
            follower.seen = event.step

    def tell(self, record: m.EventRecord) -> None:
        """Send an event to the followers of its session. The last event ends their streams."""
        last = record.kind in ("finished", "failed", "stopped", "suspended", "stepped_down")
        for request, follower in list(self._followers.items()):
            if follower.session is None or record.kind in (STALLED, RECOVERED):
                if self._is_for(follower.reader, record):
                    self._effects.respond(request, record, last=False)
            elif follower.session == record.session:
                owner = self._sessions.owners[follower.session]
                if self._refuses(request, follower, owner):
                    continue
                self._catch_up(request, follower, owner)
                if record.kind == "step_done":
                    continue  # The history contains it.
                self._effects.respond(request, record, last=last)
                if last:
                    del self._followers[request]
