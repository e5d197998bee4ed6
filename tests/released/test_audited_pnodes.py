"""Untrusted PNodes of version 0.4 serve whole models under the audits of a newer orchestrator, client and trusted PNode."""

import asyncio

import pytest

import dcnr
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.training.recipe import SIGNED_TOKENS
from tests.e2e.test_inference import MODEL, PROMPT
from tests.e2e.test_releases import Half
from tests.released import python_path
from tests.waiting import until


@pytest.mark.trial
async def test_the_response_of_a_pnode_of_version_0_4_is_checked(tmp_path, monkeypatch):
    with LocalNetwork(tmp_path, 1, 1, untrusted={1: ""}) as local:
        with monkeypatch.context() as released:
            released.setenv("PYTHONPATH", python_path("4a2353c1"))
            trusted, old = local.pnodes[0].peer, local.start_pnode().peer
        async with dcnr.AsyncClient(local.address) as net, net.answers("words") as answers:
            await net.drain(trusted)
            await net.add_release(Half(MODEL, b""), name="words")
            stream = answers.stream(PROMPT, max_tokens=8)
            first = await anext(stream)
            assert first.peer == old
            assert SIGNED_TOKENS not in answers.replicas.ready[0].features
            await net.drain(trusted, on=False)
            (check,) = {chunk.check for chunk in [first] + [chunk async for chunk in stream] if chunk.tokens}
            await asyncio.to_thread(until, lambda: check.result != "pending")
            assert (check.result, check.reason) == ("checked", "")
