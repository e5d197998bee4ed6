"""What a user names, as files on this machine."""

from __future__ import annotations

import io
import json
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow
import pytest
from pyarrow import ipc, parquet

from dcnr.base.limits import LIMITS
from dcnr.client import wiring as wiring
from dcnr.client.ports import Prepared, ReadOptions
from dcnr.compute.datasets.remote.addresses import Permission
from dcnr.compute.datasets.remote.buckets import Buckets
from dcnr.compute.datasets.remote.files import Sources
from dcnr.compute.datasets.text import load_tokenizer
from dcnr.errors import CorruptObject, InvalidData, NotInThisVersion, Refused, UsageError
from dcnr.model.recipe.dataset import Manifest, shard_key, tokenizer_key
from tests.compute.datasets.remote.web_server import WebServer, web_server

CSV = b"x,y\n" + b"".join(b"%d,%d\n" % (n, n % 3) for n in range(40))


def never() -> Buckets:
    raise AssertionError("no bucket was named")


def silent(doing: str, done: int, total: int) -> None:
    pass


def sources(server: WebServer, source_bytes: int = 1 << 20) -> Sources:
    limits = replace(LIMITS, source_bytes=source_bytes)
    return Sources(Permission(hosts=frozenset({server.host})), never, limits)


@pytest.fixture
def server() -> Iterator[WebServer]:
    with web_server(table_csv=CSV, book_txt=b"It was a dark night. " * 99) as web:
        yield web


def prepared(source: str | Path | Sequence[Path], *data_from: str, split: float | None = None) -> Prepared:
    reading = ReadOptions(tokenizer="bytes", split=split)
    return wiring._prepare(source, reading, lambda *_: None, data_from=data_from)


def column(data: Prepared, split: str, name: str) -> list[int]:
    manifest = Manifest.from_bytes(data.manifest)
    place = [c.name for c in manifest.stored].index(name)
    return [
        value
        for shard in manifest.split(split).shards[place]
        for value in np.frombuffer(data.objects[shard_key(shard.sha256)], "<i8").tolist()
    ]


def test_files_behind_uris_become_the_same_datasets_as_local_ones(server: WebServer, tmp_path: Path) -> None:
    for name in ("table.csv", "book.txt"):
        (tmp_path / name).write_bytes(server.files[f"/{name}"])
        there = prepared(server.url(f"/{name}?version=2"), server.host)
        here = prepared(tmp_path / name)
        assert there.manifest == here.manifest, "name, rows and split"
        assert there.objects == here.objects


def test_a_private_address_needs_the_option_that_the_message_names(server: WebServer) -> None:
    with pytest.raises(Refused, match=r"--data-from 127\.0\.0\.1"):
        prepared(server.url("/table.csv"))
    assert server.requests == []


def test_errors_in_a_file_name_its_uri(server: WebServer) -> None:
    server.files["/table.csv"] += b"1,two\n"
    with pytest.raises(InvalidData, match=rf"^{server.url('/table.csv')}: line 42, column 'y': found 'two'"):
        prepared(server.url("/table.csv"), server.host)


def test_copies_exist_until_the_block_ends(server: WebServer) -> None:
    with sources(server).as_files([server.url("/table.csv")], silent) as found:
        (copy,) = map(Path, found.train)
        assert copy.read_bytes() == CSV
    assert not copy.exists()


def test_progress_is_told_and_can_stop_a_download(server: WebServer) -> None:
    server.files["/big.txt"] = bytes(3 << 20)
    told: list[tuple[str, int, int]] = []

    def tell(*what: Any) -> None:
        told.append(what)
        if what[1] > 1 << 20:
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt), sources(server, 4 << 20).as_files([server.url("/big.txt")], tell):
        pass
    assert {(doing, total) for doing, _, total in told} == {("downloading", 3 << 20)}
    assert told[-1][1] < 3 << 20


def test_the_size_is_checked_before_reading(server: WebServer) -> None:
    with (
        pytest.raises(InvalidData, match=r"more than 0\.0 MiB"),
        sources(server, 100).as_files([server.url("/table.csv")], silent),
    ):
        pass
    assert [wanted for _, wanted in server.requests] == ["bytes=0-0"]
    server.ranges = False
    server.headers["/table.csv"] = {"Content-Length": "", "Transfer-Encoding": "identity"}
    with (
        pytest.raises(InvalidData, match=r"more than 0\.0 MiB"),
        sources(server, 100).as_files([server.url("/table.csv")], silent),
    ):
        pass


def test_empty_files_and_unknown_schemes_are_refused(server: WebServer) -> None:
    server.files["/table.csv"] = b""
    with pytest.raises((InvalidData, CorruptObject), match="empty"):
        prepared(server.url("/table.csv"), server.host)
    with pytest.raises(NotInThisVersion, match="ftp:// is not supported"):
        prepared("ftp://127.0.0.1/x")


def arrow(table: pyarrow.Table, is_file: bool = False) -> bytes:
    out = io.BytesIO()
    with (ipc.new_file if is_file else ipc.new_stream)(out, table.schema) as writer:
        writer.write_table(table, max_chunksize=7)
    return out.getvalue()


def saved(folder: Path, start: int, shards: int = 1, is_file: bool = False) -> None:
    """What ``Dataset.save_to_disk`` writes, with ten rows in each shard."""
    folder.mkdir(parents=True, exist_ok=True)
    names = [f"data-{shard:05}-of-{shards:05}.arrow" for shard in range(shards)]
    for number, name in enumerate(names):
        values = list(range(start + 10 * number, start + 10 * number + 10))
        (folder / name).write_bytes(arrow(pyarrow.table({"x": values}), is_file))
    describe(folder, *names)
    (folder / "dataset_info.json").write_text('{"citation": "", "description": "", "features": {}}')


def describe(folder: Path, *names: str, **more: object) -> None:
    state = {
        "_data_files": [{"filename": name} for name in names],
        "_fingerprint": "8b8e5d8ad6ae3b6b",
        "_format_columns": None,
        "_format_kwargs": {},
        "_format_type": None,
        "_output_all_columns": False,
        "_split": None,
    }
    (folder / "state.json").write_text(json.dumps(state | more, indent=2, sort_keys=True))


def keep_results(folder: Path) -> None:
    """What ``map`` adds to a folder that was saved, and what remains of a larger dataset that was saved there before."""
    (folder / "cache-1c80317fa3b1799d.arrow").write_bytes(arrow(pyarrow.table({"x": [-1] * 10})))
    for shard in range(4):
        (folder / f"data-{shard:05}-of-00004.arrow").write_bytes(arrow(pyarrow.table({"x": [-2] * 10})))


def saved_with_splits(folder: Path, is_file: bool = False) -> None:
    """What ``DatasetDict.save_to_disk`` writes, with what the library leaves there."""
    for split, start, shards in (("train", 0, 2), ("validation", 100, 1), ("test", 200, 1)):
        saved(folder / split, start, shards, is_file)
        keep_results(folder / split)
    saved(folder / "dev", 300)
    (folder / "dataset_dict.json").write_text('{"splits": ["train", "validation", "test"]}')


@pytest.mark.parametrize("is_file", [False, True], ids=["stream", "file"])
def test_a_saved_dataset_keeps_its_splits(tmp_path: Path, is_file: bool) -> None:
    folder = tmp_path / "numbers"
    saved_with_splits(folder, is_file)
    data = prepared(folder)
    assert column(data, "train", "x") == list(range(20))
    assert column(data, "validation", "x") == list(range(100, 110))
    assert Manifest.from_bytes(data.manifest).name == "numbers"
    # A single split has no validation data of its own.
    alone = prepared(folder / "train", split=0.0)
    assert column(alone, "train", "x") == list(range(20))
    assert column(alone, "validation", "x") == []


def test_a_saved_dataset_has_the_files_that_its_description_names_in_that_order(tmp_path: Path) -> None:
    saved(tmp_path, 0, shards=3)
    keep_results(tmp_path)
    describe(tmp_path, "data-00002-of-00003.arrow", "data-00000-of-00003.arrow")
    assert column(prepared(tmp_path, split=0.0), "train", "x") == [*range(20, 30), *range(10)]
    # Old versions of the library write a single file.
    (tmp_path / "data-00001-of-00003.arrow").rename(tmp_path / "dataset.arrow")
    describe(tmp_path, "dataset.arrow")
    assert column(prepared(tmp_path, split=0.0), "train", "x") == list(range(10, 20))


def test_splits_that_were_saved_one_by_one_have_their_own_files(tmp_path: Path) -> None:
    for split, start in (("train", 0), ("test", 50)):
        saved(tmp_path / split, start)
        keep_results(tmp_path / split)
    data = prepared(tmp_path)
    assert (column(data, "train", "x"), column(data, "validation", "x")) == ([*range(10)], [*range(50, 60)])


@pytest.mark.parametrize("end", ["", "/", "/?key=1"])
@pytest.mark.parametrize("listing", [True, False], ids=["listing", "404"])
def test_a_saved_dataset_on_a_web_server_is_the_same(
    server: WebServer, tmp_path: Path, end: str, listing: bool
) -> None:
    """Servers do not list folders, or do it with a page for people."""
    folder = tmp_path / "my numbers"
    saved_with_splits(folder)
    for path in (path for path in folder.rglob("*") if path.is_file()):
        server.files[f"/{path.relative_to(tmp_path).as_posix()}".replace(" ", "%20")] = path.read_bytes()
    if listing:
        for place in ("/my%20numbers", "/my%20numbers/"):
            server.files[place] = b"<html>"
            server.headers[place] = {"Content-Type": "text/html"}
    for split in ("", "/train"):
        there = prepared(server.url(f"/my%20numbers{split}{end}"), server.host)
        assert there.manifest == prepared(Path(f"{folder}{split}")).manifest
    assert not [path for path, _ in server.requests if "cache-" in path or "-of-00004" in path or "dev" in path]


def test_a_folder_on_a_web_server_without_a_saved_dataset_is_an_error(server: WebServer) -> None:
    with pytest.raises(Refused, match=r"/nothing: the server has no such file"):
        prepared(server.url("/nothing"), server.host)
    server.files["/pages/state.json"] = b'{"x": 1}'
    with pytest.raises(Refused, match=r"/pages/: the server has no such file"):
        prepared(server.url("/pages/"), server.host)


def test_a_saved_dataset_that_is_incomplete_is_refused(tmp_path: Path) -> None:
    folder = tmp_path / "numbers"
    saved_with_splits(folder)
    (folder / "test" / "state.json").unlink()
    with pytest.raises(InvalidData, match=r"names the split 'test', but test/state\.json is missing"):
        prepared(folder)
    (folder / "train" / "data-00001-of-00002.arrow").unlink()
    with pytest.raises(InvalidData, match=r"found state\.json, but not data-00001-of-00002\.arrow"):
        prepared(folder / "train")
    (folder / "train" / "state.json").write_text('{"_data_files": [{"filena')
    with pytest.raises(InvalidData, match=r"state\.json does not name the files of the dataset"):
        prepared(folder / "train")
    describe(folder / "train", "dataset.arrow", _indices_data_files=[{"filename": "indices.arrow"}])
    with pytest.raises(InvalidData, match=r"a selection of rows: .*flatten_indices"):
        prepared(folder / "train")


def test_files_beside_a_saved_dataset_are_not_selected_with_it(tmp_path: Path) -> None:
    saved_with_splits(tmp_path)
    cached = tmp_path / "train" / "cache-1c80317fa3b1799d.arrow"
    for given in (str(tmp_path / "t*" / "*.arrow"), sorted((tmp_path / "train").glob("*.arrow"))):
        with pytest.raises(UsageError, match=r"cache-1c80317fa3b1799d\.arrow: beside a dataset .*: name the folder"):
            prepared(given)
    assert column(prepared(cached, split=0.0), "train", "x") == [-1] * 10


def test_shards_of_the_hub_keep_their_splits(tmp_path: Path) -> None:
    (tmp_path / "README.md").write_text("---\nlicense: mit\n---\n")
    (tmp_path / ".cache").mkdir()
    (tmp_path / ".cache" / "train-00007-of-00009.parquet").write_text("a download that was not finished")
    (tmp_path / "data").mkdir()
    for split, values in {"train": [1, 2, 3], "test": [7, 8]}.items():
        parquet.write_table(pyarrow.table({"x": values}), tmp_path / "data" / f"{split}-00000-of-00001.parquet")
    data = prepared(tmp_path)
    assert (column(data, "train", "x"), column(data, "validation", "x")) == ([1, 2, 3], [7, 8])


def test_text_with_splits_has_one_tokenizer(tmp_path: Path) -> None:
    texts = {"train": ["one two three " * 50, "four " * 50], "validation": ["one five " * 50]}
    for split, values in texts.items():
        parquet.write_table(pyarrow.table({"text": values}), tmp_path / f"{split}-00000-of-00001.parquet")
    data = wiring._prepare(tmp_path, ReadOptions(tokenizer="bpe:300"), lambda *_: None)
    manifest = Manifest.from_bytes(data.manifest)
    assert manifest.tokenizer is not None
    tokenizer = load_tokenizer(data.objects[tokenizer_key(manifest.tokenizer.sha256)])
    for split, values in texts.items():
        stored = b"".join(data.objects[shard_key(shard.sha256)] for shard in manifest.split(split).shards[0])
        found = tokenizer.raw(np.frombuffer(stored, "<u2").tolist())
        assert [found.count(value.encode()) for value in values] == [1] * len(values)
    assert manifest.tokenizer.kind == "bpe:300"


def test_a_damaged_arrow_file_is_named(tmp_path: Path) -> None:
    (tmp_path / "x.arrow").write_bytes(arrow(pyarrow.table({"x": [1, 2]}))[:100])
    with pytest.raises(InvalidData, match=r"x\.arrow: cannot be read"):
        prepared(tmp_path / "x.arrow")
