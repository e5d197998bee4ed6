"""Reads documents as a stream: text files, and the text field of JSON Lines and parquet files, compressed or not.

A text file is one document, a record is one document. Memory does not depend on the size of a file.
"""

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
"""Documents are read in pieces of this length."""
READ_BYTES = 1 << 18
RECORD_BYTES_MOST = 160 << 20
"""Most memory for a line of a JSON Lines file, whose text takes as much again. A character takes 1 to 4 bytes."""
BATCH_RECORDS = 256
BATCH_BYTES = 8 << 20
"""So much is read of a parquet file at a time, if its records are of similar lengths."""
COUNTED_BYTES = 64 << 20
"""Invalid sequences are counted in this much of a file after the first one."""
MOSTLY_INVALID = 0.3
"""With this many invalid sequences per byte, little would remain of the text if they were replaced."""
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
"""A piece of a document, and whether it is the last one."""


def has_text(path: Path) -> bool:
    """Whether a parquet file has a field ``text`` with strings."""
    try:
        from pyarrow import ArrowException, parquet, types

        schema = parquet.read_schema(path)
    except (ImportError, OSError, ArrowException):
        return False  # Whoever reads the file explains it.
    kinds = [field.type for field in schema if field.name == TEXT_FIELD]
    return len(kinds) == 1 and (types.is_string(kinds[0]) or types.is_large_string(kinds[0]))


class Unreadable(InvalidData):
    """A file is not text, or damaged. ``remedy``: what to do with such a file. ``option``: how to read it as it is, which changes how
    all files are read."""

    def __init__(self, reason: str, path: Path = Path(), remedy: str = "", option: str = "") -> None:
        super().__init__(". ".join(filter(None, (reason, remedy, option))))
        self.reason = reason
        self.path = path
        self.remedy = remedy
        self.option = option


@dataclass(slots=True)
class Corpus:
    """Documents in files, which can be read several times.

    ``text_field``: the field of a record with the text. ``invalid_utf8``: ``refuse`` or ``replace``.
    """

    files: Sequence[Path]
    text_field: str = ""
    invalid_utf8: str = "refuse"
    replaced: int = 0
    """Invalid sequences that the last reading replaced."""
    read_bytes: int = 0
    """Bytes of files that the current reading has passed."""
    looks_like: str = ""
    """What the files seem to be if they are read as text but look like a table or JSON, and how to add them as that."""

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
        """What the files are, in words."""
        kind = kind_of(self.files[0])
        return "text" if kind == "text" else f"text, from the field {self.text_field or TEXT_FIELD!r} of {kind}"

    def pieces(self) -> Iterator[Chunk]:
        """The documents in the order of the files, without empty ones.

        Raises :class:`Unreadable` for a file that is not text, and :class:`InvalidData` for what is wrong in a record. Both name the
        file and the reason.
        """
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

    def unreadable(self, files: Iterable[Path], passed: Callable[[int], None]) -> Iterator[Unreadable]:
        """The errors of all ``files`` that are not text, or damaged. ``passed`` is called with the bytes that have been read."""
        for path in files:
            before = self.read_bytes
            try:
                # A parquet file that is damaged has no field with text, so it is not among them.
                for _ in () if kind_of(path) == "parquet" else self._decoded(path):
                    passed(self.read_bytes)
            except Unreadable as error:
                yield error
            self.read_bytes = before + path.stat().st_size

    # --- text ----------------------------------------------------------------------------------------------

    def _text(self, path: Path) -> Generator[Chunk]:
        waiting = ""
        for text in self._decoded(path):
            if path == self.files[0] and not waiting:
                self._recognize(path, text)
            waiting += text
            # One piece waits, because the last one is marked.
            while len(waiting) > PIECE_CHARACTERS:
                yield waiting[:PIECE_CHARACTERS], False
                waiting = waiting[PIECE_CHARACTERS:]
        if waiting:
            yield waiting, True

    def _recognize(self, path: Path, beginning: str) -> None:
        """Raises :class:`InvalidData` for JSON and tables whose extension says that they are data.

        Among other files, as in a folder with programs, they are text like them.
        """
        if len({one.suffix.lower() for one in self.files}) > 1 or path.suffix.lower() in MARKUP:
            return
        found, remedy = structure(beginning)
        if found and path.suffix.lower() in DATA:
            raise InvalidData(f"{path}: {found}: {remedy}")
        self.looks_like = found and f"{found}, but is read as text; if that is not what you want, {remedy}"

    def _decoded(self, path: Path) -> Iterator[str]:
        """The text of a file as it comes."""
        with _opened(path) as (file, raw):
            data = _read(path, file, READ_BYTES)
            encoding, mark = next(((name, mark) for mark, name in MARKS if data.startswith(mark)), ("utf-8", b""))
            if not mark:
                _refuse_other_kinds(path, data)
            data = data[len(mark) :]
            decode = _DECODERS[encoding]
            passed, begun = len(mark), self.read_bytes
            while True:
                more = _read(path, file, READ_BYTES)
                try:
                    text, used = decode(data, "strict", not more)
                except UnicodeDecodeError as error:
                    if self.invalid_utf8 == "refuse":
                        raise _invalid(path, file, data + more, encoding, passed, error) from error
                    text, used = decode(data, "replace", not more)
                    self.replaced += _replaced(text, data[:used], encoding)
                yield text
                self.read_bytes = begun + raw.tell()
                passed += used
                data = data[used:] + more
                if not more and not data:
                    return

    # --- records -------------------------------------------------------------------------------------------

    def _records(self, path: Path) -> Generator[Chunk]:
        """The text of the records in a JSON Lines file, or in a JSON array, which people give the same extension."""
        texts = self._decoded(path)
        first = next(texts).removeprefix("\ufeff")
        is_array, parts = bool(json_array.BEGINNING.match(first)), chain((first,), texts)
        records = json_array.elements(path, parts, RECORD_BYTES_MOST) if is_array else self._json_lines(path, parts)
        wanted = self.text_field or TEXT_FIELD
        for number, record in records:
            where = f"{path}: line {number}"
            if not isinstance(record, dict):
                found = json.dumps(record, ensure_ascii=False)[:40]
                raise InvalidData(f"{where}: found {found!r}, expected a JSON object with a field {wanted!r}")
            field = spelled(wanted, record)
            if not isinstance(record.get(field), str) and (told := chat_advice(path, record, field, is_array)):
                raise InvalidData(f"{where}: {told}")
            if field not in record:
                raise InvalidData(f"{where}: {_no_field(field, list(record))}; tables are read from csv and parquet")
            yield from self._of_record(where, field, record[field])

    def _json_lines(self, path: Path, texts: Iterable[str]) -> Iterator[tuple[int, object]]:
        """The value of each line that is not empty, with the number of the line."""
        for number, line in enumerate(self._lines(path, texts), 1):
            if not line.strip():
                continue
            try:
                record = json.loads(line)
            except (ValueError, RecursionError) as error:
                found = name_at(line, getattr(error, "pos", len(line))) or repr(line[:40])
                reason = "`jq -c . FILE` writes each record on one line" if line.strip() == "{" else error
                raise InvalidData(
                    f"{path}: line {number}: found {found}, expected one JSON object a line: {reason}"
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
            # Without a buffer, a whole group of rows would be in memory.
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
        # Each piece alone, because a copy of the text could take much memory.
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


def _no_field(field: str, found: Sequence[str]) -> str:
    return f"no field {field!r}, found {', '.join(found) or 'none'}: name the one with the text with --text-field"


# --- bytes -------------------------------------------------------------------------------------------------


@contextmanager
def _opened(path: Path) -> Iterator[tuple[IO[bytes], IO[bytes]]]:
    """A file as it is read, decompressed if it is compressed, and as it is stored."""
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
    if told := other_kind(data):
        raise Unreadable(f"{path}: not text but {told}", path)
    if found := unmarked(data):
        raise Unreadable(
            f"{path}: this is {found} without a byte order mark: save it as UTF-8, or with a byte order mark", path
        )


def _replaced(text: str, data: bytes, encoding: str) -> int:
    """Number of invalid sequences in ``data``, which may itself contain U+FFFD."""
    return text.count("\ufffd") - data.count("\ufffd".encode(encoding))


def _invalid(
    path: Path, file: IO[bytes], data: bytes, encoding: str, passed: int, error: UnicodeDecodeError
) -> Unreadable:
    """The error for a file with invalid text, whose rest is read to count. ``passed``: bytes before ``data``."""
    found = size = 0
    control = False
    while data:
        more = _read(path, file, READ_BYTES) if size < COUNTED_BYTES else b""
        text, used = _DECODERS[encoding](data, "replace", not more)
        found += _replaced(text, data[:used], encoding)
        control = control or has_control(data)
        size += used
        data = data[used:] + more
    reason = (
        f"{path}: not valid {encoding[:6].upper().rstrip('-')}: {found} invalid sequences, the first at byte "
        f"{passed + error.start} ({error.reason})"
    )
    if encoding != "utf-8" or control:
        return Unreadable(f"{reason}: this is another kind of file, or damaged", path)
    if found > MOSTLY_INVALID * size:
        return Unreadable(f"{reason}: this seems to be text in an older encoding", path, _CONVERT)
    return Unreadable(reason, path, _CONVERT, _REPLACE)
