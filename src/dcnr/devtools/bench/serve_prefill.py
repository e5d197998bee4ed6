"""The cases of ``dcnr bench serve`` for the time to first token: pipelined prefill, prefix cache hits, and simultaneous prompts."""

from __future__ import annotations

import asyncio
import http.client
import math
import time
from collections.abc import AsyncGenerator
from contextlib import closing
from dataclasses import replace
from statistics import mean, median
from typing import Final

from dcnr.compute.datasets.text import load_tokenizer
from dcnr.devtools.bench.harness import Figure, figure, paired_ratio
from dcnr.devtools.bench.serve_load import NAME, PATIENCE_S, PROMPT, complete
from dcnr.devtools.bench.serve_pools import PROMPTS, Pools, require_equal, respond
from dcnr.devtools.bench.versions import running_up
from dcnr.gateway.text_models import TextModels
from dcnr.model.analysis import analyse
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.orchestrator.inference.latency import StageSpeed, predict
from dcnr.orchestrator.inference.splitting import layout_of

GOALS: Final = {250: 1.5, 1000: 1.75}
"""Goals for the speedup of two PNodes, by prompt length."""
DELAY_S, TOKENS, ERROR_GOAL = 0.001, 8, 0.15
LAPTOPS, LAPTOP_CORES, LAN_BYTES_PER_S, LAPTOPS_GOAL = 4, 4, 100e6 / 8, 3.0
LARGE_PARAMETERS, LARGE_ROW_BYTES = 8e9, 4 * 4096
CONVERSATIONS: Final = 4
SIMULTANEOUS, SIMULTANEOUS_TOKENS, SIMULTANEOUS_GOAL = 3, 500, 2.0


def _text(pools: Pools, length: int, first: int = 0) -> list[int]:
    """Returns ``length`` tokens of the requests' texts, from position ``first`` on."""
    tokens = load_tokenizer(pools.model.tokenizer).encode("\n\n".join(one["text"] for one in PROMPTS["requests"]))
    return [tokens[position % len(tokens)] for position in range(first, first + length)]


async def prefill(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Compares two pipeline stages with one PNode, and with the orchestrator's prediction from the speeds of that PNode."""
    network = rewritten(analyse(pools.model.definition), SERVING)
    async with pools.serving() as whole, pools.serving(stages=2, delay_s=DELAY_S) as split:
        models = await whole.model(NAME), await split.model(NAME)
        for length, goal in GOALS.items():
            prompt, one_s, two_s, token_s = _text(pools, length), [], [], []
            for number in range(rounds):
                salt = f"{length}-{number}"
                one, two = [await respond(model, prompt, TOKENS, cache_salt=salt, drafts=False) for model in models]
                require_equal(one.tokens, two.tokens)
                one_s.append(one.arrivals_s[0])
                two_s.append(two.arrivals_s[0])
                token_s.append((one.arrivals_s[-1] - one.arrivals_s[0]) / (TOKENS - 1))
            name, raw = f"first_token_{length}", {"one": one_s, "two": two_s}
            yield figure(name, paired_ratio(one_s, two_s), "ratio", "seconds on one PNode", raw, at_least=goal)
            core = StageSpeed(prefill_per_s=length / median(one_s), tokens_per_s=1 / median(token_s))
            predicted_s = _predicted_s(core, 2, length, layout_of(network, "int8").row_bytes)
            error, raw = abs(predicted_s / median(two_s) - 1), {"predicted": [predicted_s], "one_token": token_s}
            yield figure(f"{name}_prediction_error", error, "ratio", "seconds on two PNodes", raw, at_most=ERROR_GOAL)
    parameters = sum(math.prod(spec.shape) for vnode in network.vnodes.values() for spec in vnode.parameters)
    yield _laptops(core, parameters, length)


def _predicted_s(pnode: StageSpeed, count: int, length: int, row_bytes: int) -> float:
    return predict([replace(pnode, share=1 / count, round_trip_s=2 * DELAY_S)] * count, length, row_bytes).first_token_s


def _laptops(core: StageSpeed, parameters: int, length: int) -> Figure:
    """Returns the predicted speedup for a large model, from the speeds of one core with a model of ``parameters``."""
    scale = LAPTOP_CORES * parameters / LARGE_PARAMETERS
    laptop = StageSpeed(
        prefill_per_s=scale * core.prefill_per_s, tokens_per_s=scale * core.tokens_per_s, bytes_per_s=LAN_BYTES_PER_S
    )
    one_s, all_s = (_predicted_s(laptop, count, length, LARGE_ROW_BYTES) for count in (1, LAPTOPS))
    against, raw = f"predicted seconds on one laptop with {LAPTOP_CORES} such cores", {"one": [one_s], "all": [all_s]}
    return figure(f"first_token_{LAPTOPS}_laptops", one_s / all_s, "ratio", against, raw, at_least=LAPTOPS_GOAL)


async def turns(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Counts the later turns of concurrent conversations on two replicas that find their whole previous prompt in the cache."""
    hits: list[bool] = []
    peers: dict[str, list[str]] = {}

    async def converse(models: TextModels, index: int, salt: str) -> None:
        messages, previous = [], 0
        for text in (PROMPTS["requests"][-1 - index]["text"], *PROMPTS["follow_ups"]):
            model = await models.model(NAME)  # A gateway does so for each request.
            messages.append({"role": "user", "content": text})
            prompt = (await model.conversation(messages, {})).tokens
            # Responses of different lengths keep the conversations out of step.
            response = await respond(model, prompt, TOKENS + 2 * index, cache_salt=salt)
            messages.append({"role": "assistant", "content": model.tokenizer.decode(response.tokens)})
            if previous:
                hits.append(response.cached >= previous - 1)  # The last token may merge with the response's first.
            previous = len(prompt)
            peers.setdefault(salt, []).append(response.peer[:6])

    async with pools.serving(replicas=2) as models:
        for number in range(rounds):
            await asyncio.gather(*(converse(models, index, f"{number}-{index}") for index in range(CONVERSATIONS)))
    yield figure("turns_with_a_cache_hit", sum(hits), "turns", f"{len(hits)} later turns", peers, at_least=len(hits))


async def up(pools: Pools, rounds: int) -> AsyncGenerator[Figure]:
    """Compares the mean time to first token of simultaneous prompts under ``dcnr up`` with that of another version."""
    prompts = [_text(pools, SIMULTANEOUS_TOKENS, first) for first in range(SIMULTANEOUS)]
    seconds: dict[str, list[list[float]]] = {"baseline": [], "dcnr": []}
    for _ in range(rounds):
        texts = []
        for side, home, sources in (("baseline", "baseline", pools.baseline), ("dcnr", "stages-1", None)):
            with running_up(pools.home(home), sources) as version:
                address = version.gateway
                _first_token(address, list(PROMPT))
                timed = await asyncio.gather(*(asyncio.to_thread(_first_token, address, one) for one in prompts))
            texts.append([text for text, _ in timed])
            seconds[side].append([took_s for _, took_s in timed])
        require_equal(*texts)
    value = paired_ratio(*(list(map(mean, side)) for side in seconds.values()))
    against = f"mean seconds of {SIMULTANEOUS} prompts of {SIMULTANEOUS_TOKENS} tokens with {pools.baseline}"
    yield figure("first_token_simultaneous", value, "ratio", against, seconds, at_least=SIMULTANEOUS_GOAL)


def _first_token(address: str, prompt: list[int]) -> tuple[str, float]:
    with closing(http.client.HTTPConnection(address, timeout=PATIENCE_S)) as connection:
        begun = time.perf_counter()
        response = complete(connection, prompt=prompt, max_tokens=1, temperature=0)
        return response["choices"][0]["text"], time.perf_counter() - begun
