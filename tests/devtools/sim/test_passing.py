"""PNodes pass a release on to each other: the real state machines on connections of 10 Mbit/s, with faults."""

from __future__ import annotations

import hashlib
from collections import Counter
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.reachability import near_address, relayed_address
from dcnr.devtools.sim import releases
from dcnr.devtools.sim.bandwidth import Bandwidth, SharedBandwidth, ThrottledDataService
from dcnr.devtools.sim.driver import Conditions, Driver
from dcnr.devtools.sim.process import Process, StartArguments
from dcnr.devtools.sim.run import capabilities_of
from dcnr.devtools.sim.timeline import peer_id
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.model.templates import gpt
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.pnode.audit.misbehavior_names import MISLABELLED, WITHHELD
from dcnr.pnode.pnode import PNodeMachine
from dcnr.protocol import machine as e
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import WeightsObject, description_key, entry_key, weights_key

MB = 1 << 20
HOME = Bandwidth(up_bytes_per_s=1.25e6, down_bytes_per_s=1.25e6)
BASE = {"embedding": 60 * MB, "norm": 4096} | {f"layer{number}": 15 * MB for number in range(12)}
SIZE = sum(BASE.values())
COPY_S = SIZE / HOME.up_bytes_per_s
NETWORK = analyse(gpt(layers=1, dim=4, heads=1, vocab=50, context=40).definition())
SLOW = ("heartbeat_interval_s", "yellow_after_s", "red_after_s", "red_most_s", "lease_s", "home_scan_s")
"""Limits that are stretched, because heartbeats would be most of the events."""


def sha(name: str) -> Any:
    return hashlib.sha256(name.encode()).hexdigest()


class Club(Driver):
    """A founder with a release, and PNodes that are asked to serve it. A replica's process starts when its weights are in the cache."""

    data: ThrottledDataService

    def __init__(self, sizes: dict[str, int] = BASE, line: Bandwidth = HOME, **limits: Any) -> None:
        slowed = replace(LIMITS, **{name: 30 * getattr(LIMITS, name) for name in SLOW} | limits)
        conditions = Conditions(limits=slowed, latency_us=(10_000, 40_000), store_delay_us=(1_000, 5_000))
        super().__init__(conditions, seed=1, planner=lambda problem: "")
        self.sizes = sizes
        self.lines_of = SharedBandwidth(self, 100_000)
        self.data = ThrottledDataService(self, self.store, self.network, {}, self.lines_of)
        self.served: dict[tuple[str, str], float] = {}
        self.heard: Counter[type] = Counter()
        weights: Any = {name: WeightsObject(sha256=sha(name), size_bytes=size) for name, size in sizes.items()}
        release = replace(releases.a_release("base", NETWORK, {}), weights=weights)
        self.store.objects |= {weights_key(sha(name)): name.encode() for name in sizes}
        self.store.objects[description_key(release.id)] = release.to_bytes()
        self.store.objects[entry_key(1)] = json_bytes({"do": "add", "release": release.id, "unix_s": 0.0})
        self.founder = self._add("orchestrator", line)

    def _add(self, role: str, line: Bandwidth, address: str = "{}:1", **fields: Any) -> Process:
        name, peer = f"{role}-{len(self.processes)}", peer_id(self.random.getrandbits(128))

        def build(start: StartArguments) -> Any:
            common: Any = {"peer": peer, "incarnation": start.incarnation, "limits": self.limits, "seed": start.seed}
            if role == "orchestrator":
                return OrchestratorMachine(**common, addresses=(start.address,), secret=start.secret)
            at = (self.founder.address,)
            return PNodeMachine(**common, capabilities=offer, bootstrap=at, fence=None, secret=start.secret)

        offer = capabilities_of(name, "1" * 64, 1 << 30, 1.0)
        process = Process(
            name=name, role=role, peer=peer, address=address.format(name), capabilities=offer, build=build, speed=1.0
        )
        for field, value in ({"local": False} | fields).items():
            setattr(process, field, value)
        self.add(process)
        self.lines_of.connect(name, line)
        self.start(process)
        return process

    def join(self, count: int = 1, line: Bandwidth = HOME, **fields: Any) -> list[Process]:
        joiners = [self._add("pnode", line, **fields) for _ in range(count)]
        self.wait(1)
        self.ask(joiners)
        return joiners

    def ask(self, pnodes: list[Process], serving: str = "base", objects: dict[str, int] | None = None) -> None:
        refs: Any = tuple(
            m.StateRef(vnode=name, sha256=sha(name), size_bytes=size, token="")  # type: ignore[arg-type]
            for name, size in (objects or self.sizes).items()
        )
        order: Any = {"token": "t", "rewrites": (), "session": "s", "precision": "float32", "time_to_live_s": 1e9}
        message = m.ServeModel(serving=serving, definition=canonical_json(NETWORK.definition), states=refs, **order)
        for pnode in pnodes:
            self.served.pop((pnode.name, serving), None)
            self.network.send(self.founder, pnode.peer, message)

    def dismiss(self, pnode: Process, serving: str = "base") -> None:
        self.network.send(self.founder, pnode.peer, m.EndServing(serving=serving))
        self.wait(2 * self.limits.home_scan_s)

    def wait(self, seconds: float) -> None:
        over: list[bool] = []
        self.after(round(1e6 * seconds), lambda: over.append(True))
        self.run(lambda: 1 << 62, lambda: bool(over))

    def finish(self, pnodes: list[Process], serving: str = "base") -> float:
        """Runs until all these PNodes have started their replicas. Returns the seconds that it took."""
        begun_us, left = self.now_us, [(pnode.name, serving) for pnode in pnodes]

        def done() -> bool:
            while left and left[-1] in self.served:
                left.pop()
            return not left

        assert self.run(lambda: begun_us + 20_000 * 10**6, done), left
        return (self.now_us - begun_us) / 1e6

    def copies(self, *senders: Process) -> float:
        """Returns how many copies of the release the founder, or these processes, have uploaded."""
        sent = sum(self.weight_caches.sent_bytes[each.name] for each in senders or (self.founder,))
        return sent / sum(self.sizes.values())

    def line(self, process: Process | None, text: str, thing: Any = None) -> None:
        pass

    def deliver(self, process: Process, event: e.Event) -> None:
        if process.machine is None:
            return
        if isinstance(event, e.Received):
            self.heard[type(event.message)] += 1
        effects = process.machine.handle(e.Instant(self.local_s(process)), event)
        self._arm(process)
        for effect in effects:
            match effect:
                case e.Serve(model=model):
                    self.served[process.name, model.serving] = self.now_us / 1e6
                case e.StopServing(serving=serving):
                    self.after(1, partial(self.deliver, process, e.Served(serving=serving, state="ended")))
                case e.Permit() | e.Persist():
                    pass
                case _:
                    self._perform(process, effect)

    def _equip(self, process: Process) -> None:
        pass

    def _died(self, process: Process, slow: bool) -> None:
        self.data.died(process)


def complete(pnodes: list[Process]) -> bool:
    return all(pnode.weights == {sha(name): name.encode() for name in BASE} for pnode in pnodes)


@pytest.mark.trial
def test_twenty_pnodes_that_join_at_once_cost_one_copy_and_little_more_than_its_time() -> None:
    club = Club()
    pnodes = club.join(20)
    assert club.finish(pnodes) < 2 * COPY_S
    assert complete(pnodes)
    assert club.copies() == 1
    assert club.copies(*pnodes) == 19


@pytest.mark.trial
def test_twenty_pnodes_that_join_one_after_another_cost_one_copy() -> None:
    club = Club()
    for _ in range(20):
        assert club.finish(pnodes := club.join()) < 1.2 * COPY_S
        assert complete(pnodes)
    assert club.copies() == 1


@pytest.mark.trial
def test_sources_that_are_killed_on_the_way_cost_less_than_a_second_copy() -> None:
    club = Club()
    pnodes = club.join(20)
    for _ in range(5):
        club.wait(COPY_S / 6)
        club.stop(victim := max(pnodes, key=club.copies), "killed")
        pnodes.remove(victim)
    assert club.finish(pnodes) < 1.5 * COPY_S
    assert complete(pnodes)
    assert club.copies() < 2


def test_the_founder_serves_again_when_the_only_holder_is_gone() -> None:
    club = Club()
    club.finish(first := club.join())
    second = club.join()
    club.wait(COPY_S / 2)
    club.stop(first[0], "killed")
    club.finish(second)
    assert complete(second)
    assert 1.3 < club.copies() < 1.7


@pytest.mark.trial
@pytest.mark.parametrize("kind", [MISLABELLED, WITHHELD])
def test_sources_that_send_wrong_bytes_or_none_are_avoided(kind: str) -> None:
    club = Club()
    club.finish(liars := club.join(2))
    for liar in liars:
        liar.misbehave = kind
    pnodes = club.join(20)
    assert club.finish(pnodes) < 3 * COPY_S
    assert complete(pnodes)
    assert 1.5 < club.copies() <= 2


def test_a_source_that_stalls_costs_less_than_a_deadline_more() -> None:
    club = Club()
    club.finish(club.join(line=Bandwidth(up_bytes_per_s=1.0, down_bytes_per_s=1.25e6)))
    pnodes = club.join(3)
    assert club.finish(pnodes) < LIMITS.piece_timeout_s + COPY_S
    assert complete(pnodes)
    assert club.copies() == 2


@pytest.mark.trial
def test_slow_uplinks_cost_the_founder_no_more_than_its_second_copy() -> None:
    club, slow = Club(), Bandwidth(up_bytes_per_s=125e3, down_bytes_per_s=1.25e6)
    club.finish(club.join(5, line=slow))
    assert club.copies() <= 2


def test_recipients_that_stall_do_not_block_the_founder() -> None:
    club = Club()
    club.join(2, line=Bandwidth(up_bytes_per_s=1.0, down_bytes_per_s=1.0))
    club.wait(1)
    pnodes = club.join(3)
    assert club.finish(pnodes) < 2 * LIMITS.piece_timeout_s + 2 * COPY_S
    assert complete(pnodes)


@pytest.mark.trial
def test_a_pnode_whose_own_connection_is_too_slow_for_every_deadline_finishes() -> None:
    club = Club({"embedding": 20 * MB})
    club.finish(club.join(8))
    club.finish(club.join(line=Bandwidth(up_bytes_per_s=20e3, down_bytes_per_s=20e3)))


@pytest.mark.trial
def test_pnodes_behind_relays_only_download() -> None:
    club = Club()
    hidden = club.join(16, address=relayed_address("founder", "{}"))  # type: ignore[arg-type]
    assert club.copies() == 0
    reachable = club.join(4)
    assert club.finish([*hidden, *reachable]) < 7 * COPY_S
    assert complete(hidden)
    assert club.copies(*hidden) == 0
    assert club.copies() <= 2


@pytest.mark.trial
def test_a_fast_founder_serves_all_at_once_if_nobody_can_pass_anything_on() -> None:
    club = Club(line=Bandwidth(up_bytes_per_s=125e6, down_bytes_per_s=125e6))
    assert club.finish(club.join(20, address=relayed_address("founder", "{}"))) < 1.2 * COPY_S  # type: ignore[arg-type]


@pytest.mark.trial
def test_each_local_network_behind_a_router_needs_one_copy() -> None:
    club = Club()
    school = club.join(5, address=near_address("198.51.100.1", "{}:1"))
    lab = club.join(5, address=near_address("198.51.100.2", "{}:1"))
    club.finish([*school, *lab])
    assert club.copies() == 2
    assert club.copies(*school) == club.copies(*lab) == 4


def test_the_founders_own_pnodes_upload_nothing_to_other_machines() -> None:
    club = Club()
    club.finish(own := club.join(local=True))
    before = club.copies()
    club.finish(club.join(5))
    assert club.copies(*own) == 0
    assert club.copies() - before == 1


def test_a_paused_pnode_and_one_with_a_tiny_upload_limit_are_not_asked() -> None:
    club = Club()
    club.finish(holders := club.join(2))
    club.deliver(holders[0], e.Pause(on=True))
    club.stop(holders[1], "it gets a limit")
    holders[1].capabilities = replace(holders[1].capabilities, upload_limit_bytes_per_s=20e3)
    club.start(holders[1])
    club.wait(60)
    before = club.copies(*holders)
    club.finish(club.join())
    assert club.copies(*holders) == before


@pytest.mark.trial
def test_a_restarted_orchestrator_learns_who_has_which_pieces() -> None:
    club = Club()
    pnodes = club.join(5)
    club.wait(COPY_S / 2)
    club.stop(club.founder, "killed")
    club.start(club.founder)
    club.finish(pnodes)
    assert club.copies() < 1.3
    club.stop(club.founder, "killed")
    club.start(club.founder)
    club.wait(30)
    before = club.copies()
    club.finish(club.join())
    assert club.copies() == before


def test_a_restarted_pnode_keeps_and_offers_its_cache_and_fetches_only_an_adapter() -> None:
    club = Club(BASE | {"adapter": MB})
    club.sizes = BASE
    club.finish(first := club.join())
    club.stop(first[0], "killed")
    club.start(first[0])
    club.wait(1)
    club.finish(club.join())
    club.ask(first, "tuned", BASE | {"adapter": MB})
    club.finish(first, "tuned")
    assert club.weight_caches.sent_bytes[club.founder.name] == SIZE + MB


def test_the_limit_evicts_only_unused_weights_and_orchestrators_hear_of_it() -> None:
    club = Club(weight_cache_bytes=SIZE // 2)
    (first,) = club.join()
    club.finish([first])
    club.wait(2 * club.limits.home_scan_s)
    assert complete([first])
    club.dismiss(first)
    kept = sum(size for name, size in BASE.items() if sha(name) in first.weights)
    assert SIZE // 4 < kept <= SIZE // 2
    club.finish(club.join())
    assert club.weight_caches.sent_bytes[first.name] == kept
    assert club.heard[m.FetchPiece] == 2 * sum(-(-size // LIMITS.piece_bytes) for size in BASE.values())


def test_weights_that_the_tracker_cannot_cut_are_left_to_the_data_service() -> None:
    club = Club({"good": 20 * MB, "damaged": 20 * MB})
    club.store.damage(weights_key(sha("damaged")), missing=False)
    club.sizes |= {"of a checkpoint": MB}
    club.finish(pnodes := club.join())
    assert list(pnodes[0].weights) == [sha("good")]


def test_a_full_disk_is_reported_before_anything_is_downloaded() -> None:
    club = Club()
    (pnode,) = club.join(full=True)
    club.wait(1)
    (replica,) = pnode.machine.activity().servings
    assert (replica.state, replica.reason) == ("failed", "the disk of its home folder is too full for the model")
    assert not club.heard[m.FetchPiece]


def test_the_pieces_of_a_deleted_release_are_forgotten_and_their_numbers_used_again() -> None:
    club = Club({"shared": 20 * MB, "old": 20 * MB})
    tracker, objects = club.founder.machine._tracker, club.store.objects
    club.finish(first := club.join())
    pieces, (base,) = len(tracker._pieces), tracker._releases.state.known
    loading = club.join()
    sizes = {"shared": 20 * MB, "new": 20 * MB}
    weights: Any = {name: WeightsObject(sha256=sha(name), size_bytes=size) for name, size in sizes.items()}
    release = replace(releases.a_release("next", NETWORK, {}), weights=weights)
    objects |= {weights_key(sha("new")): b"new", description_key(release.id): release.to_bytes()}
    objects[entry_key(2)] = json_bytes({"do": "add", "release": release.id, "unix_s": 0.0})
    objects[entry_key(3)] = json_bytes({"do": "delete", "release": base})
    tracker._effects.flows.start(tracker._releases.fresh())
    club.finish(loading)
    club.wait(2 * club.limits.home_scan_s)
    assert list(tracker._numbers) == [sha("shared")]
    assert tracker._swarm._copies.keys() == tracker._swarm._to_direct.sent.keys() == tracker._pieces.keys()
    sent = club.weight_caches.sent_bytes[club.founder.name]
    club.ask(first + loading, "next", sizes)
    club.finish(first + loading, "next")
    assert sorted(tracker._pieces) == list(range(pieces))
    assert all(pnode.weights[sha("new")] == b"new" for pnode in first + loading)
    assert 20 * MB <= club.weight_caches.sent_bytes[club.founder.name] - sent <= 2 * 20 * MB
