"""Shows what no release or rollback needs, and deletes what was shown. Each step can be repeated, and works in a full store."""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from dcnr.community.people.actions import Overtaken, outcome_of
from dcnr.community.people.votes import Votes
from dcnr.documents.encoder_pieces import DELETED_ENCODERS, ENCODERS, hashes_in, piece_key
from dcnr.errors import DCNRError, ProtocolError, StoreUnavailable
from dcnr.ids import SessionId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.ownership.leases import Leases
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.datasets import shard_keys, stored_datasets
from dcnr.orchestrator.people.stored_log import StoredLog, concurrently
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.orchestrator.phase import Phase
from dcnr.orchestrator.releases import StoredReleases
from dcnr.orchestrator.requests.releases.deletion import ReleaseDeletion, weight_keys
from dcnr.orchestrator.requests.releases.unneeded import (
    DATASET,
    ENCODER,
    RELEASE,
    SESSION,
    UNRELEASED,
    UPLOADS,
    Item,
    Unneeded,
)
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreCreate, StoreDelete, StoreFailed, StoreMeasure
from dcnr.protocol.machine.flow import Flow
from dcnr.protocol.session.log import objects_prefix, record_key
from dcnr.protocol.session.record import Record

_UPLOAD_PAUSE_S = 1.0
"""Time in which a running upload adds an object or ends, so that it is not taken for the interrupted one that was shown."""
_PROBE = bytes(64 << 10)
"""A store that accepts this has room for the log entries of deletions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Plan:
    unneeded: Unneeded
    objects: dict[Item, set[str]]
    """The items, each with the keys of the large objects that go with it."""
    waiting: set[str]
    """Keys of the unused weights that must stay for some minutes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cleanup:
    """``as_owner`` runs work as the owner of a session, and ``delete_session`` is such work."""

    effects: Effects
    sessions: Sessions
    leases: Leases
    releases: StoredReleases
    deletion: ReleaseDeletion
    votes: StoredLog[Votes]
    submissions: StoredSubmissions
    as_owner: Callable[[str, Callable[[Owner], Flow[bool]]], Flow[bool]]
    delete_session: Callable[[Owner], Flow[None]]

    async def answer(self, message: m.CleanupRequest) -> dict[str, Any]:
        if isinstance(message, m.CleanUp):
            deleted = await self._clean_up(frozenset(message.items))
            kept = [id for id in message.items if id not in deleted and await self._is_stored(id)]
            undone = outcome_of(Overtaken(by="needed_again") if kept else None)
            return {"deleted": deleted, "kept": kept} | ({"outcome": "done"} if deleted else undone)
        plan = await self._plan(lambda item: message.unreleased or item.reason != UNRELEASED)
        optional = replace(plan.unneeded, is_chosen=lambda item: True).items()
        return {
            "items": await self._described(plan),
            "unreleased": sum(item.reason == UNRELEASED for item in optional),
            "waiting_bytes": await self._measure(plan.waiting),
        }

    # --- the plan -------------------------------------------------------------------------------------------

    async def _plan(self, is_chosen: Callable[[Item], bool]) -> _Plan:
        datasets, unused_shards = await stored_datasets(self.effects)
        pieces = await self._old_encoder_pieces()
        unread = await self._unread_sessions()
        await self.sessions.all_fresh()
        # Only the orchestrator that creates a release knows that its weights are about to be used.
        orphans = set() if self.leases.others() else await self.deletion.orphans()
        await self.releases.fresh()
        unneeded = Unneeded(
            sessions=self.sessions,
            unread=unread,
            releases=self.releases,
            votes=await self.votes.fresh(),
            datasets=datasets,
            is_served=self.deletion.is_served,
            is_chosen=is_chosen,
        )
        objects = await self._objects(unneeded)
        waiting = orphans if self.deletion.is_waiting else set()
        uploads = (orphans - waiting) | (set() if unneeded.is_freezing else unused_shards)
        for kind, keys in ((UPLOADS, uploads), (ENCODER, pieces)):
            item = Item(kind=kind, subject=sha256_of(json_bytes(sorted(keys))))
            if keys and is_chosen(item):
                objects[item] = keys
        return _Plan(unneeded=unneeded, objects=objects, waiting=waiting)

    async def _unread_sessions(self) -> list[Record]:
        records = []
        for key in await self.effects.listed("sessions/"):
            id = SessionId(key.split("/")[1])
            if key == record_key(id) and id not in self.sessions.owners and id not in self.sessions.deleted:
                with suppress(ProtocolError):
                    records.append(Record.from_bytes(await self.effects.read(key) or b""))
        return records

    async def _old_encoder_pieces(self) -> set[str]:
        stored = set(await self.effects.listed(ENCODERS))
        if not stored or not (id := (await self.submissions.log.fresh()).encoder):
            return stored
        manifest = await self.effects.read(piece_key(id)) or b""
        return stored - set(map(piece_key, (id, *hashes_in(manifest)))) if sha256_of(manifest) == id else set()

    async def _objects(self, unneeded: Unneeded) -> dict[Item, set[str]]:
        """Returns the items with their objects. One that several items share counts for the first, and for none if others need it."""
        items, readable = unneeded.items(), self.releases.readable
        going = {item.subject for item in items}
        taken = weight_keys(release for id, release in readable.items() if id not in going)
        taken |= shard_keys(manifest for id, manifest in unneeded.datasets.items() if id not in going)
        objects = {}
        for item in items:
            if item.kind == SESSION:
                keys = set(await self.effects.listed(objects_prefix(SessionId(item.subject))))
            elif item.kind == DATASET:
                keys = shard_keys([unneeded.datasets[item.subject]])
            else:
                keys = weight_keys([readable[item.subject]])
            objects[item] = keys - taken
            taken |= keys
        return objects

    async def _described(self, plan: _Plan) -> list[dict[str, Any]]:
        return [
            {"id": item.id, "kind": item.kind, "name": item.name, "reason": item.reason}
            | {"size_bytes": await self._measure(keys)}
            for item, keys in plan.objects.items()
        ]

    async def _measure(self, keys: Collection[str]) -> int:
        event = await self.effects.from_store(lambda id: StoreMeasure(id=id, keys=tuple(sorted(keys))))
        return int(event.size_bytes)

    # --- deleting -------------------------------------------------------------------------------------------

    async def _clean_up(self, shown: frozenset[str]) -> list[str]:
        """Deletes the items with these ids as far as they are still unneeded, and returns their ids."""
        if any(id.startswith((UPLOADS, ENCODER)) for id in shown):
            await self.effects.pause(_UPLOAD_PAUSE_S)
        plan = await self._plan(lambda item: item.id in shown)
        # No log has to say that these are deleted, so they go at once, before anything can come to use them.
        loose = [item for item in plan.objects if item.kind in (UPLOADS, ENCODER)]
        await self._remove({key for item in loose for key in plan.objects[item]})
        deleted = [item.id for item in loose]
        await self._make_room(plan)
        for item in loose:
            if item.kind == ENCODER:
                await self.effects.write(DELETED_ENCODERS + item.subject, json_bytes(sorted(plan.objects[item])))
        # A session's removal takes half a second, so all are deleted together.
        sessions = {item.id: item for item in plan.objects if item.kind == SESSION}
        outcomes = await concurrently(self.effects, lambda id: self._delete(plan, sessions[id]), list(sessions))
        deleted += [id for id, is_deleted in zip(sessions, outcomes, strict=True) if is_deleted]
        for item in plan.objects:
            if item.kind in (DATASET, RELEASE) and await self._delete(plan, item):
                deleted.append(item.id)
        return deleted

    async def _is_stored(self, id: str) -> bool:
        """Whether the store may still have an item that a cleanup has not deleted."""
        kind, _, rest = id.partition(":")
        subject = rest.partition(":")[0]
        if kind == SESSION:
            owner = self.sessions.owners.get(SessionId(subject))
            return owner is not None and owner.phase is not Phase.DELETED
        if kind == DATASET:
            return subject in (await stored_datasets(self.effects))[0]
        if kind == RELEASE:
            return subject in self.releases.readable
        plan = await self._plan(lambda item: item.kind == kind)
        return any(item.kind == kind for item in plan.objects)

    async def _delete(self, plan: _Plan, item: Item) -> bool:
        """Deletes an item as its own command does, unless it has become needed. Returns whether it is deleted."""
        with suppress(DCNRError):
            if item.kind == SESSION:
                return await self.as_owner(item.subject, partial(self._delete_session, plan, item))
            # All that was chosen of the sessions is gone by now, and the others count.
            if item in replace(plan.unneeded, is_chosen=lambda other: other == item).items():
                await (self.effects.delete_dataset if item.kind == DATASET else self.deletion.delete)(item.subject)
                return True
        return False

    async def _delete_session(self, plan: _Plan, item: Item, owner: Owner) -> bool:
        if is_unneeded := item in plan.unneeded.items():
            await self.delete_session(owner)
        return is_unneeded

    async def _make_room(self, plan: _Plan) -> None:
        """While the store is too full to log a deletion, removes the objects of items ahead of that. Nothing else can be logged either,
        so nothing comes to need them. If this is interrupted, the next plan has the same items."""
        left = [item for item in plan.unneeded.items() if item in plan.objects]
        while plan.objects and await self._is_full():
            if not left:
                raise StoreUnavailable(
                    "the store is still full: delete other files on its disk, or enlarge it", reason_code="still_full"
                )
            if (item := left.pop(0)) in plan.unneeded.items():
                await self._remove(plan.objects[item])

    async def _is_full(self) -> bool:
        key = f"probe/{self.effects.draw_key()}"
        event = await self.effects.asked(lambda id: StoreCreate(id=id, key=key, data=_PROBE))
        self.effects.out.append(StoreDelete(keys=(key,)))
        return isinstance(event, StoreFailed) and event.is_full

    async def _remove(self, keys: Collection[str]) -> None:
        """Deletes objects, and waits until they are gone. Raises :class:`StoreUnavailable`."""
        effects, until = self.effects, self.effects.awake + self.effects.limits.create_patience_s
        effects.out.append(StoreDelete(keys=tuple(sorted(keys))))
        while await self._measure(keys):
            if effects.awake > until:
                raise StoreUnavailable("the store has yet to delete some objects: repeat this")
            await effects.pause(effects.limits.store_retry_s)
