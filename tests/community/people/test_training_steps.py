"""The loop that carries out training requests: it retries a step, and then reports its failure."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from dcnr.client.people import PeopleRequests
from dcnr.community.people.votes import Votes
from dcnr.errors import InvalidData, StoreFull
from dcnr.orchestrator.process import training_requests
from dcnr.orchestrator.process.training_step import failure_of
from dcnr.protocol import messages as m
from dcnr.runtime.store.opening import open_store

FAILURE = {"reason_code": "training_failed", "reason": "it is broken"}


@pytest.mark.parametrize(
    ("failures", "reported"),
    [
        ([FAILURE] * 3, []),
        ([FAILURE] * 4, [m.ReportTraining(training=7, **FAILURE)]),
        ([failure_of(StoreFull("no space left"))] * 9, []),
    ],
)
async def test_a_step_is_tried_four_times_and_waits_for_the_store(tmp_path, monkeypatch, failures, reported):
    trainings, outcomes = SimpleNamespace(due=7, is_watched=False, strays=()), list(failures)
    sent, is_over = [], asyncio.Event()

    async def step(address):
        if outcomes:
            return outcomes.pop()
        trainings.due = 0
        return is_over.set()

    async def call(message):
        sent.append(message)

    monkeypatch.setattr(training_requests, "_step", step)
    monkeypatch.setattr(training_requests, "_LOOK_S", 0)
    monkeypatch.setattr(training_requests, "_RETRIES_S", (0, 0, 0))
    store = await open_store(str(tmp_path), {})
    task = asyncio.create_task(training_requests.carry_out(trainings, SimpleNamespace(call=call), store, ""))
    await is_over.wait()
    task.cancel()
    assert sent == reported


async def test_a_restarted_server_finds_its_request_without_being_asked(tmp_path, monkeypatch):
    trainings, has_stepped = SimpleNamespace(due=0, is_watched=False, strays=()), asyncio.Event()
    replies = [m.Document(json=b"{}"), m.Refusal(kind="Unavailable", reason="it has just started")]

    async def call(message):
        trainings.due = int(message == m.GetTraining() and len(replies) == 1)
        return replies.pop()

    async def step(address):
        has_stepped.set()

    monkeypatch.setattr(training_requests, "_step", step)
    monkeypatch.setattr(training_requests, "_LOOK_S", 0)
    store = await open_store(str(tmp_path), {})
    await store.create(Votes.key(1), b"{}")
    task = asyncio.create_task(training_requests.carry_out(trainings, SimpleNamespace(call=call), store, ""))
    await asyncio.wait_for(has_stepped.wait(), 10)
    task.cancel()


async def test_a_trained_candidate_gets_its_vote_while_the_large_machines_sleep_and_under_any_name():
    release = SimpleNamespace(id="r", release=SimpleNamespace(name="named by a producer"))
    client = AsyncMock(_warn_if_unchecked=lambda release: None)
    client.memory_fit.return_value, client.named_release.return_value = m.Fit(refusal="too small"), release
    await PeopleRequests.open_vote(client, "session", name="training-1", ballots=20, training=1)
    client.document.assert_awaited_once_with(m.OpenVote(candidate="r", quota=20, training=1))


def test_no_example_is_quoted_in_the_log_of_votes():
    assert "0171" not in failure_of(InvalidData("submission 3: the template refuses 'Call 0171 5550123'"))["reason"]


async def test_a_step_that_is_killed_or_hangs_has_failed(monkeypatch):
    start_async = training_requests.children.start_async

    async def start_and_kill(*arguments):
        (child := await start_async(*arguments)).kill()
        return child

    monkeypatch.setattr(training_requests, "_STEP_S", 0)
    assert "did not end" in (await training_requests._step(""))["reason"]
    monkeypatch.setattr(training_requests, "_STEP_S", 60)
    monkeypatch.setattr(training_requests.children, "start_async", start_and_kill)
    assert "lack of memory" in (await training_requests._step(""))["reason"]
