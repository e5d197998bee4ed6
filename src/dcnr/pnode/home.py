"""Garbage collection of a PNode's home: deletes the files of sessions and releases that are over, whatever messages the PNode has missed.
It also refuses work that does not fit within the disk limit (:mod:`dcnr.runtime.home.home_space`).

The PNode regularly lists its home, and reports what it does not use. Orchestrators answer what nobody needs
(:mod:`dcnr.orchestrator.homes`). A lost or repeated message does no harm, because the next report follows from the disk again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from dcnr.base.limits import Limits
from dcnr.base.sizes import mb
from dcnr.errors import DISK_LIMIT
from dcnr.ids import SHARED, PeerId, SessionId, Sha256, is_temporary, shared
from dcnr.pnode.data_parallel.sessions import ContributorSessions
from dcnr.pnode.hosting.tickets import Hosts
from dcnr.pnode.weight_cache import WeightCache
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Evict, HomeScanned, Instant, ScanHome


class HomeCollector:
    """Garbage collector of the home folder. ``orchestrators`` returns the connected ones. Effects are appended to ``out``."""

    def __init__(
        self,
        hosts: Hosts,
        contributors: ContributorSessions,
        weights: WeightCache,
        orchestrators: Callable[[], Collection[PeerId]],
        limits: Limits,
        out: list[Effect],
    ) -> None:
        self._hosts, self._contributors, self._weights = hosts, contributors, weights
        self._orchestrators, self._limits, self._out = orchestrators, limits, out
        self._scan = HomeScanned()
        self._scan_at: Instant | None = Instant(0.0)
        """Time of the next scan of the home; ``None`` while one is running."""
        self._reported: tuple[list[SessionId], list[Sha256]] = [], []
        self._report_at = Instant(0.0)
        self._reports = 0
        self._due: tuple[m.Inventory, ...] = ()
        self._is_disk_due = False
        self._dormant: dict[SessionId, set[PeerId]] = {}
        """Per session with files here, the orchestrators that say it is not running. Old files are deleted when all agree."""
        self._reserved: dict[SessionId, int] = {}
        """Estimated disk space of each session that was accepted here."""
        self._refusal = "", Instant(0.0)
        """Why the disk limit last refused work or a write, and until when that is reported."""
        self.excluded = False
        """Whether the community has excluded this PNode. No orchestrator then says what is public, so all files are deleted."""
        hosts.reserve_disk = contributors.reserve_disk = self._reserve

    @property
    def problem(self) -> str:
        """Why the PNode's home folder cannot be written, or has no room for new work; '' = it has."""
        return self._scan.problem or self.full or self._weights.problem or self._refusal[0]

    @property
    def problem_code(self) -> str:
        """The reason code of :attr:`problem`: ``disk_limit``, or '' if the disk itself is full or fails."""
        if self._scan.problem or not self.problem:
            return ""
        return self._weights.problem_code if self._weights.problem and not self.full else "disk_limit"

    @property
    def full(self) -> str:
        """Why the PNode takes no new work at all: the files that cannot be evicted have reached the disk limit; '' = they have not."""
        return f"{DISK_LIMIT} of {mb(self._scan.limit_bytes)} is reached" if self._scan.room_bytes < 0 else ""

    @property
    def overflows(self) -> bool:
        """Whether the accepted work has used half of the space between the high-water mark and the disk limit, and must move elsewhere."""
        return -self._scan.room_bytes > (1 - self._limits.disk_high_water_share) / 2 * self._scan.limit_bytes

    def _reserve(self, session: SessionId, size_bytes: int) -> str:
        """Reserves disk space for work on a session, whose files here count towards it. Returns why there is none, or ''."""

        def stored_bytes(name: SessionId) -> int:
            return sum(self._scan.session_bytes.get(each, 0) for each in (name, shared(name)))

        self._reserved = {name: size for name, size in self._reserved.items() if self._uses(name)}
        unwritten = (max(size - stored_bytes(name), 0) for name, size in self._reserved.items() if name != session)
        room_bytes = self._scan.room_bytes - sum(unwritten) + stored_bytes(session)
        if size_bytes <= room_bytes:
            self._reserved[session] = max(size_bytes, self._reserved.get(session, 0))
            return ""
        limit = f"{DISK_LIMIT} of {mb(self._scan.limit_bytes)}"
        return self._refuse(
            self.full or f"{limit} leaves {mb(max(room_bytes, 0))}, and session {session[:12]} needs {mb(size_bytes)}"
        )

    def _refuse(self, reason: str) -> str:
        # The owner asks again after up to 1.5 times ``recover_wait_s``.
        self._refusal = reason, Instant(self._hosts.now + 2 * self._limits.recover_wait_s)
        return reason

    def time_passed(self, now: Instant) -> None:
        """Starts a scan of the home if one is due. Called at least with every heartbeat."""
        if self._scan_at is not None and self._scan_at <= now:
            self._scan_at = None
            self._out.append(ScanHome())

    def report_again(self, now: Instant) -> None:
        """Schedules the report of the home's unused files, because an orchestrator has connected, or may answer differently now."""
        self._report_at, self._is_disk_due = now, True
        self._report(now)

    def exclude(self, now: Instant) -> None:
        """Deletes the files of all sessions and models, at once and after each scan, until ``excluded`` is reset."""
        self.excluded = True
        if self._scan_at is not None:
            self._scan_at = now

    def scanned(self, now: Instant, scan: HomeScanned) -> None:
        if now >= self._refusal[1] or scan.room_bytes > self._scan.room_bytes:
            self._refusal = "", now
        self._scan, self._scan_at = scan, Instant(now + self._limits.home_scan_s)
        self._is_disk_due = True
        if scan.refused:
            self._refuse(f"{DISK_LIMIT} of {mb(scan.limit_bytes)} has no room for further files")
        for name in scan.sessions:
            if self.excluded or (_is_transient(name) and not self._uses(name)):
                self._hosts.purge(name)
        if self.excluded and (objects := tuple(dict.fromkeys((*scan.weights, *scan.packed_from, *scan.shards)))):
            self._out.append(Evict(objects=objects))
        self._weights.scanned(now, scan, self._uses)
        self._report(now)

    def _report(self, now: Instant) -> None:
        sessions = [name for name in self._scan.sessions if not _is_transient(name) and not self._uses(name)]
        objects = self._unused_objects()
        if (sessions, objects) == self._reported and now < self._report_at:
            return
        self._reported, self._report_at = (sessions, objects), Instant(now + self._limits.home_report_s)
        self._reports += 1
        self._dormant = {}
        inventory = m.Inventory(
            sessions=_page(sessions, self._limits.inventory_sessions, self._reports),
            objects=_page(objects, self._limits.inventory_objects, self._reports),
        )
        self._due = (inventory,) if sessions or objects else ()

    def take_inventory(self) -> tuple[m.Inventory, ...]:
        """Returns the list of the home's unused sessions and objects for the next heartbeat, if one is due, and only once."""
        due, self._due = self._due, ()
        return due

    def take_disk(self) -> m.DiskSpace | None:
        """Returns the disk space for the next heartbeat, once after each scan and each new link."""
        scan, is_due, self._is_disk_due = self._scan, self._is_disk_due, False
        if not is_due or not scan.disk_bytes:
            return None
        return m.DiskSpace(
            free_bytes=scan.disk_free_bytes,
            size_bytes=scan.disk_bytes,
            used_bytes=scan.used_bytes,
            limit_bytes=scan.limit_bytes,
        )

    def unneeded(self, peer: PeerId, message: m.Unneeded) -> None:
        """Deletes the files that an orchestrator has declared unneeded, unless they have come into use again."""
        ages_s = self._scan.sessions
        for each in message.ended:
            if (
                each.session in ages_s
                and not self._uses(each.session)
                and self._hosts.newest(each.session) <= each.last
            ):
                self._hosts.purge(each.session)
        # Without room, the files of a dormant session only stay for as long as an audit could need them.
        dormant_s = self._limits.retained_s if self.problem else self._limits.home_dormant_s
        for session in message.dormant:
            if ages_s.get(session, 0.0) > dormant_s and not self._uses(session):
                agreed = self._dormant.setdefault(session, set())
                agreed.add(peer)
                if agreed.issuperset(self._orchestrators()):  # An orchestrator with another store may be running it.
                    self._hosts.purge(session)
        named = set(message.objects)
        if objects := tuple(sha256 for sha256 in self._unused_objects() if sha256 in named):
            self._out.append(Evict(objects=objects))

    def _uses(self, name: SessionId) -> bool:
        session = SessionId(name.removesuffix(SHARED))
        retired = (host.session for host in self._hosts.retired)
        return session in self._hosts or session in self._contributors or session in retired

    def _unused_objects(self) -> list[Sha256]:
        """Returns the cached weights and dataset shards that are not in use. While any session is here, all shards count as used."""
        used = set(self._weights.in_use())
        shards = () if self._hosts or self._contributors else self._scan.shards
        weights = dict.fromkeys((*self._scan.weights, *self._scan.packed_from))
        return [*(sha256 for sha256 in weights if sha256 not in used), *shards]


def _is_transient(name: SessionId) -> bool:
    """Whether the files under a name are needed only during the work on them: those of audits, and shards of gradients and updates."""
    return is_temporary(name) or name.endswith(SHARED)


def _page[T](items: Sequence[T], size: int, number: int) -> tuple[T, ...]:
    """Returns a rotating page of at most ``size`` items. Consecutive values of ``number`` cover all items."""
    start = number * size % len(items) if len(items) > size else 0
    return (*items[start:], *items[:start])[:size]
