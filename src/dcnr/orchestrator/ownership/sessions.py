"""Discovery and takeover of sessions. An orchestrator commands the sessions that it owns and follows the others of its store: it reads
their logs when a client asks, watches their owners' leases, and takes a session over when the lease expires."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from dcnr.community.trust.readers import Privacy
from dcnr.errors import DCNRError, InvalidData, ProtocolError, UnknownName, UsageError
from dcnr.ids import AUDIT, SHARED, Instance, NetworkId, PeerId, SessionId, is_hexadecimal
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.model import Model
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.deletion import continue_removal, remove
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.naming import find_id
from dcnr.orchestrator.owner import Evaluate, Owner
from dcnr.orchestrator.ownership.leases import Leases
from dcnr.orchestrator.ownership.succession import Succession
from dcnr.orchestrator.phase import ENDED, Phase
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.session_log import read_entries, read_state
from dcnr.orchestrator.steps.targets import UNCOUNTED, Targets, load_targets
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Asked, Flow
from dcnr.protocol.session.log import Entry, SessionState, apply_entry, definition_key, record_key
from dcnr.protocol.session.record import Record, ambiguous

NOBODY = PeerId("")
"""Placeholder owner of a session that has a record but no log yet."""
ID_CHARACTERS = 32
_UNREADABLE_KEPT = 1000
"""Bound on the number of remembered unreadable sessions, because PNodes may name any session."""
_DELETED_KEPT = 100
"""Bound on the number of remembered deleted sessions, because every PNode that connects gets a message for each. The log of an older one is
read again if a PNode reports it, as after a restart."""
_MODEL_ID_CHARACTERS = 64


class Sessions:
    """Registry of the store's models and sessions, with one :class:`Owner` object per session, whether it is owned here or followed."""

    def __init__(
        self,
        *,
        effects: Effects,
        planner: Planner,
        leases: Leases,
        evaluate: Evaluate,
        auditors: Auditors,
        succession: Succession,
    ) -> None:
        self.models: dict[NetworkId, Model] = {}
        self.owners: dict[SessionId, Owner] = {}
        self.deleted: dict[SessionId, m.Withdraw] = {}
        """Recently deleted sessions, and those of lost stores, with the message for a PNode that still hosts one or has states of it."""
        self.reading = 0
        """Number of pending startup reads. Until they are done, it is unknown which sessions exist."""
        self.planner = planner
        self.succession = succession
        self._effects = effects
        self._leases = leases
        self._evaluate = evaluate
        self._auditors = auditors
        self._elsewhere: frozenset[SessionId] = frozenset()
        """The sessions in the leases of other orchestrators."""
        self._being_read: dict[SessionId, list[Callable[[None], None]]] = {}
        """Sessions that are being read from the store, with the callbacks that wait for each."""
        self._unreadable: dict[SessionId, tuple[str, Instant]] = {}
        """Sessions that could not be read, with the reason that was reported, and when this was found."""

    # --- starting -------------------------------------------------------------------------------------------

    def boot(self) -> None:
        """Finds the store's models, and the sessions to continue."""
        self.deleted |= {id: self.succession.withdrawal(id) for id in self.succession.lineage.former}
        self._at_start(self._find_models())
        self._at_start(self._find_sessions())

    def _at_start(self, flow: Flow[object]) -> None:
        def over(_: object) -> None:
            self.reading -= 1

        self.reading += 1
        self._effects.flows.start(flow, over)

    async def _find_models(self) -> None:
        for key in await self._effects.listed("networks/"):
            if key.endswith("/definition.json"):
                self._at_start(self.load_model(NetworkId(key.split("/")[1])))

    async def _find_sessions(self) -> None:
        by_session: dict[SessionId, list[str]] = {}
        for key in await self._effects.listed("sessions/"):
            by_session.setdefault(SessionId(key.split("/")[1]), []).append(key)
        for session, own in by_session.items():
            if record_key(session) in own:
                self._at_start(self.read(session))
            elif session.startswith(AUDIT) or session.endswith(SHARED):
                # An orchestrator has ended while it copied evidence.
                self._effects.flows.start(remove(self._effects, session))
            else:
                self._effects.flows.start(continue_removal(self._effects, session, own))

    # --- models ---------------------------------------------------------------------------------------------

    async def load_model(self, network: NetworkId) -> Model | None:
        if network in self.models:
            return self.models[network]
        data = await self._effects.read(definition_key(network))
        try:
            if data is None:
                raise ValueError("it is missing")
            loaded = analyse(from_canonical_json(data))
            if loaded.id != network:
                raise ValueError("its hash is wrong")
        except (DCNRError, ValueError, KeyError, TypeError) as error:
            self._effects.emit("network_unreadable", None, {"network": network, "reason": str(error)})
            return None
        self.models[network] = loaded
        return loaded

    def find_model(self, name: str) -> Model:
        """Finds a model by id, unique prefix of an id, or name (then the newest). Raises :class:`UnknownName`."""
        exact = self.models.get(NetworkId(name))
        if exact is not None:
            return exact
        named = [n for n in self.models.values() if n.definition.name == name]
        if named:
            return named[-1]
        return self.models[NetworkId(find_id(name, self.models, "model", "dcnr model list"))]

    # --- reading a session ----------------------------------------------------------------------------------

    async def read(self, session: SessionId) -> None:
        """Reads a session's record, model and log. Then takes it over if it was this orchestrator's, or else watches its owner."""
        if session not in self._being_read:
            self._being_read[session] = []
            self._effects.flows.start(self._read(session))
        await Asked(self._being_read[session].append)

    async def _read(self, session: SessionId) -> None:
        try:
            await self._read_all(session)
        except ProtocolError as error:
            self._cannot_read(session, str(error))
        for then in self._being_read.pop(session):
            then(None)

    async def _read_all(self, session: SessionId) -> None:
        """Reads a session from the store and registers it, or forgets it if it is deleted. Raises :class:`ProtocolError`."""
        record = await self._record(session)
        model = None if record is None else await self.load_model(record.network)
        if record is not None and model is None:
            raise ProtocolError(f"model {record.network} is missing")
        state = await read_state(self._effects, session)
        if state.status == "deleted":
            self._forget(session, state)
            if record is not None:  # The orchestrator that deleted it has not removed it completely.
                self._effects.flows.start(remove(self._effects, session))
        elif record is None or model is None:
            raise ProtocolError("its record is missing")
        elif session not in self.owners or not self.owners[session].active:  # Else it was created here meanwhile.
            await self._own_or_follow(self.add(session, record, model, state, UNCOUNTED))

    async def _record(self, session: SessionId) -> Record | None:
        """Reads a session's record; ``None`` if it is missing or belongs to another store. Raises :class:`ProtocolError`."""
        data = await self._effects.read(record_key(session))
        record = None if data is None else Record.from_bytes(data)
        return record if record is not None and self.succession.lineage.owns(record) else None

    def _cannot_read(self, session: SessionId, reason: str) -> None:
        reported, _ = self._unreadable.pop(session, ("", None))
        self._unreadable[session] = reason, self._effects.now
        if len(self._unreadable) > _UNREADABLE_KEPT:
            del self._unreadable[next(iter(self._unreadable))]
        if reported != reason:
            self._effects.emit("session_unreadable", session, {"reason": reason})

    def add(self, session: SessionId, record: Record, model: Model, state: SessionState, targets: Targets) -> Owner:
        """Creates and registers the :class:`Owner` object of a session."""
        self._unreadable.pop(session, None)
        owner = Owner(
            effects=self._effects,
            planner=self.planner,
            id=session,
            record=record,
            model=model,
            state=state,
            targets=targets,
            evaluate=self._evaluate,
            auditors=self._auditors,
            superseded=self._superseded,
        )
        self.owners[session] = owner
        return owner

    async def _own_or_follow(self, owner: Owner) -> None:
        owner.follow(owner.state)
        if owner.phase is not Phase.FOLLOWED:
            await owner.history.load()
        elif (peer := _owner_of(owner)) == self._effects.author.peer:
            self._effects.flows.start(self._take_over(owner))  # An earlier process of this orchestrator owned it.
        else:
            self._leases.reset_expiry(peer)

    def _superseded(self, owner: Owner) -> None:
        """Handles the loss of a session to another orchestrator: rereads it and watches its new owner, or forgets it if it was deleted."""
        if owner.state.status == "deleted":
            self._forget(owner.id, owner.state)
        elif self.owners.get(owner.id) is owner:
            self._effects.flows.start(self.read(owner.id))

    async def remove(self, owner: Owner) -> None:
        """Remove a session whose log says that it is deleted."""
        self._forget(owner.id, owner.state)
        self._effects.emit("session_deleted", owner.id, {})
        await remove(self._effects, owner.id)

    def _forget(self, session: SessionId, state: SessionState) -> None:
        """Drops a session whose log ``state`` says deleted, and prepares the ``Withdraw`` for PNodes that still have it."""
        self.owners.pop(session, None)
        self._effects.nodes.computed_for.pop(session, None)
        self._effects.cancel_timers(session)
        self.planner.keep_datasets({owner.record.dataset for owner in self.owners.values()})
        self.deleted[session] = m.Withdraw(
            session=session,
            epoch=state.epoch,
            before=Instance(state.last + 1),
            forget_snapshots=True,
            authority=state.authority,
        )
        logged = [id for id in self.deleted if id not in self.succession.lineage.former]
        for id in logged[:-_DELETED_KEPT]:
            del self.deleted[id]

    def hosted(self, peer: PeerId, session: SessionId) -> None:
        """Handles a PNode that hosts an unknown session: reads the session, or withdraws it if it was deleted."""
        if session in self.deleted:
            self._effects.send(peer, self.deleted[session])
            return
        # The PNode says so with every heartbeat.
        _, failed_at = self._unreadable.get(session, ("", None))
        if failed_at is None or self._effects.now >= failed_at + self._effects.limits.unreadable_retry_s:
            self._effects.flows.start(self._find_hosted(peer, session))

    async def _find_hosted(self, peer: PeerId, session: SessionId) -> None:
        await self.read(session)
        if self.succession.lineage.continued and session not in (*self.owners, *self.deleted):
            with suppress(ProtocolError):
                if await self._record(session) is None:  # It is of the lost store, and the mirror never got it.
                    self._effects.send(peer, self.succession.withdrawal(session))

    # --- taking over ----------------------------------------------------------------------------------------

    def check_owners(self, owned: frozenset[SessionId]) -> None:
        """Finds new sessions and expired owners, after all leases have been read. ``owned``: the sessions that others claim."""
        self._elsewhere = owned
        start = self._effects.flows.start
        for session in sorted(owned - self.owners.keys()):
            start(self.read(session))
        for session in sorted(owned & self.owners.keys()):
            if self.owners[session].phase in ENDED:
                start(self.fresh(self.owners[session]))  # It was resumed at another orchestrator.
        for owner in list(self.owners.values()):
            if owner.id in self._being_read:
                continue  # A new object is about to replace this one and to take over its followers; only that one may own the session.
            if owner.active:
                if not self._leases.alone:
                    owner.find_successor()  # An owner that was paused or cut off for long learns of its successor only from the log.
            elif owner.phase is Phase.FOLLOWED and self._owner_failed(owner):
                self._effects.emit("taking_over", owner.id, {"silent": _owner_of(owner)})
                start(self._take_over(owner))
            elif owner.phase is Phase.FOLLOWED and self._leases.may_idle and owner.id not in owned:
                start(self.fresh(owner))  # It has probably ended, so that the leases can become slow.

    def _owner_failed(self, owner: Owner) -> bool:
        """Whether the session's owner has failed: it is gone, or it is cut off from every PNode while this orchestrator sees
        a host. If no host is linked here, another orchestrator may take over without a rollback."""
        hosts, peer, effects = owner.hosts(), _owner_of(owner), self._effects
        here = [node for host in hosts if (node := effects.nodes.usable(host)) is not None]
        if here:
            # Returning PNodes may connect to this orchestrator first, so give the owner one lease until they find it.
            seen_s = max(effects.now - node.linked_at for node in here)
            return self._leases.expired(peer, 0.0) or (seen_s >= effects.limits.lease_s and self._leases.blind(peer))
        return self._leases.expired(peer, self._effects.limits.recover_wait_s if hosts else 0.0)

    async def _take_over(self, owner: Owner) -> None:
        """Takes over another process's session, unless the end of its log shows that another orchestrator was first or that it has ended."""
        while True:
            before = _owner_of(owner)
            owner = await self.fresh(owner)
            if owner.phase is not Phase.FOLLOWED:
                return
            if _owner_of(owner) != before:
                self._leases.reset_expiry(_owner_of(owner))
                return
            if await self._acquire(owner) or before != self._effects.author.peer:
                return
            await self._effects.pause(self._effects.limits.recover_wait_s)

    async def _acquire(self, owner: Owner) -> bool:
        """Loads a session's history and starts acquiring it. Returns ``False`` if its dataset cannot be read."""
        before = _owner_of(owner)
        owner.become(Phase.ACQUIRING)
        try:
            owner.batches.targets = await load_targets(self._effects, owner.model, owner.record)
        except InvalidData as error:
            self._effects.emit("session_unreadable", owner.id, {"reason": str(error)})
            owner.follow(owner.state)
            self._leases.reset_expiry(before)
            return False
        await owner.history.load()
        if owner.phase is Phase.ACQUIRING:  # Meanwhile it may have got another owner.
            owner.acquire()
        return True

    # --- queries --------------------------------------------------------------------------------------------

    def oldest_first(self) -> list[Owner]:
        """All sessions, oldest first: the order in which they get resources."""
        return sorted(self.owners.values(), key=lambda o: o.record.age)

    @property
    def unfinished(self) -> int:
        """Number of sessions that have not ended, those of other orchestrators included."""
        return sum(owner.state.status not in ENDED for owner in self.owners.values())

    def ongoing(self) -> dict[SessionId, Owner]:
        """The sessions that this or another orchestrator runs or tries to place, the oldest first."""
        return {owner.id: owner for owner in self.oldest_first() if owner.active or owner.id in self._elsewhere}

    def privacies(self) -> dict[SessionId, Privacy]:
        """The privacy of the sessions that this orchestrator runs, as far as it has been read."""
        return {owner.id: owner.privacy for owner in self.owners.values() if owner.active and owner.access.is_known}

    def place_if_waiting(self) -> None:
        """Retries the placement of all sessions that wait for one, oldest first."""
        for owner in self.oldest_first():
            owner.placing.place_if_waiting()

    def standing_changed(self, peer: PeerId) -> None:
        """Admits a PNode to the sessions that it may read now, and dismisses it from the others."""
        for owner in self.oldest_first():
            owner.standing_changed(peer)
            if owner.access.admits(peer):
                owner.placing.place_if_waiting()

    def find(self, name: str) -> Owner:
        """Finds a session by id, name or unique id prefix. Raises :class:`UsageError` if several have the name, else :class:`UnknownName`."""
        if SessionId(name) in self.owners:
            return self.owners[SessionId(name)]
        named = [owner for owner in self.owners.values() if name and owner.record.name == name]
        if not named:
            # In a continued store, the ids that sessions had before remain as names.
            former = self.succession.lineage.former_ids
            ids: dict[str, Owner] = {
                id: owner for owner in self.owners.values() for id in (owner.id, *former(owner.record))
            }
            return ids[find_id(name, ids, "session", "dcnr session list")]
        if len(named) > 1:
            raise UsageError(ambiguous(name, [owner.id for owner in sorted(named, key=lambda o: o.record.age)]))
        return named[0]

    async def find_new[T](self, name: str, find: Callable[[str], T]) -> T:
        """Looks ``name`` up with ``find``, retrying after a look at the store for what others have created. Raises :class:`UnknownName`."""
        try:
            return find(name)
        except UnknownName:
            await self.look_for(name)
            return find(name)

    async def fresh(self, owner: Owner) -> Owner:
        """Update a session from the log, unless this orchestrator owns it. Another object may have taken the place of ``owner``."""
        while not owner.active:
            entries = await read_entries(self._effects, owner.id, owner.state.last + 1)
            if owner.id in self._being_read:
                return await self.newest(owner)
            current = self.owners.get(owner.id, owner)
            if current is not owner or owner.active or not entries:
                if current.phase not in ENDED or current.done_step() >= current.state.newest().step:
                    return current
                await current.history.load()  # Another request has read the log, and is still reading the losses.
                return await self.newest(owner)
            if not owner.log.appending:
                return await self._apply(owner, entries)
            # What was read may include this entry, which the log applies when it is confirmed.
            await owner.log.outcome()
        return owner

    async def _apply(self, owner: Owner, entries: list[bytes]) -> Owner:
        """Updates a session that this orchestrator does not command with new entries of its log, and returns its current object."""
        state = owner.state
        try:
            for entry in map(Entry.from_bytes, entries):
                if entry.index > state.last:  # Another request has read the log meanwhile.
                    state = apply_entry(state, entry)
        except ProtocolError as error:
            self._effects.emit("session_unreadable", owner.id, {"reason": str(error)})
            return owner
        if owner.phase in ENDED and (state.owner != owner.state.owner or state.status not in ENDED):
            # Another orchestrator has continued the session. What was begun here must not write to its log.
            owner.log.retire()
            await self.read(owner.id)
            return await self.newest(owner)
        owner.follow(state)
        if owner.phase is Phase.DELETED:
            self._forget(owner.id, state)
        elif owner.phase is Phase.FOLLOWED:
            self._leases.reset_expiry(_owner_of(owner))
        else:
            await owner.history.load()
            return await self.newest(owner)
        return owner

    async def newest(self, owner: Owner) -> Owner:
        """The current :class:`Owner` object of the same session, after waiting for a read that may replace ``owner``."""
        while owner.id in self._being_read:
            await self.read(owner.id)
        return self.owners.get(owner.id, owner)

    async def all_fresh(self) -> None:
        """Update all sessions from their logs."""
        await self._effects.flows.together([self.fresh(owner) for owner in self.owners.values()])

    async def look_for(self, name: str) -> None:
        """Searches the store for an unknown session or model that another orchestrator may have just created."""
        keys = await self._effects.listed("networks/")
        unknown = [n for k in keys if k.endswith("/definition.json") and (n := k.split("/")[1]) not in self.models]
        reads: list[Flow[object]] = [self.load_model(NetworkId(network)) for network in unknown]
        if is_hexadecimal(name, _MODEL_ID_CHARACTERS) and name not in (*self.models, *unknown):
            reads.append(self._look_for_model(NetworkId(name)))
        if is_hexadecimal(name, ID_CHARACTERS) and SessionId(name) not in self.owners:
            reads.append(self.read(SessionId(name)))
        await self._effects.flows.together(reads)

    async def _look_for_model(self, network: NetworkId) -> None:
        """Loads a model by its key, because a listing of the store may not show a new object yet."""
        if await self._effects.read(definition_key(network)) is not None:
            await self.load_model(network)


def _owner_of(owner: Owner) -> PeerId:
    return owner.state.owner.peer if owner.state.owner is not None else NOBODY
