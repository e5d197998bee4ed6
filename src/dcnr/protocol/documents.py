"""Client requests about a community's documents, and about the moderation of submissions. Every request is idempotent."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class AddDocument(Message):
    """Adds a producer's document without a review, in place of the one with its name. Answered by a :class:`~.people.Document`."""

    text: bytes
    """A serialized :class:`~dcnr.people.documents.DocumentText`."""
    by: str = ""
    """The caller's public key, which the server fills in; '' = the call is local, or there is no community."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadDocument(Message):
    """Submits a person's document for review. Answered like :class:`AddDocument`."""

    key: str
    text: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class ListDocuments(Message):
    """Asks for a page of the approved documents whose numbers are above ``after``."""

    revision: str = ""
    """The revision that the caller has. If it is the newest, the reply lists nothing."""
    after: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class DocumentInfo(Message):
    id: str
    number: int
    """Position among all submissions."""
    name: str
    source_sha256: str
    passages: int
    size_bytes: int
    unix_s: float
    uploaded: bool
    """Whether a person has uploaded the document; otherwise a producer has added it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DocumentList(Message):
    revision: str
    """Hash of the set of approved documents."""
    documents: tuple[DocumentInfo, ...]
    more: bool
    trusted_only: bool = False
    """Whether the charter keeps requests with passages on trusted PNodes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadDocuments(Message):
    """Asks for the texts of approved documents."""

    ids: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DocumentTexts(Message):
    texts: tuple[bytes, ...]
    """The texts of as many of the first ids as fit into a reply. Empty bytes = that document is not approved, or its text is lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoReview(Message):
    """Takes back the person's review. Answered like :class:`~.people.ReviewSubmission`, with this submission as the next."""

    key: str
    submission: str


@dataclass(frozen=True, slots=True, kw_only=True)
class ListToCorrect(Message):
    """Asks for a page of the answers that were rated as bad and have no correction, the newest first."""

    key: str
    before: int = 0
    """Only submissions with a lower number; 0 = all."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SearchSubmissions(Message):
    """Asks for a page of everybody's submissions with their histories, the newest first. Answered by a :class:`~.people.Document`."""

    status: str = ""
    """Only submissions with this status; '' = all that are not withdrawn."""
    text: str = ""
    """Only submissions that contain this text, in any letter case."""
    before: int = 0
    documents: bool = False
    """Whether to list documents in place of examples."""
    submission: str = ""
    """Only the submission with this id or number, whatever the other fields say."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModerateSubmission(Message):
    """A producer's decision about one submission. Answered by a :class:`~.people.Document`."""

    submission: str
    """Id or number of the submission."""
    action: str
    """``remove``, ``reopen``, or ``delete``, which also deletes the text."""
    reason: str = ""
    via: str = ""
    """``page`` if a gateway acts for the holder of its API key."""
    by: str = ""
    """The caller's public key, as in :class:`AddDocument`."""


DocumentRequest = AddDocument | UploadDocument | ListDocuments | ReadDocuments
ModerationRequest = UndoReview | ListToCorrect | SearchSubmissions | ModerateSubmission
