"""Latency figures of ``dcnr bench serve``: time to first token, decode speed while the PNode trains, and the cost of pipeline stages."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack, aclosing
from statistics import median
from typing import Final

from dcnr.base.limits import LIMITS
from dcnr.cli.show.output import warn
from dcnr.client.inference import Answers
from dcnr.client.wiring import connect_async
from dcnr.devtools.bench.harness import Figure, figure, paired_ratio, progress
from dcnr.devtools.bench.serve_load import NAME, PROMPT, complete, connected, loaded, serving
from dcnr.errors import ComputeError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import Definition
from dcnr.model.inference_memory import memory
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.orchestrator.inference.splitting import layout_of
from dcnr.protocol.session.events import StepDone
from dcnr.runtime.local.supervisor import LocalNetwork

THREADS: Final = 2
"""Number of threads with which the PNode trains."""
PROMPTS: Final = (16, 256)
"""Prompt lengths for which the time to first token is measured."""
TOKENS: Final = 100
"""Length of a completion whose decode speed is measured."""
STAGES: Final = (1, 2, 3)
_BYTES: Final = range(32, 127)
"""Token ids that are in the vocabulary of every model of this benchmark."""


def trained() -> Graph:
    return templates.gpt(layers=4, dim=256, heads=4, vocab=300, context=128)


def divisible() -> Graph:
    """Build the model that is split into pipeline stages. It is small, so that its compute time does not hide that of the hops."""
    return templates.gpt(layers=6, dim=128, heads=2, vocab=300, context=128)


def _figure(name: str, value: float, unit: str, against: str, samples: Mapping[str, Sequence[float]]) -> Figure:
    raw = {key: [round(sample, 4) for sample in values] for key, values in samples.items()}
    return figure(name, value, unit, against, raw)


async def _token_s(answers: Answers, tokens: int) -> float:
    """Return the mean inter-token latency of one completion, in seconds."""
    arrived: list[float] = []
    async with aclosing(answers.stream(PROMPT, max_tokens=tokens, drafts=False)) as pieces:
        async for piece in pieces:
            arrived += [time.perf_counter()] * len(piece.tokens)
    return (arrived[-1] - arrived[0]) / (len(arrived) - 1)


# --- one PNode ---------------------------------------------------------------------------------------------


def times(
    served: Graph, training: Graph, rounds: int, tokens: int = TOKENS, threads: int = THREADS
) -> Iterator[Figure]:
    """Measure the time to first token of ``served``, and its decode speed while the same PNode trains another model."""
    warn("the time to the first token")
    with serving(served, 1, threads, gateway=True) as local:
        yield from _first_tokens(local, rounds)
        speeds = asyncio.run(_beside_training(local, training, rounds, tokens))
        value = paired_ratio(speeds["training"], speeds["idle"])
        against = f"tokens per second of one answer while its PNode does not train with {threads} threads"
        yield _figure("answer_beside_training", value, "ratio", against, speeds)


def _first_tokens(local: LocalNetwork, rounds: int) -> Iterator[Figure]:
    draw = random.Random(0)
    with connected(local) as connection:

        def seconds(prompt: Sequence[int]) -> float:
            begun = time.perf_counter()
            complete(connection, prompt=prompt, max_tokens=1)
            return time.perf_counter() - begun

        def first_token(name: str, about: str, values: list[float]) -> Figure:
            against = f"from the request to the gateway until its response, {about}"
            return _figure(f"first_token_{name}", median(values), "s", against, {"seconds": values})

        yield first_token("with_loading", "if no PNode has loaded the model", [seconds(PROMPT)])
        for length in PROMPTS:
            prompts = [draw.choices(_BYTES, k=length) for _ in range(rounds)]
            yield first_token(f"after_{length}", f"for a new prompt of {length} tokens", [*map(seconds, prompts)])
        about = f"for {len(PROMPT)} more tokens after an earlier prompt of {PROMPTS[-1]}"
        yield first_token("in_a_conversation", about, [seconds([*prompt, *PROMPT]) for prompt in prompts])


async def _beside_training(local: LocalNetwork, graph: Graph, rounds: int, tokens: int) -> dict[str, list[float]]:
    """Measure the tokens per second of a completion, alternately without and with a running session."""
    text = local.home / "text.txt"
    text.write_bytes("".join(f"The number {number} follows {number - 1}.\n" for number in range(2000)).encode())
    speeds: dict[str, list[float]] = {"idle": [], "training": []}
    async with connect_async(local.address) as net, net.answers(NAME) as answers:
        for number in progress(rounds, "request {} during training"):
            speeds["idle"].append(1 / await _token_s(answers, tokens))
            run = await net.train(graph, str(text), steps=1_000_000, checkpoint_every=0, seed=number)
            async with aclosing(run.events()) as events:
                async for event in events:
                    if isinstance(event, StepDone):
                        break
            speeds["training"].append(1 / await _token_s(answers, tokens))
            if (state := (await run.info()).state) != "running":
                raise ComputeError(f"the session beside the request is {state}, expected running")
            await run.stop()
    return speeds


# --- a split model -----------------------------------------------------------------------------------------


def hops(graph: Graph, rounds: int, tokens: int = TOKENS) -> Iterator[Figure]:
    """Measure the latency per token that each pipeline stage adds. All networks stay up, and serve requests in turn."""
    warn(f"a model on {', '.join(map(str, STAGES))} PNodes")
    with ExitStack() as stack:
        networks = {
            stages: stack.enter_context(serving(graph, stages, memory_bytes=stage_memory(graph.definition(), stages)))
            for stages in STAGES
        }
        token_ms = asyncio.run(_token_ms(networks, rounds, tokens))
    for stages in STAGES[1:]:
        # A token travels in a ring, so it makes as many hops as there are stages.
        value = median(split - whole for split, whole in zip(token_ms[stages], token_ms[1], strict=True)) / stages
        against = f"milliseconds per token of a small model on one PNode, and on {stages} of this machine"
        yield _figure(f"hop_of_{stages}", value, "ms", against, {f"pnodes_{n}": token_ms[n] for n in (1, stages)})


def stage_memory(definition: Definition, stages: int) -> int | None:
    """Return the memory per PNode that forces ``stages`` pipeline stages: one byte too little for fewer."""
    if stages == 1:
        return None
    model = rewritten(analyse(definition), SERVING)
    line, whole = layout_of(model, "int8"), memory(model, "int8", LIMITS)
    together = line.size(0, len(line.vnodes), line.cached(stages - 1, LIMITS))
    return min(whole.fixed + whole.least, LIMITS.serving_overhead_bytes + together // (stages - 1)) - 1


async def _token_ms(networks: Mapping[int, LocalNetwork], rounds: int, tokens: int) -> dict[int, list[float]]:
    async with AsyncExitStack() as stack:
        clients = {}
        for stages, local in networks.items():
            net = await stack.enter_async_context(connect_async(local.address))
            clients[stages] = await stack.enter_async_context(net.answers(NAME))
            await _token_s(clients[stages], 2)
            if (count := len(await loaded(net))) != stages:
                raise ComputeError(f"the model is on {count} PNodes, expected {stages}")
        token_ms: dict[int, list[float]] = {stages: [] for stages in networks}
        for _ in range(rounds):
            for stages, answers in clients.items():
                token_ms[stages].append(1000 * await _token_s(answers, tokens))
    return token_ms
