"""What the client of ``test_pool.py`` does. It runs in the small internet (:meth:`~tests.e2e.machines.Machine.call`)."""

import asyncio
import os
import signal
import socket
import time
from contextlib import aclosing
from statistics import median

import dcnr
from dcnr.devtools.bench.serve_load import loaded
from dcnr.protocol.messages import Sampling
from dcnr.protocol.session.events import RecoveryPhase, StepDone

ADDRESS, NAME, PROMPT = "127.0.0.1:50050", "model", tuple(range(20, 52))
LORA = {"lora": dcnr.LoRA(), "steps": 3, "batch_size": 2, "optimizer": dcnr.AdamW(lr=1e-3), "schedule": dcnr.Constant()}
TALKS = [[{"role": "user", "content": text}, {"role": "assistant", "content": text * 4}] for text in ("Hello", "Pools")]


def add_model(file):
    with dcnr.connect(ADDRESS) as net:
        net.add_release(dcnr.pretrained(file), NAME)


def count_pnodes():
    with dcnr.connect(ADDRESS) as net:
        return sum(node.colour == "green" for node in net.nodes())


def round_trip_s(host, port):
    """Returns the time that a TCP handshake takes."""
    times = []
    for _ in range(9):
        begun = time.perf_counter()
        with socket.create_connection((host, port)):
            times.append(time.perf_counter() - begun)
    return median(times)


def stream(answers, count, seed):
    return aclosing(answers.stream(PROMPT, max_tokens=count, sampling=Sampling(temperature=1.0), seed=seed))


async def _answer(answers, count, seed):
    tokens, arrived = [], []
    async with stream(answers, count, seed) as chunks:
        async for chunk in chunks:
            tokens += chunk.tokens
            arrived += [time.perf_counter()] * len(chunk.tokens)
    return {"tokens": tokens, "tokens_per_s": (count - 1) / (arrived[-1] - arrived[0])}


def answer(count, seed):
    """Returns the tokens of an answer, their speed, and the number of PNodes that serve the model."""

    async def ask():
        async with dcnr.AsyncClient(ADDRESS) as net, net.answers(NAME) as answers:
            return await _answer(answers, count, seed) | {"pnodes": len(await loaded(net))}

    return asyncio.run(ask())


def answer_with_a_loss(pid, count, seed):
    """Kills a PNode after ``count`` tokens. Returns the tokens until ``count`` more have come from new stages, and the longest pause."""

    async def ask():
        tokens, pause_s, last_at, resumed, former = [], 0.0, 0.0, 0, None
        async with (
            dcnr.AsyncClient(ADDRESS) as net,
            net.answers(NAME) as answers,
            stream(answers, 10**6, seed) as chunks,
        ):
            async for chunk in chunks:
                if not chunk.tokens:
                    continue
                tokens, now = [*tokens, *chunk.tokens], time.monotonic()
                if former is not None:
                    pause_s = max(pause_s, now - last_at)
                    resumed += len(chunk.tokens) * any(one.serving != former for one in answers.replicas.ready)
                elif len(tokens) >= count:
                    former = answers.replicas.ready[0].serving
                    os.kill(pid, signal.SIGKILL)
                last_at = now
                if resumed >= count:
                    return {"tokens": tokens, "pause_s": pause_s}
        raise AssertionError(f"the answer has ended after {len(tokens)} tokens")

    return asyncio.run(ask())


def train():
    """Takes LoRA steps. Returns their losses, and the VNodes of each pipeline stage."""
    with dcnr.connect(ADDRESS) as net:
        dataset = net.add_data([{"messages": talk} for talk in TALKS], like=NAME, split=0.0)
        run, stages = net.train(NAME, dataset, **LORA), {}
        for event in run:
            assert not isinstance(event, RecoveryPhase), event
            if isinstance(event, StepDone) and not stages:
                for place in run.info().placement:
                    stages.setdefault(place.peer, []).append(place.vnode)
        return {"losses": list(run.losses.values()), "stages": list(stages.values())}
