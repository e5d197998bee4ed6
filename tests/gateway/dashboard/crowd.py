"""A simulated network, as a client sees it, behind a real gateway."""

import asyncio
import json
import socket
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

from dcnr.base.limits import Limits
from dcnr.client.dashboard.watch import DashboardFeed
from dcnr.errors import UnknownName, Unreachable
from dcnr.gateway.application import application
from dcnr.gateway.web_server import server_of
from dcnr.ids import Incarnation
from dcnr.model.analysis import analyse
from dcnr.model.templates import mlp
from dcnr.protocol import messages as m
from dcnr.protocol.session import events as e
from tests.gateway.serving import LOCAL, Model, Network
from tests.records import RECORD

SESSION = "5" * 40
MARKUP = "<img src=x onerror=f()>"


def peer(number):
    return f"{number + 1:08x}".ljust(32, "a")


def descriptor(number):
    incarnation, addresses = Incarnation(boot=1, nonce="n"), ("192.0.2.7:50051",)
    return m.Descriptor(
        peer=peer(number), incarnation=incarnation, role="", addresses=addresses, version_min=1, version_max=1
    )


class Crowd:
    """Has the methods of a client that the page needs. One session runs on all PNodes."""

    def __init__(self, pnodes=3, vnodes=6, name="tiny", **limits):
        self.limits = replace(Limits(), dashboard_interval_s=0.02, **limits)
        self.definition = mlp(4, [4] * (vnodes // 2 - 1), 2).definition()
        self.order = analyse(self.definition).order
        self.names = [f"machine-{number}" for number in range(pnodes)]
        self.hosts = {vnode: peer(at * pnodes // len(self.order)) for at, vnode in enumerate(self.order)}
        self.name, self.step, self.state, self.reason = name, 0, "running", ""
        self.gone, self.contributes, self.away, self.asked = set(), False, False, 0
        self.twins, self.recipe, self.community, self.owner = {}, RECORD.recipe, "", ""
        self.offers, self.servings = {}, {}
        """By the number of a PNode: its capabilities as far as they differ from those of the others, and its replicas."""
        self.unaudited, self.responses = (), {}
        self.steps_to_replay, self.rows = 0, None
        self.evaluations = []
        """Those before anybody has looked."""
        self.log, self.steps = asyncio.Queue(), asyncio.Queue()
        self._sequence, self._begun = 0, time.time()

    def emit(self, kind, session=SESSION, logged=False, **data):
        self._sequence += 1
        at = self._begun + self.step / 2
        record = m.EventRecord(sequence=self._sequence, unix_s=at, kind=kind, session=session, data=json.dumps(data))
        (self.steps if kind == "step_done" and not logged else self.log).put_nowait(record)

    def tell(self, event):
        self.emit(event.kind, **event.data())

    def train(self, steps):
        """Each takes half a second, and has 1,000 tokens. The event log has them unless another orchestrator is the ``owner``."""
        for self.step in range(self.step + 1, self.step + steps + 1):  # noqa: B020
            done = e.StepDone(step=self.step, loss=self.loss, learning_rate=1 / self.step, grad_scale=1.0, tokens=1000)
            done = replace(done, rows=self.rows)
            for logged in (False,) if self.owner else (False, True):
                self.emit(done.kind, logged=logged, **done.data())

    def use_data_parallelism(self):
        """The first two PNodes become the updaters, and all contribute."""
        self.hosts, self.twins = dict.fromkeys(self.order, peer(0)), {peer(0): peer(1)}
        self.recipe, self.contributes = replace(self.recipe, gradient_bits=8), True

    @property
    def loss(self):
        return 1 + 5 / (1 + self.step / 10)

    async def status(self):
        self.asked += 1
        if self.away:
            raise Unreachable("secret.example:50050 refuses connections")
        figures = {"uptime_s": 1.0, "nodes": len(self.names), "sessions_running": 1, "sessions": 1, "resident_bytes": 1}
        unix_s = self._begun + self.step / 2
        return m.Status(
            descriptor=descriptor(-1),
            store="",
            unix_s=unix_s,
            community=self.community,
            unaudited=self.unaudited,
            **figures,
        )

    async def sessions(self):
        return (await self.find(SESSION),)

    async def find(self, session):
        if session != SESSION:
            raise UnknownName(f"unknown session {session!r}")
        return m.SessionInfo(
            session=SESSION, network="n", network_name=self.name, dataset="d", state=self.state, reason=self.reason,
            step=self.step, steps=100_000, loss=self.loss, committed_step=self.step, epoch=1, created_unix_s=self._begun,
            placement=tuple(m.Location(vnode=vnode, peer=host) for vnode, host in self.hosts.items()),
            record=replace(RECORD, tokenizer="t" * 64, context=64, rewrites=(), recipe=self.recipe).to_bytes(),
            twins=tuple(m.Twin(peer=host, twin=twin) for host, twin in self.twins.items()), owner=self.owner,
            validation=json.dumps(self.evaluations[-1].data()) if self.evaluations else "",
            steps_to_replay=self.steps_to_replay,
        )  # fmt: skip

    async def nodes(self):
        hosted = {}
        for vnode, host in self.hosts.items():
            hosted.setdefault(host, []).append(f"{SESSION}/{vnode}")
        offered = m.Capabilities(
            cores=4, memory_bytes=8 << 30, architecture="", numeric_class="", class_facts=(), gflops=50.0, threads=2
        )
        shared = (m.ContributorState(session=SESSION, state="it has 3 more", computes=True),) * self.contributes
        return tuple(
            m.NodeInfo(
                descriptor=descriptor(number), capabilities=replace(offered, name=name, **self.offers.get(number, {})),
                silent_s=0.0, servings=self.servings.get(number, ()), **self.responses.get(number, {}),
                colour="gone" if number in self.gone else "green", memory_free_bytes=1 << 30, contributions=shared,
                vnodes=tuple(hosted.get(peer(number), ())), computed_flops=1e9 * self.step * (number + 1),
            )
            for number, name in enumerate(self.names)
        )  # fmt: skip

    async def credit(self):
        return SimpleNamespace(credits=())

    async def releases(self):
        return ()

    async def network(self, name):
        return name, self.definition

    async def datasets(self):
        return []

    async def dataset(self, name):
        raise UnknownName(name)

    async def stream(self, message, watched=False):
        queue = self.log if isinstance(message, m.FollowEvents) else self.steps
        for one in self.evaluations if isinstance(message, m.FollowSession) and message.evaluations else ():
            yield m.EventRecord(sequence=0, unix_s=0.0, kind=one.kind, session=SESSION, data=json.dumps(one.data()))
        while True:
            yield await queue.get()


class AnyName(Network):
    async def model(self, name):
        return self.answers


@asynccontextmanager
async def served(crowd, access=LOCAL, port=0, model=None):
    """The address of a gateway in this process."""
    with socket.create_server(("127.0.0.1", port)) as listener:
        async with DashboardFeed(crowd) as watch:
            server = server_of(application(AnyName(model or Model()), access, crowd.limits, watch))
            serving = asyncio.create_task(server.serve([listener]))
            try:
                yield f"http://127.0.0.1:{listener.getsockname()[1]}"
            finally:
                watch.end()
                server.should_exit = True
                await serving


async def status(request):
    """Of the answer to a request of aiohttp."""
    async with request as response:
        await response.read()
        return response.status
