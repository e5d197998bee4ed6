"""LoRA on a published chat model, through real processes, against peft: dates in words become YYYY-MM-DD."""

import json
import os
from pathlib import Path

import numpy as np
import pytest
import torch

import dcnr
from dcnr.compute.state import VNodeState
from dcnr.devtools.bench import finetune_lora
from dcnr.devtools.bench.dates import examples
from dcnr.model.adapters import parts
from dcnr.model.analysis import analyse
from dcnr.runtime.supervisor import LocalNetwork
from dcnr.session.record import Record
from dcnr.session.rows import microbatch_rows
from tests.e2e.following import Following
from tests.e2e.processes import hosts
from tests.huggingface.conftest import _imported, peft, transformers  # noqa: F401

NAME = "HuggingFaceTB/SmolLM2-135M-Instruct"
TRAINING = {"lora": dcnr.LoRA(), "steps": 20, "optimizer": dcnr.AdamW(lr=1e-3), "schedule": dcnr.Linear(warmup=2)}


def published() -> Path:
    """The model's folder. Only what `hf download` has fetched before is read."""
    from huggingface_hub import hf_hub_download
    from huggingface_hub.errors import LocalEntryNotFoundError

    try:
        return Path(hf_hub_download(NAME, "model.safetensors", local_files_only=True)).parent
    except LocalEntryNotFoundError:
        (pytest.fail if os.environ.get("REQUIRE_CLIENTS") else pytest.skip)(f"not downloaded: hf download {NAME}")


def tokens_and_labels(tokenizer, example):
    *asked, answer = example["messages"]
    prompt = tokenizer.apply_chat_template(asked, add_generation_prompt=True)["input_ids"]
    answer = [*tokenizer.encode(answer["content"], add_special_tokens=False), tokenizer.eos_token_id]
    return {"input_ids": prompt + answer, "labels": [-100] * len(prompt) + answer}


def peft_losses(model, batches, network, recipe):
    """Trains a peft model from the initial values of the session, and returns the loss of each step."""
    for layer, adapter in network.adapters.items():
        block = model.base_model.model.model.layers[int(layer.split("_")[1])]
        initial = VNodeState.initial(network, recipe, adapter, training=False).parameters
        for part in parts(network, layer):
            module = getattr(block.self_attn if layer.endswith("attention") else block.mlp, f"{part.target}_proj")
            module.lora_A.default.weight.data.copy_(initial[part.a])
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer, losses = torch.optim.AdamW(trained, fused=True), []
    for step, batch in enumerate(batches, 1):
        loss = model(**batch, use_cache=False).loss
        loss.backward()
        torch.nn.utils.clip_grad_norm_(trained, recipe.clip_norm)
        optimizer.param_groups[0]["lr"] = recipe.learning_rate(step)
        optimizer.step()
        optimizer.zero_grad()
        losses.append(loss.item())
    return losses


@pytest.mark.trial
@pytest.mark.timeout(1200)
def test_a_chat_model_learns_dates_on_machines_that_fail(tmp_path, transformers, peft, record_property):  # noqa: F811
    openai, folder, known = _imported("openai"), published(), examples(450)
    train, unseen = known[:400], known[400:]
    (tmp_path / "dates.jsonl").write_text("".join(json.dumps(example) + "\n" for example in train))
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)

    def base():
        return transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)

    with (
        LocalNetwork(tmp_path / "network", 3, 1, gateway=("--listen", "127.0.0.1:0")) as local,
        dcnr.connect(local.address) as net,
    ):
        net.add_release(dcnr.pretrained(folder), NAME)
        dataset = net.add_data(str(tmp_path / "dates.jsonl"), like=NAME, split=0.0)
        run = net.train(NAME, dataset, name="club", **TRAINING)
        following = Following(run)
        following.until_step(6)
        killed = hosts(local, run)[0]
        local.kill(killed)
        following.until_step(12)
        assert killed not in hosts(local, run)
        following.until(dcnr.Finished)
        net.promote("club", "club-v1")

        with openai.OpenAI(base_url=f"http://{local.gateways[0].address}/v1", api_key="none") as client:
            replies = [
                client.chat.completions.create(
                    model="club-v1", messages=example["messages"][:-1], temperature=0, max_tokens=4096
                )
                for example in unseen
            ]
        exact = sum(
            reply.choices[0].message.content == example["messages"][-1]["content"]
            for reply, example in zip(replies, unseen, strict=True)
        )

        local.kill(next(number for number in range(3) if number != killed))
        alone = net.train(NAME, dataset, **TRAINING)  # It computes while peft does.
        record = Record.from_bytes(run.info().record)
        recipe, network = record.recipe, record.computed(analyse(net.network(record.network)[1]))
        collate = transformers.DataCollatorForSeq2Seq(tokenizer)
        steps = (
            microbatch_rows(step=step, microbatch=0, batch_size=8, rows=8, total=len(train), seed=0)
            for step in range(1, recipe.steps + 1)
        )
        batches = [collate([tokens_and_labels(tokenizer, train[row]) for row in rows]) for rows in steps]
        model = peft.get_peft_model(base(), peft.LoraConfig(r=8, lora_alpha=16, target_modules="all-linear"))
        gap = np.abs(np.asarray(run.losses) - peft_losses(model, batches, network, recipe)).max()
        del model
        alone.wait()
        states = [{v: state.sha256 for v, state in one.manifest(one.files()).states.items()} for one in (run, alone)]

        dcnr.save_pretrained(net.weights("club-v1"), tmp_path / "adapter")
        tokens = np.array([tokens_and_labels(tokenizer, unseen[0])["input_ids"]])
        with torch.no_grad():
            theirs = peft.PeftModel.from_pretrained(base(), tmp_path / "adapter")(torch.from_numpy(tokens)).logits
        distance = np.abs(net.forward("club-v1", {"tokens": tokens})["logits"] - theirs.numpy()).max()

    record_property("figures", {"exact": exact, "loss gap": float(gap), "logits": float(distance)})
    assert states[0] == states[1]
    assert dict(run.losses) == dict(alone.losses)
    assert exact >= 38
    assert gap <= 0.005
    assert distance <= 1e-4


@pytest.mark.trial
@pytest.mark.timeout(300)
def test_the_benchmark_compares_speed_and_memory_with_peft(peft, monkeypatch):  # noqa: F811
    small = {"MODEL": str(published()), "THREADS": 1, "BATCH": 1, "STEPS": 3, "WORDS": {"unequal": (4, 0.6)}}
    for name, value in small.items():
        monkeypatch.setattr(finetune_lora, name, value)
    speed, memory = finetune_lora.measure(1)
    assert (speed["figure"], memory["figure"]) == ("lora_unequal_of_peft", "lora_unequal_memory_of_peft")
    (ours,), (theirs,) = speed["samples"]["network"], speed["samples"]["baseline"]
    assert speed["value"] == round(ours / theirs, 4)
    # Both hold the model's 135 million weights.
    assert min(memory["samples"].values()) > 2 * 135e6
