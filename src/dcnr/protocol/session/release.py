"""Releases: models with their weights, which need no training session.

A release is one immutable object that names everything else by its hash. All orchestrators of a store agree on the releases that
there are, because they read the same numbered entries (:class:`Releases`).

::

    releases/descriptions/<id>.json          a release; its id is the sha256 of these bytes
    releases/weights/<sha256>.safetensors    the weights of a VNode, shared by all releases and sessions that have them
    releases/training/<id>.json              the machines, audits and validation losses of the session behind a release
    releases/log/<20 digits>                 what was added, promoted, rolled back and deleted
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from dcnr.base.json_documents import field_values, parsing
from dcnr.errors import UsageError
from dcnr.ids import DatasetId, Instance, NetworkId, SessionId, Sha256, VNodeId, is_sha256, sha256_of
from dcnr.model.graph import Definition, json_bytes
from dcnr.model.lora import SUFFIX, LoRA, is_lora, lora_in
from dcnr.model.node_type import integer
from dcnr.model.recipe.columns import Pairs
from dcnr.model.recipe.dataset import TokenizerRef
from dcnr.model.recipe.release_metadata import (
    ADAPTER,
    BASE_ID,
    UNMERGED,
    derived_origin,
)
from dcnr.protocol.messages.releases import UncheckedSteps
from dcnr.protocol.session.checkpoint import CheckpointManifest, StoredState
from dcnr.protocol.session.record import InitialCheckpoint, Record, check_name

FORMAT = 2
"""The newest format of releases that this version reads; see :attr:`Release.format`."""
CURRENT = "current"
"""A name for the release that was promoted last."""
VALIDATION = "validation"
"""Key in :attr:`Release.origin` of the validation loss that two operators have computed."""
_SOURCE = "release-"


UPLOAD = "releases/write"
"""The scope of a token with which weights are uploaded."""
WEIGHTS = "releases/weights/"
DESCRIPTIONS = "releases/descriptions/"
TRAINING_RECORDS = "releases/training/"


def weights_key(sha256: Sha256) -> str:
    return f"{WEIGHTS}{sha256}.safetensors"


def shared_key(key: str) -> str:
    """Returns the key under which a release would hold this object of a session that began with it; '' for keys of other kinds."""
    match key.split("/"):
        case ["sessions", _, "objects", name]:
            return f"{WEIGHTS}{name}"
        case _:
            return ""


def description_key(release: str) -> str:
    return f"{DESCRIPTIONS}{release}.json"


def training_key(release: str) -> str:
    return f"{TRAINING_RECORDS}{release}.json"


def entry_key(number: int) -> str:
    return f"releases/log/{number:020d}"


@dataclass(frozen=True, slots=True, kw_only=True)
class WeightsObject:
    """Reference to the stored weights of one VNode of a release. Their dtype may be smaller than the model's, if that is lossless."""

    sha256: Sha256
    size_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Release:
    """A named, immutable model with its weights, tokenizer and generation defaults, independent of any session."""

    name: str
    network: NetworkId
    network_name: str
    weights: Mapping[VNodeId, WeightsObject]
    """The weights of every VNode with parameters, in the model as it is trained (after ``rewrites``)."""
    rewrites: tuple[str, ...] = ()
    tokenizer: TokenizerRef | None = None
    dataset: DatasetId = DatasetId("")
    """The dataset on which the release was trained in this network, which has its class labels."""
    columns: Pairs = ()
    """The columns of ``dataset`` that the model's inputs and targets read."""
    chat_template: str = ""
    generation: Mapping[str, Any] = field(default_factory=dict)
    """Defaults for generated text, with the names of Hugging Face's ``generation_config.json``, and :data:`TOKENIZER_CONFIG`."""
    licence: str = ""
    """License identifier, as in ``apache-2.0``; '' = not known."""
    origin: Mapping[str, str | int] = field(default_factory=dict)
    """Provenance of the weights: ``hub`` (a name) and ``revision``, ``folder``, or ``session`` and ``step``. ``base`` is the release with
    which that session began, and ``validation`` the loss that two operators have computed, in thousandths. :func:`derived_origin` and
    :func:`trained_origin` have other keys. A release from a GGUF file has ``gguf`` (its default name), ``digest`` and ``quantization``, and
    ``file``, ``ollama``, ``base_model`` and ``given_template`` where they apply."""

    def __repr__(self) -> str:
        return f"<release {self.name!r} of model {self.network_name!r}, {self.own_bytes / (1 << 20):,.1f} MiB>"

    def to_bytes(self) -> bytes:
        weights = {vnode: [one.sha256, one.size_bytes] for vnode, one in self.weights.items()}
        tokenizer = None if self.tokenizer is None else asdict(self.tokenizer)
        mappings = {"weights": weights, "generation": dict(self.generation), "origin": dict(self.origin)}
        return json_bytes(field_values(self) | mappings | {"format": self.format, "tokenizer": tokenizer})

    @property
    def format(self) -> int:
        """The format of the stored description: 2 for an adapter, otherwise 1."""
        return 2 if any(map(is_lora, self.rewrites)) else 1

    @property
    def id(self) -> str:
        return sha256_of(self.to_bytes())

    @property
    def size_bytes(self) -> int:
        return sum({one.sha256: one.size_bytes for one in self.weights.values()}.values())

    @property
    def lora(self) -> LoRA | None:
        """The settings of the release's LoRA adapter; ``None`` = it is a complete model, or only a later version knows them."""
        with suppress(UsageError):
            return lora_in(self.rewrites)
        return None

    @property
    def base_id(self) -> str:
        """The id of the release to which the adapter applies, and whose objects :attr:`weights` also names; '' = it is a complete model."""
        return str(self.origin.get(BASE_ID, ""))

    @property
    def adapters(self) -> dict[VNodeId, WeightsObject]:
        """The weights of the adapter VNodes; empty for a complete model."""
        return {vnode: one for vnode, one in self.weights.items() if self.base_id and vnode.endswith(SUFFIX)}

    @property
    def own_bytes(self) -> int:
        """Size of the weights without those of the base, for an adapter; otherwise :attr:`size_bytes`."""
        return replace(self, weights=self.adapters).size_bytes if self.base_id else self.size_bytes

    @property
    def reads(self) -> str:
        """The sha256 of the release's tokenizer; '' = the model reads no text, or its tokenizer is unknown."""
        return "" if self.tokenizer is None else self.tokenizer.sha256

    @property
    def manifest(self) -> CheckpointManifest:
        """The release's weights as a checkpoint manifest of step 0, from which a session can start."""
        states = {
            vnode: StoredState(sha256=one.sha256, size_bytes=one.size_bytes, version=0, instance=Instance(0))
            for vnode, one in self.weights.items()
        }
        return CheckpointManifest(step=0, states=states, losses=(), previous=None)

    @property
    def source(self) -> InitialCheckpoint:
        """The ``init`` in the record of a session that begins with this release's weights."""
        return InitialCheckpoint(session=SessionId(f"{_SOURCE}{self.id}"), step=0, manifest=self.manifest.sha256)

    @staticmethod
    def from_bytes(data: bytes) -> Release:
        """Parses a release. Raises :class:`ProtocolError` unless :meth:`to_bytes` would write exactly these bytes."""
        with parsing("release"):
            value = json.loads(data)
            if value.pop("format") not in range(1, FORMAT + 1):
                raise ValueError(f"this version reads formats up to {FORMAT}")
            value["weights"] = {
                VNodeId(vnode): WeightsObject(sha256=Sha256(sha256), size_bytes=int(size))
                for vnode, (sha256, size) in value["weights"].items()
            }
            value["tokenizer"] = None if value["tokenizer"] is None else TokenizerRef(**value["tokenizer"])
            value["rewrites"] = tuple(value["rewrites"])
            value["columns"] = tuple((name, column) for name, column in value["columns"])
            release = Release(**value)
            if wrong := _wrong(release):
                raise ValueError(f"{wrong} is not what it should be")
            if release.to_bytes() != data:
                raise ValueError("not in canonical form")
        return release


def _wrong(release: Release) -> str:
    """Returns the name of the first field with an invalid value, or ''."""
    texts = ("name", "network", "network_name", "dataset", "chat_template", "licence")
    tokenizer, weights = release.tokenizer, release.weights.values()
    possible = {
        **{name: isinstance(getattr(release, name), str) for name in texts},
        "weights": all(is_sha256(one.sha256) and one.size_bytes >= 0 for one in weights),
        "tokenizer": tokenizer is None or (is_sha256(tokenizer.sha256) and type(tokenizer.vocab) is int),
        "rewrites": all(isinstance(name, str) for name in release.rewrites),
        "columns": all(isinstance(part, str) for pair in release.columns for part in pair),
        "generation": isinstance(release.generation, dict),
        "origin": isinstance(release.origin, dict)
        and all(isinstance(value, str | int) for value in release.origin.values()),
    }
    return next((name for name, fine in possible.items() if not fine), "")


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseInfo:
    """A release with its status in a network: whether it is promoted, and which sessions began with it."""

    release: Release
    id: str
    added_unix_s: float
    promoted: bool
    """Whether this is the current release of its model."""
    current: bool
    """Whether this is the most recently promoted release of all models."""
    used_by: tuple[str, ...]
    """Ids of the sessions that began with this release's weights."""
    model_name: str = ""
    """The name under which its model was imported; '' = it was not imported."""
    unchecked: tuple[UncheckedSteps, ...] = ()
    """The steps in its weights for which no trusted PNode vouches, until ``dcnr session verify`` has reproduced them."""

    @property
    def shown_model(self) -> str:
        """The display name of the release's model."""
        return self.model_name or self.release.network_name

    def __repr__(self) -> str:
        standing = ", current" if self.current else ", current of its model" if self.promoted else ""
        return f"{repr(replace(self.release, network_name=self.shown_model))[:-1]}{standing}>"


def tokenizer_of(definition: Definition, sha256: str) -> TokenizerRef:
    """Returns a reference to a tokenizer of which only the hash is known, with the model's vocabulary size as the bound of its tokens."""
    sizes = [integer(node.config, "vocab_size") for node in definition.nodes if node.type == "embedder"]
    return TokenizerRef(kind="file", sha256=Sha256(sha256), vocab=max(sizes, default=0))


def trained_origin(session: str, record: Record, step: int, parent: Release | None, data: str) -> dict[str, str | int]:
    """Returns the :attr:`Release.origin` of a checkpoint, with all that a model card needs after the session and its dataset are deleted.
    ``parent``: the release with which the session began. ``data``: the name of the dataset, '' = not known."""
    return {
        "session": session,
        "step": step,
        **({} if parent is None else derived_origin(parent, adapter=record.recipe.lora is not None)),
        **({ADAPTER: UNMERGED} if record.recipe.int8_base else {}),
        "data": data or record.dataset[:12],
        "examples": record.rows_train,
        "recipe": json_bytes(record.recipe.to_json()).decode(),
    }


def release_in(source: InitialCheckpoint | None) -> str:
    """The id of the release with whose weights a session began; '' = it began otherwise."""
    session = "" if source is None else source.session
    return session.removeprefix(_SOURCE) if session.startswith(_SOURCE) else ""


def shown_source(source: InitialCheckpoint, release_name: str) -> str:
    """Describes the source of a session's initial weights for users. ``release_name`` is '' if it is not known."""
    if id := release_in(source):
        return f"release {release_name or id[:12]}"
    return f"session {source.session[:12]} at step {source.step}"


def check_release_name(name: str) -> None:
    """Raises :class:`UsageError` if a release cannot have this name, which may have the form OWNER/NAME."""
    if not name:
        raise UsageError("name: a release needs one", argument="name", reason_code="name_refused")
    if name == CURRENT:
        raise UsageError(
            f"name: {CURRENT!r} always means the release that was promoted last",
            argument="name",
            reason_code="name_refused",
        )
    check_name(name)


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedCheckpoint:
    """A checkpoint whose weights have become a release, or the start of another session."""

    session: str
    step: int
    manifest: str
    index: int
    """The length of the session's log when the weights were copied."""
    parent: str
    """The release id or the manifest of the weights with which the session began; '' = none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Switch:
    """Somebody's decision to promote a release, or to roll it back."""

    action: str
    """``promote`` or ``rollback``."""
    release: str
    organizer: str
    """Id of the organizer who has decided; '' = a producer has."""
    unix_s: float


class Releases:
    """The releases of a store, as they result from replaying its release log.

    An entry is a JSON object with ``do``: ``add`` or ``delete`` (with ``release``, an id), ``promote`` (with ``release`` and ``model``, a
    name) or ``rollback`` (with ``model``, and the ``release`` that stops being its current one; with ``current``, that
    release of another model becomes the network's current one at the same time). The ``add`` of an adapter also has ``base``.
    One with ``pin`` adds no release.

    ``audited`` has the ``checkpoint`` from which some ``weights`` were copied, and the ``unchecked`` steps of its session.
    ``verified`` clears the steps ``first`` to ``last`` of the checkpoints with these ``manifests``. A ``promote`` may have the
    ``unchecked`` steps that it accepts. The entry that completes a :class:`Switch` has ``unix_s`` and ``by_organizer``.
    """

    def __init__(self) -> None:
        self.known: dict[str, float] = {}
        """Ids of the existing releases, the oldest first, with the Unix time in seconds at which each was added."""
        self.promoted: dict[str, list[str]] = {}
        """The promoted releases of each model, the current one last. The model that was promoted last, or rolled back, is the last."""
        self.deleted: set[str] = set()
        self.once_current: set[str] = set()
        """Ids of the releases that have been promoted at any time."""
        self.rolled_back: set[str] = set()
        """Ids of the releases that were rolled back, and have not been promoted since."""
        self.switches: list[Switch] = []
        """The promotions and rollbacks whose time is known, the oldest first."""
        self.unchecked: dict[str, list[UncheckedSteps]] = {}
        """The unchecked steps by release id, and by the manifest of each checkpoint with which another session has begun."""
        self.copied: dict[str, CopiedCheckpoint] = {}
        """The source of the weights, by the same keys."""
        self.verified: dict[str, list[tuple[int, int]]] = {}
        """The steps that ``dcnr session verify`` has reproduced, by the manifest of a checkpoint that has them."""
        self.accepted: dict[str, list[UncheckedSteps]] = {}
        """The unchecked steps with which each release was promoted."""
        self._bases: dict[str, str] = {}
        """The id of each adapter's base. It is in the log, so that a deletion is decided from the same state to which it is appended."""

    def adapters_of(self, id: str) -> list[str]:
        """Ids of the existing adapter releases whose base is the release ``id``."""
        return [adapter for adapter, base in self._bases.items() if base == id and adapter in self.known]

    @property
    def current(self) -> str:
        """The id of the release that was promoted last; '' = none was."""
        return next((releases[-1] for releases in reversed(self.promoted.values())), "")

    def model_with(self, release: str) -> str:
        """The name of the model whose current release has this id; '' = there is none."""
        return next((model for model, releases in self.promoted.items() if releases[-1] == release), "")

    def take(self, data: bytes) -> None:
        """Applies the next log entry. One that no longer applies is ignored, because two orchestrators may have written concurrently."""
        try:
            value = json.loads(data)
            do, release, model = value["do"], value.get("release", ""), value.get("model", "")
            match do:
                case "add" if value.get("pin"):
                    pass  # Stored logs have such entries, which name no release.
                case "add":
                    self.known.setdefault(release, float(value["unix_s"]))
                    self.deleted.discard(release)
                    if base := value.get("base"):
                        self._bases[release] = str(base)
                case "delete" if all(release != releases[-1] for releases in self.promoted.values()):
                    self.known.pop(release, None)
                    self.deleted.add(release)
                    for releases in self.promoted.values():
                        releases[:] = [one for one in releases if one != release]
                case "audited":
                    self.unchecked[value["weights"]] = [UncheckedSteps(**steps) for steps in value["unchecked"]]
                    self.copied[value["weights"]] = CopiedCheckpoint(**value["checkpoint"])
                case "verified":
                    for manifest in value["manifests"]:
                        self.verified.setdefault(manifest, []).append((value["first"], value["last"]))
                case "promote" if release in self.known:
                    earlier = [one for one in self.promoted.pop(model, []) if one != release]
                    self.promoted[model] = [*earlier, release]
                    self.once_current.add(release)
                    self.rolled_back.discard(release)
                    if "unchecked" in value:
                        self.accepted[release] = [UncheckedSteps(**steps) for steps in value["unchecked"]]
                    self._note_switch(value)
                case "rollback" if self.promoted.get(model, [""])[-1] == release:
                    if rest := self.promoted.pop(model)[:-1]:
                        self.promoted[model] = rest
                    if other := self.model_with(value.get("current", "")):
                        self.promoted[other] = self.promoted.pop(other)
                    self.rolled_back.add(release)
                    self._note_switch(value)
        except (ValueError, TypeError, KeyError, AttributeError):
            return  # A later version wrote it.

    def _note_switch(self, entry: Mapping[str, Any]) -> None:
        if "unix_s" in entry:
            organizer, unix_s = entry["by_organizer"], float(entry["unix_s"])
            self.switches.append(
                Switch(action=entry["do"], release=entry["release"], organizer=organizer, unix_s=unix_s)
            )
