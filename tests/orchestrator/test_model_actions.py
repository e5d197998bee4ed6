"""Actions on the model and its votes change only what the person saw, and their replies say what has happened."""

import pytest

from dcnr.protocol import messages as m
from tests.orchestrator.test_organizers import by, changes
from tests.orchestrator.test_people import ballot
from tests.orchestrator.test_trainings import ALREADY, DONE, OPEN, Server, club, overtaken, promote

SWITCHED = overtaken("model_switched")


def rollback(server):
    """The request of the page that shows the present state."""
    shown = server.overview
    return m.RollBackModel(model="", release=shown["current"]["id"], seen=shown["seen"])


def promotion(server):
    shown = server.overview
    return m.PromoteSession(session="", step=0, release=shown["winner"]["id"], seen=shown["seen"])


def test_a_late_switch_does_not_undo_a_newer_one_and_members_are_told_of_each():
    objects, server = club("When?")
    server.win("v1")
    fates = [server.overview["vote"]["fate"]]
    forward, train = promotion(server), m.RequestTraining(id="first", seen=server.overview["seen"])
    assert [server.organize(request) for request in (forward, forward, train)] == [DONE, ALREADY, SWITCHED]
    fates.append(server.overview["vote"]["fate"])
    back = rollback(server)
    assert [server.organize(request) for request in (back, back, forward)] == [DONE, ALREADY, SWITCHED]
    fates.append(Server(objects).ask(m.GetTally(key="Ben"))["fate"])
    assert [server.organize(request) for request in (promotion(server), back)] == [DONE, SWITCHED]
    back = rollback(server)
    server.ask(promote("v2"))
    assert server.organize(back) == SWITCHED
    assert [*fates, server.overview["vote"]["fate"]] == ["waiting", "current", "rolled_back", "replaced"]
    assert changes(Server(objects))[-4:] == [
        ("Ana", "promote", "v1"),
        ("Ana", "rollback", "v1"),
        ("Ana", "promote", "v1"),
        (None, "promote", "v2"),
    ]


@pytest.mark.parametrize(("is_rollback", "outcome", "current"), [(True, ALREADY, "base"), (False, SWITCHED, "v2")])
def test_a_rollback_that_loses_the_race_for_the_log_changes_nothing(is_rollback, outcome, current):
    objects, server = club()
    server.ask(promote("v1"))
    request = by("Ana", rollback(server))
    slow = server.send(request)
    while not any(getattr(effect, "data", None) for effect in server.out):
        server.store.perform(server.out.pop(0))
    Server(objects).ask(m.RollBackModel(model="m", release=request.request.release) if is_rollback else promote("v2"))
    assert (server.reply(slow), server.overview["current"]["name"]) == (outcome, current)


def test_stopping_a_training_neither_ends_its_vote_nor_hides_its_failure():
    _, server = club("When?")

    def stop(number):
        return server.organize(m.CancelTraining(training=number, seen="active"))

    server.organize(m.RequestTraining(id="first"))
    server.ask(OPEN)
    assert (stop(1), server.overview["vote"]["outcome"]) == (overtaken("vote_opened"), "open")
    assert [server.organize(m.CloseVote(vote=1)) for _ in range(2)] == [DONE, ALREADY]
    server.organize(m.RequestTraining(id="second"))
    server.ask(m.ReportTraining(training=2, reason_code="training_failed", reason="why"))
    assert (stop(2), server.overview["training"]["failure"]) == (overtaken("training_failed"), "why")
    assert server.organize(m.CancelTraining(training=2, seen="failed")) == DONE
    server.organize(m.RequestTraining(id="third"))
    assert [stop(3), stop(3)] == [DONE, ALREADY]


def test_a_decided_vote_overtakes_its_closing_and_later_ballots():
    _, server = club()
    server.win("v1")
    assert server.organize(m.CloseVote(vote=1)) == overtaken("vote_decided")
    repeated, late = (server.ask(ballot("Ana", number)) for number in (0, 19))
    assert (repeated["outcome"], late["by"], late["tally"]["outcome"]) == ("already", "vote_ended", "won")
