"""``dcnr store check``."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.model.recipe import dataset
from dcnr.protocol.session.log import log_key, record_key
from tests.runtime.store.mirror.stores import Session, add_dataset, copied, pair, path, sha256

MEMBER, CHARTER = "community/members/a", "charter/00000000000000000001"


async def filled(folder: Path):
    store, mirror = await pair(folder)
    await add_dataset(store, "d", b"rows")
    await store.create(MEMBER, b"key")
    await store.create(CHARTER, b"{}")
    session = await Session(store).begin()
    await session.commit(1, 2, 3)
    await copied(store, mirror)
    return store, mirror, session


def check(url: str, *options: str) -> tuple[int, dict[str, tuple[str, bool]]]:
    result = CliRunner().invoke(app, ["store", "check", "--store", url, "--network", "127.0.0.1:1", "--json", *options])
    problems = json.loads(result.stdout)["problems"]
    return result.exit_code, {each["key"]: (each["problem"], each["repaired"]) for each in problems}


@pytest.mark.trial
def test_every_kind_of_object_is_found_and_repaired_from_the_mirror(tmp_path: Path) -> None:
    store, _, session = asyncio.run(filled(tmp_path))
    assert check(store.url) == (0, {})
    missing = [MEMBER, record_key(session.id), log_key(session.id, session.session_state.last), session.state(2)]
    damaged = [CHARTER, log_key(session.id, 2), session.state(3), dataset.shard_key(sha256(b"rows"))]
    before = {key: path(store, key).read_bytes() for key in (*missing, *damaged)}
    for key in missing:
        path(store, key).unlink()
    for key in damaged:
        path(store, key).write_bytes(before[key][:-1])
    found = dict.fromkeys(missing, "missing") | dict.fromkeys(damaged, "damaged")
    assert check(store.url) == (1, {key: (problem, False) for key, problem in found.items()})
    assert check(store.url, "--repair") == (0, {key: (problem, True) for key, problem in found.items()})
    assert {key: path(store, key).read_bytes() for key in before} == before


def test_a_mirror_is_repaired_from_its_store_and_nothing_from_a_damaged_copy(tmp_path: Path) -> None:
    store, mirror, session = asyncio.run(filled(tmp_path))
    shard = dataset.shard_key(sha256(b"rows"))
    for each, key in ((mirror, session.state(3)), (mirror, shard), (store, shard), (mirror, MEMBER)):
        path(each, key).write_bytes(b"rotten")
    assert check(mirror.url, "--repair") == (
        1,
        {session.state(3): ("damaged", True), shard: ("damaged", False), MEMBER: ("different from its copy", False)},
    )


def test_no_store_is_created_by_a_check(tmp_path: Path) -> None:
    result = CliRunner().invoke(app, ["store", "check", "--store", str(tmp_path / "typo")])
    assert (result.exit_code != 0, "there is no store at" in result.output) == (True, True), result.output
    assert not (tmp_path / "typo").exists()
