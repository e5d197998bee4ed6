"""A canceled submission leaves no text, whether its request arrives before the cancellation, after it, or at a standby."""

from dataclasses import replace

import pytest

from dcnr.community.people.examples import RatedExample
from dcnr.orchestrator.people.queued_submissions import QueuedSubmissions
from dcnr.protocol import messages as m
from tests.orchestrator.test_people import Orchestrator, has, submit


def cancel(key, ids):
    return m.WithdrawExamples(key=key, submissions=tuple(ids), canceled=True)


@pytest.mark.parametrize("at_standby", [False, True])
@pytest.mark.parametrize("has_arrived", [False, True])
@pytest.mark.parametrize("message", [submit("Ana", "Secret?"), m.SubmitQuestion(key="Ana", question="Secret?")])
def test_a_canceled_submission_is_not_stored_and_can_be_submitted_anew(message, has_arrived, at_standby, monkeypatch):
    objects = {}
    orchestrator = Orchestrator(objects).add("Ana")
    if at_standby:
        monkeypatch.setattr("dcnr.orchestrator.primary.StoredSubmissions", QueuedSubmissions)
        orchestrator = Orchestrator(objects)
    planned = orchestrator.ask(replace(message, ids_only=True))
    assert (planned["unknown"], has(objects, "Secret?")) == (planned["submissions"], False)
    request = replace(message, seen=tuple(planned["submissions"]))
    if has_arrived:
        reply = orchestrator.ask(request)
        assert (reply["submissions"], reply.get("waiting", False)) == (planned["submissions"], at_standby)
        assert orchestrator.ask(replace(message, ids_only=True))["unknown"] == []

    assert [orchestrator.ask(cancel("Ana", request.seen))["outcome"] for _ in range(2)] == ["done", "already"]
    assert orchestrator.ask(request) == {"outcome": "overtaken", "by": "submission_withdrawn"}
    assert (orchestrator.statuses("Ana"), has(objects, "Secret?")) == ([], False)

    anew = orchestrator.ask(replace(message, ids_only=True))["submissions"]
    assert orchestrator.ask(replace(message, seen=tuple(anew)))["outcome"] == "done"


def test_nobody_cancels_anything_but_their_own_examples():
    objects = {}
    orchestrator = Orchestrator(objects).add("Ana", "Ben")
    ids = orchestrator.ask(submit("Ana", "Mine?"))["submissions"]
    assert orchestrator.ask(cancel("Ben", ids))["outcome"] == "already"
    assert (orchestrator.statuses("Ana"), has(objects, "Mine?")) == (["pending"], True)
    assert orchestrator.ask(cancel("Ben", [f"label-{'0' * 64}"])).kind == "InvalidData"


@pytest.mark.parametrize(("characters", "is_public"), [(500, True), (501, False)])
def test_a_correction_is_only_listed_as_public_if_it_can_be_served(characters, is_public):
    orchestrator = Orchestrator({}).add("Ana", "Ben")
    prompt = ({"role": "user", "content": "?" * characters},)
    correction = RatedExample(prompt=prompt, chosen="Right.", rejected="Wrong.", public=True)
    (id,) = orchestrator.ask(m.SubmitExamples(key="Ana", examples=(correction.to_bytes(),)))["submissions"]
    orchestrator.review("Ben", id)
    (listed,) = orchestrator.ask(m.ListSubmissions(key="Ana"))["submissions"]
    assert listed["example"].get("public", False) == bool(orchestrator.ask(m.ListCorrections()).new) == is_public
