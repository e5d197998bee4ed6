"""A tiny ModernBERT whose tokens are bytes. Its weights are random, and the same on all machines, so its vectors have no meaning."""

import hashlib
import json
import math
import tempfile
from pathlib import Path

import numpy as np
import pytest
from safetensors.numpy import save_file
from tokenizers import Tokenizer, models, pre_tokenizers, processors

from dcnr.compute.formats.encoder import pack_encoder, read_encoder_config
from dcnr.compute.inference.encoder_file import EMBEDDINGS

DIM, MAX_TOKENS = 96, 300
CLS, SEP = 258, 259
CONFIG = {
    "model_type": "modernbert", "vocab_size": 260, "hidden_size": DIM, "intermediate_size": 100, "num_hidden_layers": 3,
    "num_attention_heads": 3, "hidden_activation": "silu", "max_position_embeddings": MAX_TOKENS, "local_attention": 16,
    "global_attn_every_n_layers": 2, "global_rope_theta": 5000.0, "local_rope_theta": 100.0, "pad_token_id": SEP,
    "bos_token_id": CLS, "cls_token_id": CLS, "eos_token_id": SEP, "sep_token_id": SEP,
}  # fmt: skip


def write_folder(folder: Path, seed: int = 0, **config) -> Path:
    """Writes the model as ``sentence-transformers`` saves it, and returns ``folder``."""
    (folder / "1_Pooling").mkdir(parents=True, exist_ok=True)
    documents = {
        "config.json": CONFIG | config,
        "modules.json": [{"type": f"sentence_transformers.models.{name}"} for name in ("Transformer", "Pooling")],
        "1_Pooling/config.json": {"pooling_mode_cls_token": True, "pooling_mode_mean_tokens": False},
    }
    for name, document in documents.items():
        (folder / name).write_bytes(json.dumps(document).encode())
    read = read_encoder_config(folder)
    shapes = {**dict(read.shapes()), EMBEDDINGS: (read.vocab_size, read.dim)}
    weights = {f"{name}.weight": _random(f"{seed} {name}", shape) for name, shape in shapes.items()}
    save_file(weights, folder / "model.safetensors", {"format": "pt"})
    _tokenizer().save(str(folder / "tokenizer.json"))
    return folder


def write_file(file: Path, seed: int = 0, **config) -> Path:
    """Writes the model as an encoder file, and returns ``file``."""
    with tempfile.TemporaryDirectory() as folder:
        pack_encoder(write_folder(Path(folder), seed, **config), file)
    return file


def _random(seed, shape):
    uniform = np.frombuffer(hashlib.shake_128(seed.encode()).digest(2 * math.prod(shape)), "<i2").reshape(shape) / 2**16
    return (uniform * 5 / math.sqrt(shape[1]) if len(shape) > 1 else uniform + 1).astype(np.float32)


def _tokenizer():
    tokens = [*sorted(pre_tokenizers.ByteLevel.alphabet()), "th", "the"]
    tokenizer = Tokenizer(models.BPE({token: at for at, token in enumerate(tokens)}, [("t", "h"), ("th", "e")]))
    tokenizer.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    tokenizer.add_special_tokens(["[CLS]", "[SEP]"])
    tokenizer.post_processor = processors.TemplateProcessing("[CLS] $A [SEP]", None, [("[CLS]", CLS), ("[SEP]", SEP)])
    return tokenizer


def downloaded_folder(name: str) -> Path:
    """Returns the folder of a real encoder, or skips the test if it has not been downloaded."""
    from huggingface_hub import try_to_load_from_cache

    if not isinstance(weights := try_to_load_from_cache(name, "model.safetensors"), str):
        pytest.skip(f"not downloaded: {name}")
    return Path(weights).parent
