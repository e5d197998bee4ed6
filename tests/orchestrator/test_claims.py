"""A model that is only kept loaded, beside training and other models that need its memory."""

from dataclasses import replace

import pytest

from dcnr.base.limits import Limits
from dcnr.cli.planning.candidates import usable
from dcnr.community.trust.readers import PUBLIC_DATA
from dcnr.devtools.sim.releases import a_release
from dcnr.devtools.sim.run import dataset
from dcnr.model.graph import canonical_json
from dcnr.model.inference_memory import memory
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import weights_key
from tests.devtools.sim.test_inference import NETWORK, STATES
from tests.orchestrator.test_replicas import ROOM, Bench
from tests.scenarios.stage import Stage

LIMITS = Limits(
    serving_ttl_s=6.0, serving_retry_s=4.0, serving_poll_s=1.0, recover_wait_s=5.0, serving_overhead_bytes=2 << 30
)
NEEDS = memory(NETWORK, "int8", LIMITS)
TIGHT = NEEDS.fixed + NEEDS.least + 4000
"""Memory for a replica or for training, but not for both."""


class Club(Stage):
    """A subscriber of the last orchestrator keeps a release loaded on the first PNode. A session begins after 20 s."""

    def __init__(self, *sizes, orchestrators=1, preemptible=True, certified=None, session_at_s=20.0, **recipe):
        recipe = Recipe(**{"steps": 12, "batch_size": 2, "microbatches": 2} | recipe)
        super().__init__(
            pnodes=len(sizes),
            recipe=recipe,
            limits=LIMITS,
            client_at_s=session_at_s,
            compute_s=0.5,
            orchestrators=orchestrators,
            certified=certified,
            graph=mlp(4, [256], 4),
        )
        self.world.planner = solve
        for pnode, size in zip(self.pnodes, sizes, strict=True):
            pnode.capabilities = replace(pnode.capabilities, memory_bytes=size, contributing_class="c" * 64)
        self.run_for(1.0)
        self.ask(m.CreateNetwork(definition=canonical_json(NETWORK.definition)))
        other = {vnode: data + b" other" for vnode, data in STATES.items()}
        for name, states in (("words", STATES), ("same", STATES), ("other", other)):
            release = a_release(name, NETWORK, states)
            self.world.store.objects.update({weights_key(one.sha256): states[v] for v, one in release.weights.items()})
            self.ask(m.CreateRelease(description=release.to_bytes()))
        follow = m.FollowReplicas(target="words", preemptible=preemptible, privacies=(PUBLIC_DATA,))
        self.told = self.ask(follow, self.orchestrators[-1])
        self.run_till(lambda: is_ready(self.told))

    def changes(self):
        return [line.partition("replica_")[2] for line in self.lines if "tells: replica_" in line]


def is_ready(updates):
    return any(one.state == "ready" for one in updates[-1].replicas)


@pytest.mark.trial
@pytest.mark.parametrize("orchestrators", [1, 2])
def test_a_kept_model_yields_to_training_and_returns_once(orchestrators):
    club = Club(TIGHT, orchestrators=orchestrators)
    club.run_to_end()
    assert (club.client.ended, club.changes()) == ("finished", ["added", "ended"])
    club.run_till(lambda: is_ready(club.told))
    club.run_for(3 * LIMITS.serving_ttl_s)
    assert club.changes() == ["added", "ended", "added"]


def test_a_kept_model_yields_to_a_contributor_and_does_not_evict_it():
    club = Club(TIGHT, TIGHT // 2, gradient_bits=8)
    club.run_till(lambda: bool(club.pnodes[0].machine.activity().contributes))
    club.run_to_end()
    assert club.changes() == ["added", "ended"]
    club.run_till(lambda: is_ready(club.told))


@pytest.mark.parametrize("trusted_bytes", [TIGHT, TIGHT - 6000], ids=["replica", "auditor"])
def test_no_auditor_of_a_kept_model_takes_the_memory_that_training_needs(trusted_bytes):
    club = Club(trusted_bytes, 3 * TIGHT, certified=1, gradient_bits=8)
    trusted, untrusted = club.pnodes
    assert [bool(one.model.audits) for one in trusted.servings.values()] == [trusted_bytes < TIGHT]
    club.kill(untrusted)  # It comes back as one that serves, but cannot train this model.
    untrusted.capabilities = replace(untrusted.capabilities, numeric_class=INT8_CLASS, contributing_class="")
    club.start(untrusted)
    club.run_to_end()
    assert club.client.ended == "finished"


def test_a_kept_model_stays_beside_training_that_has_room():
    club = Club(2 * TIGHT)
    club.run_to_end()
    assert (club.changes(), is_ready(club.told)) == (["added"], True)


@pytest.mark.parametrize("hopeless", [False, True])
def test_a_model_stays_for_its_turn_or_if_its_memory_would_not_help(hopeless):
    club = Club(TIGHT, preemptible=hopeless)
    club.run_until("orchestrator tells: waiting")
    if hopeless:
        club.world.planner = lambda problem: "no PNode has the node types"
    club.run_for(10.0)
    assert (club.changes(), is_ready(club.told)) == (["added"], True)


def test_a_kept_model_yields_to_a_requested_one():
    club = Club(TIGHT)
    other = club.ask(m.FollowReplicas(target="other"), for_s=12.0)
    assert (is_ready(other), club.changes()) == (True, ["added", "ended", "added"])


def test_a_kept_model_yields_to_a_validation(monkeypatch):
    monkeypatch.setattr("tests.scenarios.stage.dataset", lambda _: replace(dataset(0), validation=dataset(0, 2).train))
    club = Club(TIGHT)
    club.run_to_end()
    club.run_till(lambda: is_ready(club.told))
    assert isinstance(club.ask(m.ValidateSession(session=club.session), for_s=5.0)[-1], m.Validated)


def test_a_kept_name_follows_its_promotions():
    bench = Bench(released=True)
    peer = bench.join("a")
    bench.follow(preemptible=True)
    bench.report(peer)
    bench.step = 2
    bench.wait(10.0, lambda: bench.report(peer))
    assert (bench.told[1].step, bench.ready(), len(bench.asked[peer])) == (2, ["a"], 1)


def test_only_subscribers_that_route_hear_of_every_change_of_the_load():
    bench = Bench()
    first, second = bench.join("a"), bench.join("b")
    bench.follow()
    bench.follow(2, preemptible=True)
    bench.report(first, waiting=1)
    bench.report(second)
    bench.report(second, prefill_tokens=500)
    assert [bench.told[request].replicas[1].prefill_tokens for request in (1, 2)] == [500, 0]


@pytest.mark.parametrize("preemptible", [False, True])
def test_plans_count_the_memory_of_a_kept_model_as_free(preemptible):
    (listed,) = Club(TIGHT, preemptible=preemptible).ask(m.ListNodes())
    assert (usable(listed.nodes)[0].memory_bytes == TIGHT) == preemptible


def test_a_session_says_that_it_waits_for_a_model_with_requests():
    club = Club(TIGHT, preemptible=False)
    club.run_until("orchestrator tells: waiting")
    (session,) = club.orchestrators[0].machine._sessions.owners.values()
    assert "held by served models" in session.reason
    assert "other orchestrators" not in session.reason


def test_a_kept_model_yields_to_a_batch_job_at_once():
    bench = Bench(released=True)
    peer = bench.join("a")
    bench.follow(preemptible=True)
    bench.effects.nodes[peer].foreign_bytes = ROOM
    bench.report(peer, reserved_bytes=ROOM)
    bench.follow(2, precision="fp16", replicas=1)
    bench.look()
    assert not bench.ready()
