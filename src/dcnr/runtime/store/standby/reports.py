"""Tracks the standbys by their reports."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace

from dcnr.base.limits import Limits
from dcnr.community.membership.community import Community
from dcnr.community.membership.identity import peer_of
from dcnr.errors import StoreError
from dcnr.ids import PeerId
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.machine import CommitCopied, Event
from dcnr.protocol.session.standby import KNOWN, StandbysSeen
from dcnr.runtime.driver.ports import Store

_WATCH_S = 1.0
"""Interval at which the standbys' states are published and their addresses saved."""


@dataclass(slots=True, kw_only=True)
class _Standby:
    state: m.StandbyState
    heard_at: float | None = None
    copying: tuple[m.HeldCheckpoint, ...] = ()
    saved: bytes = b""


class Standbys:
    """The standbys that the charter names, as an orchestrator or a standby knows them. ``store`` keeps their addresses across restarts."""

    def __init__(self, store: Store, community: Community, limits: Limits, post: Callable[[Event], None]) -> None:
        self._store, self.community, self._limits, self._post = store, community, limits, post
        self._known: dict[PeerId, _Standby] = {}
        self._posted = StandbysSeen(standbys=(), living=())

    def states(self) -> tuple[m.StandbyState, ...]:
        now, states = asyncio.get_running_loop().time(), []
        for peer in self.community.standbys:
            known = self._known.get(peer) or _Standby(state=m.StandbyState(peer=peer))
            state, silent_s = known.state, -1.0 if known.heard_at is None else now - known.heard_at
            state = replace(state, excluded=peer in self.community.blocked)
            if state.excluded:
                removal = f"dcnr charter propose --remove-standby {peer[:12]}"
                state = replace(state, problem=f"it is excluded, and gets no data. To drop it:  {removal}")
            # The times have grown since the report, except those that are negative, which means unknown.
            behind_s, age_s = (value + silent_s if value >= 0 else value for value in (state.behind_s, state.age_s))
            states.append(replace(state, silent_s=silent_s, behind_s=behind_s, age_s=age_s))
        return tuple(states)

    def _orchestrators(self) -> list[PeerId]:
        return [peer_of(bytes.fromhex(key)) for key in self.community.charter.orchestrators]

    def promoted(self) -> list[str]:
        """Returns the direct addresses of the former standbys that the charter now names as orchestrators."""
        return [
            each for peer in self._orchestrators() if peer in self._known for each in self._known[peer].state.direct
        ]

    def is_living(self, state: m.StandbyState) -> bool:
        return 0 <= state.silent_s < 2 * self._limits.standby_silence_s

    def heard(self, state: m.StandbyState) -> None:
        """Records the state of a standby, as it was ``state.silent_s`` ago, unless a newer one is known."""
        if state.peer not in (*self.community.standbys, *self._orchestrators()):
            return
        at = None if state.silent_s < 0 else asyncio.get_running_loop().time() - state.silent_s
        known = self._known.setdefault(state.peer, _Standby(state=state))
        if known.heard_at is None or (at is not None and at >= known.heard_at):
            placed = state if state.addresses else known.state  # A standby that starts has yet to test its addresses.
            known.state = replace(state, addresses=placed.addresses[: self._limits.addresses_most], url=placed.url)
            known.heard_at = at
        elif state.addresses and not known.state.addresses:
            known.state = replace(known.state, addresses=state.addresses[: self._limits.addresses_most], url=state.url)

    def expect_copy(self, peer: PeerId) -> None:
        """Notes that the standby of a new invite will serve nobody, so that nobody is told to make it reachable."""
        self._known.setdefault(peer, _Standby(state=m.StandbyState(peer=peer, copy_only=True)))

    def hold(self, peer: PeerId, copying: tuple[m.HeldCheckpoint, ...]) -> None:
        """Keeps the checkpoints that a standby is copying, and releases those that it has copied."""
        known = self._known.get(peer)
        if known is not None and known.copying != copying:
            for held in (*(replace(one, step=0) for one in known.copying), *copying):
                self._post(CommitCopied(session=held.session, step=held.step, standby=peer))
            known.copying = copying

    async def run(self) -> None:
        """Tells the state machine of changes, and saves addresses, until this is canceled."""
        with suppress(StoreError):
            for key in await self._store.list(KNOWN):
                with suppress(ValueError, TypeError, KeyError):
                    saved, peer = json.loads(await self._store.get(key)), PeerId(key.removeprefix(KNOWN))
                    place = {"addresses": tuple(saved["addresses"]), "url": saved["url"]}
                    self.heard(m.StandbyState(peer=peer, copy_only=bool(saved.get("copy_only")), **place))
        while True:
            self.publish()
            for peer, known in list(self._known.items()):
                data = json_bytes({name: getattr(known.state, name) for name in ("addresses", "url", "copy_only")})
                if data != known.saved:
                    with suppress(StoreError):
                        await self._store.put_hint(f"{KNOWN}{peer}", data)
                        known.saved = data
            await asyncio.sleep(_WATCH_S)

    def publish(self) -> None:
        states = self.states()
        living = [state for state in states if self.is_living(state)]
        for peer in sorted(self._known.keys() - {state.peer for state in living}):
            self.hold(peer, ())
        seen = StandbysSeen(
            standbys=tuple(m.StandbyState(peer=one.peer, addresses=one.addresses, url=one.url) for one in states),
            living=tuple(address for state in living for address in state.addresses),
        )
        if seen != self._posted:
            self._posted = seen
            self._post(seen)
