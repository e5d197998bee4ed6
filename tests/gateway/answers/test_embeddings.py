"""Vectors follow the index in the background, are computed once, and no failure of theirs stops a search."""

import asyncio
import shutil
from contextlib import aclosing

import numpy as np
import psutil
import pytest

from dcnr.documents.content.passages import Passage
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.search import vectors
from dcnr.gateway.answers.search.encoder import Encoder
from tests.gateway.answers import tiny_encoder
from tests.gateway.answers.store import CLUB, Store


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr("dcnr.gateway.answers.library._PATIENCE_S", 60)
    monkeypatch.setattr("dcnr.gateway.answers.search.embeddings._QUERY_TIMEOUT_S", 120)
    store = Store(**CLUB)
    store.set_encoder(tiny_encoder.write_file(tmp_path / "packed"))
    return store


class Background:
    """Records the passages that are encoded, and holds them back while ``running`` is clear."""

    def __init__(self):
        self.passages, self.running = [], asyncio.Event()
        self.running.set()


@pytest.fixture
def background(monkeypatch):
    state = Background()

    class Observed(Encoder):
        def __init__(self, file, background=False):
            super().__init__(file, threads=1)  # Beside other tests, a process of low priority would starve.
            self.observed = background

        async def encode(self, texts):
            if self.observed:
                await state.running.wait()
                state.passages.append(texts[0])
            return await super().encode(texts)

    monkeypatch.setattr("dcnr.gateway.answers.search.embeddings.Encoder", Observed)
    return state


async def settle(library):
    """Does what a gateway does periodically, and waits for the vectors."""
    library._complete = False
    await library.refresh(wait=True)
    await library.encoded()


async def first(library, question):
    return (await library.search(question))[0].name


@pytest.mark.trial
async def test_keywords_work_at_once_and_each_text_is_encoded_once(store, background, tmp_path):
    folder, others = tmp_path / "search", set(psutil.Process().children())
    background.running.clear()
    async with aclosing(Library(store, folder)) as library:
        assert await first(library, "treasurer") == "board"
        assert (library.hybrid, library.encoding, "by keywords" in library.notice) == (False, True, True)
        background.running.set()
        await settle(library)
        assert (library.hybrid, library.progress, library.notice) == (True, (3, 3), "")
        assert await first(library, CLUB["pool"]) == "pool"

        del store.documents["board"]
        await settle(library)
        assert library.progress == (2, 2)
        store.add("renamed", CLUB["board"])
        store.add("copy", CLUB["pool"])
        (folder / "index.sqlite").write_bytes(b"junk" * 999)
        await settle(library)
        assert (library.progress, sorted(background.passages)) == ((3, 3), sorted(CLUB.values()))

        background.running.clear()
        store.add("sauna", "The sauna is heated on Fridays.")
        assert (await first(library, "sauna"), library.hybrid, library.encoding) == ("sauna", True, True)

        store.encoder, store.encoder_off = "", True
        await settle(library)
        assert "dcnr documents encoder" in library.notice
        assert not [*folder.glob("vectors-*"), *folder.glob("encoder-*")]
        assert set(psutil.Process().children()) <= others


@pytest.mark.trial
async def test_failures_are_named_and_repaired_while_keywords_work(store, background, tmp_path):
    folder, pieces = tmp_path / "search", store.pieces
    store.pieces = {}
    async with aclosing(Library(store, folder)) as library:
        await settle(library)
        assert (await first(library, "treasurer"), "damaged" in library.notice) == ("board", True)
        store.pieces = pieces
        await settle(library)
        (cache,) = folder.glob("vectors-*")
        for damage in lambda: cache.write_bytes(b"junk" * 999), lambda: shutil.rmtree(folder):
            background.passages.clear()
            damage()
            assert await first(library, CLUB["board"]) == "board"
            await library.encoded()
            await settle(library)
            assert (library.notice, library.progress, len(background.passages)) == ("", (3, 3), 3)


@pytest.mark.trial
async def test_a_burst_of_queries_does_not_queue_up_at_the_encoder(store, background, tmp_path):
    async with aclosing(Library(store, tmp_path / "search")) as library:
        await settle(library)
        for text, all_encoded in (("Who is the treasurer? " * 50, False), ("Who is the treasurer?", True)):
            meanings = await asyncio.gather(*(library._embeddings.meaning([text]) for _ in range(30)))
            assert (any(meanings), all(meanings), library.notice) == (True, all_encoded, "")


@pytest.mark.trial
async def test_passages_get_vectors_after_another_process_has_rebuilt_the_index(store, background, tmp_path):
    async with aclosing(Library(store, tmp_path / "search")) as library:
        with pytest.MonkeyPatch.context() as emptied:
            emptied.setattr("dcnr.gateway.answers.search.index.Index.passages", lambda index, ids: [])
            await settle(library)
        assert library.progress == (0, 3)
        await settle(library)
        assert library.progress == (3, 3)


def test_the_cache_reveals_no_vector_without_its_text_and_keeps_few_unused_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(vectors, "_UNUSED_PASSAGES", 1)
    passages = [Passage(title="", text=text) for text in CLUB.values()]
    rows = np.random.default_rng(0).integers(-127, 128, (2, 64), np.int8)
    vectors.VectorCache(tmp_path, "former").prepare(())
    cache = vectors.VectorCache(tmp_path, "current")
    cache.prepare(())
    cache.put(dict.fromkeys(passages, rows))
    assert rows[0, :8].tobytes() not in cache.file.read_bytes()
    assert cache.prepare({passages[0].id}) == {passages[0].id}
    assert list(cache.get(passages)) == passages[::2]
    assert np.array_equal(cache.get(passages)[passages[0]], rows)
    assert list(tmp_path.iterdir()) == [cache.file]


@pytest.mark.trial
async def test_the_default_encoder_finds_paraphrases_and_nothing_for_general_requests(
    store, background, default_encoder, tmp_path
):
    store.set_encoder(default_encoder)
    store.add("leaving", "Resignation must be declared in writing to the secretary with six weeks' notice.")
    store.add("rules", "Wipe the tables after use. Smoking is prohibited on the whole site. Turn off the lights.")
    store.add("parking", "Use the gravel lot behind the tennis courts.", heading="Parking")
    expected = {
        ("how do I quit",): ["leaving"],
        ("ok to have a cigarette outside?",): ["rules"],
        ("Wie hoch ist der Mitgliedsbeitrag?",): ["board"],
        ("Where can I swim?", "and when does it close?"): ["pool"],
        ("Where can I borrow a novel?", "and when does it close?"): ["library"],
        ("Who is the treasurer?", "ok to have a cigarette outside?"): ["rules"],
        ("Hi there!",): [],
        ("Erzähl mir einen Witz",): [],
        ("Where can I swim?", "What is the capital of Australia?"): [],
    }
    async with aclosing(Library(store, tmp_path / "search")) as library:
        await settle(library)
        for questions, names in expected.items():
            found = await library.search([{"role": "user", "content": one} for one in questions], 1)
            assert [one.name for one in found] == names, questions
