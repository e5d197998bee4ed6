"""Streams documents from text, JSON Lines and parquet files, compressed or not, in bounded memory. Each text file or record is one."""

from __future__ import annotations

import bz2
import codecs
import gzip
import json
import lzma
import re
import sys
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import IO, Any

from zstandard import ZstdError

from dcnr.data.text import json_array
from dcnr.data.text.chats import chat_advice
from dcnr.data.text.sniffing import has_control, other_kind, structure, unmarked
from dcnr.data.text.zstd_reader import ZstdReader
from dcnr.dataservice.file_kinds import DATA, MARKUP, common_kind, kind_of
from dcnr.errors import InvalidData, UsageError
from dcnr.model.file_encoding import MARKS
from dcnr.model.invisible import name_at
from dcnr.session.columns import spelled

PIECE_CHARACTERS = 1 << 16
"""Characters per chunk in which the documents of a text dataset are streamed, to bound memory."""
READ_BYTES = 1 << 18
RECORD_BYTES_MOST = 160 << 20
"""Memory limit for one line of a JSON Lines file; its parsed text takes as much again. A character takes 1 to 4 bytes."""
BATCH_RECORDS = 256
BATCH_BYTES = 8 << 20
"""Bytes read from a parquet file at a time, if its records are of similar lengths."""
COUNTED_BYTES = 64 << 20
"""Bytes of a file, from its first invalid sequence on, in which invalid sequences are counted for the error message."""
MOSTLY_INVALID = 0.3
"""Invalid sequences per byte above which replacing them is not offered, because little of the text would remain."""
_CONVERT = (
    "Save text in an older encoding as UTF-8: `iconv -f WINDOWS-1252 -t UTF-8 OLD > NEW`, or with another encoding, such as "
    "WINDOWS-1251, SHIFT_JIS or GBK"
)
_REPLACE = "Where text is damaged, `dcnr data add --invalid-utf8 replace` puts U+FFFD in the place of invalid sequences"
TEXT_FIELD = "text"
_DECOMPRESSORS: dict[bytes, Callable[..., Any]] = {
    rb"\x1f\x8b": gzip.open,
    rb"BZh": bz2.open,
    rb"\xfd7zXZ\0": lzma.open,
    # A data frame or a skippable frame (RFC 8878), which some programs write first.
    rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18": ZstdReader,
}
"""Readers of compressed files, by the pattern of their magic number."""
_DAMAGED = (OSError, EOFError, zlib.error, lzma.LZMAError, ZstdError, ValueError)
_DECODERS: dict[str, Callable[[bytes, str, bool], tuple[str, int]]] = {
    "utf-8": codecs.utf_8_decode,
    "utf-16-le": codecs.utf_16_le_decode,
    "utf-16-be": codecs.utf_16_be_decode,
    "utf-32-le": codecs.utf_32_le_decode,
    "utf-32-be": codecs.utf_32_be_decode,
}

Chunk = tuple[str, bool]
"""A chunk of a document's text, and whether it is the document's last."""


def has_text(path: Path) -> bool:
    """Whether a parquet file has a field ``text`` with strings."""
    try:
        from pyarrow import ArrowException, parquet, types

        schema = parquet.read_schema(path)
    except (ImportError, OSError, ArrowException):
        return False  # The file's reader reports the error.
    kinds = [field.type for field in schema if field.name == TEXT_FIELD]
    return len(kinds) == 1 and (types.is_string(kinds[0]) or types.is_large_string(kinds[0]))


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
    """A text dataset's documents, streamed from files on each pass. ``text_field``: of records. ``invalid_utf8``: refuse or replace."""

    files: Sequence[Path]
    text_field: str = ""
    invalid_utf8: str = "refuse"
    replaced: int = 0
    """Number of invalid byte sequences that the last pass over the files replaced."""
    read_bytes: int = 0
    """Progress of the current pass over the files, in bytes on disk."""
    looks_like: str = ""
    """Warning with advice if the files are read as text but look like a table or JSON; '' = none."""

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
                for _ in () if kind_of(path) == "parquet" else self._decoded(path):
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
        if resembles and path.suffix.lower() in DATA:
            raise InvalidData(f"{path}: {resembles}: {remedy}")
        self.looks_like = resembles and f"{resembles}, but is read as text; if that is not what you want, {remedy}"

    def _decoded(self, path: Path) -> Iterator[str]:
        """Yields the decompressed and decoded text of a file, block by block."""
        with _opened(path) as (file, raw):
            data = _read(path, file, READ_BYTES)
            encoding, mark = next(((name, mark) for mark, name in MARKS if data.startswith(mark)), ("utf-8", b""))
            if not mark:
                _refuse_other_kinds(path, data)
            data = data[len(mark) :]
            decode = _DECODERS[encoding]
            offset, bytes_before = len(mark), self.read_bytes
            while True:
                more = _read(path, file, READ_BYTES)
                try:
                    text, used = decode(data, "strict", not more)
                except UnicodeDecodeError as error:
                    if self.invalid_utf8 == "refuse":
                        raise _invalid(path, file, data + more, encoding, offset, error) from error
                    text, used = decode(data, "replace", not more)
                    self.replaced += _replaced(text, data[:used], encoding)
                yield text
                self.read_bytes = bytes_before + raw.tell()
                offset += used
                data = data[used:] + more
                if not more and not data:
                    return

    # --- records -------------------------------------------------------------------------------------------

    def _records(self, path: Path) -> Generator[Chunk]:
        """Yields the documents of a JSON Lines file, or of a JSON array, which people give the same extension."""
        texts = self._decoded(path)
        first = next(texts).removeprefix("\ufeff")
        is_array, parts = bool(json_array.BEGINNING.match(first)), chain((first,), texts)
        records = json_array.elements(path, parts, RECORD_BYTES_MOST) if is_array else self._json_lines(path, parts)
        requested_field = self.text_field or TEXT_FIELD
        for number, record in records:
            where = f"{path}: line {number}"
            if not isinstance(record, dict):
                excerpt = json.dumps(record, ensure_ascii=False)[:40]
                raise InvalidData(
                    f"{where}: found {excerpt!r}, expected a JSON object with a field {requested_field!r}"
                )
            field = spelled(requested_field, record)
            if not isinstance(record.get(field), str) and (advice := chat_advice(path, record, field, is_array)):
                raise InvalidData(f"{where}: {advice}")
            if field not in record:
                raise InvalidData(f"{where}: {_no_field(field, list(record))}; tables are read from csv and parquet")
            yield from self._of_record(where, field, record[field])

    def _json_lines(self, path: Path, texts: Iterable[str]) -> Iterator[tuple[int, object]]:
        """Yields the line number and the parsed JSON value of each non-empty line."""
        for number, line in enumerate(self._lines(path, texts), 1):
            if not line.strip():
                continue
            try:
                record = json.loads(line)
            except (ValueError, RecursionError) as error:
                excerpt = name_at(line, getattr(error, "pos", len(line))) or repr(line[:40])
                reason = "`jq -c . FILE` writes each record on one line" if line.strip() == "{" else error
                raise InvalidData(
                    f"{path}: line {number}: found {excerpt}, expected one JSON object a line: {reason}"
                ) from error
            yield number, record

    def _lines(self, path: Path, texts: Iterable[str]) -> Iterator[str]:
        line = ""
        for text in texts:
            first, *others = text.split("\n")
            line += first  # Python extends it in place.
            if sys.getsizeof(line) > RECORD_BYTES_MOST:
                raise InvalidData(f"{path}: found a line of {len(line):,} characters or more: divide it")
            if others:
                yield line
                yield from others[:-1]
                line = others[-1]
        yield line

    def _parquet(self, path: Path) -> Generator[Chunk]:
        try:
            import pyarrow
            from pyarrow import parquet
        except ImportError as error:
            raise UsageError(f"{path}: parquet needs pyarrow: pip install 'dcnr[parquet]'") from error
        begun, size = self.read_bytes, path.stat().st_size
        try:
            # Without a buffer, a whole row group would be in memory.
            with parquet.ParquetFile(path, buffer_size=1 << 20, pre_buffer=False) as table:
                field = spelled(self.text_field or TEXT_FIELD, table.schema_arrow.names)
                if field not in table.schema_arrow.names:
                    raise InvalidData(f"{path}: {_no_field(field, table.schema_arrow.names)}")
                row, rows = 0, table.metadata.num_rows
                for group in range(table.num_row_groups):
                    stored = table.metadata.row_group(group)
                    # Records can be complete books.
                    count = max(1, min(BATCH_RECORDS, BATCH_BYTES * stored.num_rows // max(1, stored.total_byte_size)))
                    for batch in table.iter_batches(batch_size=count, row_groups=[group], columns=[field]):
                        for value in batch.column(0):
                            row += 1
                            yield from self._of_record(f"{path}: row {row}", field, value.as_py())
                        self.read_bytes = begun + size * row // rows
        except (pyarrow.ArrowException, OSError) as error:
            raise InvalidData(f"{path}: cannot be read: {error}") from error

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
def _opened(path: Path) -> Iterator[tuple[IO[bytes], IO[bytes]]]:
    """Opens a file, and yields the stream of its decompressed content and the underlying file."""
    try:
        raw = path.open("rb")
    except OSError as error:
        raise Unreadable(f"{path}: cannot be read: {error.strerror or error}", path) from error
    with raw:
        begin = raw.read(6)
        raw.seek(0)
        opener = next((opener for magic, opener in _DECOMPRESSORS.items() if re.match(magic, begin)), None)
        with opener(raw) if opener else raw as file:
            yield file, raw


def _read(path: Path, file: IO[bytes], size: int) -> bytes:
    try:
        return file.read(size)
    except _DAMAGED as error:
        raise Unreadable(f"{path}: cannot be read, it may be incomplete: {error}", path) from error


def _refuse_other_kinds(path: Path, data: bytes) -> None:
    """Raises :class:`Unreadable` for bytes that could pass as text but are something else."""
    if description := other_kind(data):
        raise Unreadable(f"{path}: not text but {description}", path)
    if encoding := unmarked(data):
        raise Unreadable(
            f"{path}: this is {encoding} without a byte order mark: save it as UTF-8, or with a byte order mark", path
        )


def _replaced(text: str, data: bytes, encoding: str) -> int:
    """Counts the invalid byte sequences that became U+FFFD when ``data`` was decoded to ``text``, not those that it already had."""
    return text.count("\ufffd") - data.count("\ufffd".encode(encoding))


def _invalid(
    path: Path, file: IO[bytes], data: bytes, encoding: str, offset: int, error: UnicodeDecodeError
) -> Unreadable:
    """Builds the error for badly encoded text, reading on to count the invalid sequences. ``offset``: bytes before ``data``."""
    invalid = size = 0
    control = False
    while data:
        more = _read(path, file, READ_BYTES) if size < COUNTED_BYTES else b""
        text, used = _DECODERS[encoding](data, "replace", not more)
        invalid += _replaced(text, data[:used], encoding)
        control = control or has_control(data)
        size += used
        data = data[used:] + more
    reason = (
        f"{path}: not valid {encoding[:6].upper().rstrip('-')}: {invalid} invalid sequences, the first at byte "
        f"{offset + error.start} ({error.reason})"
    )
    if encoding != "utf-8" or control:
        return Unreadable(f"{reason}: this is another kind of file, or damaged", path)
    if invalid > MOSTLY_INVALID * size:
        return Unreadable(f"{reason}: this seems to be text in an older encoding", path, _CONVERT)
    return Unreadable(reason, path, _CONVERT, _REPLACE)
