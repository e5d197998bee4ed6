"""Client requests about a community's documents, and about the moderation of submissions. Every request is idempotent."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.protocol.messages.base import CallerKey, Message

NEVER_ANY = "never any"
"""The revision of a community that has never had a document or a correction, so that no conversation quotes one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddDocument(Message):
    """Adds a producer's document without a review. Answered by a :class:`~.people.Document`."""

    text: bytes
    """A serialized :class:`~dcnr.documents.content.passages.DocumentText`."""
    by: CallerKey = ""
    reader: int = 0
    """Version of the readers that have made the text; 0 = the first."""
    date: str = ""
    """The date that was found in the document, as in :class:`DocumentInfo`."""
    replaces: str = ""
    """Id of a version of the document that this one replaces, whatever its name. An uploaded version is only replaced if it is this
    very one. Without it, a producer's file replaces a document with its name if they share most of their text."""
    seen: int = 0
    """:attr:`DocumentInfo.seen` of ``replaces``. With it, the addition is overtaken if another version has come in use."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadDocument(Message):
    """Submits a person's document for review. Answered like :class:`AddDocument`."""

    key: str
    text: bytes
    date: str = ""
    """The date that was found in the document, as in :class:`DocumentInfo`."""
    reader: int = 0
    """Version of the readers that have made the text; 0 = the first."""
    replaces: str = ""
    """Id of the document of which this is a new version. It takes that one's place when it is approved."""
    seen: int = 0
    """As in :class:`AddDocument`."""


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
    """Whether a member or an organizer has uploaded the document; otherwise a producer has added it."""
    date: str = ""
    """The document's own date as ``YYYY``, ``YYYY-MM`` or ``YYYY-MM-DD``; '' = it has none."""
    reader: int = 0
    """Version of the readers that have made the text, from 1."""
    keeps_addressing: bool = False
    """Whether a producer lets the model read the document's sentences that address the assistant."""
    added_as: str = ""
    """The name under which a producer's file would replace the document, which may be that of an earlier version; '' = none."""
    lineage: str = ""
    """Id of the document's first version."""
    seen: int = 0
    """The log position of the last change to any of its versions, which an action on the document sends back."""
    distinct_name: str = ""
    """The name with the number, if another listed document has the same name; otherwise ''."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DocumentList(Message):
    revision: str
    """Hash of the set of approved documents, with their dates and ``keeps_addressing``; or :data:`NEVER_ANY`."""
    documents: tuple[DocumentInfo, ...]
    more: bool
    trusted_only: bool = False
    """Whether the charter keeps requests with passages on trusted PNodes."""
    encoder: str = ""
    """Id of the encoder for search by meaning; '' = there is none. Every reply has it, whatever the revision."""
    encoder_off: bool = False
    """Whether a producer has turned search by meaning off."""
    community: str = ""
    """The community's name; '' = there is no community. Every reply has it, whatever the revision."""
    instructions: str = ""
    """The charter's instructions for the model, likewise in every reply."""
    has_versions: bool = False
    """Always true. Only peers of 0.6.0 read it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadDocuments(Message):
    """Asks for the texts of approved documents."""

    ids: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class DocumentTexts(Message):
    texts: tuple[bytes, ...]
    """The texts of as many of the first ids as fit into a reply. Empty bytes = that document is not approved, or its text is lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetDocumentDate(Message):
    """A producer's correction of a document's date. Answered by a :class:`~.people.Document`."""

    document: str
    """Id or number of the document."""
    date: str
    """As in :class:`DocumentInfo`."""
    by: CallerKey = ""
    seen: int = 0
    """:attr:`DocumentInfo.seen`; 0 = the caller acts on the present state."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeepAddressing(Message):
    """Sets :attr:`DocumentInfo.keeps_addressing`. The other fields and the answer are those of :class:`SetDocumentDate`."""

    document: str
    keep: bool
    by: CallerKey = ""
    seen: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreDocument(Message):
    """Puts a version of the history in use again. The fields and the answer are those of :class:`SetDocumentDate`."""

    document: str
    by: CallerKey = ""
    seen: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class RetireDocument(Message):
    """Moves a document into the history, unless another version has come in use. Answered by a :class:`~.people.Document`."""

    document: str
    """Id or number of the version in use."""
    chosen: str = ""
    """Id or number of the version in use of another document, to which this one yields; '' = it is pruned."""
    by: CallerKey = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ListHistory(Message):
    """Asks for a page of the ``versions`` in the history whose numbers are above ``after``. Answered by a :class:`~.people.Document`."""

    after: int = 0
    document: str = ""
    """Id or number of a version. With it, the reply lists the others that its removal deletes too."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AddEncoderPiece(Message):
    """Stores a piece of an encoder (:mod:`dcnr.documents.encoder_pieces`). Answered by a :class:`~.people.Document` with ``stored``."""

    sha256: str
    data: bytes = b""
    """Empty = only asks whether the store has the piece."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SetEncoder(Message):
    """Makes a stored encoder the community's. Answered by a :class:`~.people.Document`."""

    encoder: str
    """Id of the encoder; '' turns search by meaning off."""
    by: CallerKey = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadEncoderPiece(Message):
    sha256: str


@dataclass(frozen=True, slots=True, kw_only=True)
class EncoderPiece(Message):
    data: bytes
    """Empty = the piece is missing or damaged."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UndoReview(Message):
    """Takes back the person's review. Answered like :class:`~.people.ReviewSubmission`, with this submission as the next."""

    key: str
    submission: str
    seen: int = 0
    """The log position at which the submission's status was shown; 0 = the present one."""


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
    summary: bool = False
    """Whether the reply only says what needs attention: ``corrections`` whose passages have changed, and counts."""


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
    by: CallerKey = ""
    seen: int = 0
    """The log position at which the submission was shown; 0 = the action applies to its present state."""
    private: bool = False
    """Whether a member's submission is removed or deleted for private information, which has the effect of such a rejection."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SubmitQuestion(Message):
    """Submits a question that the documents do not answer. Answered like :class:`~.people.SubmitExamples`, whose
    ``ids_only`` and ``seen`` it has."""

    key: str
    question: str
    ids_only: bool = False
    seen: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class ListCorrections(Message):
    """Asks how the corrections in force differ from those with the ids ``known``."""

    known: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class CorrectionInfo(Message):
    """The public part of a correction: neither its author nor the bad answer."""

    id: str
    """The submission's id. It gets a suffix after a hyphen with other passages, so that no gateway keeps the former ones."""
    number: int
    unix_s: float
    question: str
    answer: str
    passages: tuple[str, ...]
    spans: bytes = b"[]"
    """The spans of each passage's excerpt as JSON; an empty list = the passages are whole."""
    quotation: bytes = b""
    """The JSON of the list that follows the answer; empty = there is none."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CorrectionList(Message):
    new: tuple[CorrectionInfo, ...]
    ended: tuple[str, ...]
    """The known ids whose corrections must not be served."""
    more: bool


CorrectionRequest = SubmitQuestion | ListCorrections
EncoderRequest = AddEncoderPiece | SetEncoder | ReadEncoderPiece
HistoryRequest = RestoreDocument | RetireDocument | ListHistory
DocumentRequest = (
    AddDocument
    | UploadDocument
    | ListDocuments
    | ReadDocuments
    | SetDocumentDate
    | KeepAddressing
    | EncoderRequest
    | HistoryRequest
)
ModerationRequest = UndoReview | ListToCorrect | SearchSubmissions | ModerateSubmission
