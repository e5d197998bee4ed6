"""The simulated object store and data service.

Creates become durable at a random time. A failed call may have been carried out or not, or may be carried out seconds later,
even if its caller has ended. Reads see everything durable; lists may be older.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from dcnr.devtools.sim.compute import rows_digest
from dcnr.devtools.sim.network import Network
from dcnr.devtools.sim.process import Process
from dcnr.devtools.sim.timeline import Timeline
from dcnr.errors import Refused, StoreUnavailable
from dcnr.ids import SessionId, Sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.pnode.audit.misbehavior_names import MISLABELLED, WITHHELD
from dcnr.protocol import machine as e
from dcnr.protocol.machine.flow import Asked, Flow, Flows
from dcnr.protocol.session.log import object_key
from dcnr.protocol.session.pieces import Piece, check_piece_token, cut
from dcnr.protocol.session.release import shared_key, weights_key
from dcnr.protocol.session.tokens import check, writer

Callback = Callable[[Any], None]
Handler = Callable[[Process], Flow[Any]]
"""The callee's side of an RPC. It may raise :class:`Refused`, which is final, and :class:`StoreUnavailable`, which is transient."""
Completion = Callable[[Any], e.Event]
"""The caller's side of an RPC that has succeeded: makes the event from the result."""
TransferEffect = e.Download | e.Obtain | e.Upload | e.GetPiece
Columns = Mapping[str, tuple[tuple[int, ...], str]]
"""Shape of one example and dtype, for each column of a dataset."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoreQuirks:
    """Anomalies that a correct object store may show: failed calls, late ("ghost") writes and stale lists."""

    failure_share: float = 0.0
    """Share of calls that fail although the store is available."""
    ghost_share: float = 0.0
    """Share of creates and lease writes that report a failure but take effect up to ``ghost_us`` later."""
    ghost_us: int = 0
    list_lag_us: int = 0
    """Staleness of the store's listings: they may miss objects created within this time, and contain objects deleted within it."""


class Store:
    """The simulated object store: its durable objects, and calls with random delays and failures."""

    def __init__(self, world: Timeline, delay_us: tuple[int, int], quirks: StoreQuirks, seed: int = 0) -> None:
        self._world = world
        self.delay_us = delay_us
        self._quirks = quirks
        # A separate generator, so that these quirks do not change the world's random numbers.
        self._chance = random.Random(f"store habits {seed}")
        self.away = self.read_only = False
        self.cut_from: set[str] = set()
        """Processes that cannot reach the store."""
        self.ghosts = self.list_lags = 0
        """Counters of the late writes and stale listings that the simulated store has produced, for a run's statistics."""
        self._created_us: dict[str, int] = {}
        self._deleted_us: dict[str, int] = {}
        self.objects: dict[str, bytes] = {}
        self.damaged: set[str] = set()
        """Keys that a fault has damaged, which checkers ignore."""
        self.on_created: Callable[[str, bytes], None] = lambda key, data: None
        self.on_deleted: Callable[[str], None] = lambda key: None

    def _delay(self) -> int:
        low, high = self.delay_us
        tail = self._world.random.random()
        return self._world.random.randint(low, high) + (10 * high if tail < 0.02 else 0)

    @property
    def answer_us_max(self) -> int:
        """The longest time until a call is answered: two delays, to the store and back."""
        return 2 * 11 * self.delay_us[1]

    def fails(self, caller: Process) -> bool:
        """Whether a call made now fails."""
        if self.away or caller.name in self.cut_from:
            return True
        return self._quirks.failure_share > 0 and self._world.random.random() < self._quirks.failure_share

    def _ghost_us(self) -> int:
        """Draw the delay of a ghost write, whose caller gets an error at once; 0 = a normal write."""
        if self._quirks.ghost_share == 0 or self._chance.random() >= self._quirks.ghost_share:
            return 0
        return self._chance.randint(1, self._quirks.ghost_us)

    def create(self, owner: Process, key: str, data: bytes, answer: Callback) -> None:
        """Create an object if absent. ``answer`` gets ``None`` (created), the existing bytes, or a reason as ``str`` (outcome unknown)."""
        if self.read_only:
            self._world.after(self._delay(), lambda: answer("the store takes no writes"))
            return
        fails = self.fails(owner)
        lands = not fails or (self._world.random.random() < 0.5 and owner.name not in self.cut_from)
        survives = self._world.random.random() < 0.5
        ghost_us = self._ghost_us()
        life = owner.life
        outcome: list[Any] = ["the store did not answer"]

        def land() -> None:
            if lands and (owner.life == life or survives):  # When a process dies, some of its calls are lost.
                put()

        def put() -> None:
            existing = self.objects.get(key)
            if existing is None:
                self._write(key, data)
                self.damaged.discard(key)
                self.on_created(key, data)
                outcome[0] = None
            else:
                outcome[0] = existing

        delay = self._delay()
        if ghost_us and lands:
            self._ghost(delay + ghost_us, put)
            lands, fails = False, True
        self._world.after(delay, land)
        self._world.after(delay + self._delay(), lambda: answer("the store did not answer" if fails else outcome[0]))

    def _ghost(self, delay_us: int, put: Callable[[], None]) -> None:
        """Carry out a write that has reached the store, even if its caller has died or the store has become unavailable."""

        def land() -> None:
            self.ghosts += 1
            put()

        self._world.after(delay_us, land)

    def _write(self, key: str, data: bytes) -> None:
        if key not in self.objects:
            self._created_us[key] = self._world.now_us
        self.objects[key] = data

    def _remove(self, key: str) -> None:
        del self.objects[key]
        self._deleted_us[key] = self._world.now_us

    def listed(self, prefix: str) -> tuple[str, ...]:
        """Return the sorted keys with a prefix, as a list call would now: possibly stale."""
        names = {k for k in self.objects if k.startswith(prefix)}
        lag_us = self._quirks.list_lag_us
        if lag_us:
            since = self._world.now_us - lag_us
            late = [
                k for k in sorted(names) if self._created_us.get(k, -lag_us) > since and self._chance.random() < 0.5
            ]
            still = [
                k
                for k, gone_us in self._deleted_us.items()
                if k.startswith(prefix) and k not in names and gone_us > since and self._chance.random() < 0.5
            ]
            self.list_lags += bool(late or still)
            names = names.difference(late).union(still)
        return tuple(sorted(names))

    def get(self, caller: Process, key: str, answer: Callback) -> None:
        """Read an object. ``answer`` gets its bytes, ``None`` (missing) or the reason of a failure as ``str``."""
        fails = self.fails(caller)
        result: list[Any] = [None]
        delay = self._delay()

        def read() -> None:
            # Like the real one, it looks for objects of sessions among the weights of releases.
            existing = self.objects.get(key, self.objects.get(shared_key(key)))
            result[0] = "the store did not answer" if fails else existing

        self._world.after(delay, read)
        self._world.after(delay + self._delay(), lambda: answer(result[0]))

    async def read(self, caller: Process, key: str) -> bytes | None:
        """:meth:`get` for a flow. Raises :class:`StoreUnavailable`."""
        return _outcome(await Asked(lambda then: self.get(caller, key, then)))

    async def write(self, caller: Process, key: str, data: bytes) -> bytes | None:
        """:meth:`create` for a flow. Raises :class:`StoreUnavailable`."""
        return _outcome(await Asked(lambda then: self.create(caller, key, data, then)))

    def delete(self, owner: Process, keys: tuple[str, ...]) -> None:
        life = owner.life

        def land() -> None:
            if owner.life == life or self._world.random.random() < 0.5:
                for key in keys:
                    if not self.read_only and not self.fails(owner) and key in self.objects:
                        self._remove(key)
                        self.on_deleted(key)

        self._world.after(self._delay(), land)

    def hint(self, owner: Process, key: str, data: bytes, then: Callable[[str], None] = lambda reason: None) -> None:
        """Overwrite an object such as a lease. ``then`` gets the reason of a failure, or ''."""
        if self.read_only:
            self._world.after(0, lambda: then("it is read-only"))
            return
        life = owner.life
        ghost_us = self._ghost_us()

        def land() -> None:
            written = owner.life == life and not self.fails(owner)
            if written:
                self._write(key, data)
            then("" if written else "the store did not answer")

        if ghost_us and owner.name not in self.cut_from:
            self._ghost(ghost_us, lambda: self._write(key, data))
        else:
            self._world.after(self._delay(), land)

    def damage(self, key: str, missing: bool) -> None:
        """Inject a fault: delete an object, or flip one of its bits."""
        self.damaged.add(key)
        if missing:
            self._remove(key)
        else:
            self.objects[key] = self.objects[key][:-1] + bytes([self.objects[key][-1] ^ 1])

    def remove_damaged(self, key: str, damaged: bytes) -> None:
        """Remove an object that a fault has damaged, if it still exists."""
        if self.objects.get(key) == damaged:
            self._remove(key)


class StoreEffects:
    """Performs an orchestrator's store effects on the simulated store, and delivers their results as events."""

    def __init__(self, world: Timeline, store: Store) -> None:
        self._world = world
        self._store = store
        self._flows = Flows()

    def perform(self, process: Process, effect: e.StoreRequest) -> None:
        self._flows.start(self._answer(process, effect), partial(self._world.notify, process, life=process.life))

    async def _answer(self, process: Process, effect: e.StoreRequest) -> e.Event:
        try:
            return await self._outcome(process, effect)
        except StoreUnavailable as error:
            return e.StoreFailed(id=effect.id, reason=str(error))

    async def _outcome(self, process: Process, effect: e.StoreRequest) -> e.Event:
        id = effect.id
        damaged: dict[str, str] = {}
        match effect:
            case e.StoreCreate(key=key, data=data):
                existing = await self._store.write(process, key, data)
                return e.StoreCreated(id=id) if existing is None else e.StoreTaken(id=id, data=existing)
            case e.StoreGet(key=key):
                return e.StoreGot(id=id, data=await self._store.read(process, key))
            case e.StoreList(prefix=prefix):
                await self._store.read(process, prefix)
                return e.StoreListed(id=id, keys=self._store.listed(prefix))
            case e.StoreMeasure(keys=keys):
                sizes = [len(await self._store.read(process, key) or b"") for key in keys]
                return e.StoreMeasured(id=id, size_bytes=sum(sizes))
            case e.StoreCheck(keys=keys):
                for key in keys:
                    result = await self._store.read(process, key)
                    if result is None:
                        damaged[key] = "missing"
                    elif sha256_of(result) != key.rsplit("/", 1)[-1].split(".", 1)[0]:
                        damaged[key] = "the hash of its bytes is wrong"
            case e.StoreCopy(pairs=pairs):
                for source, target in pairs:
                    result = await self._store.read(process, source)
                    if result is None:
                        damaged[source] = "missing"
                    else:
                        await self._store.write(process, target, result)
            case e.StoreHashPieces(sha256=sha256):
                result = await self._store.read(process, weights_key(sha256))
                intact = result is not None and sha256_of(result) == sha256
                pieces = cut(sha256, effect.size_bytes, effect.piece_bytes) if intact else ()
                return e.PiecesHashed(id=id, digests=(sha256,) * len(pieces))
            case e.StoreWeights(source=source):
                result = await self._store.read(process, source)
                if result is None:
                    return e.StoredWeights(id=id, sha256=Sha256(""), size_bytes=0, damaged=f"{source} is missing")
                weights = json_bytes(json.loads(result) | {"version": 0})
                sha256 = sha256_of(weights)
                await self._store.write(process, weights_key(sha256), weights)
                return e.StoredWeights(id=id, sha256=sha256, size_bytes=len(weights))
        return e.StoreChecked(id=id, damaged=damaged)


def _outcome(result: bytes | str | None) -> bytes | None:
    """Return the result of a store call. Raises :class:`StoreUnavailable` if it is the reason of a failure."""
    if isinstance(result, str):
        raise StoreUnavailable(result)
    return result


_TRY_AGAIN_US = 300_000


@dataclass(frozen=True, slots=True)
class TransientFailure:
    """A transient failure of a transfer, which is retried until its deadline."""

    reason: str


_BROKEN = TransientFailure("the connection broke")


class DataService:
    """The simulated data service: transfers examples and objects against access tokens. Results are values, or failure reasons as ``str``."""

    def __init__(
        self,
        world: Timeline,
        store: Store,
        network: Network,
        columns: Columns,
        on_kept: Callable[[Process, SessionId], None],
    ) -> None:
        """Create the service. ``on_kept`` is called with a replica holder and the session whose state it has received."""
        self._world = world
        self._store = store
        self._network = network
        self._columns = columns
        self._on_kept = on_kept
        self._flows = Flows()
        self._uploads: set[tuple[str, int, int]] = set()
        """Uploads and downloads of pieces in progress, as (process name, restart counter, id of the effect). Removing one cancels it."""

    def _call(
        self,
        process: Process,
        effect: TransferEffect | e.Fetch | e.FetchRetained,
        serve: Handler,
        end: Completion,
        once: bool,
    ) -> None:
        """Simulate an RPC to the effect's peer, with retries unless ``once``. Uploads and downloads of pieces can be stopped."""
        world, life = self._world, process.life
        target = world.by_peer.get(effect.peer)
        give_up_us = world.now_us + int(world.limits.transfer_timeout_s * 1e6)
        call, stoppable = (process.name, life, effect.id), isinstance(effect, e.Upload | e.GetPiece)
        if stoppable:
            self._uploads.add(call)

        def active() -> bool:
            return not stoppable or call in self._uploads

        async def work() -> None:
            while process.life == life and active():
                outcome = await self._attempt(process, target, serve)
                if not isinstance(outcome, TransientFailure):
                    assert target is not None
                    await self._pause(self._network.latency(process.name, target.name))
                    world.on(process, partial(report, outcome), life)
                    return
                if once or world.now_us + _TRY_AGAIN_US > give_up_us:
                    world.on(process, partial(report, outcome.reason, unreachable=True), life)
                    return
                await self._pause(_TRY_AGAIN_US)

        def report(outcome: Any, *, unreachable: bool = False) -> None:
            if active():
                self._uploads.discard(call)
                if isinstance(outcome, Refused):
                    failed = e.TransferFailed(id=effect.id, reason=str(outcome), unreachable=True)
                    world.deliver(process, replace(failed, reason_code=outcome.reason_code))
                elif isinstance(outcome, str):
                    world.deliver(process, e.TransferFailed(id=effect.id, reason=outcome, unreachable=unreachable))
                else:
                    world.deliver(process, end(outcome))

        self._flows.start(work())

    async def _attempt(self, process: Process, target: Process | None, serve: Handler) -> Any:
        world = self._world
        if target is None or target.machine is None or not self._network.reachable(process.name, target.name):
            return TransientFailure("the data service cannot be reached")
        life = target.life

        async def served() -> Any:
            try:
                return await serve(target)
            except Refused as error:
                return error
            except StoreUnavailable as error:
                return TransientFailure(str(error))

        def ask(then: Callback) -> None:
            def arrive() -> None:
                if target.life != life:
                    then(None)
                else:
                    world.on(target, lambda: self._flows.start(served(), then), life)

            world.after(self._network.latency(process.name, target.name), arrive)
            # The process died during the call.
            world.after(20_000_000, lambda: None if target.life == life else then(None))

        outcome = await Asked(ask)
        if target.life != life or not self._network.reachable(process.name, target.name):
            return TransientFailure("the data service went away")
        return outcome

    async def _carry(self, source: Process, sink: Process, effect: TransferEffect, data: bytes) -> bool:
        """Transfer an object and return whether it arrived. That takes no time here, unlike in :mod:`dcnr.devtools.sim.bandwidth`."""
        return True

    def _pause(self, delay_us: int) -> Asked[None]:
        return Asked(lambda then: self._world.after(delay_us, lambda: then(None)))

    def _authorize(self, service: Process, token: str, scope: str) -> None:
        check(service.secret, token, scope, self._world.local_s(service))

    def download(self, process: Process, effect: e.Download) -> None:
        id, world = effect.id, self._world
        key = effect.session, effect.sha256
        kept = process.snapshots.get(key) or process.guarded.get(key) or process.weights.get(effect.sha256)
        if kept is not None:
            event = e.Downloaded(id=id, handle=process.table.put(kept, "local snapshot", len(kept)), local=True)
            world.post(world.random.randint(100, 5_000), process, event)
            return

        def end(outcome: Any) -> e.Event:
            if effect.cached:
                process.weights[effect.sha256] = outcome
            return e.Downloaded(id=id, handle=process.table.put(outcome, "downloaded", len(outcome)), local=False)

        self._call(process, effect, self._object(process, effect), end, once=bool(effect.address))

    def obtain(self, process: Process, effect: e.Obtain) -> None:
        key, world = (effect.session, effect.sha256), self._world

        def end(outcome: Any) -> e.Event:
            if effect.cached:
                process.weights[effect.sha256] = outcome
            else:
                process.snapshots[key] = outcome
            return e.Kept(id=effect.id, sha256=effect.sha256, size_bytes=effect.size_bytes, path=effect.sha256)

        in_session = process.snapshots.get(key) or process.guarded.get(key)
        if (kept := process.weights.get(effect.sha256) if effect.cached else in_session) is not None:
            world.after(world.random.randint(100, 5_000), lambda: world.deliver(process, end(kept)), process)
        else:
            self._call(process, effect, self._object(process, effect), end, once=bool(effect.address))

    def _object(self, process: Process, effect: e.Download | e.Obtain) -> Handler:
        """Return the handler that serves a download, from another PNode's home or from the store."""
        session, sha256, token = effect.session, effect.sha256, effect.token

        async def serve(service: Process) -> Any:
            result = await read(service)
            if isinstance(result, bytes) and not await self._carry(service, process, effect, result):
                return _BROKEN
            return result

        async def read(service: Process) -> Any:
            if effect.address:
                if service.misbehave == WITHHELD:
                    return "it is not stored here"
                if not service.access.may_read(session, token):
                    return "the token gives no access"
                _check_reader(service, process, object_key(session, sha256), token)
                kept = service.guarded.get((session, sha256)) or service.snapshots.get((session, sha256))
                return kept or "it is not stored here"
            self._authorize(service, token, f"objects/{session}/read")
            data = await self._store.read(service, object_key(session, sha256))
            if data is None:
                return "no such object"
            return data if sha256_of(data) == sha256 else "the hash of the object is wrong"

        return serve

    def upload(self, process: Process, effect: e.Upload) -> None:
        id, session, sha256, token = effect.id, effect.session, effect.sha256, effect.token
        wrong = "the hash of its bytes is wrong"

        async def serve(service: Process) -> Any:
            data = process.snapshots.get((session, sha256)) or process.weights.get(sha256)
            data = data or process.guarded.get((session, sha256))
            for retained in process.retained.get(session, {}).values():
                if sha256 in retained:  # A tensor is a digest here.
                    data = str(retained[sha256]).encode()
            if not effect.address:
                self._authorize(service, token, f"objects/{session}/write")
            if data is None:
                return "the snapshot is missing"
            if effect.address:
                service.access.count(service.access.begin(session, sha256, token), sha256, effect.size_bytes)
                # The real store deletes these shards. Here they stay, so that the checkers find those that an owner forgets.
                service.access.take_expired(session)
                if process.misbehave == MISLABELLED:
                    return wrong
                if service.full:
                    return "no space left on device"
                if not await self._carry(process, service, effect, data):
                    return _BROKEN
                service.guarded[session, sha256] = data
                self._on_kept(service, session)
                return True
            if process.misbehave == MISLABELLED:
                self._world.deliver(service, e.ObjectRefused(session=session, peer=writer(token), reason=wrong))
                return wrong
            if not await self._carry(process, service, effect, data):
                return _BROKEN
            key = object_key(session, sha256)
            existing = await self._store.write(service, key, data)
            if existing is not None and sha256_of(existing) != sha256:
                # Replace a damaged object, which nothing can be using.
                self._store.remove_damaged(key, existing)
                return TransientFailure("the object was damaged")
            return True

        self._call(process, effect, serve, lambda _: e.Uploaded(id=id), once=bool(effect.address))

    def get_piece(
        self, process: Process, effect: e.GetPiece, piece: Piece, sent: Callable[[Process], None], end: Completion
    ) -> None:
        """Download a piece, which carries the bytes of its whole object here. ``sent`` is called with the source that has uploaded it."""

        async def serve(service: Process) -> Any:
            if not effect.address:
                data = await self._store.read(service, weights_key(piece.sha256))
            else:
                check_piece_token(service.machine.secret, effect.token, piece.sha256)
                _check_reader(service, process, piece.key, effect.token)
                data = service.weights.get(piece.sha256) or service.pieces.get(piece.sha256, {}).get(piece)
            if data is None or service.misbehave == WITHHELD:
                return "it is not stored here"
            if not await self._carry(service, process, effect, data):
                return _BROKEN
            sent(service)
            intact = sha256_of(data) == piece.sha256 and service.misbehave != MISLABELLED
            return data if intact else "the hash of its bytes is wrong"

        self._call(process, effect, serve, end, once=bool(effect.address))

    def stop_upload(self, process: Process, id: int) -> None:
        upload = process.name, process.life, id
        if upload in self._uploads:
            self._uploads.remove(upload)
            self._world.post(1, process, e.TransferFailed(id=id, reason="the upload is not needed any more"))

    def fetch_retained(self, process: Process, effect: e.FetchRetained) -> None:
        own = not effect.peer

        async def serve(service: Process) -> Any:
            if service.misbehave == WITHHELD and not own:
                return "they are not stored here"
            if not own and not service.access.may_read(effect.session, effect.token):
                return "the token gives no access"
            if not own:
                _check_reader(service, process, object_key(effect.session, Sha256("")), effect.token)
            steps = service.retained.get(effect.session, {}).values()
            kept = {sha256: value for of_step in steps for sha256, value in of_step.items()}
            missing = [tensor.digest for tensor in effect.tensors if tensor.digest not in kept]
            if missing:
                return f"{missing[0]} is not stored here"
            return [kept[Sha256(tensor.digest or "")] for tensor in effect.tensors]

        def end(outcome: Any) -> e.Event:
            tensors = tuple(
                process.table.tensor(value, "retained", tensor.shape, tensor.dtype, tensor.digest)
                for tensor, value in zip(effect.tensors, outcome, strict=True)
            )
            return e.Fetched(id=effect.id, tensors=tensors)

        self._call(process, replace(effect, peer=process.peer) if own else effect, serve, end, once=True)

    def fetch(self, process: Process, effect: e.Fetch) -> None:
        ref = effect.ref

        async def serve(service: Process) -> Any:
            self._authorize(service, ref.token, f"rows/{ref.dataset}")
            away = self._store.fails(service)
            await self._pause(1_000)
            return TransientFailure("the store did not answer") if away else True

        def end(outcome: Any) -> e.Event:
            tensors = []
            for column in ref.columns:
                value = rows_digest(ref.dataset, ref.split, ref.rows, column)
                shape, dtype = self._columns[column]
                tensors.append(process.table.tensor(value, f"rows {column}", (len(ref.rows), *shape), dtype, value))
            return e.Fetched(id=effect.id, tensors=tuple(tensors))

        self._call(process, effect, serve, end, once=False)


def _check_reader(service: Process, reader: Process, key: str, token: str) -> None:
    """Raises :class:`Refused` if a PNode of a community does not give an object to ``reader``."""
    if (community := service.machine.community) is not None:
        community.peer_reads.check(community.charter, reader.peer, "", key, token)
