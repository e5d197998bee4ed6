"""Sniffs the content of a file from its first bytes: a non-text format, UTF-16 without a byte order mark, JSON, or a table."""

from __future__ import annotations

import codecs
import re
import unicodedata

from dcnr.data.tables.dialect import is_number
from dcnr.model.io.file_kinds import POINTED, POINTER

RECOGNIZED_BYTES = 4096
"""Bytes at the start of a file from which its encoding is guessed."""
CHARACTERS_LEAST = 4
"""Minimum number of characters for guessing an encoding: fewer can be valid text in several."""
LINES_SEEN = 50
_OTHER_KINDS = {
    b"PK\x03\x04": "a zip archive, as are docx, xlsx, odt and epub files: unpack it, or export its text",
    b"%PDF-": "a PDF: export its text",
    b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1": "a file of an old version of Microsoft Office: export its text",
    b"{\\rtf": "rich text: save it as plain text",
    b"7z\xbc\xaf\x27\x1c": "a 7z archive: unpack it",
    b"SQLite format 3\0": "an SQLite database: export its text as JSON Lines",
    b"PAR1": "a parquet file: give it the extension .parquet",
    POINTER: POINTED,
}
"""Magic numbers of non-text files, each with a description and advice."""
_CONTROL = re.compile(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
_UNMARKED = {"utf-16-le": "UTF-16", "utf-16-be": "UTF-16", "utf-32-le": "UTF-32", "utf-32-be": "UTF-32"}
_COMMON = (("gb2312", 0xD7), ("big5", 0xC6), ("shift_jis", 0x97), ("euc_kr", 0xFF))
"""Legacy CJK encodings, with the highest lead byte of their common characters: nearly all of real text, a third of misdecoded bytes."""
_ARRAY = re.compile(r"\s*\[\s*\{")
_LINES = re.compile(r"\s*\{.*\}[^\S\n]*\n\s*\{.*\}")
_OBJECT = re.compile(r'\s*\{\s*"[^"\n]*"\s*:\s*\[\s*\{')
_TABLE = re.compile(r'\s*\{\s*"[^"\n]*"\s*:\s*\{\s*"0"\s*:')
"""Matches the default JSON of pandas: the values of each column by row number."""
_PAGE = re.compile(r"\s*(<\?xml[^>]*>\s*)?(<!--.*?-->\s*)*+<(!doctype\s+html|html)\b", re.IGNORECASE | re.DOTALL)
_SEPARATORS = {"\t": "tabs", ";": "semicolons", ",": "commas", "|": "vertical bars", None: "spaces"}


def has_control(data: bytes) -> bool:
    """Whether there are control characters that text does not have in any encoding of single bytes."""
    return _CONTROL.search(data) is not None


def other_kind(data: bytes) -> str:
    """Returns a description and advice if ``data`` begins a known non-text format; otherwise ''."""
    if data[257:262] == b"ustar":
        return "a tar archive: unpack it and add the folder"
    return next((advice for begin, advice in _OTHER_KINDS.items() if data.startswith(begin)), "")


def unmarked(data: bytes) -> str:
    """Returns ``UTF-16`` or ``UTF-32`` if a file's first bytes are text in that encoding without a byte order mark; otherwise ''."""
    data = data[:RECOGNIZED_BYTES]
    try:
        codecs.utf_8_decode(data, "strict", False)
    except UnicodeDecodeError:
        pass
    else:
        # In the alphabets whose UTF-16 is also valid UTF-8, one byte of each letter is the number of the alphabet.
        if not has_control(data) or sum(byte < 0x20 for byte in data) < 0.2 * len(data):
            return ""
    for encoding, name in _UNMARKED.items():
        try:
            text = codecs.getincrementaldecoder(encoding)().decode(data)
        except UnicodeDecodeError:
            continue
        if len(text) >= CHARACTERS_LEAST and sum(map(_is_common, text)) >= 0.9 * len(text):
            return name
    return ""


def _is_common(character: str) -> bool:
    if character < "\u2070" or character > "\uffff":
        return character in "\t\n\r\f\v" or unicodedata.category(character)[0] != "C"
    for encoding, highest in _COMMON:
        code = character.encode(encoding, "ignore")
        # Rare syllables of Korean take more than two bytes.
        if 0 < len(code) <= 2 and code[0] <= highest:
            return True
    return False


def structure(text: str) -> tuple[str, str]:
    """Returns the structured format that a text resembles (JSON, HTML, a table) and advice on adding it; ``("", "")`` for plain text."""
    if _ARRAY.match(text):
        return "an array of records", "give the file the extension .jsonl"
    if _LINES.match(text):
        return "one record on each line", "give the file the extension .jsonl"
    if _OBJECT.match(text):
        return "records in JSON", "save each on a line of its own, in a file with the extension .jsonl"
    if _TABLE.match(text):
        return "a table in JSON", "save it as a table, with the extension .csv"
    if _PAGE.match(text):
        return "a web page", "save its text without the markup"
    separator = _separator(text)
    if separator == "spaces":
        return "a table separated by spaces", "separate its columns by commas, and give the file the extension .csv"
    if separator:
        return f"a table separated by {separator}", "give the file the extension .csv"
    return "", ""


def _separator(text: str) -> str:
    """Returns the name of the column separator if a text looks like a table (equal field counts, a numeric column); otherwise ''."""
    # The last line may be incomplete.
    lines = [line for line in text.splitlines()[: LINES_SEEN + 1] if line.strip()]
    if len(lines) < 4:
        return ""
    for separator, name in _SEPARATORS.items():
        rows = [[cell.strip(' "') for cell in line.split(separator)] for line in lines[:-1]]
        if len(rows[0]) < 2 or len({len(row) for row in rows}) > 1:
            continue
        numbers = [all(is_number(cell.replace(",", ".")) for cell in column) for column in zip(*rows[1:], strict=True)]
        # Words are also separated by spaces, so all columns must have numbers.
        if all(numbers) or (any(numbers) and separator is not None):
            return name
    return ""
