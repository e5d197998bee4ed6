"""A mirror becomes a store, and the store before it is refused."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import Refused
from dcnr.model.recipe import dataset
from dcnr.orchestrator.ownership.sessions import Sessions
from dcnr.orchestrator.releases import StoredReleases
from dcnr.protocol.session import release
from dcnr.protocol.session.lineage import Lineage
from dcnr.protocol.session.log import Kind
from dcnr.protocol.session.record import InitialCheckpoint
from dcnr.runtime.store.mirror.checking import check
from dcnr.runtime.store.mirror.comparing import differences
from dcnr.runtime.store.mirror.continuing import lineage_of
from dcnr.runtime.store.mirror.starting import refuse_if_continued
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.replication.logs import ReplayedLog
from tests.runtime.store.mirror.stores import OPEN, Session, add_dataset, add_release, copied, pair, path, sha256

PEER = "b" * 32


async def test_a_session_continues_from_its_newest_undamaged_checkpoint_and_the_report_says_what_is_missing(
    tmp_path: Path,
) -> None:
    store, mirror = await pair(tmp_path)
    await add_dataset(store, "d", b"rows")
    session = await Session(store).begin()
    await session.commit(1, 2, 3)
    await session.append(Kind.FINISH)
    await copied(store, mirror)
    path(mirror, session.state(3)).write_bytes(b"rotten")
    path(mirror, dataset.shard_key(sha256(b"rows"))).unlink()
    said: list[str] = []
    lineage = await lineage_of(mirror, PEER, said.append)
    new = lineage.renamed(session.record)
    assert said[1:] == [
        f"session {session.id[:12]} (run) is session {new.id[:12]} here, suspended, with its checkpoint of step 2",
        f"{dataset.shard_key(sha256(b'rows'))} is missing",
    ]
    assert (lineage.former, lineage.former_ids(new), lineage.nonce("run")) == ((session.id,), [session.id], new.nonce)
    assert await mirror.list(f"sessions/{session.id}/") == []
    assert await lineage_of(mirror, PEER, said.append) == lineage
    assert len(said) == 3, "it is continued once"


@pytest.mark.trial
async def test_two_orchestrators_continue_at_once_and_a_second_loss_is_survived_too(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    session = await Session(store).begin()
    await session.commit(1, 2, 3)
    await copied(store, mirror)
    one, other = await asyncio.gather(*(lineage_of(mirror, peer, print) for peer in (PEER, "c" * 32)))
    assert one == other
    third = await open_store(str(tmp_path / "third"), {})
    await markers.claim(third, markers.PrimaryStore(url=mirror.url, stores=one.stores))
    assert await copied(mirror, third) == []
    lineage = await lineage_of(third, PEER, print)
    second = one.renamed(session.record)
    last = lineage.renamed(second)
    assert lineage.former_ids(last) == [second.id, session.id]
    log = ReplayedLog(last.id)
    await log.read(third)
    assert ([commit.step for commit in log.state.commits], log.state.status) == ([2, 3], "running")
    assert await check(third, None) == []


@pytest.mark.trial
async def test_the_first_store_is_refused_for_good_and_can_be_compared(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    session = await Session(store).begin()
    await session.commit(1)
    await copied(store, mirror)
    assert await refuse_if_continued(store, OPEN, LIMITS)
    await session.commit(2)
    late = await add_dataset(store, "late", b"rows")
    await lineage_of(mirror, PEER, print)
    with pytest.raises(markers.ContinuedElsewhere):
        await copied(store, mirror)
    assert await differences(store, mirror) == {
        f"dataset {late[:12]}": ("late", ""),
        f"session {session.id[:12]} (run)": ("running, checkpoint of step 2", "running, checkpoint of step 1"),
    }
    (tmp_path / "mirror").rename(tmp_path / "away")
    assert not await refuse_if_continued(store, OPEN, LIMITS), "it reaches nobody, so it may go on"
    for there, gone in (("away", "mirror"), ("mirror", "away")):
        (tmp_path / there).rename(tmp_path / gone)
        with pytest.raises(Refused, match=f"dcnr store compare {store.url} {mirror.url}"):
            await refuse_if_continued(store, OPEN, LIMITS)


async def test_a_state_with_the_bytes_of_a_release_does_not_depend_on_it(tmp_path: Path) -> None:
    """The state of a part that is not trained only has its weights."""
    store, mirror = await pair(tmp_path)
    session = await Session(store).begin()
    await session.commit(1)
    await add_release(store, b"state 1")
    assert await copied(store, mirror) == []
    assert await session.steps_in(mirror) == [1]
    new = (await lineage_of(mirror, PEER, print)).renamed(session.record)
    await mirror.delete(release.weights_key(sha256(b"state 1")))
    assert await mirror.get(session.state(1).replace(session.id, new.id)) == b"state 1"


def test_a_continued_session_knows_the_release_with_which_its_source_began() -> None:
    """What is promoted from it inherits the licence and the chat template."""
    lineage, base = Lineage(stores=("old", "new")), release.Release(name="r", network="n", network_name="m", weights={})
    first = replace(Session(None).record, init=base.source)
    second = replace(first, nonce="second", init=InitialCheckpoint(session=first.id, step=1, manifest="0" * 64))
    sessions = Sessions(
        effects=None,
        planner=None,
        leases=None,
        evaluate=None,
        auditors=None,
        succession=SimpleNamespace(lineage=lineage),
    )
    releases = SimpleNamespace(_sessions=sessions, described={base.id: base})
    assert StoredReleases.base(releases, lineage.renamed(second)) is None
    renamed = lineage.renamed(first)
    sessions.owners[renamed.id] = SimpleNamespace(id=renamed.id, record=renamed)
    assert StoredReleases.base(releases, lineage.renamed(second)) == base
