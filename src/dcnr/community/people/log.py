"""The store keys of the people's logs and texts, and the base class of their state machines."""

from __future__ import annotations

import json
import math
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, ClassVar

from dcnr.ids import is_sha256

PREFIX = "people/"
TEXTS = f"{PREFIX}texts/"
DOCUMENTS = f"{PREFIX}documents/"
"""Key prefix of the texts of documents."""
UNCONFIRMED_TEXTS = f"{PREFIX}unconfirmed/"
"""Key prefix of the texts that unconfirmed people have submitted."""
TEXT_PREFIXES = TEXTS, DOCUMENTS, UNCONFIRMED_TEXTS
DOCUMENT = "document-"
"""Prefix of the id of a submission that is a document."""
LABELS = f"{PREFIX}labels/"
"""Key prefix of the objects of :mod:`~.labels`. They are deleted like texts, but never for lack of a log entry."""
LABEL = "label-"
"""Prefix of the id of a label."""
EVIDENCE = "evidence-"
"""Prefix under which the id of evidence is that of a text. Its description has a question, and is erased like one."""
EVIDENCE_FOLDER = "community/evidence/"
TOMBSTONES = f"{PREFIX}withdrawn/"
TOMBSTONE = b"{}"
SNAPSHOTS = "snapshots/"
SNAPSHOT_FORMAT = 14
"""Version of the snapshots. Increment it when a state's fields or an entry's effect change: a snapshot lacks what its writer did not understand."""
DAMAGED = ValueError, TypeError, LookupError, AttributeError, RecursionError
"""What reading a damaged entry can raise."""

Entry = dict[str, Any]
"""A log entry: a JSON object whose field ``do`` names the change."""


def text_key(submission: str, *, unconfirmed: bool = False) -> str:
    if (id := submission.removeprefix(EVIDENCE)) != submission:
        return f"{EVIDENCE_FOLDER}{id}/{id}.json"
    if submission.startswith(LABEL):
        return f"{LABELS}{submission}.json"
    if unconfirmed:
        return f"{UNCONFIRMED_TEXTS}{submission}.json"
    return f"{DOCUMENTS if submission.startswith(DOCUMENT) else TEXTS}{submission.removeprefix(DOCUMENT)}.json"


def checked_id(id: object) -> str:
    """Returns a submission's id. Raises ``ValueError`` if it is none."""
    if not isinstance(id, str) or not is_sha256(id.removeprefix(DOCUMENT)):
        raise ValueError("expected the id of a submission")
    return id


def checked_time(unix_s: Any) -> float:
    """Returns a time that JSON can hold. Raises ``ValueError``, ``TypeError`` and ``OverflowError``."""
    if not math.isfinite(unix_s):
        raise ValueError("expected a finite time")
    return float(unix_s)


def text_keys(submission: str) -> tuple[str, str]:
    """Returns the store keys that a submission's text can have."""
    return text_key(submission), text_key(submission, unconfirmed=True)


def submission_of(key: str) -> str:
    """Returns the id of the submission whose text has this store key."""
    name = key.rpartition("/")[2].removesuffix(".json")
    if key.startswith(EVIDENCE_FOLDER):
        return EVIDENCE + name
    return DOCUMENT + name if key.startswith(DOCUMENTS) else name


def tombstone_key(submission: str) -> str:
    return f"{TOMBSTONES}{submission}"


class LogState(ABC):
    """The state that results from replaying the log under ``people/<folder>/``."""

    folder: ClassVar[str]

    def __init__(self) -> None:
        self.position = 0
        """Number of the newest entry that was applied."""
        self.unread: dict[str, str] = {}
        """The labels whose texts :meth:`reveal` waits for, by the id of what they name."""
        self.erased_at = 0
        """Number of the newest entry that has erased a person. Older snapshots may have what older versions have logged about that person."""

    @classmethod
    def prefix(cls) -> str:
        return f"{PREFIX}{cls.folder}/"

    @classmethod
    def key(cls, number: int) -> str:
        return f"{cls.prefix()}{number:020d}"

    def take(self, data: bytes) -> bool:
        """Applies the next log entry. One that a later version wrote is skipped, and so is a damaged one, for which it returns ``False``."""
        self.position += 1
        with suppress(*DAMAGED):
            self._apply(json.loads(data))
            return True
        return False

    def check(self, entry: Entry) -> None:  # noqa: B027
        """Raises :class:`~dcnr.errors.DCNRError` if an entry must not be appended, whichever decision has made it."""

    def reveal(self, texts: Mapping[str, str]) -> None:
        """Takes the texts of labels that are ``unread``, by the same ids. They stay out of the :meth:`rows`."""
        for id in texts:
            del self.unread[id]

    @abstractmethod
    def rows(self) -> Iterator[Any]:
        """Yields the JSON values from which :meth:`restore` rebuilds this state, except its position."""

    def restore(self, row: Any) -> None:
        """Applies the next row of a snapshot. By default, the rows are log entries."""
        self._apply(row)

    @abstractmethod
    def _apply(self, entry: Entry) -> None: ...
