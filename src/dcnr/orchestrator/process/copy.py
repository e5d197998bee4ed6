"""The child process of :mod:`dcnr.pnode.process.copy_keeper`: a standby that only copies the store. Its argument is the PNode's home.

It first gets two ``STATE`` frames: the PNode's community as in ``community.json``, and its proxy. It sends sentences for the volunteer as
``STATE`` frames, and the size of each download as the number of a ``DATA`` frame, which is answered when the PNode's rate limit allows more.
The exit code 0 asks for a new start.
"""

from __future__ import annotations

import asyncio
import math
import os
import shutil
import sys
from contextlib import suppress
from pathlib import Path

from dcnr.base.limits import LIMITS, VERSION
from dcnr.base.platform import processes
from dcnr.base.platform.durable import read_file, remove, replace_durably
from dcnr.community.membership.community import COMMUNITY, SavedCommunity, recall, remembered
from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.store_keys import charter_key
from dcnr.errors import DCNRError
from dcnr.orchestrator.standby.copy_age import AGE, CopyAge
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Event, Instant, Persist
from dcnr.protocol.session.standby import MirrorCompleted
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.home import clock
from dcnr.runtime.home.disk import DiskWatch
from dcnr.runtime.home.home import community_of
from dcnr.runtime.home.home_lock import lock_home
from dcnr.runtime.process import flat_memory
from dcnr.runtime.process.child import open_pipes
from dcnr.runtime.process.joining import open_community
from dcnr.runtime.process.state import copy_home
from dcnr.runtime.store.format import raise_format
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.replication.objects import listed, read
from dcnr.runtime.store.standby.downloads import Disk, Downloads
from dcnr.runtime.store.standby.follower import Follower
from dcnr.runtime.store.standby.remote import RemoteStore
from dcnr.runtime.store.standby.reports import Standbys
from dcnr.runtime.store.standby.served import ServedMirror
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.credentials import Security

_WATCH_S = 1.0
"""Interval at which the copy saves what has changed, and tells its volunteer."""
_SHARE_S = 10.0
"""Interval at which the copy looks for weights that the disk has twice."""


class _PNodePacer(Pacer):
    """Charges downloads to the PNode's limits on rate and traffic."""

    def __init__(self, pipes: frames.Pipes) -> None:
        super().__init__()
        self._pipes, self._turn = pipes, asyncio.Lock()

    async def take(self, size: int) -> None:
        async with self._turn:
            self._pipes.send(frames.DATA, size, flush=True)
            await asyncio.to_thread(self._pipes.inbox.get)


class _Copy:
    """The :class:`~dcnr.runtime.store.standby.follower.Host` of the copy. ``known``: the community as its PNode knows it."""

    _follower: Follower
    _age: CopyAge

    def __init__(self, pnode_home: Path, known: SavedCommunity, http_proxy: str, pipes: frames.Pipes) -> None:
        self._pnode_home, self._home, self._pipes = pnode_home, copy_home(pnode_home), pipes
        saved = community_of(self._home) or known
        self._community = open_community(known.community, saved.charters)
        self._community.charters.offer(known.charters)
        self._addresses = tuple(dict.fromkeys((*saved.addresses, *known.addresses)))
        key = open_key(self._home / "key")
        self._security = Security(
            signer=key, peer=peer_of(key.key), community=self._community, http_proxy=http_proxy, environment=os.environ
        )
        self._disk = Disk(mirror=self._home / "store", partial=self._home / "downloads", cache=pnode_home / "serving")
        self._disk_watch = DiskWatch(self._home)
        self._unsaved: list[Effect] = []
        self._saved, self._told = b"", ""
        self._charters_read = 0
        self._restarts = self._is_excluded = False

    async def run(self) -> None:
        """Copies the store until the follower asks for a new start, or until the copy is excluded, which deletes it."""
        mirror = await open_store(str(self._disk.mirror), {})
        await raise_format(mirror)
        source, served = await markers.source_of(mirror), ServedMirror(mirror)
        await served.open()
        saved_age = read_file(self._home / AGE) if (self._home / AGE).exists() else None
        self._age = CopyAge(saved_age, "" if source is None else source.stores[-1], self._unsaved)
        self._follower = Follower(
            host=self,
            peer=self._security.peer,
            mirror=mirror,
            served=served,
            source=source,
            addresses=self._addresses,
            standbys=Standbys(served, self._community, LIMITS, self.post),
            limits=LIMITS,
            pacer=_PNodePacer(self._pipes),
            unix_s=clock.unix_s,
        )
        async with asyncio.TaskGroup() as group:
            tasks = group.create_task(self._follower.run()), group.create_task(self._share_weights())
            while not self._restarts and not (self._is_excluded and await listed(mirror)):
                await asyncio.sleep(_WATCH_S)
                self._is_excluded = await self._store_has_excluded()
                self._tell_status()
                with suppress(OSError, DCNRError):  # The next round tries again.
                    await self._read_charters()
                    await self._save()
                    await self._find_store()
            for task in tasks:
                task.cancel()
        if self._is_excluded:
            await asyncio.to_thread(self._delete)

    async def _store_has_excluded(self) -> bool:
        """Whether an orchestrator of the store has refused this copy. A standby may have missed that an exclusion was undone."""
        for address in sorted(self._follower.excluded_at):
            with suppress(DCNRError):  # The refusal has dropped what was known of its server.
                channel = await self._security.open_channel(address, LIMITS.control_bytes)
                is_store = self._security.is_orchestrator(address)
                await channel.close()
                if is_store:
                    return address in self._follower.excluded_at
        return False

    def _delete(self) -> None:
        """Deletes all that was copied. The key stays, so that copying starts anew if the exclusion is undone."""
        remove(self._home / AGE)
        shutil.rmtree(self._disk.partial, ignore_errors=True)
        shutil.rmtree(self._disk.mirror)

    async def _share_weights(self) -> None:
        while True:
            await asyncio.to_thread(self._disk.share_weights)
            await asyncio.sleep(_SHARE_S)

    async def _read_charters(self) -> None:
        """Adopts the charter versions that have reached the mirror. A server shows its own only on a new connection."""
        while (entry := await read(self._follower.mirror, charter_key(self._charters_read + 1))) is not None:
            self._charters_read += 1
            with suppress(DCNRError):  # The log also has an entry that is no charter.
                self._community.charters.offer((entry,))

    async def _save(self) -> None:
        """Writes the charter, the store's addresses and the age of the copy into its home, if they have changed."""
        if (data := remembered(self._community, self._follower.addresses)) != self._saved:
            await asyncio.to_thread(replace_durably, self._home / COMMUNITY, data)
            self._saved = data
        while self._unsaved:
            effect = self._unsaved.pop(0)
            assert isinstance(effect, Persist)
            await asyncio.to_thread(replace_durably, self._home / effect.key, effect.data)

    async def _find_store(self) -> None:
        """While no store answers, lets the follower try the PNode's addresses too. They include those of the invite."""
        follower = self._follower
        if follower.link is None and (known := await asyncio.to_thread(community_of, self._pnode_home)):
            follower.addresses = tuple(dict.fromkeys((*follower.addresses, *known.addresses)))

    def _tell_status(self) -> None:
        state = self._follower.state()
        if self._is_excluded:
            status = "the community has excluded this machine's copy of the store, so its files are deleted"
        elif state.problem:
            status = f"the copy of the store is behind: {state.problem}"
        elif state.behind_s < 0:
            status = f"copying the community's store to {self._home}"
        else:
            status = f"this machine has a complete copy of the community's store, in {self._home}"
        if status != self._told:
            self._told = status
            self.tell(status)

    def _advance_age(self) -> tuple[Instant, float]:
        now, unix_s = Instant(asyncio.get_running_loop().time()), clock.unix_s()
        self._age.advance(now, unix_s)
        return now, unix_s

    # --- the follower's host --------------------------------------------------------------------------------

    def connect(self, address: str) -> OrchestratorClient:
        return OrchestratorClient(address, LIMITS, security=self._security)

    def is_orchestrator(self, address: str) -> bool:
        if not (named := self._security.is_orchestrator(address)):
            self._security.forget(address)  # The next connection fetches its charter again.
        return named

    async def met(self, address: str) -> None:
        """Does nothing: nobody connects to a copy."""

    def own_state(self) -> m.StandbyState:
        self._advance_age()
        age_s = -1.0 if self._age.seconds == math.inf else self._age.seconds
        disk = self._disk_watch.space()
        return m.StandbyState(peer=self._security.peer, age_s=age_s, copy_only=True, version=VERSION, disk=disk)

    def reader(self, remote: RemoteStore, lane: str) -> Store:
        return Downloads(remote, self._disk, lane)

    def post(self, event: Event) -> None:
        if isinstance(event, MirrorCompleted):
            self._age.copied(*self._advance_age(), event.store, event.age_s)

    def tell(self, sentence: str) -> None:
        _tell(self._pipes, sentence)

    def restart(self) -> None:
        self._restarts = True


def _tell(pipes: frames.Pipes, sentence: str) -> None:
    pipes.send(frames.STATE, 0, sentence.encode(errors="replace"), flush=True)


def main() -> None:
    processes.lower_priority()
    pipes, pnode_home = open_pipes(), Path(sys.argv[1])
    known, http_proxy = recall(pipes.inbox.get()[2]), pipes.inbox.get()[2].decode()
    try:
        lock_home(copy_home(pnode_home) / "lock")
        flat_memory.run(_Copy(pnode_home, known, http_proxy, pipes).run())
    except (DCNRError, OSError) as error:
        _tell(pipes, f"the copy of the store cannot start: {error}")
        sys.exit(1)


if __name__ == "__main__":
    main()
