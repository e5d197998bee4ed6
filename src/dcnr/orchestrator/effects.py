"""The context that all parts of an orchestrator share: effects and their answers, store access, timers, events, the known PNodes."""

from __future__ import annotations

import hashlib
import heapq
import hmac
import math
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from dcnr.base.limits import Limits
from dcnr.community.membership.community import ENTRY, Community
from dcnr.community.membership.identity import Signer, Verify, sign
from dcnr.community.membership.roster import Roster
from dcnr.community.trust.readers import TRUSTED_DATA
from dcnr.community.trust.standing import Standing
from dcnr.errors import DCNRError, Refused, StoreUnavailable
from dcnr.ids import PeerId, SessionId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.dataset import Manifest, manifest_key
from dcnr.orchestrator.pace import Pace
from dcnr.orchestrator.phase import OnPhase
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Effect,
    Emit,
    Instant,
    Respond,
    Send,
    StoreCheck,
    StoreCopy,
    StoreCreate,
    StoreCreated,
    StoreDeleteDataset,
    StoredWeights,
    StoreFailed,
    StoreGet,
    StoreList,
    StoreTaken,
    StoreWeights,
)
from dcnr.protocol.machine.flow import Asked, Flow, Flows, Sleep
from dcnr.protocol.session import tokens
from dcnr.protocol.session.log import Author, Entry
from dcnr.protocol.session.record import Record

WallClock = Callable[[Instant], float]
"""Function that returns the Unix time. Only a simulated clock derives it from the monotonic argument: a real one can be set, and runs on
while the machine sleeps."""

_ROUNDING_S = 1e-6
"""Upper bound of the rounding error from adding and subtracting pauses."""


class Effects:
    """Collects effects in ``out`` and passes each answer to the function that waits for the effect's id."""

    def __init__(
        self,
        *,
        author: Author,
        secret: bytes,
        limits: Limits,
        wall_clock: WallClock = float,
        community: Community | None = None,
        signer: Signer | None = None,
        on_event: Callable[[m.EventRecord], None] = lambda record: None,
        on_phase: OnPhase = lambda session, old, new: None,
        on_session_privacy: Callable[[], None] = lambda: None,
        may_preempt: Callable[[m.ServingState], bool] = lambda replica: replica.preemptible,
        why_no_splits: str = "",
        session_states: Callable[[], dict[SessionId, str]] = dict,
    ) -> None:
        """``signer`` has this orchestrator's key in ``community``; both are ``None`` in a network without identities."""
        self.author = author
        self.community = community
        self.signer = signer
        self.limits = limits
        self.standbys: tuple[m.StandbyState, ...] = ()
        """The community's standbys, with their addresses."""
        self.now = Instant(0.0)
        self._paused_s = 0.0
        """Total time for which this process was paused since its start."""
        self.started_at = Instant(0.0)
        self.out: list[Effect] = []
        self.pace = Pace()
        self.nodes = Roster(limits, lambda: self.now)
        self.events: deque[m.EventRecord] = deque(maxlen=limits.event_log_entries)
        self.step_events: deque[m.EventRecord] = deque(maxlen=limits.event_log_entries)
        """The ``step_done`` events, which would soon displace all others from ``events``."""
        self.on_event = on_event
        self.model_name: Callable[[Record], str] = lambda record: ""
        """Returns the name under which a session's model was imported; '' = it was not imported."""
        self.session_standing: Callable[[Record], Flow[Standing]] = _trusted_only
        """Reads from the store who may take part in a session."""
        self.on_session_privacy = on_session_privacy
        """Called when the privacy of a session has been read."""
        self.on_phase = on_phase
        self.may_preempt = may_preempt
        """Returns whether a PNode would end a replica to make room for one that this orchestrator places."""
        self.why_no_splits = why_no_splits
        """Why this orchestrator splits no model for speed; '' = it does."""
        self.session_states = session_states
        """Returns the state of each session, as clients see it."""
        self._secret = secret
        self._wall_clock = wall_clock
        self.flows = Flows()
        self._last_id = 0
        self._nonces = 0
        self._events = 0
        self._pending: dict[int, Callable[[Any], None]] = {}
        self._timers: list[tuple[float, int, Callable[[], None], SessionId | None]] = []
        """Heap of the timers: due time, a number that breaks ties, callback, and the session that the timer belongs to."""

    @property
    def verify(self) -> Verify:
        """The community's function that verifies signatures."""
        assert self.community is not None
        return self.community.verify

    # --- effects and answers --------------------------------------------------------------------------------

    def ask(self, make: Callable[[int], Effect], then: Callable[[Any], None]) -> None:
        """Emit ``make(id)`` and call ``then`` with the event of that id."""
        self._last_id += 1
        self._pending[self._last_id] = then
        self.out.append(make(self._last_id))

    def answer(self, id: int, event: Any) -> None:
        then = self._pending.pop(id, None)
        if then is not None:
            then(event)

    def asked(self, make: Callable[[int], Effect]) -> Asked[Any]:
        """Awaitable form of :meth:`ask`: emits ``make(id)``, and results in the event of that id."""
        return Asked(partial(self.ask, make))

    async def write(self, key: str, data: bytes, late: Callable[[str], None] | None = None) -> bytes | None:
        """Creates a store object if it is absent, retrying until the outcome is known. ``None`` = created; bytes = the existing object.
        ``late`` is called once with the store's error after ``create_patience_s`` without success; the retries continue."""
        failed, over = "", False

        def make(id: int) -> Effect:
            return StoreCreate(id=id, key=key, data=data)

        def first(then: Callable[[Any], None]) -> None:
            self.ask(make, then)
            if late is not None:
                told = late
                self.after(
                    self.limits.create_patience_s, lambda: None if over else told(failed or "the store does not answer")
                )

        event: StoreCreated | StoreTaken | StoreFailed = await Asked(first)
        while isinstance(event, StoreFailed):
            failed = event.reason
            await self.pause(self.limits.store_retry_s)
            event = await self.asked(make)
        over = True
        return event.data if isinstance(event, StoreTaken) else None

    async def read(self, key: str) -> bytes | None:
        """Reads a store object, retrying while the store is unavailable. ``None`` = it does not exist."""
        event = await self.from_store(lambda id: StoreGet(id=id, key=key))
        data: bytes | None = event.data
        return data

    async def dataset(self, id: str) -> Manifest | None:
        """The manifest of a dataset; ``None`` = it is missing or damaged. Raises :class:`InvalidData` if a later version wrote it."""
        data = await self.read(manifest_key(id)) if id else None
        return Manifest.from_bytes(data) if data is not None and sha256_of(data) == id else None

    async def damaged(self, keys: tuple[str, ...]) -> Mapping[str, str]:
        """Verifies the hashes of store objects, retrying while the store is unavailable. Returns the damaged keys with reasons."""
        damaged: dict[str, str] = {}
        for key in keys:
            # Retry each object separately: with a store that fails one call in five, a call for many would rarely succeed.
            damaged.update((await self.from_store(partial(_check, key))).damaged)
        return damaged

    async def copied(self, pairs: tuple[tuple[str, str], ...]) -> Mapping[str, str]:
        """Copies (source, target) objects, retrying while the store is unavailable. Returns the unreadable keys with reasons."""
        event = await self.from_store(lambda id: StoreCopy(id=id, pairs=pairs))
        damaged: Mapping[str, str] = event.damaged
        return damaged

    async def weights_of(self, key: str) -> StoredWeights:
        """Copies the weights out of a state object, for a release. Raises :class:`StoreUnavailable` if the store does not accept them for
        ``create_patience_s``: it may be full, and each attempt reads the whole object."""
        failed_at: float | None = None
        while True:
            event: StoredWeights | StoreFailed = await self.asked(lambda id: StoreWeights(id=id, source=key))
            if not isinstance(event, StoreFailed):
                return event
            failed_at = self.awake if failed_at is None else failed_at
            if self.awake - failed_at >= self.limits.create_patience_s:
                raise StoreUnavailable(f"the weights could not be copied: {event.reason}")
            await self.pause(self.limits.store_retry_s)

    async def delete_dataset(self, dataset: str) -> None:
        """Deletes a dataset, if it exists. Raises :class:`Refused` while an unfinished session reads it, and :class:`StoreUnavailable`."""
        event = await self.asked(lambda id: StoreDeleteDataset(id=id, dataset=dataset))
        if isinstance(event, StoreFailed):
            raise StoreUnavailable(f"dataset {dataset[:12]} could not be deleted: {event.reason}")
        if event.damaged:
            raise Refused(event.damaged[dataset])

    async def listed(self, prefix: str) -> tuple[str, ...]:
        """Lists the store keys that begin with ``prefix``, retrying while the store is unavailable."""
        event = await self.from_store(lambda id: StoreList(id=id, prefix=prefix))
        keys: tuple[str, ...] = event.keys
        return keys

    async def listed_once(self, prefix: str) -> tuple[str, ...] | None:
        """Lists the store keys that begin with ``prefix``, without a retry; ``None`` = the store is unavailable."""
        event = await self.asked(lambda id: StoreList(id=id, prefix=prefix))
        return None if isinstance(event, StoreFailed) else event.keys

    async def from_store(self, make: Callable[[int], Effect]) -> Any:
        """Emits the store effect ``make(id)`` until the store is available, and returns the event of its result."""
        while isinstance(event := await self.asked(make), StoreFailed):
            await self.pause(self.limits.store_retry_s)
        return event

    # --- time -----------------------------------------------------------------------------------------------

    def pause(self, delay_s: float) -> Sleep:
        return Sleep(lambda then: self.after(delay_s, lambda: then(None)))

    def after(self, delay_s: float, then: Callable[[], None], session: SessionId | None = None) -> None:
        """Calls ``then`` after ``delay_s``. A long timer names its ``session``, because its callback keeps that session in memory."""
        self._last_id += 1
        at = self.now + delay_s
        if delay_s > 0 and at == self.now:  # Rounding must not stop the time for a timer that sets itself again.
            at = math.nextafter(self.now, math.inf)
        heapq.heappush(self._timers, (at, self._last_id, then, session))

    def cancel_timers(self, session: SessionId) -> None:
        """Cancels the timers that name ``session``."""
        self._timers = [(due, number, then, named) for due, number, then, named in self._timers if named != session]
        heapq.heapify(self._timers)

    def run_timers(self) -> None:
        while self._timers and self._timers[0][0] <= self.now:
            heapq.heappop(self._timers)[2]()

    def next_timer(self) -> Instant | None:
        return Instant(self._timers[0][0]) if self._timers else None

    def share(self, name: str) -> float:
        """Deterministic jitter: a number in [0, 1) that differs by name and by orchestrator."""
        word = hashlib.blake2b(f"{self.author.peer}/{name}".encode(), digest_size=4).digest()
        return int.from_bytes(word, "little") / 2**32

    @property
    def awake(self) -> Instant:
        """Monotonic time minus the pauses of this process. Deadlines that are compared with it move with those of :meth:`after`."""
        return Instant(self.now - self._paused_s)

    def reached(self, at: Instant) -> bool:
        """Whether :attr:`awake` has reached a time. A timer that was set for the same time never comes too early for this."""
        return self.awake >= at - _ROUNDING_S

    def shift(self, gap_s: float) -> None:
        """Postpones all timers and PNode liveness deadlines by the time for which this process was paused."""
        self._paused_s += gap_s
        self._timers = [(at + gap_s, number, then, session) for at, number, then, session in self._timers]
        for node in self.nodes.values():
            node.pulse.shift(gap_s, self.now)

    # --- events ---------------------------------------------------------------------------------------------

    def send(self, peer: PeerId, message: m.Message) -> None:
        self.out.append(Send(peer=peer, message=message))

    def respond(self, request: int, message: m.Message, *, last: bool = True) -> None:
        self.out.append(Respond(id=request, message=message, last=last))

    def refuse(self, request: int, error: DCNRError) -> None:
        self.respond(request, m.Refusal(kind=type(error).__name__, reason=str(error), reason_code=error.reason_code))

    def respond_with(self, request: int, flow: Flow[m.Message | None]) -> None:
        """Respond with the result of a flow, or refuse the request with the error that it raises. ``None``: it responds itself."""

        async def answer() -> None:
            try:
                if (response := await flow) is not None:
                    self.respond(request, response)
            except DCNRError as error:
                self.refuse(request, error)

        self.flows.start(answer())

    def emit(self, kind: str, session: SessionId | None, data: Mapping[str, Any]) -> None:
        """Add an entry to the event log, which operators and followers read."""
        self._events += 1
        record = m.EventRecord(
            sequence=self._events,
            unix_s=self.unix_s(),
            kind=kind,
            session=session or "",
            data=json_bytes(dict(data)).decode(),
        )
        (self.step_events if kind == "step_done" else self.events).append(record)
        self.out.append(Emit(kind=kind, session=session, data=data))
        self.on_event(record)

    def unix_s(self) -> float:
        """The current Unix time, which may jump in both directions. It is for time stamps, and for the validity of what outlives a
        process: invites, certificates, charters and quarantines. Timeouts and data tokens use :attr:`now`."""
        return self._wall_clock(self.now)

    def signed(self, entry: Entry) -> Entry:
        """The log entry with the signature that a community demands."""
        if self.signer is None:
            return replace(entry, session=SessionId(""))
        signature = sign(self.signer, ENTRY, entry.header)
        return replace(entry, key=signature.key.hex(), signature=signature.signature.hex())

    def draw_key(self) -> str:
        """Returns a new secret of 128 bits, in hexadecimal."""
        return hmac.new(self._secret, self.nonce().encode(), hashlib.sha256).hexdigest()[:32]

    def nonce(self) -> str:
        """Returns a unique string: the nonce of this process and a counter."""
        self._nonces += 1
        return f"{self.author.incarnation.nonce}-{self._nonces}"

    def token(self, scope: str) -> str:
        return tokens.mint(self._secret, scope, self.now + self.limits.token_ttl_s)


async def _trusted_only(record: Record) -> Standing:
    return Standing(privacy=TRUSTED_DATA)


def _check(key: str, id: int) -> Effect:
    return StoreCheck(id=id, keys=(key,))
