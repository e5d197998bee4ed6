"""Names of objects, which are the same for all stores, and the messages for a full and an unsuitable store."""

from __future__ import annotations

import re

from dcnr.errors import StoreError, StoreFull, StoreUnavailable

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


def without_conditional_writes(where: str, finding: str) -> StoreUnavailable:
    """Returns the error for a store that cannot create an object exclusively. ``finding``: what it does instead."""
    return StoreUnavailable(
        f"store {where} has no conditional writes (it {finding}), so two orchestrators could overwrite each other's log: "
        "choose a folder, or a provider that has them, such as Amazon S3, Cloudflare R2 or Ceph"
    )
