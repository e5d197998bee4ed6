"""A real PNode resizes the KV cache of a replica while that goes on answering."""

import asyncio
import statistics
import time
from collections import defaultdict
from contextlib import aclosing

import pytest

import dcnr
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.model.analysis import analyse
from dcnr.model.positions import with_context
from dcnr.pnode.workers.serving.processes import PROGRAM
from dcnr.protocol.messages import Sampling
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.children import children_running
from tests.e2e.following import Following
from tests.e2e.test_mixed import command
from tests.e2e.test_releases import Half
from tests.e2e.test_smollm2 import published
from tests.waiting import until

_LONG = analyse(dcnr.templates.llama(layers=2, dim=256, heads=4, vocab=256, context=50_000).definition())
MODEL = with_context(_LONG, 128).definition
"""A model whose KV cache takes 1 KB for each token, and whose responses last until a test has interrupted them."""
SAMPLING = Sampling(temperature=1.0)
pytestmark = pytest.mark.plain_processes


class Network(LocalNetwork):
    main = "tests.e2e.impatient_caches"


def replica_of(client):
    (state,) = client.nodes()[0].servings
    return state


async def tokens_of(stream, count=10**6):
    """Reads on in a response until it ends, or has given ``count`` further tokens."""
    tokens = []
    async for chunk in stream:
        if len(tokens := tokens + list(chunk.tokens)) >= count:
            break
    return tokens


@pytest.mark.trial
async def test_training_gets_the_memory_of_a_replica_that_goes_on_answering_and_gives_it_back(tmp_path):
    def question(length, salt="", **more):
        prompt = [number % 251 for number in range(length)]
        return answers.stream(prompt, sampling=SAMPLING, seed=7, cache_salt=salt, **{"max_tokens": 20} | more)

    def train():
        examples = [{"prompt": f"{number} x", "completion": "y"} for number in range(40)]
        dataset, lora = client.add_data(examples, like="words"), dcnr.LoRA(rank=2, base_precision="int8")
        return client.train("words", dataset, lora=lora, steps=10**6, batch_size=2, eval_every=0)

    with Network(tmp_path, 1, memory_bytes=700 << 20) as local, dcnr.connect(local.address) as client:
        await asyncio.to_thread(client.add_release, Half(MODEL, byte_tokenizer().to_json()), "words")
        async with dcnr.AsyncClient(local.address) as net, net.answers("words") as answers:
            short, long = await tokens_of(question(100)), await tokens_of(question(1000))
            for salt in range(20):
                await tokens_of(question(1000, str(salt), max_tokens=1))
            (process,) = children_running(PROGRAM, local.pnodes[0].pid)
            full, full_bytes = await asyncio.to_thread(replica_of, client), process.memory_info().rss

            async with aclosing(question(100, "under way", max_tokens=40_000)) as under_way:
                streamed = await tokens_of(under_way, 1)
                run = await asyncio.to_thread(train)
                await asyncio.to_thread(until, lambda: replica_of(client).context < 1000)
                assert await tokens_of(question(100, "meanwhile")) == short
                streamed += await tokens_of(under_way, 1500)
                assert (await asyncio.to_thread(run.info)).step == 0, "the response still needs the memory"
            following = await asyncio.to_thread(Following, run)
            await asyncio.to_thread(following.until_further_step)
            assert full_bytes - process.memory_info().rss > 18 << 20
            assert await tokens_of(question(100, "beside training")) == short

            await asyncio.to_thread(following.suspend)
            while answers.replicas.context < full.context:
                await answers.replicas.changed(1.0)
            assert await tokens_of(question(1000, "afterwards")) == long
            assert await tokens_of(question(100, max_tokens=len(streamed))) == streamed
            assert children_running(PROGRAM, local.pnodes[0].pid) == [process]


@pytest.mark.trial(long=True)
@pytest.mark.timeout(1200)
async def test_questions_to_a_real_model_meet_resizes(tmp_path):
    """A volunteer lowers and raises the memory limit while equal questions follow each other. ``pytest -s`` prints their times."""
    figures, responses, processes = defaultdict(list), set(), set()

    async def ask():
        """Asks with a new prefix cache, so that the KV cache fills. Returns the seconds."""
        began_at = time.perf_counter()
        stream = answers.stream(range(100, 400), max_tokens=32, sampling=SAMPLING, seed=7, cache_salt=str(began_at))
        responses.add(tuple(await tokens_of(stream)))
        return time.perf_counter() - began_at

    async def during_resize(limit):
        """Returns the seconds of the questions until the resize is known, and of the one after it."""
        before, home = answers.replicas.context, str(local.pnodes[0].home)
        await asyncio.to_thread(command, "limits", "--home", home, "--memory", limit)
        times = [await ask()]
        while answers.replicas.context == before or not answers.replicas.ready:
            times.append(await ask())
        return [*times, await ask()]

    with Network(tmp_path, 1, memory_bytes=2 << 30) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(await asyncio.to_thread(dcnr.pretrained, published()), name="smollm2")
            async with net.answers("smollm2") as answers:
                for _ in range(10):
                    for name, limit in (("shrinking", "500MiB"), ("growing", "2GiB")):
                        usual = [await ask() for _ in range(9)]
                        meeting, usual_s = await during_resize(limit), statistics.median(usual)
                        figures["usual seconds"].append(usual_s)
                        figures[f"slowest while {name}, relative"].append(max(meeting) / usual_s)
                        figures["slowest of as many without, relative"].append(max(usual[-len(meeting) :]) / usual_s)
                        processes.update(children_running(PROGRAM, local.pnodes[0].pid))
    for name, values in figures.items():
        print(f"{name}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")  # noqa: T201
    assert (len(responses), len(processes)) == (1, 1)
