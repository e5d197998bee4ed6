"""The stores of released versions, which Linux wrote, open on every system and without torch."""

import asyncio
import hashlib
import json

import pytest

import dcnr
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.released import FOLDER, unpack
from tests.released.test_store import SAMPLE_OF_0_4, SAMPLE_OF_0_5, SAMPLE_OF_0_6, sample

SAMPLES = {"store-4a2353c1": SAMPLE_OF_0_4, "store-f53f83f5": SAMPLE_OF_0_5, "store-1ac66107": SAMPLE_OF_0_6}


@pytest.mark.portable
@pytest.mark.trial(long=True)
@pytest.mark.timeout(200)
@pytest.mark.parametrize("name", ["store-format-1", "store-20ec03c", "store-ad64d92", *SAMPLES])
def test_a_released_store_has_its_weights_and_is_served(tmp_path, name):
    unpack(FOLDER / f"{name}.tar.gz", tmp_path / "store")
    weights = json.loads((FOLDER / f"{name}.json").read_bytes())
    finished, suspended = weights
    local = LocalNetwork(tmp_path / "home", 1, store=(tmp_path / "store").as_uri())
    with local, dcnr.connect(local.address) as client:
        for session, sha256 in weights.items():
            state = sorted(client.session(session).state_dict().items())
            assert (
                hashlib.sha256(b"".join(key.encode() + array.tobytes() for key, array in state)).hexdigest() == sha256
            )
        if name in SAMPLES:
            assert asyncio.run(sample(local.address, "sums")) == SAMPLES[name]
            return
        if name != "store-ad64d92":
            assert "".join(client.generate(finished, "import ", 8, 0.0, 1.0, 1))
            return
        assert "".join(client.generate("club-v1", "<|im_start|>user\n7+1", 12, 0.0, 1.0, 1)) == "It 2."
        assert sorted(person.name for person in client.people()) == ["author", "tester"]
        assert client.tally()["ballots_left"] == 40
        assert client.session(suspended).info().committed_step == 12
