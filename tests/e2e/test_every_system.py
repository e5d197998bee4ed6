"""Real processes of the light installation, on any system: fine-tuning through a kill, and the stores of released versions."""

import json

import pytest

import dcnr
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import Following
from tests.e2e.test_frozen import BASE, assert_bits_of_the_oracle
from tests.e2e.test_int8_base import train
from tests.orchestrator.process.metrics.scraping import get
from tests.released import FOLDER, unpack
from tests.released.test_store import ANSWER_OF_0_3, REQUEST_TO_0_3

# Other files test the same on Linux, where processes are forked and start faster.
pytestmark = [pytest.mark.portable, pytest.mark.trial(long=True), pytest.mark.timeout(600)]


def test_fine_tuning_has_the_bits_of_one_process_and_an_answer_its_tokens_after_a_pnode_is_killed(tmp_path):
    with LocalNetwork(tmp_path / "home", 2) as network, dcnr.connect(network.address) as client:
        base = client.add_release(BASE).release.name
        answer = list(client.generate(base, "1 x", 8, 1.0, 1.0, 5))
        following = Following(run := train(client, tmp_path))
        following.until_step(3)
        network.pnodes[0].kill()
        following.until_further_step()
        following.suspend()
        assert_bits_of_the_oracle(client, run)
        assert list(client.generate(base, "1 x", 8, 1.0, 1.0, 5)) == answer != []


def test_a_model_of_version_0_3_gives_its_answer(tmp_path):
    unpack(FOLDER / "store-ad64d92.tar.gz", tmp_path / "store")
    local = LocalNetwork(tmp_path / "home", 1, store=str(tmp_path / "store"), gateway=("--listen", "127.0.0.1:0"))
    with local:
        answer = json.loads(get(local.gateways[0].address, "/v1/completions", json.dumps(REQUEST_TO_0_3).encode()))
    assert (answer["choices"][0]["text"], answer["system_fingerprint"]) == ANSWER_OF_0_3
