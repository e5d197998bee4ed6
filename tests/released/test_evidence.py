"""Evidence that version 0.4 has stored is still checked by recomputation."""

import json

import pytest

from tests.numerics.test_evidence import check
from tests.released import FOLDER


@pytest.mark.trial
def test_a_wrong_response_of_version_0_4_gets_the_same_verdict(tmp_path):
    code, output = check(tmp_path, (FOLDER / "evidence-4a2353c1.bin").read_bytes(), "--json")
    assert code == 0, output
    verdict = json.loads(output.splitlines()[-1])
    assert (verdict["result"], verdict["differences"]) == ("wrong", ["token 1 is 165, expected 164"])
    assert verdict["pnode"] == "fb247e5825e9720d576f2659a4f036ad18a3aafc"
