"""A model that was imported from a GGUF file, and its adapters, compute the same in the real llama.cpp, Ollama and ``peft``."""

import asyncio
import json
from contextlib import nullcontext
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from typer.testing import CliRunner

import dcnr
from dcnr.cli import export
from dcnr.cli.main import app
from dcnr.client.weights import AsyncWeights
from dcnr.compute.formats.adapters import read_adapter
from dcnr.compute.formats.families import FAMILIES, family_of
from dcnr.compute.formats.tokenizer_classes import QWEN2_WORDS
from dcnr.model.analysis import analyse
from dcnr.model.recipe.release_metadata import derived_origin
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.tensor_types import without_tensor_types
from dcnr.protocol.session.release import Release
from tests import llama_cpp
from tests.compute.formats import text_folders as texts
from tests.compute.formats.gguf_files import run
from tests.compute.formats.logits import logits
from tests.compute.formats.objects import object_of
from tests.compute.formats.test_gguf import FULL, LOCAL, PROMPT, YARN, Weights, changed, header, reading, split
from tests.compute.formats.tiny_models import TINY

pytestmark = [pytest.mark.trial, pytest.mark.filterwarnings("ignore")]

CASES = {
    "gpt2": ("gpt2", {"scale_attn_by_inverse_layer_idx": True}, ()),
    "gpt2, without k": ("gpt2", {}, ("q", "v", "down")),
    "llama": ("llama", {"attention_bias": True}, ()),
    "mistral, gate and up differ": ("mistral", {"sliding_window": None}, ()),
    "qwen2, without up": ("qwen2", {"rope_scaling": YARN}, ("k", "o", "gate")),
    "qwen3": ("qwen3", {"head_dim": 32, "tie_word_embeddings": True}, ()),
    "gemma": ("gemma", {"num_key_value_heads": 1, "head_dim": 32}, ()),
    "gemma 3": ("gemma3_text", {"sliding_window": 5, "layer_types": [LOCAL, FULL]}, ()),
    "starcoder2": ("starcoder2", {}, ()),
}


class Imported:
    """A quantized file as a release, or with ``lora`` a random adapter on it, as ``net.weights`` gives them."""

    def __init__(self, file, lora=None):
        model = dcnr.pretrained(file, context=len(PROMPT))
        text = {"chat_template": model.chat_template, "generation": model.generation}
        base = Release(name="base", network="n", network_name="tiny", weights={}, origin=model.origin, **text)
        rewrites, objects = (*TRAINING, *([lora.rewrite] if lora else [])), dict(model.weights())
        network, draw = rewritten(analyse(model.definition), rewrites), np.random.default_rng(0)
        for vnode in sorted(network.adapter_vnodes):
            shapes = {spec.name: spec.shape for spec in network.vnodes[vnode].parameters}
            objects[vnode] = object_of(
                {name: draw.normal(0, 0.15, shape).astype("f4") for name, shape in shapes.items()}
            )

        async def load(vnode):
            return objects[vnode]

        place = {"base": base, "origin": derived_origin(base, adapter=True)} if lora else {"origin": model.origin}
        self._weights = AsyncWeights(
            name="tiny", step=0, definition=model.definition, load=load, rewrites=rewrites, tokenizer=model.tokenizer, **text, **place
        )  # fmt: skip

    def __getattr__(self, name):
        found = getattr(self._weights, name)
        return (lambda *arguments: asyncio.run(found(*arguments))) if callable(found) else found

    def logits(self, tokens):
        objects = {
            vnode: object_of({name.partition(".")[2]: array for name, array in self.read(vnode).items()})
            for vnode in self.vnodes
        }
        return logits(without_tensor_types(self.definition), objects, np.array([tokens], np.int64))[0]


@pytest.fixture
def command(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def invoke(name, weights, *words):
        monkeypatch.setattr(export, "open_client", lambda _: nullcontext(SimpleNamespace(weights=lambda _: weights)))
        done = CliRunner().invoke(app, ["model", name, "tiny", *map(str, words), "--json"], catch_exceptions=False)
        assert done.exit_code == 0, done.stderr
        return json.loads(done.stdout)

    return invoke


def quantized(weights, folder, *options):
    run("llama-quantize", *options, weights.save(folder), folder / "base.gguf", "Q4_0", "1")
    return folder / "base.gguf"


def made(case, folder):
    model_type, config, targets = CASES[case]
    options = ["--tensor-type", "ffn_gate=q5_1"] * ("differ" in case)
    file = quantized(Weights(model_type, **config), folder, *options)
    return file, Imported(file), Imported(file, dcnr.LoRA(4, 6, targets))


def distance(weights, file, *options):
    """The root mean square of the differences from llama.cpp's logits, relative to their spread."""
    tokens, theirs = llama_cpp.tokens_and_logits(file, PROMPT, *options)
    return float((weights.logits(tokens) - theirs).std() / theirs.std())


def test_every_architecture_is_tested():
    """Here, or with the tiny models in ``test_gguf_families.py``."""
    tested = [*(FAMILIES[name] for name, _, _ in CASES.values()), *map(family_of, TINY.values())]
    assert {family.gguf for family in tested} == {family.gguf for family in FAMILIES.values()}


@pytest.mark.parametrize("case", CASES)
def test_llama_cpp_applies_the_adapter_to_the_original_file(case, command, tmp_path):
    file, _, tuned = made(case, tmp_path)
    told = command("export-gguf", tuned, "lora.gguf")
    assert told.items() >= {"adapter_for": "base", "dtype": "f32"}.items()
    assert ("applies no adapter" in str(told["warnings"])) == (case in ("qwen3", "gemma 3"))
    assert distance(tuned, file) > 0.4
    # llama.cpp rounds the activations of a quantized matrix to 8 bits, but not those of a copy in float32.
    assert distance(tuned, file, "--lora", "lora.gguf") < 0.06
    run("llama-quantize", "--allow-requantize", file, "wide.gguf", "F32", "1")
    assert distance(tuned, tmp_path / "wide.gguf", "--lora", "lora.gguf") < 0.004


@pytest.mark.parametrize(
    ("words", "dtype", "most"),
    [(["--merge"], "f16", 0.004), (["--dtype", "q8_0"], "q8_0", 0.06), (["--merge", "--dtype", "f16"], "f16", 0.004)],
)
def test_a_merged_model(words, dtype, most, command, tmp_path):
    _, _, tuned = made("mistral, gate and up differ", tmp_path)
    assert command("export-gguf", tuned, "merged.gguf", *words).items() >= {"adapter_for": None, "dtype": dtype}.items()
    assert distance(tuned, tmp_path / "merged.gguf") < most
    assert (tmp_path / "merged.Modelfile").read_text().startswith("FROM ./merged.gguf\nTEMPLATE")


def test_the_base_itself(command, tmp_path):
    _, base, _ = made("gemma 3", tmp_path)
    assert command("export-gguf", base, "again.gguf")["dtype"] == "f16"
    assert distance(base, tmp_path / "again.gguf") < 0.004
    assert command("export", base, "base.safetensors")["dtype"] == "float32"


@pytest.mark.parametrize(
    ("origin", "source"),
    [
        ({"gguf": "a", "file": "a b\nSYSTEM.gguf"}, "./a b_SYSTEM.gguf"),
        ({"gguf": "o/r:Q4_0", "hub": "o/r", "file": "r.gguf"}, "hf.co/o/r:Q4_0"),
        ({"gguf": "llama3.2:1b", "ollama": "llama3.2:1b"}, "llama3.2:1b"),
    ],
)
def test_the_modelfile_of_an_adapter_names_its_base(origin, source, command, tmp_path):
    _, _, tuned = made("llama", tmp_path)
    tuned.base = Release(name="base", network="n", network_name="tiny", weights={}, origin=origin)
    assert "chat template" in command("export-gguf", tuned, "lora.gguf")["warnings"][0]
    assert (tmp_path / "lora.Modelfile").read_text().splitlines()[:2] == [f"FROM {source}", "ADAPTER ./lora.gguf"]


def test_a_template_that_cannot_be_exported_only_costs_an_adapter_its_modelfile(command, tmp_path):
    _, _, tuned = made("llama", tmp_path)
    tuned.chat_template = "{% raw %}a{% endraw %}"
    told = command("export-gguf", tuned, "lora.gguf")
    assert told["modelfile"] is None
    assert "statement raw" in told["warnings"][-1]


def test_ollama_applies_the_adapter(command, tmp_path):
    weights = changed(Weights(), chat_template="{% for m in messages %}{{ m.content }}.{% endfor %}")
    weights.arrays["head"]["weight"][128:] = 0  # Ollama reports no log probability for a token that is not text.
    file = quantized(weights, tmp_path)
    tuned, talk = Imported(file, dcnr.LoRA(4, 6)), [{"role": "user", "content": PROMPT[:-1]}]
    assert command("export-gguf", tuned, "lora.gguf")["warnings"] == []
    with llama_cpp.ollama(tmp_path) as server:
        server.create("tuned", tmp_path / "lora.Modelfile")
        likeliest = server.chat("tuned", talk, logprobs=True, top_logprobs=10)["logprobs"][0]["top_logprobs"]
    theirs = {one["bytes"][0]: one["logprob"] for one in likeliest if len(one.get("bytes", ())) == 1}
    assert len(theirs) >= 5

    def largest_difference(weights):
        ours = torch.from_numpy(weights.logits(list(PROMPT.encode()))[-1]).log_softmax(0)
        return max(abs(float(ours[token]) - logprob) for token, logprob in theirs.items())

    assert largest_difference(tuned) < 0.05
    assert largest_difference(Imported(file)) > 0.5


@pytest.mark.parametrize("case", CASES)
def test_peft_loads_the_adapter_onto_the_exported_base(case, command, peft, transformers, tmp_path):
    _, base, tuned = made(case, tmp_path)
    command("export-hf", base, "base")
    command("export-hf", tuned, "adapter")
    loaded, tokens = peft.AutoPeftModelForCausalLM.from_pretrained("adapter").eval(), list(PROMPT.encode())
    with torch.no_grad():
        np.testing.assert_allclose(loaded(torch.tensor([tokens])).logits[0], tuned.logits(tokens), atol=2e-4)
    assert read_adapter(tmp_path / "adapter").fitted(tuned.base, base.definition, base.tokenizer)[0] == tuned.lora
    assert "GGUF model `base.gguf` in `Q4_0`" in (tmp_path / "adapter" / "README.md").read_text()


def test_qwen2_keeps_its_family_and_no_gguf_repository_is_named_as_the_base(command, transformers, tmp_path):
    weights, text = Weights("qwen2"), reading(split(QWEN2_WORDS), [texts.END, *texts.IM], texts.IM[1:], texts.CHATML)
    file = quantized(changed(weights, tokenizer=text.tokenizer, generation=text.generation), tmp_path)
    assert header(file)["tokenizer.ggml.pre"] == "qwen2"
    tuned = Imported(file, dcnr.LoRA(4))
    command("export-hf", tuned, "merged", "--merge")
    assert json.loads((tmp_path / "merged" / "config.json").read_text())["model_type"] == "qwen2"
    prompt = f"{texts.IM[0]}{PROMPT}"
    assert transformers.AutoTokenizer.from_pretrained("merged").encode(prompt) == llama_cpp.tokens(file, prompt)
    tuned.base.origin.update(hub="o/r-GGUF", revision="1" * 40)
    command("export-hf", tuned, "adapter")
    config = json.loads((tmp_path / "adapter" / "adapter_config.json").read_text())
    assert (config["base_model_name_or_path"], config["revision"]) == ("base", None)
