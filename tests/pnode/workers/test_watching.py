"""What PNodes notice of each other in real training: nothing of honest ones, and coarse lies within a few steps."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from dcnr.community.trust.receipts import directed_edges
from dcnr.ids import Instance, PeerId, SessionId, VNodeId
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import AdamW, Cosine, Recipe
from dcnr.pnode.audit.anomalies import AnomalyDetector
from dcnr.pnode.audit.misbehaving import Misbehaviour
from dcnr.pnode.tasks import Backward, Forward
from dcnr.pnode.workers.misbehaving import MisbehavingExecutor
from dcnr.protocol.messages import Direction
from tests.numerics.networks import Columns, gpt, mlp, placements, token_rows
from tests.pnode.workers.test_executor import Hosts

pytestmark = pytest.mark.trial


STEPS, KEPT, RESTART, MICROBATCHES = 150, 50, 75, 2
LIAR = "b"


def rows_to_learn(rows: int = 1000) -> Columns:
    random = np.random.default_rng(1)
    x = random.normal(size=(rows, 8)).astype("float32")
    y = np.tanh(x @ random.normal(size=(8, 4))).astype("float32")
    return {"x": x, "y": y, "label": np.abs(x[:, :5]).argmax(1)}


class Watched(Hosts):
    """Three PNodes in turn, each of which watches what it receives. One of them may lie."""

    def __init__(self, name: str, kind: str = "") -> None:
        network = analyse(gpt(layers=1, dim=16) if name == "gpt" else mlp())
        # The rate decays, and rises again when the session gets more steps.
        recipe = Recipe(
            steps=STEPS,
            batch_size=16,
            microbatches=MICROBATCHES,
            optimizer=AdamW(lr=1e-2),
            schedule=Cosine(warmup=10),
            extensions=((RESTART, 5e-3),),
        )
        rows = token_rows(1000) if name == "gpt" else rows_to_learn()
        super().__init__(network, recipe, rows, placements(network)["turns"])
        self.out: list[Any] = []
        self.watches = {peer: self.watch(peer) for peer in ("a", "b", "c")}
        self.honest = self.executor
        self.liar = MisbehavingExecutor(self.honest, self.table, Misbehaviour(kind)) if kind else self.honest
        self.executor: Any = self
        self.use_idle_time = self.honest.use_idle_time

    def watch(self, peer: str) -> AnomalyDetector:
        host: Any = SimpleNamespace(session=SessionId("s"), instance=Instance(1), owner=PeerId("o"), out=self.out)
        return AnomalyDetector(host, directed_edges(PeerId(peer), self.segments)[0], MICROBATCHES)

    def execute(self, task: Any) -> Any:
        """In place of the executor, as :class:`~dcnr.pnode.hosting.host.Host` orders tasks."""
        if not isinstance(task, Forward | Backward):
            return self.honest.execute(task)
        segment, forward = task.segment, isinstance(task, Forward)
        edges, tensors = (segment.in_edges, task.inputs) if forward else (segment.grads_in, task.grads)
        direction = Direction.FORWARD if forward else Direction.BACKWARD
        watch = self.watches[segment.host]
        watched = watch.among(edges, direction)
        measured = tuple(tensors[edges.index(edge)] for edge, _ in watched)
        lies = segment.host == LIAR
        result = (self.liar if lies else self.honest).execute(replace(task, measured=measured))
        watch.measured(task.step, watched, result.measures)
        return result

    def train(self, first: int, last: int) -> list[tuple[int, str]]:
        """What was reported, as (step, reason)."""
        for step in range(first, last + 1):
            self.step(step)
        found = [(send.message.step, send.message.reason) for send in self.out]
        self.out.clear()
        return found


@cache
def honest_start(name: str) -> tuple[Any, dict[str, AnomalyDetector]]:
    """The states after the step ``KEPT``, and the detectors, which have seen some more steps."""
    hosts = Watched(name)
    assert hosts.train(1, KEPT) == []
    states = hosts.snapshot()
    for watch in hosts.watches.values():
        watch.keep(KEPT)
    assert hosts.train(KEPT + 1, KEPT + 10) == []
    return states, hosts.watches


def returned(name: str, kind: str = "") -> Watched:
    """A PNode was lost, and the session has returned to the kept state."""
    states, before = honest_start(name)
    hosts = Watched(name, kind)
    for vnode, data in states.items():
        hosts.table.release(hosts.states[vnode])
        hosts.states[vnode] = hosts.load(VNodeId(vnode), data)
    for peer, watch in hosts.watches.items():
        watch.inherit(before[peer], KEPT)
    return hosts


@pytest.mark.parametrize("name", ["gpt", "mlp"])
def test_honest_training_is_never_unusual(name: str) -> None:
    assert returned(name).train(KEPT + 1, STEPS) == []


@pytest.mark.parametrize("kind", ["zero", "copied"])
def test_a_coarse_lie_is_noticed_within_some_steps(kind: str) -> None:
    assert returned("gpt", kind).train(KEPT + 1, KEPT + 11)
