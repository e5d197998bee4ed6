"""Full fine-tuning of GPT-2 on three PNodes, of which one is killed, and back to transformers.

Only a corner of it is trained, because the complete model takes minutes: ``LAYERS, WIDTH = 12, 768`` trains all.
"""

from __future__ import annotations

import importlib.util
import shutil
import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.cli.verification.session import collect, recompute
from dcnr.protocol.session.events import PNodeLost
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import hosts

NAME, CONTEXT = "openai-community/gpt2", 32
LAYERS, WIDTH, HEAD = 2, 192, 64


def published() -> Path:
    """The folder with GPT-2. Only what `hf download openai-community/gpt2` has fetched before is read."""
    from huggingface_hub import hf_hub_download
    from huggingface_hub.errors import LocalEntryNotFoundError

    missing = (
        "" if importlib.util.find_spec("transformers") else "transformers not installed: pip install -e '.[clients]'"
    )
    try:
        folder = Path(hf_hub_download(NAME, "model.safetensors", local_files_only=True)).parent
    except LocalEntryNotFoundError:
        missing = missing or f"GPT-2 not downloaded: hf download {NAME}"
    if missing:
        pytest.skip(missing)
    return folder


def loaded(folder: Path) -> Any:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        from transformers import AutoModelForCausalLM

        return AutoModelForCausalLM.from_pretrained(folder, local_files_only=True).eval()


def corner(folder: Path, target: Path) -> Path:
    """GPT-2 with its lower layers and its first heads alone, as a folder."""
    from transformers import GPT2LMHeadModel

    whole = loaded(folder)
    config = whole.config.to_diff_dict() | {"n_layer": LAYERS, "n_embd": WIDTH, "n_head": WIDTH // HEAD}
    model = GPT2LMHeadModel(type(whole.config)(**config))
    given = whole.state_dict()
    for name, tensor in model.state_dict().items():
        all_parts = given[name]
        if "c_attn" in name:  # Queries, keys and values lie side by side.
            all_parts = all_parts.unflatten(-1, (3, -1))[..., :WIDTH].flatten(-2)
        tensor.copy_(all_parts[tuple(map(slice, tensor.shape))])
    model.save_pretrained(target)
    for name in ("tokenizer.json", "tokenizer_config.json"):
        shutil.copyfile(folder / name, target / name)
    return target


@pytest.mark.trial(long=True)
@pytest.mark.timeout(900)
def test_gpt2_learns_on_machines_that_fail(tmp_path: Path) -> None:
    original = corner(published(), tmp_path / "original")
    lines = [f"{n} green bottles hanging on the wall, and {n} more in the cellar.\n" for n in range(400)]
    (tmp_path / "book.txt").write_text("".join(lines[:300]))
    with LocalNetwork(tmp_path / "network", 3, 1) as local, dcnr.connect(local.address) as net:

        def model(*arguments: str) -> None:
            done = CliRunner().invoke(app, ["model", *arguments], env={"DCNR_NETWORK": local.address})
            assert done.exit_code == 0, done.output

        model("import-hf", str(original), "--name", NAME, "--context", str(CONTEXT))
        run = net.train(
            NAME,
            str(tmp_path / "book.txt"),
            steps=ENDLESS,
            batch_size=2,
            microbatches=1,
            optimizer=dcnr.AdamW(lr=1e-4),
            checkpoint_every=0,
        )
        following = Following(run)
        following.until_step(2)
        local.kill(hosts(local, run)[0])
        following.until_regained()
        following.suspend()
        assert len(following.all(PNodeLost)) == 1
        assert recompute(net.address, collect(net, run)).equal

        folder = tmp_path / "tuned"
        model("export-hf", run.id, str(folder))
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            from transformers import AutoTokenizer

            words = AutoTokenizer.from_pretrained(folder, local_files_only=True)
        held_out = torch.tensor([words("".join(lines[300:]))["input_ids"][:CONTEXT]])
        before, after = loaded(original), loaded(folder)
        with torch.no_grad():
            assert after(held_out, labels=held_out).loss < before(held_out, labels=held_out).loss
            theirs = after(held_out).logits.numpy()
        ours = net.forward(run.id, {"tokens": held_out.numpy()})["logits"]
        np.testing.assert_allclose(ours, theirs, atol=1e-3)
