"""No unchecked token is shown, with real processes."""

import asyncio

import pytest

import dcnr
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.formats import read_pretrained
from dcnr.errors import NoCapacity, Unavailable
from dcnr.gateway.text_models import UncachedGenerator
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests import small_qwen3
from tests.waiting import until


async def uncached(address):
    async with dcnr.AsyncClient(address) as net:
        generator = UncachedGenerator(client=net, target="base", fingerprint="")
        params = CompletionParams(prompt=(1,), max_tokens=2, sampling=m.Sampling(), seed=0)
        return [token async for chunk in generator.stream(params) for token in chunk.tokens]


@pytest.mark.trial
def test_without_a_trusted_pnode_no_text_is_generated(tmp_path):
    with (
        LocalNetwork(tmp_path / "network", 2, 1, fault_setup=FaultSetup(untrusted={1: ""})) as local,
        dcnr.connect(local.address) as net,
    ):
        net.drain(trusted := local.pnodes[0].peer)
        net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        with pytest.raises(Unavailable, match="cannot be validated"):
            list(net.generate("base", "Hello", 3, audience="public"))
        with pytest.raises(NoCapacity, match="only trusted PNodes compute"):
            asyncio.run(uncached(local.address))
        net.drain(trusted, on=False)
        assert len(asyncio.run(uncached(local.address))) == 2


async def validated_fingerprint(address, model):
    async with dcnr.AsyncClient(address) as net, net.answers(model) as answers:
        (chunk,) = [chunk async for chunk in answers.stream((1,), max_tokens=1, validate=True) if chunk.tokens]
    return chunk.fingerprint


@pytest.mark.trial
def test_a_session_is_served_under_another_id_when_its_vocabulary_changes_with_its_dataset(tmp_path):
    (tmp_path / "text.txt").write_text("Some words to learn. " * 100)
    padded = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=320, context=16)
    with LocalNetwork(tmp_path / "network", 1, 1) as local, dcnr.connect(local.address) as net:
        dataset = net.add_data(tmp_path / "text.txt", tokenizer="bytes")
        run = net.train(padded, data=dataset, steps=1)
        run.wait()
        before = asyncio.run(validated_fingerprint(local.address, run.id))
        assert asyncio.run(validated_fingerprint(local.address, run.id)) == before
        net.delete_data(dataset)
        until(lambda: asyncio.run(validated_fingerprint(local.address, run.id)) != before)
