"""Which files of a folder of ``datasets`` belong to which split."""

import pytest

from dcnr.compute.datasets.remote.splits import Splits, splits
from dcnr.errors import InvalidData, UsageError


def found(*names: str) -> Splits | None:
    return splits("folder", names)


def test_saved_datasets_with_and_without_splits() -> None:
    parts = ("data-00000-of-00002.arrow", "data-00001-of-00002.arrow")
    assert found(*parts, "dataset_info.json", "state.json") == Splits(train=parts, validation=(), unused=())
    assert found(
        "dataset_dict.json",
        "train/data-00000-of-00001.arrow",
        "train/state.json",
        "test/data-00000-of-00001.arrow",
    ) == Splits(train=("train/data-00000-of-00001.arrow",), validation=("test/data-00000-of-00001.arrow",), unused=())


@pytest.mark.parametrize(
    "name", ["data/{}-00000-of-00001.parquet", "{}-00000-of-00001-0a1b2c.parquet", "en/{}/0000.parquet"]
)
def test_shards_of_the_hub(name: str) -> None:
    names = [name.format(split) for split in ("test", "train", "validation")]
    described = splits("folder", ["README.md", "dataset_info.json", *names])
    assert described == Splits(train=(names[1],), validation=(names[2],), unused=(names[0],))


@pytest.mark.parametrize("name", ["{}.parquet", "default/{}/0000.parquet"])
def test_names_alone_suffice_for_several_splits(name: str) -> None:
    train, test = name.format("train"), name.format("test")
    assert found(test, train) == Splits(train=(train,), validation=(test,), unused=())


@pytest.mark.parametrize(
    ("train", "test", "others"),
    [
        ("train.csv", "test.csv", ("README.md",)),
        ("Train.jsonl", "Test.jsonl.gz", ("README.md", "load.py")),
        ("train.txt", "val.txt", ("README.md",)),
        ("train.npz", "validation.tsv", ()),
        ("iris_train.csv", "iris_test.csv", ()),
        ("train/x.npy", "test/x.npy", ()),
        ("train/pos/1.txt", "test/pos/1.txt", ("README",)),
    ],
)
def test_the_rule_is_the_same_for_all_kinds(train: str, test: str, others: tuple[str, ...]) -> None:
    wanted = Splits(train=(train,), validation=(test,), unused=())
    assert found(test, train, *others) == wanted
    assert splits("folder", [train, test], selected=True) == wanted


def test_other_folders_are_not_interpreted() -> None:
    assert found("a.parquet", "b.parquet") is None
    assert found("train.parquet", "more.parquet") is None
    assert found("train/a.parquet", "train/b.parquet") is None
    assert found("train-00000-of-00001.txt", "README.md") is None
    assert found("train-00000-of-00001.parquet", "other.parquet") is None
    assert found("data-00000-of-00001.arrow") is None
    assert found("train.csv", "test.csv", "notes.csv") is None
    assert found("train.txt", "test.txt", "chapter.md") is None
    assert found("x_train.npy", "x_test.npy") is None
    assert found("train.py", "test.py") is None


def test_a_folder_that_mixes_kinds_is_not_interpreted() -> None:
    """So the readers refuse it, and no file is left out silently."""
    shard = "train-00000-of-00001.parquet"
    assert found(shard, "more.csv") is None
    assert found(shard, "more.ndjson") is None
    assert found(shard, "book.txt") is None
    assert found(shard, "LICENSE.txt", "README.md", "load.py") == Splits(train=(shard,), validation=(), unused=())


def test_a_missing_shard_is_named() -> None:
    for names in (("train-00001-of-00002.parquet",), ("train-00000-of-00002.parquet",)):
        with pytest.raises(InvalidData, match=r"train-0000[01]-of-00002\.parquet: a shard is missing"):
            found("README.md", *names)


def test_several_datasets_need_a_choice() -> None:
    with pytest.raises(UsageError, match="found several datasets, in de, en"):
        found("en/train-00000-of-00001.parquet", "de/train-00000-of-00001.parquet")
