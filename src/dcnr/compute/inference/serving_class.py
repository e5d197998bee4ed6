"""Tests the kernels against known answers at start, and derives the serving class: equal classes give equal tokens."""

from __future__ import annotations

import math
from typing import Final

import numpy as np

from dcnr.base.installation import extra_command
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder, served_vnodes
from dcnr.compute.inference.layers import kernel_family
from dcnr.compute.inference.sampler import TokenQuery, process_logits
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.gguf_self_test import why_wrong
from dcnr.compute.kernels.target import NATIVE, find_target
from dcnr.errors import DCNRError
from dcnr.ids import sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.declarations import BASE_KERNELS
from dcnr.model.kv_cache_support import further_families
from dcnr.model.model import Model
from dcnr.model.requests import Sampling
from dcnr.model.weight_formats import WEIGHT_FORMATS

_EXACT: Final = "float32"
"""The weight format in which further kernel families are tested, so that a new format needs no new digest for each of them."""
_CONTEXT, _VOCABULARY, _DIM = 81, 300, 70
_CHUNKS: Final = (1, 2, 3, 4, 71)
_SAMPLINGS: Final = (
    Sampling(seed=1),
    Sampling(seed=2, temperature=0.7, top_p=0.9, repetition_penalty=1.1),
    Sampling(seed=3, temperature=1.5, top_k=40, min_p=0.01, presence_penalty=0.3, frequency_penalty=0.1),
)


def find_backend(precision: str, threads: int, target: str = NATIVE) -> Backend:
    """Returns the kernels for ``target`` if the base family computes its known answer on this machine, or else the fallback with the reason."""
    try:
        return _tested(Backend(target=find_target(target), threads=threads), BASE_KERNELS, precision)
    except (DCNRError, RuntimeError) as error:
        return Backend(target=None, threads=threads, fallback=str(error))
    except (AttributeError, TypeError) as error:
        reason = f"this version of llvmlite does not fit ({error}): {extra_command('light')}"
        return Backend(target=None, threads=threads, fallback=reason)


def backend_for(model: Model, backend: Backend) -> Backend:
    """Returns ``backend`` if a model's further kernel families and tensor types compute their known answers too, or else the fallback."""
    if backend.target is not None and (reason := why_wrong(model.tensor_types, backend.target, training=False)):
        return Backend(target=None, threads=backend.threads, fallback=reason)
    for name in further_families(served_vnodes(model, None)):
        backend = _tested(backend, name, _EXACT)
    return backend


def serving_class(model: Model, precision: str, backend: Backend, numeric_class: str = "") -> str:
    """The serving class of a process that computes a model or a stage of it: it names only the kernel families that the model uses.

    ``numeric_class``: that of the process's torch, if a VNode runs there, whose bits depend on the CPU.
    """
    facts = [_expected(name, precision) for name in (BASE_KERNELS, *further_families(served_vnodes(model, None)))]
    if numeric_class:
        facts += str(backend.target is None), numeric_class
    return facts[0] if len(facts) == 1 else sha256_of(" ".join(facts).encode())[:12]


def _expected(family: str, precision: str) -> str:
    return WEIGHT_FORMATS[precision].known_answer if family == BASE_KERNELS else kernel_family(family).known_answer


def _tested(backend: Backend, family: str, precision: str) -> Backend:
    if backend.target is None:
        return backend
    digest, expected = known_answer(precision, Backend(target=backend.target), family), _expected(family, precision)
    if digest == expected:
        return backend
    tested = f"of the family {family} in {precision}"
    reason = f"their known-answer test {tested} gave {digest} on this CPU ({backend.target.cpu}), expected {expected}"
    return Backend(target=None, threads=backend.threads, fallback=reason)


def known_answer(precision: str, backend: Backend, family: str = BASE_KERNELS) -> str:
    """Runs a kernel family and the sampler on a small fixed model, and returns the digest of its logits, tokens and logprobs."""
    graph = Graph("known answer")
    x = graph.embedder(graph.input("tokens", [_CONTEXT], "int64"), vocab_size=_VOCABULARY, dim=_DIM)
    tested = kernel_family(family)
    graph.output("logits", graph.linear(tested.test_layers(graph, x), out_dim=_VOCABULARY, id=None, **tested.test_head))
    return digest_of(analyse(graph.definition()), precision, backend, _CHUNKS)


def digest_of(model: Model, precision: str, backend: Backend, chunks: tuple[int, ...]) -> str:
    """Hashes a model's logits, sampled tokens and logprobs for fixed weights and tokens, which are computed in the given chunks."""
    return decoder_digest(Decoder(model, fixed_weights(model), precision=precision, backend=backend, slots=1), chunks)


def fixed_weights(model: Model) -> dict[str, NDArray]:
    """The weights with which :func:`digest_of` computes a model."""
    specs = [(f"{vnode}.{spec.name}", spec.shape) for vnode, info in model.vnodes.items() for spec in info.parameters]
    return {key: _fixed(shape, seed) for seed, (key, shape) in enumerate(specs)}


def decoder_digest(decoder: Decoder, chunks: tuple[int, ...]) -> str:
    """Like :func:`digest_of`, for a decoder whose first slot is empty."""
    text = [position * 7 % 61 for position in range(sum(chunks))]
    rows = iter((0, position, token) for position, token in enumerate(text))
    logits = np.concatenate([decoder.step([next(rows) for _ in range(count)])[0] for count in chunks])
    queries = [
        TokenQuery(position=at, known=-1, logprobs=2, sampling=sampling, prompt=text[:9], answer=text[5:20])
        for at, sampling in enumerate(_SAMPLINGS * 3)
    ]
    sampled = process_logits(logits[-len(queries) :], queries, logits.shape[1], decoder.backend)
    scores = [(token, *score.top_tokens, score.logprob, *score.top_logprobs) for token, score in sampled if score]
    return sha256_of(logits.tobytes() + np.array(scores).tobytes())[:12]


def _fixed(shape: tuple[int, ...], seed: int) -> NDArray:
    """Pseudo-random weights that are the same on all machines, and whose sums need rounding."""
    numbers = np.arange(math.prod(shape), dtype=np.int64) + 1009 * seed
    uniform = (numbers * numbers * 40503 + numbers * 2654435761) % 16777213 / 2**24 - 0.5
    return (uniform * 4 / math.sqrt(shape[-1]) if len(shape) > 1 else uniform + 1).astype(np.float32).reshape(shape)
