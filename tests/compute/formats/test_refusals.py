"""What cannot be read or written gets one clear message; what people save in other ways is read."""

import json

import numpy as np
import pytest
import tokenizers
from safetensors.numpy import load_file, save_file

import dcnr
from dcnr.compute.formats import read_definition, read_pretrained, weight_files, write_pretrained
from dcnr.errors import InvalidData, InvalidNetwork, UsageError
from dcnr.model import templates
from dcnr.model.builder import Graph
from dcnr.model.io.file_kinds import POINTER
from tests.compute.formats.objects import random_weights

TOKENS = 50


@pytest.fixture
def folder(tmp_path):
    """A small Llama with a tokenizer."""
    definition = templates.llama(layers=2, dim=24, heads=4, vocab=TOKENS, context=16).definition()
    write_pretrained(
        tmp_path / "model",
        definition,
        random_weights(definition).__getitem__,
        tokenizer=tokenizer_of(TOKENS).encode(),
        shard_bytes=20_000,
    )
    return tmp_path / "model"


def tokenizer_of(size, special=()):
    inner = tokenizers.Tokenizer(tokenizers.models.WordLevel({f"w{n}": n for n in range(size)}, unk_token="w0"))
    inner.add_special_tokens(list(special))
    return inner.to_str()


def change(folder, **fields):
    path = folder / "config.json"
    config = {**json.loads(path.read_text()), **fields}
    path.write_text(json.dumps({name: value for name, value in config.items() if value != "left out"}))


CONFIGURATIONS = {
    "heads that do not divide": (
        {"num_attention_heads": 5, "head_dim": None},
        "hidden_size: found 24, .* multiple of num_",
    ),
    "groups of heads that do not divide": (
        {"num_key_value_heads": 3},
        "num_key_value_heads: found 3, .* divisor of .* 4",
    ),
    "odd heads": ({"head_dim": 5}, "head_dim: found 5, expected an even number"),
    "unknown family": (
        {"model_type": "mamba"},
        'model_type: found "mamba", expected another family: Mamba layers are not supported',
    ),
    "no family": ({"model_type": "left out"}, "model_type: found null, expected gpt2"),
    "activation": ({"hidden_act": "mish"}, 'hidden_act: found "mish", expected gelu, .* or relu'),
    "rope type": (
        {"rope_scaling": {"type": "longrope"}},
        'rope_scaling.type: found "longrope", expected default, linear',
    ),
    "rope as text": ({"rope_scaling": "yarn"}, 'rope_scaling: found "yarn", expected a mapping'),
    "llama3 with other limits": (
        {"rope_scaling": {"rope_type": "llama3", "factor": 8, "low_freq_factor": 2}},
        "rope_scaling.low_freq_factor: found 2, expected 1",
    ),
    "yarn that does not round": (
        {"rope_scaling": {"rope_type": "yarn", "factor": 4, "truncate": False}},
        "rope_scaling.truncate: found false, expected true",
    ),
    "no factor": (
        {"rope_scaling": {"rope_type": "linear"}},
        "rope_scaling.factor: found null, expected a number of at least 1",
    ),
    "part of the head rotated": (
        {"rope_parameters": {"rope_type": "default", "partial_rotary_factor": 0.5}},
        "rope_parameters.partial_rotary_factor: found 0.5, expected 1",
    ),
    "quantized": ({"quantization_config": {"bits": 4}}, 'quantization_config: found {"bits": 4}, .* not quantized'),
    "bidirectional": ({"is_causal": False}, "is_causal: found false, expected true"),
    "bidirectional mask": ({"is_causal": None}, "is_causal: found null, expected true"),
    "encoder": ({"is_encoder_decoder": True}, "is_encoder_decoder: found true, expected false"),
    "part of the head rotated, old form": ({"partial_rotary_factor": 0.5}, "partial_rotary_factor: found 0.5"),
    "layers that differ": ({"per_layer_config": {"0": {"rms_norm_eps": 0.1}}}, "per_layer_config: found"),
    "shared cache": ({"kv_sharing_modes": ["own", "reuse"]}, "kv_sharing_modes: found"),
    "window of the cache": ({"sliding_window": 4}, "sliding_window: found 4, expected null or at least the context"),
    "chunks of the cache": ({"attention_chunk_size": 4}, "attention_chunk_size: found 4, expected null or at least"),
    "other weights": ({"transformers_weights": "ema.safetensors"}, "transformers_weights: found .* expected model"),
    "other configuration": ({"configuration_files": ["config.4.0.0.json"]}, "configuration_files: found"),
    "field missing": ({"hidden_size": "left out"}, "found no field hidden_size"),
    "number as text": ({"hidden_size": "24"}, 'hidden_size: found "24", expected an integer from 1 to'),
    "too many layers": (
        {"num_hidden_layers": 10**400},
        "num_hidden_layers: found 1000.* expected an integer from 1 to 1000",
    ),
    "no number": ({"rms_norm_eps": float("inf")}, "rms_norm_eps: found Infinity, expected a number above 0"),
    "flag as text": ({"tie_word_embeddings": "yes"}, 'tie_word_embeddings: found "yes", expected true or false'),
    "epsilon of queries": ({"model_type": "qwen3", "rms_norm_eps": 1e-5}, "rms_norm_eps: found 1e-05, expected 1e-06"),
    "kinds of layers": (
        {"model_type": "qwen2", "use_sliding_window": True, "layer_types": ["chunked_attention", "full_attention"]},
        "layer_types: found .* expected 2 times full_attention or sliding_attention",
    ),
    "softcap": (
        {"model_type": "gemma3_text", "rms_norm_eps": 1e-6, "final_logit_softcapping": 30.0},
        "final_logit_softcapping: found 30.0, expected false or null",
    ),
}


@pytest.mark.parametrize("case", CONFIGURATIONS)
def test_configurations(case, folder):
    fields, message = CONFIGURATIONS[case]
    change(folder, **fields)
    with pytest.raises(InvalidNetwork, match=message) as caught:
        read_definition(folder)
    assert len(caught.value.problems) == 1


def first_shard(folder):
    return sorted(folder.glob("*.safetensors"))[0]


def without_shard(folder):
    first_shard(folder).unlink()


def changed_tensors(change):
    def made(folder):
        tensors = load_file(first_shard(folder))
        change(tensors)
        save_file(tensors, first_shard(folder))

    return made


def renamed(tensors):
    tensors["model.embed.weight"] = tensors.pop("model.embed_tokens.weight")


def cut(tensors):
    tensors["model.embed_tokens.weight"] = tensors["model.embed_tokens.weight"][1:]


def quantized(tensors):
    tensors["model.embed_tokens.weight"] = tensors["model.embed_tokens.weight"].astype(np.int8)


def truncated(folder):
    path = first_shard(folder)
    path.write_bytes(path.read_bytes()[:-1])


def only_pickled(folder):
    for path in (*folder.glob("*.safetensors"), folder / "model.safetensors.index.json"):
        path.unlink()
    (folder / "pytorch_model.bin").write_bytes(b"PK")


FILES = {
    "missing shard": (without_shard, r"found \d of \d files with weights, expected also model-00001-of"),
    "missing tensor": (changed_tensors(renamed), "found no tensor embed_tokens.weight"),
    "surplus tensor": (
        changed_tensors(lambda tensors: tensors.update(extra=np.zeros(3, np.float32))),
        "found also extra, expected only weights that config.json describes",
    ),
    "shape": (changed_tensors(cut), r"embed_tokens.weight: found shape \[49, 24\], expected \[50, 24\]"),
    "quantized tensor": (changed_tensors(quantized), "embed_tokens.weight: found dtype I8, expected F32, F16, BF16"),
    "truncated": (truncated, "found an incomplete or damaged file .* fetch it again"),
    "only pickled weights": (only_pickled, "found no model.safetensors, but pytorch_model.bin"),
    "pointer": (lambda folder: first_shard(folder).write_bytes(POINTER + b"v1\n"), "pointer of Git LFS"),
    "pointer as configuration": (
        lambda folder: (folder / "config.json").write_bytes(POINTER + b"v1\n"),
        "pointer of Git",
    ),
    "configuration without JSON": (
        lambda folder: (folder / "config.json").write_text("{'a': 1}"),
        "found text that is not valid JSON",
    ),
    "configuration as list": (
        lambda folder: (folder / "config.json").write_text("[]"),
        "found JSON that is not an object",
    ),
    "no configuration": (lambda folder: (folder / "config.json").unlink(), "found no config.json, expected a folder"),
    "index without names": (
        lambda folder: (folder / "model.safetensors.index.json").write_text("{}"),
        "found no field weight_map that names the file",
    ),
    "files elsewhere": (
        lambda folder: (folder / "model.safetensors.index.json").write_text(
            '{"weight_map": {"a": "../b.safetensors"}}'
        ),
        "found no field weight_map that names the file",
    ),
    "SentencePiece": (
        lambda folder: (folder / "tokenizer.json").rename(folder / "tokenizer.model"),
        "found a tokenizer only as tokenizer.model, expected tokenizer.json. Convert it",
    ),
    "larger tokenizer": (
        lambda folder: (folder / "tokenizer.json").write_text(tokenizer_of(TOKENS + 1)),
        "found 51 tokens, expected at most vocab_size 50",
    ),
    "tokenizer without vocabulary": (
        lambda folder: (folder / "tokenizer.json").write_text("{}"),
        "found no vocabulary",
    ),
}


@pytest.mark.parametrize("case", FILES)
def test_files(case, folder):
    damage, message = FILES[case]
    damage(folder)
    with pytest.raises(InvalidData, match=message):
        read_pretrained(folder)


def test_many_tensors_are_counted_after_the_first_ones(folder):
    change(folder, num_hidden_layers=3)
    with pytest.raises(
        InvalidData, match=r"found no tensor layers\.2\.[^ ]+(, layers\.2\.[^ ]+){3} and 5 more, expected all"
    ):
        read_pretrained(folder)


@pytest.mark.parametrize(
    ("dtype", "bits"), [("<f4", 0x7FC00000), ("<f4", 0xFF800000), ("<f2", 0x7C00), ("<u2", 0x7FC0)]
)
def test_a_weight_that_is_not_finite_is_refused_by_name(dtype, bits, folder, monkeypatch):
    monkeypatch.setattr(weight_files, "_CHUNK_VALUES", 100)
    arrays = {name: tensor.read() for name, tensor in weight_files.stored_tensors(folder)[0].items()}
    name = "model.layers.1.mlp.down_proj.weight"
    arrays[name] = np.zeros(arrays[name].shape, dtype)
    arrays[name].view(f"<u{dtype[-1]}")[-1, -1] = bits
    writer = weight_files.Writer(folder, len(arrays))
    for item in sorted(arrays.items(), key=lambda item: item[0] == name):
        writer.add(*item)
    writer.finish()
    with pytest.raises(InvalidData, match=r"safetensors: layers\.1\.mlp\.down_proj\.weight: found NaN or infinity"):
        list(read_pretrained(folder).weights())


def test_a_path_that_is_no_folder(folder):
    with pytest.raises(InvalidData, match=r"config\.json: found a file, expected a folder"):
        read_pretrained(folder / "config.json")
    with pytest.raises(InvalidData, match="nowhere: found no such folder"):
        read_pretrained(folder / "nowhere")


def test_a_longer_context_than_the_models(folder):
    with pytest.raises(UsageError, match=r"context: found 17, expected 1 to 16 \(max_position_embeddings\)"):
        read_pretrained(folder, context=17)


# --- what is read all the same -----------------------------------------------------------------------------


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_files_in_other_encodings(encoding, folder):
    wanted = read_pretrained(folder)
    for path in folder.glob("*.json"):
        path.write_bytes(path.read_text("utf-8").encode(encoding))
    found = read_pretrained(folder)
    assert (found.definition, found.tokenizer) == (wanted.definition, wanted.tokenizer)


def test_names_of_files_in_another_letter_case(folder):
    (folder / "README.md").write_text("---\nlicense: mit\n---\n")
    (folder / "generation_config.json").write_text('{"top_k": 5}')
    (folder / "chat_template.jinja").write_text("{{ messages }}")
    wanted = read_pretrained(folder)
    weights = list(wanted.weights())
    assert (wanted.licence, wanted.generation, wanted.chat_template) == (
        "mit",
        {"top_k": 5, "tokenizer_config": {}},
        "{{ messages }}",
    )
    for path in list(folder.iterdir()):
        path.rename(folder / path.name.capitalize())
    found = read_pretrained(folder)
    assert found.definition == wanted.definition
    for field in ("tokenizer", "licence", "generation", "chat_template"):
        assert getattr(found, field) == getattr(wanted, field)
    assert list(found.weights()) == weights
    with pytest.raises(UsageError, match=r"found Config\.json, expected a folder without a model"):
        write_pretrained(folder, found.definition, {}.__getitem__)


def test_a_snapshot_in_the_cache_has_the_name_of_its_model(folder, tmp_path):
    assert read_pretrained(folder).origin == {"folder": "model"}
    snapshot = tmp_path / "models--somebody--small" / "snapshots" / ("a" * 40)
    snapshot.parent.mkdir(parents=True)
    folder.rename(snapshot)
    for source in (snapshot, snapshot.parent.parent):
        assert dcnr.pretrained(source).origin == {"hub": "somebody/small", "revision": "a" * 40}


def test_values_in_another_letter_case(folder):
    wanted = read_definition(folder)
    change(folder, model_type="Llama", hidden_act="SiLU", rope_scaling={"type": "Default"})
    assert read_definition(folder) == wanted


def test_unknown_fields_are_named(folder):
    change(folder, my_note="kept", nothing=None, use_norm=False, drop_layers=2, is_causal=True, sliding_window=16)
    found = read_pretrained(folder)
    assert (found.ignored, found.remarks) == (("my_note", "use_norm", "drop_layers"), ())


def test_old_configurations_have_the_defaults_for_sampling(folder):
    change(folder, temperature=0.5)
    assert read_pretrained(folder).generation == {"temperature": 0.5, "tokenizer_config": {}}
    (folder / "generation_config.json").write_text('{"top_k": 5}')
    assert read_pretrained(folder).generation == {"top_k": 5, "tokenizer_config": {}}


def test_dropout_changes_training_elsewhere(folder):
    change(folder, attention_dropout=0.1, resid_pdrop=0.1, embd_pdrop=0.0)
    found = read_pretrained(folder)
    assert found.ignored == ()
    assert found.remarks == (
        "neither inference nor training use dropout, so these fields have no effect: attention_dropout, resid_pdrop",
    )


def test_a_padded_vocabulary(folder):
    """And special tokens of other kinds of input, which the model has no embedding for."""
    (folder / "tokenizer.json").write_text(tokenizer_of(48, ["<a>"]))
    found = read_pretrained(folder)
    assert found.remarks == ("the tokenizer lacks 1 of the 50 ids of vocab_size",)
    (folder / "tokenizer.json").write_text(tokenizer_of(49, ["<a>", "<image>"]))
    found = read_pretrained(folder)
    assert found.remarks == (
        "the tokenizer has special tokens that the model does not know, which are left out: <image>",
    )
    assert tokenizers.Tokenizer.from_str(found.tokenizer.decode()).get_vocab_size() == TOKENS


def test_a_head_that_differs_from_the_embedding_is_not_tied(folder):
    """Whatever the configuration says, as in transformers."""
    separate = read_pretrained(folder)
    change(folder, tie_word_embeddings=True)
    assert read_pretrained(folder).definition == separate.definition


# --- graphs that cannot be written -------------------------------------------------------------------------


def changed_activation():
    graph = Graph("mine")
    x = graph.embedder(graph.input("tokens", [8], "int64"), vocab_size=20, dim=8, position_encoding="rope")
    for _ in range(2):
        x = x + graph.attention(graph.rmsnorm(x), num_heads=2, out_bias=False)
        wide = graph.linear(graph.rmsnorm(x), out_dim=16, bias=False)
        x = x + graph.linear(graph.tanh(graph.swiglu(wide)), out_dim=8, bias=False)
    graph.output("logits", graph.linear(graph.rmsnorm(x), out_dim=20, bias=False))
    return graph


GRAPHS = {
    "other kind of network": (lambda: templates.mlp(3, [4], 2), "found no embedder, expected a decoder"),
    "head behind a gated layer": (
        lambda: templates.published(layers=1, dim=16, heads=2, vocab=20, context=8),
        "found no attention, expected a decoder",
    ),
    "another node": (changed_activation, "nearest is llama, .* 'tanh': found tanh, expected swiglu"),
}


@pytest.mark.parametrize("case", GRAPHS)
def test_graphs_of_no_family(case, tmp_path):
    make, message = GRAPHS[case]
    with pytest.raises(InvalidNetwork, match=message):
        write_pretrained(tmp_path / "out", make().definition(), {}.__getitem__)
    assert not (tmp_path / "out").exists()


def test_a_folder_with_a_model_is_kept(folder):
    definition = read_definition(folder)
    with pytest.raises(UsageError, match=r"found config\.json, expected a folder without a model"):
        write_pretrained(folder, definition, random_weights(definition).__getitem__)


def test_an_interrupted_export_leaves_nothing_that_looks_whole(folder, tmp_path):
    definition = read_definition(folder)
    weights = random_weights(definition)
    del weights["head"]
    with pytest.raises(KeyError):
        write_pretrained(tmp_path / "out", definition, weights.__getitem__)
    assert list((tmp_path / "out").iterdir()) == []


def test_an_export_that_fails_after_its_weights_can_be_repeated(folder, tmp_path, monkeypatch):
    def full_disk(*_):
        raise OSError("No space left on device")

    definition = read_definition(folder)
    arguments = tmp_path / "out", definition, random_weights(definition).__getitem__
    with monkeypatch.context() as patch:
        patch.setattr("dcnr.compute.formats.exporting.write_json", full_disk)
        with pytest.raises(OSError, match="No space"):
            write_pretrained(*arguments)
    assert list((tmp_path / "out").iterdir()) == []
    write_pretrained(*arguments)
