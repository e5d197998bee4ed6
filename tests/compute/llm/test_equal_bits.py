"""``dcnr.LLM`` and three PNodes give the same adapter and the same answers."""

import os
import subprocess
import sys

import pytest

import dcnr
from dcnr.compute.formats.adapter_config import SERVING_CONFIG
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.compute.formats.conftest import _imported
from tests.compute.llm.comparing import PLAIN, QUESTION, compare, computed, served
from tests.e2e.test_smollm2 import published
from tests.sources import ROOT
from tests.waiting import until

pytestmark = pytest.mark.trial


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    with LocalNetwork(tmp_path_factory.mktemp("network"), 3, 1, gateway=("--listen", "127.0.0.1:0")) as local:
        yield local


def test_a_gguf_model_with_home_links(local, gguf, tmp_path):
    compare(local, gguf, "gguf", tmp_path, steps=4, batch_size=4, seed=2, links="home")


@pytest.mark.trial(long=True)
@pytest.mark.timeout(600)
def test_smollm2_with_its_base_and_all_sampling_settings(local, tmp_path):
    compare(local, published(), "smollm2-all", tmp_path, steps=2, batch_size=6, microbatches=3)


def test_the_defaults_of_training_and_the_example_that_checks_an_answer(local, folder, tmp_path):
    def checked(model):
        command = [
            sys.executable,
            ROOT / "examples" / "check_answer.py",
            f"http://{local.gateways[0].address}/v1",
            model,
            QUESTION,
        ]
        return subprocess.run(
            command,
            cwd=folder.parent,
            env=os.environ | {"OPENAI_API_KEY": "none"},
            text=True,
            capture_output=True,
            check=False,
        )

    compare(local, folder, folder.name, tmp_path, epochs=1)
    _imported("openai")
    assert checked(tmp_path / "theirs").stdout.startswith("equal: ")
    wrong = checked(folder)
    assert (wrong.returncode, wrong.stderr[:10]) == (1, "DIFFERENT:")

    # An export keeps its form when it is imported, and a folder that names none is merged.
    with dcnr.connect(local.address) as net, dcnr.LLM(folder) as llm:
        net.add_release(dcnr.pretrained(tmp_path / "theirs"), "unmerged", base=folder.name)
        (tmp_path / "ours" / SERVING_CONFIG).unlink()
        net.add_release(dcnr.pretrained(tmp_path / "ours"), "merged", base=folder.name)
        net.promote("merged")
        dcnr.save_pretrained(net.weights("current"), tmp_path / "merged")
        unmerged, merged = (computed(llm, tmp_path / name, PLAIN) for name in ("theirs", "merged"))
    assert served(local, "unmerged", PLAIN) == unmerged != merged == served(local, "merged", PLAIN)
    until(lambda: served(local, "current", PLAIN) == merged)
    assert checked(tmp_path / "merged").stdout.startswith("equal: ")
