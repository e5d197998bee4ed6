"""Brings the weights of releases into this PNode's cache before they are read, and says which cached objects are in use.

A download of weights is held back here while its pieces come from other PNodes, as an orchestrator orders (:mod:`dcnr.protocol.messages.passing`).
Then it goes on, and finds its object in the home. If that is not possible (a checkpoint that is no release, a
damaged file), it goes on too, and gets the whole object from the data service. An object that all its users read
through a packed file is not needed while that file exists.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial

from dcnr.base.limits import Limits
from dcnr.ids import PeerId, SessionId, Sha256
from dcnr.model.packed_base import PackedBase
from dcnr.pnode.jobs import Ids
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Download,
    Effect,
    GetPiece,
    HomeScanned,
    InstallWeights,
    Instant,
    LinkUp,
    Obtain,
    ReserveWeights,
    Send,
    StopUpload,
    TransferEvent,
    TransferFailed,
    WeightsReserved,
)

Use = tuple[Sha256, PackedBase | None]
"""An object that some work needs, with the packed file that this work maps."""
_WHOLE = -1
"""The offset under which the installation of a complete object is listed among its running transfers."""


@dataclass(slots=True, kw_only=True, eq=False)
class Need:
    """A user's wait for objects of weights, with their sizes. ``peer`` is the orchestrator whose store has them."""

    peer: PeerId
    objects: Mapping[Sha256, int]
    wanted: Callable[[], bool]
    """Returns whether the user still waits."""
    then: Callable[[str], None]
    """Called once, when the objects can be read or downloaded whole; or with the reason why the disk cannot take them."""
    progress: Callable[[float], None] = lambda share: None
    """Called with the share of the bytes that has arrived."""
    missing: dict[Sha256, None] = field(default_factory=dict)
    missing_bytes: int = 0


@dataclass(slots=True, kw_only=True)
class _PartialObject:
    size_bytes: int
    arrived: dict[int, int] = field(default_factory=dict)
    """Size of each verified piece, by its offset."""
    running: dict[int, tuple[int, PeerId]] = field(default_factory=dict)
    """Transfer id and source of each piece that is being downloaded, by its offset."""


class WeightCache:
    """The state machine of a PNode's weight cache. Effects are appended to ``out``. Call :meth:`advance` after every event.

    ``secret`` is the key of the tokens for reading pieces here. ``user`` returns the session for which a transfer id was drawn, or ``None``
    if nobody waits for it. ``served`` returns the objects of inference replicas. ``failed`` gets the failures of downloads that were held.
    """

    def __init__(
        self,
        *,
        peer: PeerId,
        secret: bytes,
        user: Callable[[int], SessionId | None],
        served: Callable[[], Collection[Use]],
        failed: Callable[[TransferFailed], None],
        ids: Ids,
        limits: Limits,
        out: list[Effect],
    ) -> None:
        self._secret, self._user, self._served, self._failed = secret, user, served, failed
        self._peer, self._ids, self._limits, self._out = peer, ids, limits, out
        self._cached: dict[Sha256, None] = {}
        self._partial: dict[Sha256, _PartialObject] = {}
        self._used: dict[SessionId, dict[Use, None]] = {}
        """The objects that each session here has asked for, which are not evicted."""
        self._kept: tuple[Sha256, ...] = ()
        """The objects that were in use when the cache was last trimmed to its limit."""
        self._packed: tuple[PackedBase, ...] = ()
        """The packed files that were in use then."""
        self._packed_from: tuple[Sha256, ...] = ()
        """The sources of all packed files at the last scan. Other processes write these files."""
        self._new: list[Need] = []
        self._reserving: dict[int, list[Need]] = {}
        self._waiting: list[Need] = []
        self._released: set[int] = set()
        """Ids of the downloads in ``out`` that were held and now go on."""
        self._transfers: dict[int, Callable[[str], None]] = {}
        self._trackers: dict[PeerId, bool] = {}
        """The orchestrators that order pieces, each with whether its link is up."""
        self._changed = False
        self.problem = ""
        """Why the last weights did not fit on the disk, for a while; '' = they did."""
        self.problem_code = ""
        self._problem_until = Instant(0.0)

    # --- users ----------------------------------------------------------------------------------------------

    def need(self, need: Need) -> None:
        if need.peer in self._trackers:
            self._new.append(need)
        else:
            need.then("")

    def in_use(self) -> tuple[Sha256, ...]:
        """Returns the objects that sessions and inference replicas here use or wait for."""
        return tuple(sorted({sha256 for sha256, _ in self._uses()}))

    def _uses(self) -> list[Use]:
        return [*self._served(), *(use for uses in self._used.values() for use in uses)]

    def _packed_in_use(self) -> tuple[PackedBase, ...]:
        """Returns the packed files in use, each with the objects that it replaces and that no other work reads."""
        uses = self._uses()
        read = {sha256 for sha256, base in uses if base is None or sha256 not in base.replaces}
        bases = dict.fromkeys(base for _, base in uses if base is not None)
        return tuple(replace(base, replaces=base.replaces - read) for base in bases)

    def advance(self) -> None:
        """Holds back the new downloads of weights in ``out``, makes room for what is needed, and reports changes to the orchestrators."""
        for effect in [each for each in self._out if isinstance(each, Download | Obtain) and each.cached]:
            if effect.id not in self._released and (session := self._user(effect.id)) is not None:
                self._out.remove(effect)
                self._used.setdefault(session, {})[effect.sha256, effect.packed] = None
                objects, wanted = {effect.sha256: effect.size_bytes}, partial(self._awaited, effect.id)
                self.need(Need(peer=effect.peer, objects=objects, wanted=wanted, then=partial(self._release, effect)))
        self._released.clear()
        if self._new:
            self._reserve()
        if self._changed:
            self._changed = False
            for peer in self._trackers:
                self._report(peer)

    def _awaited(self, id: int) -> bool:
        return self._user(id) is not None

    def _release(self, effect: Download | Obtain, problem: str) -> None:
        if problem and isinstance(effect, Obtain):  # A download into memory needs no disk.
            self._failed(TransferFailed(id=effect.id, reason=f"PNode {self._peer[:8]}: {problem}"))
        else:
            self._released.add(effect.id)
            self._out.append(effect)

    # --- the disk -------------------------------------------------------------------------------------------

    def scanned(self, now: Instant, scan: HomeScanned, uses: Callable[[SessionId], bool]) -> None:
        """Ends what nobody needs any more, after the regular scan of the home, and trims the cache if its files or users have changed."""
        self._used = {session: used for session, used in self._used.items() if uses(session)}
        waiting = [need for need in self._waiting if need.wanted()]
        self._changed |= len(waiting) != len(self._waiting)
        self._waiting, used = waiting, self.in_use()
        for sha256 in sorted(self._partial.keys() - used):
            self._give_up(sha256)
        files_changed = self._cached.keys() != set(scan.weights) or self._packed_from != scan.packed_from
        self._packed_from = scan.packed_from
        if files_changed or (used, self._packed_in_use()) != (self._kept, self._packed):
            self._reserve()
        if now >= self._problem_until:
            self.problem = ""

    def _reserve(self) -> None:
        id, self._kept, self._packed = self._ids.next(), self.in_use(), self._packed_in_use()
        self._reserving[id], self._new = self._new, []
        needs = (*self._waiting, *(need for needs in self._reserving.values() for need in needs))
        wanted = {sha256: size for need in needs for sha256, size in need.objects.items()}
        self._out.append(ReserveWeights(id=id, wanted=wanted, keep=self._kept, packed=self._packed))

    def reserved(self, now: Instant, event: WeightsReserved) -> None:
        self._changed |= self._cached.keys() != set(event.objects)
        self._cached = dict.fromkeys(event.objects)
        if event.problem:
            self.problem, self._problem_until = event.problem, Instant(now + self._limits.home_report_s)
            self.problem_code = event.reason_code
        present = event.replaced.union(event.objects)
        for need in self._reserving.pop(event.id):
            need.missing = {sha256: None for sha256 in need.objects if sha256 not in present}
            if not need.wanted():
                continue
            if not need.missing or event.problem or need.peer not in self._trackers:
                need.then(event.problem if need.missing else "")
                continue
            for sha256 in need.missing:
                begun = self._partial.setdefault(sha256, _PartialObject(size_bytes=need.objects[sha256]))
                need.missing_bytes += begun.size_bytes - sum(begun.arrived.values())
            self._waiting.append(need)
            self._changed = True

    # --- orchestrators --------------------------------------------------------------------------------------

    def link_up(self, event: LinkUp) -> None:
        if event.registered:
            self._trackers[event.peer] = True
            if self._cached or self._waiting:
                self._report(event.peer)

    def link_down(self, peer: PeerId) -> None:
        """Downloads go on. Their users wait for the next link, until another owner adopts them or their leases expire."""
        if peer in self._trackers:
            self._trackers[peer] = False

    def _wanted_from(self, peer: PeerId) -> dict[Sha256, None]:
        return {sha256: None for need in self._waiting if need.peer == peer for sha256 in need.missing}

    def _report(self, peer: PeerId) -> None:
        if self._trackers[peer]:
            wanted = (
                m.WantedObject(sha256=sha256, offsets=tuple(self._partial[sha256].arrived))
                for sha256 in self._wanted_from(peer)
            )
            objects = tuple(self._cached)[-self._limits.cache_report_objects :]
            message = m.CachedWeights(secret=self._secret, objects=objects, wanted=tuple(wanted))
            self._out.append(Send(peer=peer, message=message))

    def not_passed(self, message: m.NotPassed) -> None:
        for sha256 in message.objects:
            if sha256 in self._partial:
                self._give_up(sha256)

    def fetch(self, peer: PeerId, order: m.FetchPiece) -> None:
        """Starts the download of a piece. A repeated order changes nothing, and one for another source replaces the running download."""
        partial_object = self._partial.get(order.sha256)
        if partial_object is None or order.offset in partial_object.arrived:
            if partial_object is not None or order.sha256 in self._cached:
                done = m.PieceFetched(sha256=order.sha256, offset=order.offset, source=order.source)
                self._out.append(Send(peer=peer, message=done))
            return
        source = order.source or peer
        if (running := partial_object.running.get(order.offset)) is not None:
            from_awaited_store = any(need.peer == running[1] and need.wanted() for need in self._waiting)
            if running[1] == source or (from_awaited_store and not order.source):
                return
            self._stop(running[0])
        id = self._ids.next()
        partial_object.running[order.offset] = id, source
        self._transfers[id] = partial(self._fetched, order)
        effect = GetPiece(
            id=id,
            peer=source,
            address=",".join(order.addresses),
            token=order.token,
            sha256=order.sha256,
            offset=order.offset,
            size_bytes=order.size_bytes,
            digest=order.digest,
        )
        self._out.append(effect)

    # --- transfers ------------------------------------------------------------------------------------------

    def owns(self, id: int) -> bool:
        return id in self._transfers

    def transferred(self, event: TransferEvent) -> None:
        self._transfers.pop(event.id)((event.reason or "it has failed") if isinstance(event, TransferFailed) else "")

    def _stop(self, id: int) -> None:
        del self._transfers[id]
        self._out.append(StopUpload(id=id))

    def _fetched(self, order: m.FetchPiece, failure: str) -> None:
        sha256, partial_object = order.sha256, self._partial[order.sha256]
        del partial_object.running[order.offset]
        if failure and not order.source:  # The download of the whole object will tell its user what is wrong.
            self._give_up(sha256)
            return
        needs = [need for need in self._waiting if sha256 in need.missing]
        report = m.PieceFetched(sha256=sha256, offset=order.offset, source=order.source, failure=failure)
        for peer in dict.fromkeys(need.peer for need in needs):
            if self._trackers.get(peer):
                self._out.append(Send(peer=peer, message=report))
        if failure:
            return
        partial_object.arrived[order.offset] = order.size_bytes
        for need in needs:
            need.missing_bytes -= order.size_bytes
            need.progress(1 - need.missing_bytes / sum(need.objects.values()))
        if sum(partial_object.arrived.values()) >= partial_object.size_bytes:
            id = self._ids.next()
            partial_object.running[_WHOLE] = id, PeerId("")
            self._transfers[id] = partial(self._installed, sha256)
            self._out.append(InstallWeights(id=id, sha256=sha256))

    def _installed(self, sha256: Sha256, failure: str) -> None:
        del self._partial[sha256].running[_WHOLE]
        if not failure:
            self._cached[sha256] = None
        self._end(sha256)
        # Orchestrators that did not order the pieces hear of them when all have arrived.
        self._changed |= bool(failure) or not self._waiting

    def _give_up(self, sha256: Sha256) -> None:
        self._end(sha256)
        self._changed = True

    def _end(self, sha256: Sha256) -> None:
        """Ends the download of an object's pieces, and lets the users go on that wait for nothing else."""
        for id, _ in self._partial.pop(sha256).running.values():
            self._stop(id)
        needs = [need for need in self._waiting if sha256 in need.missing]
        for need in needs:
            del need.missing[sha256]
        self._waiting = [need for need in self._waiting if need.missing]
        for need in needs:
            if not need.missing and need.wanted():
                need.then("")
