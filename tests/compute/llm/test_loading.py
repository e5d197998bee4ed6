"""Where ``dcnr.LLM`` finds models, what it caches, and what it leaves behind."""

import gc
import hashlib
import json
import os
import shutil
import subprocess
import sys
import threading

import psutil
import pytest

import dcnr
from tests import hub_server, small_gpt2
from tests.chats import talk
from tests.sources import ROOT

SEEDED = dcnr.SamplingParams(seed=3, max_tokens=4, logprobs=0)
WITHOUT_A_NETWORK = {"compute", "model", "base", "errors", "ids"}
PROGRAM = """
import json, sys, psutil, dcnr
llm = dcnr.LLM(sys.argv[1])
adapter = llm.finetune(sys.argv[2], "adapter", steps=2, batch_size=2, optimizer=dcnr.AdamW(lr=0.1), lora=dcnr.LoRA(rank=2))
params = dcnr.SamplingParams(seed=1, max_tokens=8, structured_outputs=dcnr.StructuredOutputsParams(json_object=True))
outputs = llm.generate("Hi", params) + llm.chat([{"role": "user", "content": "Hi"}], params, lora_request=adapter)
assert all(output.outputs[0].token_ids for output in outputs)
assert not psutil.Process().net_connections("inet")
print(json.dumps(list(sys.modules)))
"""


def sampled(model):
    with dcnr.LLM(model) as llm:
        return llm.generate("a", SEEDED)


@pytest.mark.trial
def test_generating_and_training_need_no_torch_no_grpc_no_network_and_no_home(folder, tmp_path):
    environment = {**os.environ, "HOME": str(tmp_path / "home"), "XDG_STATE_HOME": str(tmp_path / "state")}
    command = [sys.executable, "-W", "error", "-c", PROGRAM, folder, ROOT / "examples" / "club.csv"]
    run = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert (run.returncode, "Traceback" in run.stderr) == (0, False), run.stderr
    modules = json.loads(run.stdout)
    assert {"torch", "grpc", "google.protobuf", "starlette", "obstore"}.isdisjoint(modules)
    assert {name.split(".")[1] for name in modules if name.startswith("dcnr.")} - WITHOUT_A_NETWORK == set()
    assert os.listdir(tmp_path) == ["adapter"]


@pytest.mark.trial
def test_it_takes_the_names_of_the_hub_and_of_ollama(folder, gguf, tmp_path, monkeypatch):
    digest, ollama = hashlib.sha256(gguf.read_bytes()).hexdigest(), tmp_path / "ollama"
    manifest = ollama / "manifests/registry.ollama.ai/library/tiny/1b"
    for parent in (manifest.parent, ollama / "blobs"):
        parent.mkdir(parents=True)
    shutil.copy(gguf, ollama / "blobs" / f"sha256-{digest}")
    layer = {
        "mediaType": "application/vnd.ollama.image.model",
        "digest": f"sha256:{digest}",
        "size": gguf.stat().st_size,
    }
    manifest.write_text(json.dumps({"layers": [layer]}))
    monkeypatch.setenv("OLLAMA_MODELS", str(ollama))
    with hub_server.running(tmp_path / "hub", monkeypatch) as hub:
        hub.add("club/tiny", folder)
        hub.models["club/tiny-GGUF"] = {"tiny-Q4_K_M.gguf": gguf.read_bytes()}
        assert sampled("club/tiny") == sampled(folder)
        assert sampled("club/tiny-GGUF:Q4_K_M") == sampled("tiny:1b") == sampled(gguf)


@pytest.mark.trial
def test_the_cache_is_reused_repaired_and_replaced(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    model, other = small_gpt2.write(tmp_path / "model"), small_gpt2.write(tmp_path / "other", seed=1)
    expected = sampled(model)
    (packed,) = tmp_path.rglob("*.packed")
    abandoned = packed.with_name(".unfinished")
    abandoned.touch()
    os.utime(abandoned, (0, 0))
    with packed.open("r+b") as file:
        assert sampled(model) == expected
        assert not abandoned.exists()
        assert os.path.samestat(os.fstat(file.fileno()), packed.stat())
        file.write(bytes(packed.stat().st_size // 2))
    assert sampled(model) == expected
    shutil.copy2(other / "model.safetensors", model)
    changed = sampled(model)
    assert not packed.exists()
    assert changed == sampled(other) != expected


def test_files_that_change_before_the_first_request_are_refused(tmp_path):
    model, other = small_gpt2.write(tmp_path / "model"), small_gpt2.write(tmp_path / "other", seed=1)
    with dcnr.LLM(model) as llm:
        shutil.copy(other / "model.safetensors", model)
        with pytest.raises(dcnr.errors.InvalidData, match="have changed since"):
            llm.generate("a")
    assert sampled(model) == sampled(other)


def test_a_relative_path_survives_a_change_of_directory(folder, llm, tmp_path, monkeypatch):
    monkeypatch.chdir(folder.parent)
    with dcnr.LLM(folder.name) as relative:
        monkeypatch.chdir(tmp_path)
        assert relative.generate("a", SEEDED) == llm.generate("a", SEEDED)


def test_only_the_first_start_shows_a_progress_bar(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    model = small_gpt2.write(tmp_path / "model")
    sampled(model)
    assert "packing the weights" in capsys.readouterr().err
    sampled(model)
    assert capsys.readouterr().err == ""


def test_it_works_without_a_cache(folder, llm, tmp_path, monkeypatch, caplog):
    expected = llm.generate("a", SEEDED)
    (tmp_path / "file").touch()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "file"))
    assert sampled(folder) == expected
    assert "stay in memory" in caplog.text


@pytest.mark.trial
def test_a_forgotten_model_finishes_its_stream_and_then_ends_its_sandbox(folder):
    children, threads = set(psutil.Process().children()), set(threading.enumerate())
    stream = dcnr.LLM(folder).chat(talk("a"), SEEDED, stream=True)
    (sandbox,) = set(psutil.Process().children()) - children
    (loop,) = (thread for thread in set(threading.enumerate()) - threads if thread.name == "dcnr-client")
    gc.collect()
    assert list(stream)[-1].finished
    loop.join()
    assert not sandbox.is_running()


def test_each_dtype_has_its_own_bits_and_finer_ones_are_nearer_to_float32(folder):
    def logprob(dtype):
        with dcnr.LLM(folder, dtype=dtype) as llm:
            (output,) = llm.generate("a boat", dcnr.SamplingParams(temperature=0, max_tokens=1, logprobs=0))[0].outputs
        return output.logprobs[0][output.token_ids[0]].logprob

    exact = logprob("float32")
    assert 0 < abs(logprob("float16") - exact) < abs(logprob("int8") - exact)


def test_gguf_weights_have_no_other_dtype(gguf):
    with pytest.raises(dcnr.errors.UsageError, match="never converted"):
        dcnr.LLM(gguf, dtype="float16")
