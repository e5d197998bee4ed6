"""A standby and the PNode on its machine share the weights of releases: one download, and one file."""

import asyncio
import errno
import os
from contextlib import closing

import pytest

from dcnr.errors import Unreachable
from dcnr.protocol.session.pieces import cut
from dcnr.protocol.session.release import WEIGHTS as FOLDER
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.store.mirror.checking import check
from dcnr.runtime.store.nearby import with_copied_pieces
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.standby import downloads
from dcnr.runtime.store.standby.downloads import Disk
from tests.runtime.store.mirror.stores import add_release, sha256
from tests.runtime.store.standby.test_copying import WEIGHTS, Wire

pytestmark = pytest.mark.portable
HASH, PIECE_BYTES = sha256(WEIGHTS), 40_000


class Machine:
    """A standby whose home is ``folder``, and a PNode. ``waits`` is set when the standby waits for the PNode."""

    def __init__(self, folder, home, store, mirror, monkeypatch):
        self.folder, self.weights, self.mirror, self.downloaded_bytes = folder, home.weights, mirror, 0
        self.wire, self.waits = Wire(store, mirror, folder), asyncio.Event()
        self.wire.disk = disk = Disk(mirror=mirror.root, partial=folder / "downloads", cache=home.path / "serving")
        self.weights.nearby = (mirror.root / FOLDER,)
        loop, pnode_downloads = asyncio.get_running_loop(), disk.pnode_downloads

        def observed(name):
            if waits := pnode_downloads(name):
                loop.call_soon_threadsafe(self.waits.set)
            return waits

        monkeypatch.setattr(disk, "pnode_downloads", observed)
        monkeypatch.setattr(downloads, "_PNODE_POLL_S", 0.001)

    def pnode_needs(self):
        """Returns whether the PNode has to download the weights."""
        return HASH not in self.weights.reserve({HASH: len(WEIGHTS)}, ())[0]

    async def pnode_downloads(self):
        async def download(peer, piece, digest, token, address):
            self.downloaded_bytes += piece.size_bytes
            return WEIGHTS[piece.offset : piece.end]

        for piece in cut(HASH, len(WEIGHTS), PIECE_BYTES):
            digest = sha256(WEIGHTS[piece.offset : piece.end])
            self.weights.write(piece, await with_copied_pieces(download, self.folder)("", piece, digest, "", ""))
        self.weights.install(HASH)

    @property
    def has_one_file(self):
        cached = self.weights.path(HASH)
        return cached.samefile(self.mirror.root / FOLDER / cached.name) and cached.stat().st_nlink == 2

    async def check_shared(self):
        assert await check(self.mirror, None) == []
        assert self.has_one_file
        assert len(WEIGHTS) <= self.wire.bytes + self.downloaded_bytes < 1.1 * len(WEIGHTS)


@pytest.fixture
def machine_of(tmp_path, monkeypatch):
    async def make():
        store, mirror = [await open_store(str(tmp_path / name / "store"), {}) for name in ("server", "standby")]
        await add_release(store, WEIGHTS)
        return Machine(tmp_path / "standby", home, store, mirror, monkeypatch)

    with closing(HomeFolder(tmp_path / "pnode")) as home:
        yield make


async def test_the_pnode_links_what_the_standby_has_and_evicts_only_its_own_name(machine_of):
    machine = await machine_of()
    assert await machine.wire.copy() == []
    assert not machine.pnode_needs()
    await machine.check_shared()
    machine.weights.limit_bytes = 0
    assert machine.weights.reserve({}, ()) == ((), "", "")
    assert await check(machine.mirror, None) == []


async def test_the_standby_links_what_the_pnode_has_also_on_a_full_disk(machine_of, monkeypatch):
    machine = await machine_of()
    assert machine.pnode_needs()
    await machine.pnode_downloads()
    monkeypatch.setattr(downloads, "_FREE_BYTES", 1 << 60)
    assert await machine.wire.copy() == []
    await machine.check_shared()


@pytest.mark.parametrize("head_start", [0, 0.5])
async def test_the_standby_waits_for_the_pnode_which_takes_over_its_download(machine_of, head_start):
    machine = await machine_of()
    machine.wire.left_bytes = head_start * len(WEIGHTS)
    with pytest.raises(Unreachable):
        await machine.wire.copy()
    machine.wire.left_bytes = 1e12
    assert machine.pnode_needs()
    copying = asyncio.create_task(machine.wire.copy())
    await machine.waits.wait()
    await machine.pnode_downloads()
    assert await copying == []
    await machine.check_shared()
    assert not list(machine.folder.glob("downloads/*/*"))


async def test_a_running_download_yields_to_the_pnode(machine_of, monkeypatch):
    monkeypatch.setattr("dcnr.runtime.store.replication.objects._CHUNK_BYTES", PIECE_BYTES)
    machine = await machine_of()
    call = machine.wire.call

    async def calling(message):
        if machine.wire.bytes > len(WEIGHTS) / 4:
            machine.pnode_needs()
        return await call(message)

    machine.wire.call = calling
    copying = asyncio.create_task(machine.wire.copy())
    await machine.waits.wait()
    await machine.pnode_downloads()
    assert await copying == []
    await machine.check_shared()


async def test_a_stalled_pnode_is_not_awaited_and_its_later_file_is_shared(machine_of):
    machine = await machine_of()
    assert machine.pnode_needs()
    for path in (machine.wire.disk.cache, *machine.wire.disk.cache.iterdir()):
        os.utime(path, (0, 0))
    assert await machine.wire.copy() == []
    await machine.pnode_downloads()
    assert not machine.has_one_file
    machine.wire.disk.share_weights()
    await machine.check_shared()


async def test_a_damaged_file_of_the_pnode_replaces_nothing(machine_of):
    machine = await machine_of()
    assert await machine.wire.copy() == []
    machine.weights.keep(HASH, WEIGHTS[::-1])
    machine.wire.disk.share_weights()
    assert await check(machine.mirror, None) == []


async def test_without_hard_links_the_weights_are_still_downloaded_once(machine_of, monkeypatch):
    def refuse(*paths):
        raise OSError(errno.EPERM, "no hard links")

    machine = await machine_of()
    machine.weights.keep(HASH, WEIGHTS)
    monkeypatch.setattr(os, "link", refuse)
    assert await machine.wire.copy() == []
    assert await check(machine.mirror, None) == []
    assert machine.wire.bytes < 0.1 * len(WEIGHTS)
