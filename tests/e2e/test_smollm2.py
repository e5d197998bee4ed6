"""LoRA on a published chat model, through real processes, against peft: dates in words become YYYY-MM-DD."""

import json
import operator
import os
import subprocess
import urllib.request
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import write_pretrained
from dcnr.compute.training.state import VNodeState
from dcnr.devtools.bench.dates import examples
from dcnr.model.analysis import analyse
from dcnr.model.recipe.rows import microbatch_rows
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import llama_cpp
from tests.compute.formats.conftest import _imported, peft, transformers  # noqa: F401
from tests.compute.formats.objects import tensors_of
from tests.compute.llm.comparing import compare
from tests.compute.qlora.microbatches import dequantized
from tests.e2e.following import Following
from tests.e2e.processes import hosts

NAME = "HuggingFaceTB/SmolLM2-135M-Instruct"
TRAINING = {"lora": dcnr.LoRA(), "steps": 20, "optimizer": dcnr.AdamW(lr=1e-3), "schedule": dcnr.Linear(warmup=2)}


def published(name=NAME) -> Path:
    """The model's folder. Only what `hf download` has fetched before is read."""
    from huggingface_hub import hf_hub_download
    from huggingface_hub.errors import LocalEntryNotFoundError

    try:
        return Path(hf_hub_download(name, "model.safetensors", local_files_only=True)).parent
    except LocalEntryNotFoundError:
        pytest.skip(f"not downloaded: hf download {name}")


def tokens_and_labels(tokenizer, example):
    *asked, answer = example["messages"]
    prompt = tokenizer.apply_chat_template(asked, add_generation_prompt=True)["input_ids"]
    answer = [*tokenizer.encode(answer["content"], add_special_tokens=False), tokenizer.eos_token_id]
    return {"input_ids": prompt + answer, "labels": [-100] * len(prompt) + answer}


def peft_losses(model, batches, network, recipe):
    """Trains a peft model from the initial values of the session, and returns the loss of each step."""
    for layer, adapter in network.adapters.items():
        block = model.base_model.model.model.layers[int(layer.split("_")[1])]
        initial = VNodeState.initial(network, recipe, adapter.vnode, training=False).parameters
        for part in adapter.parts:
            module = getattr(block.self_attn if layer.endswith("attention") else block.mlp, f"{part.target}_proj")
            module.lora_A.default.weight.data.copy_(torch.as_tensor(initial[part.a]))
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


@pytest.fixture(scope="module")
def one_pnode(tmp_path_factory):
    """A network that has the model as the release `smollm2`."""
    model = dcnr.pretrained(published())
    with LocalNetwork(tmp_path_factory.mktemp("network"), 1, 1, gateway=("--listen", "127.0.0.1:0")) as local:
        with dcnr.connect(local.address) as net:
            net.add_release(model, "smollm2")
        yield local


@pytest.mark.trial
@pytest.mark.timeout(900)
def test_a_chat_model_learns_dates(one_pnode):
    """Training and serving on int8 weights have the same bits on every CPU, so the result does not vary."""
    steps, batch_size, known = 12, 4, examples(58)
    train, unseen = known[: steps * batch_size], known[steps * batch_size :]
    with dcnr.connect(one_pnode.address) as net:
        dataset = net.add_data(train, like="smollm2", split=0.0)
        run = net.train("smollm2", dataset, batch_size=batch_size, **TRAINING | {"steps": steps})
        run.wait(progress=False)
        before, after = net.evaluate(["smollm2", run.id], unseen)
    assert before.exact_match <= 0.1
    assert after.exact_match >= 0.5
    assert after.loss < before.loss / 4


@pytest.mark.trial
@pytest.mark.timeout(400)
def test_llm_has_the_bits_of_the_network(one_pnode, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    training = {"steps": 2, "batch_size": 3, "microbatches": 3}
    compare(one_pnode, published(), "smollm2", tmp_path, imported=True, briefly=True, **training)


@pytest.mark.trial(long=True)
@pytest.mark.timeout(1200)
def test_a_chat_model_learns_dates_on_machines_that_fail(tmp_path, transformers, peft, record_property):  # noqa: F811
    openai, folder, known = _imported("openai"), published(), examples(450)
    train, unseen = known[:400], known[400:]
    (tmp_path / "dates.jsonl").write_text("".join(json.dumps(example) + "\n" for example in train))
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder)

    def base(folder):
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
        assert recipe.int8_base
        read = dcnr.pretrained(folder)
        weights = {vnode: tensors_of(data) for vnode, data in read.weights()}
        write_pretrained(tmp_path / "dequantized", read.definition, dequantized(network, weights).get)
        model = peft.get_peft_model(
            base(tmp_path / "dequantized"), peft.LoraConfig(r=8, lora_alpha=16, target_modules="all-linear")
        )
        gap = np.abs(np.asarray(run.losses) - peft_losses(model, batches, network, recipe)).max()
        del model
        alone.wait()
        states = [{v: state.sha256 for v, state in one.manifest(one.files()).states.items()} for one in (run, alone)]

        dcnr.save_pretrained(net.weights("club-v1"), tmp_path / "adapter")
        tokens = np.array([tokens_and_labels(tokenizer, unseen[0])["input_ids"]])
        with torch.no_grad():
            theirs = peft.PeftModel.from_pretrained(base(folder), tmp_path / "adapter")(torch.from_numpy(tokens)).logits
        distance = np.abs(net.forward("club-v1", {"tokens": tokens})["logits"] - theirs.numpy()).max()

    record_property("figures", {"exact": exact, "loss gap": float(gap), "logits": float(distance)})
    assert states[0] == states[1]
    assert dict(run.losses) == dict(alone.losses)
    assert exact >= 40
    assert gap <= 0.005
    assert distance <= 1e-4


@pytest.mark.trial(long=True)
@pytest.mark.skipif("GGUF_TRIAL" not in os.environ, reason="takes minutes: set GGUF_TRIAL=1")
@pytest.mark.timeout(1800)
def test_a_tuned_model_answers_the_same_in_llama_cpp_and_ollama(tmp_path):
    known = examples(450)
    talks, answers = [example["messages"][:-1] for example in known[400:]], {}
    with (
        LocalNetwork(tmp_path / "network", 1, 1, gateway=("--listen", "127.0.0.1:0")) as local,
        dcnr.connect(local.address) as net,
    ):
        ask = partial(ask_gateway, local)
        net.add_release(dcnr.pretrained(published()), NAME)
        net.train(NAME, net.add_data(known[:400], like=NAME, split=0.0), name="club", **TRAINING).wait(progress=False)
        net.promote("club", "club-v1")
        prompts = [ask("/tokenize", model="club-v1", messages=talk)["tokens"] for talk in talks]
        ours = [answer(ask, talk) for talk in talks]
        for dtype in ("f16", "q8_0"):
            words = ["model", "export-gguf", "club-v1", str(tmp_path / f"{dtype}.gguf"), "--dtype", dtype]
            done = CliRunner().invoke(app, words, env={"DCNR_NETWORK": local.address})
            assert (done.exit_code, done.stderr) == (0, "")
    for dtype in ("f16", "q8_0"):
        with llama_cpp.llama_server(tmp_path / f"{dtype}.gguf") as server:
            assert [server.prompt(talk) for talk in talks] == prompts
            answers[f"llama.cpp, {dtype}"] = [answer(server.ask, talk) for talk in talks]
        with llama_cpp.ollama(tmp_path) as server:
            server.create("club-v1", tmp_path / f"{dtype}.Modelfile")
            replies = [server.chat("club-v1", talk) for talk in talks]
            assert [reply["prompt_eval_count"] for reply in replies] == list(map(len, prompts))
            answers[f"Ollama, {dtype}"] = [(reply["message"]["content"], reply["done_reason"]) for reply in replies]
    same = {name: sum(a == b for a, b in zip(ours, theirs, strict=True)) for name, theirs in answers.items()}
    right = sum(text == one["messages"][-1]["content"] for (text, _), one in zip(ours, known[400:], strict=True))
    print(f"right in DCNR: {right}; same answers: {same}")  # noqa: T201
    assert {reason for one in (ours, *answers.values()) for _, reason in one} == {"stop"}
    assert min(same.values()) >= 48


def ask_gateway(local, path, **body):
    request = urllib.request.Request(f"http://{local.gateways[0].address}{path}", json.dumps(body).encode())
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def answer(ask, messages, model="club-v1"):
    """The greedy answer of an OpenAI-compatible server, and why it has ended."""
    (choice,) = ask("/v1/chat/completions", model=model, messages=messages, temperature=0, max_tokens=32)["choices"]
    return choice["message"]["content"], choice["finish_reason"]


@pytest.mark.trial(long=True)
@pytest.mark.skipif("GGUF_TRIAL" not in os.environ, reason="takes minutes: set GGUF_TRIAL=1")
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("size", ["135M", "360M"])
def test_a_q4_k_m_file_learns_dates_as_int8_does_and_llama_cpp_applies_its_adapter(tmp_path, size):
    known, answers = examples(450), {}
    talks = [example["messages"][:-1] for example in known[400:]]
    f16, file, adapter = (tmp_path / f"{name}.gguf" for name in ("f16", "q4_k_m", "adapter"))
    with (
        LocalNetwork(tmp_path / "network", 1, 2, gateway=("--listen", "127.0.0.1:0")) as local,
        dcnr.connect(local.address) as net,
    ):

        def command(*words):
            done = CliRunner().invoke(app, list(map(str, words)), env={"DCNR_NETWORK": local.address})
            assert done.exit_code == 0, done.output

        net.add_release(dcnr.pretrained(published(f"HuggingFaceTB/SmolLM2-{size}-Instruct")), "int8")
        command("model", "export-gguf", "int8", f16, "--dtype", "f16")
        subprocess.run([llama_cpp.program("llama-quantize"), f16, file, "Q4_K_M", "2"], capture_output=True, check=True)
        net.add_release(dcnr.pretrained(file), "gguf")
        for base in ("int8", "gguf"):
            run = net.train(base, net.add_data(known[:400], like=base, split=0.0), **TRAINING)
            run.wait(progress=False)
            net.promote(run.id, f"{base}-dates")
            answers[base] = [answer(partial(ask_gateway, local), talk, f"{base}-dates")[0] for talk in talks]
        command("model", "export-gguf", "gguf-dates", adapter)
    with llama_cpp.llama_server(file, "--lora", adapter) as server:
        answers["llama.cpp"] = [answer(server.ask, talk)[0] for talk in talks]
    expected = [example["messages"][-1]["content"] for example in known[400:]]
    right = {name: sum(map(operator.eq, texts, expected)) for name, texts in answers.items()}
    same = sum(map(operator.eq, answers["gguf"], answers["llama.cpp"]))
    print(f"right of 50: {right}; llama.cpp's answers that equal DCNR's: {same}")  # noqa: T201
    assert right["int8"] >= 35
    assert right["gguf"] >= right["int8"] - 3
    assert same >= 47
