"""A small GPT-2 chat model whose family, tokenizer, chat template and license all differ from those of :mod:`tests.small_qwen3`."""

import json
from pathlib import Path

import numpy as np
from safetensors.numpy import load_file, save_file
from tokenizers import Tokenizer, decoders, models, pre_tokenizers

from tests import small_gpt2

POSITIONS = 512
MERGES = [("e", "s"), ("y", "es"), ("n", "o"), ("o", "k"), ("h", "e"), ("t", "he"), ("e", "n")]
TEMPLATE = (
    "{% for m in messages %}{{ raise_exception('no system prompts') if m.role == 'system' }}"
    "{{ raise_exception('no riddles') if 'riddles' in m.content }}"
    "{{ '<|turn|>' + m.role + ':' + m.content + '<|endoftext|>' }}{% endfor %}"
    "{{ '<|turn|>assistant:' if add_generation_prompt }}"
)


def write(folder: Path) -> Path:
    """Creates the folder, and returns it."""
    small_gpt2.write(folder)
    tokens = [*sorted(pre_tokenizers.ByteLevel.alphabet(), reverse=True), *map("".join, MERGES)]
    words = Tokenizer(models.BPE({token: n for n, token in enumerate(tokens)}, MERGES))
    words.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    words.decoder = decoders.ByteLevel()
    words.add_special_tokens([small_gpt2.END, "<|turn|>"])
    words.save(str(folder / "tokenizer.json"))
    vocab, end = words.get_vocab_size(), {"eos_token_id": words.token_to_id(small_gpt2.END)}
    draw = np.random.default_rng(1)
    tensors = {name: np.array(tensor) for name, tensor in load_file(folder / "model.safetensors").items()}
    for name, rows, scale in (("wte.weight", vocab, 0.6), ("wpe.weight", POSITIONS, 0.05)):
        tensors[name] = draw.normal(0, scale, (rows, small_gpt2.DIM)).astype(np.float32)
    save_file(tensors, folder / "model.safetensors", {"format": "pt"})
    config = json.loads((folder / "config.json").read_text()) | end | {"vocab_size": vocab, "n_positions": POSITIONS}
    (folder / "config.json").write_text(json.dumps(config))
    (folder / "generation_config.json").write_text(json.dumps(end))
    (folder / "tokenizer_config.json").write_text(json.dumps({"chat_template": TEMPLATE}))
    return folder
