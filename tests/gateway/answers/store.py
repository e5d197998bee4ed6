"""The documents of a network, with an orchestrator's replies about them."""

from __future__ import annotations

import asyncio
import hashlib
from pathlib import Path
from typing import Any

from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.documents.encoder_pieces import manifest_of, pieces_of
from dcnr.ids import sha256_of
from dcnr.protocol import messages as m
from dcnr.protocol.messages.documents import NEVER_ANY

CLUB = {
    "pool": "The swimming pool is in Mill Street. It opens at 7 and closes at 21. A ticket costs 4 euros.",
    "library": "The library lends books for three weeks. It closes at 18, and closes early on holidays.",
    "board": "Anna Berg is the treasurer of the club. The membership fee is 60 euros a year.",
}


class Store:
    """Implements ``Calls``. ``error`` is raised by every request, and texts are only read while ``readable`` is set."""

    def __init__(self, **texts: str) -> None:
        self.documents: dict[str, tuple[int, str, bytes]] = {}
        self.dates: dict[str, str] = {}
        self.encoder, self.encoder_off = "", False
        self.pieces: dict[str, bytes] = {}
        self.corrections: list[m.CorrectionInfo] = []
        self.requests: list[m.Message] = []
        self.error: Exception | None = None
        self.trusted_only, self.community = False, ""
        self._has_had_texts = False
        self.readable = asyncio.Event()
        self.readable.set()
        for name, text in texts.items():
            self.add(name, text)

    def add(self, name: str, *texts: str, title: str = "", heading: str = "", date: str = "") -> None:
        passages = tuple(Passage(title=title, heading=heading, text=text) for text in texts)
        data = DocumentText(name=name, title=title, source_sha256="", passages=passages).to_bytes()
        number = max((one[0] for one in self.documents.values()), default=0) + 1
        self.documents[name] = number, f"document-{hashlib.sha256(data).hexdigest()}", data
        self.dates[self.documents[name][1]] = date

    def set_encoder(self, file: Path) -> None:
        with file.open("rb") as opened:
            pieces = [*pieces_of(opened), manifest_of(opened)]
        self.pieces, self.encoder = {sha256_of(piece): piece for piece in pieces}, sha256_of(pieces[-1])

    async def expect(self, message: m.Message, kind: type[Any]) -> Any:
        self.requests.append(message)
        if self.error:
            raise self.error
        if isinstance(message, m.ReadDocuments):
            await self.readable.wait()
            texts = {id: data for _, id, data in self.documents.values()}
            return m.DocumentTexts(texts=tuple(texts.get(id, b"") for id in message.ids[:50]))
        if isinstance(message, m.ReadEncoderPiece):
            return m.EncoderPiece(data=self.pieces.get(message.sha256, b""))
        if isinstance(message, m.ListCorrections):
            new = tuple(one for one in self.corrections if one.id not in message.known)
            ended = tuple(set(message.known) - {one.id for one in self.corrections})
            return m.CorrectionList(new=new[:50], ended=ended, more=len(new) > 50)
        assert isinstance(message, m.ListDocuments)
        revision = hashlib.sha256(
            str(sorted((id, self.dates.get(id)) for _, id, _ in self.documents.values())).encode()
        ).hexdigest()
        self._has_had_texts |= bool(self.documents or self.corrections)
        if not self._has_had_texts:
            revision = NEVER_ANY
        infos = [
            m.DocumentInfo(
                id=id,
                number=number,
                name="",
                source_sha256="",
                passages=1,
                size_bytes=1,
                unix_s=0,
                uploaded=False,
                date=self.dates.get(id, ""),
            )
            for number, id, _ in sorted(self.documents.values())
            if number > message.after and revision != message.revision
        ]
        page = tuple(infos[:50])
        return m.DocumentList(
            revision=revision,
            documents=page,
            more=len(infos) > 50,
            trusted_only=self.trusted_only,
            community=self.community,
            encoder=self.encoder,
            encoder_off=self.encoder_off,
        )
