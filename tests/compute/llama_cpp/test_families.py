"""Each family on llama.cpp's CPU backend, below DCNR's scheduler: every logit is compared with that of the exact decoder."""

import math
import os
import re
import statistics
from contextlib import closing

import gguf
import numpy as np
import pytest

import dcnr
from dcnr.compute.formats.gguf import file as gguf_file
from dcnr.compute.inference.engine import Engine
from dcnr.compute.inference.model_runner import load
from dcnr.compute.inference.serving_class import find_backend
from dcnr.compute.llama_cpp.admission import DISAGREES, GpuModel
from dcnr.compute.llama_cpp.comparison import relative_error
from dcnr.compute.llama_cpp.gguf_cache import model_file
from dcnr.compute.llama_cpp.installation import FOLDER_VARIABLE, find_installation
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.errors import ComputeError
from dcnr.model.analysis import analyse
from dcnr.model.lora import as_unmerged
from dcnr.model.requests import Ask, Constraint, Sampling
from dcnr.model.rewrite import rewritten
from tests.compute.formats import test_gguf, test_gguf_families
from tests.compute.formats.gguf_files import run
from tests.compute.formats.objects import object_of
from tests.compute.llama_cpp.devices import use_llama_cpp

pytestmark = [pytest.mark.trial, pytest.mark.filterwarnings("ignore")]

OLDER = {name: test_gguf.MODELS[name] for name in ("llama 3", "qwen2, yarn", "qwen3", "gemma", "starcoder2")}
OLDER["gpt2"] = test_gguf.MODELS["gpt2, untied, other scales"]
CONTEXT = 256


def tiny(name):
    if name in OLDER:
        return test_gguf.Weights(OLDER[name][0], **OLDER[name][1])
    return test_gguf_families.tiny(name)


def settings_for(files, folder, precision, rewrites=()):
    sizes = {"vocabulary": 0, "positions": 4 * CONTEXT, "parts": [], "part": 0}
    return {"files": files, "rewrites": rewrites, "precision": precision, "packed_folder": str(folder), **sizes}


def with_adapter(written, files, lora):
    """Returns the files and rewrites of a model with a random adapter."""
    trained, draw = rewritten(written, [lora.rewrite]), np.random.default_rng(1)
    for vnode in sorted(trained.adapter_vnodes):
        specs = trained.vnodes[vnode].parameters
        files = files | {vnode: object_of({spec.name: draw.normal(0, 0.1, spec.shape).astype("f4") for spec in specs})}
    return files, as_unmerged([lora.rewrite])


def admitted(process, written, settings):
    exact = load(written, settings, find_backend(settings["precision"], 1))
    model = GpuModel(written, exact, process, "emulated")
    model.load(model_file(written, settings), settings["precision"], math.inf)
    model.admit(0, settings)
    return exact, model


def errors_of_a_conversation(exact, model):
    """Runs requests that share prefixes and repeat themselves, and returns the error of the logits of each generated token."""
    runner = model.runner
    engine = Engine(
        slots=range(runner.slots),
        kv_tokens=runner.kv_tokens,
        context=CONTEXT,
        limits=model.limits(),
        stateful=runner.stateful,
    )
    document = [3 + number * 7 % 90 for number in range(70)]
    sequences, observed, cached, drafted = {}, {}, 0, 0

    def ask(id, prompt):
        sequences[id], observed[id] = list(prompt), {}
        # The bias makes the tokens repeat, so that there are drafts, of which some are wrong.
        constraint = Constraint(logit_bias=((10, 30.0), (17, 30.0), (24, 30.0)))
        sampling = Sampling(seed=id, temperature=5.0)
        engine.add_request(
            id, Ask(serving="", token="", prompt=tuple(prompt), max_tokens=14, sampling=sampling, constraint=constraint)
        )

    def finish():
        nonlocal cached, drafted
        while engine.requests:
            batch = engine.schedule()
            logits = runner.forward(batch)
            for id, row, row_logits in zip(batch.requests, batch.wanted, logits[0], strict=True):
                observed[id][batch.rows[row][1]] = row_logits  # Those after a rejected draft are replaced later.
            for id, chunk in engine.postprocess(runner.sample(batch, logits)):
                sequences[id] += chunk.tokens
                cached, drafted = cached + chunk.cached, drafted + chunk.drafted

    ask(0, [*document, 10, 17, 24, 10, 17, 24, 10])
    finish()
    ask(1, [*sequences[0], 5, 6])
    ask(2, [*document, 8, 9])
    ask(3, [11, 12, 13])
    finish()
    assert cached > len(document)
    assert drafted
    errors = {}
    for id, tokens in sequences.items():
        exact.decoder.kv_cache.free(0)
        (expected,) = exact.decoder.step([(0, position, token) for position, token in enumerate(tokens)])
        errors[id] = [
            relative_error(logits, expected[at]) for at, logits in observed[id].items() if at < len(tokens) - 1
        ]
    return errors


def check(written, settings):
    # The reference is not quantized: in so small a model, DCNR's own int8 rounding would be most of the difference.
    reference = load(written, settings | {"precision": "fp16"}, find_backend("fp16", 1))
    with closing(GpuProcess()) as process:
        _, model = admitted(process, written, settings)
        errors = errors_of_a_conversation(reference, model)
    assert max(map(statistics.median, errors.values())) < (0.04 if settings["precision"] == "int8" else 0.02)


@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[] if name in ("llama 3", "qwen3.5", "gemma4-e2b") else pytest.mark.trial(long=True))
        for name in (*OLDER, *test_gguf_families.MODELS)
    ],
)
def test_a_family_agrees_in_prefix_copies_drafts_and_batches(name, tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch)
    monkeypatch.setattr(gguf_file, "_CHUNK_VALUES", 3000)
    weights = tiny(name)
    files = {vnode: object_of(arrays) for vnode, arrays in weights.arrays.items()}
    check(analyse(weights.definition), settings_for(files, tmp_path, "fp16"))


@pytest.mark.parametrize("name", ["llama 3", "qwen3.5-moe", "gemma4-e2b"])
def test_gguf_weights_keep_their_blocks(name, tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch)
    monkeypatch.setattr(gguf_file, "_CHUNK_VALUES", 3000)
    run("llama-quantize", tiny(name).save(tmp_path), original := tmp_path / "q4.gguf", "Q4_0", "1")
    imported = dcnr.pretrained(original)
    settings = settings_for(dict(imported.weights()), tmp_path, "gguf")
    load(imported.model, settings, find_backend("gguf", 1))
    written = gguf.GGUFReader(model_file(imported.model, settings)).tensors
    expected = {tensor.name: tensor for tensor in gguf.GGUFReader(original).tensors}
    assert {tensor.name for tensor in written} == expected.keys()
    assert sum(tensor.tensor_type == gguf.GGMLQuantizationType.Q4_0 for tensor in written) > 10
    for tensor in written:
        assert tensor.tensor_type == expected[tensor.name].tensor_type
        np.testing.assert_allclose(tensor.data.ravel(), expected[tensor.name].data.ravel(), rtol=1e-5)
    if name != "qwen3.5-moe":  # With 64 features, llama.cpp's 8-bit activations choose other experts for most tokens.
        with closing(GpuProcess()) as process:
            admitted(process, imported.model, settings)


def without_deprecated_functions(installation, folder):
    """Returns a folder with this llama.cpp, whose header lacks what a later version will remove."""
    folder.mkdir()
    for file in (*installation.headers, *installation.libraries[0].parent.glob("lib*.so*")):
        if file.name != "llama.h":
            (folder / file.name).symlink_to(file)
    header = installation.headers[0].read_text()
    (folder / "llama.h").write_text(re.sub(r"(?m)^\s*(LLAMA_API )?DEPRECATED\([^;]*;", "", header))
    return folder


@pytest.mark.trial(long=True)
def test_version_1_0_needs_none_of_its_deprecated_functions(tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch, build="llama.cpp-1.0")
    folder = without_deprecated_functions(find_installation(os.environ), tmp_path / "llama.cpp")
    assert not re.search(r"int32_t llama_decode\(", (folder / "llama.h").read_text())
    monkeypatch.setenv(FOLDER_VARIABLE, str(folder))
    check_int8_weights_with_an_adapter(tmp_path)


@pytest.mark.parametrize("build", ["", "older-llama.cpp"])
def test_two_versions_of_the_library_serve_int8_weights_with_an_adapter(build, tmp_path, monkeypatch):
    use_llama_cpp(monkeypatch, build=build)
    check_int8_weights_with_an_adapter(tmp_path)


def check_int8_weights_with_an_adapter(tmp_path):
    weights = tiny("qwen3")
    written, base = analyse(weights.definition), {vnode: object_of(arrays) for vnode, arrays in weights.arrays.items()}
    files, rewrites = with_adapter(written, base, dcnr.LoRA(4, 8))
    settings = settings_for(files, tmp_path, "int8", rewrites)
    check(written, settings)
    with closing(GpuProcess()) as process:
        _, model = admitted(process, written, settings)
        with pytest.raises(ComputeError, match="differ from the CPU's") as caught:  # So the adapter has an effect.
            model.admit(0, settings_for(base, tmp_path, "int8"))
        assert caught.value.reason_code == DISAGREES
        model.decoder.remove_adapter(0)
        model.admit(0, settings_for(base, tmp_path, "int8"))
