"""Who computes which microbatch, and which weights lead where: whatever happens, complete sums have each microbatch once."""

from __future__ import annotations

import random
from dataclasses import dataclass, field

import pytest

from dcnr.ids import Instance, PeerId, SessionId, Sha256
from dcnr.orchestrator.data_parallel.assignment import MicrobatchAssignment, WorkOrder
from dcnr.orchestrator.data_parallel.load_balancing import Quota, Throughput, assign_microbatches, fair_shares
from dcnr.orchestrator.data_parallel.weight_versions import WeightVersions
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.ranges import microbatches, ranges

A, B, C, UPDATER = (PeerId(name * 32) for name in "abcu")
UPDATERS = [UPDATER]
SLICE = m.Slice(sha256=Sha256("5" * 64), size_bytes=1)


@dataclass
class Contributor:
    """What a PNode does with an order: it adds what it has computed, if that is still wanted."""

    order: WorkOrder = field(default_factory=lambda: WorkOrder(sum=1, compute=(), repeat=(), deliver=()))
    number: int = 0
    computed: set[int] = field(default_factory=set)
    sums: dict[int, set[int]] = field(default_factory=dict)

    def follow(self, order: WorkOrder, number: int) -> None:
        if number > self.number:
            self.order, self.number = order, number
            for forgotten in [n for n in self.sums if n < order.sum and n not in order.deliver]:
                self.computed -= self.sums.pop(forgotten)
            self.add()

    def add(self) -> None:
        added = set[int]().union(*self.sums.values())
        wanted = set(microbatches(self.order.compute, 99) or ()) & self.computed - added
        if wanted:
            self.sums.setdefault(self.order.sum, set()).update(wanted)

    def compute(self) -> None:
        wanted = (*(microbatches(self.order.compute, 99) or ()), *(microbatches(self.order.repeat, 99) or ()))
        self.computed.update([number for number in wanted if number not in self.computed][:1])
        self.add()

    def said(self) -> list[m.Sum]:
        return [
            m.Sum(
                number=number,
                microbatches=ranges(sorted(found)),
                slices=(SLICE,) if number in self.order.deliver else (),
            )
            for number, found in self.sums.items()
        ]


@pytest.mark.parametrize("seed", range(200))
def test_complete_sums_have_each_microbatch_once(seed: int) -> None:
    """Contributors come, go and come back, some are slow, messages are late, and sums of those that have gone may not arrive."""
    draw = random.Random(seed)
    work, count = MicrobatchAssignment(1, draw.choice((1, 5, 16)), 1), 0
    peers = {peer: Contributor() for peer in (A, B, C)[: draw.choice((1, 2, 3))]}
    speeds = {peer: draw.choice((0.05, 0.5, 1.0)) for peer in peers}
    orders: list[tuple[PeerId, WorkOrder, int]] = []
    reports: list[tuple[PeerId, int, list[m.Sum], set[int]]] = []
    paces = {peer: Throughput(seconds=1.0, upload_s=draw.choice((0.0, 0.0, 3.0))) for peer in peers}
    for now in range(2000):
        trouble = now < 300
        for peer, one in peers.items():
            if draw.random() < speeds[peer]:
                one.compute()
            if draw.random() < 0.5:
                reports.append((peer, one.number, one.said(), set(one.computed)))
            if trouble and draw.random() < 0.01:
                work.lost(peer)
                for written in [each for each in work.written if each.peer == peer and draw.random() < 0.5]:
                    work.written.remove(written)
                    work.void(written.microbatches)
                orders = [order for order in orders if order[0] != peer]
                reports = [report for report in reports if report[0] != peer]
                if draw.random() < 0.5:
                    peers[peer] = Contributor(number=one.number)  # Its process has ended.
        while reports and draw.random() < 0.7:
            peer, number, said, computed = reports.pop(0)
            if peer not in work.workloads:
                work.join(peer, said)
            else:
                assert work.record(peer, number, said, computed)
        assign_microbatches(work, paces, set(work.workloads), Instant(float(now)))
        for peer in list(work.changed):
            count += 1
            orders.append((peer, work.order(peer), count))
            work.ordered(peer, count)
        while orders and draw.random() < 0.7:
            peer, order, number = orders.pop(0)
            peers[peer].follow(order, number)
        if work.complete:
            found = [number for each in work.written for number in microbatches(each.microbatches, work.count) or ()]
            assert sorted(found) == list(range(work.count))
            return
    raise AssertionError("the step does not end")


def given(work: MicrobatchAssignment, peer: PeerId) -> tuple[int, ...]:
    return microbatches(work.order(peer).compute, work.count) or ()


def test_a_repeated_microbatch_moves_only_if_the_first_one_has_not_added_it() -> None:
    for added in (False, True):
        work = MicrobatchAssignment(1, 1, 1)
        work.join(A)
        work.join(B)
        work.give(A, 1)
        work.repeat(B, 0)
        assert work.record(B, 1, [], [0])
        assert given(work, A) == given(work, B) == ()
        work.ordered(A, 2)
        here = [m.Sum(number=1, microbatches=((0, 0),))] if added else []
        assert work.record(A, 1, [], [])  # It has not heard of it yet.
        assert given(work, B) == ()
        assert work.record(A, 2, here, [])
        assert (given(work, A), given(work, B)) == (((0,), ()) if added else ((), (0,)))


@pytest.mark.parametrize("size_bytes", [100, 101])
def test_a_sum_with_a_larger_shard_than_the_model_allows_is_not_used(size_bytes: int) -> None:
    work = MicrobatchAssignment(1, 1, 1, 100)
    work.join(A)
    work.give(A, 1)
    shard = m.Slice(sha256=Sha256("1" * 64), size_bytes=size_bytes)
    assert work.record(A, 1, [m.Sum(number=1, microbatches=((0, 0),))], [0])
    work.close(A)
    work.record(A, 2, [m.Sum(number=1, microbatches=((0, 0),), slices=(shard,))], [])
    assert bool(work.written) == (size_bytes == 100)


def test_who_comes_back_in_the_same_step_begins_anew() -> None:
    work = MicrobatchAssignment(1, 4, 1)
    work.join(A)
    work.give(A, 2)
    sums = [m.Sum(number=1, microbatches=((0, 1),))]
    assert work.record(A, 1, sums, [0, 1])
    work.lost(A)
    assert work.waiting == [0, 1, 2, 3]
    work.join(A, sums)
    assert work.order(A).sum == 2


def test_who_comes_back_adds_to_no_sum_that_it_still_fills() -> None:
    """It had not heard that it counted as lost, and adds what its old order has named."""
    work = MicrobatchAssignment(1, 2, 1)
    work.join(A)
    work.give(A, 1)
    work.lost(A)
    work.join(A)
    assert work.order(A).sum == 2


def test_what_was_repeated_before_it_came_back_is_not_awaited_again() -> None:
    work = MicrobatchAssignment(1, 3, 1)
    work.join(A, [m.Sum(number=1, microbatches=((0, 0),))], [0, 2])
    work.give(A, 1)
    work.repeat(A, 2)
    assert work.workloads[A].unfinished() == [0]
    assert work.record(A, 1, [m.Sum(number=2, microbatches=((0, 0),))], [0])
    work.give(A, 2)
    assert work.workloads[A].unfinished() == [1]


def test_a_new_owner_takes_sums_that_do_not_overlap() -> None:
    work = MicrobatchAssignment(1, 4, 1)
    work.join(A, [m.Sum(number=1, microbatches=((0, 1),))], take=True)
    work.join(B, [m.Sum(number=3, microbatches=((1, 2),))], take=True)
    assert work.waiting == [2, 3]
    assert (work.order(A).deliver, work.order(B).deliver) == ((1,), ())


def test_a_contributor_that_adds_what_it_was_not_given_is_noticed() -> None:
    work = MicrobatchAssignment(1, 4, 1)
    work.join(A)
    work.give(A, 1)
    assert not work.record(A, 1, [m.Sum(number=1, microbatches=((0, 1),))], [0, 1])


def test_who_has_no_weights_gets_nothing_and_the_fast_get_more() -> None:
    work = MicrobatchAssignment(1, 64, 1)
    for peer in (A, B, C):
        work.join(peer)
    paces = {A: Throughput(seconds=1.0), B: Throughput(seconds=4.0), C: Throughput(seconds=1.0)}
    assign_microbatches(work, paces, {A, B}, Instant(0.0))
    counts = [len(given(work, peer)) for peer in (A, B, C)]
    assert counts[0] > 2 * counts[1] > 0 == counts[2]


def test_who_would_make_the_step_longer_by_its_line_gets_nothing() -> None:
    """The other one computes 64 microbatches alone in 64 s."""
    for upload_s, takes_part in ((50.0, True), (70.0, False)):
        work = MicrobatchAssignment(1, 64, 1)
        work.join(A)
        work.join(B)
        assign_microbatches(
            work, {A: Throughput(seconds=1.0), B: Throughput(seconds=1.0, upload_s=upload_s)}, {A, B}, Instant(0.0)
        )
        assert bool(given(work, B)) == takes_part
        assert len(given(work, A)) > 4 * len(given(work, B))


def shares_of(count: int, paces: dict[PeerId, Throughput]) -> list[int]:
    work = MicrobatchAssignment(1, count, 1)
    for peer in paces:
        work.join(peer)
    assign_microbatches(work, paces, set(paces), Instant(0.0))
    return [len(given(work, peer)) for peer in paces]


def test_a_microbatch_has_one_thread() -> None:
    many, fast = Throughput(threads=8, seconds=3.0), Throughput(threads=2, seconds=1.0)
    assert shares_of(2, {A: many, B: fast}) == [0, 2], "although A has the higher throughput"
    assert shares_of(14, {A: many, B: fast}) == [8, 3]


def test_announced_speeds_count_until_one_is_measured_and_when_a_measurement_has_aged() -> None:
    slow, fast = Throughput(gflops=10.0), Throughput(gflops=100.0)
    assert shares_of(2, {A: slow, B: fast}) == [0, 1]
    paces = {A: Throughput(seconds=9.0), B: Throughput(seconds=1.0), C: Throughput(seconds=1.0)}
    assert shares_of(3, paces)[0] == 0
    for _ in range(10):
        paces[A].rested()
    assert shares_of(3, paces) == [1, 1, 1]


@pytest.mark.parametrize(
    ("seconds", "upload_s", "sums"), [(10.0, 1.0, 4), (10.0, 40.0, 1), (0.1, 0.0, 1), (10.0, float("inf"), 1)]
)
def test_a_share_is_split_into_sums_if_that_costs_little(seconds: float, upload_s: float, sums: int) -> None:
    work, paces = MicrobatchAssignment(1, 32, 1), {A: Throughput(threads=2, seconds=seconds, upload_s=upload_s)}
    work.join(A)
    workload = work.workloads[A]
    while work.waiting:
        assign_microbatches(work, paces, {A}, Instant(0.0), split={A})
        added = sorted(workload.open.given)
        assert work.record(A, 1, [m.Sum(number=workload.sum, microbatches=ranges(added), slices=())], added)
    assert [len(each.given) for each in workload.sums.values()] == [32 // sums] * sums


def test_the_sum_of_an_auditor_does_not_count_and_takes_no_other_microbatch() -> None:
    work, paces = MicrobatchAssignment(1, 2, 1), {A: Throughput(seconds=1.0), B: Throughput(seconds=1.0)}
    work.join(A)
    work.join(B)
    work.give(A, 1)
    share = work.audit(B, ((0, 0),))
    assign_microbatches(work, paces, {B}, Instant(0.0))
    assert (given(work, B), work.waiting) == ((0,), [1])
    assert work.record(B, 1, [m.Sum(number=1, microbatches=((0, 0),))], [0])
    work.close(B)
    assert work.record(B, 2, [m.Sum(number=1, microbatches=((0, 0),), slices=(SLICE,))], [0])
    assert [each.audit for each in work.written] == [True]
    work.lost(A)
    work.end_audit(B, share)
    work.give(B, 2)
    assert (work.order(B).deliver, work.workloads[B].unfinished(), work.complete) == ((), [0, 1], False)


def test_contributors_that_answer_but_compute_nothing_do_not_hold_up_the_step() -> None:
    work, peers, number = MicrobatchAssignment(1, 6, 1), {peer: Contributor() for peer in (A, B, C)}, 0
    paces = {peer: Throughput(seconds=1.0) for peer in peers}
    for peer in peers:
        work.join(peer)
    for now in range(100):
        assign_microbatches(work, paces, set(peers), Instant(float(now)))
        for peer in list(work.changed):
            number += 1
            peers[peer].follow(work.order(peer), number)
            work.ordered(peer, number)
        peers[C].compute()
        paces[C].measured(1.0, Instant(float(now)))
        for peer, one in peers.items():
            assert work.record(peer, one.number, one.said(), one.computed)
    assert work.complete


def test_newcomers_together_get_no_more_than_their_quota() -> None:
    work = MicrobatchAssignment(1, 64, 1)
    for peer in (B, C, A):
        work.join(peer)
    assign_microbatches(
        work,
        {peer: Throughput(seconds=1.0) for peer in (A, B, C)},
        {A, B, C},
        Instant(0.0),
        Quota(peers={B, C}, most=12),
    )
    assert len(given(work, B)) + len(given(work, C)) == 12
    assert given(work, A)


def test_a_sum_stays_open_for_what_is_repeated() -> None:
    """A second sum would take as long on the line as the first one."""
    work, paces = MicrobatchAssignment(1, 2, 1), {A: Throughput(seconds=9.0), B: Throughput(seconds=1.0)}
    for peer in (A, B):
        work.join(peer)
        work.give(peer, 1)
    assert work.record(B, 1, [m.Sum(number=1, microbatches=((1, 1),))], [1])
    assign_microbatches(work, paces, {A, B}, Instant(1.0))
    assert (work.order(B).repeat, work.order(B).deliver) == (((0, 0),), ())
    assert work.record(A, 1, [m.Sum(number=1, microbatches=((0, 0),))], [0])
    assign_microbatches(work, paces, {A, B}, Instant(1.5))
    assert (work.order(B).repeat, work.order(B).deliver) == ((), (1,))


@pytest.mark.parametrize("slices", [(SLICE, SLICE), (m.Slice(sha256=Sha256("../key"), size_bytes=1),)])
def test_slices_that_others_could_not_use_are_not_passed_on(slices: tuple[m.Slice, ...]) -> None:
    work = MicrobatchAssignment(1, 1, 1)
    work.join(A)
    work.give(A, 1)
    assert not work.record(A, 1, [m.Sum(number=1, microbatches=((0, 0),), slices=slices)], [0])
    assert not work.written


# --- versions -----------------------------------------------------------------------------------------------


def published(step: int, version: str, *, complete: bool = False, change: bool = True) -> m.Published:
    found = [
        m.Weights(step=step, version=version, before=before, slices=(SLICE,))
        for before, wanted in ((f"v{step - 1}", change), ("", complete))
        if wanted
    ]
    return m.Published(session=SessionId("s"), instance=Instance(2), step=step, version=version, weights=tuple(found))


def test_the_way_to_the_newest_weights() -> None:
    versions = WeightVersions(3)
    assert versions.record(UPDATER, published(0, "v0", complete=True, change=False), UPDATERS)
    for step in range(1, 6):
        assert versions.record(UPDATER, published(step, f"v{step}"), UPDATERS)
        assert versions.record(UPDATER, published(step, f"v{step}"), UPDATERS) is None
    assert [w.step for w in versions.path("v2") or ()] == [3, 4, 5]
    assert versions.path("v5") == ()
    assert versions.path("") is versions.path("v1") is None  # The complete weights are too old.
    versions.record(UPDATER, published(5, "v5", complete=True), UPDATERS)
    assert [(w.step, w.complete) for w in versions.path("") or ()] == [(5, True)]
    assert versions.is_near("v4")
    assert not versions.is_near("")


def test_weights_that_only_a_lost_updater_had_are_not_named() -> None:
    versions = WeightVersions(3)
    versions.record(A, published(0, "v0", complete=True, change=False), [A, B])
    versions.record(B, published(0, "v0", change=False), [A, B])
    assert versions.path("")
    versions.agreed([B])
    assert versions.path("") is None


def test_two_updaters_have_to_agree() -> None:
    versions, both = WeightVersions(3), [A, B]
    assert versions.record(A, published(0, "one", complete=True), both) is None
    assert not versions.differ(both)
    assert versions.record(B, published(0, "other", complete=True), both) is None
    assert versions.differ(both)
    assert versions.agreed([A]) is not None


@pytest.mark.parametrize(("ready", "shares"), [(100, {"gpu": 10}), (2, {"gpu": 10}), (0, {})])
def test_a_capped_share_does_not_grow_while_others_load_the_weights(ready, shares):
    speed = Throughput(seconds=4.0)
    assert fair_shares({"gpu": speed}, [speed] * ready, 100, 1000) == shares


def test_the_longest_microbatch_goes_first_and_to_the_fastest_contributor() -> None:
    work = MicrobatchAssignment(1, 4, 1, sizes=(0.5, 0.25, 3.0, 0.25))
    paces = {A: Throughput(seconds=2.0), B: Throughput(seconds=1.0)}
    for peer in paces:
        work.join(peer)
    assign_microbatches(work, paces, set(paces), Instant(0.0))
    assert (given(work, A), given(work, B)) == ((0, 1), (2,))
    assert not paces[B].overdue(work.size_of(given(work, B)), Instant(3.5)), "a long example takes long"
    work.lost(B)
    assert work.waiting == [2, 3]
