"""Serving processes of real PNodes: other code generation, crashes, the cache of packed weights, and the fallback to torch."""

import signal

import pytest

import dcnr
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.children import children_running
from tests.compute.inference.test_equal_bits import KNOWN_ANSWERS
from tests.compute.kernels.running import RUNNABLE
from tests.e2e.test_inference import ENDLESS, LENGTH, as_long_as, failed_over, tokens, written
from tests.e2e.test_releases import Half
from tests.waiting import until

pytestmark = [pytest.mark.trial, pytest.mark.plain_processes]


def serving_process(pnode):
    (process,) = children_running("dcnr.pnode.process.serving", pnode.pid)
    return process


async def test_a_response_survives_a_crash_and_continues_on_a_pnode_with_other_code(tmp_path, monkeypatch):
    monkeypatch.setenv("DCNR_KERNELS", "sse2" if "sse2" in RUNNABLE else "generic")
    with LocalNetwork(tmp_path / "network", 1, 1) as local:
        monkeypatch.delenv("DCNR_KERNELS")
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(ENDLESS, b""), name="words")
            async with net.answers("words") as answers:
                undisturbed = await written(answers, as_long_as(500))
                assert undisturbed[0].fingerprint.endswith(KNOWN_ANSWERS["int8"])
                first = serving_process(local.pnodes[0])
                assert "DCNR_KERNELS" in first.environ()
                assert not [part.path for part in first.memory_maps() if "torch" in part.path]
                (packed,) = local.pnodes[0].home.glob("serving/*.packed")
                inode = packed.stat().st_ino

                assert (
                    await written(answers, as_long_as(500), 1, lambda _: first.send_signal(signal.SIGSEGV))
                    == undisturbed
                )
                until(lambda: not first.is_running())
                assert await tokens(answers) == undisturbed[:LENGTH]
                assert str(packed.resolve()) in [part.path for part in serving_process(local.pnodes[0]).memory_maps()]
                assert packed.stat().st_ino == inode

                other = local.start_pnode()
                continued = await written(answers, failed_over, 1, lambda _: local.kill(0))
                assert "DCNR_KERNELS" not in serving_process(other).environ()
                assert continued == await written(answers, as_long_as(len(continued)))
                assert await written(answers, as_long_as(500)) == undisturbed


async def test_a_pnode_without_kernels_serves_with_torch_in_another_class_and_says_so(tmp_path, monkeypatch):
    monkeypatch.setenv("DCNR_KERNELS", "torch")
    with LocalNetwork(tmp_path / "network", 1, 1) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(Half(ENDLESS, b""), name="words")
            async with net.answers("words") as answers:
                found = await written(answers, as_long_as(5))
        assert not found[-1].fingerprint.endswith(KNOWN_ANSWERS["int8"])
        assert "model words: the native kernels are not used" in (local.pnodes[0].home / "log.jsonl").read_text()
