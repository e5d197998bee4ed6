"""TLS between the members of a community, with certificate pinning and authentication of both ends.

gRPC verifies a server's certificate, but has no callback to decide about it. So before the first channel to an address, a TLS connection
reads the certificate there. The channel pins it, and the first call (``Introduce``) must return a record, signed by a member, with its
hash. Clients have no certificates. They prove their key in the metadata of every call.
"""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import os
import ssl
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

import grpc

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.membership.callers import MACHINE_CALLS, ORCHESTRATOR, STANDBY, Caller
from dcnr.community.membership.community import LOCAL, Community, prove
from dcnr.community.membership.identity import TLS_NAME, PeerRecord, Signer
from dcnr.community.membership.rate_limit import TokenBuckets
from dcnr.community.trust.readers import TRUSTED
from dcnr.errors import ProtocolError, Refused, Unreachable, WireError
from dcnr.ids import PeerId, Sha256, sha256_of
from dcnr.protocol.messages import Descriptor, Introduce, Introduced, Proof, Signed
from dcnr.runtime.driver.keys import Certificate
from dcnr.runtime.transport.grpc import proxy, transport
from dcnr.runtime.transport.grpc.channel import Channel, Metadata
from dcnr.runtime.transport.grpc.codec import from_proto, parse, to_proto
from dcnr.runtime.transport.grpc.forwarding import forwarded_for
from dcnr.runtime.transport.grpc.generated import messages_pb2, services_pb2
from dcnr.runtime.transport.grpc.status import with_privacy_advice

METADATA = "dcnr-proof-bin"
_INTRODUCE = services_pb2.DESCRIPTOR.services_by_name["Membership"].methods_by_name["Introduce"]
_CALLERS_KEPT = 10_000
"""Most callers whose authentication proofs a server caches as verified. Only members of the community are cached."""
_PROOF_BYTES = 4096
"""Largest authentication proof that a server accepts in a call's metadata. One with an admission has less than 1 KB."""
_NEXT_ADDRESS_S = 0.25
"""Time without an answer after which a host's next address is tried in parallel (Happy Eyeballs, RFC 8305)."""
_NETWORK_BITS = 64
"""Prefix length by which IPv6 callers are rate-limited: whoever has one address has the whole prefix."""
_LOCAL = Caller(peer=PeerId(""), key=b"", roles=LOCAL, reader=TRUSTED)
_NON_MEMBER_CALLS_PER_S = 10.0
"""Rate limit for the RPCs of all non-members at one address. They can only ask to join, which may add objects to the
store."""
_NON_MEMBER_CALLS_BURST = 200.0
"""Burst size for the RPCs of non-members at one address: a classroom that joins at once."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Pin:
    """The pinned certificate of an address, in PEM form, and the peer that has it."""

    certificate: bytes
    sha256: Sha256
    introduced: Introduced
    record: PeerRecord


@dataclass(eq=False, repr=False, kw_only=True)
class Security:
    """The credentials of this process, and the authentication of its servers and callers. ``certificate``: its own server's, if any."""

    signer: Signer
    peer: PeerId
    community: Community
    certificate: Certificate | None = None
    limits: Limits = LIMITS
    http_proxy: str = ""
    environment: Mapping[str, str] | None = None
    """The environment variables that name the hosts which bypass the proxy."""
    learned: Callable[[], None] = lambda: None
    """Called when a server shows a newer charter."""

    def __post_init__(self) -> None:
        self.admission: tuple[Signed, ...] = ()
        """The signed admission of this process to the community, which it shows to other peers; empty until it has joined."""
        self.machine: Security | None = None
        """Credentials of this machine's PNode, with which a CLI command makes the calls that are open to any member."""
        self.record: Signed | None = None
        """Signed statement of this process's peer id, role and certificate hash, shown to clients; ``None`` without a server."""
        self.route: Callable[[str], Awaitable[str]] = transport.direct
        self.check_available: Callable[[str], None] = lambda call: None
        """Raises a :class:`~dcnr.errors.DCNRError` for an authorized call that this process does not serve now."""
        self._pins: dict[str, _Pin] = {}
        self._proofs: dict[Sha256, tuple[tuple[Signed, ...], Metadata]] = {}
        self._callers: dict[bytes, Caller] = {}
        self._allowances = TokenBuckets(self.limits.calls_per_s, self.limits.calls_burst)
        self._non_members = TokenBuckets(_NON_MEMBER_CALLS_PER_S, _NON_MEMBER_CALLS_BURST)
        self._changes = 0
        """The community's change counter when the cache of verified callers was last cleared; a new value clears it again."""

    # --- as a client ----------------------------------------------------------------------------------------

    async def open_channel(self, address: str, receive_bytes: int, *, to_orchestrator: bool = False) -> Channel:
        """A channel to a member of the community. Raises :class:`Unreachable`, and :class:`Refused` if another program is there."""
        target = await self.route(address)
        http_proxy = proxy.choose(address, target, self.http_proxy, self.environment or {})
        pin = self._pins.get(address)
        if pin is None:
            pin = self._pins[address] = await self._identify(address, target, http_proxy)
        if to_orchestrator and pin.record.role != ORCHESTRATOR:
            self.forget(address)
            raise Refused(
                f"{pin.record.role} {pin.record.peer} answers at {address}, where an orchestrator was expected"
            )
        certificate = pin.sha256

        def prove(call: str) -> Metadata:
            caller = self.machine if self.machine is not None and call in MACHINE_CALLS else self
            return caller._proof(certificate)

        channel = self._channel(target, receive_bytes, pin.certificate, http_proxy)
        channel.prove = prove  # It is asked for each call, because the admission may change.
        return channel

    def forget(self, address: str) -> None:
        """Drop the pinned certificate of an address that did not answer: another program may be there next time."""
        self._pins.pop(address, None)

    def check_member(self, address: str) -> None:
        """Raises :class:`Refused` if the peer at an address was excluded from the community."""
        pin = self._pins.get(address)
        if pin is not None:
            self.community.check_member(pin.record, pin.introduced)

    def peer_at(self, address: str) -> PeerId | None:
        """The peer that has last proven itself at an address; ``None`` = nobody has since it failed."""
        pin = self._pins.get(address)
        return None if pin is None else pin.record.peer

    def is_orchestrator(self, address: str) -> bool:
        """Whether the peer at an address has proven the key of an orchestrator, and not only that of a standby."""
        pin = self._pins.get(address)
        return pin is not None and pin.introduced.record.key.hex() in self.community.orchestrators

    def _channel(self, target: str, receive_bytes: int, certificate: bytes, http_proxy: str) -> Channel:
        credentials = grpc.ssl_channel_credentials(root_certificates=certificate)
        return transport.open_channel(target, self.limits, receive_bytes, http_proxy, credentials)

    async def _identify(self, address: str, target: str, http_proxy: str) -> _Pin:
        try:
            async with asyncio.timeout(self.limits.dial_timeout_s):
                der = await _certificate_at(target, http_proxy)
        except ssl.SSLError as error:
            raise Refused(
                f"{address} does not speak TLS, as members of a community do ({error.reason or error}). If it runs with "
                "--insecure, use its address as HOST:PORT"
            ) from error
        except (OSError, TimeoutError, EOFError) as error:
            raise Unreachable(f"{address} does not answer ({with_privacy_advice(_reason(error))})") from error
        sha256, pem = sha256_of(der), ssl.DER_cert_to_PEM_cert(der).encode()
        channel = self._channel(target, transport.message_bytes(self.limits), pem, http_proxy)
        reply = await transport.call_once(
            channel, _INTRODUCE, to_proto(Introduce()), address, self.limits.dial_timeout_s
        )
        introduced: Introduced = from_proto(reply)
        before = self.community.charters.envelopes
        record = self.community.server(introduced, sha256)
        if self.community.charters.envelopes != before:
            self.learned()
        return _Pin(certificate=pem, sha256=sha256, introduced=introduced, record=record)

    def _proof(self, certificate: Sha256) -> Metadata:
        """Returns the call metadata that authenticates this process to the server with this certificate. It is cached per admission."""
        admission, metadata = self._proofs.get(certificate, (None, ()))
        if admission != self.admission:
            signed = prove(self.signer, self.community.id, self.peer, certificate)
            proof = Proof(proof=signed, admission=self.admission)
            metadata = ((METADATA, to_proto(proof).SerializeToString()),)
            self._proofs[certificate] = self.admission, metadata
        return metadata

    # --- as a server ----------------------------------------------------------------------------------------

    def server_credentials(self) -> Any:
        assert self.certificate is not None
        return grpc.ssl_server_credentials([(self.certificate.private, self.certificate.chain)])

    def introduction(self) -> Introduced:
        if self.record is None:
            raise Refused("this process is still starting")
        return Introduced(record=self.record, charters=self.community.charters.envelopes, admission=self.admission)

    def caller(self, context: Any) -> Caller:
        """Authenticate and rate-limit a caller. Raises :class:`ProtocolError` for an invalid proof, :class:`Refused` for a missing one."""
        if (caller := self.authenticate(context)) is _LOCAL:
            return caller
        now = asyncio.get_running_loop().time()
        if not (
            self._allowances.take(caller.peer, now) if caller.roles else self._non_members.take(_origin(context), now)
        ):
            raise Refused("too many calls: wait a moment")
        return caller

    def authenticate(self, context: Any) -> Caller:
        """Like :meth:`caller`, for a call that has been counted against the rate limit already. A standby that forwards a
        machine's call has the standing that this process knows for that machine."""
        if not transport.is_encrypted(context):  # `LinkHub.check_account` has refused other accounts.
            return _LOCAL
        data = next((value for key, value in context.invocation_metadata() or () if key == METADATA), None)
        if data is None:
            raise Refused(
                "this community only serves callers who prove their key: use its address as dcnr://COMMUNITY@HOST:PORT"
            )
        if len(data) > _PROOF_BYTES:
            raise ProtocolError(f"the caller's proof has {len(data)} bytes, expected at most {_PROOF_BYTES}")
        if self._changes != self.community.changes:  # Check everybody again.
            self._changes = self.community.changes
            self._callers.clear()
        known = self._callers.get(data)
        if known is None:
            assert self.certificate is not None
            try:
                proof: Proof = from_proto(parse(messages_pb2.Proof, data))
            except WireError as error:
                raise ProtocolError(f"malformed proof: {error}") from error
            known = self.community.caller(proof, self.certificate.sha256)
            if known.roles:  # Non-members cannot evict members from the cache.
                while len(self._callers) >= _CALLERS_KEPT:
                    del self._callers[next(iter(self._callers))]
                self._callers[data] = known
        if STANDBY in known.roles and (machine := forwarded_for(context)) is not None:
            if self.community.has_excluded(*machine):
                raise Refused("this machine was excluded from the community")
            return replace(known, reader=self.community.reader(*machine))
        return known

    def admit(self, context: Any, call: str) -> Caller:
        """Authenticate the caller and authorize the call of this name. Raises :class:`Refused` and :class:`ProtocolError`."""
        caller = self.caller(context)
        self.community.check_call(caller, call)
        self.check_available(call)
        return caller

    def watch(self, context: Any) -> Callable[[], Caller]:
        """Returns a function that gives the caller of an admitted call as it is now. A stream calls it before each message: it raises
        :class:`Refused` once the caller is blocked, and :class:`Unreachable` once it has lost a right, so that it must ask anew."""
        if not transport.is_encrypted(context):
            return lambda: _LOCAL
        caller, changes = self.authenticate(context), self.community.changes

        def current() -> Caller:
            nonlocal caller, changes
            if changes != self.community.changes:
                now = self.authenticate(context)
                if now.has_lost_rights(caller):
                    raise Unreachable("this machine has lost rights in the community during the call")
                caller, changes = now, self.community.changes
            return caller

        return current

    def check_server(self, address: str, descriptor: Descriptor) -> None:
        """Raises :class:`Refused` if the peer at an address claims to be another one."""
        pin = self._pins.get(address)
        if pin is None:  # Another call has just found a different program there.
            raise Refused(f"nobody has proven to be {descriptor.role} {descriptor.peer}")
        if (pin.record.peer, pin.record.role) != (descriptor.peer, descriptor.role):
            raise Refused(f"{pin.record.role} {pin.record.peer} claims to be {descriptor.role} {descriptor.peer}")

    def check_client(self, caller: Caller, descriptor: Descriptor) -> None:
        """Raises :class:`Refused` if a caller claims to be another peer, or an orchestrator that the charter does not name."""
        if caller.peer not in ("", descriptor.peer):
            raise Refused(f"peer {caller.peer} claims to be {descriptor.role} {descriptor.peer}")
        if descriptor.role == ORCHESTRATOR and caller.roles.isdisjoint((ORCHESTRATOR, STANDBY)):
            raise Refused(f"the charter of this community does not name orchestrator {descriptor.peer}")


def _reason(error: OSError | EOFError) -> str:
    """Returns the text of a connection error, without the numbers and addresses that asyncio adds."""
    number = error.errno if isinstance(error, OSError) and not hasattr(error, "winerror") else None
    return os.strerror(number) if number is not None and number > 0 else str(error) or "no answer"


def _origin(context: Any) -> str:
    """The network from which a call came."""
    address = transport.caller_address(context)
    if isinstance(address, ipaddress.IPv6Address):
        return str(ipaddress.ip_network((address, _NETWORK_BITS), strict=False))
    return str(address)


# --- the certificate of a server -----------------------------------------------------------------------------


async def _certificate_at(target: str, http_proxy: str) -> bytes:
    """The certificate (DER) that a server presents. Raises ``OSError``, ``EOFError``, ``ssl.SSLError``."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE  # The caller decides about the certificate.
    context.set_alpn_protocols(["h2"])
    if target.startswith("unix:"):
        _, writer = await asyncio.open_unix_connection(target.removeprefix("unix:"))
    elif http_proxy:
        _, writer = await proxy.connect(http_proxy, target)
    else:
        host, _, port = target.rpartition(":")
        try:
            # With TLS from the start: a plain stream could swallow the greeting that shows that the server has no TLS.
            _, writer = await asyncio.open_connection(
                host.strip("[]"),
                int(port),
                ssl=context,
                server_hostname=TLS_NAME,
                happy_eyeballs_delay=_NEXT_ADDRESS_S,
                all_errors=True,
            )
        except ExceptionGroup as errors:  # Without ``all_errors``, several addresses give one error without a number.
            raise errors.exceptions[0] from None
    try:
        if writer.get_extra_info("ssl_object") is None:
            await writer.start_tls(context, server_hostname=TLS_NAME)
        der: bytes | None = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
    finally:
        writer.close()
    # After an unfinished handshake, as with a frozen server, this would never return.
    with contextlib.suppress(OSError):
        await writer.wait_closed()
    if der is None:
        raise EOFError("the server has no certificate")
    return der
