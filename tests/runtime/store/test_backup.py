"""The file of a backup, and the copies into it and out of it."""

import asyncio
import io
import shutil
import subprocess
import tarfile

import pytest

from dcnr.community.people.log import text_key, tombstone_key
from dcnr.errors import CorruptObject, NoCapacity
from dcnr.protocol.session.release import weights_key
from dcnr.runtime.driver.forwarding_store import ForwardingStore
from dcnr.runtime.store.backup.archive import Archive, Description
from dcnr.runtime.store.backup.copying import WithLocalFiles, add_running_sessions, fill, unpack
from dcnr.runtime.store.mirror import checking
from dcnr.runtime.store.mirror.continuing import lineage_of
from dcnr.runtime.store.opening import open_store
from tests.runtime.store.mirror.stores import Session, add_release, sha256

DESCRIPTION = Description(stores=("first", "second"), complete_unix_s=1000)
WEIGHTS = bytes(range(256)) * 8
SECRET = b'{"chosen": "a phone number"}'
pytestmark = pytest.mark.portable


@pytest.fixture
def store(tmp_path):
    store = asyncio.run(open_store(str(tmp_path / "old"), {}))
    asyncio.run(add_release(store, WEIGHTS))
    store.put_hint_now("orchestrators/lease", b"{}")
    return store


async def backed_up(source) -> bytes:
    archive = Archive(file := io.BytesIO(), "club.tar")
    await archive.begin()
    await fill(source, archive)
    await archive.finish(DESCRIPTION)
    return file.getvalue()


async def verified(data: bytes) -> Archive:
    archive = Archive(io.BytesIO(data), "club.tar")
    assert await archive.verify() == DESCRIPTION
    return archive


class Changing(ForwardingStore):
    """A store in which ``change`` runs once, after the nth listing of all keys."""

    def __init__(self, store, listing, change):
        super().__init__(store)
        self._left, self._change = listing, change

    async def list(self, prefix):
        keys = await super().list(prefix)
        self._left -= not prefix
        if not prefix and not self._left:
            await self._change()
        return keys


async def test_a_restored_store_continues_the_sessions_of_its_backup(store, tmp_path):
    session = await Session(store).begin()
    await session.commit(1, 2, 3)
    restored = await unpack(await verified(await backed_up(store)), DESCRIPTION, tmp_path / "new")
    told = []
    lineage = await lineage_of(restored, "b" * 32, told.append)
    assert (lineage.stores[:2], len(set(lineage.stores)), lineage.former) == (DESCRIPTION.stores, 3, (session.id,))
    assert "with its checkpoint of step 3" in told[-1]
    assert await restored.get(weights_key(sha256(WEIGHTS))) == WEIGHTS
    assert (await checking.check(restored, None), await restored.list("orchestrators/")) == ([], [])


async def test_standard_tools_read_and_check_a_backup(store, tmp_path):
    await (await Session(store).begin()).commit(1)  # Its keys are too long for one header.
    with tarfile.open(fileobj=io.BytesIO(await backed_up(store))) as tar:
        tar.extraction_filter = lambda member, path: member
        tar.extractall(tmp_path)
    assert (tmp_path / "dcnr-backup" / weights_key(sha256(WEIGHTS))).read_bytes() == WEIGHTS
    if program := shutil.which("sha256sum"):
        await asyncio.to_thread(subprocess.check_call, [program, "-c", "SHA256SUMS"], cwd=tmp_path / "dcnr-backup")


@pytest.mark.parametrize("listing", [1, 2])
async def test_a_text_that_is_withdrawn_meanwhile_is_not_in_the_file(store, listing):
    id = sha256(SECRET)
    await store.create(text_key(id), SECRET)
    assert SECRET in await backed_up(store)

    async def withdraw():
        await store.create("people/submissions/00000000000000000001", b'{"do": "withdraw"}')
        await store.create(tombstone_key(id), b"{}")
        await store.delete(text_key(id))

    data = await backed_up(Changing(store, listing, withdraw))
    assert SECRET not in data
    assert await (await verified(data)).list("people/") == await store.list("people/")


@pytest.mark.parametrize(("log", "id"), [("submissions", ""), ("directory", "label-person-")])
async def test_an_entry_is_never_copied_without_its_text(store, log, id):
    """A listing of a folder may pass the texts before a submission, and the log after it."""
    entry, text = f"people/{log}/00000000000000000001", text_key(id + sha256(SECRET))

    class Torn(Changing):
        async def list(self, prefix):
            keys = await super().list(prefix)
            return [*keys, entry] if not prefix and not self._left else keys

    async def submit():
        await store.create(text, SECRET)
        await store.create(entry, b"{}")

    keys = await (await verified(await backed_up(Torn(store, 2, submit)))).list("people/")
    assert entry not in keys or text in keys


@pytest.mark.parametrize(("cached", "downloads"), [(WEIGHTS, False), (WEIGHTS[::-1], True)], ids=["intact", "damaged"])
async def test_weights_on_this_machine_are_not_downloaded(store, tmp_path, cached, downloads):
    key, asked = weights_key(sha256(WEIGHTS)), []

    class Watched(ForwardingStore):
        async def get(self, key, start=0, length=None):
            asked.append(key)
            return await super().get(key, start, length)

    (tmp_path / f"{sha256(WEIGHTS)}.safetensors").write_bytes(cached)
    archive = await verified(await backed_up(WithLocalFiles(Watched(store), [tmp_path / "absent"], tmp_path)))
    assert (await archive.get(key), key in asked) == (WEIGHTS, downloads)


async def test_every_cut_and_every_changed_object_is_refused_by_name(store):
    data = await backed_up(store)
    for length in (*range(100, len(data), 499), len(data) - 1):
        with pytest.raises(CorruptObject, match=r"club\.tar is cut off"):
            await verified(data[:length])
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        offsets = [offset for member in tar.getmembers()[1:] for offset in (member.offset + 20, member.offset_data)]
    for offset in offsets:
        with pytest.raises(CorruptObject, match=r"club\.tar is damaged"):
            await verified(data[:offset] + bytes([data[offset] ^ 1]) + data[offset + 1 :])


async def test_a_member_that_was_removed_is_missed(store):
    data = await backed_up(store)
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        _, removed, following, *_ = tar.getmembers()
    with pytest.raises(CorruptObject, match="is damaged"):
        await verified(data[: removed.offset] + data[following.offset :])


def header(name, size=0, kind=tarfile.REGTYPE) -> bytes:
    member = tarfile.TarInfo(name)
    member.size, member.type = size, kind
    return member.tobuf(tarfile.GNU_FORMAT)


@pytest.mark.parametrize(
    ("member", "reason"),
    [
        (header("dcnr-backup/people/../../key"), "not a valid name"),
        (header("people/texts/x"), "no backup has the member"),
        (header("dcnr-backup/lineage/source.json"), "no backup has the member"),
        (header("dcnr-backup/FORMAT"), "no backup has the member"),
        (header("dcnr-backup/people/x", kind=tarfile.SYMTYPE), "no backup has the member"),
        (header("dcnr-backup/people/x", 1 << 40, tarfile.GNUTYPE_LONGNAME), "no backup has the member"),
        (header("dcnr-backup/people/x", 1 << 30), "cannot have 1,073,741,824 bytes"),
        (header("dcnr-backup/releases/weights/x.bin", 1 << 60), "cannot have"),
    ],
    ids=range(8),
)
async def test_an_unsafe_member_is_refused(store, member, reason):
    data = await backed_up(store)
    with pytest.raises(CorruptObject, match=reason):
        await verified(data[:1024] + member + data[1024:])


async def test_other_files_and_later_formats_are_told_apart(store):
    data = await backed_up(store)
    for other in (b"", b"%PDF" * 999, header("notes.txt") + bytes(1024)):
        with pytest.raises(CorruptObject, match=r"club\.tar is not a backup"):
            await verified(other)
    with pytest.raises(CorruptObject, match=r"of format 3, .* upgrade"):
        await verified(data[:512] + b"3" + data[513:])


async def test_a_running_session_of_a_mirror_needs_the_release_that_it_began_with(store):
    sound = await Session(store, "sound").start_from(WEIGHTS)
    await Session(store, "damaged").start_from(b"weights that the mirror lacks")
    archive = Archive(io.BytesIO(), "club.tar")
    await archive.begin()
    assert await add_running_sessions(store, archive) == [sound.id]


async def test_a_disk_that_is_too_small_is_named_before_anything_is_written(store, tmp_path, monkeypatch):
    archive = await verified(await backed_up(store))
    usage = shutil.disk_usage(tmp_path)._replace(free=len(WEIGHTS))
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage)
    with pytest.raises(NoCapacity, match=r"club\.tar needs"):
        await unpack(archive, DESCRIPTION, tmp_path / "new")
    assert not (tmp_path / "new").exists()
