"""Requests that reach an orchestrator before it has read its store."""

import pytest

from dcnr.base.limits import LIMITS
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Request, RequestGone, Respond, Tick
from dcnr.protocol.session.lineage import Lineage
from tests.orchestrator.shelf import Alone

MOMENT_S = 0.5


@pytest.fixture
def restarted():
    """An orchestrator that first waits for news of a takeover, as each with a standby does."""
    return Alone("o1", {}, Lineage(unsure=True))


def ask(orchestrator, id, message):
    orchestrator.answer(0, Request(id=id, message=message))
    orchestrator.store.settle()


def replies(orchestrator):
    effects = [*orchestrator.store.others, *orchestrator.out]
    return {effect.id: effect.message for effect in effects if isinstance(effect, Respond)}


def test_a_request_waits_for_the_start_and_the_status_does_not(restarted):
    ask(restarted, 1, m.SessionQuery())
    ask(restarted, 2, m.GetStatus())
    assert list(replies(restarted)) == [2]
    restarted.run_for(LIMITS.ask_peers_s + MOMENT_S)
    assert replies(restarted)[1] == m.SessionList(sessions=())


def test_a_stream_is_dropped_if_its_client_leaves_during_the_start(restarted):
    ask(restarted, 1, m.FollowEvents())
    ask(restarted, 2, m.FollowEvents())
    restarted.answer(0, RequestGone(id=1))
    restarted.run_for(LIMITS.request_timeout_s)
    assert list(replies(restarted)) == [2]


def test_a_request_is_refused_with_the_cause_if_the_store_does_not_answer(restarted):
    ask(restarted, 1, m.SessionQuery())
    while not replies(restarted):
        restarted.now += MOMENT_S
        assert restarted.now < LIMITS.request_timeout_s
        restarted.answer(0, Tick())
    assert "still reading its store" in replies(restarted)[1].reason
    restarted.answer(0, Request(id=2, message=m.SessionQuery()))
    assert replies(restarted)[2] == replies(restarted)[1]
