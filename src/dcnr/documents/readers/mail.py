"""Reads a saved e-mail: its subject as the title, its sender, date and body, and the mails and invitations in it."""

from __future__ import annotations

import base64
import quopri
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from email import message_from_bytes, policy
from email.errors import HeaderParseError
from email.header import decode_header
from email.headerregistry import HeaderRegistry
from email.message import Message
from email.utils import parsedate_to_datetime

from dcnr.base.decoding import decoded
from dcnr.documents.readers.doubts import LEFT_OUT, joined_note
from dcnr.documents.readers.markup import read_html, read_text
from dcnr.documents.readers.passages import Block, Extracted, clean
from dcnr.documents.readers.quotes import with_quotes
from dcnr.errors import InvalidData

_HEADER = re.compile(rb"(?:From .*\n)?(?:[!-9;-~]+:.*\n(?:[ \t].*\n)*+)++")
_POLICY = policy.default.clone(header_factory=HeaderRegistry(use_default_map=False))
"""Reads every header as text. The parser of addresses fails on odd ones, and drops a name in parentheses."""
_ENCODED_WORDS = re.compile(r"(?:=\?[^?\s]+\?[BbQq]\?[ ->@-~]*\?=(?: (?==\?[^?\s]+\?[BbQq]\?))?)+")
_READERS = {"text/html": read_html, "text/plain": read_text}
_CALENDARS = "text/calendar", "application/ics"
_MAILS = "message/rfc822", "message/global"
_ENCRYPTED = "multipart/encrypted", "application/pkcs7-mime", "application/x-pkcs7-mime"
_BOUNDARY = re.compile(rb"(?im)^--(\S+)[ \t]*\r?\ncontent-")
_HTML = re.compile(r"(?i)\s*<(!doctype|html|body|div|p)\b")
_SIGNATURE_LINE = "-- "


def is_mail(data: bytes) -> bool:
    """Whether a text file is the source of a mail, as opposed to a memo that begins with "From:"."""
    header = _HEADER.match(data)
    return bool(header and re.search(rb"(?im)^(mime-version|content-transfer-encoding):", header[0]))


def parsed(data: bytes) -> Message:
    return message_from_bytes(data.removeprefix(b"\xef\xbb\xbf"), policy=_POLICY)


def read_mail(data: bytes) -> Extracted:
    message = parsed(data)
    if not any(name in message for name in ("From", "Date", "Subject")):
        raise InvalidData("it has no sender, date or subject: expected a mail that was saved as EML")
    if message.get_content_type() in _ENCRYPTED:
        raise InvalidData("it is encrypted or sealed: save its text as HTML", reason_code="file_encrypted")
    return _joined([_header(message), _body(message)])._replace(title=_field(message, "Subject"))


def _field(message: Message, name: str) -> str:
    """Returns the text of a header. Old programs write it unencoded, in the charset of the body."""
    raw = next((value for key, value in message.raw_items() if key.lower() == name.lower()), "")
    if not raw.isascii() or "\x1b" in raw:  # ISO-2022-JP is ASCII with escapes.
        label = next(filter(None, message.get_charsets()), "")
        raw, _ = decoded(raw.encode(errors="surrogateescape"), label, errors="replace")
    return _ENCODED_WORDS.sub(_decoded_words, " ".join(raw.split()))


def _decoded_words(words: re.Match[str]) -> str:
    """Decodes a run of encoded words (RFC 2047). The library would take their labels for Python's codecs."""
    try:
        pieces = decode_header(words[0])
    except HeaderParseError:
        return words[0]
    return "".join(decoded(data, (label or "").partition("*")[0], errors="replace")[0] for data, label in pieces)


def _header(message: Message, subject: str = "") -> Extracted:
    fields = {"From": _field(message, "From"), "Date": "", "Subject": subject}
    with suppress(ValueError, OverflowError):
        fields["Date"] = parsedate_to_datetime(_field(message, "Date")).date().isoformat()
    if not fields["Date"] and re.search(r"\d{4}", _field(message, "Date")):  # Some programs write it in their language.
        fields["Date"] = _field(message, "Date")
    return Extracted([Block("\n".join(f"{name}: {text}" for name, text in fields.items() if text))])


def _body(message: Message) -> Extracted:
    """Reads the parts of a mail. An invitation comes last, and once, although programs send it twice."""
    calendars: list[str] = []
    body = _part(message, calendars)
    if not calendars:
        return _joined([body])
    from dcnr.documents.readers.invitation import read_invitation  # icalendar loads slowly.

    words = " ".join(block.text for block in body.blocks)
    return _joined([body, *(read_invitation(text, words) for text in dict.fromkeys(calendars))])


def _part(part: Message, calendars: list[str]) -> Extracted:
    """Reads a part with all parts in it, and adds the texts of its invitations to ``calendars``."""
    kind = part.get_content_type()
    if kind in _CALENDARS:
        calendars.append("\n".join(text_of(part)[0].strip().splitlines()))
        return Extracted([])
    if kind in _MAILS:
        return _forwarded(part)
    if part.get_content_maintype() == "multipart":
        return _multipart(part, calendars)
    if kind in _READERS and part.get_content_disposition() != "attachment":
        return _read(kind, *text_of(part))
    if kind.endswith("-signature"):
        return Extracted([])
    return Extracted(
        [], note=LEFT_OUT + ("pictures" if kind.startswith("image/") else "attachments (add them as files)")
    )


def _read(kind: str, text: str, note: str = "") -> Extracted:
    body = _READERS[kind](text.encode("utf-8-sig", "replace"))  # The mark overrules a label within the HTML.
    return body._replace(blocks=with_quotes(body.blocks, is_mail=True), note=joined_note([note, body.note]))


def _forwarded(part: Message) -> Extracted:
    """Reads an enclosed mail as a quotation."""
    message = part.get_payload(0)
    assert isinstance(message, Message)
    encoding = str(part.get("Content-Transfer-Encoding", "")).strip().lower()
    if encoding == "base64" and not message.keys():  # RFC 2046 forbids encodings here, so the parser ignores them.
        message = parsed(base64.b64decode(f"{message.get_payload()}=="))
    elif encoding == "quoted-printable":
        message = parsed(quopri.decodestring(message.as_bytes()))
    mail = _joined([_header(message, _field(message, "Subject")), _body(message)])
    return mail._replace(blocks=[block._replace(quote=block.quote + 1) for block in mail.blocks])


def _multipart(part: Message, calendars: list[str]) -> Extracted:
    if not part.is_multipart():  # The declared boundary is missing, or does not occur.
        data = part.get_payload(decode=True)
        assert isinstance(data, bytes)
        if boundary := _BOUNDARY.search(data):
            header = b'Content-Type: %b; boundary="%b"' % (
                part.get_content_type().encode(errors="replace"),
                boundary[1],
            )
            if (mended := parsed(header + b"\n\n" + data)).is_multipart():
                return _multipart(mended, calendars)
        text, note = text_of(part)
        return _read("text/html" if _HTML.match(text) else "text/plain", text, note)
    parts = [_part(inner, calendars) for inner in part.get_payload() if isinstance(inner, Message)]
    if part.get_content_subtype() == "alternative":  # The richest is the last (RFC 2046).
        parts = list(_with_text(parts))[-1:] or parts
    if part.preamble and not any(_with_text(parts)):  # The first boundary is missing.
        parts.append(_read("text/plain", *decoded(part.preamble.encode(errors="surrogateescape"), errors="replace")))
    return _joined(parts)


def _with_text(parts: Iterable[Extracted]) -> Iterator[Extracted]:
    return (part for part in parts if any(clean(block.text) for block in part.blocks))


def _joined(parts: list[Extracted]) -> Extracted:
    blocks, note = [block for part in parts for block in part.blocks], joined_note(part.note for part in parts)
    return Extracted(blocks, note=note, invalid="\n".join(part.invalid for part in parts))


def text_of(part: Message) -> tuple[str, str]:
    """Returns the text of a part, and a note if its encoding is a guess."""
    data = part.get_payload(decode=True)
    assert isinstance(data, bytes)
    text, note = decoded(data, part.get_content_charset(""))
    if str(part.get_param("format")).lower() == "flowed":
        text = _unflowed(text, deletes_space=str(part.get_param("delsp")).lower() == "yes")
    return text, note


def _unflowed(text: str, *, deletes_space: bool) -> str:
    """Joins each line that ends in a space with the next one of the same depth of quotation (RFC 3676)."""
    pieces = []
    open_quotes = None  # The quotation marks of a line that goes on.
    for line in text.splitlines():
        content = line.lstrip(">")
        quotes, content = line[: len(line) - len(content)], content.removeprefix(" ")
        if quotes != open_quotes or content == _SIGNATURE_LINE:
            pieces.append(f"\n{quotes} " if quotes else "\n")
        elif not content:
            pieces.append("\n")
        is_flowed = content.endswith(" ") and content != _SIGNATURE_LINE
        pieces.append(content[:-1] if is_flowed and deletes_space else content)
        open_quotes = quotes if is_flowed else None
    return "".join(pieces)
