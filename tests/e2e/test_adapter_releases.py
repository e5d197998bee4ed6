"""A LoRA adapter on a real network: imported from a hub, served, trained further, exported, rolled back and deleted."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import gguf
import numpy as np
import pytest
import yaml
from safetensors.numpy import load_file
from typer.testing import CliRunner

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.cli.main import app
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import hub_server, small_gpt2
from tests.compute.formats.conftest import peft, transformers  # noqa: F401

BASE, ADAPTER = "somebody/small-gpt2", "somebody/small-lora"


def text_of(net: Any, name: str) -> str:
    return "".join(net.generate(name, "12 green", max_tokens=16, temperature=1.0, seed=3))


@pytest.mark.filterwarnings("ignore")
def test_the_life_of_an_adapter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, peft: Any, transformers: Any) -> None:  # noqa: F811
    import torch

    book = tmp_path / "book.txt"
    book.write_text("".join(f"{n} green bottles hanging on the wall\n" for n in range(200)))
    with (
        hub_server.running(tmp_path / "cache", monkeypatch) as hub,
        LocalNetwork(tmp_path / "network", 1, 1) as local,
        dcnr.connect(local.address) as net,
    ):

        def model(*arguments: Any, fails: bool = False) -> str:
            result = CliRunner().invoke(app, ["model", *map(str, arguments)], env={"DCNR_NETWORK": local.address})
            assert bool(result.exit_code) == fails, result.output
            return " ".join(result.output.split())

        def stored() -> int:
            return sum(path.stat().st_size for path in local.home.rglob(f"{WEIGHTS}*.safetensors"))

        hub.add(BASE, small_gpt2.write(tmp_path / "base"))
        hub.add(ADAPTER, small_gpt2.write_adapter(tmp_path / "theirs", BASE))
        hub.add("somebody/dora", small_gpt2.write_adapter(tmp_path / "dora", BASE, use_dora=True))
        assert "DoRA is not supported" in model("import-hf", "somebody/dora", "--yes", fails=True)
        assert "a download needs --yes" in model("import-hf", tmp_path / "theirs", fails=True)
        assert not [name for name, _ in hub.downloads if name.endswith(".safetensors")]
        model("import-hf", ADAPTER, "--yes")
        base, first = (info.release for info in net.releases())
        assert (first.name, first.base_id, first.lora) == (ADAPTER, base.id, dcnr.LoRA(2, 4, "q k v up"))
        assert stored() == base.size_bytes + first.own_bytes
        assert f"of {BASE}: rank 2, alpha 4, on q, k, v, up" in model("show", ADAPTER)
        assert "expected a complete model" in model("import-hf", tmp_path / "theirs", "--base", ADAPTER, fails=True)

        run = net.train(
            ADAPTER, str(book), steps=2, batch_size=2, context=16, optimizer=dcnr.AdamW(lr=0.05), name="more"
        )
        run.wait(progress=False)
        second = net.promote("more", "second").release
        assert (second.base_id, second.lora) == (base.id, first.lora)
        assert "context:16" in set(Record.from_bytes(run.files().record).rewrites) - set(second.rewrites)
        assert stored() == base.size_bytes + first.own_bytes + second.own_bytes
        assert json.loads(model("show", "second", "--json"))["size_bytes"] == second.own_bytes == first.own_bytes
        assert text_of(net, "more") == text_of(net, "second") != text_of(net, BASE)
        model("export-hf", "more", tmp_path / "session")
        trained = run.state_dict()
        run.delete()
        net.delete_data("book")

        tokens = np.arange(small_gpt2.POSITIONS)[None]
        logits = net.forward("second", {"tokens": tokens})["logits"]
        model("export-hf", "second", tmp_path / "ours")
        load = transformers.AutoModelForCausalLM.from_pretrained
        adapted = peft.PeftModel.from_pretrained(load(tmp_path / "base"), tmp_path / "ours")
        assert (adapted.active_peft_config.base_model_name_or_path, adapted.active_peft_config.revision) == (
            BASE,
            hub_server.COMMIT,
        )
        assert transformers.AutoTokenizer.from_pretrained(tmp_path / "ours").eos_token == small_gpt2.END
        files = [(tmp_path / name / "adapter_model.safetensors").read_bytes() for name in ("session", "ours")]
        assert files[0] == files[1]
        _, front, card = (tmp_path / "ours" / "README.md").read_text().split("---\n")
        assert yaml.safe_load(front).items() >= {"base_model": BASE, "license": "mit", "library_name": "peft"}.items()
        assert all(fact in card for fact in (f"`{ADAPTER}`", "`book`", "lr: 0.05", "rank 2"))
        model("export-hf", "second", tmp_path / "ours", "--merge", "--force")
        assert not list((tmp_path / "ours").glob("adapter*"))
        for exported in (adapted, load(tmp_path / "ours")):
            np.testing.assert_allclose(exported.eval()(torch.from_numpy(tokens)).logits.detach(), logits, atol=1e-4)
        model("export", "second", tmp_path / "merged.safetensors")
        merged = load_file(tmp_path / "merged.safetensors")
        assert merged.keys() == trained.keys() == {name for part in net.weights(BASE) for name in part}
        assert all(np.array_equal(merged[name], trained[name]) for name in merged)

        model("export-gguf", "second", tmp_path / "merged.gguf")
        written = {tensor.name: tensor.data for tensor in gguf.GGUFReader(tmp_path / "merged.gguf").tensors}
        assert np.array_equal(written["blk.1.ffn_up.weight"], trained["block_1_up.weight"].astype(np.float16))

        assert f"is the base of the adapters '{ADAPTER}', 'second'" in model("delete", BASE, fails=True)
        assert [net.roll_back("current").release for _ in range(2)] == [first, base]
        net.delete_release(ADAPTER)
        assert [info.release.name for info in net.releases()] == [BASE, "second"]


@pytest.mark.trial
def test_an_adapter_that_fits_on_no_pnode_answers_like_its_merged_model(tmp_path: Path) -> None:
    base = dcnr.pretrained(small_gpt2.write(tmp_path / "base"))
    whole = memory(analyse(base.definition), "int8", LIMITS)
    with (
        LocalNetwork(tmp_path / "network", 2, 1, memory_bytes=whole.fixed + whole.least - 1) as local,
        dcnr.connect(local.address) as net,
    ):
        net.add_release(base, "plain")
        net.add_release(dcnr.pretrained(small_gpt2.write_adapter(tmp_path / "lora", "/elsewhere/base")))
        split = text_of(net, "lora")
        assert [len(node.servings) for node in net.nodes()] == [1, 1]
        dcnr.save_pretrained(net.weights("lora"), tmp_path / "merged", merge=True)
        net.add_release(dcnr.pretrained(tmp_path / "merged"), "merged")
        local._memory_bytes = 10 * (whole.fixed + whole.least)
        local.start_pnode()
        assert split == text_of(net, "merged") != text_of(net, "plain")
