"""The commands take the names of GGUF models, on a network of real processes."""

import asyncio
import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import replace
from urllib.request import Request, urlopen

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.hub import with_hub
from dcnr.cli.main import app
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.gateway.text_models import TextModels
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import hub_server
from tests.compute.formats.gguf_files import add_to_ollama, exported, rewritten

pytestmark = pytest.mark.trial


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    folder = tmp_path_factory.mktemp("gguf")
    with LocalNetwork(folder / "network", 1) as local, dcnr.connect(local.address) as net:
        yield net, folder, exported(folder / "files")


def command(net, *arguments, fails=False, typed=None):
    done = CliRunner().invoke(app, list(map(str, arguments)), typed, {"DCNR_NETWORK": net.address})
    assert bool(done.exit_code) == fails, done.output
    return " ".join(f"{done.output} {done.exception}".split()) if fails else done.stdout.strip()


def changed(file, target, value):
    return rewritten(file, target, {}, {"output_norm.weight": np.full(64, value)})


def test_a_file_is_imported_once_and_a_changed_one_again(network, tmp_path):
    net, _, file = network
    tiny = changed(file, tmp_path / "tiny.gguf", 2)
    first = json.loads(command(net, "model", "import-gguf", tiny, "--json"))
    assert (first["name"], first["model_name"], first["origin"]["file"]) == ("tiny", "tiny", "tiny.gguf")
    assert "from tiny, GGUF Q8_0, file tiny.gguf" in " ".join(command(net, "model", "show", "tiny").split())
    assert command(net, "model", "import-hf", shutil.copy(tiny, tmp_path / "copy")) == "tiny"
    before = tiny.stat()
    os.utime(changed(file, tiny, 3), ns=(before.st_atime_ns, before.st_mtime_ns))
    second = command(net, "model", "import-gguf", tiny)
    assert second.startswith("tiny-")
    assert command(net, "model", "import-gguf", tiny) == second
    assert "another release" in command(net, "model", "import-gguf", tiny, "--name", "tiny", fails=True)
    assert set(net.weights(second).read("final_norm")["final_norm.weight"]) == {3}


def test_a_name_of_ollama_follows_its_file(network, tmp_path, monkeypatch):
    net, _, file = network
    monkeypatch.setenv("OLLAMA_MODELS", str(tmp_path))
    for value, count in ((4, 1), (4, 1), (5, 2)):
        add_to_ollama(tmp_path, "registry.ollama.ai/library/small/1b", changed(file, tmp_path / "a.gguf", value))
        assert set(net.weights(with_hub(net, "small:1b", False)).read("final_norm")["final_norm.weight"]) == {value}
        assert sum("ollama" in info.release.origin for info in net.releases()) == count
    for mistyped in ("small", "small:1"):
        assert f"Ollama has no model {mistyped}, but small:1b" in command(net, "chat", mistyped, fails=True)


def warnings_of(net, *arguments, typed=None):
    done = CliRunner().invoke(app, list(map(str, arguments)), typed, {"DCNR_NETWORK": net.address})
    assert done.exit_code == 0, done.output
    return " ".join(done.stderr.split())


def test_a_missing_chat_template_is_named_and_can_be_given(network, tmp_path, monkeypatch):
    net, _, file = network
    monkeypatch.setenv("OLLAMA_MODELS", str(tmp_path))
    bare = rewritten(file, tmp_path / "bare.gguf", {"tokenizer.chat_template": None})
    add_to_ollama(tmp_path, "registry.ollama.ai/library/club/latest", bare, template="Q: {{ .Prompt }} A:")
    assert "Modelfile cannot be imported" in warnings_of(net, "model", "import-gguf", "club")
    advice = "club:latest has no chat template, so .* import-gguf club:latest --chat-template TEMPLATE"
    assert re.search(advice, warnings_of(net, "chat", "club", "--max-tokens", 1, typed="Hello\n"))
    served = []

    async def serve():
        async with (
            dcnr.AsyncClient(net.address) as client,
            TextModels(client, ChatTemplates(), warn=served.append) as models,
        ):
            await models.keep_loaded("club:latest")

    asyncio.run(serve())
    assert re.search(advice, served[0])

    (given := tmp_path / "own.jinja").write_text(template := "Q: {{ messages[-1].content }} A:")
    again = ("model", "import-gguf", "club", "--chat-template")
    assert "never changes" in command(net, *again, given, "--name", "club:latest", fails=True)
    name = re.search(r"use the name (\S+)", warnings_of(net, *again, given))[1]
    assert (name[:12], net.weights(name).chat_template) == ("club:latest-", template)
    assert with_hub(net, "club", False) == command(net, *again, name) == name
    for choice, expected in (("none", ""), (given, template)):  # Each was in use before.
        name = command(net, *again, choice)
        assert (with_hub(net, "club", False), net.weights(name).chat_template) == (name, expected)


def test_the_release_of_an_earlier_version_is_used_until_the_file_is_imported_again(network, tmp_path, capsys):
    net, _, file = network
    new = rewritten(file, tmp_path / "early.gguf", {"tokenizer.chat_template": "{{ messages }}"})
    net.add_release(replace(dcnr.pretrained(new), chat_template=""))
    assert with_hub(net, str(new), False) == "early"
    assert "import the model again" in " ".join(capsys.readouterr().err.split())
    name = command(net, "model", "import-gguf", new)
    assert net.weights(name).chat_template == "{{ messages }}"
    assert with_hub(net, str(new), False) == name != "early"


def test_nothing_of_a_bad_file_is_stored(network, tmp_path):
    net, folder, file = network

    def stored():
        return net.networks(), net.releases(), set(folder.rglob("*.safetensors"))

    before = stored()
    assert "found NaN" in command(net, "model", "import-gguf", changed(file, tmp_path / "a.gguf", np.nan), fails=True)
    (tmp_path / "download").write_text("<html>")
    assert "a web page" in command(net, "model", "import-gguf", tmp_path / "download", fails=True)
    assert stored() == before


def test_a_model_of_the_hub_is_planned_trained_and_talked_to(network, tmp_path, monkeypatch):
    net, _, file = network
    name, data = "somebody/tiny:q8_0", tmp_path / "chats.jsonl"
    data.write_text("".join(json.dumps({"prompt": f"{n}?", "completion": "yes"}) + "\n" for n in range(16)))
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        hub.models["somebody/tiny"] = {"tiny-Q8_0.gguf": file.read_bytes()}
        assert json.loads(command(net, "plan", name, "--lora", "--data", data, "--json"))
        assert "needs --yes" in command(net, "chat", name, fails=True)
        assert "with --lora" in command(net, "train", name, "--data", data, "--steps", 1, "--yes", fails=True)
        assert all(part for _, part in hub.downloads)
        command(net, "train", f"hf.co/{name}", "--lora", "--data", data, "--steps", 1, "--yes")
    assert net.sessions()[-1].step == 1
    assert with_hub(net, "somebody/tiny:Q8_0", False) == "somebody/tiny:Q8_0"
    command(net, "chat", file, "--max-tokens", 2, typed="Hello\n")
    assert [info.release.name for info in net.releases() if info.used_by] == ["somebody/tiny:Q8_0"]
    assert net.releases()[-1].used_by

    async def listed():
        async with dcnr.AsyncClient(net.address) as client, TextModels(client, ChatTemplates()) as models:
            return [model.name for model in await models.models()]

    model_name = net.sessions()[-1].network_name
    assert model_name in asyncio.run(listed())
    command(net, "model", "import-gguf", file, "--name", "shorter", "--context", 20)
    assert net.releases()[-1].release.network_name == model_name
    assert model_name not in asyncio.run(listed()), "it now means a model without a checkpoint"


def test_the_api_answers_to_the_name_in_ollama_that_was_served(network, tmp_path, monkeypatch):
    net, _, file = network
    monkeypatch.setenv("OLLAMA_MODELS", str(tmp_path))
    known = changed(file, tmp_path / "known.gguf", 6)
    command(net, "model", "import-gguf", known)
    add_to_ollama(tmp_path, "registry.ollama.ai/library/pirate/latest", known, "system")
    refusal = command(net, "train", "pirate", "--data", __file__, "--steps", 1, fails=True)
    assert "error: the weights of this model are from a GGUF file" in refusal
    imported = CliRunner().invoke(app, ["model", "import-gguf", "pirate", "--network", net.address])
    warnings = " ".join(imported.stderr.split())
    assert "not the system prompt of its Modelfile" in warnings
    assert "pirate:latest has the weights of the release known" in warnings
    arguments = [sys.executable, "-m", "dcnr.cli.main", "serve", "pirate", "--port", "0", "--network", net.address]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE, text=True) as server:
        try:
            url = re.search(r"^serving known at (\S+)", server.stdout.readline())[1]
            for name in ("pirate", "pirate:latest", "known"):
                body = json.dumps({"model": name, "prompt": "Hello", "max_tokens": 1}).encode()
                with urlopen(Request(f"{url}/completions", body, {"Content-Type": "application/json"})) as answer:
                    assert json.load(answer)["model"] == name
        finally:
            server.terminate()
