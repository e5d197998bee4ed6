"""The remaining time of a training, while machines come and go."""

import json
from itertools import groupby

import pytest

from dcnr.community.people.trainings import Training
from dcnr.model.recipe.recipe import Recipe
from dcnr.model.templates import mlp
from dcnr.orchestrator.people.time_left import TimeLeft
from dcnr.orchestrator.placement.search import solve
from dcnr.protocol import messages as m
from tests.scenarios.stage import Stage


def test_the_estimate_follows_the_recent_speed_of_one_placement():
    left = TimeLeft()
    assert [left.estimate(("s", 1), step, 100, 2.0 * step) for step in (1, 3, 4)] == [None, None, 192]
    slower = [left.estimate(("s", 1), step, 100, 10.0 * step) for step in range(5, 31)]
    assert slower[-1] == 700
    assert left.estimate(("s", 2), 31, 100, 310.0) is None


@pytest.mark.parametrize("gradient_bits", [0, 8])
def test_a_replay_is_reported_and_has_no_estimate(gradient_bits):
    recipe = Recipe(steps=1000, batch_size=2, microbatches=2, checkpoint_every=0, gradient_bits=gradient_bits)
    stage = Stage(pnodes=2, recipe=recipe, compute_s=0.2, graph=mlp(4, [8], 4))
    stage.world.planner = solve
    stage.run_until("orchestrator tells: step_done step=1")
    ((session,),) = (listed.sessions for listed in stage.ask(m.SessionQuery(session="")))
    request = Training(number=1, id="a", name="a", base="", organizer="", unix_s=0, session=session.session)
    stage.orchestrator.machine._clients.people.voting.votes.state.trainings.append(request)
    phases, replays = [], set()

    for look in range(130):
        if look == 40:
            assert phases[-1] == ("training", True)
            for pnode in stage.pnodes:
                stage.kill(pnode)
                stage.start(pnode)
        (reply,) = stage.ask(m.GetTraining(), for_s=0.1)
        progress = json.loads(reply.json)["training"]
        phases.append((progress["phase"], progress["left_s"] is not None))
        ((info,),) = (listed.sessions for listed in stage.ask(m.SessionQuery(session=""), for_s=0.2))
        if info.state == "running" and info.steps_to_replay:
            replays.add(phases[-1][1])
    assert replays == {False}, "steps are replayed, and no time is estimated meanwhile"
    assert [phase for phase, _ in groupby(phases)][-3:] == [
        ("recovering", False),
        ("training", False),
        ("training", True),
    ]
