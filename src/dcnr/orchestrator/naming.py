"""Names for people: resolves id prefixes, and derives the display names of imported models."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from dcnr.errors import UnknownName
from dcnr.protocol.session.release import Release

PREFIX_LEAST = 4
"""Minimum length of an id prefix. Shorter ones are refused as probable typing errors."""


def find_id(name: str, known: Iterable[str], what: str, see: str) -> str:
    """The only id in ``known`` that equals ``name`` or begins with it. Raises :class:`UnknownName`; its message uses
    ``what``, the kind of thing, and ``see``, the command that lists them."""
    ids = list(known)
    if name in ids:
        return name
    if len(name) < PREFIX_LEAST:
        raise UnknownName(f"unknown {what} {name!r}: give at least {PREFIX_LEAST} characters of its id; see `{see}`")
    matches = [each for each in ids if each.startswith(name)]
    if len(matches) != 1:
        raise UnknownName(f"{'ambiguous' if matches else 'unknown'} {what} {name!r}: see `{see}`")
    return matches[0]


def imported_model_names(releases: Mapping[str, Release]) -> dict[str, str]:
    """Maps the name of each release to the name under which its model was imported, if it was. ``releases``: by id, oldest first."""
    imported: dict[str, Release] = {}
    for release in releases.values():  # A base is older than what was trained from it.
        origin = release.origin
        if release.base_id:  # An adapter may outlive the release from which it was trained, but not its base.
            base = releases.get(release.base_id)
            first = None if base is None else imported.get(base.name)
        else:
            first = release if origin.keys() & {"hub", "folder", "gguf"} else imported.get(str(origin.get("base")))
        # A model file with a name of its own may have been trained with `--init-from`.
        if first is not None and first.network_name == release.network_name:
            imported[release.name] = first
    return {name: first.name for name, first in imported.items()}
