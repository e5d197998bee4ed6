"""A small GPT-2 with random weights in the format of Hugging Face, made without the library transformers."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
from safetensors.numpy import save_file
from tokenizers import Tokenizer, decoders, models, pre_tokenizers

DIM, LAYERS, HEADS, POSITIONS = 16, 2, 2, 32
END = "<|endoftext|>"


def tokenizer() -> Tokenizer:
    """A token for each byte, and one for the end."""
    letters = sorted(pre_tokenizers.ByteLevel.alphabet())
    made = Tokenizer(models.BPE({letter: n for n, letter in enumerate(letters)}, []))
    made.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    made.decoder = decoders.ByteLevel()
    made.add_special_tokens([END])
    return made


def write(folder: Path, seed: int = 0) -> Path:
    """Create the folder. Returns it."""
    draw = np.random.default_rng(seed)
    words = tokenizer()
    vocab = words.get_vocab_size()

    def weight(*shape: int) -> np.ndarray[Any, Any]:
        return (0.1 * draw.standard_normal(shape)).astype(np.float32)

    tensors = {"wte.weight": weight(vocab, DIM), "wpe.weight": weight(POSITIONS, DIM)}
    norms = ["ln_f"]
    for layer in (f"h.{n}" for n in range(LAYERS)):
        norms += [f"{layer}.ln_1", f"{layer}.ln_2"]
        for name, rows, columns in (
            ("attn.c_attn", DIM, 3 * DIM),
            ("attn.c_proj", DIM, DIM),
            ("mlp.c_fc", DIM, 4 * DIM),
            ("mlp.c_proj", 4 * DIM, DIM),
        ):
            tensors |= {f"{layer}.{name}.weight": weight(rows, columns), f"{layer}.{name}.bias": weight(columns)}
    for norm in norms:
        tensors |= {f"{norm}.weight": 1 + weight(DIM), f"{norm}.bias": weight(DIM)}
    folder.mkdir()
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    config = {
        "architectures": ["GPT2LMHeadModel"],
        "model_type": "gpt2",
        "activation_function": "gelu_new",
        "vocab_size": vocab,
        "n_positions": POSITIONS,
        "n_embd": DIM,
        "n_layer": LAYERS,
        "n_head": HEADS,
        "eos_token_id": words.token_to_id(END),
    }
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "generation_config.json").write_text(json.dumps({"eos_token_id": words.token_to_id(END)}))
    (folder / "README.md").write_text("---\nlicense: mit\n---\nRandom weights.\n")
    words.save(str(folder / "tokenizer.json"))
    return folder


def write_adapter(folder: Path, base: str, **config: Any) -> Path:
    """Create the folder of a random LoRA adapter of rank 2 for the model ``base``, as peft does. Returns it."""
    draw = np.random.default_rng(7)
    tensors = {
        f"base_model.model.transformer.h.{layer}.{name}.lora_{letter}.weight": draw.normal(0, 0.3, shape).astype("f4")
        for layer in range(LAYERS)
        for name, rows in (("attn.c_attn", 3 * DIM), ("mlp.c_fc", 4 * DIM))
        for letter, shape in (("A", (2, DIM)), ("B", (rows, 2)))
    }
    folder.mkdir()
    save_file(tensors, folder / "adapter_model.safetensors")
    usual = {"peft_type": "LORA", "r": 2, "lora_alpha": 4, "target_modules": ["c_attn", "c_fc"]}
    (folder / "adapter_config.json").write_text(json.dumps({**usual, "base_model_name_or_path": base, **config}))
    return folder
