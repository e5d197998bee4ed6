"""Detects the Unicode encoding of hand-written files (model files, config files, invites and keys), and the byte order mark of any file."""

from __future__ import annotations

_MARKS = (
    # UTF-32 comes first, because its byte order mark begins with that of UTF-16.
    (b"\xff\xfe\x00\x00", "utf-32-le"),
    (b"\x00\x00\xfe\xff", "utf-32-be"),
    (b"\xff\xfe", "utf-16-le"),
    (b"\xfe\xff", "utf-16-be"),
)


def marked_encoding(start: bytes) -> tuple[str, bytes]:
    """Returns the codec and the byte order mark of a UTF-16 or UTF-32 file that begins with ``start``; otherwise ``("utf-8", b"")``."""
    for mark, encoding in _MARKS:
        if start.startswith(mark):
            return encoding, mark
    return "utf-8", b""


def decoded(data: bytes, errors: str = "strict") -> str:
    """Decode UTF-8, or UTF-16 or UTF-32 as shown by a byte order mark or by zero bytes. Raises :class:`UnicodeDecodeError`."""
    return data.decode(_encoding(data), errors).removeprefix("\ufeff")


def _encoding(data: bytes) -> str:
    encoding, mark = marked_encoding(data)
    if mark:
        return encoding
    # Without a mark, the first character must be ASCII.
    match [byte == 0 for byte in data[:4]]:
        case [False, True, True, True]:
            return "utf-32-le"
        case [True, True, True, False]:
            return "utf-32-be"
        case [False, True, *_]:
            return "utf-16-le"
        case [True, False, *_]:
            return "utf-16-be"
    return "utf-8"


def undecodable(error: UnicodeDecodeError) -> str:
    """Returns the message, with advice, for a file that cannot be decoded."""
    encoding = error.encoding.upper()[:6].rstrip("-")
    older = " (an older encoding, such as Windows-1252)" if encoding == "UTF-8" else ""
    return f"found bytes that are not {encoding}{older}: save the file as UTF-8"
