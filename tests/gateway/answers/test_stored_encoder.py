"""The encoder's file on its way from a producer through the store to a gateway."""

import asyncio
import json
import math
import os
import random
from contextlib import aclosing
from types import SimpleNamespace

import pytest

from dcnr.client.documents import DocumentRequests
from dcnr.documents.encoder_pieces import ENCODERS, PIECE_BYTES, piece_key, pieces_of
from dcnr.errors import ProtocolError, Refused, Unavailable, Unreachable
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER, SMALL_ENCODER, Encoder
from dcnr.gateway.answers.search.stored_encoder import fetch_encoder
from dcnr.ids import sha256_of
from dcnr.orchestrator.process import hub_weights
from dcnr.protocol import messages as m
from dcnr.runtime.store.backup.archive import Description
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.replication import layout
from tests import hub_server
from tests.gateway.answers import tiny_encoder
from tests.gateway.answers.store import CLUB, Store
from tests.orchestrator.test_people import Orchestrator
from tests.waiting import until

CONTENT = random.Random(0).randbytes(3 * PIECE_BYTES + 5)
SECOND = piece_key(sha256_of(CONTENT[PIECE_BYTES : 2 * PIECE_BYTES]))


class Client(DocumentRequests):
    """A client of an orchestrator without I/O. Its connection breaks after ``calls_left`` calls."""

    def __init__(self):
        self.objects, self.calls_left = {}, math.inf
        self.orchestrator = Orchestrator(self.objects)

    async def expect(self, message, kind):
        self.calls_left -= 1
        if self.calls_left < 0:
            raise Unreachable("the connection broke")
        reply = self.orchestrator.ask(message)
        if isinstance(reply, m.Refusal):
            raise Refused(reply.reason)
        return m.Document(json=json.dumps(reply).encode()) if isinstance(reply, dict) else reply


@pytest.fixture
def file(tmp_path):
    (tmp_path / "packed").write_bytes(CONTENT)
    return tmp_path / "packed"


async def test_a_download_is_resumed_and_only_installed_when_it_is_complete(file, tmp_path):
    client, folder = Client(), tmp_path / "search"
    id = await client.set_encoder(file)
    client.calls_left = 3  # The manifest, and two of the four pieces.
    with pytest.raises(Unreachable):
        await fetch_encoder(client, id, folder)
    assert not (folder / f"encoder-{id}").exists()
    with (folder / f"encoder-{id}.partial").open("ab") as partial:
        partial.write(b"a torn write")
    client.calls_left = 3
    fetched, again = await asyncio.gather(*(fetch_encoder(client, id, folder) for _ in range(2)))
    assert (fetched.read_bytes(), again) == (CONTENT, folder / f"encoder-{id}")

    client.calls_left = math.inf
    fetched.write_bytes(CONTENT[::-1])
    assert (await fetch_encoder(client, id, folder)).read_bytes() == CONTENT
    file.write_bytes(b"another")
    other = await fetch_encoder(client, await client.set_encoder(file), folder)
    assert sorted(os.listdir(folder)) == [other.name, "encoder.lock"]
    with pytest.raises(ProtocolError):
        await fetch_encoder(client, "../other", folder)


async def test_a_download_does_not_fill_the_disk_of_the_index(file, tmp_path, monkeypatch):
    client, folder = Client(), tmp_path / "search"
    id = await client.set_encoder(file)
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=len(CONTENT)))
    with pytest.raises(Unavailable, match="MiB of free space"):
        await fetch_encoder(client, id, folder)
    assert not any(one.stat().st_size for one in folder.iterdir())


async def test_adding_an_encoder_again_uploads_only_its_damaged_piece(file, tmp_path):
    client = Client()
    id = await client.set_encoder(file)
    client.objects[SECOND] = b"damaged"
    with pytest.raises(Unavailable, match="dcnr documents encoder"):
        await fetch_encoder(client, id, tmp_path / "search")
    client.calls_left = 7  # Five questions, one upload, and the choice.
    assert await client.set_encoder(file) == id
    client.calls_left = math.inf
    assert (await fetch_encoder(client, id, tmp_path / "search")).read_bytes() == CONTENT


async def test_only_a_complete_encoder_is_listed_and_mirrors_verify_it(file):
    client = Client()
    revision = (await client.document_list()).revision
    id = await client.set_encoder(file)
    assert Orchestrator(client.objects).ask(m.ListDocuments(revision=revision)).encoder == id
    keys = sorted(key for key in client.objects if key.startswith(ENCODERS) and key.startswith(layout.WORK))
    assert [layout.hash_in(key) == sha256_of(client.objects[key]) for key in layout.roots(keys)] == [True] * 5
    await client.set_encoder(None)
    del client.objects[SECOND]
    for request, reason in (
        (m.SetEncoder(encoder=id), "lacks pieces"),
        (m.AddEncoderPiece(sha256=id, data=b"other"), "does not have its hash"),
        (m.ReadEncoderPiece(sha256="../log"), "expected the sha256"),
    ):
        assert reason in client.orchestrator.ask(request).reason
    listed = await client.document_list()
    assert (listed.encoder, listed.encoder_off) == ("", True)


@pytest.mark.trial
async def test_search_goes_on_while_vectors_are_computed_again(tmp_path, monkeypatch):
    running, folder, store = asyncio.Event(), tmp_path / "search", Store(**CLUB)

    class Held(Encoder):
        def __init__(self, file, background=False):
            super().__init__(file, threads=1)
            self.is_held = background

        async def encode(self, texts):
            if self.is_held:
                await running.wait()
            return await super().encode(texts)

    async def quotes_meanwhile():
        running.clear()
        await library.refresh(wait=True)
        await asyncio.to_thread(until, lambda: library.notice.startswith("0 of 3 passages are found by meaning"))
        findings = await library.find([{"role": "user", "content": "Who is the treasurer?"}], "2026-01-01")
        running.set()
        await library.encoded()
        assert (library.hybrid, library.notice, len([*folder.glob("vectors-*.sqlite")])) == (True, "", 1)
        return findings.candidates[0].found.excerpt.text

    monkeypatch.setattr("dcnr.gateway.answers.search.embeddings.Encoder", Held)
    monkeypatch.setattr("dcnr.gateway.answers.library._PATIENCE_S", 60)
    store.set_encoder(tiny_encoder.write_file(tmp_path / "small"))
    folder.mkdir()
    (folder / f"vectors-1-{store.encoder[:16]}.sqlite").write_bytes(b"The cache of an earlier version.")
    async with aclosing(Library(store, folder)) as library:
        assert "Anna Berg" in await quotes_meanwhile()
        store.set_encoder(tiny_encoder.write_file(tmp_path / "larger", hidden_size=192))
        assert "Anna Berg" in await quotes_meanwhile()


@pytest.mark.parametrize("has_default", [False, True])
async def test_a_backup_leaves_out_the_encoder_that_it_has_and_earlier_ones_the_small_one(
    has_default, tmp_path, monkeypatch
):
    store, keys = FolderStore(tmp_path / "store"), {}
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        for seed, (name, constant) in enumerate({SMALL_ENCODER: "SMALL", DEFAULT_ENCODER: "DEFAULT"}.items()):
            hub.add(name, tiny_encoder.write_folder(tmp_path / constant, seed))
            with tiny_encoder.write_file(tmp_path / "packed", seed).open("rb") as packed:
                pieces = list(pieces_of(packed))
            monkeypatch.setattr(hub_weights, f"{constant}_FIRST_PIECE", sha256_of(pieces[0]))
            keys[name] = {piece_key(sha256_of(piece)) for piece in pieces}
            if has_default or name == SMALL_ENCODER:
                for piece in pieces:
                    await store.create(piece_key(sha256_of(piece)), piece)
        name, revision, omitted = await hub_weights.encoder_keys(store, None)
        assert (name, omitted) == (DEFAULT_ENCODER if has_default else SMALL_ENCODER, keys[name])

        restored, named = FolderStore(tmp_path / "restored"), name if has_default else ""
        description = Description(
            stores=("a",), complete_unix_s=1, omitted=tuple(omitted), encoder=named, encoder_revision=revision
        )
        assert [problem async for problem in hub_weights.download(restored, description, None)] == []
        assert set(await restored.list(ENCODERS)) == omitted
