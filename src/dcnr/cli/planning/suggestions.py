"""Predicts where and how fast PNodes would serve and fine-tune a model. The results have the keys of ``dcnr model suggest --json``."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any, Final

from dcnr.base.limits import LIMITS
from dcnr.cli.planning.forecast import placement_problem
from dcnr.cli.planning.inputs import ASSUMED_TOKENS, PlannedData, PlannedModel, planned_recipe
from dcnr.cli.planning.session import session_forecast
from dcnr.cli.planning.training import plan_training
from dcnr.client.train_options import TrainOptions
from dcnr.errors import NoCapacity
from dcnr.ids import VNodeId
from dcnr.model.inference_memory import memory
from dcnr.model.kv_cache_support import precision_for, serving_bytes
from dcnr.model.lora import INT8, LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.tensor_types import TENSOR_TYPES
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.orchestrator.inference.splitting import ModelLayout, fewest_stages, layout_of
from dcnr.orchestrator.placement.problem import Candidate
from dcnr.orchestrator.placement.search import updating_bytes
from dcnr.protocol.session.gpu_speed import expected_speedup

DATA: Final = DataSize(train=300, validation=0, mean_tokens=ASSUMED_TOKENS, chat=False)
_THREAD_BYTES_PER_S: Final = 13e9
"""Memory bandwidth of one decoding thread (measured: SmolLM2-135M in int8 decodes 181 tokens/s with two). PNodes announce none."""
_MACHINE_BYTES_PER_S: Final = 40e9
"""Memory bandwidth assumed for a whole machine: four fifths of the peak of two channels of DDR4-3200."""
_BYTES_PER_FLOP: Final = 0.15
"""Bytes of weights that a PNode can decode per announced FLOP. This bounds the speed of slow cores."""


def serving_forecast(written: Model, candidates: Sequence[Candidate]) -> dict[str, Any]:
    """Predicts the least memory of a replica, its PNodes, and the decode speed of one sequence that is as long as an example."""
    model, precision = rewritten(written, SERVING), precision_for(written)
    need, layout = memory(model, precision, LIMITS), layout_of(model, precision)
    feature = WEIGHT_FORMATS[precision].feature
    able = [pnode for pnode in candidates if not feature or pnode.features is None or feature in pnode.features]
    hosts, ends = _replica(layout, need.fixed + need.least, able)
    token_s = 0.0
    for host, first, end in zip(hosts, (0, *ends), ends, strict=False):
        read_bytes = token_bytes(model, precision, layout.vnodes[first:end], ASSUMED_TOKENS)
        token_s += read_bytes / _decoded_bytes_per_s(host)
    placement, speedup = None, _speedup(hosts[0], need.fixed + need.least) if len(hosts) == 1 else 1.0
    if hosts:
        placement = "whole" if len(hosts) == 1 else "split"
    return {
        "memory_bytes": need.fixed + need.least,
        "placement": placement,
        "pnodes": [host.peer for host in hosts],
        "tokens_per_s": speedup / token_s if hosts else None,
        "gpu": speedup > 1,
    }


def token_bytes(model: Model, precision: str, vnodes: Iterable[VNodeId], context: int) -> int:
    """Returns the bytes that decoding a token reads in ``vnodes``: active weights without embeddings, and a KV cache of ``context``."""
    shares, total = model.active_shares, 0.0
    for vnode in vnodes:
        if model.vnodes[vnode].node.type != "embedder":
            weights, position = serving_bytes(model, precision, (vnode,))
            total += shares[vnode] * weights + context * position
    return round(total)


def _decoded_bytes_per_s(pnode: Candidate) -> float:
    return min(pnode.threads * _THREAD_BYTES_PER_S, _MACHINE_BYTES_PER_S, 1e9 * pnode.int8_gflops * _BYTES_PER_FLOP)


def _speedup(pnode: Candidate, need_bytes: int) -> float:
    return expected_speedup(pnode.serving_gpu if pnode.trusted else None, pnode.int8_gflops, need_bytes)


def _replica(layout: ModelLayout, need_bytes: int, pnodes: Sequence[Candidate]) -> tuple[list[Candidate], list[int]]:
    """Returns the hosts of a replica and the ends of their stages. Like an orchestrator, it prefers one trusted PNode to several, and
    those to an untrusted one."""
    whole = [one for one in pnodes if one.memory_bytes >= need_bytes]
    if not any(one.trusted for one in whole):
        largest = sorted((pnode for pnode in pnodes if pnode.trusted), key=lambda pnode: -pnode.memory_bytes)
        if ends := fewest_stages(layout, [pnode.memory_bytes for pnode in largest], LIMITS):
            return largest[: len(ends)], ends
    if not whole:
        return [], []
    best = max(whole, key=lambda pnode: (pnode.trusted, _decoded_bytes_per_s(pnode) * _speedup(pnode, need_bytes)))
    return [best], [len(layout.vnodes)]


def fine_tuning_forecast(written: Model, candidates: Sequence[Candidate], size: DataSize = DATA) -> dict[str, Any]:
    """Predicts the session of ``dcnr train --lora`` on data of ``size``: the memory of one PNode that does it all, its PNodes, and its time."""
    model = PlannedModel(written=written, weights_bytes=stored_bytes(written))
    data, options = PlannedData(size=size), TrainOptions("", "", lora=LoRA(base_precision=INT8))
    recipe = planned_recipe(options, data)
    run = rewritten(written, (*TRAINING, *recipe.rewrites))
    need = updating_bytes(placement_problem(written, run, recipe, ()), tuple(run.vnodes))
    forecast = {"memory_bytes": need, "epochs": recipe.steps * recipe.batch_size // size.train}
    try:
        session = session_forecast(plan_training(model, data, options, candidates))
    except NoCapacity:
        return forecast | {"placement": None, "pnodes": [], "hours": None}
    working = [one for one in session["pnodes"] if one["microbatches"]]
    if session["data_parallel"]:
        alone = any(one["free_bytes"] >= need and one["trusted"] for one in session["pnodes"])
        placement = "whole" if alone else "group"
    elif len(working) > 1:
        placement = "split"
    else:  # A pipeline of one stage needs less memory than an updater.
        placement, forecast["memory_bytes"] = "whole", working[0]["memory_bytes"]
    return forecast | {
        "placement": placement,
        "pnodes": [one["pnode"] for one in working],
        "hours": session["total_s"] / 3600,
    }


def stored_bytes(written: Model) -> int:
    """Returns the size of a GGUF model's weights in its file, and in the store."""
    specs = (spec for info in written.vnodes.values() for spec in info.parameters)
    return sum(TENSOR_TYPES[spec.tensor_type or "F32"].row_bytes(spec.elements) for spec in specs)
