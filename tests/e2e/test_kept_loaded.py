"""A real gateway keeps ``current`` loaded for its people."""

import asyncio

import pytest

import dcnr
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.test_inference import MODEL
from tests.e2e.test_releases import Half
from tests.waiting import until


@pytest.mark.trial
def test_current_is_loaded_without_a_question(tmp_path):
    async def promote(address):
        async with dcnr.AsyncClient(address) as net:
            await net.add_release(Half(MODEL, b""), name="words")
            await net.promote("words")

    with LocalNetwork(tmp_path, 1, gateway=("--listen", "127.0.0.1:0")) as local, dcnr.connect(local.address) as net:
        net.add_person("Ana")
        asyncio.run(promote(local.address))
        until(lambda: [one.state for one in net.nodes()[0].servings] == ["ready"])
