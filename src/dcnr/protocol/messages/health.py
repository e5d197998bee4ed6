"""The disk space that machines report, and the requests that free space in the store. Every request is idempotent."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class DiskSpace(Message):
    """The file system of a store, a mirror or a PNode's home."""

    free_bytes: int
    size_bytes: int
    used_bytes: int = 0
    """The size of a PNode's home, with its caches."""
    limit_bytes: int = 0
    """The disk limit of a PNode's home; 0 = it is no PNode's."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PlanCleanup(Message):
    """Asks what no release or rollback needs. Answered by a :class:`~.people.Document` with the ``items``, each with an ``id``."""

    unreleased: bool = False
    """Whether to include the results of sessions that never became a release, and the datasets of no release."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CleanUp(Message):
    """Deletes those items of a plan that are still unneeded. Answered by a :class:`~.people.Document` with what was ``deleted``."""

    items: tuple[str, ...]


CleanupRequest = PlanCleanup | CleanUp
