"""The library keeps its index in step with the store, whatever happens to either."""

from __future__ import annotations

import asyncio
import random
import sqlite3
from functools import partial
from pathlib import Path

import pytest

from dcnr.documents.content.passages import Passage
from dcnr.errors import NotAdmitted, NotInThisVersion, Unavailable, Unreachable
from dcnr.gateway.answers import library as module
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.search import index
from dcnr.protocol import messages as m
from tests.gateway.answers.store import CLUB, Store
from tests.waiting import until


async def names(library: Library, question: str) -> list[str]:
    return [source.name for source in await library.search(question)]


async def opened(store: Store, folder: Path, network: str = "") -> Library:
    await (library := Library(store, folder, network)).refresh(wait=True)
    return library


def files_in(folder: Path) -> list[Path]:
    return list(folder.iterdir())


def reads(store: Store) -> int:
    return sum(len(one.ids) for one in store.requests if isinstance(one, m.ReadDocuments))


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "_PATIENCE_S", 60)


async def test_a_search_sees_every_change_and_reads_each_document_once(tmp_path: Path) -> None:
    library = Library(store := Store(**CLUB), tmp_path)
    assert await names(library, "treasurer") == ["board"]
    store.add("board", "Carl Dahl keeps the accounts.")
    assert (await names(library, "treasurer"), await names(library, "accounts")) == ([], ["board"])
    assert await names(Library(store, tmp_path), "swimming") == ["pool"]
    assert (reads(store), library.count, library.indexing, library.trusted_only) == (4, 3, False, False)


async def test_a_removed_document_is_not_returned_while_the_index_still_has_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    library = await opened(store := Store(**CLUB), tmp_path)
    ids = [Passage(title="", text=CLUB[name]).id for name in ("board", "pool")]
    assert list(await library.passages([*ids, "unknown"])) == ids
    monkeypatch.setattr(module, "_PATIENCE_S", 0)
    store.readable.clear()
    store.add("slow", "This text is still being read.")
    while reads(store) < 4:
        await library.refresh()
        await asyncio.sleep(0)
    del store.documents["board"]
    assert (await names(library, "treasurer"), await names(library, "swimming")) == ([], ["pool"])
    assert list(await library.passages(ids)) == ids[1:]
    assert library.indexing
    assert b"Anna Berg" in (tmp_path / "index.sqlite").read_bytes()
    store.readable.set()
    await library.refresh(wait=True)
    assert b"Anna Berg" not in (tmp_path / "index.sqlite").read_bytes()


async def test_removed_text_and_its_terms_leave_the_files(tmp_path: Path) -> None:
    store, draw = Store(), random.Random(0)
    secrets = ["".join(draw.choices("bcdfghjklpqtvwxz", k=7)) for _ in range(120)]
    for secret in secrets:
        store.add(secret, f"The password is {secret}. " * draw.randrange(1, 40), title=secret)
    library = await opened(store, tmp_path)
    with index.Index(tmp_path, "").connect() as other:  # While another connection is open, closing deletes no WAL.
        other.execute("SELECT * FROM about").fetchall()
        for removed in secrets[::3], secrets[1::3], secrets[2:-1:3]:
            for secret in removed:
                del store.documents[secret]
            await library.refresh(wait=True)
            content = b"".join(file.read_bytes() for file in files_in(tmp_path) if not file.name.endswith("shm"))
            # FTS5 stores a term without the beginning that it shares with the one before.
            assert {one for one in secrets if one[2:].encode() in content} == set(store.documents)
    assert await names(library, secrets[-1]) == secrets[-1:]
    store.documents.clear()
    await library.refresh(wait=True)
    assert not files_in(tmp_path)


@pytest.mark.parametrize("running", [True, False])
@pytest.mark.parametrize("damage", ["missing", "junk", "cut", "pages"])
async def test_a_damaged_index_is_rebuilt(tmp_path: Path, damage: str, running: bool) -> None:
    library, file = await opened(store := Store(**CLUB), tmp_path), tmp_path / "index.sqlite"
    content = file.read_bytes()
    file.unlink()
    if damaged := {"junk": b"junk" * 999, "cut": content[:9000], "pages": content[:16384].ljust(len(content))}.get(
        damage
    ):
        file.write_bytes(damaged)
    assert await names(library if running else Library(store, tmp_path), "treasurer") == ["board"]


async def test_an_outdated_index_is_rebuilt(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    await opened(store := Store(**CLUB), tmp_path)
    monkeypatch.setattr(index, "FORMAT", "next")
    assert await names(Library(store, tmp_path), "treasurer") == ["board"]
    assert reads(store) == 6


async def test_without_an_orchestrator_a_communitys_documents_are_only_searched_for_a_moment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    alone = await opened(store := Store(**CLUB), tmp_path, "ours")
    store.community = "Rowers"
    running = await opened(store, tmp_path, "ours")
    (source,) = await running.search("treasurer")
    store.error = Unreachable("no orchestrator answers")
    assert await names(running, "treasurer") == ["board"]
    monkeypatch.setattr(module, "_STALE_S", 0)
    assert await names(alone, "treasurer") == ["board"]
    started = Library(store, tmp_path, "ours")
    for asking in (running.search("treasurer"), running.passages([source.passage.id]), started.search("treasurer")):
        with pytest.raises(Unavailable, match="still approved"):
            await asking
    store.error = None
    assert await names(started, "treasurer") == ["board"]
    store.error = Unreachable("no orchestrator answers")
    assert await names(Library(store, tmp_path, "theirs"), "treasurer") == []


async def test_a_search_does_not_wait_for_an_orchestrator_that_hangs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    library = await opened(store := Store(**CLUB), tmp_path)
    monkeypatch.setattr(module, "_PATIENCE_S", 0)
    monkeypatch.setattr(store, "expect", lambda *_: asyncio.Event().wait())
    assert await names(library, "treasurer") == ["board"]


@pytest.mark.parametrize("error", [None, NotInThisVersion("older")])
async def test_no_documents_cost_one_request_and_no_file(tmp_path: Path, error: Exception | None) -> None:
    store = Store()
    store.error = error
    library = await opened(store, tmp_path / "search")
    store.requests.clear()
    assert await names(library, "treasurer") == []
    assert (len(store.requests), files_in(tmp_path)) == (1, [])


async def test_a_full_disk_is_named_until_there_is_room(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    library, connect = await opened(store := Store(**CLUB), tmp_path), sqlite3.connect

    def limited(path: Path, timeout: float) -> sqlite3.Connection:
        (db := connect(path, timeout=timeout)).execute("PRAGMA max_page_count = 1")
        return db

    store.add("long", *(f"Regatta {number}. " * 200 for number in range(9)))
    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, "connect", limited)
        assert await names(library, "treasurer") == ["board"]
        with pytest.raises(Unavailable, match="disk is full"):
            await names(library, "regatta")
    assert await names(library, "regatta") == ["long"] * 3


async def test_two_libraries_share_a_folder_and_skip_a_lost_text(tmp_path: Path) -> None:
    store = Store(**CLUB)
    store.documents["lost"] = 9, "document-lost", b""
    for library in await asyncio.gather(opened(store, tmp_path), opened(store, tmp_path)):
        assert (await names(library, "treasurer"), library.problem) == (["board"], "")


async def test_an_excluded_gateway_deletes_its_index(tmp_path: Path) -> None:
    library = await opened(store := Store(**CLUB), tmp_path)
    store.error = NotAdmitted("this machine is blocked")
    assert (await names(library, "treasurer"), files_in(tmp_path)) == ([], [])


async def test_without_searches_a_late_text_is_indexed_and_a_removed_one_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_POLL_S", 0)
    store = Store(**CLUB)
    board = store.documents["board"]
    store.documents["board"] = *board[:2], b""
    watching = asyncio.create_task((await opened(store, tmp_path)).watch())

    def stored() -> bool:
        return b"Anna Berg" in (tmp_path / "index.sqlite").read_bytes()

    store.documents["board"] = board
    await asyncio.to_thread(until, stored)
    del store.documents["board"]
    await asyncio.to_thread(until, lambda: not stored())
    watching.cancel()
    await asyncio.wait([watching])


async def test_an_index_whose_removal_was_interrupted_is_rebuilt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await opened(store := Store(**CLUB), tmp_path)

    class Interrupted(sqlite3.Connection):
        def executescript(self, script: str, /) -> sqlite3.Cursor:
            return super().executescript("" if "VACUUM" in script else script)

    with monkeypatch.context() as patch:
        patch.setattr(sqlite3, "connect", partial(sqlite3.connect, factory=Interrupted))
        index.Index(tmp_path, "").remove([store.documents.pop("board")[1]])
    assert await names(await opened(store, tmp_path), "swimming") == ["pool"]
    assert (reads(store), b"Anna Berg" in (tmp_path / "index.sqlite").read_bytes()) == (5, False)


async def test_a_corrected_date_is_searched_without_reading_the_document_again(tmp_path: Path) -> None:
    library = await opened(store := Store(**CLUB), tmp_path)
    assert await library.search("March 2025") == []
    store.dates[store.documents["board"][1]] = "2025-03-07"
    assert [(one.name, one.date) for one in await library.search("March 2025")] == [("board", "2025-03-07")]
    assert reads(store) == 3
