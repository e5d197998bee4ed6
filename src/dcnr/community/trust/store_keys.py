"""The keys under which a store has a community's charters, and its decisions about exclusions."""

from __future__ import annotations

CHARTERS = "charter/"
_EXCLUDED = "community/excluded/"
VERSION_FENCE = b'{"payload":"","payloadType":"audited training needs DCNR 0.6: upgrade","signatures":[]}'
"""An entry that is no charter. Version 0.6 has written it into the logs of some communities, and readers skip it."""


def charter_key(number: int) -> str:
    return f"{CHARTERS}{number:020d}"


def decision_key(number: int) -> str:
    return f"{_EXCLUDED}{number:020d}"
