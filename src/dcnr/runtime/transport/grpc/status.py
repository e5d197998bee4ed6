"""Converts errors of :mod:`dcnr.errors` to gRPC statuses and back."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from typing import Any, NoReturn, cast

import grpc

from dcnr import errors
from dcnr.community.membership.callers import Caller
from dcnr.errors import DCNRError, Refused, Unreachable, make_error
from dcnr.runtime.transport.grpc.uncoded import EXCLUSION

Admit = Callable[[Any, str], object]
"""Authorization check: raises :class:`~dcnr.errors.Refused` if the caller (a gRPC context) may not make the call of this name."""
Watch = Callable[[Any], Callable[[], Caller | None]]
"""Like :meth:`dcnr.runtime.transport.grpc.credentials.Security.watch`. Without a community, the caller is ``None``."""

_KIND = "dcnr-error-kind"
_REASON = "dcnr-error-reason-bin"
_REASON_CODE = "dcnr-error-code"
_REASON_BYTES = 60_000
"""Largest error text in a failed call's gRPC metadata: enough for all problems of a model file, and below our clients' limit."""
_DETAILS_CHARACTERS = 500
"""Longest gRPC status message, for clients that do not read the metadata. Both must fit into their default limit of 8 KiB."""

OTHER_CERTIFICATE = "CERTIFICATE_VERIFY_FAILED"
"""The TLS library's code for a server whose certificate is not the pinned one. What follows it differs between versions of gRPC."""
_SOCKET_CLOSED = "Socket closed"
_CLOSED_BY_PEER = (_SOCKET_CLOSED, "Connection reset by peer", "End of TCP stream", "Broken pipe")
"""gRPC's texts for a connection that the other end closed. Which one appears depends on whether gRPC was reading or writing."""

_CODES: tuple[tuple[type[DCNRError], grpc.StatusCode], ...] = (
    (errors.NotFound, grpc.StatusCode.NOT_FOUND),
    (errors.AlreadyExists, grpc.StatusCode.ALREADY_EXISTS),
    (errors.CorruptObject, grpc.StatusCode.DATA_LOSS),
    (errors.StoreError, grpc.StatusCode.UNAVAILABLE),
    (errors.NoCapacity, grpc.StatusCode.RESOURCE_EXHAUSTED),
    (errors.Unavailable, grpc.StatusCode.UNAVAILABLE),
    (errors.NotInThisVersion, grpc.StatusCode.UNIMPLEMENTED),
    (errors.UnknownName, grpc.StatusCode.NOT_FOUND),
    (errors.UsageError, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.InvalidNetwork, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.InvalidData, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.VersionMismatch, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.ProtocolError, grpc.StatusCode.INVALID_ARGUMENT),
    (errors.Refused, grpc.StatusCode.FAILED_PRECONDITION),
    (errors.DCNRError, grpc.StatusCode.ABORTED),
)
"""The gRPC status code with which each DCNR error class ends a call. The first class that matches is used."""


async def abort(context: Any, error: DCNRError) -> NoReturn:
    """End the call with ``error``."""
    reason = str(error)
    await context.abort(
        next(code for kind, code in _CODES if isinstance(error, kind)),
        reason[:_DETAILS_CHARACTERS],
        ((_KIND, type(error).__name__), (_REASON, reason.encode()[:_REASON_BYTES]), (_REASON_CODE, error.reason_code)),
    )
    raise AssertionError("abort raises")


def watch_nobody(_context: Any) -> Callable[[], None]:
    """The :data:`Watch` of a network without a community."""
    return lambda: None


def admit_all(_context: Any, _call: str) -> None:
    """The authorization check that allows every call."""


def guarded(
    work: Callable[[Any, Any], Awaitable[Any]], admit: Admit, call: str
) -> Callable[[Any, Any], Awaitable[Any]]:
    """Wrap ``work`` as the handler of a call: ``admit`` authorizes it first, and errors of both become gRPC statuses."""

    async def handler(request: Any, context: Any) -> Any:
        try:
            admit(context, call)
            return await work(request, context)
        except DCNRError as error:
            await abort(context, error)

    return handler


def _last_reason(details: str) -> str:
    """Shorten gRPC's "failed to connect to all addresses; last error: UNKNOWN: ipv4:...: Connection refused" to the part with the cause."""
    if OTHER_CERTIFICATE in details:
        return f"the server has another certificate than before: {OTHER_CERTIFICATE}"
    if not details.startswith("failed to connect to all addresses"):
        return details
    # After a failed TLS handshake, gRPC appends the result of the certificate check, which may be "OK".
    return details.removesuffix(": OK").rpartition(": ")[2]


def normalize_closed(details: str) -> str:
    """Replace any of gRPC's texts for a connection that the other end closed with one text. Other details stay as they are."""
    return _SOCKET_CLOSED if any(text in details for text in _CLOSED_BY_PEER) else details


def with_privacy_advice(reason: str) -> str:
    """Add the likely cause to the reason for a failed connection, if macOS may have denied it."""
    denied = sys.platform == "darwin" and "No route to host" in reason
    return f"{reason}. {errors.LOCAL_NETWORK_PRIVACY}" if denied else reason


def from_rpc_error(error: grpc.aio.AioRpcError, address: str) -> DCNRError:
    """The error for a failed call to ``address``: the one that the peer sent, or :class:`Unreachable`."""
    # Do not use dict(metadata): grpcio 1.76 returns pairs instead of keys.
    metadata = cast(Any, error.trailing_metadata()) or {}
    kind = metadata.get(_KIND)
    if kind is not None:
        reason = metadata.get(_REASON)
        text = reason.decode(errors="replace") if isinstance(reason, bytes) else error.details() or ""
        reason_code = metadata.get(_REASON_CODE) or ("excluded" if EXCLUSION.match(text) else "")
        return make_error(str(kind), text, str(reason_code))
    match error.code():
        case grpc.StatusCode.UNAVAILABLE | grpc.StatusCode.DEADLINE_EXCEEDED | grpc.StatusCode.CANCELLED:
            reason = with_privacy_advice(normalize_closed(_last_reason(" ".join((error.details() or "").split()))))
            # A server that expects TLS closes a connection without it.
            closed = reason == _SOCKET_CLOSED
            community = (
                ". If it belongs to a community, use its address as dcnr://COMMUNITY@HOST:PORT" if closed else ""
            )
            return Unreachable(
                f"no orchestrator answers at {address} ({reason}); check that it is running, that address and port "
                f"are correct, and that no firewall blocks the connection{community}",
                reason_code="no_orchestrator",
            )
        case grpc.StatusCode.UNIMPLEMENTED:
            return Refused(f"the program at {address} is not an orchestrator of this version: {error.details()}")
        case _:
            return errors.ProtocolError(f"{address}: {error.code().name}: {error.details()}")
