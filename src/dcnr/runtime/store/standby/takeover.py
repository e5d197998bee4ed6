"""Makes a standby's mirror the community's store. :mod:`dcnr.community.trust.takeover` fences the others, and :mod:`~dcnr.runtime.store.mirror.continuing`
continues the sessions."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace

from dcnr.community.membership.community import Community
from dcnr.community.trust.store_keys import CHARTERS, charter_key
from dcnr.community.trust.takeover import has_taken_over
from dcnr.errors import DCNRError, Refused
from dcnr.protocol import messages as m
from dcnr.protocol.session.standby import REBASED, MirrorCompleted
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.replication import layout
from dcnr.runtime.store.replication.copying import Copier
from dcnr.runtime.store.replication.objects import exists, first, listed
from dcnr.runtime.store.standby import history
from dcnr.runtime.store.standby.follower import Follower
from dcnr.runtime.store.standby.remote import RemoteStore
from dcnr.runtime.store.standby.replication import CurrentCopier
from dcnr.runtime.store.standby.served import ServedMirror

_DECISIONS = (*history.LOGS[:-1], CHARTERS, "community/members/", "community/certificates/")
"""Key prefixes of the objects that are counted to compare two standbys' copies. The release log is counted as it is served."""


def objection(
    own: m.StandbyCopy, others: Sequence[tuple[str, m.StandbyCopy]], *, diverged: bool, rebased: bool = False
) -> str:
    """Returns why a standby must not take over, apart from a fresher one; '' = it may. ``others``: who has answered, by address.
    ``diverged``: the store that answers has lost its history. ``rebased``: the standby had a complete copy of a former store."""
    for address, other in others:
        if other.store_answers and not diverged:
            whom = f"standby {other.state.peer[:12]}" if other.state.peer else f"at {address}"
            return f"the store answers {whom}. A takeover is for a store that is gone for good"
        if other.taking_over:
            return f"standby {other.state.peer[:12]} at {address} is taking over at this moment"
    return "this standby has never had a complete copy of the store" if own.state.age_s < 0 and not rebased else ""


class Takeover:
    """Answers the requests about a takeover. ``key``: the standby's public key. ``commit`` saves the charter and restarts as the store."""

    def __init__(self, follower: Follower, community: Community, key: str, commit: Callable[[], None]) -> None:
        self._follower, self._community, self._key, self._commit = follower, community, key, commit
        self._attempts = 0
        """Number of running takeovers. Each is announced before the others are asked, so of two that reach each other, one is refused."""

    async def inspect(self) -> m.StandbyCopy:
        follower = self._follower
        decisions = len(await listed(follower.mirror, _DECISIONS)) + len(follower.served.release_log)
        sessions = sum("/log/" in key for key in await follower.mirror.list("sessions/"))
        return m.StandbyCopy(
            state=follower.state(),
            store_answers=follower.link is not None,
            position=(decisions, sessions),
            taking_over=self._attempts > 0,
            charters=self._community.charters.envelopes,
        )

    async def take_over(self, message: m.TakeOver) -> m.StandbyCopy:
        """Raises :class:`Refused` with the reason against a takeover, and the errors of an invalid charter."""
        if not message.charters:  # The client only asks whether a takeover is possible.
            return await self._check(catch_up=message.catch_up)
        self._attempts += 1
        try:
            own = await self._check(catch_up=message.catch_up)
            charters = self._community.charters
            new = charters.following(message.charters)
            after = charters.after(new)
            if not after.takeover or after.orchestrators != (self._key,):
                raise Refused("the charter is not one by which this standby takes over")
            charters.offer(new)
            self._commit()
            return own
        finally:
            if not has_taken_over(self._community.charters, self._key):
                self._attempts -= 1

    async def _check(self, *, catch_up: bool) -> m.StandbyCopy:
        follower = self._follower
        addresses = [
            *follower.addresses,
            *follower.standbys.promoted(),
            *(address for other in follower.others() for address in other.addresses),
        ]
        replies = await asyncio.gather(*map(self._ask, addresses))
        others = [(address, reply) for address, reply in zip(addresses, replies, strict=True) if reply is not None]
        own = await self.inspect()
        others = [(address, other) for address, other in others if other.state.peer != follower.peer]
        # A mirror has no source if its rebase was interrupted, and would become a store without a lineage.
        rebased = follower.source is not None and await exists(follower.mirror, REBASED)
        if reason := objection(own, others, diverged=bool(follower.diverged), rebased=rebased):
            raise Refused(reason)
        for address, other in others:
            if other.state.age_s >= 0 and other.position > own.position:
                if not catch_up:
                    raise Refused(
                        f"standby {other.state.peer[:12]} has a fresher copy of the store: take over there, or add --catch-up "
                        "to copy from it first"
                    )
                await self._catch_up(address, other)
                own = await self.inspect()
        answered = {other.state.peer for _, other in others}
        return replace(own, unanswered=tuple(one.peer for one in follower.others() if one.peer not in answered))

    async def _ask(self, address: str) -> m.StandbyCopy | None:
        with suppress(DCNRError):
            async with self._follower.connected(address) as connection:
                reply: m.StandbyCopy = await connection.call(
                    m.InspectStandby(), 2 * self._follower.limits.standby_silence_s
                )
                return reply
        return None

    async def _catch_up(self, address: str, other: m.StandbyCopy) -> None:
        follower = self._follower
        assert follower.source is not None
        id, mirror = follower.source.stores[-1], follower.mirror
        async with follower.connected(address) as connection:
            theirs = RemoteStore(connection.call, id, mirror, follower.pacer)
            if await history.contradicts(theirs, mirror):
                raise Refused(
                    f"standby {other.state.peer[:12]} has copied another history of the store, which was restored from a backup. "
                    "Take over there: this standby then delivers what that one lacks"
                )
            remote = follower.host.reader(theirs, "catch-up")
            everything = Copier(remote, mirror, layout.LASTING, lambda session, step: None, limits=follower.limits)
            for copier in (CurrentCopier(remote, mirror, follower.served), everything):
                if problems := await copier.round(await copier.listed()):
                    raise Refused(f"the copy of standby {other.state.peer[:12]} cannot be taken: {problems[0]}")
        follower.host.post(MirrorCompleted(store=id, age_s=other.state.age_s))


async def prepare(mirror: Store, charters: Sequence[bytes]) -> None:
    """Adds to a mirror what its standby knows beyond it, before it is continued as the store: charters, and the release log. Idempotent."""
    served = ServedMirror(mirror)
    await served.open()
    for key, entry in served.release_log.items():
        await first(mirror, key, entry)
    stored = [await mirror.get(key) for key in await mirror.list(CHARTERS)]
    for number, envelope in enumerate((one for one in charters if one not in stored), len(stored) + 1):
        await first(mirror, charter_key(number), envelope)
