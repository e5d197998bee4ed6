"""Answers requests about the encoder with which gateways search documents by meaning. To an orchestrator, its file is opaque."""

from __future__ import annotations

from typing import Any

from dcnr.documents.encoder_pieces import ENCODERS, hashes_in, piece_key
from dcnr.errors import InvalidData
from dcnr.ids import sha256_of
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.submissions import StoredSubmissions
from dcnr.protocol import messages as m


class StoredEncoder:
    """The handlers of requests about the encoder. They raise :class:`InvalidData`."""

    def __init__(self, effects: Effects, submissions: StoredSubmissions) -> None:
        self._effects = effects
        self._submissions = submissions

    async def read(self, sha256: str) -> bytes:
        """Returns a piece, which is empty if it is missing or damaged."""
        data = await self._effects.read(piece_key(sha256)) or b""
        return data if sha256_of(data) == sha256 else b""

    async def add(self, message: m.AddEncoderPiece) -> dict[str, Any]:
        key, data = piece_key(message.sha256), message.data
        if not data:
            return {"stored": bool(await self.read(message.sha256))}
        if sha256_of(data) != message.sha256:
            raise InvalidData("a piece of the encoder does not have its hash")
        while await self._effects.write(key, data) not in (None, data):
            if not await self._submissions.delete_object(key):
                raise InvalidData(f"{key} is damaged, and the store does not delete it")
        return {"stored": True}

    async def choose(self, message: m.SetEncoder) -> dict[str, Any]:
        if id := message.encoder:
            manifest, stored = await self.read(id), set(await self._effects.listed(ENCODERS))
            if not manifest or not stored.issuperset(map(piece_key, hashes_in(manifest))):
                raise InvalidData("the store lacks pieces of this encoder: add it again")
        entry = {"do": "encoder", "id": id, "by": message.by, "unix_s": self._effects.unix_s()}
        await self._submissions.log.commit(lambda state: None if state.encoder == id else entry)
        return {"encoder": id}
