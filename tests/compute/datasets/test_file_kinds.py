"""Files and options decide whether data are read as a table or as text, in one place."""

from __future__ import annotations

from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import parquet

from dcnr.client.ports import ReadOptions
from dcnr.client.wiring import TOOLKIT
from dcnr.compute.datasets.tables.files import READERS
from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.file_kinds import common_kind, is_data, is_table, kind_of
from dcnr.model.recipe.dataset import Manifest


def prepare(source: Path, **how: object) -> Manifest:
    return Manifest.from_bytes(TOOLKIT.prepare(source, ReadOptions(**how), lambda *_: None).manifest)  # type: ignore[arg-type]


@pytest.fixture
def reviews(tmp_path: Path) -> Path:
    path = tmp_path / "reviews.parquet"
    rows = {"text": ["good"] * 50 + ["bad"] * 50, "length": range(100), "label": [1.5, 0.5] * 50}
    parquet.write_table(pa.table({name: list(values) for name, values in rows.items()}), path)
    return path


def test_a_pointer_of_git_lfs_is_not_the_file(tmp_path: Path) -> None:
    """It is text, so whatever the file is named, its content could be taken for data."""
    pointer = b"version https://git-lfs.github.com/spec/v1\noid sha256:" + b"0" * 64 + b"\nsize 90405211\n"
    for name in ("a.txt", "a.csv", "a.tsv", "a.npz", "a.npy", "a.parquet", "a.jsonl", "a.json"):
        (tmp_path / name).write_bytes(pointer)
        with pytest.raises(InvalidData, match=r"a pointer of Git LFS .*`git lfs pull`"):
            prepare(tmp_path / name)
    (tmp_path / "text.txt").write_text("some text\n" * 99)
    with pytest.raises(InvalidData, match="a pointer of Git LFS"):
        prepare(tmp_path / "text.txt", tokenizer=str(tmp_path / "a.json"))


def test_options_for_tables_read_a_table_that_also_has_text(reviews: Path) -> None:
    assert prepare(reviews, tokenizer="bytes").kind == "text"
    for how in ({"without": ("text",)}, {"only": ("length", "label")}, {"missing": "drop"}):
        found = prepare(reviews, **how)
        assert (found.kind, [column.name for column in found.stored]) == ("columns", ["length", "label"]), how
    classes = prepare(reviews, classes=("text",), dtypes={"label": "float64"})
    assert [(c.name, c.dtype) for c in classes.stored] == [("text", "int64"), ("length", "int64"), ("label", "float64")]
    assert classes.classes[0].labels == ("bad", "good")


def test_a_text_field_and_options_for_tables_exclude_each_other(reviews: Path) -> None:
    with pytest.raises(UsageError, match=r"text field 'text' reads text, but .* give one or the other"):
        prepare(reviews, text_field="text", only=("label",))
    with pytest.raises(UsageError, match=r"a\.csv: text is read from JSON Lines, .* not from tables"):
        is_table([Path("a.csv")], table_options=False, text_field="body", has_text=lambda _: False)


@pytest.mark.parametrize("name", ["a.txt", "a.jsonl", "a.py"])
def test_options_for_tables_do_not_apply_to_text(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_text('{"text": "one"}\n')
    with pytest.raises(UsageError, match=r"selected columns apply to tables only, not to text"):
        prepare(tmp_path / name, only=("text",))


def test_tables_of_several_formats_belong_together_and_other_mixtures_do_not() -> None:
    assert common_kind([Path("a.NPZ"), Path("b.csv"), Path("c.parquet")]) == "table"
    assert common_kind([Path("a.txt"), Path("b.md.gz"), Path("c")]) == "text"
    for names in (("a.npz", "b.txt"), ("a.csv", "b.txt"), ("a.parquet", "b.ndjson"), ("a.csv", "b.parquet", "c.jsonl")):
        with pytest.raises(UsageError, match=rf"different kinds: .*\({names[0]}\), .*\({names[-1]}\): add one kind"):
            common_kind([Path(name) for name in names])


@pytest.mark.parametrize("name", ["a.csv.gz", "a.parquet.zst", "a.npz.xz"])
def test_a_compressed_table_must_be_unpacked(name: str) -> None:
    with pytest.raises(UsageError, match="a compressed table: unpack it"):
        common_kind([Path(name)])


def test_arrow_files_of_a_folder_must_be_named(tmp_path: Path) -> None:
    (tmp_path / "x.arrow").write_bytes(b"ARROW1")
    with pytest.raises(UsageError, match=r"x\.arrow: an arrow file in a folder or a glob: name each arrow file itself"):
        prepare(tmp_path)
    with pytest.raises(InvalidData, match=r"x\.arrow: cannot be read"):
        prepare(tmp_path / "x.arrow")


def test_every_table_has_a_reader_and_counts_as_data() -> None:
    for extension in READERS:
        assert kind_of(Path(f"a{extension}")) in ("table", "parquet")
        assert is_data(Path(f"A{extension.upper()}"))
    assert not is_data(Path("load.py"))


def test_no_file_beside_splits_is_ignored(tmp_path: Path) -> None:
    for split in ("train", "test"):
        parquet.write_table(pa.table({"x": [1, 2, 3]}), tmp_path / f"{split}.parquet")
    assert prepare(tmp_path).validation.count == 3
    (tmp_path / "more.ndjson").write_text('{"x": 4}\n')
    with pytest.raises(UsageError, match=r"JSON Lines \(.*more\.ndjson\), parquet \(.*test\.parquet\)"):
        prepare(tmp_path)


@pytest.mark.parametrize(
    ("suffix", "row", "counts"),
    [("csv", "{}\n", (30, 2)), ("jsonl", '{{"text": "{}"}}\n', (89, 5)), ("txt", "{}.", (90, 6))],
)
def test_the_names_of_files_decide_what_is_held_out(
    tmp_path: Path, suffix: str, row: str, counts: tuple[int, int]
) -> None:
    """Also where the files are named one by one or by a glob."""
    for name, numbers in (("train", range(10, 40)), ("test", range(40, 43)), ("val", range(50, 52))):
        path = tmp_path / f"{name}.{suffix}"
        path.write_text(("x\n" if suffix == "csv" else "") + "".join(row.format(number) for number in numbers))
    named = [tmp_path / f"{name}.{suffix}" for name in ("test", "train", "val")]
    found = [
        TOOLKIT.prepare(source, ReadOptions(tokenizer="bytes", name="a"), lambda *_: None)
        for source in (tmp_path, named, str(tmp_path / "*"))
    ]
    assert len({prepared.manifest for prepared in found}) == 1
    manifest = Manifest.from_bytes(found[0].manifest)
    assert (manifest.train.count, manifest.validation.count) == counts
    assert found[0].understood["read as"] == f"validation rows from val.{suffix}"
    assert f"test.{suffix} (there are other files" in found[0].understood["left out"]


def test_files_of_programs_in_a_folder_are_ignored(tmp_path: Path) -> None:
    (tmp_path / "a.csv").write_text("x\n1\n2\n")
    names = ("Thumbs.db", "desktop.ini", ".DS_Store", "a.csv~", "~$a.xlsx", ".~lock.a.csv#", "__MACOSX/a.csv")
    for name in names:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(b"\0junk")
    for source in (tmp_path, tmp_path / "*"):
        assert prepare(source).train.count + prepare(source).validation.count == 2


def test_a_spreadsheet_must_be_saved_as_csv(tmp_path: Path) -> None:
    (tmp_path / "a.xlsx").write_bytes(b"PK\x03\x04")
    with pytest.raises(UsageError, match=r"a\.xlsx: a spreadsheet: save its table as csv"):
        prepare(tmp_path / "a.xlsx", classes=("x",))
