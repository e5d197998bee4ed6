"""Logits, sampled tokens and logprobs have the same bits on every CPU, for any batch and any number of threads.

The digests are stored. ``python -m tests.inference.test_equal_bits`` checks them without pytest and torch, as under an emulator.
"""

import platform
import sys

from dcnr.huggingface.decoder import build
from dcnr.huggingface.families import FAMILIES
from dcnr.inference import adapters
from dcnr.inference.compiler import Backend
from dcnr.inference.serving_class import digest_of, known_answer
from dcnr.kernels.target import find_target
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, rewritten

LENGTH = 150
SIZES = {
    "vocab_size": 333, "hidden_size": 200, "intermediate_size": 330, "num_hidden_layers": 2, "num_attention_heads": 4,
    "num_key_value_heads": 2, "max_position_embeddings": LENGTH,
}  # fmt: skip
WINDOWS = {"sliding_window": 70, "head_dim": 48, "layer_types": ["sliding_attention", "full_attention"]}
LLAMA3 = {"rope_type": "llama3", "factor": 8.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0}
ORIGINAL = {"original_max_position_embeddings": 64, "rope_theta": 5e5}
CONFIGS = {
    "gpt2": {"vocab_size": 333, "n_embd": 200, "n_layer": 2, "n_head": 4, "n_positions": LENGTH},
    "llama": SIZES | {"rope_parameters": LLAMA3 | ORIGINAL, "attention_bias": True},
    "mistral": SIZES | {"sliding_window": 5},
    "ministral": SIZES | WINDOWS,
    "qwen2": SIZES | {"rope_parameters": {"rope_type": "yarn", "factor": 4.0} | ORIGINAL},
    "qwen3": SIZES | {"head_dim": 128, "tie_word_embeddings": True},
    "gemma": SIZES | {"head_dim": 64, "num_key_value_heads": 1},
    "gemma3_text": SIZES | WINDOWS,
    "starcoder2": SIZES | {"hidden_act": "gelu"},
}
TEMPLATES = ("gpt", "llama", "published")
KNOWN_ANSWERS = {"int8": "f4a903751bc3", "fp16": "c1d4f8ee5d71", "float32": "4eab95d3a70f", "gguf": "120057b2d13c"}
"""The released serving classes. They are in fingerprints and stored evidence, and must never change."""
DIGESTS = {
    "gpt2": "7659513ca4dd",
    "llama": "c7b62623558b",
    "mistral": "917c03d22c8d",
    "ministral": "d4f77481a8ea",
    "qwen2": "dce5c19895e8",
    "qwen3": "a7fbd9a1856d",
    "gemma": "8182478693ca",
    "gemma3_text": "65e48b9ee802",
    "starcoder2": "4db45ed2d014",
    "template gpt": "9a6e73161552",
    "template llama": "0705abe95cec",
    "template published": "be6d9b1d2f8e",
}


def network_of(name):
    if name in CONFIGS:
        family = FAMILIES[name]
        graph = build(family.read(family.fields(CONFIGS[name] | {"model_type": name})).within(LENGTH), name, LENGTH)
    else:
        graph = getattr(templates, name.removeprefix("template "))(layers=2, dim=96, heads=4, vocab=333, context=LENGTH)
    return rewritten(analyse(graph.definition()), SERVING)


def digest(network, target="native", threads=1, rows=LENGTH):
    chunks = [rows] * (LENGTH // rows) + [LENGTH % rows] * bool(LENGTH % rows)
    return digest_of(network, "int8", Backend(target=find_target(target), threads=threads), tuple(chunks))


def pytest_generate_tests(metafunc):
    from tests.kernels.running import RUNNABLE

    for name, values in {"name": DIGESTS, "target": RUNNABLE, "precision": KNOWN_ANSWERS}.items():
        if name in metafunc.fixturenames:
            metafunc.parametrize(name, values)


def test_every_family_and_template_has_a_digest():
    assert list(DIGESTS) == [*FAMILIES, *(f"template {name}" for name in TEMPLATES)]
    assert len(set(DIGESTS.values())) == len(DIGESTS)


def test_a_family_has_its_digest_with_all_code_threads_and_batches(name, target):
    network = network_of(name)
    for threads, rows in ((1, 1), (2, 128), (3, 7), (4, 33)):
        assert digest(network, target, threads, rows) == DIGESTS[name], (threads, rows)


def test_every_number_of_rows_gives_the_digest():
    network = network_of("template llama")
    assert {digest(network, rows=rows) for rows in range(1, 129)} == {DIGESTS["template llama"]}


def test_the_known_answers_hold_with_all_code(precision, target):
    assert known_answer(precision, Backend(target=find_target(target), threads=2)) == KNOWN_ANSWERS[precision]


if __name__ == "__main__":
    backend = Backend(target=find_target(), threads=2)
    found = {name: digest(network_of(name), threads=2, rows=33) for name in DIGESTS}
    found |= {precision: known_answer(precision, backend) for precision in KNOWN_ANSWERS}
    found["adapters"] = adapters.known_answer(backend.target)
    equal = found == DIGESTS | KNOWN_ANSWERS | {"adapters": adapters.KNOWN_ANSWER}
    sys.stdout.write(f"{platform.machine()} {backend.target.cpu}: {'equal' if equal else 'DIFFERENT'}\n{found}\n")
    sys.exit(not equal)
