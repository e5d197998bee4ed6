"""Models and sessions that do not fit into a PNode together take turns, and users hear of that at once."""

import re
from dataclasses import replace

import pytest

from dcnr.client.people import PeopleRequests
from dcnr.errors import NoCapacity
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreSpace
from tests.orchestrator.test_claims import LIMITS, TIGHT, Club, is_ready


@pytest.mark.trial
@pytest.mark.parametrize("gradient_bits", [0, 8])
def test_a_requested_model_and_a_session_alternate_until_the_session_has_finished(gradient_bits):
    club = Club(TIGHT, preemptible=False, gradient_bits=gradient_bits, steps=24 if gradient_bits else 12)
    club.world.checker.causes += 10  # Each turn costs a placement.
    club.run_until("orchestrator tells: step_done step=1")
    assert (club.told[-1].queued, club.told[-1].too_large) == (True, False)
    (node,) = club.ask(m.ListNodes())[0].nodes
    assert (node.next_turn, [grant.priority for grant in node.budget]) == ("words", ["training"])
    assert "'words' takes turns" in club.ask(m.GetStatus())[0].serving_warnings[0]
    club.run_till(lambda: is_ready(club.told))
    assert not club.client.ended
    club.run_to_end()
    assert club.client.ended == "finished"


def test_two_requested_models_alternate():
    club = Club(TIGHT, preemptible=False, steps=1)
    other = club.ask(m.FollowReplicas(target="other"))
    for waiting, serving in ((other, club.told), (club.told, other)):
        assert waiting[-1].queued
        club.run_till(lambda waiting=waiting: is_ready(waiting))
        assert not is_ready(serving)


@pytest.mark.trial
def test_a_replica_that_another_orchestrator_keeps_is_not_given_up_again_and_again():
    club = Club(TIGHT, orchestrators=2, preemptible=False, session_at_s=1000.0)
    own = club.ask(m.FollowReplicas(target="words"))
    other = club.ask(m.FollowReplicas(target="other"), for_s=40.0)
    told = len(own), len(other)
    club.run_for(LIMITS.client_patience_s)
    assert (is_ready(own), other[-1].queued, (len(own), len(other))) == (True, False, told)


@pytest.mark.trial
def test_a_model_does_not_yield_again_and_again_to_a_session_that_its_pnode_refuses():
    club = Club(TIGHT, preemptible=False)
    club.world.checker.causes += 20
    club.pnodes[0].machine._hosts.reserve_disk = lambda session, size_bytes: "the disk is full"
    club.run_for(200.0)
    assert (club.changes(), is_ready(club.told)) == (["added", "ended", "added"], True)


def test_a_session_yields_without_a_checkpoint_while_the_store_is_full():
    club = Club(TIGHT, preemptible=False, steps=1000)
    club.world.checker.causes += 10
    club.run_until("orchestrator tells: step_done step=1")
    club.world.deliver(club.orchestrator, StoreSpace(session=club.session, reason="it is full"))
    club.run_till(lambda: is_ready(club.told))
    assert not [line for line in club.lines if "tells: checkpoint_committed" in line]


def restart(club, memory_bytes):
    pnode = club.pnodes[0]
    club.kill(pnode)
    pnode.capabilities = replace(pnode.capabilities, memory_bytes=memory_bytes)
    club.start(pnode)


def advised_bytes(advice):
    return int(re.search(r"dcnr limits --memory (\d+)MiB", advice)[1]) << 20


def test_a_model_that_fits_nowhere_is_refused_with_the_memory_that_helps():
    club = Club(TIGHT, preemptible=False)
    assert club.ask(m.CheckFit(model="words")) == [m.Fit(least_bytes=TIGHT - 4000)]
    restart(club, TIGHT // 2)
    club.run_for(1.0)
    assert not club.told[-1].too_large, "a larger PNode may be starting too"
    club.run_for(4.0)
    (fit,) = club.ask(m.CheckFit(model="words"))
    assert (club.told[-1].too_large, club.told[-1].reason) == (True, fit.refusal)
    restart(club, advised_bytes(fit.refusal))
    club.run_till(lambda: is_ready(club.told))


def test_requests_wait_for_a_large_pnode_that_was_just_lost():
    club = Club(TIGHT, TIGHT // 2, preemptible=False, steps=1)
    club.kill(club.pnodes[0])
    club.run_for(LIMITS.client_patience_s - 5)
    assert not any(update.too_large for update in club.told)
    club.run_for(10.0)
    assert club.told[-1].too_large
    assert club.told[-1].reason.endswith("has that, but is not connected")


def test_a_session_that_will_take_turns_with_current_names_the_memory_for_both():
    club = Club(TIGHT)
    club.ask(m.PromoteSession(session="", step=0, release="words"))
    club.run_until("orchestrator tells: waiting")
    assert [bool(club.ask(m.CheckFit(model=name))[0].turns) for name in ("same", "other")] == [False, True]
    (fit,) = club.ask(m.CheckFit(session=club.session))
    restart(club, advised_bytes(fit.turns))
    club.run_for(1.0)
    assert club.ask(m.CheckFit(session=club.session)) == [replace(fit, turns="")]


class SimulatedClient(PeopleRequests):
    def __init__(self, club):
        self._club = club

    async def expect(self, message, kind):
        return self._club.ask(message)[0]


@pytest.mark.parametrize(
    ("sizes", "certified", "problem"),
    [((TIGHT,), None, "'other' needs .* for inference"), ((TIGHT, TIGHT), 1, "only untrusted PNodes have room")],
    ids=["replica", "auditor"],
)
async def test_a_vote_whose_ballots_would_fail_is_refused_with_the_memory_that_helps(sizes, certified, problem):
    club = Club(*sizes, certified=certified)
    restart(club, TIGHT // 2)
    club.run_for(5.0)
    with pytest.raises(NoCapacity, match=f"no ballot could be answered: {problem}") as refusal:
        await SimulatedClient(club).open_vote("other")
    restart(club, advised_bytes(str(refusal.value)))
    club.run_for(5.0)
    (fit,) = club.ask(m.CheckFit(model="other"))
    assert (fit.refusal, fit.unaudited) == ("", "")
