"""A small Qwen 3 whose weights make it write one text, by default a sentence with citations, whatever it is asked."""

import json
from pathlib import Path

import numpy as np
from safetensors.numpy import load_file, save_file
from tokenizers import Tokenizer

from tests import small_qwen3

TOKENS = ("We meet on **Tuesdays** [", "1", "], and never on Fridays [", "7", "].")
"""The sentence. Each citation spans three tokens, so it arrives in pieces."""


def write(folder: Path, positions: int, tokens=TOKENS, template=small_qwen3.TEMPLATE, is_endless=False) -> Path:
    """Creates the folder, and returns it. The layers add nothing, so each token alone determines the next: it is a bigram model.
    ``is_endless``: it repeats its last token."""
    small_qwen3.write(folder, template)
    words = Tokenizer.from_file(str(folder / "tokenizer.json"))
    words.add_tokens([token for token in tokens if len(token) > 1])
    words.save(str(folder / "tokenizer.json"))
    # A generation prompt ends with a newline.
    chain = [words.encode(text).ids[0] for text in ("\n", *tokens, tokens[-1] if is_endless else small_qwen3.END)]
    embedding = np.zeros((words.get_vocab_size(), small_qwen3.DIM), np.float32)
    head = embedding.copy()
    embedding[chain[:-1], range(len(chain) - 1)] = 1
    head[chain[1:], range(len(chain) - 1)] = 5
    tensors = {
        name: tensor * (not name.endswith(("o_proj.weight", "down_proj.weight")))
        for name, tensor in load_file(folder / "model.safetensors").items()
    }
    tensors |= {"model.embed_tokens.weight": embedding, "lm_head.weight": head}
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    changes = {"vocab_size": len(head), "tie_word_embeddings": False, "max_position_embeddings": positions}
    (folder / "config.json").write_text(json.dumps(json.loads((folder / "config.json").read_text()) | changes))
    return folder
