"""Compares the node types that a model needs with those that a PNode has. Both are sets of *capabilities*.

``linear 1`` is a type with its revision, ``prelu 1 of dcnr-prelu 1.0`` a type of a package. A config key or choice that DCNR's first
release lacks is a capability too, which only models that use it need: ``linear.rank``, or ``*.optimizer=lion`` for a key of all nodes.

A record without a list of capabilities has only one digest of the whole catalogue. It stands for the types in
:mod:`.released` and the packages installed with them. That form is part of the ids under which releases are served.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from itertools import combinations
from typing import Any, Final

from dcnr.ids import sha256_of
from dcnr.model.catalogue.lora import ADAPTER
from dcnr.model.declarations import BASE_KERNELS, WITH_BACKWARD
from dcnr.model.graph import ConfigValue, json_bytes
from dcnr.model.kv_cache_support import further_families
from dcnr.model.model import Model
from dcnr.model.node_type import Key, NodeType, Settings
from dcnr.model.released import RELEASED, RELEASED_TYPES
from dcnr.model.types import CATALOGUE, COMMON_KEYS

_PACKAGES_MOST: Final = 8
"""Most installed node type packages for which every subset is hashed to find those behind a catalogue digest: 256 digests take 0.05 s."""
_TIED_NORM: Final = "rmsnorm.shared_weight_alias"
"""The capability to tie the gains of ``rmsnorm`` nodes. Stored records name it beside the key of all types."""


# --- capabilities ------------------------------------------------------------------------------------------


def _type_capability(name: str, revision: int, package: str = "") -> str:
    return f"{name} {revision}" + (f" of {package}" if package else "")


def _key_capability(kind: str, name: str, choice: ConfigValue = None) -> str:
    return f"{kind}.{name}" + ("" if choice is None else f"={choice}")


def _key_capabilities(kind: str, keys: Iterable[tuple[str, Iterable[str]]]) -> Iterator[str]:
    """Yields the strings by which PNodes announce support for config keys: ``type.key=choice`` per choice, or else ``type.key``."""
    for name, choices in keys:
        yield from [_key_capability(kind, name, choice) for choice in choices] or [_key_capability(kind, name)]


_RELEASED_KEYS: Final = frozenset(
    item
    for kind, entry in RELEASED.items()
    for item in _key_capabilities(kind, ((key["name"], key["choices"]) for key in entry["keys"]))
)
"""Config keys and choices (``type.key=choice``) of DCNR's first release. Every PNode supports them, so none announces them."""
_RELEASED_REVISIONS: Final = frozenset(_type_capability(name, RELEASED[name]["revision"]) for name in RELEASED_TYPES)


def _capabilities(kind: NodeType) -> set[str]:
    """Returns the strings by which a PNode announces a node type and its config keys. A package's version stands for its types' keys."""
    own_keys = () if kind.package else ((key.name, key.choices) for key in kind.keys)
    return {*_arithmetic(kind), *_key_capabilities(kind.name, own_keys)}


def _arithmetic(kind: NodeType, config: Settings | None = None) -> set[str]:
    """Returns the capabilities that identify the bits of a node type, or of a node with ``config``: the revision and the portable probe."""
    probe = []
    if kind.probe is not None and (config is None or kind.probe.covers(config)):
        probe.append(f"{kind.name} probe {kind.probe.first_digest or kind.probe.digest}")
    return {_type_capability(kind.name, kind.revision, kind.package), *probe}


def _training_capability(family: str) -> str:
    return f"backward kernels of {family}"


def offered() -> tuple[str, ...]:
    """Returns the node types, with revisions, and the config keys that this process supports, as the strings that a PNode announces."""
    common = _key_capabilities("*", ((key.name, key.choices) for key in COMMON_KEYS))
    own = (item for kind in (*CATALOGUE.values(), ADAPTER) for item in _capabilities(kind))
    trained = map(_training_capability, WITH_BACKWARD - {BASE_KERNELS})
    return tuple(sorted({*common, *own, *trained, _TIED_NORM} - _RELEASED_KEYS))


def needed(models: Iterable[Model]) -> frozenset[str]:
    """Returns the node types, with this process's revisions, and the config keys that a PNode must support to run these models."""
    needs: set[str] = set()
    for model in models:
        definition = model.definition
        if model.int8_base:
            needs.update(map(_training_capability, further_families(model.vnodes.values())))
        needs.add(_key_capability("*", "precision", definition.precision))
        needs.add(_key_capability("*", "param_precision", definition.param_precision or definition.precision))
        for node in definition.nodes:
            kind = CATALOGUE[node.type]
            needs |= _arithmetic(kind, node.config)
            if node.type == "rmsnorm" and "shared_weight_alias" in node.config:
                needs.add(_TIED_NORM)
            common = {key.name: key for key in COMMON_KEYS}
            own = {} if kind.package else {key.name: key for key in kind.keys}
            for name, value in node.config.items():
                for whose, keys in ((kind.name, own), ("*", common)):
                    if name in keys:
                        needs.add(_key_capability(whose, name, value if keys[name].choices else None))
    return frozenset(needs - _RELEASED_KEYS)


# --- the first release -------------------------------------------------------------------------------------


def catalogue_digest(packages: Iterable[str] | None = None) -> str:
    """Returns the hash of the released node types, with those of ``packages`` (default: all).

    It changes as soon as one of the released types has another revision here.
    """
    current = {name: CATALOGUE[name].revision for name in RELEASED_TYPES}
    return _digest(_packages() if packages is None else packages, current)


def _packages() -> tuple[str, ...]:
    return tuple(sorted({kind.package for kind in CATALOGUE.values() if kind.package}))


def _digest(packages: Iterable[str], revisions: Mapping[str, int]) -> str:
    chosen = frozenset(packages)
    own = [
        {
            "name": kind.name,
            "aliases": list(kind.aliases),
            "inputs": kind.inputs,
            "orthogonalised": kind.orthogonalised,
            "keys": [_key_description(key) for key in kind.keys],
            "revision": kind.revision,
            "package": kind.package,
        }
        for kind in CATALOGUE.values()
        if kind.package in chosen
    ]
    released = [{**RELEASED[name], "revision": revisions[name]} for name in RELEASED_TYPES]
    types = sorted([*released, *own], key=lambda kind: str(kind["name"]))
    return sha256_of(json_bytes({"common": RELEASED["*"]["keys"], "types": types}))


def _key_description(key: Key) -> dict[str, Any]:
    return {
        "name": key.name,
        "kind": key.kind,
        "default": key.default,
        "required": key.required,
        "derived": key.derive is not None,
        "choices": list(key.choices),
    }


@lru_cache(maxsize=1000)
def _covered(catalogue: str, installed: tuple[str, ...]) -> frozenset[str]:
    """Returns the ``installed`` node type packages that went into the hash ``catalogue``; empty if others or other versions did too."""
    revisions = {name: RELEASED[name]["revision"] for name in RELEASED_TYPES}
    sizes = range(len(installed) + 1) if len(installed) <= _PACKAGES_MOST else (0, 1, len(installed))
    for chosen in (chosen for size in sizes for chosen in combinations(installed, size)):
        if _digest(chosen, revisions) == catalogue:
            return frozenset(chosen)
    return frozenset()


def recorded(models: Iterable[Model]) -> tuple[str, tuple[str, ...]]:
    """Returns a new session's node type requirements for its record: a hash, and a list only if DCNR's first release cannot run the models.

    The hash covers the packages that the models use, or all if they use none.
    """
    needs = needed(models)
    packages = {package for package in _packages() if any(item.endswith(f" of {package}") for item in needs)}
    own = {item for item in needs if any(item.endswith(f" of {package}") for package in packages)}
    return catalogue_digest(packages or None), tuple(sorted(needs)) if needs - own - _RELEASED_REVISIONS else ()


def required(models: Iterable[Model], catalogue: str, node_types: Iterable[str]) -> frozenset[str]:
    """Returns the node types and config keys that a PNode must support for a session whose record has ``catalogue`` and ``node_types``.

    If the hash ``catalogue`` does not identify the packages of a model's custom types, the hash itself is required.
    """
    if listed := frozenset(node_types):
        return listed
    covered = _covered(catalogue, _packages())
    needs: set[str] = set()
    for type_name in {node.type for model in models for node in model.definition.nodes}:
        package = CATALOGUE[type_name].package
        if type_name in RELEASED_TYPES:
            needs.add(_type_capability(type_name, RELEASED[type_name]["revision"]))
        elif package in covered:
            needs.add(_type_capability(type_name, CATALOGUE[type_name].revision, package))
        else:
            needs.add(catalogue)
    return frozenset(needs)


def announced(catalogue: str, node_types: Iterable[str]) -> frozenset[str]:
    """Returns what a PNode has of all that :func:`required` can ask for: its hash and its list; empty = it sent neither."""
    return frozenset((catalogue, *node_types) if catalogue else node_types)
