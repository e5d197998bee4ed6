"""Deletes releases, and later their training records and the weights that no other release needs."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

from dcnr.errors import ProtocolError, Refused
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.people.stored_log import concurrently
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant, StoreDelete
from dcnr.protocol.session.release import TRAINING_RECORDS, WEIGHTS, Release, training_key, weights_key


class ReleaseDeletion:
    """Deletes releases, and later their objects. ``is_served`` tells whether the release with an id is being served for inference."""

    def __init__(
        self, effects: Effects, sessions: Sessions, releases: StoredReleases, is_served: Callable[[str], bool]
    ) -> None:
        self._effects, self._sessions, self._releases = effects, sessions, releases
        self._state = releases.state
        self.is_served = is_served
        self._busy_until = effects.awake
        """Time until which no weights are deleted, because a release that is being created may share some that are already stored."""
        self._is_removing = False
        """Whether a flow removes objects. There is only one, because new releases may postpone it for a long time."""
        self._may_have_unneeded = False
        self._removal_at = effects.awake
        """Time at which the objects of the release that was deleted last may be removed."""

    @property
    def is_waiting(self) -> bool:
        """Whether weights that no release has must stay for now, because one is being created, or has just been deleted."""
        return not self._effects.reached(max(self._busy_until, self._removal_at))

    def postpone(self) -> None:
        """Postpones the deletion of weights until the next object of a release can have arrived: each is uploaded with its own token."""
        self._busy_until = Instant(self._effects.awake + self._effects.limits.token_ttl_s)

    async def shares_weights(self, release: Release) -> bool:
        """Whether a release has weights in common with a deleted one."""
        return any((await self._of_deleted(weight_keys([release]))).values())

    async def delete(self, id: str) -> m.ReleaseDeleted:
        await self._sessions.all_fresh()
        while id in self._state.known:
            name = self._releases.described[id].name if id in self._releases.described else id
            if adapters := self._state.adapters_of(id):
                names = ", ".join(
                    repr(self._releases.described[one].name) if one in self._releases.described else one[:12]
                    for one in adapters
                )
                raise Refused(
                    f"release {name!r} is the base of the adapter{'s' if len(adapters) > 1 else ''} {names}, which must be deleted first"
                )
            if users := self._releases.users(id):
                sessions = "sessions" if len(users) > 1 else "session"
                raise Refused(f"release {name!r} is in use: {sessions} {', '.join(users)} began with it")
            if self.is_served(id):
                raise Refused(f"release {name!r} is in use: it serves inference requests")
            for model, releases in self._state.promoted.items():
                if releases[-1] == id:
                    shown = self._releases.model_of(id) or model
                    raise Refused(
                        f"release {name!r} is the current one of model {shown!r}: roll back (`dcnr model rollback {shown}`) or "
                        "promote another one first"
                    )
            await self._releases.append("delete", release=id)
        if id in self._state.deleted:
            self._removal_at = Instant(self._effects.awake + self._effects.limits.request_timeout_s)
            self._effects.flows.start(self._remove())
        return m.ReleaseDeleted(release=id)

    async def _remove(self) -> None:
        """Deletes the objects that only deleted releases refer to, including any that an exited orchestrator has left behind."""
        # Somebody may be about to create a session that begins with them.
        await self._effects.pause(self._effects.limits.request_timeout_s)
        self._may_have_unneeded = True
        if self._is_removing:
            return
        self._is_removing = True
        try:
            while self._may_have_unneeded:
                self._may_have_unneeded = False
                await self._remove_unneeded()
        finally:
            self._is_removing = False

    async def _remove_unneeded(self) -> None:
        while unneeded := await self._unneeded():
            if self._effects.reached(self._busy_until):
                self._effects.out.append(StoreDelete(keys=unneeded))
            await self._effects.pause(max(self._busy_until - self._effects.awake, self._effects.limits.store_retry_s))

    async def _unneeded(self) -> tuple[str, ...]:
        records = await self._effects.listed(TRAINING_RECORDS)
        weights = await self._of_deleted({*await self._effects.listed(WEIGHTS)})
        await self._releases.fresh()
        unneeded = {training_key(id) for id in self._state.deleted}.intersection(records)
        return tuple(sorted(unneeded | self._unused({key for keys in weights.values() for key in keys}, weights)))

    async def orphans(self) -> set[str]:
        """Keys of the weights that nothing uses: those of deleted releases, and of releases whose creation was interrupted."""
        stored = {*await self._effects.listed(WEIGHTS)}
        of_deleted = await self._of_deleted(stored)
        await self._releases.fresh()
        return self._unused(stored, of_deleted)

    def _unused(self, keys: set[str], of_deleted: dict[str, set[str]]) -> set[str]:
        if not self._state.known.keys() <= self._releases.described.keys():
            return set()  # An unreadable release may need any weights.
        # A session may have been created while its release was deleted.
        begun_with = (of_deleted[id] for id in of_deleted if self._releases.users(id))
        return keys.difference(weight_keys(self._releases.readable.values()), *begun_with)

    async def _of_deleted(self, keys: set[str]) -> dict[str, set[str]]:
        """Returns for each deleted release which of ``keys`` are its weights. The descriptions are read anew, or they would fill the memory."""

        async def among(id: str) -> set[str]:
            with suppress(ProtocolError):  # A store that was a mirror lacks it.
                return keys & weight_keys([await self._releases.read(id)])
            return set()

        ids = sorted(self._state.deleted)
        return dict(zip(ids, await concurrently(self._effects, among, ids), strict=True))


def weight_keys(releases: Iterable[Release]) -> set[str]:
    """Store keys of all weights of these releases."""
    return {weights_key(one.sha256) for release in releases for one in release.weights.values()}
