"""The base precision of LoRA on real processes: its choice, its releases, their verification, and what version 0.3 makes of it."""

from __future__ import annotations

import asyncio
import json
import shutil

import gguf
import numpy as np
import pytest
from safetensors.numpy import load_file, save_file
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.kernels.formats.grouped import GroupedMatrix
from dcnr.devtools.bench.finetune_quality import served_loss
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import small_qwen3
from tests.without_torch import without_torch

CHATS = [{"prompt": f"{n} " + "x" * (n % 5), "completion": "yes " * (1 + n % 3)} for n in range(16)]


def add_base(net, folder):
    """Adds the release ``base`` and the dataset ``chats``."""
    net.add_release(dcnr.pretrained(small_qwen3.write(folder / "base")), "base")
    net.add_data(CHATS, name="chats", like="base", split=0.0)


def command(address, *arguments):
    done = CliRunner().invoke(app, list(map(str, arguments)), env={"DCNR_NETWORK": address})
    assert done.exit_code == 0, done.output
    return " ".join(done.output.split())


def precision_of(run):
    return Record.from_bytes(run.info().record).recipe.base_precision


@pytest.fixture(scope="module")
def network(tmp_path_factory):
    folder = tmp_path_factory.mktemp("precision")
    with LocalNetwork(folder / "network", 1) as local, dcnr.connect(local.address) as net:
        add_base(net, folder)
        yield net, folder


@pytest.mark.trial
def test_each_precision_continues_a_release_of_the_other(network):
    net, _ = network
    options, source, losses = ("--data", "chats", "--steps", 4, "--batch-size", 16, "--lr", 0.01), "base", []
    for number, precision in enumerate(("int8", "float32", "int8")):
        chosen, name = ("--base-precision", precision) if number else ("--lora",), f"round-{number}"
        said = command(net.address, "train", source, *options, *chosen, "--name", name)
        assert ("base precision: int8, because" in said) == (number == 0), "only the client's own choice"
        assert f"base precision {precision}" in command(net.address, "session", "show", name)
        assert json.loads(command(net.address, "session", "show", name, "--json"))["base_precision"] == precision
        source = net.promote(name, f"release-{number}").release.name
        assert f"base precision in training {precision}" in command(net.address, "model", "show", source)
        run = net.session(name)
        losses.append(run.manifest(run.files()).losses[0][1])
    assert losses[0] > losses[1] + 0.1 > losses[2] + 0.2, "the loss of the first step"
    extended = net.session("round-1")
    extended.resume(steps=5, lr=0.01)
    extended.wait(progress=False)
    assert precision_of(extended) == "float32"


@pytest.mark.trial(long=True)
def test_a_session_is_verified_with_other_kernels_and_threads(tmp_path, monkeypatch):
    with LocalNetwork(tmp_path / "network", 0, threads=2) as local, dcnr.connect(local.address) as net:
        # A PNode with two threads cannot be forked, and would load torch twice.
        with without_torch(tmp_path / "venv"):
            local.start_pnode()
        add_base(net, tmp_path)
        run = net.train("base", "chats", lora=dcnr.LoRA(base_precision="int8"), steps=4, checkpoint_every=2)
        run.wait(progress=False)
        monkeypatch.setenv("DCNR_KERNELS", "generic")
        for first in (0, 2):
            assert command(net.address, "session", "verify", run.id, "--from", first).endswith(" equal")


@pytest.mark.trial
def test_a_release_is_served_as_trained_and_exported_into_the_original_weights(network):
    """The updates are smaller than a step of int8, so merging them into quantized weights would round most of them away."""
    net, folder = network
    options = {"steps": 4, "batch_size": 16, "optimizer": dcnr.AdamW(lr=1e-4), "schedule": dcnr.Constant()}
    run = net.train("base", "chats", lora=dcnr.LoRA(base_precision="int8"), checkpoint_every=3, **options)
    run.wait(progress=False)
    net.promote(f"{run.id}@3", "tuned")  # Step 4 has measured the loss of these weights on all examples.
    command(net.address, "model", "export-hf", "tuned", folder / "peft")
    command(net.address, "model", "export-gguf", "tuned", folder / "tuned.gguf")
    assert "**Base precision in training:** int8" in (folder / "peft" / "README.md").read_text()
    original, adapter = (
        load_file(folder / "base/model.safetensors"),
        load_file(folder / "peft/adapter_model.safetensors"),
    )

    def merged(name, read):
        weights = dict(original)
        for key in (key for key in adapter if "lora_A" in key):
            layer = key.removeprefix("base_model.model.").replace("lora_A.", "")
            weights[layer] = read(original[layer]) + 2 * adapter[key.replace("lora_A", "lora_B")] @ adapter[key]
        save_file(weights, shutil.copytree(folder / "base", folder / name) / "model.safetensors")
        net.add_release(dcnr.pretrained(folder / name), name)
        return weights

    def rounded(weight):
        matrix = GroupedMatrix(WEIGHT_FORMATS["int8"], [weight], np.zeros)
        matrix.fill([weight], "weight")
        return matrix.rows(np.arange(len(weight)))

    right = merged("into-original", lambda weight: weight)
    merged("into-int8", rounded)
    examples = list(net.chat_examples(CHATS, "base"))
    loss = {
        name: asyncio.run(served_loss(net.address, name, examples)) for name in ("tuned", "into-original", "into-int8")
    }
    before, trained = run.losses[1], run.losses[4]
    assert loss["tuned"] == pytest.approx(trained, abs=1e-4)
    assert abs(loss["into-original"] - trained) < 0.2 * (before - trained) < abs(loss["into-int8"] - trained)
    written = {tensor.name: tensor.data for tensor in gguf.GGUFReader(folder / "tuned.gguf").tensors}
    np.testing.assert_allclose(written["blk.1.ffn_up.weight"], right["model.layers.1.mlp.up_proj.weight"], 1e-3, 1e-6)
