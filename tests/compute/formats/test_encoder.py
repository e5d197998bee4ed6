"""Converted text encoders against ``transformers``, and the models that are refused."""

import asyncio
import json
from contextlib import aclosing

import numpy as np
import pytest
import torch
from safetensors.numpy import load_file, save_file

from dcnr.base.platform import machine
from dcnr.compute.formats.encoder import pack_encoder
from dcnr.compute.inference.encoder import EncoderModel
from dcnr.compute.inference.encoder_file import EMBEDDINGS, EncoderFile
from dcnr.compute.kernels.target import find_target
from dcnr.documents.encoder_pieces import DEFAULT_FIRST_PIECE, SMALL_FIRST_PIECE, pieces_of
from dcnr.errors import DCNRError
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER, SMALL_ENCODER, Encoder
from dcnr.ids import sha256_of
from tests.children import children_running
from tests.gateway.answers.tiny_encoder import downloaded_folder, write_folder

SENTENCES = [
    "How do I quit the club?",
    "Der Austritt ist dem Vorstand bis zum 30. September schriftlich zu erklären.",
    "Category: Student | Annual fee (EUR): 170",
    "学生每年的会费是多少",
    "Когда будет следующее собрание?",
    "متى يفتح النادي أبوابه",
    "नाव कहाँ रखी है? 🚣",
]
TEXTS = ["", *SENTENCES, "\n".join(SENTENCES * 2), " ".join(SENTENCES * 20)]


def least_cosine(model, sequences, vectors):
    with torch.inference_mode():
        states = torch.cat([model(torch.tensor([tokens])).last_hidden_state[:, 0] for tokens in sequences])
    return (torch.nn.functional.normalize(states).numpy() * vectors).sum(1).min()


@pytest.mark.parametrize("config", [{}, {"hidden_activation": "gelu", "hidden_size": 120, "local_attention": 5}])
def test_a_tiny_model_matches_transformers_in_the_old_and_new_config_format(transformers, tmp_path, config):
    theirs = transformers.AutoModel.from_pretrained(write_folder(tmp_path, **config))
    pack_encoder(tmp_path, tmp_path / "old")
    saved = json.loads(theirs.config.to_json_string())
    saved.pop("global_attn_every_n_layers", None)
    (tmp_path / "config.json").write_text(json.dumps(saved))
    pack_encoder(tmp_path, tmp_path / "new")
    assert (tmp_path / "old").read_bytes() == (tmp_path / "new").read_bytes()
    with (tmp_path / "new").open("rb") as opened:
        file = EncoderFile(opened)
        ours = EncoderModel(file, find_target())
        sequences, vectors = list(map(ours.tokenize, TEXTS)), ours.encode(TEXTS)
        rounded = {name: matrix.rows(np.arange(matrix.outputs)) for name, matrix in file.matrices.items()}
        rounded[EMBEDDINGS] = file.embeddings(range(file.config.vocab_size))
    # Random weights amplify their rounding to int8. With the same rounded weights, hardly any difference may remain.
    assert least_cosine(theirs, sequences, vectors) > 0.998
    theirs.load_state_dict({f"{name}.weight": torch.tensor(rows) for name, rows in rounded.items()}, strict=False)
    assert least_cosine(theirs, sequences, vectors) == pytest.approx(1, abs=2e-6)


@pytest.mark.parametrize(
    ("name", "fixture", "first_piece", "most_bytes"),
    [
        pytest.param(SMALL_ENCODER, "small_encoder", SMALL_FIRST_PIECE, 300e6, marks=pytest.mark.trial),
        pytest.param(
            DEFAULT_ENCODER, "default_encoder", DEFAULT_FIRST_PIECE, 450e6, marks=pytest.mark.trial(long=True)
        ),
    ],
    ids=["small", "default"],
)
def test_a_real_encoder_matches_transformers_within_its_memory(
    transformers, request, name, fixture, first_piece, most_bytes
):
    folder, file = downloaded_folder(name), request.getfixturevalue(fixture)
    with file.open("rb") as opened:
        assert sha256_of(next(pieces_of(opened))) == first_piece

    async def encode():
        async with aclosing(Encoder(file)) as encoder:
            vectors = await encoder.encode(TEXTS)
            return vectors, await asyncio.to_thread(lambda: machine.peak_bytes(children_running(str(file))[0].pid))

    vectors, peak_bytes = asyncio.run(encode())
    assert peak_bytes < most_bytes
    sequences = transformers.AutoTokenizer.from_pretrained(folder)(TEXTS, truncation=True, max_length=1024).input_ids
    theirs = transformers.AutoModel.from_pretrained(folder, dtype=torch.float32)
    assert least_cosine(theirs, sequences, vectors) == pytest.approx(1, abs=1e-3)


@pytest.mark.parametrize(
    ("name", "change", "message"),
    [
        ("config.json", {"model_type": "bert"}, 'found "bert", expected modernbert'),
        ("config.json", {"mlp_bias": True}, "mlp_bias: found true"),
        ("config.json", {"hidden_activation": "mish"}, "hidden_activation"),
        ("config.json", {"num_attention_heads": 5}, "even multiple"),
        ("config.json", {"layer_types": ["full_attention"]}, "for each layer"),
        ("config.json", {"rope_parameters": {"full_attention": {"rope_type": "linear", "factor": 2}}}, "rope_type"),
        ("config.json", {"num_hidden_layers": 4}, "layers.3.attn_norm.weight: found no tensor"),
        ("config.json", {"intermediate_size": 64}, "mlp.Wi.weight: found F32"),
        ("1_Pooling/config.json", {"pooling_mode_mean_tokens": True}, "mean_tokens, expected .* CLS pooling"),
        ("1_Pooling/config.json", None, "expected an embedding model"),
        ("modules.json", [{"type": "sentence_transformers.models.Dense"}], "found the module Dense"),
        ("modules.json", [1], "list of modules"),
        ("tokenizer.json", {"post_processor": None}, "CLS token"),
        ("tokenizer.json", None, "valid tokenizer.json"),
    ],
)
def test_an_unsupported_model_is_refused(tmp_path, name, change, message):
    path = write_folder(tmp_path) / name
    if change is None:
        path.unlink()
    else:
        path.write_text(json.dumps(json.loads(path.read_bytes()) | change if isinstance(change, dict) else change))
    with pytest.raises(DCNRError, match=message):
        pack_encoder(tmp_path, tmp_path / "encoder")


def test_weights_that_are_not_finite_leave_no_file(tmp_path):
    path = write_folder(tmp_path / "model") / "model.safetensors"
    weights = load_file(path)
    save_file(weights | {"final_norm.weight": weights["final_norm.weight"] * np.nan}, path)
    with pytest.raises(DCNRError, match="final_norm are not finite"):
        pack_encoder(path.parent, tmp_path / "encoder")
    assert list(tmp_path.iterdir()) == [path.parent]
