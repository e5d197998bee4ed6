"""The store keys of the people's logs and texts, and the base class of their state machines."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Any, ClassVar

PREFIX = "people/"
TEXTS = f"{PREFIX}texts/"
TOMBSTONES = f"{PREFIX}withdrawn/"

Entry = dict[str, Any]
"""A log entry: a JSON object whose field ``do`` names the change."""


def text_key(submission: str) -> str:
    return f"{TEXTS}{submission}.json"


def tombstone_key(submission: str) -> str:
    return f"{TOMBSTONES}{submission}"


class LogState(ABC):
    """The state that results from replaying the log under ``people/<folder>/``."""

    folder: ClassVar[str]

    def __init__(self) -> None:
        self.position = 0
        """Number of the newest entry that was applied."""

    @classmethod
    def key(cls, number: int) -> str:
        return f"{PREFIX}{cls.folder}/{number:020d}"

    def take(self, data: bytes) -> None:
        """Applies the next log entry. One that is damaged, or that a later version wrote, is skipped."""
        self.position += 1
        with suppress(ValueError, TypeError, LookupError, AttributeError, RecursionError):
            self._apply(json.loads(data))

    @abstractmethod
    def _apply(self, entry: Entry) -> None: ...
