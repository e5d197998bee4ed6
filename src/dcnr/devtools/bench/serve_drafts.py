"""The cases of ``dcnr bench serve`` for speculative decoding: with drafts against without, and whole answers against llama.cpp."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Sequence
from itertools import cycle, islice
from operator import truediv
from statistics import median
from typing import Final

from dcnr.devtools.bench.harness import Figure, figure, paired_ratio, require
from dcnr.devtools.bench.serve_llama_cpp import LookupEngine
from dcnr.devtools.bench.serve_load import NAME
from dcnr.devtools.bench.serve_pools import Pools, prompts_of, require_equal, respond
from dcnr.gateway.text_models import TextModel

REPEATING: Final = ("documents", "summaries", "corrections")
FREE: Final = ("emails", "poems", "code")
TOKENS, BATCH, BATCH_TOKENS = 64, 16, 24
STAGES, DELAY_S, ANSWER_THREADS = 3, 0.02, 2
INT8_GOAL, GGUF_GOAL, STAGES_GOAL, NO_LOSS_GOAL, ANSWER_GOAL = 1.35, 1.15, 1.6, 0.97, 1.4
_DRAFTS, _PLAIN = "drafts", "plain"
Totals = list[defaultdict[str, float]]
"""For each round: the decoded tokens and the seconds of both sides, and the drafted and accepted tokens."""


async def drafts(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Compares decoding on one PNode, for responses that repeat their prompts."""
    async with pools.serving() as models:
        goal = GGUF_GOAL if pools.gguf else INT8_GOAL
        async for line in _kinds("drafts", await models.model(NAME), REPEATING, rounds, goal):
            yield line


async def overhead(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Compares decoding on one PNode where drafts gain little: for free text, and in a full batch."""
    async with pools.serving() as models:
        model = await models.model(NAME)
        async for line in _kinds("drafts_free", model, FREE, rounds, NO_LOSS_GOAL):
            yield line
        prompts = [(await prompts_of(model, kind))[0] for kind in (*REPEATING, *FREE)]
        batch = list(islice(cycle(prompts), BATCH))
        totals = await _compare(model, [batch], rounds, BATCH_TOKENS, stop=())
        yield _figure(f"drafts_{BATCH}_sequences", [totals], NO_LOSS_GOAL)


async def stages(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Compares decoding in distant pipeline stages of one thread each, which share the machine's cores."""
    async with pools.serving(stages=STAGES, delay_s=DELAY_S, pinned=False) as models:
        async for line in _kinds("drafts_in_stages", await models.model(NAME), REPEATING, rounds, STAGES_GOAL):
            yield line


async def _kinds(name: str, model: TextModel, kinds: Sequence[str], rounds: int, goal: float) -> AsyncGenerator[Figure]:
    measured = []
    for kind in kinds:
        batches = [[prompt] for prompt in await prompts_of(model, kind)]
        measured.append(await _compare(model, batches, rounds, TOKENS, model.ends))
        yield _figure(f"{name}_{kind}", measured[-1:], None)
    yield _figure(name, measured, goal)


async def _compare(
    model: TextModel, batches: Sequence[Sequence[Sequence[int]]], rounds: int, tokens: int, stop: Sequence[int]
) -> Totals:
    """Decodes each batch of prompts with and without drafts. Both sides continue cached prompts, and are timed from their first token."""
    totals: Totals = [defaultdict(float) for _ in range(rounds)]
    sides = [_DRAFTS, _PLAIN]
    for batch in batches:
        for prompt in batch:
            await respond(model, prompt, 1)
        for total in totals:
            sides.reverse()
            generated = []
            for side in sides:
                requests = (
                    respond(model, prompt, tokens, stop_tokens=stop, drafts=side == _DRAFTS) for prompt in batch
                )
                responses = await asyncio.gather(*requests)
                arrivals_s = sorted(at for one in responses for at in one.arrivals_s)
                total[f"{side}_s"] += arrivals_s[-1] - arrivals_s[0]
                total[f"{side}_tokens"] += len(arrivals_s) - arrivals_s.count(arrivals_s[0])
                total["drafted"] += sum(one.drafted for one in responses)
                total["accepted"] += sum(one.accepted for one in responses)
                generated.append([one.tokens for one in responses])
            require_equal(*generated)
    return totals


def _figure(name: str, kinds: Sequence[Totals], goal: float | None) -> Figure:
    rounds = list(zip(*kinds, strict=True))
    raw = {key: [round(sum(total[key] for total in totals), 6) for totals in rounds] for key in sorted(kinds[0][0])}
    speeds = (map(truediv, raw[f"{side}_tokens"], raw[f"{side}_s"]) for side in (_DRAFTS, _PLAIN))
    acceptance = round(sum(raw["accepted"]) / max(sum(raw["drafted"]), 1), 3)
    against = "tokens per second of the same greedy responses without drafts"
    return figure(name, paired_ratio(*map(list, speeds)), "ratio", against, raw, acceptance=acceptance, at_least=goal)


async def answer(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Compares uncached answers from documents with llama.cpp. Its arithmetic differs, so only the numbers of tokens are equal."""
    require("llama_cpp", "llama-cpp-python")
    assert pools.gguf is not None
    engines = [LookupEngine(pools.gguf, ANSWER_THREADS, flash_attention=flash) for flash in (True, False)]
    seconds: dict[str, list[float]] = defaultdict(lambda: [0.0] * rounds)
    async with pools.serving(threads=ANSWER_THREADS, pinned=False) as models:
        model, lengths = await models.model(NAME), {}
        for index, prompt in enumerate(await prompts_of(model, "documents")):
            for number in range(rounds):
                own = await respond(model, prompt, TOKENS, stop_tokens=model.ends, cache_salt=f"{index}-{number}")
                seconds["dcnr"][number] += own.arrivals_s[-1]
                lengths[index] = len(prompt), len(own.tokens)
                for engine in engines:
                    for setting, took_s in (await asyncio.to_thread(engine.seconds, prompt, len(own.tokens))).items():
                        seconds[setting][number] += took_s
    best = min(seconds.keys() - {"dcnr"}, key=lambda setting: median(seconds[setting]))
    value, against = paired_ratio(seconds[best], seconds["dcnr"]), f"seconds of llama.cpp with {best}"
    yield figure("whole_answer", value, "ratio", against, seconds, tokens=[*lengths.values()], at_least=ANSWER_GOAL)
