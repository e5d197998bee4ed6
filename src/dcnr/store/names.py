"""Names of objects, which are the same for all stores, and the message for a full store."""

from __future__ import annotations

import re

from dcnr.errors import StoreError, StoreFull

_SEGMENT = re.compile(r"[A-Za-z0-9_-][A-Za-z0-9._-]{0,199}")
_KEY_CHARACTERS = 800
"""S3 allows 1,024 bytes, including the store's prefix."""


def checked(key: str) -> str:
    """Returns a valid ``key``. Raises :class:`StoreError` for a name that could leave its folder or be ambiguous."""
    if len(key) > _KEY_CHARACTERS or not all(_SEGMENT.fullmatch(segment) for segment in key.split("/")):
        raise StoreError(
            f"{key!r} is not a valid name of an object: expected segments of letters, digits, '.', '_' and '-' between single "
            f"slashes, none starting with '.', and at most {_KEY_CHARACTERS} characters"
        )
    return key


def full(where: str, reason: str) -> StoreFull:
    """The error for a full store; ``where`` identifies the store."""
    return StoreFull(
        f"store {where} is full: {reason}. Free space there: `dcnr store clean`, `dcnr data delete` and `dcnr session gc` "
        "delete unused data"
    )
