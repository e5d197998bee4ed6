"""Simulated inference replicas. Each token is a hash of the model's name, the tokens before it, and the seed."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from dcnr import machine as e
from dcnr.devtools.sim.community import signer_of
from dcnr.devtools.sim.process import Process, ServingProcess
from dcnr.devtools.sim.timeline import Timeline
from dcnr.errors import Refused, Unavailable, Unreachable
from dcnr.inference_types import LENGTH
from dcnr.membership.identity import sign
from dcnr.protocol import messages as m
from dcnr.protocol.inference import NOT_SERVING
from dcnr.trust.responses import ANSWER, ResponseReceipt

VOCABULARY: Final = 50
_CLASS: Final = "simulated"
_SLOTS: Final = 2
"""Number of requests that a replica decodes at once."""


def next_token(model: str, text: Sequence[int], seed: int) -> int:
    return hashlib.sha256(repr((model, list(text), seed)).encode()).digest()[0] % VOCABULARY


def receipt(process: Process, request: m.Ask, tokens: Sequence[int]) -> ResponseReceipt:
    """Return the unsigned receipt of a PNode's response."""
    return ResponseReceipt.of(request, process.peer, _CLASS, VOCABULARY, tokens)


def signed(receipt: ResponseReceipt) -> m.Signed:
    """Sign a receipt with the key of the PNode that it names."""
    return sign(signer_of(receipt.peer), ANSWER, receipt.to_bytes())


class ServingProcesses:
    """Simulates the serving processes of all PNodes: their lifecycle, requests and audits."""

    def __init__(self, world: Timeline) -> None:
        self._world = world
        self.names: dict[str, str] = {}
        """Names of the served models, by the id prefix in their responses' fingerprints, so that clients can compute the expected tokens."""

    # --- effects -------------------------------------------------------------------------------------------

    def serve(self, process: Process, model: m.ServeModel) -> None:
        replica = process.servings[model.serving] = ServingProcess(model=model)
        self.names[model.serving[:12]] = model.name

        def ready() -> None:
            if process.servings.get(model.serving) is replica and not replica.stopping:
                replica.ready = True
                self._report(process, replica)

        self._world.after(self._world.random.randint(1_000, 5_000_000), ready, process)

    def permit(self, process: Process, serving: str, tokens: tuple[str, ...]) -> None:
        if (replica := process.servings.get(serving)) is not None:
            replica.tokens = tokens

    def stop(self, process: Process, serving: str, patience_s: float) -> None:
        replica = process.servings[serving]
        replica.stopping = True
        if replica.open or replica.waiting:
            self._world.after(round(1e6 * patience_s), lambda: self.end(process, replica), process)
        else:
            self.end(process, replica)

    def end(self, process: Process, replica: ServingProcess, reason: str = "") -> None:
        """End a serving process. With a ``reason`` it is reported as failed."""
        serving = replica.model.serving
        if process.servings.get(serving) is not replica:
            return
        del process.servings[serving]
        self._fail_requests(replica, Unavailable("the process that computed the answer has ended"))
        event = e.Served(serving=serving, state="failed" if reason else "ended", reason=reason)
        self._later(lambda: self._world.deliver(process, event), process)

    def died(self, process: Process, *, slow: bool) -> None:
        """End all serving processes of a dead PNode. With ``slow``, their connections stay open, as after a power failure."""
        for replica in process.servings.values():
            if not slow:
                self._fail_requests(replica, Unreachable("the connection is lost"))
        process.servings.clear()

    def _fail_requests(self, replica: ServingProcess, error: Exception) -> None:
        for step in replica.steps:
            self._later(lambda step=step: step.done() or step.set_exception(error))  # type: ignore[misc]

    def _later(self, act: Callable[[], object], process: Process | None = None) -> None:
        self._world.after(self._world.random.randint(1_000, 50_000), act, process)  # type: ignore[arg-type]

    def _report(self, process: Process, replica: ServingProcess) -> None:
        event = e.Served(
            serving=replica.model.serving,
            state="ready",
            progress=1.0,
            serving_class=_CLASS,
            tokens_per_s=20.0 / process.speed,
            open=replica.open,
            waiting=replica.waiting,
            slots=_SLOTS,
        )
        self._later(
            lambda: process.servings.get(event.serving) is replica and self._world.deliver(process, event), process
        )

    def draw_again(self, process: Process, effect: e.DrawAgain) -> None:
        """Recompute another PNode's response for an audit."""
        answer = ResponseReceipt.from_bytes(effect.receipt)
        message = m.AnswerAudited(answer=answer.id, reason="this PNode does not have the model")
        if (replica := process.servings.get(answer.serving)) is not None and replica.ready:
            text, seed = (*answer.prompt, *answer.tokens), answer.sampling.seed
            tokens = tuple(
                next_token(replica.model.name, text[:place], seed) for place in range(len(answer.prompt), len(text))
            )
            own = replace(answer, peer=process.peer, tokens=tokens, audit=answer.id)
            message = m.AnswerAudited(answer=answer.id, receipt=(signed(own),))
        event = e.DrawnAgain(peer=effect.peer, message=message)
        self._later(lambda: self._world.deliver(process, event), process)

    # --- requests ------------------------------------------------------------------------------------------

    async def answer(self, process: Process, request: m.Ask) -> AsyncGenerator[m.Answered]:
        """Stream a PNode's response to an inference request that has just arrived."""
        replica = process.servings.get(request.serving)
        if process.machine is None:
            raise Unreachable("its port refuses connections")
        if replica is None or not replica.ready or replica.stopping or not replica.tokens:
            raise Unavailable(NOT_SERVING)
        if request.token not in replica.tokens:
            raise Refused("the permission to ask this PNode is wrong or too old")
        text, runs = list(request.prompt), False
        replica.waiting += 1
        try:
            while replica.open == _SLOTS:
                self._report(process, replica)
                await self._step(process, replica, 1_000_000)
                yield m.Answered()
            replica.waiting, replica.open, runs = replica.waiting - 1, replica.open + 1, True
            self._report(process, replica)
            await self._step(process, replica, 1_000 * len(text))
            for given in range(request.given + 1, request.max_tokens + 1):
                await self._step(process, replica, round(50_000 * process.speed))
                if lost := self._lost_stage(replica):
                    self.end(process, replica, f"{lost} with another pipeline stage of the model does not answer")
                    raise Unavailable("the process that computed the answer has ended")
                text.append(next_token(replica.model.name, text, request.sampling.seed))
                last = given == request.max_tokens
                yield m.Answered(
                    tokens=(text[-1],),
                    finish=LENGTH if last else "",
                    receipt=(signed(receipt(process, request, text[len(request.prompt) :])),) if last else (),
                )
        finally:
            replica.open, replica.waiting = replica.open - runs, replica.waiting - (not runs)
            if replica.stopping and not replica.open + replica.waiting:
                self.end(process, replica)
            elif process.servings.get(request.serving) is replica:
                self._report(process, replica)

    async def _step(self, process: Process, replica: ServingProcess, delay_us: int) -> None:
        """Wait for ``delay_us`` of the replica's compute time; forever if its machine has lost power."""
        step: Any = asyncio.get_running_loop().create_future()
        replica.steps[step] = None
        self._world.after(delay_us, lambda: step.done() or step.set_result(None), process)
        try:
            await step
        finally:
            del replica.steps[step]

    def _lost_stage(self, replica: ServingProcess) -> str:
        hosts = {part.host.peer for part in replica.model.parts}
        here = (p for p in self._world.processes if p.peer in hosts)
        return next((p.name for p in here if p.machine is None or replica.model.serving not in p.servings), "")
