"""The log of a community's signed charter versions, in the store or in a standby's mirror."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

from dcnr.community.membership.community import Community
from dcnr.community.trust.store_keys import charter_key
from dcnr.community.trust.takeover import replacement_of
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.protocol.machine import Exit


class CharterLog(Protocol):
    """A log that passes each signed charter version that it reads or is given to a callback, ``adopt``."""

    async def read(self) -> None:
        """Adopts the versions that were logged since the last read."""

    async def add(self, envelope: bytes) -> None:
        """Adopts a version that the log lacks, or instead the one that another orchestrator has logged first."""

    def check_named(self) -> None:
        """Called when another version has come into force, which may no longer name this process."""


OpenCharterLog = Callable[[Effects, Community, Callable[[bytes], None]], CharterLog]
"""Makes a :class:`CharterLog`. The last argument is its callback ``adopt``."""


class StoredCharters:
    """The :class:`CharterLog` in the store, from which ``community`` was read. A version is stored before it is adopted."""

    def __init__(self, effects: Effects, community: Community, adopt: Callable[[bytes], None]) -> None:
        self._effects, self._community = effects, community
        self._log = SharedLog(effects, charter_key, adopt, known=len(community.charters.envelopes))

    async def read(self) -> None:
        await self._log.read()

    async def add(self, envelope: bytes) -> None:
        await self._log.append(envelope)

    def check_named(self) -> None:
        """Exits if the charter no longer names this orchestrator."""
        if self._effects.signer is None:
            return
        key, charters = self._effects.signer.key.hex(), self._community.charters
        # After a takeover, `Succession` exits, when it has marked the store.
        if key not in charters.current.orchestrators and not replacement_of(charters, key):
            reason = f"charter {charters.current.version} of the community does not name this orchestrator any more"
            self._effects.out.append(Exit(code=1, reason=reason))


class MirroredCharters:
    """The :class:`CharterLog` in a standby's mirror, which is read-only. A version that the mirror lacks is adopted without being stored."""

    def __init__(self, effects: Effects, adopt: Callable[[bytes], None]) -> None:
        self._adopt = adopt
        # The standby may know versions that its mirror lacks, so their number is no position in this log.
        self._log = SharedLog(effects, charter_key, adopt, known=0)

    async def read(self) -> None:
        await self._log.read()

    async def add(self, envelope: bytes) -> None:
        self._adopt(envelope)

    def check_named(self) -> None:
        """Does nothing: a standby's process watches the charter itself, because it may have to restart as the store."""
