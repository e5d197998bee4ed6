"""`dcnr gateway` in front of a real network."""

import json
import urllib.request

import numpy as np
import pytest

import dcnr
from dcnr.runtime.local.supervisor import LocalNetwork

pytestmark = pytest.mark.trial


def ask(address, path, host=None, **body):
    data = json.dumps(body).encode() if body else None
    request = urllib.request.Request(f"http://{address}{path}", data, {"Host": host or address})
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def test_the_gateway_answers_with_the_text_of_the_model(tmp_path):
    text = tmp_path / "text.txt"
    text.write_text("".join(f"The number {n} follows {n - 1}.\n" for n in range(2000)))
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=300, context=32)
    gateway = ("--listen", "127.0.0.1:0")
    with LocalNetwork(tmp_path / "network", 1, gateway=gateway) as local, dcnr.connect(local.address) as net:
        run = net.train(
            model, data=str(text), tokenizer="bpe:300", steps=20, batch_size=8, optimizer=dcnr.AdamW(lr=1e-2)
        )
        run.wait()
        release = net.promote(run.id, "owner/numbers")
        [address] = [child.address for child in local.gateways]
        names = [one["id"] for one in ask(address, "/v1/models")["data"]]
        assert names == ["current", "owner/numbers", model.definition().name, run.id]
        expected = "".join(run.generate("The number", max_tokens=8, temperature=0))
        for name in names:
            found = ask(address, "/v1/completions", model=name, prompt="The number", max_tokens=8, temperature=0)
            assert (name, found["choices"][0]["text"]) == (name, expected)
            assert found["system_fingerprint"]
        chat = ask(address, "/v1/chat/completions", messages=[{"role": "user", "content": "5"}], max_tokens=4)
        assert chat["usage"]["completion_tokens"] <= 4
        assert release.current
        while "away" in (state := ask(address, "/api/v1/state")):
            pass  # The machine is busy.
        assert (state["sessions"][run.id]["step"], state["releases"][0]["name"]) == (20, "owner/numbers")
        assert state["totals"]["flops"] > 0
        [dataset] = ask(address, "/api/v1/datasets")
        assert all("follows" in text for (text,) in ask(address, f"/api/v1/datasets/{dataset['id']}/samples")["rows"])
        table = net.add_data({"x": np.arange(80.0).reshape(10, 8), "y": np.arange(10)}, split=0)
        assert ask(address, f"/api/v1/datasets/{table}/samples")["rows"][0] == ["0, 1, 2, 3, 4, 5, and 2 more", "0"]
        local._gateway = (*gateway, "--serve-precision", "float32", "--allow-host", "container.test")
        other = local._restart_and_wait(local.gateways[0]).address
        exact = ask(
            other, "/v1/chat/completions", "container.test", messages=[{"role": "user", "content": "5"}], max_tokens=4
        )
        assert exact["system_fingerprint"] != chat["system_fingerprint"]
