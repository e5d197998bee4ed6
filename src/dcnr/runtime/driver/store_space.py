"""Watches the writes to a store, so that an orchestrator can say why the checkpoints of a session wait."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager

from dcnr.errors import AlreadyExists, StoreFull
from dcnr.ids import SessionId, Sha256
from dcnr.protocol.machine import Event, StoreSpace
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.driver.ports import Store

_SESSION = re.compile(r"sessions/([^/]+)/")


class SpaceWatch(ForwardingStore):
    """A :class:`~dcnr.runtime.driver.ports.Store` wrapper that posts :class:`~dcnr.protocol.machine.StoreSpace` when the store is too full for an object of
    a session, and when it later accepts this object. Other objects prove nothing: a full store may still have room for small ones."""

    def __init__(self, store: Store, post: Callable[[Event], None]) -> None:
        super().__init__(store)
        self._post = post
        self._refused: dict[SessionId, str] = {}
        """Per session, the key of the last object that the full store has refused. When it accepts that one, it has space again."""

    @contextmanager
    def _watched(self, key: str) -> Iterator[None]:
        match = _SESSION.match(key)
        if match is None:
            yield  # The client that adds models and data gets the error itself.
            return
        session = SessionId(match[1])
        try:
            yield
        except StoreFull as error:
            self._refused[session] = key
            self._post(StoreSpace(session=session, reason=str(error)))
            raise
        except AlreadyExists:
            self._accepted(session, key)
            raise
        self._accepted(session, key)

    def _accepted(self, session: SessionId, key: str) -> None:
        if self._refused.get(session) == key:
            del self._refused[session]
            self._post(StoreSpace(session=session, reason=""))

    async def create(self, key: str, data: bytes) -> None:
        with self._watched(key):
            await self._store.create(key, data)

    async def create_from(self, key: str, chunks: AsyncIterator[bytes], sha256: Sha256) -> None:
        with self._watched(key):
            await self._store.create_from(key, chunks, sha256)
