"""A GGUF or int8 base and its adapters on a real network: one process, failover, an audit, and pipeline stages."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass

import numpy as np
import psutil
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.cli.main import app
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.compute.formats.adapter_config import SERVING_CONFIG
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.tensor_types import without_tensor_types
from dcnr.model.weight_formats import PACKED
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests.compute.formats.test_adapters import Q, adapter_folder
from tests.e2e.test_inference import PROMPT, as_long_as, failed_over, tokens, written
from tests.e2e.test_releases import Half
from tests.e2e.test_response_audits import audited, own, signed
from tests.gguf_releases import BASE, DEFINITION
from tests.waiting import until

NAMES = "base", "a", "b"


@dataclass
class Imported(Half):
    def weights(self):
        return iter(BASE.items())


BASES = {"gguf": Imported(DEFINITION, b""), "int8": Half(without_tensor_types(DEFINITION), b"")}


async def add_releases(net, folder, precision):
    await net.add_release(BASES[precision], name="base")
    for name, rank in (("a", 2), ("b", 5)):
        a, b = np.random.default_rng(rank).normal(size=(2, rank, 64)).astype("f4")
        tensors = {f"{Q}.lora_A.weight": a, f"{Q}.lora_B.weight": b.T.copy()}
        adapter = adapter_folder(folder, tensors, r=rank)
        if precision == "int8":
            (adapter / SERVING_CONFIG).write_text('{"adapter": "unmerged"}')
        await net.add_release(dcnr.pretrained(adapter), name, base="base")


def mapping(folder):
    """The processes that have mapped packed weights below a folder, each with their file."""
    found = []
    for process in psutil.process_iter(["memory_maps"]):
        paths = (each.path for each in process.info["memory_maps"] or ())
        found += [path for path in paths if path.startswith(str(folder)) and path.endswith(PACKED)]
    return found


@pytest.mark.parametrize(
    "precision",
    [pytest.param("gguf", marks=pytest.mark.trial), pytest.param("int8", marks=pytest.mark.trial(long=True))],
)
async def test_releases_share_a_process_fail_over_and_are_split(precision, tmp_path):
    needs = memory(rewritten(analyse(BASES[precision].definition), SERVING), precision, LIMITS)
    room = needs.fixed + needs.least
    with LocalNetwork(tmp_path / "network", 2, 1, memory_bytes=room - 1) as local:
        async with dcnr.AsyncClient(local.address) as net, AsyncExitStack() as stack:
            await add_releases(net, tmp_path, precision)
            async with net.answers("a") as answers:
                split = await tokens(answers)
                assert [len(node.servings) for node in await net.nodes()] == [1, 1]
            for number in (0, 1):
                local.kill(number)
            local._memory_bytes = room + (100 << 20)  # Not enough for a second process.
            local.start_pnode()
            models = [await stack.enter_async_context(net.answers(name)) for name in NAMES]
            together = await asyncio.gather(*map(tokens, models))
            assert together[1] == split
            assert len({each[0].fingerprint for each in together}) == len({each[-1].logprobs for each in together}) == 3
            assert len(mapping(tmp_path)) == 1

            local.start_pnode()
            reached = []

            def kill(peer):
                reached.append(peer)
                if len(reached) == len(models):
                    local.kill([child.peer for child in local.pnodes].index(peer))

            continued = await asyncio.gather(*(written(answers, failed_over, 20, kill) for answers in models))
            for answers, found, before in zip(models, continued, together, strict=True):
                assert found == await written(answers, as_long_as(len(found)))
                assert found[:20] == before[:20]


@pytest.mark.trial(long=True)
@pytest.mark.parametrize("precision", BASES)
async def test_a_wrong_response_of_an_adapter_is_proven(precision, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "founder"))
    with LocalNetwork(
        tmp_path / "network", 3, 1, community=True, fault_setup=FaultSetup(untrusted={1: "", 2: "responses"})
    ) as local:
        trusted, honest, liar = (child.peer for child in local.pnodes)
        async with dcnr.AsyncClient(local.address) as net:
            await add_releases(net, tmp_path, precision)
            for peer in (trusted, honest):
                await net.drain(peer)
            await asyncio.to_thread(own, local.address, [honest, liar])  # The adapter is private.
            async with net.answers("b", audience="members") as answers:
                with answers.replicas.used():
                    await asyncio.to_thread(until, lambda: answers.replicas.ready)
                    (replica,) = answers.replicas.ready
                    ask = m.Ask(
                        serving=replica.serving,
                        token="",
                        prompt=PROMPT,
                        max_tokens=30,
                        sampling=m.Sampling(temperature=0.0),
                    )
                    receipt = await signed(net, replica, ask)
                    for peer in (trusted, honest):
                        await net.drain(peer, on=False)
                    found = await audited(net, receipt)
            assert (found["result"], found["peer"], found["auditors"]) == ("failed", liar, [trusted, honest])
            check = ["trust", "check", found["evidence"][:12], "--network", local.address]
            checked = await asyncio.to_thread(CliRunner().invoke, app, check)
            assert "PROVEN WRONG" in checked.output, checked.output
            lie = ResponseReceipt.from_bytes(receipt.body).tokens[0]  # The liar adds 1 to each token.
            assert f"token 1 is {lie}, expected {lie - 1}" in checked.output
