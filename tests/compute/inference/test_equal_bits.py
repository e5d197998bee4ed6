"""Logits, sampled tokens and logprobs have the same bits on every CPU, for any batch and any number of threads.

The digests are stored. ``python -m tests.compute.inference.test_equal_bits`` checks them without pytest and torch, as under an emulator.
"""

import os
import platform
import subprocess
import sys
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

import numpy as np

from dcnr.compute.formats.decoder import build
from dcnr.compute.formats.families import FAMILIES, family_of
from dcnr.compute.inference import adapters
from dcnr.compute.inference.compiler import Backend, Weights
from dcnr.compute.inference.decoder import Decoder, served_vnodes
from dcnr.compute.inference.layers import kernel_family
from dcnr.compute.inference.serving_class import decoder_digest, fixed_weights, known_answer
from dcnr.compute.kernels.packing import load_matrices
from dcnr.compute.kernels.target import find_target
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.declarations import BASE_KERNELS, WITH_BACKWARD
from dcnr.model.graph import canonical_json
from dcnr.model.rewrite import SERVING, rewritten
from tests.compute.formats.tiny_models import TINY, spec_of

with suppress(ImportError):
    import pytest

    pytestmark = pytest.mark.portable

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
IN_CI = ("qwen3.5-moe", "gemma4-e2b")
"""The models of ``TINY`` that together use every further kernel family. The others are long trials."""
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
    "gemma3": "ebb43015f59b",
    "granite": "5d4fcd8aff74",
    "granite4.0": "8bff73365152",
    "smollm3": "ad4c03ab7e69",
    "ministral3": "7601b403eb03",
    "qwen3.5": "b759dc5f7c34",
    "qwen3-moe": "09113c7861e6",
    "qwen3.5-moe": "1e4f9ef9e7dc",
    "gemma4-e2b": "421910eb6215",
    "gemma4-12b": "7c158a08593c",
    "gemma4-26b": "dd7c8c6855d4",
    "template gpt": "9a6e73161552",
    "template llama": "0705abe95cec",
    "template published": "be6d9b1d2f8e",
}


def graph_of(name, length):
    """Returns the graph of a model of ``CONFIGS`` or ``TINY``."""
    spec = (
        spec_of(name)
        if name in TINY
        else FAMILIES[name].read(FAMILIES[name].fields(CONFIGS[name] | {"model_type": name}))
    )
    return build(spec.within(length), name, length)


def model_of(name):
    if name in CONFIGS or name in TINY:
        graph = graph_of(name, LENGTH)
    else:
        graph = getattr(templates, name.removeprefix("template "))(layers=2, dim=96, heads=4, vocab=333, context=LENGTH)
    return rewritten(analyse(graph.definition()), SERVING)


@lru_cache(maxsize=1)
def packed(name):
    """A model with its fixed weights and its int8 matrices, which NumPy packs for all targets."""
    network = model_of(name)
    weights = fixed_weights(network)
    return network, weights, load_matrices(Weights(network, weights).matrices(served_vnodes(network, None)), "int8")


def digest(name, target="native", threads=1, rows=LENGTH):
    chunks = [rows] * (LENGTH // rows) + [LENGTH % rows] * bool(LENGTH % rows)
    network, weights, matrices = packed(name)
    backend = Backend(target=find_target(target), threads=threads)
    decoder = Decoder(network, weights, precision="int8", backend=backend, slots=1, matrices=matrices)
    return decoder_digest(decoder, tuple(chunks))


def pytest_generate_tests(metafunc):
    from tests.aarch64 import CPUS
    from tests.compute.kernels.running import RUNNABLE

    def models(names):
        long = pytest.mark.trial(long=True)
        return [pytest.param(name, marks=long if name in TINY and name not in IN_CI else ()) for name in names]

    emulated = [pytest.param(list(DIGESTS), marks=(pytest.mark.trial(long=True), pytest.mark.timeout(1500)), id="all")]
    cases = {
        "name": models(DIGESTS),
        "newer": models(TINY),
        "emulated": emulated,
        "level": CPUS,
        "target": [pytest.param(name, marks=() if name == "native" else pytest.mark.trial) for name in RUNNABLE],
        "precision": KNOWN_ANSWERS,
        # A decorator could not mark its test, because this module also loads without pytest.
        "most_rows": [pytest.param(128, marks=pytest.mark.trial)],
        "family": sorted(WITH_BACKWARD - {BASE_KERNELS}),
    }
    for name, values in cases.items():
        if name in metafunc.fixturenames:
            metafunc.parametrize(name, values)


def test_every_family_and_template_has_a_digest():
    assert {*CONFIGS, *(family_of(config).model_type for config in TINY.values())} == FAMILIES.keys()
    assert list(DIGESTS) == [*CONFIGS, *TINY, *(f"template {name}" for name in TEMPLATES)]
    assert len(set(DIGESTS.values())) == len(DIGESTS)


def test_a_family_has_its_digest_with_all_code_threads_and_batches(name, target):
    for threads, rows in ((1, 1), (2, 128), (3, 7), (4, 33)):
        assert digest(name, target, threads, rows) == DIGESTS[name], (threads, rows)


def test_other_sequences_in_the_batch_change_no_bit(newer):
    network, random = model_of(newer), np.random.default_rng(0)
    specs = {f"{vnode}.{spec.name}": spec.shape for vnode, info in network.vnodes.items() for spec in info.parameters}
    weights = {key: random.normal(0, shape[-1] ** -0.5 if shape[1:] else 1, shape) for key, shape in specs.items()}
    decoder, tokens = Decoder(network, weights, slots=4), random.integers(0, 61, (3, 70)).tolist()
    (alone,) = decoder.step([(3, position, token) for position, token in enumerate(tokens[0])])
    together = []
    for step in range(10):  # Two sequences prefill in chunks of 7 and 3 tokens, while one decodes.
        chunks = ((slot, range(step * size, (step + 1) * size)) for slot, size in ((1, 3), (0, 7), (2, 1)))
        together.append(decoder.step([(slot, at, tokens[slot][at]) for slot, chunk in chunks for at in chunk])[0][3:10])
    assert np.concatenate(together).tobytes() == alone.tobytes()


ON_AARCH64 = """
import platform, sys
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.serving_class import digest_of
from dcnr.compute.kernels.target import find_target
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
networks = (analyse(from_canonical_json(line)) for line in sys.stdin.buffer.read().splitlines())
backend = Backend(target=find_target(), threads=2)
print(platform.machine(), *(digest_of(network, "int8", backend, (1, 2, 33, 114)) for network in networks))
"""
"""A program that needs only numpy and llvmlite."""


def test_aarch64_has_the_same_bits(emulated, level):
    from tests.aarch64 import aarch64_python

    printed = subprocess.check_output(
        [*aarch64_python(level), "-c", ON_AARCH64],
        input=b"\n".join(canonical_json(model_of(name).definition) for name in emulated),
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[3] / "src")},
    )
    assert printed.decode().split() == ["aarch64", *(DIGESTS[name] for name in emulated)]


def test_every_number_of_rows_gives_the_digest(most_rows):
    assert {digest("template llama", rows=rows) for rows in range(1, most_rows + 1)} == {DIGESTS["template llama"]}


def test_the_known_answers_hold_with_all_code(precision, target):
    assert known_answer(precision, Backend(target=find_target(target), threads=2)) == KNOWN_ANSWERS[precision]


def test_the_known_answers_of_further_kernel_families_hold_with_all_code(family, target):
    backend = Backend(target=find_target(target), threads=3)
    assert known_answer("float32", backend, family) == kernel_family(family).known_answer


if __name__ == "__main__":
    backend = Backend(target=find_target(), threads=2)
    found = {name: digest(name, threads=2, rows=33) for name in DIGESTS}
    found |= {precision: known_answer(precision, backend) for precision in KNOWN_ANSWERS}
    found["adapters"] = adapters.known_answer(backend.target)
    equal = found == DIGESTS | KNOWN_ANSWERS | {"adapters": adapters.KNOWN_ANSWER}
    sys.stdout.write(f"{platform.machine()} {backend.target.cpu}: {'equal' if equal else 'DIFFERENT'}\n{found}\n")
    sys.exit(not equal)
