"""Snapshots of the people's logs in mirrors and at standbys."""

from dcnr.base.limits import LIMITS
from dcnr.community.people.log import SNAPSHOTS
from dcnr.runtime.store.mirror.checking import check
from dcnr.runtime.store.mirror.mirror import Mirror
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.standby import history
from dcnr.runtime.store.standby.replication import Replication
from dcnr.runtime.store.standby.served import ServedMirror
from tests.runtime.store.mirror.stores import OPEN, pair, sha256
from tests.runtime.store.standby.test_copying import Wire


def key(position, data):
    return f"{SNAPSHOTS}submissions/{position:020d}-0-{sha256(data)}.jsonl"


async def copy(kind, store, mirror, **more):
    """One round of every lane. Returns the mirror's snapshots."""
    source = markers.PrimaryStore(url=store.url, stores=await markers.stores_of(store))
    unused = dict.fromkeys(("post", "unix_s", "tell"))
    replication = kind(store=store, source=source, url=mirror.url, open=OPEN, limits=LIMITS, **unused, **more)
    for lane in replication._lanes.values():
        copier = replication._copier(lane, mirror)
        assert await copier.round(await copier.listed()) == []
    return await mirror.list(SNAPSHOTS)


async def test_a_mirror_has_only_the_newest_snapshot_and_a_damaged_one_is_no_problem(tmp_path):
    store, mirror = await pair(tmp_path)
    await store.create(first := key(1, b"first"), b"first")
    assert await copy(Mirror, store, mirror) == [first]
    await store.create(second := key(2, b"second"), b"second")
    await store.create(key(3, b"third"), b"rotten")
    await store.delete(first)
    assert await copy(Mirror, store, mirror) == [second]
    assert await check(store, mirror) == []


async def test_a_standby_copies_no_snapshot_and_keeps_its_own_until_its_mirror_is_rebased(tmp_path):
    store, mirror = await pair(tmp_path)
    served = ServedMirror(mirror)
    await store.create(key(1, b"store"), b"store")
    await served.create(own := key(2, b"own"), b"own")
    assert await copy(Replication, store, mirror, served=served, reader=lambda name, turn: store) == [own]
    await history.rebase(mirror, Wire(store, mirror, tmp_path).remote(), "1")
    assert await mirror.list(SNAPSHOTS) == []
