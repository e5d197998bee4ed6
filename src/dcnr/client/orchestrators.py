"""A client's connections to the orchestrators of a network, with failover to the next one if one does not answer."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing, nullcontext

from dcnr.base.limits import Limits
from dcnr.client.ports import Calls, DataCalls, Toolkit
from dcnr.errors import DCNRError, NotOwner, ProtocolError, Unreachable, make_error
from dcnr.protocol.messages import GetStatus, Message, Refusal, SessionInfo, SessionList, SessionQuery, Status

logger = logging.getLogger(__name__)


class OrchestratorPool:
    """Sends calls to one of the comma-separated orchestrators in ``address``, which share a store; those about a session to its owner."""

    def __init__(self, address: str, toolkit: Toolkit, limits: Limits) -> None:
        self._limits = limits
        self._toolkit = toolkit
        self._addresses = [a for part in address.split(",") if (a := part.strip())] or [address]
        self._connections: dict[str, tuple[Calls, DataCalls]] = {}
        """Connections to each orchestrator and its data service, by address. They stay open after a failover, for running calls."""
        self._hung_until: dict[str, float] = {}
        """Addresses of orchestrators that hang, with the loop's time until which they are not asked again."""
        self._asked_for_others = False
        self._warned = False
        self._open(self._addresses[0])

    def _open(self, address: str) -> None:
        self.address = address
        self._calls, self.data = self._connection(address)

    def _connection(self, address: str) -> tuple[Calls, DataCalls]:
        if address not in self._connections:
            self._connections[address] = self._toolkit.open_calls(address), self._toolkit.open_data(address)
        return self._connections[address]

    async def close(self) -> None:
        for calls, data in self._connections.values():
            await data.close()
            await calls.close()

    async def answering_data(self) -> DataCalls:
        """The data service of an orchestrator that answers. The first address of an invite may only work in the founder's LAN."""
        if len(self._addresses) > 1:
            await self.expect(GetStatus(), Status)
        return self.data

    async def expect[Reply: Message](self, message: Message, kind: type[Reply], prefer: str = "") -> Reply:
        """Make a unary call. Raises :class:`ProtocolError` if the reply is not of ``kind``, and a :class:`Refusal`'s error.
        ``prefer``: the address of the orchestrator to ask first, in place of the current one."""
        tried: set[str] = set()
        while True:
            address = prefer if prefer and not tried else self.address
            try:
                reply = await self._connection(address)[0].call(message)
                if isinstance(reply, Refusal):
                    raise make_error(reply.kind, reply.reason, reply.reason_code)
            except (Unreachable, NotOwner) as error:
                if not await self._fail_over(message, error, address, tried):
                    raise
                continue
            if not isinstance(reply, kind):
                raise ProtocolError(f"{type(message).__name__} was answered by {type(reply).__name__}")
            self._warn_of_single_copy(reply)
            return reply

    def _warn_of_single_copy(self, reply: Message) -> None:
        """Logs a warning at the first reply to a change that no standby has confirmed."""
        if getattr(reply, "single_copy", None) is True and not self._warned:
            self._warned = True
            logger.warning("this change is on one machine only, until a standby has copied it: see `dcnr status`")

    async def _fail_over(self, message: Message, error: Unreachable | NotOwner, address: str, tried: set[str]) -> bool:
        """Fails over from ``address`` to an orchestrator that this call has not tried. Returns ``False`` if none is left. Another call may
        have switched already, so the current orchestrator is not always the one that was asked."""
        tried.add(address)
        if isinstance(error, NotOwner):
            await self._learn_owner(address, str(getattr(message, "session", "")))
        rest = [address for address in self._addresses if address not in tried]
        if isinstance(error, NotOwner):
            # The owner may be the orchestrator that hangs; then the one that named it will soon take the session over.
            rest = [address for address in rest if not self._hangs(address)]
        if rest:
            self._open(rest[0])
        return bool(rest)

    def _hangs(self, address: str) -> bool:
        """Whether this orchestrator recently stopped answering."""
        return self._hung_until.get(address, 0.0) > asyncio.get_running_loop().time()

    async def _learn_owner(self, address: str, session: str) -> None:
        """Ask an orchestrator for the session's owner, and use the owner's addresses first."""
        reply = await self._connection(address)[0].call(SessionQuery(session=session))
        if isinstance(reply, SessionList) and reply.sessions:
            new = reply.sessions[0].owner_addresses
            self._addresses = [*new, *(a for a in self._addresses if a not in new)]

    async def stream(
        self, message: Message, watched: bool = False, on_begin: Callable[[str], None] | None = None
    ) -> AsyncGenerator[Message]:
        """Make a streaming call. A :class:`Refusal` raises its error. ``watched``: ping an orchestrator that is silent for half a lease.
        ``on_begin`` gets the address of the orchestrator that replies."""
        tried: set[str] = set()
        if watched and len(self._addresses) == 1 and not self._asked_for_others:
            await self._learn_others()
        while True:
            begun, address = False, self.address
            try:
                async with (
                    aclosing(self._stream_with_keepalive(message))
                    if watched
                    else nullcontext(self._calls.stream(message)) as replies
                ):
                    async for reply in replies:
                        if isinstance(reply, Refusal):
                            raise make_error(reply.kind, reply.reason, reply.reason_code)
                        if on_begin and not begun:
                            on_begin(address)
                        begun = True
                        self._warn_of_single_copy(reply)
                        yield reply
            except (Unreachable, NotOwner) as error:
                # Only the caller can restart a stream that has begun, because it knows what it has received. If the
                # orchestrator hangs, the caller must restart at another one.
                if begun and not self._hangs(address):
                    raise
                if not await self._fail_over(message, error, address, tried) or begun:
                    raise
            else:
                return

    async def _learn_others(self) -> None:
        """Adds the other orchestrators' addresses, because a stream may outlive the only one that the user has named."""
        with contextlib.suppress(DCNRError, TimeoutError):
            async with asyncio.timeout(self._limits.dial_timeout_s):
                status = await self._calls.call(GetStatus())
            if isinstance(status, Status):
                self._asked_for_others = True
                # A local client has no credentials to go from the store's orchestrator to a standby, or the other way.
                standbys = [each for one in status.standbys for each in one.direct] if self._toolkit.community else []
                others = status.others if self._toolkit.community or not status.is_standby else ()
                self._addresses = list(dict.fromkeys((*self._addresses, *others, *standbys)))

    async def _stream_with_keepalive(self, message: Message) -> AsyncGenerator[Message]:
        """Streams replies with keepalive pings, because a hung process or a sleeping machine does not close its connections. Raises
        :class:`Unreachable` after one lease of silence, when another orchestrator takes the session over."""
        address, calls, patience_s = self.address, self._calls, self._limits.lease_s / 2
        replies = calls.stream(message)
        while True:
            coming = asyncio.ensure_future(anext(replies, None))
            try:
                while not (await asyncio.wait({coming}, timeout=patience_s))[0]:
                    try:
                        async with asyncio.timeout(patience_s):
                            await calls.call(GetStatus())
                    except (TimeoutError, Unreachable) as error:
                        if not coming.done():
                            self._hung_until[address] = asyncio.get_running_loop().time() + self._limits.lease_s
                            raise Unreachable(f"the orchestrator at {address} stopped responding") from error
            finally:
                # For a task that has failed while this one was cancelled, this also keeps asyncio from logging the exception.
                if coming.cancel():
                    await asyncio.wait({coming})
            reply = coming.result()
            if reply is None:
                return
            yield reply

    async def query(self, session: str) -> tuple[SessionInfo, ...]:
        """Returns the state of a session ('' = of all) from its owner or, if that is silent, from the log, which only has checkpoints."""
        infos = (await self.expect(SessionQuery(session=session), SessionList)).sessions
        elsewhere = {i.owner_addresses[0] for i in infos if i.owner_addresses and self.address not in i.owner_addresses}
        from_owners: dict[str, SessionInfo] = {}
        for address in sorted(elsewhere):
            calls, _ = self._connection(address)
            with contextlib.suppress(DCNRError, TimeoutError):
                async with asyncio.timeout(self._limits.dial_timeout_s):
                    reply = await calls.call(SessionQuery(session=session))
                if isinstance(reply, SessionList):
                    from_owners |= {i.session: i for i in reply.sessions if address in i.owner_addresses}
        return tuple(from_owners.get(i.session, i) for i in infos)
