"""Tests the kernels against known answers at start, and derives the serving class: equal classes give equal tokens."""

from __future__ import annotations

import hashlib
import math
from typing import Any, Final

import numpy as np

from dcnr.errors import DCNRError
from dcnr.inference.compiler import Backend
from dcnr.inference.decoder import Decoder
from dcnr.inference.sampler import TokenQuery, process_logits
from dcnr.kernels.binding import NDArray
from dcnr.kernels.target import INSTALL, NATIVE, find_target
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.network import Network
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.protocol.inference import Sampling

_CONTEXT, _VOCABULARY = 81, 300
_CHUNKS: Final = (1, 2, 3, 4, 71)
_SAMPLINGS: Final = (
    Sampling(seed=1),
    Sampling(seed=2, temperature=0.7, top_p=0.9, repetition_penalty=1.1),
    Sampling(seed=3, temperature=1.5, top_k=40, min_p=0.01, presence_penalty=0.3, frequency_penalty=0.1),
)


def find_backend(precision: str, threads: int, target: str = NATIVE) -> Backend:
    """Returns the kernels for ``target`` if they compute the known answer on this machine, or else the fallback with the reason."""
    try:
        found = find_target(target)
        digest = known_answer(precision, Backend(target=found))
    except (DCNRError, RuntimeError) as error:
        return Backend(target=None, threads=threads, fallback=str(error))
    except (AttributeError, TypeError) as error:
        return Backend(
            target=None, threads=threads, fallback=f"this version of llvmlite does not fit ({error}): {INSTALL}"
        )
    if digest != WEIGHT_FORMATS[precision].known_answer:
        reason = f"their known-answer test gave {digest} on this CPU ({found.cpu}), expected {WEIGHT_FORMATS[precision].known_answer}"
        return Backend(target=None, threads=threads, fallback=reason)
    return Backend(target=found, threads=threads)


def serving_class(precision: str, backend: Backend, numeric_class: str = "") -> str:
    """The serving class of a process. ``numeric_class``: that of its torch, if a VNode runs there, whose bits depend on the CPU."""
    if not numeric_class:
        return WEIGHT_FORMATS[precision].known_answer
    facts = f"{WEIGHT_FORMATS[precision].known_answer} {backend.target is None} {numeric_class}"
    return hashlib.sha256(facts.encode()).hexdigest()[:12]


def known_answer(precision: str, backend: Backend) -> str:
    """Runs every kernel and the sampler on a small fixed model, and returns the digest of its logits, tokens and logprobs."""
    return digest_of(analyse(_test_model().definition()), precision, backend, _CHUNKS)


def digest_of(network: Network, precision: str, backend: Backend, chunks: tuple[int, ...]) -> str:
    """Hashes a model's logits, sampled tokens and logprobs for fixed weights and tokens, which are computed in the given chunks."""
    specs = [(f"{vnode}.{spec.name}", spec.shape) for vnode, info in network.vnodes.items() for spec in info.parameters]
    weights = {key: _fixed(shape, seed) for seed, (key, shape) in enumerate(specs)}
    decoder = Decoder(network, weights, precision=precision, backend=backend, slots=1)
    text = [position * 7 % 61 for position in range(sum(chunks))]
    rows = iter((0, position, token) for position, token in enumerate(text))
    logits = np.concatenate([decoder.step([next(rows) for _ in range(count)])[0] for count in chunks])
    queries = [
        TokenQuery(position=at, known=-1, logprobs=2, sampling=sampling, prompt=text[:9], answer=text[5:20])
        for at, sampling in enumerate(_SAMPLINGS * 3)
    ]
    sampled = process_logits(logits[-len(queries) :], queries, logits.shape[1], backend)
    scores = [(token, *score.top_tokens, score.logprob, *score.top_logprobs) for token, score in sampled if score]
    return hashlib.sha256(logits.tobytes() + np.array(scores).tobytes()).hexdigest()[:12]


def _fixed(shape: tuple[int, ...], seed: int) -> NDArray:
    """Pseudo-random weights that are the same on all machines, and whose sums need rounding."""
    numbers = np.arange(math.prod(shape), dtype=np.int64) + 1009 * seed
    uniform = (numbers * numbers * 40503 + numbers * 2654435761) % 16777213 / 2**24 - 0.5
    return (uniform * 4 / math.sqrt(shape[-1]) if len(shape) > 1 else uniform + 1).astype(np.float32).reshape(shape)


def _test_model() -> Graph:
    """A model with every kernel, and with sizes that leave partial groups, panels, tiles and pages."""
    graph = Graph("known answer")
    x = graph.embedder(graph.input("tokens", [_CONTEXT], "int64"), vocab_size=_VOCABULARY, dim=70)
    layers: tuple[dict[str, Any], ...] = (
        {"num_heads": 7, "num_kv_heads": 1, "head_dim": 10, "qk_norm": "rms", "rope_scaling": 2.0},
        {
            "num_heads": 2,
            "num_kv_heads": 1,
            "head_dim": 64,
            "window": 9,
            "rope_scaling": 4.0,
            "rope_type": "yarn",
            "rope_original_len": 32,
        },
        {"num_heads": 2, "position_encoding": "none", "qkv_bias": True},
    )
    for settings in layers:
        x = x + graph.attention(graph.rmsnorm(x), dim=70, **settings)
    hidden = graph.swiglu(graph.linear(graph.layernorm(x), out_dim=140))
    activations = [getattr(graph, name)(hidden) for name in ("relu", "silu", "tanh", "sigmoid", "gelu", "softmax")]
    x = graph.add(x, graph.multiply(*activations[:2]), *activations[2:], graph.gelu(hidden, approximate="tanh"))
    graph.output("logits", graph.linear(graph.scale(x, factor=0.1), out_dim=_VOCABULARY))
    return graph
