"""Decides from file names and a user's options whether files are text or a table. Has all lists of extensions, for all readers."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from pathlib import Path, PurePath

from dcnr.errors import UsageError

COMPRESSED = (".gz", ".bz2", ".xz", ".zst")
RECORDS = (".jsonl", ".ndjson")
SEPARATED = (".csv", ".tsv")
NUMPY = (".npy", ".npz")
PARQUET = (".parquet",)
ARROW = (".arrow",)
DATA = (".json", ".tab", ".dat", ".data")
"""Extensions of files that are read as text, but refused if they look like a table or like JSON records."""
MARKUP = (".html", ".htm", ".xhtml")
POINTER = b"version https://git-lfs.github.com/spec/"
POINTED = "a pointer of Git LFS in place of a file: fetch the file itself with `git lfs pull`"
"""Description of a Git LFS pointer file, which begins with ``POINTER`` whatever its extension, for messages."""
SPREADSHEETS = (".xlsx", ".xlsm", ".xls", ".ods")
_KINDS = {
    "JSON Lines": RECORDS,
    "parquet": PARQUET,
    "arrow": ARROW,
    "table": (*SEPARATED, *NUMPY),
    "spreadsheet": SPREADSHEETS,
}
_SAVE = "save its text, or its table as 'CSV UTF-8'"
_MAGIC_NUMBERS = {
    b"PK\x03\x04": f"a zip archive, as are Excel workbooks and docx, odt and epub files: unpack it, or {_SAVE}",
    b"\xd0\xcf\x11\xe0": f"an old Excel workbook or Word document: {_SAVE}",
    b"%PDF-": "a PDF: export its text, or its table as csv",
    b"{\\rtf": "rich text: save it as plain text",
    b"\x1f\x8b": "compressed by gzip: unpack it",
    b"7z\xbc\xaf\x27\x1c": "a 7z archive: unpack it",
    b"SQLite format 3\0": "an SQLite database: export it as JSON Lines or csv",
    b"PAR1": "a parquet file: give it the extension .parquet",
    POINTER: POINTED,
}
"""The first bytes of files that are neither text nor csv, each with a description and advice."""
_TAR_MAGIC = slice(257, 262)
_OF_PROGRAMS = re.compile(r"\..*|~\$.*|.*~|#.*#|(?:eh)?thumbs\.db|desktop\.ini|icon\r|__macosx", re.IGNORECASE)


def kind_of(path: PurePath) -> str:
    """Returns a file's kind by its extension, ignoring compression: JSON Lines, parquet, arrow, table, spreadsheet or text."""
    name = path.name.lower()
    for extension in COMPRESSED:
        name = name.removesuffix(extension)
    return next((kind for kind, extensions in _KINDS.items() if name.endswith(extensions)), "text")


def other_kind(start: bytes) -> str:
    """Returns a description and advice if a file that begins with ``start`` has a known format other than text."""
    if start[_TAR_MAGIC] == b"ustar":
        return "a tar archive: unpack it and add the folder"
    return next((advice for magic, advice in _MAGIC_NUMBERS.items() if start.startswith(magic)), "")


def is_data(path: PurePath) -> bool:
    """Whether the extension says that a file contains data, and not a program or a description."""
    return kind_of(path) != "text" or path.suffix.lower() in (".txt", *COMPRESSED)


def is_of_program(path: PurePath) -> bool:
    """Whether a file below a folder belongs to a program or the system: hidden files, backups, locks, previews."""
    return any(map(_OF_PROGRAMS.fullmatch, path.parts))


def common_kind(files: Sequence[Path]) -> str:
    """Returns the kind of all ``files``; tables with parquet are a ``table``. Raises :class:`UsageError` if mixed or unsupported."""
    kinds: dict[str, Path] = {}
    for path in files:
        kinds.setdefault(kind_of(path), path)
    if kinds.keys() == {"table", "parquet"}:
        kinds = {"table": kinds["table"]}
    if len(kinds) > 1:
        listing = ", ".join(f"{kind} ({path})" for kind, path in kinds.items())
        example = next(iter(kinds.values()))
        raise UsageError(
            f"found files of different kinds: {listing}: add one kind at a time, as with the glob "
            f"'{example.parent}/*{example.suffix}'"
        )
    (kind,) = kinds
    if kind == "spreadsheet":
        raise UsageError(
            f"{kinds[kind]}: a spreadsheet: save its table as csv (in Excel 'CSV UTF-8') and add that file. Only "
            "examples for a chat model are read from XLSX, with `dcnr data add FILE --like RELEASE`"
        )
    if kind == "arrow":
        raise UsageError(f"{kinds[kind]}: an arrow file in a folder or a glob: name each arrow file itself")
    packed = [path for path in files if path.suffix.lower() in COMPRESSED]
    if kind in ("table", "parquet") and packed:
        raise UsageError(f"{packed[0]}: a compressed table: unpack it")
    return kind


def is_table(files: Sequence[Path], *, table_options: bool, text_field: str, has_text: Callable[[Path], bool]) -> bool:
    """Whether ``files`` are read as a table, not as text.

    Parquet files can be either. Options for tables (``table_options``) and ``text_field`` decide; without them they are text
    if each one ``has_text``. Raises :class:`UsageError` for options that do not apply, and as :func:`common_kind`.
    """
    kind = common_kind(files)
    if table_options:
        if kind not in ("table", "parquet"):
            raise UsageError(
                "dtypes, classes, missing values and selected columns apply to tables only, not to text: if this is a table, "
                "give the file the extension .csv"
            )
        if text_field:
            raise UsageError(
                f"text field {text_field!r} reads text, but dtypes, classes, missing values and selected columns apply to "
                "tables only: give one or the other"
            )
        return True
    if kind == "table" and text_field:
        raise UsageError(
            f"{files[0]}: text is read from JSON Lines, parquet and text files, not from tables like this one"
        )
    return kind == "table" or (kind == "parquet" and not text_field and not all(map(has_text, files)))
