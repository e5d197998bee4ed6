"""Tells PNodes which files in their homes (:mod:`dcnr.pnode.home`) nobody needs any more, or they may no longer hold. The answer follows
from the store, so every orchestrator can give it, also for sessions that ended before its start."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from dcnr.community.membership.roster import Node
from dcnr.community.trust.readers import documents_privacy, may_read
from dcnr.errors import DCNRError, ProtocolError
from dcnr.ids import LogIndex, PeerId, SessionId, Sha256
from dcnr.orchestrator.community.rules import reader_of, trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.ownership.sessions import ID_CHARACTERS, Sessions
from dcnr.orchestrator.phase import ENDED, Phase
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.session.checkpoint import CheckpointManifest
from dcnr.protocol.session.log import log_key, manifest_key

_ANY_ENTRY = LogIndex(2**31 - 1)
"""A log index beyond all others, with which a PNode deletes a session's files whatever it has heard of that session."""
_IDLE_PAUSE_S = 600.0
"""Time for which an idle orchestrator ignores a PNode's inventories after one without garbage, because each costs reads of the store."""


class Homes:
    """Garbage collection for the homes of PNodes: answers each ``Inventory`` with the files that can be deleted."""

    def __init__(self, effects: Effects, sessions: Sessions, releases: StoredReleases) -> None:
        self._effects, self._sessions, self._releases = effects, sessions, releases
        self._busy: set[PeerId] = set()
        """PNodes whose inventory is being checked."""
        self._objects: dict[str, frozenset[Sha256]] = {}
        """Cache of the hashes of the objects that a checkpoint's or a remote dataset's manifest names, by the manifest's sha256."""

    def heard(self, peer: PeerId, node: Node, inventory: m.Inventory) -> None:
        """Starts checking a PNode's inventory. That costs store reads, so inventories are rate-limited; the PNode repeats them."""
        effects = self._effects
        if peer in self._busy or self._sessions.reading or effects.now < node.inventory_at:
            return
        if effects.now >= node.inventory_idle_until or any(
            self._forbidden(node, inventory.sessions, inventory.objects)
        ):
            node.inventory_at = Instant(effects.now + effects.limits.home_scan_s / 2)
            self._busy.add(peer)
            effects.flows.start(self._answer(peer, node, inventory), lambda _: self._busy.discard(peer))

    def standing_changed(self, peer: PeerId) -> None:
        """Lifts the rate limit for the inventory that a PNode sends when it hears of its new standing."""
        self._effects.nodes[peer].inventory_at = self._effects.now

    def _forbidden(
        self, node: Node, sessions: Iterable[SessionId], objects: Iterable[Sha256]
    ) -> tuple[list[SessionId], list[Sha256]]:
        """Returns those of a PNode's sessions and cached objects that it may not read, as far as they have been read from the store.
        What is not known, such as a served checkpoint, may be derived from any of the community's documents."""
        community = self._effects.community
        if community is None or not node.operator_known:
            return [], []
        reader, unknown = reader_of(self._effects, node), documents_privacy(community.charter)
        owners = self._sessions.owners
        return (
            [id for id in sessions if not may_read(reader, owners[id].privacy if id in owners else unknown)],
            [sha256 for sha256 in objects if not may_read(reader, self._releases.object_privacy(sha256) or unknown)],
        )

    async def _answer(self, peer: PeerId, node: Node, inventory: m.Inventory) -> None:
        sessions, limits = self._sessions, self._effects.limits
        cached = inventory.objects[: limits.inventory_objects]
        objects = await self._unneeded(cached)
        names = inventory.sessions[: limits.inventory_sessions]
        for session in names:
            await self._refresh(session)
            if (owner := sessions.owners.get(session)) is not None and not trusts(self._effects, node):
                await owner.access.refresh()
        # Nothing is awaited from here on, so the answer arrives before the tickets of a session that is resumed later.
        forbidden_sessions, forbidden_objects = self._forbidden(node, names, cached)
        objects = tuple(sorted({*objects, *forbidden_objects}))
        ended, dormant = [], []
        for session in names:
            owner = sessions.owners.get(session)
            if session in sessions.deleted:
                ended.append(m.EndedSession(session=session, last=LogIndex(sessions.deleted[session].before)))
            elif session in forbidden_sessions:
                ended.append(m.EndedSession(session=session, last=_ANY_ENTRY))
            elif owner is None or owner.phase is Phase.SUSPENDED:
                dormant.append(session)
            elif owner.phase in ENDED:
                ended.append(m.EndedSession(session=session, last=LogIndex(owner.state.last)))
        if ended or dormant or objects:
            self._effects.send(peer, m.Unneeded(ended=tuple(ended), dormant=tuple(dormant), objects=objects))
        if self._effects.pace.idle and not ended and not objects:
            node.inventory_idle_until = Instant(self._effects.now + _IDLE_PAUSE_S)

    async def _refresh(self, session: SessionId) -> None:
        """Rereads a session that another orchestrator may have created, resumed or deleted. A running one is left to its owner."""
        sessions, owner = self._sessions, self._sessions.owners.get(session)
        if owner is not None:
            if owner.phase in ENDED:
                await sessions.fresh(owner)
            return
        possible = len(session) == ID_CHARACTERS and session.isascii() and session.isalnum()
        # A session of another store has no log here, and must not be reported as unreadable.
        if possible and session not in sessions.deleted and await self._effects.read(log_key(session, 1)) is not None:
            await sessions.read(session)

    async def _unneeded(self, objects: Iterable[Sha256]) -> tuple[Sha256, ...]:
        """The cached objects that are neither weights of a release or of a session's newest checkpoint, nor data of an unfinished
        session. All can be fetched again, so a mistake only costs a download."""
        rest = set(objects)
        if rest:
            await self._releases.fresh()
            rest -= self._releases.weights().keys()
        owners = self._sessions.oldest_first() if rest else []
        for owner in reversed(owners):
            if rest and (manifest := owner.state.newest().manifest) is not None:
                rest -= await self._states(owner.id, manifest)
            if rest and owner.state.status not in ENDED - {Phase.SUSPENDED}:
                rest -= await self._shards(owner.record.dataset)
        if owners:
            named = {name for owner in owners for name in (owner.state.newest().manifest, owner.record.dataset)}
            self._objects = {name: hashes for name, hashes in self._objects.items() if name in named}
        return tuple(sorted(rest))

    async def _states(self, session: SessionId, manifest: Sha256) -> frozenset[Sha256]:
        if manifest not in self._objects:
            data, hashes = await self._effects.read(manifest_key(session, manifest)), frozenset[Sha256]()
            with suppress(ProtocolError):  # Nobody can serve it.
                hashes = frozenset(
                    state.sha256 for state in CheckpointManifest.from_bytes(data or b"", manifest).states.values()
                )
            self._objects[manifest] = hashes
        return self._objects[manifest]

    async def _shards(self, dataset: str) -> frozenset[Sha256]:
        if dataset not in self._objects:
            manifest = None
            with suppress(DCNRError):  # Nobody can read its examples.
                manifest = await self._effects.dataset(dataset)
            splits = () if manifest is None or manifest.origin is None else (manifest.train, manifest.validation)
            columns = (column for split in splits for column in split.shards)
            self._objects[dataset] = frozenset(shard.sha256 for column in columns for shard in column)
        return self._objects[dataset]
