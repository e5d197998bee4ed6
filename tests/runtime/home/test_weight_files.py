"""The files of a PNode's weight cache, and the pieces that PNodes and data services read from them."""

from __future__ import annotations

import hashlib
import os
import shutil
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import CorruptObject, NotFound, Refused
from dcnr.ids import SessionId, Sha256
from dcnr.model.packed_base import PackedBase
from dcnr.protocol.session.log import object_key
from dcnr.protocol.session.pieces import cut, piece_token
from dcnr.runtime.data_service.snapshot_store import SnapshotStore
from dcnr.runtime.home.home import HomeFolder, HomeObjects
from dcnr.runtime.home.home_space import HomeSpace
from dcnr.runtime.home.weight_files import WeightFiles, packed_from

OBJECTS = {Sha256(hashlib.sha256(data).hexdigest()): data for data in (os.urandom(1000) for _ in range(4))}
A, B, C, D = OBJECTS


@pytest.fixture
def files(tmp_path: Path) -> WeightFiles:
    files = WeightFiles(tmp_path / "cache", HomeSpace(tmp_path))
    for age, sha256 in enumerate((A, B, C)):
        os.utime(files.keep(sha256, OBJECTS[sha256]), (age, age))
    return files


def test_the_least_recently_used_objects_that_are_not_in_use_make_room(files: WeightFiles) -> None:
    files.limit_bytes = 3000
    assert files.reserve({D: 1000}, (A,)) == ((C, A), "", "")
    files.limit_bytes = 0
    assert files.reserve({}, (A,)) == ((A,), "", "")


def test_a_further_file_evicts_unused_objects_unless_that_is_not_enough(files: WeightFiles) -> None:
    files.limit_bytes = 3000
    files.reserve({}, (A,))
    assert not files.make_room(2001)
    assert files.path(B).exists()
    assert files.make_room(1000)
    assert [files.path(sha256).exists() for sha256 in (A, B, C)] == [True, False, True]
    files.limit_bytes = 1 << 60
    assert not files.make_room(1 << 50), "the disk limit holds too"


@pytest.mark.skipif(sys.platform == "win32", reason="mapped files stay")
@pytest.mark.parametrize("limit", ["cache", "disk"])
def test_a_gpus_copy_makes_room_for_other_work_but_not_for_another_copy(limit: str, tmp_path: Path) -> None:
    space, copy_bytes = HomeSpace(tmp_path), 1 << 20
    files = WeightFiles(tmp_path / "serving", space)
    files.keep(A, OBJECTS[A])
    (tmp_path / "serving" / f"{D}.packed").write_text(f"{A}.safetensors\n")
    (copy := tmp_path / "serving" / f"{D}.gguf").write_bytes(bytes(copy_bytes))
    (files if limit == "cache" else space).limit_bytes = 3 * copy_bytes // 2
    assert (files.reserve({}, (A,)), files.make_room(copy_bytes), copy.exists()) == (((A,), "", ""), False, True)
    if limit == "disk":
        assert "has no room" in files.reserve({B: 2 * copy_bytes}, (A,))[1]
    assert "too full" in files.reserve({B: 1 << 60}, (A,))[1]
    assert copy.exists(), "it stays if that would not help"
    assert (files.reserve({B: copy_bytes}, (A,)), copy.exists()) == (((A,), "", ""), False)


def test_packed_weights_count_and_are_evicted_like_objects(files: WeightFiles, tmp_path: Path) -> None:
    packed, abandoned = tmp_path / "cache" / f"{D}.packed", tmp_path / "cache" / ".b.packed.0123abcd"
    for file in (packed, abandoned):
        file.write_bytes(f"{C}.safetensors\n".encode().ljust(1000))
        os.utime(file, (1.5, 1.5))
    files.limit_bytes = 3000
    assert (files.reserve({}, ()), packed.exists(), abandoned.exists()) == (((B, C), "", ""), True, False)
    files.limit_bytes = 1000
    assert (files.reserve({}, (C,)), packed.exists()) == (((C,), "", ""), True), "the model is in use"
    assert (files.reserve({}, ()), packed.exists()) == (((), "", ""), True), "it may be all that is needed"
    files.limit_bytes = 0
    assert (files.reserve({}, ()), packed.exists()) == (((), "", ""), False)


def test_packed_weights_are_deleted_if_a_file_that_they_were_made_from_is_unneeded(
    files: WeightFiles, tmp_path: Path
) -> None:
    lines = {A: f"{A}.safetensors", B: f"{A}.safetensors {B}.safetensors", C: "damaged \0 \xff" * 1000}
    for name, line in lines.items():
        (tmp_path / "cache" / f"{name}.packed").write_text(f"{line}\nweights")
    files.path(B).unlink()
    files.drop_packed()
    assert {file.stem for file in tmp_path.glob("cache/*.packed")} == {A, B}
    assert set(packed_from(tmp_path / "cache")) == {A, B}
    files.drop_packed([B])
    assert [file.stem for file in tmp_path.glob("cache/*.packed")] == [A]


MIB = 1 << 20
LARGE = {Sha256(hashlib.sha256(data).hexdigest()): data for data in (os.urandom(MIB) for _ in range(4))}
SIZES = {sha256: len(data) for sha256, data in (LARGE | {A: OBJECTS[A]}).items()}
BASE = PackedBase(name=f"{D}.packed", size_bytes=2 * MIB, replaces=frozenset(LARGE))


@pytest.fixture
def home(tmp_path: Path) -> Iterator[HomeFolder]:
    """A home with a model as downloaded and packed, which fill it. The packed weights were used longest ago."""
    home = HomeFolder(tmp_path / "home")
    for sha256, data in (LARGE | {A: OBJECTS[A]}).items():
        home.weights.keep(sha256, data)
    packed = home.path / "serving" / BASE.name
    packed.write_bytes(f"{' '.join(f'{sha256}.safetensors' for sha256 in SIZES)}\n".encode().ljust(BASE.size_bytes))
    os.utime(packed, (1, 1))
    home.space.limit_bytes = 7 * MIB
    yield home
    home.close()


def test_replaced_objects_stay_to_be_passed_on_until_other_work_needs_their_room(home: HomeFolder) -> None:
    assert set(home.weights.reserve(SIZES, SIZES, [BASE])[0]) == SIZES.keys()
    assert home.scan().room_bytes > 4 * MIB
    home.keep_snapshot(SessionId("a" * 32), B, bytes(2 * MIB))
    objects, problem, _ = home.weights.reserve(SIZES, SIZES, [BASE])
    assert (A in objects, len(LARGE.keys() - objects), problem) == (True, 2, "")
    assert all(map(home.weights.verified, SIZES)), "nothing is downloaded again"
    assert all(map(HomeObjects(home.path).cached, SIZES))
    assert not list(home.path.glob("serving/*.part"))

    (home.path / "serving" / BASE.name).unlink()
    assert sum(home.weights.verified(sha256) is None for sha256 in SIZES) == 2


def test_objects_that_some_work_reads_stay(home: HomeFolder) -> None:
    for packed in ([], [BASE, replace(BASE, name=f"{C}.packed")]):
        home.weights.reserve(SIZES, SIZES, packed)
        assert home.scan().room_bytes < MIB


def test_an_unused_model_loses_first_what_its_packed_weights_replace(home: HomeFolder) -> None:
    home.weights.reserve({}, ())
    home.space.limit_bytes = 3 * MIB
    home.scan()
    assert {file.stem for file in home.path.glob("serving/*")} == {A, D}


def test_unused_weights_make_room_for_those_that_will_be_packed(home: HomeFolder) -> None:
    other = PackedBase(name=f"{C}.packed", size_bytes=3 * MIB, replaces=frozenset([B]))
    assert home.weights.reserve({B: 1000}, [B], [other])[1] == ""
    assert home.weights.spare_bytes() >= other.size_bytes


def test_a_full_disk_evicts_and_then_says_what_is_missing(files: WeightFiles, tmp_path: Path) -> None:
    objects, problem, _ = files.reserve({D: 2 * shutil.disk_usage(tmp_path).total}, (A,))
    assert objects == (A,)
    assert problem.startswith("the disk of its home folder is too full for the model: its weights need ")


def test_only_pieces_that_make_up_the_object_are_installed(files: WeightFiles) -> None:
    first, second = cut(D, 1000, 600)
    files.write(second, OBJECTS[D][600:])
    assert files.read(second) == OBJECTS[D][600:]
    assert files.reserve({D: 1000}, ())[0] == (A, B, C)
    with pytest.raises(CorruptObject):
        files.install(D)
    assert files.verified(D) is files.read(second) is None
    for piece in (second, first):
        files.write(piece, OBJECTS[D][piece.offset : piece.end])
    files.install(D)
    assert Path(files.verified(D) or "").read_bytes() == OBJECTS[D]


def test_a_damaged_object_is_deleted_instead_of_used(files: WeightFiles) -> None:
    files.path(A).write_bytes(OBJECTS[B])
    assert files.verified(A) is None
    assert not files.path(A).exists()


def test_abandoned_pieces_are_deleted(files: WeightFiles) -> None:
    files.write(piece := cut(D, 1000, 600)[0], OBJECTS[D][:600])
    files.reserve({}, (D,))
    assert files.read(piece)
    files.reserve({}, ())
    assert files.read(piece) is None


async def test_a_pnode_serves_a_piece_only_against_the_token_of_its_object(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    home.weights.keep(A, OBJECTS[A])
    store, key = SnapshotStore(home, LIMITS), cut(A, 1000, 600)[1].key
    size, chunks = await store.get_object(key, piece_token(store.secret, A), 100)
    assert (size, b"".join([chunk async for chunk in chunks])) == (400, OBJECTS[A][700:])
    for token in ("", piece_token(store.secret, B), piece_token(b"of another start", A)):
        with pytest.raises(Refused):
            await store.get_object(key, token)
    for other in (key.replace("/600-", "/-600-"), f"{key}0000000", key.replace(A, ".."), f"{key}/"):
        with pytest.raises(Refused):
            await store.get_object(other, piece_token(store.secret, A))
    with pytest.raises(NotFound):
        await store.get_object(cut(A, 2000, 600)[1].key, piece_token(store.secret, A))
    store.admit(SessionId("other"), "its token")
    with pytest.raises(NotFound):  # The object may be a served checkpoint of any session.
        await store.get_object(object_key(SessionId("other"), A), "its token")
    home.close()
