"""Streams documents from text, JSON Lines and parquet files, compressed or not, in bounded memory. Each text file or record is one."""

from __future__ import annotations

import codecs
import dataclasses
import json
import re
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import IO

from dcnr.base.decoding import UTF8, encoding_note, encoding_of, has_control, is_unicode
from dcnr.compute.datasets.chat.fields import ADVICE, has_chat, mentions_chat
from dcnr.compute.datasets.compressed import DAMAGED, decompressed
from dcnr.compute.datasets.text import json_records, parquet_records
from dcnr.compute.datasets.text.sniffing import structure
from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.file_kinds import DATA, MARKUP, common_kind, kind_of, other_kind
from dcnr.model.recipe.columns import spelled

PIECE_CHARACTERS = 1 << 16
"""Characters per chunk in which the documents of a text dataset are streamed, to bound memory."""
READ_BYTES = 1 << 18
RECORD_BYTES_MOST = 160 << 20
"""Memory limit for one line of a JSON Lines file; its parsed text takes as much again. A character takes 1 to 4 bytes."""
DETECTED_BLOCKS = 64
"""Blocks of a file from which its encoding is detected. A corpus can be too large to be read once more for that."""
COUNTED_BLOCKS = 256
"""Blocks of a file, from its first invalid sequence on, in which invalid sequences are counted for the error message."""
MOSTLY_INVALID = 0.3
"""Invalid sequences per character above which replacing them is not offered, because little of the text would remain."""
_CONVERT = (
    "If the text is in an older encoding, save it as UTF-8: `iconv -f WINDOWS-1252 -t UTF-8 OLD > NEW`, or with another "
    "encoding, such as WINDOWS-1251, SHIFT_JIS or GBK"
)
_REPLACE = "Where text is damaged, `dcnr data add --invalid-utf8 replace` puts U+FFFD in the place of invalid sequences"
TEXT_FIELD = "text"

Chunk = tuple[str, bool]
"""A chunk of a document's text, and whether it is the document's last."""


def has_text(path: Path) -> bool:
    """Whether a parquet file has a field ``text`` with strings."""
    with suppress(InvalidData, UsageError), parquet_records.opened(path) as table:  # The file's reader reports it.
        kinds = [str(field.type) for field in table.schema_arrow if field.name == TEXT_FIELD]
        return kinds in (["string"], ["large_string"])
    return False


class Unreadable(InvalidData):
    """A file is not text, or damaged. ``remedy``: advice for this file. ``option``: a flag that accepts it, but applies to all files."""

    def __init__(self, reason: str, path: Path = Path(), remedy: str = "", option: str = "") -> None:
        super().__init__(". ".join(filter(None, (reason, remedy, option))))
        self.reason = reason
        self.path = path
        self.remedy = remedy
        self.option = option


@dataclass(slots=True)
class Corpus:
    """A text dataset's documents, streamed from files on each pass. ``text_field``: of records.

    ``invalid_utf8``: ``refuse`` damaged text, or ``replace`` all that is invalid in Unicode, without guessing an encoding.
    """

    files: Sequence[Path]
    text_field: str = ""
    invalid_utf8: str = "refuse"
    replaced: int = 0
    """Number of invalid byte sequences that the last pass over the files replaced."""
    read_bytes: int = 0
    """Progress of the current pass over the files, in bytes on disk."""
    looks_like: str = ""
    """Warning with advice if the files are read as text but look like a table or JSON; '' = none."""
    encodings: dict[Path, str] = dataclasses.field(default_factory=dict)
    """The codec of each file that has been read."""

    def __post_init__(self) -> None:
        """Raises :class:`UsageError` if the files are of several kinds, or have no fields but ``text_field`` is given."""
        kind = common_kind(self.files)
        if kind == "table":
            raise UsageError(f"{self.files[0]}: a table, not text")
        if self.text_field and kind == "text":
            raise UsageError(
                f"{self.files[0]}: a text file has no fields, found text field {self.text_field!r}: only JSON Lines "
                "(.jsonl) and parquet files have them"
            )

    @property
    def kind(self) -> str:
        """The kind of the files, as shown to the user."""
        kind = kind_of(self.files[0])
        return "text" if kind == "text" else f"text, from the field {self.text_field or TEXT_FIELD!r} of {kind}"

    @property
    def guesses(self) -> list[str]:
        """The files whose encoding was guessed, each with that encoding."""
        return [
            f"{path.name}: {encoding_note(codec)}" for path, codec in self.encodings.items() if not is_unicode(codec)
        ]

    def pieces(self) -> Iterator[Chunk]:
        """Yields the chunks of all non-empty documents. Raises :class:`Unreadable` for a file, :class:`InvalidData` for a bad record."""
        self.replaced = self.read_bytes = 0
        for path in self.files:
            before = self.read_bytes
            match kind_of(path):
                case "JSON Lines":
                    documents = self._records(path)
                case "parquet":
                    documents = self._parquet(path)
                case _:
                    documents = self._text(path)
            with closing(documents):
                yield from documents
            self.read_bytes = before + path.stat().st_size

    def unreadable(self, files: Iterable[Path], on_progress: Callable[[int], None]) -> Iterator[Unreadable]:
        """Yields an error for each of ``files`` that is not text, or damaged. ``on_progress`` is called with the bytes read so far."""
        for path in files:
            before = self.read_bytes
            try:
                # A parquet file that is damaged has no field with text, so it is not among them.
                for _ in () if kind_of(path) == "parquet" else self._decoded(path, strict=True):
                    on_progress(self.read_bytes)
            except Unreadable as error:
                yield error
            self.read_bytes = before + path.stat().st_size

    # --- text ----------------------------------------------------------------------------------------------

    def _text(self, path: Path) -> Generator[Chunk]:
        pending = ""
        for text in self._decoded(path):
            if path == self.files[0] and not pending:
                self._recognize(path, text)
            pending += text
            # Hold one chunk back, because the last one must be marked.
            while len(pending) > PIECE_CHARACTERS:
                yield pending[:PIECE_CHARACTERS], False
                pending = pending[PIECE_CHARACTERS:]
        if pending:
            yield pending, True

    def _recognize(self, path: Path, beginning: str) -> None:
        """Notes that a text file looks like JSON or a table, or refuses it if named ``.json`` or the like. Not among mixed extensions."""
        if len({one.suffix.lower() for one in self.files}) > 1 or path.suffix.lower() in MARKUP:
            return
        resembles, remedy = structure(beginning)
        if resembles and mentions_chat(beginning) and f'"{TEXT_FIELD}":' not in beginning:
            remedy = f"use it as chat data. {ADVICE}"
        if resembles and path.suffix.lower() in DATA:
            raise InvalidData(f"{path}: {resembles}: {remedy}")
        self.looks_like = resembles and f"{resembles}, but is read as text; if that is not what you want, {remedy}"

    def _decoded(self, path: Path, *, strict: bool = False) -> Iterator[str]:
        """Yields the decompressed and decoded text of a file, block by block. ``strict``: never replace."""
        encoding, bytes_before = self._encoding(path), self.read_bytes
        with _opened(path) as (blocks, raw):
            if strict or self.invalid_utf8 == "refuse":
                texts = _refusing(path, blocks, encoding)
            else:
                texts = _replacing(blocks, encoding)
            for text, replaced in texts:
                self.replaced += replaced
                yield text
                self.read_bytes = bytes_before + raw.tell()

    def _encoding(self, path: Path) -> str:
        """Returns a file's codec. Raises :class:`Unreadable` for formats that could pass as text but are none."""
        if path not in self.encodings:
            with _opened(path) as (blocks, _):
                start = next(blocks, b"")
                if description := other_kind(start):
                    raise Unreadable(f"{path}: not text but {description}", path)
                encoding = encoding_of(islice(chain([start], blocks), DETECTED_BLOCKS))
            self.encodings[path] = encoding if self.invalid_utf8 == "refuse" or is_unicode(encoding) else UTF8
        return self.encodings[path]

    # --- records -------------------------------------------------------------------------------------------

    def _records(self, path: Path) -> Generator[Chunk]:
        """Yields the documents of a JSON Lines file, or of a JSON array, which people give the same extension."""
        requested_field = self.text_field or TEXT_FIELD
        for number, record in json_records.records(path, self._decoded(path), RECORD_BYTES_MOST):
            where = f"{path}: line {number}"
            if not isinstance(record, dict):
                excerpt = json.dumps(record, ensure_ascii=False)[:40]
                raise InvalidData(
                    f"{where}: found {excerpt!r}, expected a JSON object with a field {requested_field!r}"
                )
            field = spelled(requested_field, record)
            if not isinstance(record.get(field), str) and has_chat(record):
                raise InvalidData(f"{where}: found an example for a chat model, expected a text. {ADVICE}")
            if field not in record:
                raise InvalidData(f"{where}: {_no_field(field, list(record))}; tables are read from csv and parquet")
            yield from self._of_record(where, field, record[field])

    def _parquet(self, path: Path) -> Generator[Chunk]:
        begun, size = self.read_bytes, path.stat().st_size
        with parquet_records.opened(path) as table:
            field = spelled(self.text_field or TEXT_FIELD, table.schema_arrow.names)
            if field not in table.schema_arrow.names:
                raise InvalidData(f"{path}: {_no_field(field, table.schema_arrow.names)}")
            row = 0
            for batch in parquet_records.batches(table, [field]):
                for value in batch.column(0):
                    row += 1
                    yield from self._of_record(f"{path}: row {row}", field, value.as_py())
                self.read_bytes = begun + size * row // table.metadata.num_rows

    def _of_record(self, where: str, field: str, text: object) -> Iterator[Chunk]:
        if text is None:
            raise InvalidData(
                f'{where}: field {field!r} is null, expected text: remove such records, or write "" there'
            )
        if not isinstance(text, str):
            raise InvalidData(f"{where}: found {json.dumps(text, default=str)[:40]} in field {field!r}, expected text")
        # Chunk by chunk, because a copy of the whole text could take much memory.
        for start in range(0, len(text), PIECE_CHARACTERS):
            piece = text[start : start + PIECE_CHARACTERS]
            try:
                piece.encode()
            except UnicodeEncodeError as error:
                # JSON can name half of a pair of surrogates, which is no character.
                if self.invalid_utf8 == "refuse":
                    raise InvalidData(
                        f"{where}: field {field!r} has {piece[error.start]!a} at character {start + error.start + 1}, half of a "
                        "pair of surrogates; `dcnr data add --invalid-utf8 replace` replaces it by U+FFFD"
                    ) from error
                piece, replaced = re.subn("[\ud800-\udfff]", "\ufffd", piece)
                self.replaced += replaced
            yield piece, start + PIECE_CHARACTERS >= len(text)


def _no_field(field: str, fields: Sequence[str]) -> str:
    return f"no field {field!r}, found {', '.join(fields) or 'none'}: name the one with the text with --text-field"


# --- bytes -------------------------------------------------------------------------------------------------


@contextmanager
def _opened(path: Path) -> Iterator[tuple[Iterator[bytes], IO[bytes]]]:
    """Opens a file, and yields the blocks of its decompressed content and the underlying file."""
    try:
        raw = path.open("rb")
    except OSError as error:
        raise Unreadable(f"{path}: cannot be read: {error.strerror or error}", path) from error
    with decompressed(raw) as file:
        yield iter(partial(_read, path, file), b""), raw


def _read(path: Path, file: IO[bytes]) -> bytes:
    try:
        return file.read(READ_BYTES)
    except DAMAGED as error:
        raise Unreadable(f"{path}: cannot be read, it may be incomplete: {error}", path) from error


def _refusing(path: Path, blocks: Iterable[bytes], encoding: str) -> Iterator[tuple[str, int]]:
    """Decodes blocks like :func:`_replacing`, but raises :class:`Unreadable` at the first invalid sequence."""
    decoder, size = codecs.getincrementaldecoder(encoding)(), 0
    for block in chain(blocks, [b""]):
        size += len(block)
        try:
            yield decoder.decode(block, final=not block), 0
        except UnicodeDecodeError as error:
            raise _invalid(path, encoding, size - len(error.object) + error.start, error.reason) from error


def _replacing(blocks: Iterable[bytes], encoding: str) -> Iterator[tuple[str, int]]:
    """Yields the text of each block, and how many invalid sequences became U+FFFD, not counting those that it had."""
    replacing, ignoring = map(codecs.getincrementaldecoder(encoding), ("replace", "ignore"))
    for block in chain(blocks, [b""]):
        text = replacing.decode(block, final=not block)
        yield text, len(text) - len(ignoring.decode(block, final=not block))


def _invalid(path: Path, encoding: str, position: int, cause: str) -> Unreadable:
    """Builds the error for a file whose first invalid sequence is at the byte ``position``, and counts the others."""
    invalid = size = 0
    control = False
    with _opened(path) as (blocks, _):
        for text, replaced in _replacing(islice(blocks, position // READ_BYTES + COUNTED_BLOCKS), encoding):
            invalid += replaced
            size += len(text)
            control = control or has_control(text.encode())
    reason = (
        f"{path}: not valid {encoding.upper()}: {invalid} invalid sequences, the first at byte {position} ({cause})"
    )
    if encoding != UTF8 or control:
        return Unreadable(f"{reason}: this is another kind of file, or damaged", path)
    if invalid > MOSTLY_INVALID * size:
        return Unreadable(f"{reason}: this seems to be text in an older encoding", path, _CONVERT)
    return Unreadable(reason, path, _CONVERT, _REPLACE)
