"""Qwen3.5 on real processes: failover in the middle of an answer, and the time to the first token over a conversation."""

import json
import os
import random
import time

import psutil
import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.base.sizes import size
from dcnr.compute.formats.decoder import build
from dcnr.devtools.bench import serve_load
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import memory
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.compute.formats.tiny_models import spec_of
from tests.e2e.test_inference import as_long_as, failed_over, written
from tests.e2e.test_releases import Half
from tests.random_gguf import SHAPES, write_random

pytestmark = pytest.mark.plain_processes


QWEN = analyse(build(spec_of("qwen3.5", max_position_embeddings=50_000), "qwen", 4096).definition())
NEEDS = memory(rewritten(QWEN, SERVING), "int8", LIMITS)
TURNS, QUESTION, ANSWER = 10, 100, 100
"""A conversation's turns, and the tokens of each message."""


@pytest.mark.trial(long=True)
@pytest.mark.parametrize("stages", [1, 2])
async def test_no_token_changes_when_a_pnode_is_killed(tmp_path, stages):
    model = Half(QWEN.definition, b"")
    for arrays in model.arrays.values():
        for array in arrays.values():
            array += array.ndim == 1  # With gains near 0, the state would hardly matter.
    memory_bytes = NEEDS.fixed + NEEDS.least - (stages > 1)
    with LocalNetwork(tmp_path / "network", stages + 1, 1, memory_bytes=memory_bytes) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(model, name="words")
            async with net.answers("words") as answers:
                undisturbed = await written(answers, as_long_as(100))
                assert sum(len(node.servings) for node in await net.nodes()) == stages

                def kill(peer):
                    local.kill([child.peer for child in local.pnodes].index(peer))

                # Both later responses begin at a snapshot, and the first is continued on a PNode that has none.
                continued = await written(answers, failed_over, 20, kill)
                assert continued[:100] == undisturbed[: len(continued)]
                assert continued == await written(answers, as_long_as(len(continued)))


def turn(connection, messages):
    """Appends the answer to ``messages``. Returns the seconds until its first token, and the prompt's tokens: all, and computed ones."""
    # Only these tokens, the letters, are sampled, so that the answer has as many tokens in the next prompt.
    fields = {"logit_bias": dict.fromkeys(range(64, 89), 100), "max_tokens": ANSWER, "seed": len(messages)}
    fields |= {
        "model": serve_load.NAME,
        "messages": messages,
        "stream": True,
        "stream_options": {"include_usage": True},
    }
    started_at, first_s, text = time.perf_counter(), 0.0, ""
    connection.request("POST", "/v1/chat/completions", json.dumps(fields), {"Content-Type": "application/json"})
    for line in connection.getresponse():
        if line.startswith(b"data: {"):
            chunk = json.loads(line.removeprefix(b"data: "))
            text += "".join(choice["delta"].get("content") or "" for choice in chunk["choices"])
            if text and not first_s:
                first_s = time.perf_counter() - started_at
    assert len(text) == ANSWER
    messages.append({"role": "assistant", "content": text})
    usage = chunk["usage"]
    return first_s, usage["prompt_tokens"], usage["prompt_tokens"] - usage["prompt_tokens_details"]["cached_tokens"]


@pytest.mark.trial(long=True)
@pytest.mark.timeout(3600)
def test_the_tenth_turn_through_a_gateway_computes_as_much_as_the_second(tmp_path):
    """Prints the times, which are a benchmark with ``QWEN_SHAPE=qwen3.5-2b`` and ``pytest -s``."""
    write_random(file := tmp_path / "random.gguf", SHAPES[os.environ.get("QWEN_SHAPE", "qwen3.5-small")])
    draw, messages, turns = random.Random(0), [], []
    with (
        serve_load.serving(dcnr.pretrained(file), 1, 2, gateway=True, memory_bytes=4 << 30) as local,
        serve_load.connected(local) as connection,
        dcnr.connect(local.address) as net,
    ):
        file.unlink()
        for _ in range(TURNS):
            messages.append({"role": "user", "content": "".join(draw.choices("abcdefgh ", k=QUESTION))})
            turns.append(turn(connection, messages))
        used = max(child.memory_info().rss for child in psutil.Process(local.pnodes[0].pid).children(recursive=True))
        (replica,) = net.nodes()[0].servings
    seconds, prompts, computed = zip(*turns, strict=True)
    assert computed[1:] == (prompts[1] - prompts[0] + 16,) * (TURNS - 1)
    assert replica.slots == LIMITS.max_num_seqs
    assert used < replica.reserved_bytes
    print(  # noqa: T201
        f"\nfirst token of turns 2 to {TURNS}: {' '.join(f'{each:.2f}' for each in seconds[1:])} s",
        f"last turn / second turn: {seconds[-1] / seconds[1]:.2f}",
        f"each computes {computed[-1]} of {prompts[1]} to {prompts[-1]} prompt tokens",
        f"the serving process has {size(used)} of the reserved {size(replica.reserved_bytes)}",
        sep="\n",
    )
