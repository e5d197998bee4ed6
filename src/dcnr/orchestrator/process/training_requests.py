"""Carries out training requests beside an orchestrator that writes the store.

Each step runs in a child process (:mod:`dcnr.orchestrator.process.training_step`), which has a producer's rights at the address for commands, and returns
the memory of its tokenizer when it ends. Between steps, and without a request, this only looks at the orchestrator's memory.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
from contextlib import suppress
from typing import TYPE_CHECKING

from dcnr.base.platform import children
from dcnr.community.people.votes import Votes
from dcnr.errors import StoreError
from dcnr.protocol import messages as m
from dcnr.runtime.driver.ports import ClientCalls, Store
from dcnr.runtime.store.replication import objects

if TYPE_CHECKING:
    from dcnr.orchestrator.people.trainings import Trainings

logger = logging.getLogger(__name__)

_LOOK_S = 0.5
_READ_S = 10.0
"""Time between two reads of an active request, which another orchestrator may advance or cancel."""
_STEP_S = 3600.0
"""Time after which a step is taken to hang, and is killed. It usually takes seconds."""
_RETRIES_S = (2.0, 10.0, 30.0)
"""Pauses after failed steps. A lost race or a PNode that reconnects is over by then, so the next failure ends the request."""
STORE_AWAY = "store_away"
"""The ``reason_code`` of a step that has found the store away or full. It is repeated until that is over, or the request is canceled."""


async def carry_out(trainings: Trainings, calls: ClientCalls, store: Store, address: str) -> None:
    """Runs until it is canceled. ``address``: that of the orchestrator's commands."""
    now = asyncio.get_running_loop().time
    await _read_at_start(calls, store)
    read_at, failures, attempted = now(), 0, 0
    while True:
        await asyncio.sleep(_LOOK_S)
        if trainings.is_watched and now() - read_at >= _READ_S:
            read_at = now()
            await calls.call(m.GetTraining())
        for session in trainings.strays:
            await calls.call(m.ControlSession(session=session, action="stop"))
        if not (number := trainings.due):
            failures = 0
            continue
        if (failure := await _step(address)) is None:
            failures = 0
            continue
        logger.warning("training request %d: %s", number, failure["reason"])
        if failure["reason_code"] == STORE_AWAY:
            await asyncio.sleep(_RETRIES_S[-1])
            continue
        failures = failures + 1 if number == attempted else 1
        attempted = number
        if failures <= len(_RETRIES_S):
            await asyncio.sleep(_RETRIES_S[failures - 1])
            continue
        if trainings.due == number:  # Otherwise another server has taken the step.
            await calls.call(m.ReportTraining(training=number, **failure))
        failures = 0


async def _read_at_start(calls: ClientCalls, store: Store) -> None:
    """Lets the orchestrator read the votes' log, if the store has one."""
    pause_s = _LOOK_S
    while True:
        with suppress(StoreError):
            if await objects.read(store, Votes.key(1)) is None:
                return
            if not isinstance(await calls.call(m.GetTraining()), m.Refusal):
                return
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, _READ_S)


async def _step(address: str) -> dict[str, str] | None:
    """Runs one step, and returns the ``reason_code`` and ``reason`` of its failure; ``None`` = it has succeeded."""
    # These libraries would start a thread for each core.
    environment = os.environ | {"OPENBLAS_NUM_THREADS": "1", "TOKENIZERS_PARALLELISM": "false"}
    try:
        child = await children.start_async("dcnr.orchestrator.process.training_step", [address], environment)
        try:
            async with asyncio.timeout(_STEP_S):
                if line := await child.stdout.readline():
                    return dict(json.loads(line)) or None
                reason = f"its process ended with {await child.wait()}, perhaps for lack of memory"
        finally:
            await children.end_async(child)
    except TimeoutError:
        reason = f"its process did not end within {_STEP_S:g} s"
    except OSError as error:
        reason = f"its process could not start: {error}"
    return {"reason_code": "training_failed", "reason": reason}
