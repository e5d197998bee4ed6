"""Models of the real ``transformers`` compute the same here, and what is written here computes the same there."""

import json
import shlex
import sys
from pathlib import Path

import huggingface_hub.constants
import numpy as np
import pytest
import tokenizers

from dcnr.compute.formats import read_pretrained, write_pretrained
from dcnr.compute.oracle import Trainer
from dcnr.errors import InvalidData
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.positions import with_context
from dcnr.model.recipe.recipe import SGD, Constant, Recipe
from tests.compute.formats.logits import logits
from tests.compute.formats.objects import object_of, random_weights, tensors_of

pytestmark = pytest.mark.filterwarnings("ignore::DeprecationWarning", "ignore::FutureWarning")

CONTEXT = 12
SIZES = {
    "vocab_size": 50,
    "hidden_size": 24,
    "intermediate_size": 40,
    "num_hidden_layers": 3,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "max_position_embeddings": 64,
    "bos_token_id": 1,
    "eos_token_id": 2,
    "pad_token_id": None,
}
LLAMA3 = {"factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0, "original_max_position_embeddings": 16}
YARN = {"factor": 4.0, "original_max_position_embeddings": 16}
GPT2 = {
    "n_embd": 24,
    "n_layer": 3,
    "n_head": 4,
    "n_positions": 16,
    "vocab_size": 50,
    "bos_token_id": 1,
    "eos_token_id": 2,
}
ALTERNATING = ["sliding_attention", "full_attention", "sliding_attention"]
CASES = {
    "gpt2": ("gpt2", GPT2),
    "gpt2, untied, wide": (
        "gpt2",
        {**GPT2, "tie_word_embeddings": False, "n_inner": 40, "activation_function": "relu"},
    ),
    "gpt2, other scales": ("gpt2", {**GPT2, "scale_attn_by_inverse_layer_idx": True}),
    "llama": ("llama", SIZES),
    "llama, tied, biases": (
        "llama",
        {**SIZES, "tie_word_embeddings": True, "attention_bias": True, "mlp_bias": True, "head_dim": 8},
    ),
    "llama 3": ("llama", {**SIZES, "rope_parameters": {"rope_type": "llama3", "rope_theta": 5e5, **LLAMA3}}),
    "llama, linear": ("llama", {**SIZES, "rope_parameters": {"rope_type": "linear", "rope_theta": 1e4, "factor": 2.0}}),
    "llama, dynamic": (
        "llama",
        {**SIZES, "rope_parameters": {"rope_type": "dynamic", "rope_theta": 1e4, "factor": 2.0}},
    ),
    "mistral": ("mistral", {**SIZES, "sliding_window": 5, "head_dim": 8}),
    "mistral, no window": ("mistral", {**SIZES, "sliding_window": None}),
    "ministral": ("ministral", {**SIZES, "sliding_window": 5, "head_dim": 8, "layer_types": ALTERNATING}),
    "qwen2": ("qwen2", {**SIZES, "use_sliding_window": True, "sliding_window": 5, "max_window_layers": 1}),
    "qwen2, yarn": ("qwen2", {**SIZES, "rope_parameters": {"rope_type": "yarn", "rope_theta": 1e4, **YARN}}),
    "qwen3": ("qwen3", {**SIZES, "head_dim": 8, "tie_word_embeddings": True}),
    "gemma": ("gemma", {**SIZES, "head_dim": 8, "num_key_value_heads": 1}),
    "gemma 3": (
        "gemma3_text",
        {**SIZES, "head_dim": 8, "sliding_window": 5, "query_pre_attn_scalar": 16, "layer_types": ALTERNATING},
    ),
    "gemma 3, long window": ("gemma3_text", {**SIZES, "head_dim": 8, "sliding_window": 32, "layer_types": ALTERNATING}),
    "gemma 3, only windows": ("gemma3_text", {**SIZES, "head_dim": 8, "sliding_window": 32}),
    "starcoder2": ("starcoder2", {**SIZES, "hidden_act": "gelu"}),
}


@pytest.fixture(autouse=True)
def _offline(monkeypatch):
    """All that is read is on this machine."""
    monkeypatch.setattr(huggingface_hub.constants, "HF_HUB_OFFLINE", True)


@pytest.fixture
def make(transformers, tmp_path):
    """Saves a model of transformers with random weights, and returns it with its folder."""

    def made(model_type, config, dtype="float32", **options):
        import torch

        torch.manual_seed(0)
        found = transformers.AutoConfig.for_model(model_type, **config)
        model = transformers.AutoModelForCausalLM.from_config(found).eval()
        for parameter in model.parameters():
            torch.nn.init.normal_(parameter, mean=0.1, std=0.3)
        folder = tmp_path / "theirs"
        model.to(getattr(torch, dtype)).save_pretrained(folder, **options)
        if dtype != "float32":
            # Conversion back would leave it with rounded angles.
            model = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32).eval()
        return model, folder

    return made


def expected(model, tokens):
    import torch

    with torch.no_grad():
        return model(torch.from_numpy(tokens)).logits.numpy()


def drawn(context=CONTEXT):
    return np.random.default_rng(0).integers(0, SIZES["vocab_size"], (2, context))


def write(folder, read, objects, **options):
    arrays = {vnode: tensors_of(data) for vnode, data in objects.items()}
    write_pretrained(folder, read.definition, arrays.__getitem__, generation=read.generation, **options)


@pytest.mark.trial
@pytest.mark.parametrize("case", CASES)
def test_there_and_back(case, make, transformers, tmp_path):
    model_type, config = CASES[case]
    model, folder = make(model_type, config)
    read = read_pretrained(folder, name="same", context=CONTEXT)
    objects = dict(read.weights())
    tokens = drawn()
    wanted = expected(model, tokens)
    np.testing.assert_allclose(logits(read.definition, objects, tokens), wanted, atol=1e-4)

    write(tmp_path / "ours", read, objects)
    again = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "ours").eval()
    np.testing.assert_allclose(expected(again, tokens), wanted, atol=1e-5)
    assert again.generation_config.eos_token_id == 2
    assert read_pretrained(tmp_path / "ours", name="same", context=CONTEXT).definition == read.definition


@pytest.mark.parametrize("case", ["mistral", "gemma 3", "qwen2, yarn", "gpt2"])
def test_a_short_row_length_leaves_serving_all_positions(case, make):
    from dcnr.compute.inference.decoder import Decoder

    model_type, config = CASES[case]
    model, folder = make(model_type, config | {"n_positions" if case == "gpt2" else "max_position_embeddings": 200})
    read = read_pretrained(folder, context=4)
    weights = {
        f"{vnode}.{name.removeprefix('param.')}": value
        for vnode, data in read.weights()
        for name, value in tensors_of(data).items()
    }
    decoder, tokens = Decoder(analyse(read.definition), weights, precision="float32"), drawn(200)
    rows = [(0, position, token) for position, token in enumerate(tokens[0].tolist())]
    found = np.concatenate([decoder.step(rows[first : first + 50])[0] for first in range(0, 200, 50)])
    np.testing.assert_allclose(found, expected(model, tokens)[0], atol=1e-4)
    assert with_context(analyse(read.definition), 200).definition.inputs[0].shape == (200,)
    assert all(not node.config.get("window") for node in with_context(analyse(read.definition), 4).definition.nodes)


EDITED = {
    "layer_types make a Mistral a Ministral": ("mistral", {"layer_types": ALTERNATING}),
    "original length outside of yarn": ("qwen2, yarn", {"original_max_position_embeddings": 1000}),
    "original length outside of llama3": ("llama 3", {"original_max_position_embeddings": 4}),
    "the usual name of a field overrides that of GPT-2": ("gpt2", {"num_attention_heads": 2}),
    "rope_scaling updates rope_parameters of Gemma 3": (
        "gemma 3",
        {
            "rope_scaling": {"rope_type": "linear", "factor": 2.0},
            "rope_parameters": {
                "full_attention": {"rope_type": "default", "rope_theta": 50.0},
                "sliding_attention": {"rope_type": "default", "rope_theta": 20.0},
            },
        },
    ),
}


@pytest.mark.parametrize("edit", EDITED)
def test_fields_that_save_pretrained_does_not_write_are_followed(edit, make, transformers):
    case, fields = EDITED[edit]
    model, folder = make(*CASES[case])
    path = folder / "config.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | fields))
    tokens = drawn()
    wanted = expected(transformers.AutoModelForCausalLM.from_pretrained(folder).eval(), tokens)
    assert np.abs(wanted - expected(model, tokens)).max() > 1e-3
    read = read_pretrained(folder, context=CONTEXT)
    np.testing.assert_allclose(logits(read.definition, dict(read.weights()), tokens), wanted, atol=1e-4)
    assert read.ignored == ()


def old_form(config):
    """As versions before 5 wrote it."""
    rope = config.pop("rope_parameters")
    if "full_attention" in rope:
        config["rope_local_base_freq"] = rope["sliding_attention"]["rope_theta"]
        rope = rope["full_attention"]
    config["rope_theta"] = rope.pop("rope_theta")
    kind = rope.pop("rope_type")
    config["rope_scaling"] = None if kind == "default" else {"type": kind, **rope}
    config["torch_dtype"] = config.pop("dtype")
    return config


@pytest.mark.parametrize("case", [case for case, (model_type, _) in CASES.items() if model_type != "gpt2"])
def test_old_and_new_configurations_say_the_same(case, make):
    _, folder = make(*CASES[case])
    new = read_pretrained(folder, context=CONTEXT).definition
    path = folder / "config.json"
    path.write_text(json.dumps(old_form(json.loads(path.read_text()))))
    assert read_pretrained(folder, context=CONTEXT).definition == new


@pytest.mark.parametrize("dtype", ["bfloat16", "float16"])
def test_small_dtypes_and_several_files(dtype, make, transformers, tmp_path):
    model, folder = make(*CASES["gemma 3"], dtype=dtype, max_shard_size="10KB")
    assert len(list(folder.glob("model-*.safetensors"))) > 2
    read = read_pretrained(folder, context=CONTEXT)
    objects = dict(read.weights())
    tokens = drawn()
    np.testing.assert_allclose(logits(read.definition, objects, tokens), expected(model, tokens), atol=1e-4)

    write(tmp_path / "ours", read, objects, shard_bytes=10_000)
    assert len(list((tmp_path / "ours").glob("model-*.safetensors"))) > 2
    again = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "ours").eval()
    np.testing.assert_allclose(expected(again, tokens), expected(model, tokens), atol=1e-5)


@pytest.mark.parametrize("case", ["gpt2", "llama 3", "gemma 3"])
def test_training_goes_on_as_there(case, make):
    import torch

    model, folder = make(*CASES[case])
    read = read_pretrained(folder, context=CONTEXT)
    tokens, targets = drawn(), drawn()[::-1].copy()
    recipe = Recipe(steps=3, batch_size=2, microbatches=1, optimizer=SGD(lr=0.05), schedule=Constant(), clip_norm=0.0)
    trainer = Trainer(read.definition, recipe, {"tokens": tokens, "targets": targets})
    trainer.load_weights(dict(read.weights()))
    ours = [result.loss for result in trainer.run(3)]

    optimizer, theirs = torch.optim.SGD(model.parameters(), lr=0.05), []
    for _ in range(3):
        found = model(torch.from_numpy(tokens)).logits.flatten(0, 1)
        loss = torch.nn.functional.cross_entropy(found, torch.from_numpy(targets).flatten())
        optimizer.zero_grad()
        loss.backward()
        optimizer.step()
        theirs.append(loss.item())
    assert theirs[2] < theirs[0]
    np.testing.assert_allclose(ours, theirs, rtol=1e-4)


def test_a_model_without_its_head(make, transformers):
    """It has no prefix. The head is the embedding."""
    model, folder = make("gpt2", GPT2)
    model.transformer.save_pretrained(folder)
    read = read_pretrained(folder)
    tokens = drawn(16)
    np.testing.assert_allclose(
        logits(read.definition, dict(read.weights()), tokens), expected(model, tokens), atol=1e-4
    )


def by_hand():
    """A Llama with value and gate apart, other ids and another order of sums."""
    graph = Graph("mine")
    x = graph.embedder(graph.input("text", [CONTEXT], "int64"), vocab_size=50, dim=24, position_encoding="none")
    for _ in range(2):
        x = graph.attention(graph.rmsnorm(x), num_heads=4, out_bias=False) + x
        normalised = graph.rmsnorm(x)
        value = graph.linear(normalised, out_dim=40, bias=False)
        gated = graph.multiply(graph.silu(graph.linear(normalised, out_dim=40, bias=False)), value)
        x = graph.linear(gated, out_dim=24, bias=False) + x
    graph.cost("ce_logits", graph.linear(graph.rmsnorm(x), out_dim=50, bias=False))
    return graph


SMALL = {"layers": 2, "dim": 24, "heads": 4, "vocab": 50, "context": CONTEXT}
GRAPHS = {
    "gpt": lambda: templates.gpt(**SMALL, dropout=0.1),
    "gpt, not tied": lambda: templates.gpt(**SMALL, tied=False),
    "llama": lambda: templates.llama(**SMALL),
    "llama, tied": lambda: templates.llama(**SMALL, tied=True),
    "by hand": by_hand,
}


@pytest.mark.parametrize("graph", GRAPHS)
def test_models_that_were_made_here_can_be_written(graph, transformers, tmp_path):
    definition = GRAPHS[graph]().definition()
    weights = random_weights(definition)
    write_pretrained(tmp_path / "ours", definition, weights.__getitem__)
    model = transformers.AutoModelForCausalLM.from_pretrained(tmp_path / "ours").eval()
    tokens = drawn()
    objects = {vnode: object_of(arrays) for vnode, arrays in weights.items()}
    np.testing.assert_allclose(logits(definition, objects, tokens), expected(model, tokens), atol=1e-4)


def test_the_tokenizer_is_loaded_with_its_template(make, transformers, tmp_path):
    inner = tokenizers.Tokenizer(tokenizers.models.BPE(vocab={"a": 0, "b": 1, "c": 5}, merges=[]))
    inner.add_special_tokens(["<|begin|>", "<|end|>", "<|eot|>"])
    _, folder = make(*CASES["llama"])
    read = read_pretrained(folder, context=CONTEXT)
    template = "{{ bos_token }}{% for message in messages %}{{ message.content }}<|eot|>{% endfor %}"
    ids = [inner.token_to_id(name) for name in ("<|begin|>", "<|end|>", "<|eot|>")]
    arrays = {vnode: tensors_of(data) for vnode, data in read.weights()}
    write_pretrained(
        tmp_path / "ours",
        read.definition,
        arrays.__getitem__,
        tokenizer=inner.to_str().encode(),
        chat_template=template,
        generation={"bos_token_id": ids[0], "eos_token_id": ids[1:], "temperature": 0.6, "do_sample": True},
        licence="apache-2.0",
    )
    tokenizer = transformers.AutoTokenizer.from_pretrained(tmp_path / "ours")
    assert tokenizer("abc")["input_ids"] == [0, 1, 5]
    assert tokenizer.eos_token == "<|eot|>"
    asked = tokenizer.apply_chat_template([{"role": "user", "content": "ab"}], tokenize=False)
    assert asked == "<|begin|>ab<|eot|>"
    assert transformers.GenerationConfig.from_pretrained(tmp_path / "ours").temperature == 0.6

    again = read_pretrained(tmp_path / "ours")
    assert json.loads(again.tokenizer) == json.loads(inner.to_str())
    assert (again.chat_template, again.licence) == (template, "apache-2.0")
    assert again.generation["eos_token_id"] == ids[1:]


def test_the_command_in_the_refusal_converts_a_tokenizer(make, monkeypatch):
    _, folder = make("gpt2", GPT2)
    (folder / "vocab.json").write_text('{"a": 0, "b": 1, "ab": 2, "<|endoftext|>": 3}')
    (folder / "merges.txt").write_text("#version: 0.2\na b\n")
    with pytest.raises(InvalidData, match=r"only as vocab\.json and merges\.txt") as caught:
        read_pretrained(folder)
    program, *arguments = shlex.split(str(caught.value).partition(" -P -c ")[2])
    monkeypatch.setattr(sys, "argv", ["-c", *arguments])
    exec(program, {})  # In this process, which has imported transformers already.
    assert tokenizers.Tokenizer.from_str(read_pretrained(folder).tokenizer.decode()).encode("aba").ids == [2, 0]


@pytest.mark.trial
def test_gpt2_predicts_the_same_tokens(transformers):
    """The published model. Only what `hf download openai-community/gpt2` has fetched before is read."""
    from huggingface_hub import hf_hub_download
    from huggingface_hub.errors import LocalEntryNotFoundError

    try:
        folder = Path(hf_hub_download("openai-community/gpt2", "model.safetensors", local_files_only=True)).parent
    except LocalEntryNotFoundError:
        pytest.skip("GPT-2 not downloaded: hf download openai-community/gpt2")
    read = read_pretrained(folder, context=64)
    assert (read.definition.name, read.licence, read.generation["eos_token_id"]) == ("gpt2-124m", "mit", [50256])
    tokenizer = tokenizers.Tokenizer.from_str(read.tokenizer.decode())
    text = "The volunteers of this project lend their machines to each other, so that everybody can"
    tokens = np.array([tokenizer.encode(text).ids])
    model = transformers.AutoModelForCausalLM.from_pretrained(folder).eval()
    theirs, ours = expected(model, tokens)[0, -1], logits(read.definition, dict(read.weights()), tokens)[0, -1]
    np.testing.assert_array_equal(np.argsort(-ours)[:50], np.argsort(-theirs)[:50])
    np.testing.assert_allclose(ours, theirs, atol=1e-3)
