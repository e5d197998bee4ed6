"""``dcnr bench serve --only adapters``: what a second LoRA adapter costs on a PNode that serves a first one, unmerged and merged."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Final

import numpy as np
import psutil

from dcnr.base.limits import LIMITS
from dcnr.cli.show.output import warn
from dcnr.client.inference import Answers
from dcnr.client.ports import Pretrained
from dcnr.client.wiring import connect_async
from dcnr.compute.formats.adapters import AdapterFolder, read_adapter, write_adapter
from dcnr.compute.formats.model_card import Provenance
from dcnr.compute.kernels.binding import NDArray
from dcnr.devtools.bench.harness import Figure, Testbed, figure, paired_ratio, progress
from dcnr.ids import VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.lora import INT8, LoRA
from dcnr.model.model import Model
from dcnr.model.recipe.release_metadata import ADAPTER, MERGED, UNMERGED
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.runtime.local.supervisor import Child, LocalNetwork, PNodeSetup

_FIRST: Final = "first"
_FORMS: Final = {_FIRST: UNMERGED, UNMERGED: UNMERGED, MERGED: MERGED}
"""The releases in the order in which they are loaded, each with the form of its adapter."""
_PROMPT_TOKENS, _TOKENS = 64, 32
_MEMORY_FACTOR: Final = 4
"""The PNode's memory in replicas. The first one takes half of the rest for its KV cache."""


def measure(model: Pretrained, rounds: int, threads: int) -> Iterator[Figure]:
    written = analyse(model.definition)
    needs = memory(rewritten(written, SERVING), INT8, LIMITS)
    with Testbed() as bed:
        local = bed.network(
            1,
            memory_bytes=_MEMORY_FACTOR * (needs.fixed + needs.least),
            pnode_setup=PNodeSetup(arguments=["--serving-threads", str(threads)]),
        )
        net = bed.client(local)
        warn("importing the model")
        net.add_release(model, "base")
        for seed, (name, form) in enumerate(_FORMS.items()):
            net.add_release(_random_adapter(bed.folder / name, written, form, seed), name, base="base")
        yield from asyncio.run(_compare(local, rounds))


async def _compare(local: LocalNetwork, rounds: int) -> list[Figure]:
    (pnode,), models = local.pnodes, {}
    ready_s, memory_bytes, disk_bytes = {}, {}, {}
    speeds: dict[str, list[float]] = {UNMERGED: [], MERGED: []}
    async with connect_async(local.address) as net, AsyncExitStack() as stack:
        for name in _FORMS:
            warn(f"loading the {name} adapter")
            answers = models[name] = await stack.enter_async_context(net.answers(name))
            memory_before, disk_before, started = _memory_bytes(pnode), _disk_bytes(pnode), time.perf_counter()
            stack.enter_context(answers.replicas.used())
            ready_s[name] = (await _arrivals(answers, 1, 1))[0] - started
            await _arrivals(answers, _PROMPT_TOKENS, _TOKENS)
            memory_bytes[name] = _memory_bytes(pnode) - memory_before
            disk_bytes[name] = _disk_bytes(pnode) - disk_before
        for _ in progress(rounds):
            for name, samples in speeds.items():
                first, *later = await _arrivals(models[name], _PROMPT_TOKENS, _TOKENS)
                samples.append(len(later) / (later[-1] - first))
    ready, speed = ready_s[UNMERGED] / ready_s[MERGED], paired_ratio(*speeds.values())
    figures = [figure("adapter_ready", ready, "ratio", "seconds to the first token if merged", ready_s, at_most=0.1)]
    for name, sizes in (("adapter_memory", memory_bytes), ("adapter_disk", disk_bytes)):
        share = sizes[UNMERGED] / (sizes[_FIRST] - sizes[UNMERGED])
        figures.append(figure(name, share, "ratio", "bytes of the base on the PNode", sizes, below=0.05))
    return [*figures, figure("adapter_decode", speed, "ratio", "tokens per second if merged", speeds, at_least=0.93)]


async def _arrivals(answers: Answers, prompt_tokens: int, tokens: int) -> list[float]:
    """Requests a completion without drafts, and returns the time at which each token has arrived."""
    chunks = answers.stream(range(prompt_tokens), max_tokens=tokens, seed=0, drafts=False, patient=True)
    return [time.perf_counter() async for chunk in chunks for _ in chunk.tokens]


def _random_adapter(folder: Path, written: Model, form: str, seed: int) -> AdapterFolder:
    """Exports an adapter with the default settings and random weights."""
    adapted, draw = rewritten(written, [LoRA()]), np.random.default_rng(seed)

    def weights(vnode: VNodeId) -> dict[str, NDArray]:
        specs = adapted.vnodes[vnode].parameters
        return {spec.name: 0.01 * draw.standard_normal(spec.shape, np.float32) for spec in specs}

    write_adapter(folder, written.definition, weights, Provenance(lora=LoRA(), origin={ADAPTER: form}))
    return read_adapter(folder)


def _memory_bytes(pnode: Child) -> int:
    """The resident memory of a PNode and its serving processes, with their mapped weights."""
    process = psutil.Process(pnode.pid)
    return sum(member.memory_info().rss for member in (process, *process.children(recursive=True)))


def _disk_bytes(pnode: Child) -> int:
    return sum(path.stat().st_size for path in pnode.home.glob("serving/*"))
