"""Turns the bytes of users' files into text: documents, mail, tables, examples, model files and settings alike."""

from __future__ import annotations

import codecs
import re
from collections.abc import Iterable
from itertools import chain

from dcnr.errors import InvalidData

UTF8 = "utf-8"
SAMPLE_BYTES = 200_000
"""Bytes from which the detector guesses an encoding. More do not improve its guess."""
_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF8: UTF8,
    # UTF-32 comes first, because its mark begins with that of UTF-16.
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_WIDE = ("utf-16", "utf-32")
_SUPERSETS = {"gbk": "gb18030", "euc_jp": "euc_jis_2004"}
"""Python's codecs that lack characters which browsers read, with the codecs that have them."""
_LIKE_UTF8 = ("gb18030", "big5hkscs", "cp932", "cp949", "euc_jis_2004", "cp874")
_CHANCE_CHARACTERS = 4
"""So few characters in one of :data:`_LIKE_UTF8` may be valid UTF-8 by chance, so their label is trusted."""
_CHARACTERS_PER_NUL = 30
"""A decoded file with several NULs, more than one in this many characters, is binary."""
_WESTERN = "cp1252"
_WESTERN_PRIOR = 0.01
"""Is added to the detector's confidence in Windows-1252, the most common of the old encodings. It decides only where
no language fits, as in a list of names: the confidence in prose is about ten times as high."""
_CELL_END = re.compile(rb"\t|[,;](?! )")
_CONTROL = re.compile(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
_END_OF_DOS_FILE = b"\x1a"
_JIS_RUN = re.compile(rb"\x1b(\$[@B]|\([BJI])([^\x1b]*)")


def encoding_of(blocks: Iterable[bytes], label: str = "") -> str:
    """Returns the Python codec of a file, whose ``blocks`` are read once, in bounded memory.

    A byte order mark decides, then valid UTF-8, then the ``label`` that the file declares, then the detector. Damaged
    UTF-8 and binary data count as UTF-8, so that decoding them fails at the first invalid byte.
    """
    blocks = iter(blocks)
    start = next(blocks, b"")
    for mark, encoding in _BYTE_ORDER_MARKS.items():
        if start.startswith(mark):
            return encoding
    characters, invalid_bytes, sample = _scan(chain([start], blocks))
    start = start[:SAMPLE_BYTES]
    is_binary = has_control(start.rstrip(_END_OF_DOS_FILE))
    # In UTF-16 of most alphabets, every second byte is below the space, and the whole may be valid UTF-8.
    may_be_wide = is_binary and sum(byte < ord(" ") for byte in start) > len(start) / 3
    if may_be_wide and (encoding := _detected(start)).startswith(_WIDE):
        return encoding
    declared = _codec_of(label)
    if invalid_bytes and declared == UTF8:  # Older encodings have few valid sequences of UTF-8, and only by chance.
        return UTF8 if is_binary or characters >= invalid_bytes else _detected(sample)
    if invalid_bytes or (declared in _LIKE_UTF8 and characters <= _CHANCE_CHARACTERS):
        return declared
    # The label of ASCII matters for 7-bit encodings, such as ISO-2022-JP.
    return UTF8 if characters or declared.startswith(_WIDE) else declared


def decoded(data: bytes, label: str = "", errors: str = "strict") -> tuple[str, str]:
    """Returns a file's text, and a note if its encoding is a guess or if bytes were replaced.

    Raises :class:`InvalidData` for damaged text and binary data. With a ``label`` or with ``errors="replace"``, invalid
    bytes become U+FFFD instead, as in browsers.
    """
    encoding = encoding_of([data], label)
    note = "" if is_unicode(encoding) or encoding == _codec_of(label) else f"its encoding was guessed as {encoding}"
    if encoding == "iso2022_jp":
        data, encoding = _JIS_RUN.sub(_as_euc, data), _SUPERSETS["euc_jp"]
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        if errors == "strict" and not label:
            line = data[: error.start].decode(encoding, "replace").count("\n") + 1
            raise InvalidData(
                f"line {line}: {undecodable(error.object[error.start])}", reason_code="file_encoding"
            ) from error
        text = data.decode(encoding, "replace")
        note = f"some of its bytes are not {encoding.upper()}, and were replaced"
    if errors == "strict" and text.count("\0") > 1 + len(text) / _CHARACTERS_PER_NUL:
        raise InvalidData("it is no text, or its encoding is unknown: save it as UTF-8", reason_code="file_encoding")
    return text.removeprefix("\ufeff"), note


def is_unicode(encoding: str) -> bool:
    return encoding.startswith("utf")


def encoding_note(encoding: str) -> str:
    """Names the encoding of a dataset's file, which has no label, for the user."""
    return encoding.upper() if is_unicode(encoding) else f"{encoding} (guessed; if letters are wrong, save it as UTF-8)"


def undecodable(byte: int) -> str:
    """Returns the message, with advice, for a byte that is invalid in the encoding of its file."""
    return (
        f"found the byte {byte:#04x}, which is invalid in the file's encoding. The file is damaged, mixes encodings, "
        "or is no text: save it as UTF-8"
    )


def has_control(data: bytes) -> bool:
    """Whether there are control characters that text does not have in any encoding of single bytes."""
    return _CONTROL.search(data) is not None


def _scan(blocks: Iterable[bytes]) -> tuple[int, int, bytes]:
    """Reads a file as UTF-8. Returns the numbers of its non-ASCII characters and of its invalid bytes, and a sample.

    The sample has only the lines and cells that are not ASCII, however far apart they are. The others fit every
    encoding, and would dilute the evidence.
    """
    decoder = codecs.getincrementaldecoder(UTF8)("ignore")
    characters = invalid_bytes = 0
    sample = bytearray()
    for block in blocks:
        if block.isascii():
            continue
        text = decoder.decode(block)
        characters += len(text) - len(text.encode("ascii", "ignore"))
        invalid_bytes += len(block) - len(text.encode())
        if invalid_bytes and len(sample) < SAMPLE_BYTES:
            cells = (cell for line in block.splitlines() if not line.isascii() for cell in _CELL_END.split(line))
            sample += b"".join(cell + b"\n" for cell in cells if not cell.isascii())
    return characters, invalid_bytes, bytes(sample)


def _detected(sample: bytes) -> str:
    import chardet  # It takes longer to import than most files take to read.

    guesses = chardet.detect_all(
        sample,
        ignore_threshold=True,
        # The code pages of DOS, classic Mac OS and ISO 8859 would win against Windows-1252 in many short files.
        encoding_era=chardet.EncodingEra.MODERN_WEB,
        max_bytes=SAMPLE_BYTES,
        prefer_superset=True,
        compat_names=False,
        no_match_encoding=None,
    )
    best = max(
        guesses, key=lambda guess: guess["confidence"] + (_WESTERN_PRIOR if guess["encoding"] == _WESTERN else 0)
    )
    return best["encoding"] or UTF8


def _codec_of(label: str) -> str:
    """Returns the codec for a charset label as browsers read it, or else as Python does; UTF-8 if neither knows it."""
    if not label:
        return UTF8
    import webencodings

    try:
        web = webencodings.lookup(label)
        if web and web.name not in ("replacement", "x-user-defined"):
            return _SUPERSETS.get(web.codec_info.name, web.codec_info.name)
        b"text".decode(label, "replace")  # Mail has encodings that browsers refuse, such as UTF-7.
    except (LookupError, ValueError):
        return UTF8
    return codecs.lookup(label).name


def _as_euc(run: re.Match[bytes]) -> bytes:
    """Rewrites a run of ISO-2022-JP as EUC-JP, because Python's codec lacks the symbols of Windows, such as ① and ㈱."""
    if run[1] in (b"(B", b"(J"):
        return run[2]
    prefix = b"\x8e" if run[1] == b"(I" else b""  # Half-width katakana.
    return re.sub(rb"[!-~]", lambda byte: prefix + bytes([byte[0][0] | 0x80]), run[2])
