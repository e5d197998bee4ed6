"""The exception hierarchy. Bugs of DCNR itself are assertions, not one of these.

::

    DCNRError
    ├── UsageError               wrong option, wrong call (the command line exits with 2)
    │   ├── ConfigError          an unknown or malformed setting
    │   ├── UnknownName          an unknown model, session or dataset
    │   └── NotInThisVersion     a value that is reserved for a later version
    ├── InvalidNetwork           a model file or graph with errors; lists all of them
    ├── InvalidData              an invalid dataset, or examples that do not fit the model
    ├── Unavailable              the request is valid, but something that it needs is missing
    │   ├── Unreachable          no orchestrator answers at the address
    │   ├── AddressInUse         the port is in use
    │   ├── AdapterNotSaved      a trained adapter could not be written; can still save it
    │   ├── NotOwner             another orchestrator owns the session; says where it is
    │   └── NoCapacity           the connected PNodes cannot hold the model; says how much is missing
    ├── StoreError               the object store
    │   ├── AlreadyExists        an object of that name exists and must not be replaced
    │   ├── NotFound             no such object
    │   ├── CorruptObject        an object whose hash is wrong
    │   └── StoreUnavailable     the store cannot be read or written now
    │       └── StoreFull        the store has no free space: it can be read, but not written
    ├── ProtocolError            the peer misbehaved or speaks another protocol
    │   ├── VersionMismatch      one peer is too old for the other; names both versions
    │   └── WireError            a frame or chunk that is malformed
    ├── Refused                  the peer refuses the request and says why
    │   ├── NotAdmitted          the community does not let this machine join
    │   └── OldStart             the peer knows a later incarnation of this process
    ├── ComputeError             a kernel failed or produced something unusable
    └── SessionFailed            a training session failed
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

LOCAL_NETWORK_PRIVACY = (
    "macOS 15 and later may deny a program the local network, especially a service: allow Python, or your terminal, under System "
    "Settings > Privacy & Security > Local Network"
)
"""Advice for a Mac that cannot reach its LAN. The system only reports "No route to host"."""
DISK_LIMIT = "its disk limit"
"""Words in every reason with which a PNode refuses work for lack of room in its home. No memory is missing then, and it is not at fault."""


class DCNRError(Exception):
    """Base of every error that this package raises on purpose.

    ``reason_code`` is a stable name of the cause, such as ``vote_closed``; '' = the class says enough. The gateway sends it as ``reason``,
    and its pages show the text ``failure.vote_closed`` of their catalog in place of the message. Code branches on it, never on the text;
    the gateway keeps the codes that serve only for that to itself. An event or message that reports the error carries its code on.
    """

    def __init__(self, *args: object, reason_code: str = "") -> None:
        super().__init__(*args)
        self.reason_code = reason_code


class UsageError(DCNRError):
    """The request is invalid, whatever the state of the network. ``argument`` is the argument of the Python API with which the message
    begins; the command line shows its option instead."""

    def __init__(self, message: str, *, argument: str = "", reason_code: str = "") -> None:
        super().__init__(message, reason_code=reason_code)
        self.argument = argument


class ConfigError(UsageError):
    """An unknown or malformed setting."""


class UnknownName(UsageError):
    """No model, session or dataset has this name or id."""


class NotInThisVersion(UsageError):
    """The value is reserved for a later version."""


class InvalidNetwork(DCNRError):
    """The model has errors. ``problems`` lists all of them."""

    def __init__(self, problems: Sequence[str], *, reason_code: str = "") -> None:
        super().__init__("\n".join(problems), reason_code=reason_code)
        self.problems = tuple(problems)


class InvalidData(DCNRError):
    """The dataset is invalid, or its examples do not fit the model."""


class Unavailable(DCNRError):
    """Something that the request needs is missing at the moment."""


class Unreachable(Unavailable):
    """No orchestrator answers at the address."""


class AddressInUse(Unavailable):
    """The address to listen on is in use."""


class AdapterNotSaved(Unavailable, OSError):
    """``LLM.finetune`` has trained an adapter, but could not write it into ``output_dir``. The message says where it is instead."""

    save: Callable[..., None]
    """Writes the adapter into the folder that it is given. Raises ``OSError``."""


class NotOwner(Unavailable):
    """Another orchestrator owns the session. Only the owner controls it and reports its events."""


class NoCapacity(Unavailable):
    """The connected PNodes cannot hold the model."""


class StoreError(DCNRError):
    """The object store refused or failed."""


class AlreadyExists(StoreError):
    """An object of that name exists and must not be replaced."""


class NotFound(StoreError):
    """The store has no object with this key."""


class CorruptObject(StoreError):
    """The hash of an object is wrong."""


class StoreUnavailable(StoreError):
    """The store cannot be read or written now."""


class StoreFull(StoreUnavailable):
    """The store has no free space. It can be read, and written again when there is space."""


class ProtocolError(DCNRError):
    """A peer misbehaved or speaks another protocol."""


class VersionMismatch(ProtocolError):
    """One peer's version is too old for the other. The message names both, and the command that upgrades."""


class WireError(ProtocolError):
    """A frame or chunk is malformed."""


class Refused(DCNRError):
    """The peer refuses the request."""


class NotAdmitted(Refused):
    """The community does not let this machine join: its invite has expired, for example."""


class OldStart(Refused):
    """The peer knows a later incarnation of this process, whose home was probably restored from a backup. ``known``: the boot counter of
    that incarnation, parsed from the end of the message (0 = it is not there)."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        number = message.removesuffix(" is known").rpartition(" ")[2]
        self.known = int(number) if number.isdecimal() and number.isascii() else 0


class ComputeError(DCNRError):
    """A kernel failed or gave an unusable result. ``vnode`` is the VNode where that happened; empty if unknown."""

    def __init__(self, reason: str, vnode: str = "", *, reason_code: str = "") -> None:
        super().__init__(reason, reason_code=reason_code)
        self.vnode = vnode


class SessionFailed(DCNRError):
    """A training session failed."""


def make_error(kind: str, reason: str, reason_code: str = "") -> DCNRError:
    """Rebuilds the exception that another process has sent as class name, text and code. An unknown class becomes ``Refused``."""
    error_type = globals().get(kind)
    if not (isinstance(error_type, type) and issubclass(error_type, DCNRError)):
        error_type = Refused
    error = error_type(reason.split("\n")) if issubclass(error_type, InvalidNetwork) else error_type(reason)
    error.reason_code = reason_code
    return error
