"""The gRPC server of a process. Services are bound from their descriptors, method by method."""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc
import psutil
from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message_factory import GetMessageClass
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

from dcnr.base.limits import LIMITS, Limits
from dcnr.base.platform import machine
from dcnr.community.membership.callers import ACCESS, Caller
from dcnr.community.membership.community import NO_COMMUNITY
from dcnr.community.membership.connection import PieceSizer
from dcnr.community.membership.guest_view import status_for_guest
from dcnr.community.membership.reachability import join_address
from dcnr.community.trust.evidence import description_key
from dcnr.community.trust.read_requests import rows_key
from dcnr.community.trust.readers import COMMUNITY_DATA, GUEST, may_read
from dcnr.errors import AddressInUse, DCNRError, Refused, UsageError, make_error
from dcnr.ids import sha256_of
from dcnr.model.recipe.dataset import manifest_key
from dcnr.protocol.machine import Instant
from dcnr.protocol.messages import Refusal, Register, Status
from dcnr.protocol.messages.inference import callers_salt
from dcnr.runtime.driver.ports import ClientCalls, DataService, InferenceService, ObjectService
from dcnr.runtime.home.addresses import parse_address
from dcnr.runtime.transport.grpc import forwarding, status, transport
from dcnr.runtime.transport.grpc.channel import call_kind
from dcnr.runtime.transport.grpc.codec import from_proto, to_proto
from dcnr.runtime.transport.grpc.dial_back import SERVICE as REACHABILITY
from dcnr.runtime.transport.grpc.downloads import CheckReader, check_nobody, open_object, serve_read
from dcnr.runtime.transport.grpc.generated import link_pb2, messages_pb2, services_pb2
from dcnr.runtime.transport.grpc.links import LinkHub
from dcnr.runtime.transport.grpc.relay import Relay
from dcnr.runtime.transport.grpc.stamping import identity_fields, stamped
from dcnr.runtime.transport.grpc.uplink import Uplink
from dcnr.runtime.transport.grpc.uploads import UploadReceiver
from dcnr.runtime.transport.grpc.version_gate import VersionGate, check_call

if TYPE_CHECKING:
    from dcnr.runtime.transport.grpc.credentials import Security

_LINK = link_pb2.DESCRIPTOR.services_by_name["PNode"]
_MEMBERSHIP = services_pb2.DESCRIPTOR.services_by_name["Membership"]
_ORCHESTRATOR = services_pb2.DESCRIPTOR.services_by_name["Orchestrator"]
_DATA = services_pb2.DESCRIPTOR.services_by_name["Data"]
_SERVING = services_pb2.DESCRIPTOR.services_by_name["Serving"]
_CONNECTIONS_MOST = 1 << 30
"""Bound on incoming connections where descriptors have no limit. gRPC takes a 32-bit integer."""

logger = logging.getLogger(__name__)

_EVERY = {"0.0.0.0": (socket.AF_INET,), "[::]": (socket.AF_INET, socket.AF_INET6)}
"""Wildcard hosts, each with the address families that it covers."""
_ADDRESSES_INTERVAL_S = 5.0
"""Interval at which a server on a wildcard address looks for new IP addresses of this machine, to listen on them too."""
_ATTEMPTS = 20
"""Number of ports that a server tries for port 0, to find one that is free at all its addresses."""


class Server:
    """A running gRPC server. ``address`` contains the actual port. ``bound``: the IP addresses at which it listens."""

    def __init__(self, server: Any, address: str, bound: list[str], relay: Relay | None = None) -> None:
        self.address = address
        self._bound = set(bound)
        self._relay = relay
        self._servers = [server]
        self._following: asyncio.Task[None] | None = None

    def follow(self, make: Callable[[], Any], listen: str, addresses: list[str], port: int, credentials: Any) -> None:
        """Also listen on addresses beyond ``addresses`` that the machine gets later, as when its network starts after this process."""
        self._following = asyncio.create_task(self._follow(make, listen, set(addresses), port, credentials))

    async def _follow(self, make: Callable[[], Any], listen: str, known: set[str], port: int, credentials: Any) -> None:
        while True:
            await asyncio.sleep(_ADDRESSES_INTERVAL_S)
            for address in _own_addresses(parse_address(listen)[0]):
                if address in known or not _is_free(address, 0):
                    continue
                known.add(address)
                server = make()  # A running one accepts no calls at an address that is added.
                try:
                    _add(server, listen, address, port, credentials)
                except DCNRError as error:
                    logger.warning("%s", error)
                    continue
                self._servers.append(server)
                await server.start()
                self._bound.add(address)
                logger.info("also listening on %s", join_address(address, port))

    def announced(self) -> tuple[str, ...]:
        """Returns where the members of a community reach this server now. For a wildcard, those are the machine's IP addresses, because
        others may not know its name, which here may be that of a loopback address."""
        host, port = parse_address(self.address)
        if host not in _EVERY:
            return (self.address,)
        own = [address for address in _own_addresses(host) if address in self._bound]
        beyond = [address for address in own if not ipaddress.ip_address(address).is_loopback]
        return tuple(join_address(address, port) for address in beyond or own)[: LIMITS.addresses_most]

    async def stop(self, grace_s: float) -> None:
        """Refuse new calls, and end running ones within ``grace_s``. May be called again."""
        if self._following is not None:
            self._following.cancel()
            await asyncio.wait({self._following})
        if self._relay is not None:
            self._relay.close()
        await asyncio.gather(*(server.stop(grace_s) for server in self._servers))


async def serve(
    listen: str,
    hub: LinkHub,
    calls: ClientCalls | None,
    data: DataService | None,
    objects: ObjectService | None = None,
    commands: str = "",
    relay: Relay | None = None,
    answers: InferenceService | None = None,
) -> Server:
    """Serve the link and the given services on ``listen`` (port 0 = a free one). Raises :class:`AddressInUse`.

    Sets ``hub.descriptor.addresses`` to the actual address if it is empty. In a community the connections are encrypted, except
    those to ``commands``, a loopback address for commands on this machine. On loopback, only this account is served without TLS.
    """
    host, port = parse_address(listen)
    security = hub.security

    def enter(context: Any, call: str) -> None:
        hub.check_account(context)
        check_call(context, call)

    def admit(context: Any, call: str) -> None:
        enter(context, call)
        if security is not None:
            security.admit(context, call)

    def check_reader(context: Any, request: services_pb2.GetObject) -> None:
        if security is not None:
            security.community.check_peer_read(security.authenticate(context), request.key, request.token)

    # A quarter of the descriptors stays for the store, the home, and the connections that this process opens.
    connections = min(machine.descriptor_limit() * 3 // 4, _CONNECTIONS_MOST)
    options = [*transport.server_options(hub.limits), ("grpc.max_allowed_incoming_connections", connections)]
    if data is not None or objects is not None:
        options += transport.upload_options(hub.limits)
    # Without serializers the handler receives bytes, so that a malformed message ends one link with a reason.
    link = {"Link": grpc.stream_stream_rpc_method_handler(hub.serve)}
    handlers: list[Any] = [grpc.method_handlers_generic_handler(_LINK.full_name, link)]
    membership = {} if security is None and calls is None else {"Introduce": _introduce(security)}
    if calls is not None:
        calls = VersionGate(calls)
        membership |= {"Register": _register(hub, calls), "Join": _join(hub, calls)}
        methods = {method.name: _call(calls, method, security) for method in _ORCHESTRATOR.methods}
        handlers.append(_handler(_ORCHESTRATOR, methods, admit))
    if membership:
        # Who asks a server for its identity cannot prove anything to it yet. The others check the caller themselves.
        handlers.append(_handler(_MEMBERSHIP, membership, enter))
    watch = status.watch_nobody if security is None else security.watch
    if data is not None:
        methods = _dataset_methods(data, hub.limits, watch)
        methods |= _object_methods(data, hub.limits, admit, None, watch, data.authorize)
        handlers.append(_handler(_DATA, methods, admit))
    elif objects is not None:
        methods = _object_methods(objects, hub.limits, admit, hub.uplink, watch, None, check_reader)
        handlers.append(_handler(_DATA, methods, admit))
    if answers is not None:
        handlers.append(_handler(_SERVING, {"Answer": _answer(answers, watch)}, admit))
    handlers.append(_handler(REACHABILITY, hub.dial_back.methods, admit))
    if relay is not None:
        handlers.append(relay.handler(admit, security))
    checks = health.aio.HealthServicer()  # type: ignore[attr-defined]
    names = [handler.service_name() for handler in handlers] + [health.SERVICE_NAME]

    def make() -> Any:
        server = grpc.aio.server(options=options)
        server.add_generic_rpc_handlers(tuple(handlers))
        health_pb2_grpc.add_HealthServicer_to_server(checks, server)
        reflection.enable_server_reflection((*names, reflection.SERVICE_NAME), server)
        return server

    credentials = None if security is None else security.server_credentials()
    resolved = addresses = await _resolve(listen, host, port)
    if commands and host in _EVERY:
        # Loopback is for commands. A machine without a network has no other address yet.
        addresses = [a for a in resolved if not ipaddress.ip_address(a).is_loopback]
    server, bound = await _bound(make, listen, addresses, port, credentials)
    if credentials is None:
        is_private = all(ipaddress.ip_address(one).is_loopback for one in addresses) and host not in _EVERY
        hub.own_listeners = [(one, bound) for one in addresses] if is_private else None
    if commands:
        near, asked = parse_address(commands)
        chosen = _add(server, commands, near, asked)
        hub.commands = f"{near}:{chosen}"
        hub.own_listeners = [(one, chosen) for one in await _resolve(commands, near, chosen)]
        if credentials is not None:
            hub.loopback = f"{near}:{_add(server, commands, near, 0, credentials)}"
    for name in ("", *names):
        await checks.set(name, health_pb2.HealthCheckResponse.SERVING)
    await server.start()
    address = hub.listen = f"{host}:{bound}"
    hub.server = bound_server = Server(server, address, addresses, relay)
    if not hub.descriptor.addresses:
        announced = () if security is None else bound_server.announced()
        hub.descriptor = replace(hub.descriptor, addresses=announced or (address,))
    if host in _EVERY:
        bound_server.follow(make, listen, resolved, bound, credentials)
    return bound_server


# --- addresses ---------------------------------------------------------------------------------------------


async def _resolve(listen: str, host: str, port: int) -> list[str]:
    """Resolve ``host`` to addresses of this machine, which the server binds separately. gRPC would also bind all IPv6 addresses for
    0.0.0.0, and would accept a name if only one of its addresses is free."""
    if host in _EVERY:
        addresses = _own_addresses(host)
    else:
        try:
            names = await asyncio.get_running_loop().getaddrinfo(host.strip("[]"), port, type=socket.SOCK_STREAM)
        except socket.gaierror as error:
            raise UsageError(f"cannot listen on {listen}: {host} is not a known name or address") from error
        addresses = [str(where[0]) for *_, where in names]
    usable = [address for address in dict.fromkeys(addresses) if _is_free(address, 0)]
    if not usable:
        raise UsageError(f"cannot listen on {listen}: {host} is not an address of this machine")
    return usable


def _own_addresses(host: str) -> list[str]:
    """Returns the addresses of this machine that the wildcard ``host`` covers, without link-local ones."""
    entries = [entry for interface in psutil.net_if_addrs().values() for entry in interface]
    own = (entry.address for entry in entries if entry.family in _EVERY[host])
    # Windows lists link-local addresses without their scope.
    return [address for address in own if "%" not in address and not address.startswith("fe80:")]


def _bind(address: str, port: int) -> None:
    """Test whether an address and port can be bound, with a socket that is closed at once. Raises ``OSError`` if not."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
        machine.allow_rebinding(probe)
        probe.bind((address, port))


def _is_free(address: str, port: int) -> bool:
    try:
        _bind(address, port)
    except OSError:
        return False
    return True


async def _bound(
    make: Callable[[], Any], listen: str, addresses: list[str], port: int, credentials: Any
) -> tuple[Any, int]:
    """Returns a new server that is bound to all addresses, and its port. For port 0 the system chooses one at the first address; if it is
    in use at another one, this is retried."""
    attempts = 1 if port else _ATTEMPTS
    while True:
        server, chosen = make(), port
        try:
            for address in addresses:
                chosen = _add(server, listen, address, chosen, credentials)
        except AddressInUse:
            # gRPC only releases the ports of a server that was started.
            await server.start()
            await server.stop(None)
            attempts -= 1
            if not attempts:
                raise
        else:
            return server, chosen


def _add(server: Any, listen: str, address: str, port: int, credentials: Any = None) -> int:
    """Bind a server to an address, without encryption if there are no ``credentials``. Returns its port."""
    where = join_address(address, port)
    try:
        if port:
            _bind(address, port)
        if credentials is not None:
            return int(server.add_secure_port(where, credentials))
        return int(server.add_insecure_port(where))
    except PermissionError as error:
        raise UsageError(f"cannot listen on {listen}: {machine.PORT_DENIED}") from error
    except (OSError, RuntimeError) as error:
        other = "" if listen.startswith(address) else f" of {address}"
        raise AddressInUse(f"cannot listen on {listen}: another program uses port {port}{other}") from error


def _handler(service: ServiceDescriptor, methods: dict[str, Callable[..., Any]], admit: status.Admit) -> Any:
    """Returns the gRPC handler of a service from its ``methods``. ``admit`` authorizes each call, and errors become gRPC statuses."""

    def bound(method: MethodDescriptor) -> Any:
        assert method.name in ACCESS, f"{method.name} does not declare its callers"
        kind = call_kind(method)
        guard = _guarded_stream if kind == "unary_stream" else status.guarded
        return getattr(grpc, f"{kind}_rpc_method_handler")(
            guard(methods[method.name], admit, method.name),
            request_deserializer=GetMessageClass(method.input_type).FromString,
            response_serializer=GetMessageClass(method.output_type).SerializeToString,
        )

    handlers = {method.name: bound(method) for method in service.methods if method.name in methods}
    return grpc.method_handlers_generic_handler(service.full_name, handlers)


def _guarded_stream(
    work: Callable[[Any, Any], AsyncIterator[Any]], admit: status.Admit, call: str
) -> Callable[[Any, Any], AsyncIterator[Any]]:
    async def handler(request: Any, context: Any) -> AsyncIterator[Any]:
        replies = work(request, context)
        try:
            admit(context, call)
            async for reply in replies:
                if isinstance(reply, grpc.Compression):  # Before its first message, a method may ask for compression.
                    context.set_compression(reply)
                else:
                    yield reply
        except DCNRError as error:
            await status.abort(context, error)
        finally:
            await replies.aclose()  # type: ignore[attr-defined]

    return handler


# --- membership and orchestrator: messages for the state machine -------------------------------------------


def _register(hub: LinkHub, calls: ClientCalls) -> Callable[[Any, Any], Awaitable[Any]]:
    async def handler(request: messages_pb2.Register, context: Any) -> Any:
        register: Register = from_proto(request)
        if hub.security is not None:
            caller = hub.security.admit(context, "Register")
            hub.security.check_client(caller, register.descriptor)
            peer, addresses = register.descriptor.peer, register.descriptor.addresses
            known = hub.dial_back.confirmed(peer, addresses, context)
            register = replace(register, descriptor=replace(register.descriptor, addresses=known))
        # The last hop of a relayed connection begins on this machine.
        return _reply(await calls.call(register, local=transport.is_local(context) and not hub.tunnels.attached))

    return handler


def _introduce(security: Security | None) -> Callable[[Any, Any], Awaitable[Any]]:
    async def handler(_request: messages_pb2.Introduce, _context: Any) -> Any:
        if security is None:
            raise UsageError(NO_COMMUNITY)
        return to_proto(security.introduction())

    return handler


def _join(hub: LinkHub, calls: ClientCalls) -> Callable[[Any, Any], Awaitable[Any]]:
    async def handler(request: messages_pb2.Join, context: Any) -> Any:
        if hub.security is None:
            raise Refused("this network has no community to join: use `dcnr pnode --bootstrap HOST:PORT`")
        caller = hub.security.caller(context)
        return _reply(await calls.call(replace(from_proto(request), peer=caller.peer, key=caller.key)))

    return handler


def _call(calls: ClientCalls, method: Any, security: Security | None) -> Callable[..., Any]:
    def message_of(request: Any, context: Any) -> Any:
        message, caller = from_proto(request), None if security is None else security.authenticate(context)
        if caller is not None:
            forwarding.act_for(caller)
        return stamped(message, caller) if identity_fields(message.__class__) else message

    async def unary(request: Any, context: Any) -> Any:
        reply = await calls.call(message_of(request, context))
        if isinstance(reply, Status) and security is not None:  # Several layers have added to it by now.
            reader = security.authenticate(context).reader or GUEST
            reply = reply if may_read(reader, COMMUNITY_DATA) else status_for_guest(reply)
        return _reply(reply)

    async def stream(request: Any, context: Any) -> AsyncIterator[Any]:
        check_caller = (status.watch_nobody if security is None else security.watch)(context)
        replies = calls.stream(message_of(request, context))
        try:
            async for reply in replies:
                check_caller()
                yield _reply(reply)
        finally:
            close = getattr(replies, "aclose", None)
            if close is not None:
                await close()

    return stream if method.server_streaming else unary


def _reply(message: Any) -> Any:
    if isinstance(message, Refusal):
        raise make_error(message.kind, message.reason, message.reason_code)
    return to_proto(message)


def _answer(answers: InferenceService, watch: status.Watch) -> Callable[[Any, Any], AsyncIterator[Any]]:
    async def answer(request: messages_pb2.Ask, context: Any) -> AsyncIterator[Any]:
        check_caller = watch(context)
        if (caller := check_caller()) is not None:
            request.cache_salt = callers_salt(caller.peer, request.cache_salt)
        ask, tokens = from_proto(request), list[int]()
        async with aclosing(answers.ask(ask, request.SerializeToString())) as parts:
            async for part in parts:
                check_caller()
                answered = messages_pb2.Answered.FromString(part)
                tokens += answered.tokens
                if ask.signed and answered.tokens:
                    answered.signature.CopyFrom(
                        to_proto(answers.signature(ask, tokens, from_proto(answered.signature)))
                    )
                elif answered.finish and tokens and (receipt := answers.receipt(ask, tokens)) is not None:
                    answered.receipt.append(to_proto(receipt))
                yield answered

    return answer


# --- data --------------------------------------------------------------------------------------------------


def _dataset_methods(data: DataService, limits: Limits, watch: status.Watch) -> dict[str, Callable[..., Any]]:
    async def create_dataset(request: services_pb2.CreateDataset, _context: Any) -> Any:
        return services_pb2.DatasetCreated(dataset=await data.create_dataset(request.manifest))

    async def get_dataset(request: services_pb2.GetDataset, context: Any) -> Any:
        dataset, manifest = await data.get_dataset(request.name)
        await data.authorize(watch(context)(), manifest_key(dataset))
        return services_pb2.DatasetManifest(dataset=dataset, manifest=manifest)

    async def list_datasets(_request: services_pb2.ListDatasets, context: Any) -> AsyncIterator[Any]:
        caller = watch(context)
        for dataset, manifest in await data.list_datasets():
            try:
                await data.authorize(caller(), manifest_key(dataset))
            except Refused:
                continue
            yield services_pb2.DatasetManifest(dataset=dataset, manifest=manifest)

    async def delete_dataset(request: services_pb2.DeleteDataset, _context: Any) -> Any:
        return services_pb2.DatasetDeleted(dataset=await data.delete_dataset(request.name))

    async def get_evidence(request: services_pb2.GetEvidence, context: Any) -> Any:
        sealed = await data.get_evidence(request.name)
        await data.authorize(watch(context)(), description_key(sha256_of(sealed)))
        return services_pb2.EvidenceDescription(description=sealed)

    async def get_rows(request: messages_pb2.RowsRef, context: Any) -> AsyncIterator[Any]:
        pieces, caller = _new_pieces(limits), watch(context)
        await data.authorize(caller(), rows_key(request.dataset))
        columns = await data.rows(from_proto(request))
        if any(column.dtype == "int64" and transport.is_padded(bytes(column.data)) for column in columns):
            yield grpc.Compression.Deflate
        for column in columns:
            content = memoryview(column.data).cast("B")
            digest = await asyncio.to_thread(sha256_of, content)
            header = messages_pb2.Tensor(shape=column.shape, dtype=column.dtype, digest=digest)
            chunk = services_pb2.RowsChunk(column=column.name, tensor=header, size=len(content))
            for piece in _pieces(content, pieces):
                caller()
                chunk.data = piece
                yield chunk
                chunk = services_pb2.RowsChunk()

    return {
        "CreateDataset": create_dataset,
        "GetDataset": get_dataset,
        "ListDatasets": list_datasets,
        "DeleteDataset": delete_dataset,
        "GetEvidence": get_evidence,
        "GetRows": get_rows,
    }


def _object_methods(
    data: ObjectService,
    limits: Limits,
    admit: status.Admit,
    uplink: Uplink | None = None,
    watch: status.Watch = status.watch_nobody,
    authorize: Callable[[Caller | None, str], Awaitable[bool]] | None = None,
    check_reader: CheckReader = check_nobody,
) -> dict[str, Callable[..., Any]]:
    """Returns the RPC handlers for uploads and downloads of objects. ``uplink``: a PNode's send window; ``None`` for an orchestrator.
    ``authorize``: as in :class:`~dcnr.runtime.driver.ports.DataService`; ``None`` for a PNode, which has ``check_reader`` instead."""

    async def check(context: Any, key: str) -> None:
        """Authorize an upload: dataset shards need the right to add datasets. A session's token only works for those who may read it."""
        if key.startswith("datasets/"):
            admit(context, "CreateDataset")
        elif key.startswith("sessions/") and authorize is not None:
            await authorize(watch(context)(), key)

    async def get_object(request: services_pb2.GetObject, context: Any) -> AsyncIterator[Any]:
        caller = watch(context)
        check_reader(context, request)
        is_public = authorize is not None and await authorize(caller(), request.key)
        # Nobody checks who uses a presigned URL.
        if (
            request.signed
            and is_public
            and (signed := await data.signed_object(request.key, request.token)) is not None
        ):
            yield services_pb2.DataChunk(size=signed[0], url=signed[1])
            return
        size, chunks = await open_object(data, request)
        pieces = _new_pieces(limits)
        async with aclosing(chunks):
            yield services_pb2.DataChunk(size=size, start=request.start)
            async for chunk in chunks:
                for piece in _pieces(memoryview(chunk), pieces):
                    caller()
                    yield services_pb2.DataChunk(data=piece)

    receiver = UploadReceiver(data, limits, check, patient=uplink is not None)
    methods: dict[str, Callable[..., Any]] = {"SendObject": receiver.serve, "GetObject": get_object}
    if uplink is not None:
        methods["ReadObject"] = partial(serve_read, data, limits, uplink, watch, check_reader=check_reader)
    return methods


def _new_pieces(limits: Limits) -> PieceSizer:
    return PieceSizer(limits, Instant(asyncio.get_running_loop().time()))


def _pieces(content: memoryview, pieces: PieceSizer) -> Iterator[bytes]:
    """Split ``content`` into at least one piece, sizing each only when it is about to be sent."""
    loop = asyncio.get_running_loop()
    start = 0
    while start == 0 or start < len(content):
        end = start + pieces.next_bytes(Instant(loop.time()))
        yield bytes(content[start:end])
        start = end
