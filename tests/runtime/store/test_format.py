"""The migration of a store of format 1, as 0.6.0 has written it."""

import asyncio
import json
import subprocess
import sys
from contextlib import asynccontextmanager, nullcontext
from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.protocol.session.leases import last_start, lease_key
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.format import migrate, read_identity
from dcnr.runtime.store.mirror import starting
from dcnr.runtime.store.opening import open_store
from tests.runtime.store.mirror.stores import OPEN, pair

FAST = replace(LIMITS, lease_s=0.01)
OLD = {"format": 1, "id": "club"}
KILLED = """
import asyncio, itertools, os, pathlib, shutil, signal, sys, threading
from dcnr.base.limits import LIMITS
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.format import migrate

original = pathlib.Path(sys.argv[1])
for point in itertools.count():
    store = FolderStore(pathlib.Path(shutil.copytree(original, original.with_name(f"killed-{point}"))))
    if not (child := os.fork()):
        calls = itertools.count()

        def kill_at_point(frame, event, function):
            is_io = event == "c_return" and function.__name__ in ("open", "write", "flush", "fsync", "replace", "unlink", "close")
            if is_io and "dcnr" in frame.f_globals["__name__"] and next(calls) == point:
                os.kill(os.getpid(), signal.SIGKILL)


        threading.setprofile(kill_at_point)
        asyncio.run(migrate(store, "own", LIMITS, None))
        os._exit(0)
    if os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) != -signal.SIGKILL:
        break
"""


def lease(name, duration_s=3600.0, counter=1):
    fields = {"incarnation": [7, name], "counter": counter, "addresses": [f"{name}:50050"], "sessions": []}
    return json.dumps(fields | {"duration_s": duration_s}).encode()


def old_store(folder, **leases):
    store = FolderStore(folder)
    store.create_now("store.json", json.dumps(OLD).encode())
    store.create_now("people/directory/1", b"Ana")
    for peer, data in leases.items():
        store.put_hint_now(lease_key(peer), data)
    return store


async def test_it_waits_for_an_older_orchestrator_until_that_is_upgraded_too(tmp_path):
    store, reasons = old_store(tmp_path, first=lease("first"), second=lease("second")), asyncio.Queue()

    @asynccontextmanager
    async def waiting(reason):
        reasons.put_nowait(reason)
        yield

    first = asyncio.create_task(migrate(store, "first", FAST, waiting))
    assert "an older one (second:50050) holds a lease" in await reasons.get()
    assert await read_identity(store) == OLD
    await migrate(store, "second", FAST, waiting)
    await store.put_hint(lease_key("second"), lease("second", counter=2))
    await first
    assert await read_identity(store) == OLD | {"format": 2}
    assert last_start(await store.get(lease_key("first"))) == 7


async def test_a_lease_holds_while_it_is_renewed_and_then_expires(tmp_path, monkeypatch):
    store, renewals = old_store(tmp_path, other=lease("other", 0.0), damaged=b"{"), list(range(2, 30))
    listed = store.list

    async def renewing(prefix):
        if renewals:
            await store.put_hint(lease_key("other"), lease("other", 0.0, renewals.pop()))
        return await listed(prefix)

    monkeypatch.setattr(store, "list", renewing)
    await migrate(store, "own", FAST, nullcontext)
    assert (renewals, (await read_identity(store))["format"]) == ([], 2)


@pytest.mark.trial
@pytest.mark.skipif(sys.platform == "win32", reason="it forks")
async def test_a_kill_at_any_point_leaves_a_store_that_opens_and_migrates(tmp_path):
    old_store(tmp_path / "store", own=lease("own"))
    await asyncio.to_thread(subprocess.run, [sys.executable, "-c", KILLED, tmp_path / "store"], check=True)
    formats = []
    for folder in await asyncio.to_thread(list, tmp_path.glob("killed-*")):
        store = await open_store(str(folder), {})
        formats.append((await read_identity(store))["format"])
        await migrate(store, "own", FAST, nullcontext)
        assert await read_identity(store) == OLD | {"format": 2}
        assert await store.list("") == [lease_key("own"), "people/directory/1", "store.json"]
        assert last_start(await store.get(lease_key("own"))) == 7
    assert min(formats.count(1), formats.count(2)) > 2, "it was killed before and after the rename"


async def test_a_mirror_gets_the_format_before_any_data(tmp_path):
    store, mirror = await pair(tmp_path)
    identity = await read_identity(mirror)
    await mirror.put_hint("store.json", json.dumps(identity | {"format": 1}).encode())
    ports = {"open": OPEN, "limits": LIMITS, "post": print, "unix_s": float, "tell": print}
    await starting.begin(store, mirror.url, sure=True, peer="own", **ports)
    assert await read_identity(mirror) == identity | {"format": 2}
