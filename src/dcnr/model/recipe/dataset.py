"""A dataset's manifest: its columns, its rows, and the shards with their bytes.

A dataset is content-addressed: its id is the sha256 of its manifest, which contains the sha256 of each shard. So the same
data added twice is one dataset, and datasets may share shards.

Two kinds. ``columns``: named arrays, stored as they are, row after row. ``text``: one stored column ``tokens``, a
stream; row i of a session with rows of ``context`` tokens is ``stream[i*context : i*context + context + 1]``, which
gives ``tokens`` (all but the last) and ``targets`` (all but the first).

A chat dataset is of the kind ``columns``, with a tokenizer and :class:`ChatCounts`. Each row is one example: ``tokens`` and ``targets``,
int64, both padded with ``IGNORED_TARGET`` to the length of the longest example. Only the targets of answers are not ignored.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.name_lists import fewer
from dcnr.errors import InvalidData
from dcnr.ids import DatasetId, Sha256, is_sha256, sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.node_type import AXES_MOST
from dcnr.model.recipe.origin import Origin, origin_problem

ITEM_BYTES = {"uint16": 2, "uint32": 4, "int64": 8, "float32": 4, "float64": 8}
"""Stored element types, all little endian, with their size."""
TEXT_DTYPES = ("uint16", "uint32")
COLUMN_DTYPES = ("int64", "float32", "float64")
VALIDATION_SPLIT = 0.05
"""Default share of held-out data for files."""
IGNORED_TARGET = -100
"""Targets with this value are ignored."""
IGNORED_BYTES = 4
"""Size in bytes of the count of ignored target positions that is stored for each row."""
FORMAT = 1
NAME_CHARACTERS = 200
_COLUMNS_SHOWN = 10


DELETED = "datasets/deleted/"
"""Key prefix of the tombstones of datasets that were deleted on purpose, so that a mirror may delete them too."""


def manifest_key(dataset: str) -> str:
    return f"datasets/{dataset}/manifest.json"


def public_key(dataset: str) -> str:
    """Returns the store key of the empty object that marks a dataset as public. It is not in the manifest, so that the id stays."""
    return f"datasets/{dataset}/public"


def shard_key(sha256: str) -> str:
    return f"datasets/shards/{sha256}.bin"


def tokenizer_key(sha256: str) -> str:
    """Returns the store key of a ``tokenizer.json`` of the ``tokenizers`` library."""
    return f"datasets/shards/{sha256}.json"


@dataclass(frozen=True, slots=True, kw_only=True)
class Column:
    """A column of a dataset. ``shape`` is that of one row's value."""

    name: str
    dtype: str
    shape: tuple[int, ...]

    @property
    def row_bytes(self) -> int:
        return ITEM_BYTES[self.dtype] * math.prod(self.shape)


def listed(columns: Iterable[str]) -> str:
    """Joins column names for a message, and elides the middle ones if there are many."""
    return ", ".join(fewer(list(columns), _COLUMNS_SHOWN))


def input_column(columns: Sequence[Column], name: str) -> Column:
    """The column for an input that requests ``name``: the one of that name, else the first.

    Only sessions of clients that do not choose columns (:mod:`dcnr.model.recipe.columns`) request names that a dataset lacks. The
    column must still have the input's dtype and shape. Costs have no such default: a missing target is an error.
    """
    return next((column for column in columns if column.name == name), columns[0])


@dataclass(frozen=True, slots=True, kw_only=True)
class Shard:
    """A stored object with ``count`` rows (tokens, for text) of one column."""

    sha256: Sha256
    count: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Split:
    """The training or validation split: ``count`` rows (tokens, for text), and the shards of each stored column, in the columns' order."""

    count: int
    shards: tuple[tuple[Shard, ...], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Ignored:
    """Shards with the number of ``IGNORED_TARGET`` positions in each row of an int64 column, as little-endian uint32. They give the number
    of valid targets of a step before it starts."""

    column: str
    train: tuple[Shard, ...]
    validation: tuple[Shard, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Classes:
    """The class labels of an int64 column, indexed by class number."""

    column: str
    labels: tuple[str, ...]


_KEPT = " (in "


def kept_name(source: str, column: str) -> str:
    """Returns the name of the hidden column that keeps the class numbers and labels of ``source`` after they were merged or converted into
    ``column``. Models do not read it; it tells what the numbers mean when training continues with other data."""
    return f"{source}{_KEPT}{column})"


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenizerRef:
    kind: str
    """``bpe:<requested size>``, ``bytes`` or ``file``."""
    sha256: Sha256
    vocab: int
    """Size of the tokenizer's vocabulary: all token ids are smaller."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChatCounts:
    """What a chat dataset was made of, and with which chat template."""

    template: str
    """The :func:`template_sha256` of the chat template."""
    conversations: int
    """Conversations that were read, including those that were left out."""
    tokens: int
    """Input tokens of the training split, without padding."""
    answer_tokens: int
    """Targets of the training split that count in the loss."""
    too_long: int = 0
    """Examples that were left out because they exceed the length limit."""
    unanswered: int = 0
    """Conversations that were left out because they have no answer."""


def template_sha256(chat_template: str) -> str:
    return sha256_of(chat_template.encode(errors="surrogatepass"))


def token_columns(length: int) -> tuple[Column, ...]:
    """Returns the columns of next-token prediction with rows of ``length`` tokens."""
    return tuple(Column(name=name, dtype="int64", shape=(length,)) for name in ("tokens", "targets"))


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """The description of a dataset, whose sha256 is its id. ``text_sha256``, ``source_bytes`` and ``replaced`` belong to the kind ``text``;
    ``ignored``, ``classes`` (sorted by column) and ``chat`` to ``columns``. Text and chats have a ``tokenizer``."""

    name: str
    kind: str
    stored: tuple[Column, ...]
    train: Split
    validation: Split
    tokenizer: TokenizerRef | None = None
    text_sha256: str = ""
    """sha256 of the documents, joined by single newlines, as UTF-8."""
    source_bytes: int = 0
    replaced: int = 0
    """Number of invalid UTF-8 sequences that were replaced by U+FFFD."""
    ignored: tuple[Ignored, ...] = ()
    classes: tuple[Classes, ...] = ()
    origin: Origin | None = None
    """The remote files of a table that is read in place; ``None`` = its rows are in the store."""
    chat: ChatCounts | None = None
    """``None`` = the rows are no chat examples."""

    def __post_init__(self) -> None:
        problem = _problem(self)
        if problem:
            raise InvalidData(f"dataset manifest: {problem}")

    @property
    def id(self) -> DatasetId:
        return DatasetId(sha256_of(self.to_bytes()))

    @property
    def chat_length(self) -> int:
        """The row length of a chat dataset, which is that of its longest example; 0 for other datasets."""
        return 0 if self.chat is None else self.stored[0].shape[0]

    def split(self, name: str) -> Split:
        """Returns the split ``train`` or ``validation``. Raises :class:`InvalidData` for another name."""
        if name == "train":
            return self.train
        if name == "validation":
            return self.validation
        raise InvalidData(f"dataset {self.name!r} has no split {name!r}, expected train or validation")

    @property
    def kept(self) -> dict[str, tuple[str, str]]:
        """The hidden columns that only keep class numbers (:func:`kept_name`), each with its source and the column that models read."""
        names = {column.name for column in self.stored}
        kept: dict[str, tuple[str, str]] = {}
        for name in (entry.column for entry in self.classes):
            # Names may contain the same mark themselves.
            place = name.find(_KEPT)
            while place > 0 and name.endswith(")"):
                into = name[place + len(_KEPT) : -1]
                if into in names:
                    kept[name] = name[:place], into
                place = name.find(_KEPT, place + 1)
        return kept

    def labels_in(self, column: str) -> dict[str, tuple[str, ...]]:
        """Returns the class labels of a column: its own under '', and those of the columns that were merged into it under their names."""
        labels = {entry.column: entry.labels for entry in self.classes}
        if column in labels:
            return {"": labels[column]}
        return {
            "" if source == column else source: labels[name]
            for name, (source, into) in self.kept.items()
            if into == column
        }

    def rows(self, split: str, context: int) -> int:
        """Returns the number of examples in a split. ``context``: the sequence length for text, 0 for columns."""
        self._check_context(context)
        count = self.split(split).count
        return max(0, (count - 1) // context) if self.kind == "text" else count

    def columns_for(self, context: int) -> tuple[Column, ...]:
        """Returns the columns as a model reads them: for text, ``tokens`` and ``targets`` of length ``context``."""
        self._check_context(context)
        return token_columns(context) if self.kind == "text" else self.stored

    def valid_targets_per_row(self, context: int) -> int:
        """Returns the targets per example that count in the loss. Text: one per position. Columns: 0 = all elements, -1 = see ``ignored``."""
        self._check_context(context)
        return -1 if self.ignored else context

    def shard_sizes(self) -> dict[Sha256, int]:
        """Every shard in the store with its size in bytes."""
        if self.origin is None:
            rows = {
                shard.sha256: shard.count * column.row_bytes
                for split in (self.train, self.validation)
                for column, shards in zip(self.stored, split.shards, strict=True)
                for shard in shards
            }
        else:
            rows = {Sha256(self.origin.held_out): self.origin.held_out_bytes} if self.origin.held_out else {}
        return rows | {
            shard.sha256: shard.count * IGNORED_BYTES
            for entry in self.ignored
            for shard in (*entry.train, *entry.validation)
        }

    def _check_context(self, context: int) -> None:
        if self.kind == "text" and context < 1:
            raise InvalidData(f"dataset {self.name!r} is text: its rows need a context of at least 1, found {context}")
        if self.kind == "columns" and context != 0:
            raise InvalidData(f"dataset {self.name!r} has columns, not text: its rows have no context, found {context}")

    def to_bytes(self) -> bytes:
        document: dict[str, Any] = {
            "format": FORMAT,
            "kind": self.kind,
            "name": self.name,
            "columns": [{"name": c.name, "dtype": c.dtype, "shape": list(c.shape)} for c in self.stored],
            "splits": {
                name: {
                    "count": split.count,
                    "shards": {
                        column.name: [{"sha256": s.sha256, "count": s.count} for s in shards]
                        for column, shards in zip(self.stored, split.shards, strict=True)
                    },
                }
                for name, split in (("train", self.train), ("validation", self.validation))
            },
        }
        if self.tokenizer is not None:
            document["tokenizer"] = asdict(self.tokenizer)
        if self.chat is not None:
            document["chat"] = asdict(self.chat)
        if self.kind == "text":
            document["text_sha256"] = self.text_sha256
            document["source_bytes"] = self.source_bytes
            if self.replaced:
                document["replaced"] = self.replaced
        if self.ignored:
            document["ignored"] = {
                entry.column: {
                    name: [{"sha256": s.sha256, "count": s.count} for s in shards]
                    for name, shards in (("train", entry.train), ("validation", entry.validation))
                }
                for entry in self.ignored
            }
        if self.classes:
            document["classes"] = {entry.column: list(entry.labels) for entry in self.classes}
        if self.origin is not None:
            document["origin"] = self.origin.to_json()
        return json_bytes(document)

    @staticmethod
    def from_bytes(data: bytes) -> Manifest:
        """Parse a manifest. Raises :class:`InvalidData` unless :meth:`to_bytes` would write exactly these bytes."""
        try:
            document = json.loads(data)
            if document["format"] != FORMAT:
                raise InvalidData(f"dataset manifest: format {document['format']!r}; this version reads {FORMAT}")
            columns = tuple(
                Column(name=c["name"], dtype=c["dtype"], shape=tuple(c["shape"])) for c in document["columns"]
            )
            tokenizer = document.get("tokenizer")
            manifest = Manifest(
                name=document["name"],
                kind=document["kind"],
                stored=columns,
                train=_split(document["splits"]["train"], columns),
                validation=_split(document["splits"]["validation"], columns),
                tokenizer=TokenizerRef(**tokenizer) if tokenizer is not None else None,
                text_sha256=document.get("text_sha256", ""),
                source_bytes=document.get("source_bytes", 0),
                replaced=document.get("replaced", 0),
                ignored=tuple(
                    Ignored(
                        column=name,
                        train=tuple(Shard(**shard) for shard in splits["train"]),
                        validation=tuple(Shard(**shard) for shard in splits["validation"]),
                    )
                    for name, splits in document.get("ignored", {}).items()
                ),
                classes=tuple(
                    Classes(column=name, labels=tuple(labels)) for name, labels in document.get("classes", {}).items()
                ),
                origin=Origin.from_json(document["origin"]) if "origin" in document else None,
                chat=ChatCounts(**document["chat"]) if "chat" in document else None,
            )
            # One comparison refuses unknown keys, other forms of numbers, and another order.
            if manifest.to_bytes() != data:
                raise InvalidData("dataset manifest: not in canonical form, or unknown keys")
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError) as error:
            raise InvalidData(f"malformed dataset manifest: {type(error).__name__}: {error}") from error
        return manifest


def _split(document: dict[str, Any], columns: tuple[Column, ...]) -> Split:
    return Split(
        count=document["count"],
        shards=tuple(tuple(Shard(**shard) for shard in document["shards"][column.name]) for column in columns),
    )


def _is_integer(value: object, least: int) -> bool:
    return type(value) is int and value >= least


def _problem(manifest: Manifest) -> str | None:
    if not isinstance(manifest.name, str) or not 1 <= len(manifest.name) <= NAME_CHARACTERS:
        return f"the name must have 1 to {NAME_CHARACTERS} characters, found {manifest.name!r}"
    if not manifest.name.isprintable():
        return f"the name {manifest.name!r} has unprintable characters"
    if manifest.tokenizer is not None:
        if not isinstance(manifest.tokenizer.kind, str) or not is_sha256(manifest.tokenizer.sha256):
            return "the tokenizer has no sha256 or no kind"
        if not _is_integer(manifest.tokenizer.vocab, 1):
            return f"invalid size of the vocabulary: {manifest.tokenizer.vocab!r}"
    if manifest.chat is not None and (problem := _chat_problem(manifest, manifest.chat)):
        return problem
    if manifest.kind == "text":
        if manifest.tokenizer is None:
            return "text without a tokenizer"
        if not is_sha256(manifest.text_sha256) or not all(
            _is_integer(count, 0) for count in (manifest.source_bytes, manifest.replaced)
        ):
            return "text_sha256, source_bytes or replaced is malformed"
        if [(c.name, c.shape) for c in manifest.stored] != [("tokens", ())]:
            return "text stores exactly one column, 'tokens', without a shape"
        dtypes: tuple[str, ...] = TEXT_DTYPES
        if manifest.ignored or manifest.classes or manifest.origin is not None:
            return "ignored positions, classes and an origin belong to columns only"
    elif manifest.kind == "columns":
        tokenized = manifest.tokenizer is not None and manifest.chat is None
        if tokenized or manifest.text_sha256 or manifest.source_bytes or manifest.replaced:
            return "a tokenizer, text_sha256, source_bytes and replaced belong to text only"
        dtypes = COLUMN_DTYPES
    else:
        return f"unknown kind {manifest.kind!r}: expected text or columns"
    names = [c.name for c in manifest.stored]
    if not names or len(set(names)) != len(names):
        return f"columns must have different names, found {listed(map(repr, names))}"
    for column in manifest.stored:
        if not isinstance(column.name, str) or not column.name or not column.name.isprintable():
            return f"invalid column name {column.name!r}"
        if column.dtype not in dtypes:
            return f"column {column.name!r} has dtype {column.dtype!r}; known: {', '.join(dtypes)}"
        # Check bounds before anything is multiplied: a row must fit into a shard.
        most = LIMITS.shard_bytes
        if len(column.shape) > AXES_MOST or not all(_is_integer(size, 1) and size <= most for size in column.shape):
            return (
                f"column {column.name!r}: found {len(column.shape)} axes, expected at most {AXES_MOST} of 1 to {most}"
            )
    counts = tuple(Column(name=f"ignored {entry.column}", dtype="uint32", shape=()) for entry in manifest.ignored)
    targets = [c.name for c in manifest.stored if c.dtype == "int64"]
    if not all(entry.column in targets for entry in manifest.ignored):
        return f"ignored positions belong to columns of int64, found {[entry.column for entry in manifest.ignored]}"
    for classes in manifest.classes:
        if classes.column not in targets:
            return f"classes belong to columns of int64, found {classes.column!r}"
        if not 1 <= len(classes.labels) <= LIMITS.dataset_classes or len(set(classes.labels)) < len(classes.labels):
            return f"column {classes.column!r} has {len(classes.labels)} labels, expected 1 to {LIMITS.dataset_classes}, each once"
        if not all(isinstance(label, str) and label for label in classes.labels):
            return f"column {classes.column!r} has labels that are not text"
    return (
        _split_problem("train", manifest.train, manifest.stored)
        or _split_problem("validation", manifest.validation, manifest.stored)
        or _split_problem("train", replace(manifest.train, shards=tuple(e.train for e in manifest.ignored)), counts)
        or _split_problem(
            "validation", replace(manifest.validation, shards=tuple(e.validation for e in manifest.ignored)), counts
        )
        or (manifest.origin and origin_problem(manifest.origin, manifest.train.count, manifest.validation.count))
        or None
    )


def _chat_problem(manifest: Manifest, chat: ChatCounts) -> str | None:
    shape = manifest.stored[0].shape if manifest.stored else ()
    if len(shape) != 1 or manifest.stored != token_columns(shape[0]):
        return "chats store exactly two columns, 'tokens' and 'targets', int64 and of one length"
    if manifest.tokenizer is None or manifest.classes or manifest.origin is not None:
        return "chats have a tokenizer, and neither classes nor an origin"
    counts = (chat.conversations, chat.tokens, chat.answer_tokens, chat.too_long, chat.unanswered)
    if not is_sha256(chat.template) or not all(_is_integer(count, 0) for count in counts):
        return "the template or a count of the chats is malformed"
    return None


def _split_problem(name: str, split: Split, columns: tuple[Column, ...]) -> str | None:
    if not _is_integer(split.count, 0):
        return f"split {name} has an invalid count {split.count!r}"
    if len(split.shards) != len(columns):
        return f"split {name} has shards for {len(split.shards)} columns, expected {len(columns)}"
    for column, shards in zip(columns, split.shards, strict=True):
        for shard in shards:
            if not isinstance(shard.sha256, str) or not is_sha256(shard.sha256) or not _is_integer(shard.count, 1):
                return f"split {name}, column {column.name!r}: malformed shard {shard}"
            if shard.count * column.row_bytes > LIMITS.shard_bytes:
                return (
                    f"split {name}, column {column.name!r}: shard {shard.sha256} has "
                    f"{shard.count * column.row_bytes} bytes, more than {LIMITS.shard_bytes}"
                )
        if sum(shard.count for shard in shards) != split.count:
            return f"split {name}, column {column.name!r}: the shards' counts do not add up to {split.count}"
    return None
