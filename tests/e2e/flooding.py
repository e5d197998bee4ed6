"""`dcnr pnode` with modified code. ``limited BYTES ...`` has a disk limit. ``flooding FILE ...`` uploads junk before each of its shards,
with every token that it has seen, and appends the outcomes to FILE."""

from __future__ import annotations

import asyncio
import hashlib
import os
import sys
from typing import Any

from dcnr.cli.main import app
from dcnr.errors import DCNRError
from dcnr.ids import SHARED, SessionId, Sha256
from dcnr.runtime.data_service.snapshot_store import SnapshotStore
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.transport.grpc.data_client import DataClient

JUNK_BYTES = 1 << 20


def limit(size_bytes: int) -> None:
    opened = HomeFolder.__init__

    def init(self: HomeFolder, *arguments: Any) -> None:
        opened(self, *arguments)
        self.space.limit_bytes = size_bytes

    HomeFolder.__init__ = init  # type: ignore[assignment]


def flood(outcomes: int) -> None:
    put, admit, tokens = DataClient.put_object, SnapshotStore.admit, set()

    def note_token(self: SnapshotStore, session: SessionId, token: str, *more: Any) -> None:
        tokens.add(token)
        admit(self, session, token, *more)

    async def put_object(self: DataClient, *upload: Any) -> None:
        peer, session, _, token, _, address = upload

        async def put_junk(name: str, token: str) -> None:
            junk, outcome = os.urandom(JUNK_BYTES), "stored"
            try:
                await put(self, peer, SessionId(name), Sha256(hashlib.sha256(junk).hexdigest()), token, junk, address)
            except DCNRError as error:
                outcome = type(error).__name__
            os.write(outcomes, f"{outcome}\n".encode())

        if address and session.endswith(SHARED):
            names = session, session.removesuffix(SHARED)
            await asyncio.gather(*(put_junk(name, each) for name in names for each in [*tokens, token] * 2))
        await put(self, *upload)

    DataClient.put_object, SnapshotStore.admit = put_object, note_token  # type: ignore[assignment]


def main() -> None:
    kind, value, *words = sys.argv[1:]
    limit(int(value)) if kind == "limited" else flood(os.open(value, os.O_WRONLY | os.O_CREAT))
    app(["pnode", *words])
