"""No unchecked token gets past the charter's rule or a request's field, with real processes."""

import asyncio
import json

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.completions.request import CompletionParams
from dcnr.errors import NoCapacity, Refused
from dcnr.huggingface import read_pretrained
from dcnr.protocol import messages as m
from dcnr.roles.text_models import UncachedGenerator
from dcnr.runtime.supervisor import LocalNetwork
from tests import small_qwen3
from tests.waiting import until


async def uncached(address, *, validate):
    async with dcnr.AsyncClient(address) as net:
        generator = UncachedGenerator(client=net, target="base", fingerprint="")
        params = CompletionParams(prompt=(1,), max_tokens=2, sampling=m.Sampling(), seed=0, validate=validate)
        return [chunk async for chunk in generator.stream(params)]


@pytest.mark.trial
def test_without_a_trusted_pnode_text_is_marked_as_unchecked_or_refused(tmp_path):
    with LocalNetwork(tmp_path / "network", 2, 1, untrusted={1: ""}) as local, dcnr.connect(local.address) as net:
        trusted, untrusted = (child.peer for child in local.pnodes)
        net.drain(trusted)
        net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")

        def run(*words):
            return CliRunner().invoke(app, [*words, "--network", local.address])

        generate = "generate", "base", "Hello", "--max-tokens", "3", "--json"
        assert json.loads(run(*generate).stdout)["unchecked"] == [untrusted]
        expected = asyncio.run(uncached(local.address, validate=False))
        with pytest.raises(Refused, match="cannot be validated"):
            asyncio.run(uncached(local.address, validate=True))

        assert run("charter", "propose", "--validate-responses").exit_code == 0
        refused = run(*generate)
        assert "cannot be validated" in f"{refused.output} {refused.exception}"
        with pytest.raises(NoCapacity, match="only trusted PNodes generate"):
            asyncio.run(uncached(local.address, validate=False))
        net.drain(trusted, on=False)
        assert asyncio.run(uncached(local.address, validate=True)) == expected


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
