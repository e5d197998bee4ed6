"""Compares the adapters and the answers of ``dcnr.LLM`` with those of a network."""

import json
import urllib.request
from dataclasses import replace

import dcnr
from dcnr.compute.llm.params import request_body
from tests.chats import talk
from tests.sources import ROOT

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


def compare(local, model, name, tmp_path, *, imported=False, briefly=False, **training):
    """Trains and asks both. The network's adapter becomes `current`, and is exported to the folder `theirs`."""
    with dcnr.connect(local.address) as net, dcnr.LLM(model) as llm:
        if not imported:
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
