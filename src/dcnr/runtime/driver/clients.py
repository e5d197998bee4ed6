"""Bridges the RPCs of clients to a state machine: posts them as events and waits for the replies."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from dcnr.base.limits import Limits
from dcnr.protocol.machine import Event, Request, RequestGone
from dcnr.protocol.messages import Message, Refusal


@dataclass(slots=True)
class _ClientStream:
    """A streaming client. Its queue is bounded, so that a slow client does not affect others."""

    queue: asyncio.Queue[tuple[Message, bool]]
    overrun: bool = False

    def end(self, reason: str) -> None:
        with contextlib.suppress(asyncio.QueueFull):  # Its final message is already in the queue.
            self.queue.put_nowait((Refusal(kind="Unavailable", reason=reason), True))


class PendingCalls:
    """The client RPCs that wait for a reply of the state machine. Implements :class:`~dcnr.runtime.driver.ports.ClientCalls`."""

    def __init__(self, limits: Limits, post: Callable[[Event], None]) -> None:
        self._limits = limits
        self._post = post
        self._ids = itertools.count(1)
        self._calls: dict[int, asyncio.Future[Message]] = {}
        self._streams: dict[int, _ClientStream] = {}

    async def call(self, message: Message, *, local: bool = False) -> Message:
        """Pass a call to the state machine and wait for its ``Respond``, for at most ``request_timeout_s``."""
        id = next(self._ids)
        future: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self._calls[id] = future
        self._post(Request(id=id, message=message, local=local))
        try:
            async with asyncio.timeout(self._limits.request_timeout_s):
                return await future
        except TimeoutError:
            reason = f"no answer to {type(message).__name__} within {self._limits.request_timeout_s:g} s"
            return Refusal(kind="Unavailable", reason=reason)
        finally:
            del self._calls[id]

    async def stream(self, message: Message) -> AsyncIterator[Message]:
        """Pass a streaming call to the state machine. It ends after the last ``Respond``, or with a refusal if the client is too slow."""
        id = next(self._ids)
        stream = _ClientStream(asyncio.Queue(self._limits.client_queue + 1))  # + 1 for the final message.
        self._streams[id] = stream
        self._post(Request(id=id, message=message))
        ended = False
        try:
            while not ended:
                reply, ended = await stream.queue.get()
                yield reply
        finally:
            del self._streams[id]
            if not ended or stream.overrun:
                self._post(RequestGone(id=id))

    def respond(self, id: int, message: Message, last: bool) -> None:
        future = self._calls.get(id)
        if future is not None:
            if not future.done():
                future.set_result(message)
            return
        stream = self._streams.get(id)
        if stream is None or stream.overrun:
            return  # The client has disconnected; RequestGone follows.
        if stream.queue.qsize() >= self._limits.client_queue:
            stream.overrun = True
            stream.end(f"the client is more than {self._limits.client_queue} messages behind")
            return
        stream.queue.put_nowait((message, last))

    def end(self) -> None:
        """Refuse all calls that still wait, because the process ends."""
        reason = "the process is ending"
        for future in self._calls.values():
            if not future.done():
                future.set_result(Refusal(kind="Unavailable", reason=reason))
        for stream in self._streams.values():
            stream.end(reason)
