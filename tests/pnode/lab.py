"""One PNode's machine on a bench: events in, effects out, its worker and home played by hand."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from dcnr.base.limits import LIMITS, Limits
from dcnr.community.membership.community import Community
from dcnr.community.membership.gossip import Presence
from dcnr.community.trust.bounds import TensorMeasure
from dcnr.ids import DatasetId, Epoch, Incarnation, Instance, PeerId, SessionId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.pnode import tasks
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Compute,
    Computed,
    Effect,
    Event,
    Fetch,
    Fetched,
    Handle,
    Instant,
    LinkUp,
    Persist,
    Persisted,
    Received,
    Send,
    TensorRef,
    Tick,
)
from dcnr.runtime.driver.keys import PrivateKey
from tests.records import RECORD

NETWORK = analyse(mlp(4, [4], 4).definition())
RECIPE = Recipe(steps=3, batch_size=2, microbatches=1, checkpoint_every=1)
SESSION = SessionId("s" * 32)
ORCHESTRATOR, ME, OTHER = PeerId("o" * 32), PeerId("b" * 32), PeerId("a" * 32)
BOOT = {peer: Incarnation(boot=1, nonce=peer[:1]) for peer in (ORCHESTRATOR, ME, OTHER)}
ADDRESS = "orchestrator:1"
NOTHING = m.Signed(body=b"", key=b"", signature=b"")
EDGE = 1
"""From ``relu_0``, which the other PNode hosts, to ``output`` here."""


def tickets(
    *,
    epoch: int = 1,
    instance: int = 2,
    base_step: int = 0,
    window: int = 2,
    steps: int = 3,
    clip_scope: str = "network",
    microbatches: int = 1,
    inputs_here: bool = False,
) -> m.Tickets:
    """Inputs on the other PNode, ``output`` and ``loss`` here, or the other way round."""
    recipe = Recipe(steps=steps, batch_size=2, microbatches=microbatches, checkpoint_every=1, clip_scope=clip_scope)
    record = replace(RECORD, network=NETWORK.id, recipe=recipe)
    hosts = {v: ME if (v in ("linear_0", "relu_0")) == inputs_here else OTHER for v in NETWORK.vnodes}
    return m.Tickets(
        session=SESSION,
        epoch=Epoch(epoch),
        owner=ORCHESTRATOR,
        instance=Instance(instance),
        network=NETWORK.id,
        definition=canonical_json(NETWORK.definition),
        record=record.to_bytes(),
        placement=tuple(m.Location(vnode=v, peer=p) for v, p in hosts.items()),
        neighbours=tuple(m.Neighbour(peer=p, incarnation=BOOT[p], addresses=(p,)) for p in (OTHER, ME)),
        window=window,
        base_step=base_step,
        states=(m.StateRef(vnode=NETWORK.order[0 if inputs_here else 2], sha256=Sha256(""), size_bytes=0, token=""),),
        rows=2 // microbatches,
    )


class Lab:
    def __init__(
        self,
        *,
        memory_bytes: int = 1 << 30,
        fence: bytes | None = None,
        limits: Limits | None = None,
        community: Community | None = None,
        signs: bool = False,
        seed: int = 0,
        **capabilities: Any,
    ) -> None:
        """``signs``: it has a key, and signs receipts of what it computes."""
        self.now = 0.0
        self.out: list[Effect] = []
        """Effects that nothing here has answered."""
        self._handles = 1000
        self.norm = 1.0
        """Of every tensor."""
        self.machine = PNodeMachine(
            peer=ME,
            incarnation=BOOT[ME],
            capabilities=m.Capabilities(
                cores=1, memory_bytes=memory_bytes, architecture="", numeric_class="", class_facts=(), gflops=1.0, threads=1,
                **capabilities,
            ),
            bootstrap=(ADDRESS,),
            fence=fence,
            limits=limits or Limits(),
            seed=seed,
            community=community,
            presence=Presence(record=NOTHING, signer=PrivateKey(b"k" * 32), remembered=None) if signs else None,
        )  # fmt: skip
        self.do(Tick())

    def do(self, *events: Event) -> None:
        for event in events:
            self.out += self.machine.handle(Instant(self.now), event)

    def wait(self, seconds: float) -> None:
        """Time passes; the machine is woken when it wants to be."""
        end = self.now + seconds
        while (deadline := self.machine.deadline()) is not None and deadline <= end:
            self.now = max(self.now, deadline)
            self.do(Tick())
        self.now = end

    def link(self, peer: PeerId = ORCHESTRATOR) -> Lab:
        role = "orchestrator" if peer == ORCHESTRATOR else "pnode"
        self.do(
            LinkUp(peer=peer, incarnation=BOOT[peer], role=role, address=ADDRESS if role == "orchestrator" else peer)
        )
        return self.without_passing()

    def without_passing(self) -> Lab:
        """Lets downloads of weights go on at once, because the lab's orchestrators order no pieces."""
        self.machine._weights._trackers.clear()
        return self

    def deliver(self, message: m.Message, peer: PeerId = ORCHESTRATOR) -> None:
        self.do(Received(peer=peer, incarnation=BOOT[peer], message=message))

    # --- what it wants -------------------------------------------------------------------------------------

    def take[M](self, kind: type[M]) -> list[M]:
        """Effects of a kind, once."""
        found: list[M] = [effect for effect in self.out if isinstance(effect, kind)]
        self.out = [effect for effect in self.out if not isinstance(effect, kind)]
        return found

    def sent[M](self, kind: type[M], peer: PeerId = ORCHESTRATOR) -> list[M]:
        """Messages of a kind to a peer, once."""
        sends = [e for e in self.out if isinstance(e, Send) and e.peer == peer and isinstance(e.message, kind)]
        self.out = [effect for effect in self.out if effect not in sends]
        found: list[M] = [e.message for e in sends if isinstance(e.message, kind)]
        return found

    # --- playing the world ---------------------------------------------------------------------------------

    def handle(self) -> Handle:
        self._handles += 1
        return Handle(self._handles)

    def tensor(self, rows: int = 2, dtype: str = "float32", digest: str | None = "digest") -> TensorRef:
        return TensorRef(handle=self.handle(), shape=(rows, 4), dtype=dtype, digest=digest)

    def accept(self, message: m.Tickets | None = None) -> None:
        """A ticket, its fence written, its answer heard."""
        self.deliver(message or tickets())
        for _ in self.take(Persist):
            self.do(Persisted(key="fence.json"))
        assert [a.accepted for a in self.sent(m.TicketAnswer)] == [True]

    def open(
        self,
        step: int = 1,
        epoch: int = 1,
        instance: int = 2,
        *,
        microbatch: int = 0,
        column: str = "y",
        accepted_silently: bool = False,
        session: SessionId = SESSION,
    ) -> None:
        self.deliver(
            m.OpenMicrobatch(
                session=session,
                epoch=Epoch(epoch),
                instance=Instance(instance),
                step=step,
                microbatch=microbatch,
                rows=(
                    m.RowsRef(
                        dataset=DatasetId("d"), split="train", context=0, rows=(0, 1), columns=(column,), token=""
                    ),
                ),
                valid_targets=(m.CostTargets(vnode=NETWORK.definition.costs[0].node_id, count=8),),
                accepted_silently=accepted_silently,
            )
        )

    def frame(self, step: int = 1, instance: int = 2, **changes: Any) -> m.TensorFrame:
        values: dict[str, Any] = {
            "session": SESSION,
            "edge": EDGE,
            "direction": m.Direction.FORWARD,
            "step": step,
            "microbatch": 0,
            "source_instance": Instance(instance),
            "target_instance": Instance(instance),
            "target_incarnation": BOOT[ME],
            "tensor": self.tensor(),
        }
        return m.TensorFrame(**(values | changes))

    def receive(self, frame: m.TensorFrame) -> m.FrameAck:
        """As the driver does it: what the header refuses comes without its bytes."""
        if self.machine.check_frame(OTHER, frame) is not None:
            header = TensorRef(
                handle=Handle(0), shape=frame.tensor.shape, dtype=frame.tensor.dtype, digest=frame.tensor.digest
            )
            frame = m.TensorFrame(**{name: getattr(frame, name) for name in frame.__slots__} | {"tensor": header})
        self.deliver(frame, OTHER)
        (ack,) = self.sent(m.FrameAck, OTHER)
        return ack

    def acknowledge(self, frame: m.TensorFrame, status: m.FrameStatus) -> None:
        """The other PNode answers a frame."""
        fields = ("session", "edge", "direction", "step", "microbatch", "source_instance", "target_instance")
        self.deliver(m.FrameAck(**{name: getattr(frame, name) for name in fields}, status=status), OTHER)

    def heartbeat(self, after_s: float = LIMITS.heartbeat_interval_s) -> m.Heartbeat:
        """The last one in this time."""
        self.sent(m.Heartbeat)
        self.wait(after_s)
        return self.sent(m.Heartbeat)[-1]

    def work(self, columns: int = 1) -> list[tasks.Task]:
        """Do everything that the worker and the data service are asked for, until nothing is left."""
        done: list[tasks.Task] = []
        while True:
            fetches, computes = self.take(Fetch), self.take(Compute)
            if not fetches and not computes:
                return done
            for compute in computes:
                done.append(compute.what)
                self.do(Computed(task=compute.task, result=self._result(compute.what)))
            for fetch in fetches:
                self.do(Fetched(id=fetch.id, tensors=tuple(self.tensor(digest=None) for _ in range(columns))))

    def _result(self, task: tasks.Task) -> Any:
        match task:
            case tasks.Load():
                return tasks.Loaded(state=self.handle())
            case tasks.Forward(segment=segment):
                outputs = tuple(self.tensor() for _ in segment.out_edges)
                losses = tuple(0.5 for _ in segment.costs)
                return tasks.ForwardDone(
                    outputs=outputs,
                    results=(),
                    saved=self.handle(),
                    losses=losses,
                    seconds=0.0,
                    measures=tuple(TensorMeasure(norm=self.norm) for _ in task.measured),
                )
            case tasks.Backward(segment=segment):
                return tasks.BackwardDone(grads=tuple(self.tensor() for _ in segment.grads_out), seconds=0.0)
            case tasks.Summarize(states=states):
                return tasks.Summarized(summaries=tuple((v, 1.0, True) for v, _ in states))
            case tasks.Update(states=states):
                hashes = tuple((v, Sha256("hash")) for v, _ in states) if task.hashes else ()
                return tasks.UpdateDone(not_finite=(), seconds=0.0, hashes=hashes)
            case tasks.Snapshot(states=states):
                return tasks.SnapshotDone(copies=tuple((v, self.handle()) for v, _ in states))

    def train(self, step: int, instance: int = 2) -> None:
        """One whole step, up to its update."""
        self.open(step, instance=instance)
        assert self.receive(self.frame(step, instance)).status is m.FrameStatus.ACCEPTED
        self.work()
        self.deliver(
            m.StepClose(session=SESSION, epoch=Epoch(1), instance=Instance(instance), step=step, grad_scale=1.0)
        )
        self.work()
        assert [u.step for u in self.sent(m.Updated)] == [step]
