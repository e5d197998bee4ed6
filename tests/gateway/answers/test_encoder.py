"""The encoder's child process: concurrent and cancelled callers, and failures of the process, its parent and its file."""

import asyncio
import subprocess
import sys
from contextlib import aclosing

import numpy as np
import pytest

from dcnr.errors import Unavailable
from dcnr.gateway.answers.search.encoder import Encoder
from tests.children import children_running, is_alive
from tests.gateway.answers.tiny_encoder import DIM, write_file
from tests.waiting import until


@pytest.fixture
def file(tmp_path):
    return write_file(tmp_path / "tiny")


async def processes_of(file):
    return await asyncio.to_thread(children_running, str(file))


async def stuck_call(encoder, file):
    """Suspends the encoder's process, and returns it with a call that waits for it."""
    await encoder.encode([])
    (process,) = await processes_of(file)
    await asyncio.to_thread(process.suspend)
    call = asyncio.create_task(encoder.encode(["stuck"]))
    await processes_of(file)  # Meanwhile, the call sends its request.
    return process, call


@pytest.mark.trial
@pytest.mark.portable
async def test_concurrent_callers_take_turns_and_get_their_own_vectors(file):
    texts = ["", "\udc00", "long " * 100_000, *map(str, range(100))]
    async with aclosing(Encoder(file)) as encoder:
        many = asyncio.create_task(encoder.encode(texts))
        few = await asyncio.gather(*(encoder.encode([text]) for text in texts[::17]))
        assert not many.done()
        np.testing.assert_array_equal((await many)[::17], np.concatenate(few))
        np.testing.assert_allclose(np.linalg.norm(await many, axis=1), np.ones(len(texts)), rtol=1e-6)
        assert (await encoder.encode([])).shape == (0, DIM)


@pytest.mark.trial
async def test_a_cancelled_call_leaves_the_process_and_no_stale_reply(file):
    async with aclosing(Encoder(file)) as encoder:
        expected = await encoder.encode(["next"])
        process, call = await stuck_call(encoder, file)
        call.cancel()
        await asyncio.wait([call])
        await asyncio.to_thread(process.resume)
        np.testing.assert_array_equal(await encoder.encode(["next"]), expected)
        assert await processes_of(file) == [process]


@pytest.mark.trial
async def test_a_killed_process_is_replaced_and_a_hanging_one_is_killed(file):
    async with aclosing(Encoder(file)) as encoder:
        expected = await encoder.encode(["stuck"])
        process, call = await stuck_call(encoder, file)
        await asyncio.to_thread(process.kill)
        np.testing.assert_array_equal(await call, expected)
        (process,) = await processes_of(file)
        await asyncio.to_thread(process.suspend)
        encoder.timeout_s = 0.01
        with pytest.raises(Unavailable, match="has not answered"):
            await encoder.encode(["never"])
        assert not await processes_of(file)


async def test_a_process_that_never_starts_is_reported(file, monkeypatch):
    monkeypatch.setenv("PYTHONHASHSEED", "invalid")
    with pytest.raises(Unavailable, match=r"has ended \(1\)"):
        await Encoder(file).encode(["text"])


async def test_closing_ends_the_running_and_the_waiting_calls(file):
    encoder = Encoder(file)
    _, call = await stuck_call(encoder, file)
    results = await asyncio.gather(call, encoder.encode(["waiting"]), encoder.aclose(), return_exceptions=True)
    assert list(map(str, results)) == ["the encoder was closed", "the encoder was closed", "None"]
    assert not await processes_of(file)


@pytest.mark.trial
async def test_a_bad_file_is_reported_until_it_is_replaced(file):
    whole = await asyncio.to_thread(file.read_bytes)
    async with aclosing(Encoder(file)) as encoder:
        for data, message in (
            (whole[:9000] + bytes(8) + whole[9008:], "damaged$"),
            (whole.replace(b"encoder 1", b"encoder 2"), "newer version"),
        ):
            await asyncio.to_thread(file.write_bytes, data)
            with pytest.raises(Unavailable, match=message):
                await encoder.encode(["text"])
        await asyncio.to_thread(file.write_bytes, whole)
        assert len(await encoder.encode(["text"])) == 1


PARENT = """
import asyncio, sys
from dcnr.gateway.answers.search.encoder import Encoder
encoder = Encoder(sys.argv[1], background=True)
asyncio.new_event_loop().run_until_complete(encoder.encode(["text"]))
input("ready\\n")
"""


@pytest.mark.trial  # Beside other tests, a process of the lowest priority starts slowly.
@pytest.mark.skipif(sys.platform != "linux", reason="reads the niceness of a thread")
def test_a_background_process_has_the_lowest_priority_and_no_torch_and_ends_with_its_parent(file):
    with subprocess.Popen(
        [sys.executable, "-c", PARENT, file], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as parent:
        assert parent.stdout.readline() == b"ready\n"
        (process,) = children_running(str(file), parent.pid)
        assert process.nice() == 19
        assert not any("libtorch" in part.path for part in process.memory_maps())
        parent.kill()
    until(lambda: not is_alive(process))
