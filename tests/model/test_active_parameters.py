"""Memory counts all parameters of a mixture of experts, and speed those that a token reads."""

from dataclasses import replace

import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.cli.planning.suggestions import serving_forecast
from dcnr.compute.inference import model_runner
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.orchestrator.inference.splitting import layout_of
from tests.cli.test_suggest import pnodes
from tests.orchestrator.test_replicas import Bench

DIM, VOCAB, EXPERT = 64, 100, 3 * 64 * 1024


def mixture(experts, tables=1, top_k=2):
    graph = dcnr.Graph("mixture")
    tokens = graph.input("tokens", shape=(8,), dtype="int64")
    x = graph.embedder(tokens, vocab_size=VOCAB, dim=DIM, position_encoding="none")
    for _ in range(tables - 1):
        x = graph.add(x, graph.embedder(tokens, vocab_size=VOCAB, dim=DIM, position_encoding="none"))
    x = graph.experts(x, graph.linear(x, out_dim=experts, bias=False), top_k=top_k, hidden_dim=1024)
    graph.output("logits", graph.linear(x, out_dim=VOCAB, bias=False))
    return graph


def test_chosen_experts_and_the_first_embedding_are_active():
    sparse, dense = (analyse(graph.definition()) for graph in (mixture(16, tables=3), mixture(2)))
    assert sparse.parameter_count == 16 * (EXPERT + DIM) + 4 * VOCAB * DIM
    assert sparse.active_parameter_count == 2 * EXPERT + 16 * DIM + 2 * VOCAB * DIM
    assert "3,172,352 (407,040 active)" in str(mixture(16, tables=3).summary())
    assert dense.shown_parameters() == f"{dense.parameter_count:,}"


def test_more_experts_cost_memory_but_no_time(monkeypatch):
    few, many = (analyse(mixture(count).definition()) for count in (2, 16))
    forecasts = [serving_forecast(model, pnodes(1 << 30)) for model in (few, many)]
    assert forecasts[1]["memory_bytes"] - forecasts[0]["memory_bytes"] > 14 * EXPERT
    assert forecasts[1]["tokens_per_s"] == pytest.approx(forecasts[0]["tokens_per_s"], rel=0.03)
    layouts = [layout_of(rewritten(model, SERVING), "int8") for model in (few, many)]
    assert layouts[1].active[-1] == pytest.approx(layouts[0].weights[-1], rel=0.03)
    monkeypatch.setattr(model_runner, "LIMITS", replace(LIMITS, parameters_per_serving_thread=EXPERT))
    assert model_runner.threads_for(many, 8) == model_runner.threads_for(few, 8) == 3


def test_latency_decides_between_pnodes_if_few_parameters_are_active():
    chosen = []
    for top_k in (2, 16):
        bench = Bench(network=analyse(mixture(16, top_k=top_k).definition()))
        bench.join("near", 10.0)
        bench.effects.nodes[bench.join("fast", 20.0)].latency_s = 0.1
        bench.follow()
        chosen += bench.serving()
    assert chosen == ["near", "fast"]
