"""How a standby copies a store through calls: traffic, order, resumption and limits."""

import asyncio
import json
import random

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people.directory import Directory
from dcnr.community.people.labels import concealed
from dcnr.community.people.log import LABELS, TOMBSTONE, text_key, tombstone_key
from dcnr.community.people.submissions import Submissions
from dcnr.errors import NoCapacity, StoreUnavailable, Unreachable
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from dcnr.protocol.session import release, standby
from dcnr.runtime.data_service.pacer import Pacer
from dcnr.runtime.store.mirror.checking import check
from dcnr.runtime.store.replication import layout, markers
from dcnr.runtime.store.replication.copying import Copier
from dcnr.runtime.store.standby import history, queue
from dcnr.runtime.store.standby.downloads import Disk, Downloads
from dcnr.runtime.store.standby.hand_over import hand_over
from dcnr.runtime.store.standby.remote import RemoteStore
from dcnr.runtime.store.standby.replication import CurrentCopier, Replication
from dcnr.runtime.store.standby.served import ServedMirror
from dcnr.runtime.store.standby.set_aside import differing, entries_for
from dcnr.runtime.store.standby.source import Source
from dcnr.runtime.store.standby.takeover import prepare
from dcnr.runtime.transport.grpc.codec import to_proto
from tests.runtime.store.mirror.stores import Session, add_dataset, add_release, pair, path, sha256

pytestmark = pytest.mark.portable
WEIGHTS = random.Random(0).randbytes(600_000)


class Wire:
    """The calls from a standby to a store, which are counted, and fail after ``left_bytes``."""

    def __init__(self, store, mirror, folder, **disk):
        self.mirror, self.source, self.calls, self.bytes, self.left_bytes = mirror, Source(store, "id"), 0, 0, 1e12
        self.disk = Disk(mirror=mirror.root, partial=folder / "partial", cache=folder / "cache", **disk)

    async def call(self, message):
        if self.bytes >= self.left_bytes:
            raise Unreachable("the connection broke")
        reply = await self.source.answer(message)
        self.calls, self.bytes = self.calls + 1, self.bytes + to_proto(reply).ByteSize()
        return reply

    def remote(self, pacer=None):
        return RemoteStore(self.call, "id", self.mirror, pacer or Pacer())

    async def copy(self, pacer=None, lane="work"):
        """One round of a newly started standby. Returns its problems."""
        copier = Copier(Downloads(self.remote(pacer), self.disk, lane), self.mirror, layout.LASTING, lambda *_: None)
        return await copier.round(await copier.listed())


async def add(store, number, name, weights, *, promote):
    """Adds a release by log entry ``number``, and returns its id."""
    stored = {"v": release.WeightsObject(sha256=sha256(weights), size_bytes=len(weights))}
    made = release.Release(name=name, network=sha256(b"{}"), network_name="m", weights=stored)
    await store.create(release.weights_key(sha256(weights)), weights)
    await store.create(release.description_key(made.id), made.to_bytes())
    await store.create(release.entry_key(number), json_bytes({"do": "add", "release": made.id, "unix_s": 0}))
    if promote:
        await store.create(
            release.entry_key(number + 1), json_bytes({"do": "promote", "release": made.id, "model": "m"})
        )
    return made.id


async def test_a_store_is_copied_whole_and_counts_towards_the_rate_limit(tmp_path):
    store, mirror = await pair(tmp_path)
    await add_dataset(store, "d", b"rows")
    await add_release(store, WEIGHTS)
    session = await Session(store).begin()
    await session.commit(1, 2, 3)
    assert await Wire(store, mirror, tmp_path).copy(pacer := Pacer()) == []
    assert await check(mirror, None) == []
    assert await session.steps_in(mirror) == [2, 3]
    assert await mirror.get(release.weights_key(sha256(WEIGHTS))) == WEIGHTS
    assert pacer.total_bytes > len(WEIGHTS)
    assert not list((tmp_path / "partial" / "work").iterdir())


@pytest.mark.trial
async def test_the_traffic_of_a_listing_depends_on_its_changes_also_after_a_restart(tmp_path):
    store, mirror = await pair(tmp_path)
    keys = [f"people/texts/{sha256(b'%d' % number)}.json" for number in range(3000)]
    for each, own in ((store, keys[1:]), (mirror, keys[:-1])):
        path(each, keys[0]).parent.mkdir(parents=True)
        for key in own:
            path(each, key).touch()
    wire = Wire(store, mirror, tmp_path)
    remote = wire.remote()
    assert await remote.list("people/") == sorted(keys[1:])
    assert wire.bytes < sum(map(len, keys)) / 8
    wire.bytes = 0
    assert await remote.list("people/") == sorted(keys[1:])
    assert wire.bytes < 20


async def test_small_objects_arrive_many_in_a_call(tmp_path):
    store, mirror = await pair(tmp_path)
    for text in (b'{"n": %d}' % number for number in range(100)):
        await store.put_hint(f"people/texts/{sha256(text)}.json", text)
    wire = Wire(store, mirror, tmp_path)
    assert await wire.copy() == []
    assert await mirror.list("people/") == await store.list("people/")
    assert wire.calls < 20


async def test_an_interrupted_object_resumes_after_a_restart_and_its_entry_waits(tmp_path):
    store, mirror = await pair(tmp_path)
    await add_release(store, WEIGHTS)
    wire = Wire(store, mirror, tmp_path)
    wire.left_bytes = len(WEIGHTS) / 3
    with pytest.raises(Unreachable):
        await wire.copy()
    assert await mirror.list("releases/") == []
    wire.left_bytes = 1e12
    assert await wire.copy() == []
    assert await check(mirror, None) == []
    assert len(WEIGHTS) < wire.bytes < 1.1 * len(WEIGHTS)


async def test_a_damaged_partial_download_is_fetched_again(tmp_path):
    store, mirror = await pair(tmp_path)
    await add_release(store, WEIGHTS)
    wire = Wire(store, mirror, tmp_path)
    (tmp_path / "partial" / "work").mkdir(parents=True)
    (tmp_path / "partial" / "work" / f"{sha256(WEIGHTS)}.safetensors").write_bytes(b"torn")
    await wire.copy()
    assert await wire.copy() == []
    assert await check(mirror, None) == []


@pytest.mark.parametrize(("cached", "fetched"), [(WEIGHTS, False), (WEIGHTS[::-1], True)], ids=["intact", "damaged"])
async def test_weights_in_the_cache_of_a_pnode_are_not_fetched(tmp_path, cached, fetched):
    store, mirror = await pair(tmp_path)
    await add_release(store, WEIGHTS)
    (tmp_path / "cache").mkdir()
    (tmp_path / "cache" / f"{sha256(WEIGHTS)}.safetensors").write_bytes(cached)
    wire = Wire(store, mirror, tmp_path)
    assert await wire.copy() == []
    assert await mirror.get(release.weights_key(sha256(WEIGHTS))) == WEIGHTS
    assert (wire.bytes > 5000) == fetched


async def test_current_is_served_before_the_releases_that_exceed_the_disk_limit(tmp_path):
    store, mirror = await pair(tmp_path)
    await add_release(store, WEIGHTS)
    current = await add(store, 2, "small", b"small weights", promote=True)
    wire, served = Wire(store, mirror, tmp_path, limit_bytes=len(WEIGHTS)), ServedMirror(mirror)
    copier = CurrentCopier(Downloads(wire.remote(), wire.disk, "current"), mirror, served)
    assert await copier.round(await copier.listed()) == []
    (problem,) = await wire.copy()
    assert "raise its --disk" in problem
    assert await mirror.list("releases/log/") == [], "the first entry names the release that does not fit"
    assert wire.bytes < 40_000
    await (restarted := ServedMirror(mirror)).open()
    releases = release.Releases()
    for number in (1, 2, 3):
        releases.take(await restarted.get(release.entry_key(number)))
    assert releases.current == current
    assert await restarted.get(release.weights_key(sha256(b"small weights"))) == b"small weights"
    await prepare(mirror, ())
    assert await mirror.list("releases/log/") == await store.list("releases/log/"), "a takeover keeps `current`"


async def test_the_state_machine_of_a_standby_writes_only_its_own_objects(tmp_path):
    store, mirror = await pair(tmp_path)
    served = ServedMirror(mirror)
    await served.create(standby.queue_key(standby.SUBMIT, "id"), b"{}")
    for key in ("people/submissions/00000000000000000001", markers.BEGUN):
        for write in (served.create(key, b"{}"), served.put_hint(key, b"{}"), served.delete(key)):
            with pytest.raises(StoreUnavailable, match="this is a standby"):
                await write
    with pytest.raises(StoreUnavailable, match="another store"):
        await Source(store, "id").answer(m.ListStore(store="other", prefix="", digest=b""))


async def test_a_store_without_the_whole_history_is_recognized(tmp_path):
    store, mirror = await pair(tmp_path)
    key = "people/directory/00000000000000000001"
    await mirror.create(key, b'{"do": "remove"}')
    assert await history.is_rolled_back(store, mirror)
    await store.create(key, b'{"do": "add"}')
    assert await history.is_rolled_back(store, mirror)
    await store.put_hint(key, b'{"do": "remove"}')
    assert not await history.is_rolled_back(store, mirror)
    replaced = [
        history.has_replaced(stores, ("s", "a")) for stores in (("s", "a", "c"), ("s", "b"), ("s",), ("empty",))
    ]
    assert replaced == [True, True, False, False]


async def test_a_rebased_mirror_keeps_the_common_history_and_sets_the_rest_aside(tmp_path):
    store, mirror = await pair(tmp_path)
    successor = (await pair(tmp_path / "successor"))[0]
    await add_release(store, WEIGHTS)
    session = await Session(store).begin()
    await session.commit(1)
    votes = [f"people/votes/{number:020d}" for number in (1, 2, 3)]
    for key, own, other in zip(votes, (b"{}", b"[1]", b"[]"), (b"{}", b"[2]", b"[]"), strict=True):
        await store.create(key, own)
        await successor.create(key, other)
    await Wire(store, mirror, tmp_path).copy()
    await mirror.create(queued := standby.queue_key(standby.SUBMIT, "id"), b"{}")
    before = {key: await mirror.get(key) for key in await mirror.list("")}
    assert await history.rebase(mirror, Wire(successor, mirror, tmp_path).remote(), "1") == 2
    after = {key.removeprefix(f"{standby.ASIDE}1/"): await mirror.get(key) for key in await mirror.list("")}
    assert before.items() <= after.items()
    assert (await mirror.list("people/"), await mirror.list("sessions/")) == (votes[:1], [])
    assert await mirror.list("releases/log/") == []
    assert await mirror.list(release.WEIGHTS) == [release.weights_key(sha256(WEIGHTS))]
    assert await queue.of_people(mirror) == [queued]
    assert await history.rebase(mirror, Wire(successor, mirror, tmp_path).remote(), "2") == 0


async def test_a_rebase_keeps_serving_the_common_releases_and_logs_none_before_it_is_copied(tmp_path):
    store, mirror = await pair(tmp_path)
    successor = (await pair(tmp_path / "successor"))[0]
    for source in (store, successor):
        await add_release(source, b"first")
        common = await add(source, 2, "common", b"common", promote=True)
    await add(store, 4, "lost", b"lost", promote=True)
    served = ServedMirror(mirror)
    assert await CurrentCopier(store, mirror, served).round(set()) == []
    assert await history.rebase(mirror, Wire(successor, mirror, tmp_path).remote(), "1") == 2
    assert await mirror.list("releases/log/") == []
    assert len(await mirror.list(f"{standby.ASIDE}1/releases/log/")) == 2
    await served.open()
    assert list(served.release_log) == await successor.list("releases/log/")
    assert await CurrentCopier(successor, mirror, served).round(set()) == []
    assert release.description_key(common) in await mirror.list(release.DESCRIPTIONS)


@pytest.mark.trial
async def test_the_next_current_release_evicts_the_oldest_one_at_the_disk_limit(tmp_path):
    store, mirror = await pair(tmp_path)
    wire, served = Wire(store, mirror, tmp_path, limit_bytes=3_400_000), ServedMirror(mirror)
    await store.put_hint(f"networks/{sha256(b'{}')}/definition.json", b"{}")
    copier, ids = CurrentCopier(Downloads(wire.remote(), wire.disk, "current"), mirror, served), []
    for number in range(6):
        ids.append(await add(store, 2 * number + 1, "r", random.Random(number).randbytes(800_000), promote=True))
        assert await copier.round(set()) == []
    assert await mirror.list(release.DESCRIPTIONS) == sorted(map(release.description_key, ids[-3:]))
    assert len(await mirror.list(release.WEIGHTS)) == 3
    await add(store, 13, "huge", random.Random(9).randbytes(1_500_000), promote=True)
    with pytest.raises(NoCapacity):
        await copier.round(set())
    assert await mirror.list(release.DESCRIPTIONS) == [release.description_key(ids[-1])]


@pytest.mark.trial
async def test_a_listing_has_the_text_of_each_entry_although_another_standby_interferes(tmp_path):
    store, mirror = await pair(tmp_path)
    path(store, "people/texts/x").parent.mkdir(parents=True)
    for number in range(600):
        path(store, f"people/texts/{number}").touch()
    source, new = Source(store, "id"), [f"people/submissions/{number}" for number in range(20)]
    for key in await store.list("people/"):
        await mirror.put_hint(key, b"")
    await store.put_hint("people/votes/1", b"")

    async def call(message):
        if message.buckets and not await store.list("community/"):
            for key in (*new, "community/x"):
                await store.put_hint(key, b"")
            await source.answer(m.ListStore(store="id", prefix="community/", digest=b""))
        return await source.answer(message)

    assert await RemoteStore(call, "id", mirror, Pacer()).list("people/") == await store.list("people/")


async def test_a_long_queue_is_delivered_before_its_copy_is_awaited_and_a_finding_does_not_block_it(tmp_path):
    _, mirror = await pair(tmp_path)
    finding, delivered = standby.queue_key(standby.FINDING, "a.b"), []
    await mirror.put_hint(finding, b"refused")
    for number in range(150):
        await mirror.put_hint(standby.queue_key(standby.SUBMIT, str(number)), b"%d" % number)

    async def call(message):
        if b"refused" in message.entries:
            raise Unreachable("not now")
        delivered.extend(message.entries)

    async def copied():
        assert len(delivered) == len(await queue.of_people(mirror)) == 150

    with pytest.raises(Unreachable):
        await queue.deliver(mirror, call, copied)
    assert await mirror.list(standby.QUEUE) == [finding]


async def test_a_text_that_is_damaged_in_the_store_does_not_keep_a_standby_from_serving(tmp_path):
    store, mirror = await pair(tmp_path)
    await store.put_hint(f"people/texts/{sha256(b'text')}.json", b"rot")
    wire, source = Wire(store, mirror, tmp_path), markers.PrimaryStore(url="store", stores=("id",))
    await mirror.put_hint(markers.SOURCE, json_bytes({"url": "store", "stores": ["id"]}))

    async def opened(url, create):
        return mirror

    replication = Replication(
        store=mirror,
        source=source,
        url=mirror.url,
        open=opened,
        limits=LIMITS,
        post=lambda event: None,
        unix_s=lambda: 0.0,
        tell=lambda sentence: None,
        served=ServedMirror(mirror),
        reader=lambda lane, turn: wire.remote(),
    )
    copied = asyncio.create_task(replication.has_people())
    running = asyncio.create_task(replication.run())
    await copied
    running.cancel()
    assert await mirror.list("people/") == []


async def test_a_label_is_delivered_with_its_decision_and_is_not_kept_among_what_was_set_aside(tmp_path):
    mirror, successor = (await pair(tmp_path))[1], (await pair(tmp_path / "successor"))[0]
    entry, data = concealed(Directory().add("Olga", "0" * 64, 1.0), "salt")
    await mirror.create(Directory.key(1), json.dumps(entry).encode())
    await mirror.create(text_key(entry["label"]), data)
    await history.rebase(mirror, Wire(successor, mirror, tmp_path).remote(), "1")
    queued = [json.loads(await mirror.get(key)) for key in await mirror.list(standby.QUEUE)]
    assert [(entry["do"], "Olga" in str(entry)) for entry in queued] == [("label", True), ("decision", False)]
    assert await mirror.list(standby.ASIDE) == [f"{standby.ASIDE}1/{Directory.key(1)}"]


async def test_a_version_that_has_expired_is_not_erased_at_the_successor_and_its_next_one_names_its_ancestors(tmp_path):
    own = (await pair(tmp_path))[0]
    first, second, third = (f"document-{sha256(bytes(size))}" for size in range(3))
    version = {"do": "document", "person": "", "unix_s": 0, "document": {}}
    entries = [version | {"id": first}, version | {"id": second, "succeeds": first}]
    entries += [version | {"id": third, "succeeds": second}, {"do": "hour", "expired": [first, second]}]
    for number, entry in enumerate(entries, 1):
        await own.create(Submissions.key(number), json_bytes(entry))
    await own.create(text_key(third), b"third")
    lacked = [*map(Submissions.key, (2, 3, 4)), tombstone_key(first), tombstone_key(second)]
    (delivered,) = await entries_for(own, lacked)
    assert (delivered["id"], delivered["replaces"]) == (third, [second, first])


async def test_a_replaced_store_deletes_the_names_that_its_successor_has_erased(tmp_path):
    replaced, successor = (await pair(tmp_path))[0], (await pair(tmp_path / "successor"))[0]
    erased, living = (concealed(Directory().add(name, "0" * 64, 1.0), "salt") for name in ("Olga", "Ida"))
    for entry, data in (erased, living):
        await replaced.create(text_key(entry["label"]), data)
    await successor.create(tombstone_key(erased[0]["label"]), TOMBSTONE)

    async def call(message):
        hashes = dict(zip(message.keys, message.sha256s, strict=True))
        return m.StoreDifferences(keys=tuple(await differing(successor, hashes)))

    await hand_over(replaced, call)
    assert await replaced.list(LABELS) == [text_key(living[0]["label"])]
