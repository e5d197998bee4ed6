"""Contributors and an updater, with real arithmetic: whoever computes a microbatch, the states are those of one process."""

from __future__ import annotations

import random
import shutil
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from itertools import chain, count, product
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.oracle import Trainer
from dcnr.compute.training.backend import TorchBackend, from_array
from dcnr.errors import ComputeError
from dcnr.ids import Epoch, Incarnation, Instance, PeerId, SessionId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.memory import contributor_bytes
from dcnr.model.recipe.recipe import AdamW, Recipe
from dcnr.model.templates import mlp
from dcnr.pnode.data_parallel import tasks
from dcnr.pnode.pnode import PNodeMachine
from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Compute,
    Computed,
    ComputeFailed,
    Delete,
    Discard,
    Effect,
    Event,
    Fetch,
    Fetched,
    HomeScanned,
    Instant,
    Kept,
    LinkUp,
    Obtain,
    Pause,
    Persist,
    Persisted,
    Received,
    Release,
    Send,
    TensorRef,
    Tick,
    TransferFailed,
    Upload,
    Uploaded,
)
from dcnr.runtime.driver.tensors import CountedTable
from dcnr.runtime.home.home import HomeObjects
from tests.records import RECORD

WRITTEN = analyse(mlp(4, [8], 3).definition())
RECIPE = Recipe(steps=3, batch_size=12, microbatches=6, gradient_bits=8, optimizer=AdamW(lr=0.01))
ROWS = 30
RECORD_HERE = replace(RECORD, network=WRITTEN.id, recipe=RECIPE, rows_train=ROWS)
NETWORK = RECORD_HERE.computed(WRITTEN)
SESSION, OWNER = SessionId("s" * 32), PeerId("o" * 32)
SHARED = tasks.shared(SESSION)
SLICES = 3


def columns() -> dict[str, np.ndarray[Any, Any]]:
    random_numbers = np.random.default_rng(1)
    found = {entry.column: (ROWS, *entry.shape) for entry in NETWORK.definition.inputs}
    values: dict[str, np.ndarray[Any, Any]] = {
        name: random_numbers.normal(size=shape).astype("float32") for name, shape in found.items()
    }
    for cost, target in zip(NETWORK.definition.costs, NETWORK.cost_targets(), strict=True):
        shape = (ROWS, *target.shape)
        whole = target.dtype == "int64"
        values[cost.target] = (
            random_numbers.integers(0, 3, size=shape) if whole else random_numbers.normal(size=shape).astype("float32")
        )
    return values


COLUMNS = columns()


@dataclass(eq=False)
class PNode:
    """A machine with its home and its process. It does what is asked at once."""

    name: str
    folder: Path
    others: dict[PeerId, PNode]
    threads: int = 1
    memory_bytes: int = 1 << 30
    sent: list[m.Message] = field(default_factory=list)
    asked: list[Any] = field(default_factory=list)
    """All tasks."""
    now: float = 0.0
    away: bool = False
    """Nobody can send it anything."""
    unreadable: bool = False
    """It gets no rows."""
    stuck: list[Compute] | None = None
    """Tasks that wait, while its process computes nothing."""

    def __post_init__(self) -> None:
        self.peer = PeerId(self.name * 32)
        self.others[self.peer] = self
        self.table = CountedTable(TorchBackend())
        self.objects = HomeObjects(self.folder)
        self.executor = ModelExecutor(self.table, self.objects)
        self.events: deque[Event] = deque()
        self.machine = PNodeMachine(
            peer=self.peer,
            incarnation=Incarnation(boot=1, nonce=self.name),
            capabilities=m.Capabilities(
                cores=1, memory_bytes=self.memory_bytes, architecture="", numeric_class="", class_facts=(), gflops=1.0,
                threads=self.threads,
            ),
            bootstrap=("o:1",),
            fence=None,
            limits=LIMITS,
            seed=0,
        )  # fmt: skip
        self.do(LinkUp(peer=OWNER, incarnation=Incarnation(boot=1, nonce="o"), role="orchestrator", address="o:1"))

    @property
    def neighbour(self) -> m.Neighbour:
        return m.Neighbour(peer=self.peer, incarnation=Incarnation(boot=1, nonce=self.name), addresses=(self.name,))

    def deliver(self, message: m.Message) -> None:
        self.do(Received(peer=OWNER, incarnation=Incarnation(boot=1, nonce="o"), message=message))

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.do(Tick())

    def do(self, event: Event) -> None:
        self.events.append(event)
        while self.events:
            for effect in self.machine.handle(Instant(self.now), self.events.popleft()):
                self.perform(effect)

    def path(self, kind: str, session: SessionId, sha256: Sha256 | str = "") -> Path:
        folder = self.folder / kind / session
        return folder / f"{sha256}.safetensors" if sha256 else folder

    def perform(self, effect: Effect) -> None:
        match effect:
            case Send(peer=peer, message=message):
                assert peer == OWNER
                self.sent.append(message)
            case Persist(key=key):
                self.events.append(Persisted(key=key))
            case Compute() if self.stuck is not None:
                self.stuck.append(effect)
            case Compute(task=task, worker=1, what=what):
                self.asked.append(what)
                try:
                    self.events.append(Computed(task=task, result=self.executor.execute(what)))
                except ComputeError as error:
                    self.events.append(ComputeFailed(task=task, reason=str(error)))
            case Fetch(id=id) if self.unreadable:
                self.events.append(TransferFailed(id=id, reason="the file has changed"))
            case Fetch(id=id, ref=ref):
                tensors = tuple(self.rows(COLUMNS[name][list(ref.rows)]) for name in ref.columns)
                self.events.append(Fetched(id=id, tensors=tensors))
            case Obtain(id=id, peer=peer, session=session, sha256=sha256, size_bytes=size):
                found = [self.path(kind, session, sha256) for kind in ("snapshots", "guarded")]
                if peer in self.others:
                    found += [self.others[peer].path(kind, session, sha256) for kind in ("snapshots", "guarded")]
                self.copy(
                    id, found, self.path("snapshots", session, sha256), Kept(id=id, sha256=sha256, size_bytes=size)
                )
            case Upload(id=id, peer=peer, session=session, sha256=sha256):
                found, done = [self.path("snapshots", session, sha256)], Uploaded(id=id)
                if peer == OWNER:
                    self.events.append(done)
                elif peer in self.others and not self.others[peer].away:
                    self.copy(id, found, self.others[peer].path("guarded", session, sha256), done)
                else:
                    self.events.append(TransferFailed(id=id, reason="it is away"))
            case Discard(session=session, keep=keep, guarded=guarded):
                folder = self.path("guarded" if guarded else "snapshots", session)
                for path in folder.glob("*"):
                    if path.stem not in keep:
                        path.unlink()
            case Delete(session=session, objects=objects, own=own):
                for kind, sha256 in product(("snapshots",) if own else ("snapshots", "guarded"), objects):
                    self.path(kind, session, sha256).unlink(missing_ok=True)
            case Release(handles=handles):
                for handle in handles:
                    self.table.release(handle)

    def copy(self, id: int, found: list[Path], to: Path, done: Event) -> None:
        source = next((path for path in found if path.exists()), None)
        if source is None:
            self.events.append(TransferFailed(id=id, reason="nobody has it"))
            return
        to.parent.mkdir(parents=True, exist_ok=True)
        if source != to:
            shutil.copy(source, to)
        self.events.append(done)

    def rows(self, values: np.ndarray[Any, Any]) -> TensorRef:
        tensor = from_array(np.ascontiguousarray(values))
        return TensorRef(handle=self.table.put(tensor), shape=values.shape, dtype=str(values.dtype))

    def said[M: m.Message](self, kind: type[M]) -> M:
        """The newest message of a kind."""
        return next(message for message in reversed(self.sent) if isinstance(message, kind))


class Session:
    """The owner, played by hand: it decides at random who computes what."""

    def __init__(self, folder: Path, contributors: str, *, seed: int = 0, threads: int = 1) -> None:
        self.peers: dict[PeerId, PNode] = {}
        self.folder = folder
        self.instance = Instance(2)
        self.random = random.Random(seed)
        self.number = 0
        self.numbers = count(1)
        self.published: list[m.Weights] = []
        self.updater = self.add("u", threads)
        self.updater.deliver(self.ticket())
        assert self.updater.said(m.TicketAnswer).accepted
        self.contributors = [self.join(name) for name in contributors]
        self.gather(0, (), complete=True)

    def add(self, name: str, threads: int = 1, memory_bytes: int = 1 << 30) -> PNode:
        return PNode(
            name=name, folder=self.folder / name, others=self.peers, threads=threads, memory_bytes=memory_bytes
        )

    def ticket(self, instance: int = 2) -> m.Tickets:
        return m.Tickets(
            session=SESSION,
            epoch=Epoch(1),
            owner=OWNER,
            instance=Instance(instance),
            network=WRITTEN.id,
            definition=canonical_json(WRITTEN.definition),
            record=RECORD_HERE.to_bytes(),
            placement=tuple(m.Location(vnode=v, peer=self.updater.peer) for v in NETWORK.vnodes),
            neighbours=(self.updater.neighbour,),
            window=1,
            base_step=0,
            states=tuple(
                m.StateRef(vnode=v, sha256=Sha256(""), size_bytes=0, token="")
                for v, info in NETWORK.vnodes.items()
                if info.parameters
            ),
            rows=RECIPE.rows,
            contributed=True,
            shelf_token="t",
        )

    def join(self, name: str) -> PNode:
        pnode = self.peers.get(PeerId(name * 32)) or self.add(name)
        pnode.deliver(
            m.Contribute(
                session=SESSION,
                epoch=Epoch(1),
                owner=OWNER,
                instance=self.instance,
                definition=canonical_json(WRITTEN.definition),
                record=RECORD_HERE.to_bytes(),
                updates=pnode is self.updater,
                token="t",
            )
        )
        assert not pnode.said(m.Contribution).refusal
        return pnode

    def gather(self, step: int, summands: tuple[m.Summand, ...], *, complete: bool = False) -> m.Published:
        self.updater.deliver(
            m.Gather(
                session=SESSION, epoch=Epoch(1), instance=self.instance, step=step, summands=summands,
                slices=SLICES, complete=complete,
            )
        )  # fmt: skip
        found = self.updater.said(m.Published)
        assert found.step == step
        if found.weights[-1].complete:
            self.published = [found.weights[-1]]
        elif self.published[-1].step < step:
            self.published.append(found.weights[0])
        return found

    def order(self, pnode: PNode, **orders: Any) -> list[m.Outcome]:
        """What it answers at once."""
        self.number += 1
        before = len(pnode.sent)
        pnode.deliver(m.Exchange(session=SESSION, epoch=Epoch(1), number=self.number, **orders))
        return [each for said in pnode.sent[before:] if isinstance(said, m.Exchanged) for each in said.outcomes]

    def transfers(self, step: int, slices: Iterable[m.Slice], other: PNode) -> tuple[m.Transfer, ...]:
        return tuple(m.Transfer(number=next(self.numbers), step=step, object=s, peer=other.neighbour) for s in slices)

    def send(self, pnode: PNode, step: int, slices: tuple[m.Slice, ...], to: PNode) -> None:
        outcomes = self.order(pnode, send=self.transfers(step, slices, to))
        assert [each.failure for each in outcomes] == [""] * len(slices)

    def work(self, pnode: PNode, step: int, sum: int, compute: tuple[int, ...], **more: Any) -> m.Contribution:
        self.number += 1
        valid = tuple(
            m.CostTargets(vnode=cost.node_id, count=RECIPE.batch_size * target.elements)
            for cost, target in zip(NETWORK.definition.costs, NETWORK.cost_targets(), strict=True)
        )
        values: dict[str, Any] = {"repeat": (), "deliver": ()}
        pnode.deliver(
            m.Work(
                session=SESSION, epoch=Epoch(1), number=self.number, step=step, version=self.published[-1].version,
                weights=tuple(self.published), sum=sum, compute=tuple((n, n) for n in compute),
                valid_targets=valid, rows_token="r", slices=SLICES, **(values | more),
            )
        )  # fmt: skip
        if pnode is not self.updater and pnode.said(m.Contribution).version != self.published[-1].version:
            wanted = [self.transfers(each.step, each.slices, self.updater) for each in self.published]
            self.order(pnode, get=tuple(chain(*wanted)))
        return pnode.said(m.Contribution)

    def step(self, step: int) -> m.Published:
        """Each microbatch is computed by one of them, and one of them by two. Each slice is added by one of them."""
        shares: dict[PNode, list[int]] = {pnode: [] for pnode in self.contributors}
        for microbatch in range(RECIPE.microbatches):
            shares[self.random.choice(self.contributors)].append(microbatch)
        sums = []
        for pnode, share in shares.items():
            self.work(pnode, step, 1, tuple(share), repeat=((0, 0),))
            sums += [(pnode, found) for found in self.work(pnode, step, 2, (), deliver=(1,)).steps[0].sums]
        totals = []
        for slice in range(SLICES):
            adder = self.random.choice(self.contributors)
            for pnode, found in sums:
                self.send(pnode, step, found.slices[slice : slice + 1], adder)
            summands = tuple(summands_of(found)[slice] for _, found in sums)
            addition = m.Addition(number=next(self.numbers), step=step, slices=SLICES, summands=summands)
            (outcome,) = self.order(adder, add=(addition,))
            self.send(adder, step, outcome.total, self.updater)
            totals.append(m.Summand(slice=slice, sha256=outcome.total[0].sha256, microbatches=((0, 5),)))
        return self.gather(step, tuple(totals))


def summands_of(found: m.Sum) -> tuple[m.Summand, ...]:
    return tuple(
        m.Summand(slice=slice, sha256=each.sha256, microbatches=found.microbatches)
        for slice, each in enumerate(found.slices)
    )


def trained(steps: int = RECIPE.steps) -> dict[str, Sha256]:
    """What one process gets."""
    trainer = Trainer(WRITTEN, RECIPE, COLUMNS)
    trainer.run(steps)
    return {vnode: state.sha256() for vnode, state in trainer._states.items()}


def states(updater: PNode) -> dict[str, Sha256]:
    found = updater.executor.execute(
        tasks.WriteStates(vnodes=tuple(v for v, i in NETWORK.vnodes.items() if i.parameters))
    )
    return {vnode: sha256 for vnode, sha256, _ in found.states}


@pytest.mark.parametrize("contributors", ["a", "u", "ua", "abc"])
def test_any_contributors_give_the_states_of_one_process(tmp_path: Path, contributors: str) -> None:
    session = Session(tmp_path, contributors, seed=len(contributors))
    for step in range(1, RECIPE.steps + 1):
        session.step(step)
    assert states(session.updater) == trained()


def test_a_contributor_that_joins_later_gets_the_weights(tmp_path: Path) -> None:
    session = Session(tmp_path, "a")
    session.step(1)
    session.contributors = [session.join("b")]
    session.step(2)
    session.gather(2, (), complete=True)
    session.contributors = [session.join("c"), session.join("b")]
    session.step(3)
    opened = [task.step for task in session.peers[PeerId("c" * 32)].asked if isinstance(task, tasks.Open)]
    assert opened == [2]
    assert states(session.updater) == trained()


def test_nobody_keeps_what_is_not_needed(tmp_path: Path) -> None:
    session = Session(tmp_path, "ab")
    for step in range(1, RECIPE.steps + 1):
        session.step(step)
    received = tuple(Sha256(path.stem) for path in session.updater.path("guarded", SHARED).glob("*"))
    session.order(session.updater, unused=received)
    assert received
    assert not list(session.updater.path("guarded", SHARED).glob("*"))
    for pnode in session.contributors:
        # The complete weights, two changes, its newest sum, and its totals of that step.
        assert len(list(pnode.path("snapshots", SHARED).glob("*"))) <= 5 * SLICES
        pnode.deliver(m.Withdraw(session=SESSION, epoch=Epoch(1), before=Instance(3)))
        assert isinstance(pnode.asked[-1], tasks.Close)
        assert not [*pnode.path("snapshots", SHARED).glob("*"), *pnode.path("guarded", SHARED).glob("*")]
        assert not pnode.table.live()


@pytest.mark.trial
def test_the_home_of_a_contributor_stays_bounded_while_its_process_is_stuck(tmp_path: Path) -> None:
    session = Session(tmp_path, "a")
    slow, steps = session.join("b"), 3 * LIMITS.published_kept
    slow.stuck = []
    for step in range(1, steps):
        session.published = session.published[-LIMITS.published_kept :]
        session.work(slow, step, 1, ())
        session.step(step)
    # The weights that it is loading, and the updates that others may ask for.
    assert len(list(slow.path("snapshots", SHARED).glob("*"))) == (1 + LIMITS.published_kept) * SLICES
    (opening,), slow.stuck = slow.stuck, None
    assert isinstance(slow.executor.execute(opening.what), tasks.Opened)


def test_a_microbatch_counts_only_where_the_owner_says(tmp_path: Path) -> None:
    """It is computed as a repetition first, and added without being computed again."""
    session = Session(tmp_path, "a")
    (pnode,) = session.contributors
    said = session.work(pnode, 1, 1, (0, 1), repeat=((4, 5),))
    assert [found.microbatches for found in said.steps[0].sums] == [((0, 1),)]
    said = session.work(pnode, 1, 1, (0, 1, 5))
    assert [found.microbatches for found in said.steps[0].sums] == [((0, 1), (5, 5))]
    session.number -= 2
    assert session.work(pnode, 1, 1, (0, 1, 2, 3, 4, 5)) == said, "an old message"
    assert sorted(task.microbatch for task in pnode.asked if isinstance(task, tasks.Microbatch)) == [0, 1, 4, 5]


def test_an_order_is_done_once_and_its_outcome_is_repeated(tmp_path: Path) -> None:
    session = Session(tmp_path, "a")
    (pnode,) = session.contributors
    session.work(pnode, 1, 1, tuple(range(6)))
    (found,) = session.work(pnode, 1, 2, (), deliver=(1,)).steps[0].sums
    session.updater.away = True
    orders = session.transfers(1, found.slices, session.updater)
    failed = session.order(pnode, send=orders)
    assert [each.failure for each in failed] == ["it is away"] * SLICES
    session.updater.away = False
    assert set(session.order(pnode, send=orders)) == set(failed)
    session.send(pnode, 1, found.slices, session.updater)
    session.gather(1, summands_of(found))
    assert states(session.updater) == trained(1)


def test_any_number_of_orders_to_a_pnode_without_an_address_fails(tmp_path: Path) -> None:
    session = Session(tmp_path, "a")
    orders = session.transfers(1, session.published[0].slices * 400, session.updater)
    nowhere = tuple(replace(each, peer=replace(each.peer, addresses=())) for each in orders)
    assert sum("no address" in each.failure for each in session.order(*session.contributors, send=nowhere)) == len(
        orders
    )


def test_a_store_that_does_not_answer_holds_up_no_snapshot_for_another_pnode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    perform, uploads = PNode.perform, []

    def hanging(pnode: PNode, effect: Effect) -> None:
        if isinstance(effect, Upload) and effect.session == SESSION:
            uploads.append(effect.peer)
        else:
            perform(pnode, effect)

    monkeypatch.setattr(PNode, "perform", hanging)
    session = Session(tmp_path, "a")
    (guard,) = session.contributors
    for step, keeper in ((1, ()), (2, (guard.neighbour,))):
        session.updater.deliver(m.SnapshotAt(session=SESSION, epoch=Epoch(1), step=step, token="t", guard=keeper))
        session.step(step)
    assert uploads == [OWNER] * LIMITS.sent_at_once + [guard.peer] * LIMITS.sent_at_once


def test_an_adder_that_lacks_a_slice_says_so_and_goes_on(tmp_path: Path) -> None:
    session = Session(tmp_path, "a")
    (pnode,) = session.contributors
    session.step(1)
    missing = m.Summand(slice=0, sha256=Sha256("0" * 64), microbatches=((0, 0),))
    (outcome,) = session.order(pnode, add=(m.Addition(number=999, step=2, slices=SLICES, summands=(missing,)),))
    assert outcome.failure
    session.step(2)
    assert states(session.updater) == trained(2)


def test_the_states_of_a_step_are_stored(tmp_path: Path) -> None:
    session = Session(tmp_path, "u")
    session.updater.deliver(m.SnapshotAt(session=SESSION, epoch=Epoch(1), step=2, token="t"))
    for step in range(1, RECIPE.steps + 1):
        session.step(step)
    stored = {found.vnode: found.sha256 for found in session.updater.sent if isinstance(found, m.Stored)}
    assert stored == trained(2)


def test_a_lost_process_is_told(tmp_path: Path) -> None:
    """A contributor says that it has nothing any more, and begins again when the owner asks anew; an updater fails."""
    session = Session(tmp_path, "a")
    (pnode,) = session.contributors
    session.step(1)
    for one in (pnode, session.updater):
        one.executor = ModelExecutor(one.table, one.objects)
    assert "no session is open" in session.work(pnode, 2, 1, (0, 1)).refusal
    session.updater.deliver(
        m.Gather(
            session=SESSION,
            epoch=Epoch(1),
            instance=session.instance,
            step=2,
            summands=(),
            slices=SLICES,
            complete=False,
        )
    )
    assert session.updater.said(m.TaskFailed).cause == "compute"
    session.instance = Instance(5)
    session.updater.deliver(session.ticket(5))
    session.join("a")
    session.gather(0, (), complete=True)
    for step in range(1, RECIPE.steps + 1):
        session.step(step)
    assert states(session.updater) == trained()


def test_a_sum_that_nobody_wants_is_forgotten(tmp_path: Path) -> None:
    """Its microbatches may be named again, also after another placement, which forgets everything."""
    session = Session(tmp_path, "ab")
    first, _ = session.contributors
    session.work(first, 1, 1, (0, 1))
    session.work(first, 1, 2, (2,))
    session.instance = Instance(3)
    session.join("a")
    session.instance = Instance(2)
    session.contributors = [first]
    session.step(1)
    assert states(session.updater) == trained(1)


def test_as_many_threads_compute_as_there_is_memory_for(tmp_path: Path) -> None:
    session = Session(tmp_path, "")
    one, two = (contributor_bytes(NETWORK, rows=RECIPE.rows, threads=threads) for threads in (1, 2))
    for name, memory_bytes, threads in (("a", one, 1), ("b", two, 2), ("c", 9 * two, 4)):
        session.add(name, 4, memory_bytes)
        assert session.join(name).said(m.Contribution).threads == threads
    poor = session.add("d", 4, one - 1)
    with pytest.raises(AssertionError):
        session.join("d")
    assert poor.said(m.Contribution).missing_bytes == 1


def test_who_updates_the_model_goes_on_while_it_has_no_other_place(tmp_path: Path) -> None:
    """Its volunteer has paused it. A contributor just ends."""
    session = Session(tmp_path, "ua")
    for pnode in session.contributors:
        pnode.do(Pause(on=True))
    updater, other = session.contributors
    assert "paused" in other.said(m.Contribution).refusal
    session.contributors = [updater]
    session.step(1)
    assert states(updater) == trained(1)
    updater.wait(LIMITS.leave_patience_s + 1)
    assert not [message for message in updater.sent if isinstance(message, m.TaskFailed)], "it was not its fault"


def test_rows_that_cannot_be_read_are_told(tmp_path: Path) -> None:
    """The microbatches that were there before do not count when it contributes again."""
    session = Session(tmp_path, "u")
    session.work(session.updater, 1, 1, (0, 1))
    session.updater.unreadable = True
    assert session.work(session.updater, 1, 1, (0, 1, 2)).refusal == "rows cannot be read: the file has changed"
    session.updater.unreadable = False
    session.contributors = [session.join("u"), session.join("a")]
    session.step(1)
    assert states(session.updater) == trained(1)


def test_old_states_are_deleted_by_name(tmp_path: Path) -> None:
    """The process may be writing newer ones."""
    session = Session(tmp_path, "u")
    folder = session.updater.path("snapshots", SESSION)
    for step in (1, 2):
        session.updater.deliver(m.SnapshotAt(session=SESSION, epoch=Epoch(1), step=step, token="t"))
        session.step(step)
        (folder / "new.safetensors").touch()
        session.updater.deliver(m.Committed(session=SESSION, epoch=Epoch(1), step=step, manifest=Sha256("m")))
    assert {path.stem for path in folder.iterdir()} == {*trained(2).values(), "new"}


def test_a_contributor_ends_when_its_disk_limit_is_reached_and_returns_when_there_is_room(tmp_path: Path) -> None:
    session = Session(tmp_path, "a")
    (pnode,) = session.contributors
    pnode.do(HomeScanned(limit_bytes=1 << 20, room_bytes=-1))
    assert pnode.said(m.Contribution).refusal == "its disk limit of 1.0 MiB is reached"
    pnode.do(HomeScanned(limit_bytes=1 << 20, room_bytes=1))
    with pytest.raises(AssertionError):
        session.join("a")
    assert pnode.said(m.Contribution).refusal.startswith("its disk limit of 1.0 MiB leaves 0.0 MiB, and session")
    pnode.do(HomeScanned(limit_bytes=1 << 30, room_bytes=1 << 29))
    session.join("a")
