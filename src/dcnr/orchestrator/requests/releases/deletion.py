"""Deletes releases, and later the weights that no other release needs."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from dcnr.errors import Refused
from dcnr.machine import Instant, StoreDelete
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol import messages as m
from dcnr.session.release import (
    WEIGHTS,
    Release,
    weights_key,
)


class ReleaseDeletion:
    """``is_served`` tells whether the release with an id is being served for inference."""

    def __init__(
        self, effects: Effects, sessions: Sessions, releases: StoredReleases, is_served: Callable[[str], bool]
    ) -> None:
        self._effects, self._sessions, self._releases = effects, sessions, releases
        self._state = releases.state
        self._is_served = is_served
        self._busy_until = effects.awake
        """Time until which no weights are deleted, because a release that is being created may share some that are already stored."""

    def postpone(self) -> None:
        """Postpones the deletion of weights until the next object of a release can have arrived: each is uploaded with its own token."""
        self._busy_until = Instant(self._effects.awake + self._effects.limits.token_ttl_s)

    async def shares_weights(self, release: Release) -> bool:
        """Whether a release has weights in common with a deleted one."""
        await self._releases.describe(sorted(self._state.deleted))
        return not _keys(self._deleted).isdisjoint(_keys([release]))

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
                    f"release {name!r} is the base of the adapter{'s' * (len(adapters) > 1)} {names}, which must be deleted first"
                )
            if users := self._releases.users(id):
                several = "s" * (len(users) > 1)
                raise Refused(f"release {name!r} is in use: session{several} {', '.join(users)} began with it")
            if self._is_served(id):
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
            self._effects.flows.start(self._remove())
        return m.ReleaseDeleted(release=id)

    async def _remove(self) -> None:
        """Deletes the weights that only deleted releases refer to, including any that an exited orchestrator has left behind."""
        # Somebody may be about to create a session that begins with them.
        await self._effects.pause(self._effects.limits.request_timeout_s)
        while unneeded := await self._unneeded():
            if self._effects.reached(self._busy_until):
                self._effects.out.append(StoreDelete(keys=unneeded))
            await self._effects.pause(max(self._busy_until - self._effects.awake, self._effects.limits.store_retry_s))

    async def _unneeded(self) -> tuple[str, ...]:
        stored = await self._effects.listed(WEIGHTS)
        await self._releases.describe(sorted(self._state.deleted))
        await self._releases.fresh()
        if self._state.known.keys() - self._releases.described.keys():
            return ()  # An unreadable release may need any of the weights.
        # A session may have been created while its release was deleted.
        used = [release for release in self._deleted if self._releases.users(release.id)]
        return tuple(sorted(_keys(self._deleted) & {*stored} - _keys([*self._releases.readable.values(), *used])))

    @property
    def _deleted(self) -> list[Release]:
        """The deleted releases whose descriptions have been read."""
        return [release for id, release in self._releases.described.items() if id in self._state.deleted]


def _keys(releases: Iterable[Release]) -> set[str]:
    """Store keys of all weights of these releases."""
    return {weights_key(one.sha256) for release in releases for one in release.weights.values()}
