"""The quality figures of ``dcnr bench serve``: how far DCNR's precisions and llama.cpp are from float32, on Python's own manual.

A GGUF file is compared with float32 on its dequantized weights.
llama.cpp's server gives only the most probable tokens, so for all engines the KL divergence is over their :data:`TOP` tokens and one class
for the rest.
"""

from __future__ import annotations

import importlib.util
from collections.abc import Iterator, Sequence
from pydoc_data.topics import topics
from typing import Any, Final

import numpy as np

from dcnr.cli.show.output import warn
from dcnr.compute.datasets.text import load_tokenizer
from dcnr.compute.inference.decoder import Decoder
from dcnr.devtools.bench import serve_llama_cpp
from dcnr.devtools.bench.harness import Figure, figure
from dcnr.devtools.bench.serve_models import BenchModel
from dcnr.pnode.process.serving import chosen_backend

TEXTS, LENGTH, TOP = 6, 512, 100
PERPLEXITY_GOAL: Final = 0.005
GGUF_KL_GOAL: Final = 0.001
Scores = tuple[Any, Any, Any]
"""For each position of a text: the logprob of its token, and the ids and logprobs of the most probable tokens."""


def manual(model: BenchModel) -> list[list[int]]:
    """Evenly spaced passages of the language reference that comes with Python, as tokens."""
    text = "".join(topics.values())
    if model.file is not None:  # llama.cpp does not score a token that is only a part of a character.
        text = text.encode("ascii", "ignore").decode()
    tokens = load_tokenizer(model.pretrained.tokenizer).encode(text)
    return [tokens[first : first + LENGTH + 1] for first in range(0, len(tokens), len(tokens) // TEXTS)][:TEXTS]


def measure(name: str, model: BenchModel, texts: Sequence[list[int]], threads: int) -> Iterator[Figure]:
    """Yields each engine's KL divergence from float32, and the relative change of its perplexity."""
    precisions = ("float32", "gguf") if model.file else ("float32", "fp16", "int8")
    decoders = {
        one: Decoder(*model.served(one), precision=one, backend=chosen_backend(one, threads), slots=1)
        for one in precisions
    }
    baseline = None
    if all(map(importlib.util.find_spec, serve_llama_cpp.PACKAGES)):
        baseline = serve_llama_cpp.LlamaCppEngine(model, 2 * len(texts[0]), 1, threads)
    divergences: dict[str, list[float]] = {}
    losses: dict[str, list[float]] = {}
    for number, text in enumerate(texts, 1):
        warn(f"quality of {name}, text {number} of {len(texts)}")
        logprobs = {precision: _logprobs(decoder, text) for precision, decoder in decoders.items()}
        scores = {precision: _scores(found, text) for precision, found in logprobs.items()}
        if baseline is not None:
            own, ids, top = zip(*(baseline.score(text[:end], TOP) for end in range(2, len(text) + 1)), strict=True)
            scores["llama.cpp"] = np.array(own), np.array(ids), np.array(top)
        for engine, (own, ids, top) in scores.items():
            divergences.setdefault(engine, []).append(_divergence(np.take_along_axis(logprobs["float32"], ids, 1), top))
            losses.setdefault(engine, []).append(-float(np.mean(own)))
    against = f"float32, on {len(texts)} texts of {len(texts[0]) - 1} tokens"
    for engine in [engine for engine in losses if engine != "float32"]:
        goals = [float(np.mean(divergences["llama.cpp"]))] if engine == precisions[-1] and baseline else []
        goal = min([*goals, GGUF_KL_GOAL] if engine == "gguf" else goals, default=None)
        kl = 1000 * float(np.mean(divergences[engine]))
        line = figure(f"{name}_{engine}_kl", kl, "millinats", against, divergences[engine])
        yield line | ({} if goal is None else {"goal": round(1000 * goal, 4), "holds": line["value"] <= 1000 * goal})
        change = float(np.expm1(np.mean(losses[engine]) - np.mean(losses["float32"])))
        samples = {one: losses[one] for one in (engine, "float32")}
        verdict: dict[str, Any] = {"goal": 1 + PERPLEXITY_GOAL, "holds": abs(change) <= PERPLEXITY_GOAL}
        line = figure(f"{name}_{engine}_perplexity", 1 + change, "ratio", against, samples)
        yield line | verdict if engine == "int8" else line


def _logprobs(decoder: Decoder, text: list[int]) -> Any:
    logits = decoder.step([(0, position, token) for position, token in enumerate(text[:-1])])[0].astype(np.float64)
    logits -= logits.max(1, keepdims=True)
    return logits - np.log(np.exp(logits).sum(1, keepdims=True))


def _scores(logprobs: Any, text: list[int]) -> Scores:
    ids = np.argpartition(logprobs, -TOP, axis=1)[:, -TOP:]
    return logprobs[np.arange(len(logprobs)), text[1:]], ids, np.take_along_axis(logprobs, ids, 1)


def _divergence(exact: Any, found: Any) -> float:
    p, q = (np.column_stack([top, np.maximum(1 - top.sum(1), 1e-6)]) for top in (np.exp(exact), np.exp(found)))
    return float((p * np.log(p / q) - p + q).sum(1).mean())
