"""Which PNodes answer for a model: the best one, more while questions wait, others after a loss, and new weights beside the old ones."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from hypothesis import Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from dcnr.base.limits import Limits
from dcnr.community.membership.community import Community
from dcnr.community.membership.liveness import Pulse
from dcnr.community.membership.roster import Node
from dcnr.community.trust.readers import PUBLIC_DATA, Privacy
from dcnr.community.trust.standing import Standing
from dcnr.devtools.sim.releases import a_release
from dcnr.errors import DCNRError, UnknownName
from dcnr.ids import Incarnation, Instance, PeerId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.inference_memory import memory
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import FEATURES, Recipe
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import gpt
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.draws import AuditDraws
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.idleness import why_idle
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.orchestrator.owner import Owner
from dcnr.orchestrator.placement.planner import Planner
from dcnr.orchestrator.steps.targets import Targets
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Emit, Instant, Respond, Send
from dcnr.protocol.session.checkpoint import CheckpointManifest, StoredState
from dcnr.protocol.session.log import Author, SessionState
from dcnr.protocol.session.release import weights_key
from tests.orchestrator.test_session_log import ME
from tests.records import RECORD
from tests.runtime.transport.community import community
from tests.scenarios.stage import Stage

LIMITS = Limits(heartbeat_interval_s=2.0)
NETWORK = analyse(gpt(layers=1, dim=8, heads=2, vocab=90, context=40).definition())
ROOM = 1 << 30


@dataclass
class Bench:
    """An orchestrator's part, and PNodes that a test plays."""

    effects: Effects = field(init=False)
    network: Model = NETWORK
    asked: dict[PeerId, dict[str, m.ServeModel]] = field(default_factory=dict)
    """What PNodes were told to serve, and not to end, by its id."""
    told: dict[int, m.Replicas] = field(default_factory=dict)
    """The newest message to each follower."""
    refused: list[m.Refusal] = field(default_factory=list)
    events: list[Emit] = field(default_factory=list)
    step: int = 1
    """Of the newest checkpoint."""
    error: DCNRError | None = None
    released: bool = False
    community: Community | None = None
    weights: Privacy = PUBLIC_DATA

    def __post_init__(self) -> None:
        self.effects = Effects(
            author=Author(peer=ME.peer, incarnation=ME.incarnation),
            secret=b"0" * 32,
            limits=LIMITS,
            community=self.community,
        )
        self.models = ServedModels(self.effects)
        record = replace(RECORD, network=self.network.id, network_name="words", recipe=Recipe(steps=1))
        self.owner = Owner(
            effects=self.effects,
            planner=Planner(self.effects, None),
            id=record.id,
            record=record,
            model=self.network,
            state=SessionState(),
            targets=Targets({}),
            evaluate=lambda *_: None,
            auditors=Auditors(self.effects, AuditDraws(self.effects, lambda: False), None),
            superseded=lambda owner: None,
        )
        self.owner.access.standing = Standing(privacy=self.weights)

    def join(self, name: str, gflops: float = 10.0, operator: str = "", person: str = "", **changed: Any) -> PeerId:
        peer = PeerId(name)
        capabilities = m.Capabilities(
            cores=1,
            memory_bytes=ROOM,
            architecture="x",
            numeric_class="c",
            class_facts=(),
            gflops=gflops,
            threads=1,
            features=tuple(FEATURES),
        )
        self.effects.nodes[peer] = Node(
            descriptor=m.Descriptor(
                peer=peer,
                incarnation=Incarnation(boot=1, nonce=name),
                role="pnode",
                addresses=(f"{name}:1",),
                version_min=1,
                version_max=1,
            ),
            capabilities=replace(capabilities, **changed),
            pulse=Pulse(heard_at=Instant(0.0)),
            linked=True,
            operator=operator,
            person=person,
            operator_known=True,
        )
        self.asked[peer] = {}
        self.look()
        return peer

    def lose(self, peer: PeerId) -> None:
        self.effects.nodes[peer].gone, self.effects.nodes[peer].servings = True, ()
        self.asked[peer] = {}
        self.look()

    async def _find(self, name: str, precision: str) -> ModelVersion:
        if self.error is not None:
            raise self.error
        states = {
            vnode: StoredState(
                sha256=Sha256(f"{self.step:064x}"), size_bytes=100, version=self.step, instance=Instance(0)
            )
            for vnode, info in self.network.vnodes.items()
            if info.parameters
        }
        manifest = CheckpointManifest(step=self.step, states=states, losses=(), previous=None)
        return ModelVersion(
            effects=self.effects,
            source=ModelSource.of_session(self.owner),
            step=self.step,
            manifest=manifest,
            precision=precision,
            tokenizer=None,
            release=None,
            released=self.released,
        )

    def follow(self, request: int = 1, **changed: Any) -> None:
        message = m.FollowReplicas(target="it", **changed)
        self.effects.flows.start(self.models.follow(request, message, self._find))
        self.settle()

    def look(self) -> None:
        self.models.reconcile()
        self.settle()

    def wait(self, seconds: float, then: Callable[[], None] = lambda: None) -> None:
        """Let time pass in steps of heartbeats, with ``then`` after each."""
        for _ in range(math.ceil(seconds / LIMITS.heartbeat_interval_s)):
            self.effects.now = Instant(self.effects.now + LIMITS.heartbeat_interval_s)
            self.effects.run_timers()
            self.settle()
            then()

    def settle(self) -> None:
        out, self.effects.out[:] = list(self.effects.out), []
        for effect in out:
            match effect:
                case Send(peer=peer, message=m.ServeModel() as message):
                    self.asked[peer][message.serving] = message
                case Send(peer=peer, message=m.EndServing(serving=serving)):
                    self.asked[peer].pop(serving, None)
                    node = self.effects.nodes[peer]
                    node.servings = tuple(state for state in node.servings if state.serving != serving)
                case Respond(message=m.Refusal() as refusal):
                    self.refused.append(refusal)
                case Emit():
                    self.events.append(effect)
                case Respond(id=id, message=m.Replicas() as message):
                    if not message.definition:
                        before = self.told[id]
                        assert message.step == before.step, "other weights need their definition"
                        message = replace(message, definition=before.definition)
                    self.told[id] = message
                case _:
                    pass

    def report(self, peer: PeerId, state: str = "ready", **changed: Any) -> None:
        """Let a PNode say the same of everything that it serves."""
        values = {"state": state, "slots": 4, "serving_class": "c", "reserved_bytes": 100} | changed
        self.effects.nodes[peer].servings = tuple(m.ServingState(serving=id, **values) for id in self.asked[peer])
        self.look()

    def serving(self) -> list[str]:
        """PNodes that were told to serve something."""
        return [peer for peer, asked in self.asked.items() if asked]

    def ready(self, request: int = 1) -> list[str]:
        """Those that a follower knows."""
        return [replica.peer for replica in self.told[request].replicas if replica.state == "ready"]


def test_the_fastest_pnode_with_room_answers() -> None:
    bench = Bench()
    bench.join("slow", 1.0)
    fast = bench.join("fast", 9.0)
    bench.join("small", 99.0, memory_bytes=1 << 20)
    bench.follow()
    assert (bench.serving(), bench.ready()) == (["fast"], [])
    (message,) = bench.asked[fast].values()
    assert {state.vnode for state in message.states} == {v for v, info in NETWORK.vnodes.items() if info.parameters}
    bench.report(fast, "loading", progress=0.5)
    assert bench.told[1].replicas[0].progress == 0.5
    bench.report(fast, tokens_per_s=33.0)
    (replica,) = bench.told[1].replicas
    assert (replica.token, replica.tokens_per_s, replica.addresses) == (message.token, 33.0, ("fast:1",))
    assert bench.told[1].context == 40


def precisions(bench: Bench) -> dict[str, list[str]]:
    return {peer: [message.precision for message in bench.asked[PeerId(peer)].values()] for peer in bench.serving()}


def test_a_precision_that_was_asked_for_is_never_replaced() -> None:
    bench = Bench()
    bench.join("one")
    bench.follow(precision="int8")
    bench.join("two", 99.0)
    bench.follow(2, precision="fp16")
    assert "fp16" in [precision for each in precisions(bench).values() for precision in each]


def test_an_order_is_repeated_until_it_arrives_and_while_it_is_needed() -> None:
    bench = Bench()
    peer = bench.join("one")
    bench.follow()
    bench.asked[peer].clear()  # The link broke.
    bench.wait(LIMITS.resend_after_s)
    assert bench.serving() == ["one"]
    bench.report(peer)
    bench.asked[peer].clear()
    bench.wait(LIMITS.serving_ttl_s / 2)
    assert bench.serving() == ["one"], "otherwise the PNode ends it"
    bench.models.gone(1)
    bench.asked[peer].clear()
    bench.wait(LIMITS.serving_ttl_s)
    assert bench.serving() == []
    assert bench.owner.commits.held == []
    assert not bench.effects.flows.everywhere


def test_a_replica_that_a_pnode_has_kept_is_not_announced_again_for_the_next_client() -> None:
    bench = Bench()
    peer = bench.join("one")
    for request in (1, 2, 3):
        bench.follow(request)
        bench.report(peer)
        assert bench.ready(request) == ["one"]
        bench.models.gone(request)
    assert [event.kind for event in bench.events] == ["replica_added"]
    bench.effects.nodes[peer].servings = ()  # It has unloaded the model.
    bench.follow(4)
    assert [event.kind for event in bench.events] == ["replica_added"] * 2


def test_in_a_community_strangers_answer_what_certified_pnodes_have_no_time_or_memory_for() -> None:
    bench = Bench(community=community())
    own = bench.join("own", 1.0, operator="o")
    other = bench.join("other", 9.0)
    bench.follow(privacies=(PUBLIC_DATA,))
    assert bench.serving() == ["own"]
    bench.report(own)
    bench.wait(LIMITS.rebalance_every_s)
    assert bench.serving() == ["own"], "however fast others are"
    bench.report(own, open=4, waiting=2)
    assert bench.serving() == ["own", "other"]
    bench.report(other)
    assert {replica.peer: replica.audited for replica in bench.told[1].replicas} == {own: False, other: True}
    bench.report(own)
    bench.wait(LIMITS.serving_ttl_s + LIMITS.rebalance_every_s, lambda: bench.report(own))
    assert bench.serving() == ["own"], "the faster one is not needed any more"
    bench.lose(own)
    assert bench.serving() == ["other"]
    bench.report(other)
    bench.join("new", 1.0, operator="o")
    bench.wait(LIMITS.rebalance_every_s + 2, lambda: bench.report(other))
    assert bench.serving() == ["other", "new"]


def test_a_distrusted_pnode_answers_nothing_and_clients_know_it() -> None:
    bench = Bench(community=community())
    first, _ = bench.join("first", 9.0), bench.join("second", 1.0)
    bench.follow(privacies=(PUBLIC_DATA,))
    bench.report(first)
    assert (bench.serving(), bench.told[1].distrusted) == (["first"], ())
    bench.effects.nodes.distrust(first, bench.effects.limits.quarantine_first_s)
    bench.look()
    assert (bench.serving(), bench.told[1].distrusted) == (["second"], ("first",))
    bench.effects.nodes["second"].quarantine = "its results were wrong"
    bench.look()
    assert (bench.serving(), bench.told[1].distrusted) == ([], ("first", "second"))
    assert "not trusted at the moment" in bench.told[1].reason
    bench.wait(LIMITS.quarantine_first_s)
    assert (bench.serving(), bench.told[1].distrusted) == (["first"], ("second",)), "its quarantine has not ended"


def test_lost_and_paused_pnodes_are_replaced() -> None:
    bench = Bench()
    first, second, third = (bench.join(name, speed) for name, speed in (("a", 9.0), ("b", 8.0), ("c", 7.0)))
    bench.follow()
    bench.report(first)
    bench.lose(first)
    assert (bench.ready(), bench.serving()) == ([], ["b"])
    bench.report(second)
    bench.effects.nodes[second].leaving = True
    bench.look()
    assert (bench.ready(), bench.serving()) == (["b"], ["b", "c"]), "it answers until the other one can"
    bench.report(third)
    assert (bench.ready(), bench.serving()) == (["c"], ["c"])


def test_the_replica_that_a_paused_pnode_has_ended_does_not_count_as_loading() -> None:
    bench = Bench()
    only = bench.join("a")
    bench.follow()
    bench.report(only)
    bench.effects.nodes[only].leaving, bench.effects.nodes[only].servings = True, ()
    bench.look()
    (told,) = bench.told.values()
    assert not told.replicas
    assert "paused" in told.reason


def test_a_pnode_that_returns_with_its_replica_answers_while_the_replacement_loads() -> None:
    bench = Bench()
    first, second = bench.join("a", 9.0), bench.join("b", 8.0)
    bench.follow()
    bench.report(first)
    bench.lose(first)
    bench.report(second, "loading")
    bench.effects.nodes[first].gone = False
    bench.look()
    assert bench.serving() == ["b"], "without the model, it would only load it too"
    bench.effects.nodes[first].servings = (replace(bench.effects.nodes[second].servings[0], state="ready"),)
    bench.wait(LIMITS.serving_retry_s / 4)
    assert bench.ready() == ["a"]


def test_one_that_loads_for_long_does_not_keep_others_from_answering() -> None:
    bench = Bench()
    slow, fast = bench.join("a", 9.0), bench.join("b", 8.0)
    bench.join("c", 7.0)
    bench.follow()
    bench.report(slow, "loading", progress=0.01)
    bench.wait(LIMITS.serving_retry_s / 2)
    assert bench.serving() == ["a"]
    bench.wait(LIMITS.serving_retry_s)
    assert bench.serving() == ["a", "b"]
    bench.report(fast, "loading", progress=0.01)
    bench.wait(3 * LIMITS.serving_retry_s)
    assert bench.serving() == ["a", "b"]
    bench.report(fast)
    assert bench.ready() == ["b"]


def test_one_that_fails_is_not_asked_again_for_a_while() -> None:
    bench = Bench()
    peer = bench.join("one")
    bench.follow()
    bench.report(peer, "failed", reason="its disk is full")
    assert "its disk is full" in bench.told[1].reason
    assert bench.serving() == []
    bench.wait(LIMITS.serving_retry_s + 1)
    assert bench.serving() == ["one"]


def test_one_that_finishes_its_last_answers_can_begin_again_after_that() -> None:
    bench = Bench()
    peer = bench.join("a", 9.0)
    bench.follow()
    bench.report(peer, "ending", reason="it is drained")
    assert "finishing its last requests" in bench.told[1].reason
    assert [(event.kind, event.data["reason"]) for event in bench.events[-1:]] == [("replica_ended", "it is drained")]
    bench.asked[peer].clear()
    bench.report(peer)
    assert bench.serving() == ["a"]
    bench.report(peer, "ending")
    bench.join("b", 1.0)
    assert bench.serving() == ["a", "b"]


def test_a_client_that_reaches_nobody_gets_another_pnode() -> None:
    bench = Bench()
    first = bench.join("a", 9.0)
    bench.join("b", 1.0)
    bench.follow()
    bench.report(first)
    bench.follow(2, avoid=(first,))
    assert bench.serving() == ["a", "b"]


def test_the_only_client_that_reaches_nobody_gets_another_pnode() -> None:
    """It asks anew, so nobody follows the model in between."""
    bench = Bench()
    first, second = bench.join("a", 9.0), bench.join("b", 1.0)
    bench.follow()
    bench.report(first)
    for request in (2, 3):
        bench.models.gone(request - 1)
        bench.follow(request, avoid=(first,))
        bench.report(second)
        assert bench.ready(request) == ["b"]
        bench.wait(3 * LIMITS.serving_ttl_s)
    bench.lose(second)
    bench.models.gone(3)
    bench.follow(4, avoid=(first,))
    bench.report(first)
    assert bench.ready(4) == ["a"], "there is no other"


def test_there_are_more_replicas_while_questions_wait() -> None:
    bench = Bench()
    first, second = bench.join("a", 9.0), bench.join("b", 8.0)
    bench.join("c", 7.0)
    bench.follow()
    bench.report(first, open=4)
    assert bench.serving() == ["a"]
    bench.report(first, open=1, waiting=1)  # Its KV cache is full.
    assert bench.serving() == ["a", "b"]
    bench.report(first, open=4)
    bench.report(second, open=2)
    assert bench.serving() == ["a", "b"]
    bench.wait(2 * LIMITS.serving_ttl_s)
    assert bench.serving() == ["a", "b"], "both are needed"
    bench.report(first, open=1)
    bench.report(second)
    bench.wait(LIMITS.serving_ttl_s / 2)
    assert bench.serving() == ["a", "b"]
    bench.wait(LIMITS.serving_ttl_s)
    assert bench.serving() == ["a"]


@pytest.mark.parametrize("gateway_reports", [True, False])
def test_the_queue_of_a_gateway_brings_all_pnodes_into_use_until_it_ends(gateway_reports: bool) -> None:
    """Either the gateway reports its load, and the replicas none. Or they report all that it admits: one more than their slots."""
    bench, slots = Bench(), LIMITS.max_num_seqs
    peers = [bench.join(name) for name in "abcdefgh"]
    bench.follow()
    bench.follow(2, load=200 if gateway_reports else 0, preemptible=True)

    def report(load: int) -> None:
        for number, peer in enumerate(bench.serving()):
            bench.report(peer, slots=slots, open=load, waiting=int(load > 0 and number == 0))

    bench.wait(2 * LIMITS.serving_ttl_s, lambda: report(0 if gateway_reports else slots))
    bench.models.gone(2)
    assert bench.ready() == peers
    bench.wait(LIMITS.serving_ttl_s / 2, lambda: report(0))
    assert bench.ready() == peers, "a pause is no end"
    bench.wait(LIMITS.serving_ttl_s + len(peers) * LIMITS.rebalance_every_s, lambda: report(0))
    assert bench.serving() == ["a"]
    assert [event.kind for event in bench.events].count("replica_added") == len(peers)


def test_the_loads_of_two_gateways_add_up_and_get_no_more_replicas_than_they_fill() -> None:
    bench = Bench()
    for name in "abcdefgh":
        bench.join(name)
    for request in (1, 2):
        bench.follow(request, load=6)
    bench.wait(2 * LIMITS.serving_ttl_s, lambda: [bench.report(peer, open=2) for peer in bench.serving()])
    assert bench.ready() == ["a", "b", "c"]


def test_a_much_faster_pnode_takes_over() -> None:
    bench = Bench()
    slow = bench.join("slow", 2.0)
    bench.follow()
    bench.report(slow)
    bench.join("hardly faster", 3.0)
    bench.wait(2 * LIMITS.rebalance_every_s)
    assert bench.serving() == ["slow"]
    fast = bench.join("fast", 20.0)
    bench.wait(2 * LIMITS.rebalance_every_s)
    assert bench.serving() == ["slow", "fast"]
    bench.report(fast)
    bench.wait(LIMITS.serving_ttl_s + 2 * LIMITS.rebalance_every_s)
    assert bench.serving() == ["fast"]


def test_another_machine_has_the_model_too() -> None:
    """If it has much memory, and not before somebody answers."""
    bench = Bench()
    first = bench.join("a", 9.0, hostname="one")
    bench.join("b", 8.0, hostname="one")
    bench.join("c", 7.0, hostname="small", memory_bytes=bench.owner.effects.limits.serving_overhead_bytes * 3 // 2)
    spare = bench.join("d", 6.0, hostname="two")
    bench.follow()
    assert bench.serving() == ["a"]
    bench.report(first)
    bench.wait(2 * LIMITS.rebalance_every_s)
    assert bench.serving() == ["a", "d"]
    bench.report(spare)
    bench.wait(3 * LIMITS.serving_ttl_s)
    assert bench.serving() == ["a", "d"]
    bench.step = 2
    bench.wait(LIMITS.serving_renewal_s + LIMITS.rebalance_every_s)
    bench.report(first)
    assert (bench.told[1].step, bench.ready()) == (2, ["a"]), "newer weights do not wait for it"
    bench.wait(2 * LIMITS.rebalance_every_s)
    bench.report(spare)
    bench.lose(first)
    assert bench.ready() == ["d"]


def test_newer_checkpoints_are_loaded_beside_the_old_one_and_rarely() -> None:
    bench = Bench()
    peer = bench.join("one")
    bench.follow()
    bench.report(peer, open=1)
    bench.step = 2
    bench.wait(LIMITS.serving_renewal_s - 10)
    assert bench.told[1].step == 1
    assert bench.owner.commits.held == [1]
    bench.wait(20)
    assert (bench.ready(), len(bench.asked[peer])) == (["one"], 2)
    bench.report(peer)
    assert (bench.told[1].step, bench.ready(), len(bench.asked[peer])) == (2, ["one"], 1)
    assert bench.owner.commits.held == [2]


def test_a_promoted_release_answers_at_once() -> None:
    bench = Bench(released=True)
    peer = bench.join("one")
    bench.follow()
    bench.report(peer)
    bench.step = 2
    bench.wait(2 * LIMITS.serving_poll_s)
    bench.report(peer)
    assert bench.told[1].step == 2


def test_newer_weights_have_room_for_all_answers_before_they_take_over() -> None:
    """Otherwise questions would wait for half as many PNodes as before."""
    bench = Bench(released=True)
    first, second = bench.join("a", 9.0), bench.join("b", 8.0)
    bench.follow()
    bench.report(first, open=4, waiting=2)
    bench.report(second, open=2)
    (old,) = bench.asked[first]
    bench.step = 2

    def load(*peers: PeerId) -> None:
        for peer in peers:
            node = bench.effects.nodes[peer]
            values = {"state": "ready", "slots": 4, "serving_class": "c"}
            node.servings = tuple(
                m.ServingState(serving=id, open=3 * (id == old), **values) for id in bench.asked[peer]
            )
        bench.look()

    bench.wait(2 * LIMITS.serving_poll_s)
    assert [len(asked) for asked in bench.asked.values()] == [2, 1]
    load(first)
    assert [len(asked) for asked in bench.asked.values()] == [2, 2]
    assert bench.told[1].step == 1
    load(second)
    assert (bench.told[1].step, bench.ready()) == (2, ["a", "b"])


def test_weights_that_cannot_be_loaded_do_not_replace_others() -> None:
    bench = Bench(released=True)
    peer = bench.join("one")
    bench.follow()
    bench.report(peer)
    (old,) = bench.asked[peer]
    bench.step = 2
    bench.wait(2 * LIMITS.serving_poll_s)
    node = bench.effects.nodes[peer]
    node.servings = tuple(
        m.ServingState(serving=id, state="ready" if id == old else "failed", reason="a file is broken")
        for id in bench.asked[peer]
    )
    assert len(node.servings) == 2
    bench.look()
    bench.wait(LIMITS.serving_retry_s / 2)
    assert (bench.told[1].step, bench.ready(), list(bench.asked[peer])) == (1, ["one"], [old])


def test_without_room_for_both_the_old_weights_go_when_nobody_waits() -> None:
    bench = Bench(released=True)
    peer = bench.join("one")
    bench.follow()
    bench.report(peer, reserved_bytes=ROOM, open=1)
    bench.step = 2
    bench.wait(3 * LIMITS.serving_poll_s)
    assert (bench.told[1].step, bench.ready()) == (1, ["one"])
    node = bench.effects.nodes[peer]
    assert bench.models.replica_warnings() == ()
    node.foreign_bytes = ROOM  # As a heartbeat says.
    bench.report(peer, reserved_bytes=ROOM)
    node.foreign_bytes = 0
    bench.wait(1)
    assert len(bench.asked[peer]) == 1
    bench.report(peer)
    assert (bench.told[1].step, bench.ready()) == (2, ["one"])


def test_a_name_that_is_gone_is_refused() -> None:
    bench = Bench(released=True)
    bench.join("one")
    bench.follow()
    bench.error = UnknownName("it was deleted")
    bench.wait(2 * LIMITS.serving_poll_s)
    assert bench.serving() == []
    assert not bench.effects.flows.everywhere


@pytest.mark.parametrize(
    ("changed", "reason"),
    [
        ({"memory_bytes": 10}, "1 PNode: less free memory than the "),
        ({"node_types": ("linear 1",)}, "1 PNode: without the node types of this model"),
    ],
)
def test_the_reason_says_what_is_missing(changed: dict[str, Any], reason: str) -> None:
    bench = Bench()
    bench.follow()
    assert bench.told[1].reason.startswith("no PNode is connected")
    peer = bench.join("one", **changed)
    assert bench.told[1].reason.startswith(reason)
    bench.join("two")
    assert bench.serving() == ["two"]
    assert peer not in bench.serving()


def test_real_pnodes_and_orchestrators_agree_about_replicas() -> None:
    """A release answers, its PNode is killed, and another release is promoted. A client always knows who answers for which weights."""
    stage = Stage(pnodes=3, recipe=Recipe(steps=1), client_at_s=100.0)
    stage.run_for(1.0)
    stage.ask(m.CreateNetwork(definition=canonical_json(NETWORK.definition)))
    stateful = [vnode for vnode, info in rewritten(NETWORK, TRAINING).vnodes.items() if info.parameters]

    def promote(name: str) -> str:
        objects = {vnode: f"{name} {vnode}".encode() for vnode in stateful}
        release = a_release(name, NETWORK, objects)
        stage.world.store.objects.update({weights_key(one.sha256): objects[v] for v, one in release.weights.items()})
        stage.ask(m.CreateRelease(description=release.to_bytes()))
        stage.ask(m.PromoteSession(session="", step=0, release=name))
        return release.id

    def ready() -> list[m.Replica]:
        return [replica for replica in told[-1].replicas if replica.state == "ready"] if told else []

    told: list[m.Replicas] = []
    first = promote("first")
    stage.world.request(stage.orchestrator, m.FollowReplicas(target="current"), lambda news, _: told.append(news))
    stage.run_till(lambda: ready())
    assert told[-1].release == first
    answering = ready()[0].peer
    stage.kill(next(pnode for pnode in stage.pnodes if pnode.peer == answering))
    stage.run_till(lambda: ready() and ready()[0].peer != answering)
    known = len(told)
    second = promote("second")
    stage.run_till(lambda: told[-1].release == second)
    assert all(any(replica.state == "ready" for replica in news.replicas) for news in told[known:])  # A spare may load.
    assert all(replica.state == "ready" for replica in told[-1].replicas)


class Anything(RuleBasedStateMachine):
    """PNodes come, go, pause, fill up and fail; clients and weights change. Whoever follows has an answer whenever there can be one."""

    def __init__(self) -> None:
        super().__init__()
        self.bench = Bench(released=True)
        self.count = 0

    @rule(gflops=st.floats(1.0, 100.0))
    def joins(self, gflops: float) -> None:
        self.count += 1
        self.bench.join(f"p{self.count}", gflops)

    def _some(self, data: Any) -> PeerId | None:
        here = [peer for peer, node in self.bench.effects.nodes.items() if not node.gone]
        return data.draw(st.sampled_from(here)) if here else None

    @rule(data=st.data())
    def is_lost(self, data: Any) -> None:
        if (peer := self._some(data)) is not None:
            self.bench.lose(peer)

    @rule(data=st.data(), on=st.booleans())
    def is_paused(self, data: Any, on: bool) -> None:
        if (peer := self._some(data)) is not None:
            self.bench.effects.nodes[peer].leaving = on
            self.bench.look()

    @rule(data=st.data(), state=st.sampled_from(["loading", "ready", "failed"]), waiting=st.integers(0, 2))
    def reports(self, data: Any, state: str, waiting: int) -> None:
        if (peer := self._some(data)) is not None:
            self.bench.report(peer, state, waiting=waiting)

    @rule(request=st.integers(1, 3))
    def follows(self, request: int) -> None:
        if request not in self.bench.told:
            self.bench.follow(request)

    @rule(request=st.integers(1, 3))
    def leaves(self, request: int) -> None:
        if self.bench.told.pop(request, None) is not None:
            self.bench.models.gone(request)

    @rule()
    def is_promoted(self) -> None:
        self.bench.step += 1

    @rule(seconds=st.sampled_from([1.0, 10.0, 130.0]))
    def time_passes(self, seconds: float) -> None:
        self.bench.wait(seconds)

    @precondition(lambda self: self.bench.told)
    @rule()
    def everybody_does_his_part(self) -> None:
        """PNodes load what they are told. Then there are answers with the newest weights, if any PNode can give them."""
        bench = self.bench

        def load() -> None:
            for peer in bench.serving():
                bench.report(peer, "ending" if bench.effects.nodes[peer].leaving else "ready")

        bench.wait(LIMITS.serving_retry_s + 3 * LIMITS.serving_poll_s, load)
        possible = any(node.available for node in bench.effects.nodes.values())
        for request, told in bench.told.items():
            assert bool(bench.ready(request)) == possible
            assert bool(told.reason) == (not possible)
            assert told.step == bench.step or not possible

    @invariant()
    def nobody_is_named_who_cannot_answer(self) -> None:
        for told in self.bench.told.values():
            for replica in told.replicas:
                assert self.bench.effects.nodes[replica.peer].usable
                assert replica.serving in self.bench.asked[replica.peer]


TestAnything = Anything.TestCase
# To explain a failure, hypothesis would trace every line.
TestAnything.settings = settings(
    max_examples=20, stateful_step_count=12, deadline=None, phases=set(Phase) - {Phase.explain}
)


def line(peer: str, round_trip_s: float, bytes_per_s: float = 0.0) -> dict[PeerId, m.LineSpeed]:
    return {PeerId(peer): m.LineSpeed(peer=PeerId(peer), round_trip_s=round_trip_s, bytes_per_s=bytes_per_s)}


def test_a_pnode_with_a_slow_line_does_not_answer() -> None:
    bench = Bench()
    slow, far = bench.join("slow line", 9.0), bench.join("far", 8.0)
    bench.join("near", 7.0)
    bench.effects.nodes[slow].links = line("o", 0.01, bytes_per_s=1_000.0)
    bench.effects.nodes[far].latency_s = 0.4
    bench.follow()
    assert bench.serving() == ["near"]


def test_a_model_is_split_between_pnodes_that_are_near_each_other() -> None:
    network = analyse(gpt(layers=4, dim=8, heads=2, vocab=90, context=40).definition())
    bench = Bench(network=network)
    whole = memory(network, "int8", LIMITS)
    for name in "abcd":
        peer = bench.join(name, memory_bytes=whole.fixed + whole.least - 1)
        bench.effects.nodes[peer].latency_s = 0.05
    bench.effects.nodes[PeerId("b")].links = line("d", 0.001)
    bench.follow()
    assert bench.serving() == ["b", "d"]


def test_a_model_that_fits_on_no_pnode_is_split() -> None:
    network = analyse(gpt(layers=4, dim=8, heads=2, vocab=90, context=40).definition())
    bench = Bench(network=network)
    whole = memory(network, "int8", LIMITS)
    size = whole.fixed + whole.least - 1
    for name in "abc":
        bench.join(name, memory_bytes=size)
    bench.follow()
    orders = {peer: order for peer, asked in bench.asked.items() for order in asked.values()}
    first, second = orders  # As few as possible.
    order = orders[first]
    assert [part.host.peer for part in order.parts] == [first, second]
    split = [vnode for part in order.parts for vnode in part.vnodes]
    assert len(split) == len(set(split))
    states = {state.vnode for order in orders.values() for state in order.states}
    assert states == {vnode for vnode, info in network.vnodes.items() if info.parameters}
    for number, peer in enumerate((first, second)):
        part = memory(network, "int8", LIMITS, order.parts[number].vnodes, order.positions)
        assert part.fixed + part.least <= size
        assert bench.ready() == []
        bench.report(peer)
    (replica,) = bench.told[1].replicas
    assert (replica.peer, replica.state, replica.serving) == (first, "ready", order.serving)
    bench.lose(second)
    assert order.serving not in bench.asked[first]
    assert bench.serving() == ["a", "c"], "another one takes over"


@pytest.mark.parametrize("ends", [True, False])
def test_only_the_pnode_that_replaces_a_lost_stage_gets_other_weights(ends: bool) -> None:
    network = analyse(gpt(layers=4, dim=8, heads=2, vocab=90, context=40).definition())
    bench, whole = Bench(network=network), memory(network, "int8", LIMITS)
    for name, gflops in zip("abcd", (10.0, 10.0, 10.0, 50.0), strict=True):
        bench.join(name, gflops, memory_bytes=whole.fixed + whole.least - 1)
        if name == "b":
            bench.follow()

    def weights() -> dict[str, set[str]]:
        return {
            peer: {s.vnode for s in order.states} for peer, asked in bench.asked.items() for order in asked.values()
        }

    before, survivor = weights(), bench.effects.nodes[PeerId("b")]
    assert before["a"] & before["b"] <= {"embedder"}, "only the tied head needs another stage's weights"
    for peer in before:
        bench.report(PeerId(peer))
    old, survivor.foreign_bytes = survivor.servings, whole.fixed
    bench.lose(PeerId("a"))
    survivor.servings = old
    bench.look()
    assert not weights(), "the memory of the stage that survives is not free yet"
    if ends:
        survivor.servings, survivor.foreign_bytes = (), 0
    else:
        bench.effects.now = Instant(bench.effects.now + LIMITS.stage_silence_s)
    bench.look()
    assert weights() == ({"d": before["a"], "b": before["b"]} if ends else {"c": before["a"], "d": before["b"]})


@pytest.mark.parametrize("change", ["", "lease", "stage", "weights"])
def test_the_next_client_of_a_split_model_gets_its_running_stages_or_equal_ones(change: str) -> None:
    network = analyse(gpt(layers=4, dim=8, heads=2, vocab=90, context=40).definition())
    bench, whole = Bench(network=network), memory(network, "int8", LIMITS)
    peers = [bench.join(name, memory_bytes=whole.fixed + whole.least - 1) for name in "ab"]
    bench.follow()
    for peer in peers:
        bench.report(peer)
    (before,) = bench.asked[peers[0]].values()
    bench.models.gone(1)
    bench.join("faster", 99.0, memory_bytes=whole.fixed + whole.least - 1)
    bench.wait(LIMITS.serving_ttl_s - 5 if change == "lease" else 60)
    bench.step += change == "weights"
    if change == "stage":
        bench.effects.nodes[peers[1]].servings = ()
    bench.follow(2)
    (after,) = bench.asked[peers[0]].values()
    assert (bench.serving(), after.parts) == (peers, before.parts)
    assert (after.serving == before.serving) == (bench.ready(2) == ["a"]) == (not change)


def test_a_pnode_with_too_little_memory_for_a_served_model_is_told_so() -> None:
    bench = Bench()
    peers = bench.join("small", memory_bytes=1), bench.join("large")
    bench.follow()
    small, large = (why_idle(peer, bench.effects.nodes[peer], (), bench.models.sizes()) for peer in peers)
    assert small.startswith("not used to serve 'words': it has less memory than the")
    assert large == ""


def test_a_client_that_leaves_before_the_ledger_is_read_gets_no_replica() -> None:
    world = Bench()
    distrust = Distrust(world.effects, lambda peer, begins: None)
    world.models = ServedModels(world.effects, distrust)
    world.join("one")
    world.follow(1)
    world.follow(2)
    assert not world.told
    world.models.gone(1)
    distrust.ledger_read(())
    world.settle()
    assert list(world.told) == [2]
