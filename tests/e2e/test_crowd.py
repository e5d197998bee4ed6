"""Many members ask a real gateway at once, with the default limits: all PNodes answer, and nobody is locked out."""

import asyncio
import json
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass

import aiohttp
import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.base.platform import machine
from dcnr.compute.datasets.text import byte_tokenizer
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.test_inference import ENDLESS
from tests.e2e.test_releases import Half
from tests.waiting import until

COMPLETE = "/v1/completions"
LONG = pytest.mark.trial(long=True)


def question(max_tokens, **more):
    return {"prompt": "When do we meet?", "max_tokens": max_tokens, "ignore_eos": True, **more}


@dataclass
class Community:
    local: LocalNetwork
    net: dcnr.AsyncClient
    session: aiohttp.ClientSession
    keys: list[str]
    tasks: list[asyncio.Task]
    """What members go on doing until the test ends."""

    def request(self, key, path, body=None):
        headers = {"Authorization": f"Bearer {key}"} if key else {}
        return self.session.request("POST" if body else "GET", path, json=body, headers=headers)

    async def status(self, key, path, body=None):
        async with self.request(key, path, body) as response:
            await response.read()
            return response.status

    def keep_asking(self, key, max_tokens, statuses):
        async def ask():
            while True:
                statuses[await self.status(key, COMPLETE, question(max_tokens))] += 1

        self.tasks.append(asyncio.create_task(ask()))

    async def stop_asking(self):
        for task in self.tasks:
            task.cancel()
        ends = await asyncio.gather(*self.tasks, return_exceptions=True)
        assert all(isinstance(end, asyncio.CancelledError) for end in ends), ends

    async def running(self):
        """The number of running requests on each PNode with a ready replica."""
        nodes = await self.net.nodes()
        return {node.descriptor.peer: one.open for node in nodes for one in node.servings if one.state == "ready"}

    async def until(self, condition):
        """Waits for a coroutine function to return true, while the members go on."""
        loop = asyncio.get_running_loop()
        await asyncio.to_thread(until, lambda: asyncio.run_coroutine_threadsafe(condition(), loop).result(60))


@asynccontextmanager
async def community(folder, pnodes, members):
    """Trusted PNodes and a gateway, which has answered a first question."""
    machine.raise_descriptor_limit()
    gateway, timeout = ("--listen", "127.0.0.1:0"), aiohttp.ClientTimeout()
    with LocalNetwork(folder, pnodes, community=True, gateway=gateway) as local:
        url, connector = f"http://{local.gateways[0].address}", aiohttp.TCPConnector(limit=0, force_close=True)
        async with (
            dcnr.AsyncClient(local.address) as net,
            aiohttp.ClientSession(url, connector=connector, timeout=timeout) as session,
        ):
            await net.add_release(Half(ENDLESS, byte_tokenizer().to_json()), name="words")
            await net.promote("words")
            keys = [(await net.add_person(f"Member {number}")).key for number in range(members)]
            crowd = Community(local, net, session, keys, [])
            assert await crowd.status(keys[0], COMPLETE, question(1)) == 200
            try:
                yield crowd
            finally:
                await crowd.stop_asking()


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("pnodes", "members"), [pytest.param(3, 60, marks=pytest.mark.trial), pytest.param(8, 200, marks=LONG)]
)
async def test_every_pnode_answers_a_full_batch_of_members(pnodes, members, tmp_path):
    """No response ends, so the gateway's queue is all that can bring a further PNode into use."""
    answered = set()

    async def read_on(crowd, key):
        async with crowd.request(key, COMPLETE, question(40_000, stream=True)) as response:
            async for line in response.content:
                if line.startswith(b"data: ") and "choices" in json.loads(line[6:]):
                    answered.add(key)

    async def all_answer():
        batches = list((await crowd.running()).values())
        return batches == [LIMITS.max_num_seqs] * pnodes and len(answered) >= sum(batches)

    async with community(tmp_path, pnodes, members) as crowd:
        crowd.tasks += [asyncio.create_task(read_on(crowd, key)) for key in crowd.keys]
        await crowd.until(all_answer)


@LONG
@pytest.mark.timeout(600)
async def test_200_members_who_keep_asking_use_8_pnodes_and_give_them_back(tmp_path):
    statuses, loads = Counter(), Counter()

    async def all_serve():
        return len(await crowd.running()) == 8

    async def have_answered_a_thousand():
        loads.update(await crowd.running())
        return statuses.total() >= enough

    async def one_serves():
        return len(await crowd.running()) == 1

    async with community(tmp_path, 8, 200) as crowd:
        for key in crowd.keys:
            crowd.keep_asking(key, 400, statuses)
        await crowd.until(all_serve)
        enough = statuses.total() + 1000
        await crowd.until(have_answered_a_thousand)
        await crowd.stop_asking()
        shares = sorted(round(load / loads.total(), 3) for load in loads.values())
        print(f"{statuses=}; the PNodes' shares of the running requests: {shares}")  # noqa: T201
        assert (list(statuses), len(shares)) == ([200], 8)
        assert shares[0] > 1 / 16
        await crowd.until(one_serves)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("tokens", [pytest.param(100, marks=pytest.mark.trial), pytest.param(900, marks=LONG)])
async def test_100_members_are_served_while_32_hold_8_requests_each_and_a_burst_gets_statuses(tokens, tmp_path):
    greedy_statuses = Counter()
    example = {"prompt": [{"role": "user", "content": "When do we meet?"}], "chosen": "On Monday."}

    async def all_are_held():
        async with crowd.request(crowd.keys[-1], "/api/v1/serving") as response:
            return (await response.json())["queue"] > 200

    async def visit(key):
        asking = asyncio.create_task(crowd.status(key, COMPLETE, question(8)))
        page, poll = await crowd.status("", "/"), await crowd.status(key, "/api/v1/serving")
        return page, poll, await crowd.status(key, "/api/v1/submissions", {"examples": [example]}), await asking

    async def send(connection, key):
        (reader, writer), body = connection, json.dumps(question(1))
        head = (
            f"POST {COMPLETE} HTTP/1.0\r\nHost: localhost\r\nAuthorization: Bearer {key}\r\nContent-Length: {len(body)}"
        )
        writer.write(f"{head}\r\n\r\n{body}".encode())
        response = await reader.read()
        writer.close()
        return response[:12]

    async with community(tmp_path, 1, 132) as crowd:
        gateway = crowd.local.gateways[0]
        for key in crowd.keys[:32] * LIMITS.person_requests_open:
            crowd.keep_asking(key, tokens, greedy_statuses)
        await crowd.until(all_are_held)
        assert await asyncio.gather(*map(visit, crowd.keys[32:])) == [(200, 200, 200, 200)] * 100
        assert list(greedy_statuses) == [200]
        await crowd.stop_asking()

        connections = [await asyncio.open_connection(*gateway.address.split(":")) for _ in range(600)]
        burst = await asyncio.gather(*map(send, connections, crowd.keys[32:] * 6))
        assert Counter(burst) == {b"HTTP/1.1 200": 600}
