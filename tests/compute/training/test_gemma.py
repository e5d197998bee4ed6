"""A whole Gemma 3 of existing node types, against the same by its formulas in float64. Of the families that people know, it needs most."""

from __future__ import annotations

import math

import torch
from torch import Tensor
from torch.nn import functional

from dcnr.compute.training.module import to_torch
from dcnr.model.builder import Graph
from dcnr.model.graph import Definition

CONTEXT, DIM, HEADS, KV_HEADS, SIZE, VOCAB, HIDDEN = 12, 24, 4, 2, 8, 31, 40
LAYERS = ((1e4, 4, 1.0), (1e6, CONTEXT, 8.0))
"""Theta, window and rope_scaling: a local and a global layer."""
SCALE = 168**-0.5


def _definition() -> Definition:
    graph = Graph("gemma", "float32", "")
    tokens = graph.input("tokens", [CONTEXT], "int64", column="tokens")
    x = graph.embedder(tokens, vocab_size=VOCAB, dim=DIM, position_encoding="none", alias="embedding", id="embedder")
    x = graph.scale(x, factor=DIM**0.5)
    for i, (theta, window, scaling) in enumerate(LAYERS):
        mixed = graph.attention(
            graph.rmsnorm(x, eps=1e-6, id=f"before{i}"),
            num_heads=HEADS,
            num_kv_heads=KV_HEADS,
            head_dim=SIZE,
            out_bias=False,
            qk_norm="rms",
            window=window,
            rope_theta=theta,
            rope_scaling=scaling,
            scale=SCALE,
            id=f"attention{i}",
        )
        x = x + graph.rmsnorm(mixed, eps=1e-6, id=f"after{i}")
        inner = graph.rmsnorm(x, eps=1e-6, id=f"before_mlp{i}")
        gate = graph.gelu(graph.linear(inner, out_dim=HIDDEN, bias=False, id=f"gate{i}"), approximate="tanh")
        wide = graph.multiply(gate, graph.linear(inner, out_dim=HIDDEN, bias=False, id=f"up{i}"))
        x = x + graph.rmsnorm(graph.linear(wide, out_dim=DIM, bias=False, id=f"down{i}"), eps=1e-6, id=f"after_mlp{i}")
    logits = graph.linear(graph.rmsnorm(x, eps=1e-6, id="final"), tie="embedding", bias=False, id="head")
    graph.output("logits", logits)
    graph.cost("ce_logits", logits, target="targets", id="loss")
    return graph.definition()


def _by_formula(w: dict[str, Tensor], tokens: Tensor) -> Tensor:
    def norm(x: Tensor, name: str) -> Tensor:
        return x / (x.square().mean(-1, keepdim=True) + 1e-6).sqrt() * w[f"{name}.weight"]

    x = w["embedder.weight"][tokens] * math.sqrt(DIM)
    places = torch.arange(CONTEXT, dtype=torch.float64)
    distance = places.unsqueeze(1) - places
    for i, (theta, window, scaling) in enumerate(LAYERS):
        inner, name = norm(x, f"before{i}"), f"attention{i}"
        q, k, v = (
            (inner @ w[f"{name}.{part}.weight"].T).view(len(tokens), CONTEXT, -1, SIZE).transpose(1, 2)
            for part in "qkv"
        )
        speeds = theta ** -(torch.arange(0, SIZE, 2, dtype=torch.float64) / SIZE) / scaling
        angle = torch.outer(places, speeds).repeat(1, 2)
        q, k = (
            part * angle.cos() + torch.cat([-part[..., SIZE // 2 :], part[..., : SIZE // 2]], -1) * angle.sin()
            for part in (norm(q, f"{name}.q_norm"), norm(k, f"{name}.k_norm"))
        )
        k, v = (part.repeat_interleave(HEADS // KV_HEADS, 1) for part in (k, v))
        scores = (q @ k.mT * SCALE).masked_fill((distance < 0) | (distance >= window), -math.inf)
        mixed = (scores.softmax(-1) @ v).transpose(1, 2).flatten(2) @ w[f"{name}.o.weight"].T
        x = x + norm(mixed, f"after{i}")
        inner = norm(x, f"before_mlp{i}")
        wide = functional.gelu(inner @ w[f"gate{i}.weight"].T, approximate="tanh") * (inner @ w[f"up{i}.weight"].T)
        x = x + norm(wide @ w[f"down{i}.weight"].T, f"after_mlp{i}")
    return norm(x, "final") @ w["embedder.weight"].T


def test_gemma_3() -> None:
    module, generator = to_torch(_definition()).eval(), torch.Generator().manual_seed(0)
    weights = {name: torch.randn(t.shape, generator=generator) / 3 for name, t in module.state_dict().items()}
    module.load_state_dict(weights)
    tokens = torch.randint(0, VOCAB, (2, CONTEXT), generator=generator)
    expected = _by_formula({name: t.double() for name, t in weights.items()}, tokens)
    torch.testing.assert_close(module(tokens=tokens).double(), expected, rtol=0, atol=1e-5)
