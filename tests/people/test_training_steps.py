"""The loop that carries out training requests: it retries a step, and then reports its failure."""

import asyncio
from types import SimpleNamespace

import pytest

from dcnr.protocol import messages as m
from dcnr.roles import training_requests
from dcnr.store.opening import open_store

FAILURE = {"reason_code": "training_failed", "reason": "it is broken"}


@pytest.mark.parametrize(("failing", "reported"), [(3, []), (4, [m.ReportTraining(training=7, **FAILURE)])])
async def test_a_step_is_tried_four_times(tmp_path, monkeypatch, failing, reported):
    trainings, outcomes = SimpleNamespace(due=7, is_watched=False, strays=()), [FAILURE] * failing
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
