"""A PNode's side of the copy of the store that its machine keeps: it runs :mod:`dcnr.orchestrator.process.copy` while the charter names that copy."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from dcnr.base.platform import children
from dcnr.community.membership.community import remembered
from dcnr.ids import PeerId
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.driver import frames
from dcnr.runtime.process.joining import Membership
from dcnr.runtime.process.state import copy_home

_PROGRAM = "dcnr.orchestrator.process.copy"
_WATCH_S = 1.0
"""Interval at which a PNode checks whether the charter names its machine's copy."""
_RETRY_S = 30.0
"""Pause after a failure of the copy's process, whose cause may last for days."""


@dataclass(eq=False, repr=False, kw_only=True)
class CopyKeeper:
    """Supervises the copy beside the PNode with the home ``home``. ``pacer``: the PNode's download limit, which the copy shares."""

    member: Membership
    home: Path
    http_proxy: str
    pacer: Pacer
    tell: Callable[[str], None]
    _told: str = ""

    async def run(self) -> None:
        """Runs until it is canceled, which ends the copy's process."""
        while True:
            peer = self.member.copy_peer
            if self._is_wanted(peer):
                await self._run_process(peer)
            elif peer and self.member.community.operator is not None:  # Until then, the charter may be an old one.
                self._tell_once(
                    f"the charter does not name standby {peer[:12]}, so the copy in {copy_home(self.home)} is not updated"
                )
            await asyncio.sleep(_WATCH_S)

    def _is_wanted(self, peer: PeerId) -> bool:
        return peer == self.member.copy_peer and peer in self.member.community.standbys

    async def _run_process(self, peer: PeerId) -> None:
        """Runs the copy until it ends, the charter drops it, or a new invite replaces its key."""
        try:
            child = await children.start_async(_PROGRAM, [self.home.absolute()], os.environ)
        except OSError as error:
            self._tell_once(f"the copy of the store cannot start: {error}")
            await asyncio.sleep(_RETRY_S)
            return
        serving = asyncio.create_task(self._serve(child))
        try:
            while not serving.done() and self._is_wanted(peer):
                await asyncio.wait({serving}, timeout=_WATCH_S)
        finally:
            serving.cancel()
            await asyncio.wait({serving})
            await children.end_async(child)
        if not serving.cancelled() and serving.result():
            await asyncio.sleep(_RETRY_S)

    async def _serve(self, child: children.AsyncChild) -> int:
        """Answers the copy's process until it ends, and returns its exit code."""
        member = self.member
        child.stdin.write(frames.pack(frames.STATE, 0, remembered(member.community, member.addresses)))
        child.stdin.write(frames.pack(frames.STATE, 0, self.http_proxy.encode()))
        with suppress(asyncio.IncompleteReadError):
            while True:
                kind, downloaded_bytes, size_bytes = frames.unpack(await child.stdout.readexactly(frames.HEAD_BYTES))
                if kind == frames.DATA:
                    await self.pacer.take(downloaded_bytes)
                    child.stdin.write(frames.pack(frames.DATA, 0))
                else:
                    self._tell_once((await child.stdout.readexactly(size_bytes)).decode())
        return await child.wait()

    def _tell_once(self, sentence: str) -> None:
        if sentence != self._told:
            self._told = sentence
            self.tell(sentence)
