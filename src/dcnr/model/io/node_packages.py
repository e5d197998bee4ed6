"""Loads custom node types from installed packages: entry points in ``dcnr.nodes``, each a ``NodeType`` or a sequence of them.

Code is never sent to other machines: a model with such a type only runs where the same package is installed.
"""

from __future__ import annotations

import functools
from collections.abc import Iterable
from dataclasses import replace
from importlib.metadata import EntryPoint, entry_points

from dcnr.base.installation import explaining_torch
from dcnr.errors import UsageError
from dcnr.model.node_type import NodeType
from dcnr.model.types import register

GROUP = "dcnr.nodes"


@functools.cache
def install() -> None:
    """Register all installed node types, once per process and before any model is read. Raises :class:`UsageError` for a bad package."""
    register_from(entry_points(group=GROUP))


def register_from(points: Iterable[EntryPoint]) -> None:
    """Register the node types of these entry points. Raises :class:`UsageError` with the name of a bad package."""
    for point in sorted(points, key=lambda point: point.name):
        package = "a package" if point.dist is None else f"{point.dist.name} {point.dist.version}"
        where = f"entry point {point.name!r} of {package} in group {GROUP}"
        try:
            with explaining_torch(where):
                loaded = point.load()
        except (ImportError, AttributeError) as error:
            raise UsageError(f"{where}: {error}; repair or remove the package") from error
        kinds = loaded if isinstance(loaded, list | tuple) else (loaded,)
        for kind in kinds:
            if not isinstance(kind, NodeType):
                raise UsageError(f"{where}: found {kind!r}, expected a dcnr.model.node_type.NodeType")
        try:
            register(replace(kind, package=package) for kind in kinds)
        except ValueError as error:
            raise UsageError(f"{where}: {error}") from error
