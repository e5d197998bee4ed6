"""Loads the state machines and the client library for a run. Patches plant bugs, in copies of the modules that only this run sees."""

from __future__ import annotations

import importlib
import importlib.util
import sys
from dataclasses import dataclass
from functools import lru_cache
from types import SimpleNamespace
from typing import Any

_KEPT = frozenset(
    {
        "dcnr.pnode.tasks",
        "dcnr.pnode.data_parallel.tasks",
        "dcnr.orchestrator.placement.problem",
        "dcnr.runtime.store.replication.markers",
    }
)
"""Modules whose classes the simulator itself uses. They cannot be patched."""
_MIRROR = "dcnr.runtime.store.replication", "dcnr.runtime.store.mirror"
_PACKAGES = ("dcnr.pnode",), ("dcnr.orchestrator",), ("dcnr.client",), _MIRROR, ("dcnr.runtime.store.standby",)
"""The packages of each role, which are loaded again together."""
_ROLES = tuple(package for packages in _PACKAGES for package in packages)
_STANDBY_MODULES = ("calls", "changes", "follower", "hand_over", "queue", "reports", "store_calls", "takeover")


@dataclass(frozen=True, slots=True, kw_only=True)
class Patch:
    """A planted bug: the source text ``old``, which occurs once in ``module``, is replaced by ``new``."""

    module: str
    old: str
    new: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Machines:
    pnode: Any
    orchestrator: Any
    standby_role: Any
    solve: Any
    client: Any
    starting: Any
    standby: SimpleNamespace
    """The modules of :mod:`dcnr.runtime.store.standby` from which a process is wired, by name."""


@lru_cache(maxsize=4)
def load(patches: tuple[Patch, ...]) -> Machines:
    """Load the state machines with ``patches`` applied. Their modules import nothing lazily, so nobody else sees the patched copies."""
    if not patches:
        return _loaded()
    # Roles never import each other, so the others stay as they are.
    patched = (packages for packages in _PACKAGES if any(patch.module.startswith(packages) for patch in patches))
    roles = tuple(package for packages in patched for package in packages)
    saved = {n: x for n, x in sys.modules.items() if n.startswith(roles) and n not in (*_KEPT, *_ROLES)}
    for name in saved:
        del sys.modules[name]
    try:
        for patch in patches:
            _load_patched(patch)
        return _loaded()
    finally:
        for name in [n for n in sys.modules if n.startswith(roles) and n not in (*_KEPT, *_ROLES)]:
            del sys.modules[name]
        sys.modules.update(saved)
        for name, module in saved.items():
            package, _, attribute = name.rpartition(".")
            setattr(sys.modules[package], attribute, module)


def _load_patched(patch: Patch) -> None:
    module = sys.modules.get(patch.module)
    spec = importlib.util.find_spec(patch.module)
    assert spec is not None
    assert spec.origin is not None
    source = getattr(module, "patched_source", None)
    if source is None:
        with open(spec.origin, encoding="utf-8") as file:
            source = file.read()
    if source.count(patch.old) != 1:
        raise ValueError(f"{patch.old!r} occurs {source.count(patch.old)} times in {patch.module}, not once")
    source = source.replace(patch.old, patch.new)
    module = importlib.util.module_from_spec(spec)
    sys.modules[patch.module] = module
    module.__dict__["patched_source"] = source
    exec(compile(source, spec.origin, "exec"), module.__dict__)
    package, _, attribute = patch.module.rpartition(".")
    setattr(sys.modules[package], attribute, module)


def _loaded() -> Machines:
    return Machines(
        pnode=importlib.import_module("dcnr.pnode.pnode").PNodeMachine,
        orchestrator=importlib.import_module("dcnr.orchestrator.orchestrator").OrchestratorMachine,
        standby_role=importlib.import_module("dcnr.orchestrator.standby.role").StandbyRole,
        solve=importlib.import_module("dcnr.orchestrator.placement.search").solve,
        client=importlib.import_module("dcnr.client.requests").Requests,
        starting=importlib.import_module("dcnr.runtime.store.mirror.starting"),
        standby=SimpleNamespace(
            **{name: importlib.import_module(f"dcnr.runtime.store.standby.{name}") for name in _STANDBY_MODULES}
        ),
    )
