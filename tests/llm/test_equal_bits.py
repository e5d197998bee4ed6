"""``dcnr.LLM`` and three PNodes give the same adapter and the same answers."""

import json
import os
import subprocess
import sys
import urllib.request
from dataclasses import replace

import pytest

import dcnr
from dcnr.llm.params import request_body
from dcnr.runtime.supervisor import LocalNetwork
from tests.chats import talk
from tests.e2e.test_smollm2 import published
from tests.huggingface.conftest import _imported
from tests.sources import ROOT

pytestmark = pytest.mark.trial

DATA, QUESTION = str(ROOT / "examples" / "club.csv"), "When does the club meet?"
PLAIN = dcnr.SamplingParams(seed=5, max_tokens=12, logprobs=0)
SETTINGS = (
    replace(
        PLAIN, n=2, temperature=1.3, top_k=30, repetition_penalty=1.2, logit_bias={70: 4.0}, stop="e", min_tokens=3
    ),
    replace(
        PLAIN, structured_outputs=dcnr.StructuredOutputsParams(json={"type": "array", "items": {"type": "integer"}})
    ),
)


@pytest.fixture(scope="module")
def local(tmp_path_factory):
    with LocalNetwork(tmp_path_factory.mktemp("network"), 3, 1, gateway=("--listen", "127.0.0.1:0")) as local:
        yield local


def served(local, model, params):
    body = request_body(params) | {"model": model, "messages": talk(QUESTION), "logprobs": True}
    url = f"http://{local.gateways[0].address}/v1/chat/completions"
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request) as response:
        choices = json.load(response)["choices"]
    return [(one["message"]["content"], [token["logprob"] for token in one["logprobs"]["content"]]) for one in choices]


def computed(llm, adapter, params):
    outputs = llm.chat(talk(QUESTION), params, lora_request=adapter)[0].outputs
    return [(one.text, [token.logprob for tokens in one.logprobs for token in tokens.values()]) for one in outputs]


def compare(local, model, name, tmp_path, *, briefly=False, **training):
    """Trains and asks both. The network's adapter becomes `current`, and is exported to the folder `theirs`."""
    with dcnr.connect(local.address) as net, dcnr.LLM(model) as llm:
        net.add_release(dcnr.pretrained(model), name)
        run = net.train(name, DATA, lora=dcnr.LoRA(), eval_every=0, **training)
        ours = llm.finetune(DATA, tmp_path / "ours", **training)
        run.wait(progress=False)
        net.promote(run.id, f"{name}-v1")
        dcnr.save_pretrained(net.weights("current"), tmp_path / "theirs")
        assert len({(tmp_path / side / "adapter_model.safetensors").read_bytes() for side in ("ours", "theirs")}) == 1
        assert served(local, f"{name}-v1", PLAIN) == computed(llm, ours, PLAIN)
        if briefly:
            return
        assert served(local, name, PLAIN) == computed(llm, None, PLAIN) != computed(llm, ours, PLAIN)
        for params in SETTINGS:
            assert served(local, f"{name}-v1", params) == computed(llm, ours, params)


def test_a_gguf_model(local, gguf, tmp_path):
    compare(local, gguf, "gguf", tmp_path, steps=3, batch_size=4, seed=2)


@pytest.mark.timeout(400)
def test_smollm2(local, tmp_path):
    compare(local, published(), "smollm2", tmp_path, briefly=True, steps=2, batch_size=3, microbatches=3)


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
