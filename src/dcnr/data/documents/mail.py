"""Reads a saved e-mail: its subject as the title, its sender and date, and its body."""

from __future__ import annotations

import re
from collections.abc import Iterator
from email import message_from_bytes, policy
from email.message import Message

from dcnr.data.documents.doubts import LEFT_OUT, joined_note
from dcnr.data.documents.markup import read_html, read_text
from dcnr.data.documents.passages import Block, Extracted
from dcnr.decoding import decoded
from dcnr.errors import InvalidData

_HEADER = re.compile(rb"(?:From .*\n)?(?:[!-9;-~]+:.*\n(?:[ \t].*\n)*+)++")
_READERS = {"text/html": read_html, "text/plain": read_text}
_ENCRYPTED = "multipart/encrypted", "application/pkcs7-mime", "application/x-pkcs7-mime"
_SIGNATURE_LINE = "-- "


def is_mail(data: bytes) -> bool:
    """Whether a text file is the source of a mail, as opposed to a memo that begins with "From:"."""
    header = _HEADER.match(data)
    return bool(header and re.search(rb"(?im)^(mime-version|content-transfer-encoding):", header[0]))


def read_mail(data: bytes) -> Extracted:
    message = message_from_bytes(data.removeprefix(b"\xef\xbb\xbf"), policy=policy.default)
    if not any(name in message for name in ("From", "Date", "Subject")):
        raise InvalidData("it has no sender, date or subject: expected a mail that was saved as EML")
    if message.get_content_type() in _ENCRYPTED:
        raise InvalidData("it is encrypted or sealed: save its text as HTML", reason_code="file_encrypted")
    header = [f"From: {message['From']}"] if "From" in message else []
    if sent := getattr(message["Date"], "datetime", None):
        header.append(f"Date: {sent.date().isoformat()}")
    blocks, notes = [Block("\n".join(header))], []
    for part in _shown_parts(message):
        kind = part.get_content_type()
        if kind in _READERS and part.get_content_disposition() != "attachment":
            text, note = _text(part)
            body = _READERS[kind](text.encode())
            blocks += body.blocks
            notes += [note, body.note]
        elif not kind.endswith("-signature"):
            notes.append(LEFT_OUT + ("pictures" if kind.startswith("image/") else "attachments (add them as files)"))
    return Extracted(blocks, str(message.get("Subject", "")), joined_note(notes))


def _shown_parts(message: Message) -> Iterator[Message]:
    """Yields the texts and attachments of a mail. Of alternatives, only the richest counts, which is the last (RFC 2046)."""
    if message.get_content_maintype() != "multipart":
        yield message
        return
    parts = [part for part in message.get_payload() if isinstance(part, Message)]
    if message.get_content_subtype() == "alternative":
        parts = [part for part in parts if part.get_content_type() in _READERS or part.is_multipart()][-1:]
    for part in parts:
        yield from _shown_parts(part)


def _text(part: Message) -> tuple[str, str]:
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
