"""The write-ahead log of a session: its entries, their format, and the :class:`SessionState` that results from replaying them.

Each ``log/<n>`` contains one JSON object, with n = 20 digits from 1. It is created once and never changed. Every decision that does not
follow from record and log is written to the log before it is carried out.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import astuple, dataclass, field, replace
from enum import StrEnum
from typing import Any

from dcnr.base.json_documents import parsing
from dcnr.errors import ProtocolError
from dcnr.ids import Epoch, Incarnation, Instance, LogIndex, PeerId, SessionId, Sha256, VNodeId, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.messages.references import Neighbour
from dcnr.protocol.session.audit_facts import AuditFacts


class Kind(StrEnum):
    ACQUIRE = "Acquire"
    PLACE = "Place"
    ROLLBACK = "Rollback"
    MOVE = "Move"
    RESTORE = "Restore"
    COMMIT = "Commit"
    DROP = "Drop"
    INVALIDATE = "Invalidate"
    SUSPEND = "Suspend"
    RESUME = "Resume"
    STOP = "Stop"
    FINISH = "Finish"
    FAIL = "Fail"
    EXTEND = "Extend"
    REPLACE = "Replace"
    DELETE = "Delete"


def log_prefix(session: SessionId) -> str:
    return f"sessions/{session}/log/"


def log_key(session: SessionId, index: int) -> str:
    return f"{log_prefix(session)}{index:020d}"


def head_key(session: SessionId) -> str:
    return f"{log_prefix(session)}HEAD"


def definition_key(network: str) -> str:
    return f"networks/{network}/definition.json"


def record_key(session: SessionId) -> str:
    return f"sessions/{session}/record.json"


def manifest_key(session: SessionId, sha256: Sha256) -> str:
    return f"sessions/{session}/manifests/{sha256}.json"


def objects_prefix(session: SessionId) -> str:
    return f"sessions/{session}/objects/"


def object_key(session: SessionId, sha256: Sha256) -> str:
    return f"{objects_prefix(session)}{sha256}.safetensors"


@dataclass(frozen=True, slots=True, kw_only=True)
class Author:
    peer: PeerId
    incarnation: Incarnation


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """An entry of a session's log. ``nonce`` lets an author recognize its own entry after an append with an unknown outcome. In a community
    the author signs the :attr:`header`, and the entry also has ``session``, and ``key`` and ``signature`` in hexadecimal."""

    index: LogIndex
    kind: Kind
    author: Author
    epoch: Epoch
    nonce: str
    body: Mapping[str, Any]
    session: SessionId = SessionId("")
    key: str = ""
    signature: str = ""

    def to_bytes(self) -> bytes:
        signed = {"session": self.session, "key": self.key, "signature": self.signature} if self.signature else {}
        return json_bytes({**self._head(), "body": dict(self.body), **signed})

    def _head(self) -> dict[str, Any]:
        return {
            "index": self.index,
            "kind": self.kind.value,
            "author": self.author.peer,
            "incarnation": [self.author.incarnation.boot, self.author.incarnation.nonce],
            "epoch": self.epoch,
            "nonce": self.nonce,
        }

    @property
    def header(self) -> bytes:
        """The bytes that the author signs: the entry with the hash of its body in place of the body."""
        body = sha256_of(json_bytes(dict(self.body)))
        return json_bytes({**self._head(), "session": self.session, "body": body})

    @property
    def authority(self) -> tuple[Signed, ...]:
        """The signed header; empty if the entry has no signature. Raises ``ValueError`` if key or signature are not hexadecimal."""
        if not self.signature:
            return ()
        return (Signed(body=self.header, key=bytes.fromhex(self.key), signature=bytes.fromhex(self.signature)),)

    @staticmethod
    def from_bytes(data: bytes) -> Entry:
        """Parse an entry. Raises :class:`ProtocolError` if it is malformed."""
        with parsing("log entry"):
            value = json.loads(data)
            boot, nonce = value["incarnation"]
            return Entry(
                index=LogIndex(int(value["index"])),
                kind=Kind(value["kind"]),
                author=Author(peer=PeerId(value["author"]), incarnation=Incarnation(boot=int(boot), nonce=str(nonce))),
                epoch=Epoch(int(value["epoch"])),
                nonce=str(value["nonce"]),
                body=dict(value["body"]),
                session=SessionId(str(value.get("session", ""))),
                key=str(value.get("key", "")),
                signature=str(value.get("signature", "")),
            )


@dataclass(frozen=True, slots=True, kw_only=True)
class Base:
    """The training state after ``step``, described by ``manifest``, from which a placement starts. Step 0 = initialized from the seed."""

    step: int = 0
    manifest: Sha256 | None = None

    def to_json(self) -> list[Any]:
        return [self.step, self.manifest]

    @staticmethod
    def from_json(value: Any) -> Base:
        step, manifest = value
        return Base(step=int(step), manifest=None if manifest is None else Sha256(manifest))


@dataclass(frozen=True, slots=True, kw_only=True)
class Spot:
    """The location of a VNode in a placement: its PNode with incarnation, the worker there, and the numeric class."""

    peer: PeerId
    incarnation: Incarnation
    worker: int
    numeric_class: str

    def to_json(self) -> list[Any]:
        return [self.peer, self.incarnation.boot, self.incarnation.nonce, self.worker, self.numeric_class]

    @staticmethod
    def from_json(value: Any) -> Spot:
        peer, boot, nonce, worker, numeric_class = value
        return Spot(
            peer=PeerId(peer),
            incarnation=Incarnation(boot=int(boot), nonce=str(nonce)),
            worker=int(worker),
            numeric_class=str(numeric_class),
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class Extension:
    """An extension of a session to a total of ``steps`` steps. The added steps have this constant learning rate."""

    steps: int
    learning_rate: float

    def to_json(self) -> dict[str, Any]:
        return {"steps": self.steps, "learning_rate": self.learning_rate}

    @staticmethod
    def from_json(value: Any) -> Extension:
        return Extension(steps=int(value["steps"]), learning_rate=float(value["learning_rate"]))


def extended(recipe: Recipe, extensions: Iterable[Extension]) -> Recipe:
    """Returns the recipe with the given extensions applied."""
    for extension in extensions:
        recipe = recipe.extended(extension.steps, extension.learning_rate)
    return recipe


def trained(recipe: Recipe, entries: Iterable[Entry]) -> Recipe:
    """Returns the recipe with all ``Extend`` entries of the log applied."""
    return extended(recipe, (Extension.from_json(entry.body) for entry in entries if entry.kind is Kind.EXTEND))


@dataclass(frozen=True, slots=True, kw_only=True)
class SessionState:
    """The state of a session after its log entries up to index ``last``, as :func:`apply_entry` computes it."""

    last: LogIndex = LogIndex(0)
    epoch: Epoch = Epoch(0)
    owner: Author | None = None
    status: str = "new"
    """Lifecycle status: new, running, suspended, stopped, finished, failed or deleted. Stored as ``state``."""
    reason: str = ""
    instance: Instance = Instance(0)
    """Log index of the newest ``Place``, ``Rollback`` or ``Move``, which fences off messages of older placements."""
    placement: Mapping[VNodeId, Spot] = field(default_factory=dict)
    window: int = 0
    base: Base = field(default_factory=Base)
    keepers: Mapping[VNodeId, tuple[Neighbour, ...]] = field(default_factory=dict)
    """Per VNode, the PNodes that hold the peer snapshot from which the placement starts; empty if it starts from a checkpoint."""
    commits: tuple[Base, ...] = ()
    """Committed checkpoints that are neither dropped nor invalidated, by ascending step."""
    failures: tuple[tuple[int, str], ...] = ()
    """(step, VNode) of the compute failures after which the session was rolled back. A second one at the same step fails the session."""
    since: str = ""
    """Kind of the newest log entry other than ``Acquire``, which shows whether anything has happened since a placement. After wrong results
    it is :data:`CORRECTING` until the next placement."""
    extensions: tuple[Extension, ...] = ()
    validation: Mapping[str, Any] = field(default_factory=dict)
    """Data of the newest :class:`~dcnr.protocol.session.events.Evaluated`; empty = nothing was evaluated."""
    authority: tuple[Signed, ...] = ()
    """The signed header of the newest ``Acquire``, which proves the epoch to PNodes; empty outside a community."""
    standbys: Mapping[PeerId, Spot] = field(default_factory=dict)
    """Per host, the PNode that can take its place without a rollback: its twin or the second updater. Stored as ``twins``."""
    data_parallel: bool = False
    """Whether the placement is data-parallel, so that it names only the updaters. Stored as ``contributed``."""
    audits: AuditFacts = field(default_factory=AuditFacts)

    @property
    def twins(self) -> Mapping[PeerId, Spot]:
        """Per pipeline host, the PNode that computes the same stage redundantly."""
        return {} if self.data_parallel else self.standbys

    @property
    def updaters(self) -> list[PeerId]:
        """The one or two PNodes that apply data-parallel updates, the host first. A pipeline has none."""
        if not self.data_parallel:
            return []
        return [next(iter(self.placement.values())).peer, *(spot.peer for spot in self.standbys.values())]

    @property
    def two_updaters(self) -> bool:
        return len(self.updaters) == 2

    def newest(self) -> Base:
        """Returns the newest committed checkpoint, or the initial state."""
        return self.commits[-1] if self.commits else Base()

    def spots(self) -> dict[VNodeId, PeerId]:
        """The PNode of every VNode."""
        return {v: spot.peer for v, spot in self.placement.items()}

    def on_pnodes(self) -> bool:
        """Whether the placement starts from a peer snapshot that is newer than every checkpoint, and so exists only on PNodes."""
        return self.base.manifest is not None and self.base.step > self.newest().step

    def furthest(self) -> Base:
        """Returns the newest checkpoint, or the peer snapshot from which the placement starts if that is newer."""
        return max(self.newest(), self.base, key=lambda base: base.step)

    def surviving(self, instance: Instance, step: int) -> int:
        """The last step up to ``step`` that still counts from the placement ``instance``: a later one recomputes those after its base."""
        return step if instance == self.instance else min(step, self.base.step)

    def to_json(self) -> dict[str, Any]:
        """Serializes the state for ``Acquire`` and placement entries, which embed it so that readers need not replay the whole log."""
        value = {
            "state": self.status,
            "reason": self.reason,
            "instance": self.instance,
            "placement": {v: s.to_json() for v, s in self.placement.items()},
            "window": self.window,
            "base": self.base.to_json(),
            "keepers": {
                v: [[k.peer, *astuple(k.incarnation), list(k.addresses)] for k in keepers]
                for v, keepers in self.keepers.items()
            },
            "commits": [c.to_json() for c in self.commits],
            "failures": [list(f) for f in self.failures],
            "since": self.since,
            **({"validation": dict(self.validation)} if self.validation else {}),
            **({"authority": [signed_to_json(signed) for signed in self.authority]} if self.authority else {}),
            **({"twins": {host: spot.to_json() for host, spot in self.standbys.items()}} if self.standbys else {}),
            **({"contributed": True} if self.data_parallel else {}),
            **({"audits": self.audits.to_json()} if self.audits != AuditFacts() else {}),
        }
        if self.extensions:
            value["extensions"] = [extension.to_json() for extension in self.extensions]
        return value


def _from_json(value: Mapping[str, Any], before: SessionState) -> SessionState:
    value = {**value, **value.get("extended", {})}  # Stored entries may have `state` and `extensions` in there.
    return replace(
        before,
        status=str(value["state"]),
        reason=str(value["reason"]),
        instance=Instance(int(value["instance"])),
        placement={VNodeId(v): Spot.from_json(s) for v, s in value["placement"].items()},
        window=int(value["window"]),
        base=Base.from_json(value["base"]),
        keepers={VNodeId(v): tuple(map(_keeper, keepers)) for v, keepers in value.get("keepers", {}).items()},
        commits=tuple(Base.from_json(c) for c in value["commits"]),
        failures=tuple((int(s), str(v)) for s, v in value["failures"]),
        since=str(value.get("since", "")),
        extensions=tuple(map(Extension.from_json, value.get("extensions", ()))),
        validation=dict(value.get("validation", {})),
        authority=tuple(map(signed_from_json, value.get("authority", ()))),
        standbys={PeerId(host): Spot.from_json(spot) for host, spot in value.get("twins", {}).items()},
        data_parallel=bool(value.get("contributed", False)),
        audits=AuditFacts.from_json(value.get("audits", {})),
    )


def _keeper(value: Any) -> Neighbour:
    peer, boot, nonce, addresses = value
    incarnation = Incarnation(boot=int(boot), nonce=str(nonce))
    return Neighbour(peer=PeerId(peer), incarnation=incarnation, addresses=tuple(map(str, addresses)))


def signed_to_json(signed: Signed) -> list[str]:
    return [signed.body.decode(), signed.key.hex(), signed.signature.hex()]


def signed_from_json(value: Any) -> Signed:
    """Parses the result of :func:`signed_to_json`. Raises ``ValueError`` or ``TypeError`` if it is malformed."""
    body, key, signature = value
    return Signed(body=str(body).encode(), key=bytes.fromhex(key), signature=bytes.fromhex(signature))


RESUMING = frozenset({Kind.RESUME, Kind.EXTEND})
"""Kinds of entries after which a session that had ended is placed again."""
PLACING = frozenset({Kind.PLACE, Kind.ROLLBACK, Kind.MOVE})
"""Kinds of log entries that assign every VNode to a PNode."""
CORRECTING = "Correcting"
"""Value of :attr:`SessionState.since` while the hosts have wrong results, so that no new owner may adopt them."""
FOLDED = frozenset({Kind.ACQUIRE, *PLACING})
"""Kinds of log entries that embed the complete session state, so that a reader may start at the newest of them."""


def apply_entry(state: SessionState, entry: Entry) -> SessionState:
    """The state after ``entry``. Raises :class:`ProtocolError` if the entry cannot follow ``state`` (LogLinear)."""
    if entry.index != state.last + 1 and not (entry.kind in FOLDED and state.last == 0):
        raise ProtocolError(f"log entry {entry.index} cannot follow entry {state.last}")
    if entry.kind is not Kind.ACQUIRE and state.owner is not None and entry.author != state.owner:
        raise ProtocolError(
            f"log entry {entry.index} is by orchestrator {entry.author.peer}, which does not own the session"
        )
    body = entry.body
    try:
        if entry.kind in FOLDED:
            state = _from_json(body["folded"], state)
        state = replace(state, last=entry.index, epoch=entry.epoch)
        if "audits" in body:
            return replace(state, audits=AuditFacts.from_json(body["audits"]))
        if "validation" in body:
            state = replace(state, validation=dict(body["validation"]))
        dropped = entry.kind in (Kind.DROP, Kind.INVALIDATE)
        if entry.kind is not Kind.ACQUIRE and not (dropped and state.since == CORRECTING):
            state = replace(state, since=entry.kind.value)
        match entry.kind:
            case Kind.ACQUIRE:
                return replace(state, owner=entry.author, epoch=Epoch(entry.index), authority=entry.authority)
            case Kind.PLACE | Kind.ROLLBACK | Kind.MOVE:
                return replace(state, owner=state.owner or entry.author)
            case Kind.COMMIT:
                commit = Base(step=int(body["step"]), manifest=Sha256(body["manifest"]))
                return replace(state, commits=(*state.commits, commit))
            case Kind.INVALIDATE if "after" in body:
                return _corrected(state, int(body["after"]))
            case Kind.DROP | Kind.INVALIDATE:
                step = int(body["step"])
                return replace(state, commits=tuple(c for c in state.commits if c.step != step))
            case Kind.SUSPEND:
                return replace(state, status="suspended", reason=str(body.get("reason", "")))
            case Kind.RESUME:
                return replace(state, status="running", reason="", failures=())
            case Kind.EXTEND:
                extensions = (*state.extensions, Extension.from_json(body))
                return replace(state, status="running", reason="", failures=(), extensions=extensions)
            case Kind.REPLACE:
                return _replaced(state, PeerId(body["lost"]))
            case Kind.DELETE:
                return replace(state, status="deleted")
            case Kind.STOP:
                return replace(state, status="stopped", reason=str(body.get("reason", "")))
            case Kind.FINISH:
                return replace(state, status="finished")
            case Kind.FAIL:
                return replace(state, status="failed", reason=str(body["reason"]))
            case Kind.RESTORE:
                raise ProtocolError(f"log entry {entry.index}: {entry.kind.value} is not supported in this version")
    except (KeyError, ValueError, TypeError, AttributeError) as error:
        raise ProtocolError(f"malformed {entry.kind.value} at log entry {entry.index}: {error}") from error


def _corrected(state: SessionState, after: int) -> SessionState:
    """Discards the checkpoints and the placement's starting state if they are newer than step ``after``, because they may be wrong."""
    state = replace(state, commits=tuple(c for c in state.commits if c.step <= after), since=CORRECTING)
    state = replace(state, audits=state.audits.rolled_back(after))
    return state if state.base.step <= after else replace(state, base=state.newest(), keepers={})


def _replaced(state: SessionState, lost: PeerId) -> SessionState:
    """Promotes the standby (twin or second updater) of a lost host. If a standby is lost, its host continues alone."""
    by = state.standbys.get(lost)
    return replace(
        state,
        placement={v: by if by and spot.peer == lost else spot for v, spot in state.placement.items()},
        standbys={host: spot for host, spot in state.standbys.items() if lost not in (host, spot.peer)},
    )


def placed(
    state: SessionState, *, index: LogIndex, placement: Mapping[VNodeId, Spot], window: int, base: Base
) -> SessionState:
    """Returns the session state to embed in the placement entry at log ``index``: a pipeline without twins, started from a checkpoint."""
    return replace(
        state,
        instance=Instance(index),
        placement=dict(placement),
        window=window,
        base=base,
        keepers={},
        standbys={},
        data_parallel=False,
        audits=state.audits.rolled_back(base.step),
        status="running",
        reason="",
    )
