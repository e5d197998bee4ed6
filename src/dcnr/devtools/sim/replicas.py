"""The simulated processes that answer questions to a model. A token is a hash of the model's name, the text before it, and the seed."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from dcnr import machine as e
from dcnr.devtools.sim.community import signer_of
from dcnr.devtools.sim.process import Process, Serving
from dcnr.devtools.sim.timeline import Timeline
from dcnr.errors import Refused, Unavailable, Unreachable
from dcnr.membership.identity import sign
from dcnr.protocol import messages as m
from dcnr.protocol.inference import LENGTH
from dcnr.trust.responses import ANSWER, ResponseReceipt

VOCABULARY: Final = 50
_CLASS: Final = "simulated"
_SLOTS: Final = 2
"""Answers that a process writes at once."""


def drawn(model: str, text: Sequence[int], seed: int) -> int:
    """The next token."""
    return hashlib.sha256(repr((model, list(text), seed)).encode()).digest()[0] % VOCABULARY


def receipt(process: Process, question: m.Ask, tokens: Sequence[int]) -> ResponseReceipt:
    """What a PNode has to sign about its answer."""
    return ResponseReceipt.of(question, process.peer, _CLASS, VOCABULARY, tokens)


def signed(receipt: ResponseReceipt) -> m.Signed:
    """By its PNode."""
    return sign(signer_of(receipt.peer), ANSWER, receipt.to_bytes())


class Servings:
    """Those of all PNodes."""

    def __init__(self, world: Timeline) -> None:
        self._world = world
        self.names: dict[str, str] = {}
        """Of the models, by the beginning of what identifies them in fingerprints."""

    # --- effects -------------------------------------------------------------------------------------------

    def serve(self, process: Process, model: m.ServeModel) -> None:
        one = process.servings[model.serving] = Serving(model=model)
        self.names[model.serving[:12]] = model.name

        def ready() -> None:
            if process.servings.get(model.serving) is one and not one.stopping:
                one.ready = True
                self._tell(process, one)

        self._world.after(self._world.random.randint(1_000, 5_000_000), ready, process)

    def permit(self, process: Process, serving: str, tokens: tuple[str, ...]) -> None:
        if (one := process.servings.get(serving)) is not None:
            one.tokens = tokens

    def stop(self, process: Process, serving: str, patience_s: float) -> None:
        one = process.servings[serving]
        one.stopping = True
        if one.open or one.waiting:
            self._world.after(round(1e6 * patience_s), lambda: self.end(process, one), process)
        else:
            self.end(process, one)

    def end(self, process: Process, one: Serving, reason: str = "") -> None:
        """The process ends; with a ``reason`` by itself."""
        serving = one.model.serving
        if process.servings.get(serving) is not one:
            return
        del process.servings[serving]
        self._lose(one, Unavailable("the process that computed the answer has ended"))
        event = e.Served(serving=serving, state="failed" if reason else "ended", reason=reason)
        self._later(lambda: self._world.deliver(process, event), process)

    def died(self, process: Process, *, slow: bool) -> None:
        """With ``slow``, connections are not closed."""
        for one in process.servings.values():
            if not slow:
                self._lose(one, Unreachable("the connection is lost"))
        process.servings.clear()

    def _lose(self, one: Serving, error: Exception) -> None:
        for step in one.steps:
            self._later(lambda step=step: step.done() or step.set_exception(error))  # type: ignore[misc]

    def _later(self, act: Callable[[], object], process: Process | None = None) -> None:
        self._world.after(self._world.random.randint(1_000, 50_000), act, process)  # type: ignore[arg-type]

    def _tell(self, process: Process, one: Serving) -> None:
        event = e.Served(
            serving=one.model.serving,
            state="ready",
            progress=1.0,
            serving_class=_CLASS,
            tokens_per_s=20.0 / process.speed,
            open=one.open,
            waiting=one.waiting,
            slots=_SLOTS,
        )
        self._later(lambda: process.servings.get(event.serving) is one and self._world.deliver(process, event), process)

    def draw_again(self, process: Process, effect: e.DrawAgain) -> None:
        """Compute another PNode's answer."""
        answer = ResponseReceipt.from_bytes(effect.receipt)
        message = m.AnswerAudited(answer=answer.id, reason="this PNode does not have the model")
        if (one := process.servings.get(answer.serving)) is not None and one.ready:
            text, seed = (*answer.prompt, *answer.tokens), answer.sampling.seed
            tokens = tuple(drawn(one.model.name, text[:place], seed) for place in range(len(answer.prompt), len(text)))
            own = replace(answer, peer=process.peer, tokens=tokens, audit=answer.id)
            message = m.AnswerAudited(answer=answer.id, receipt=(signed(own),))
        event = e.DrawnAgain(peer=effect.peer, message=message)
        self._later(lambda: self._world.deliver(process, event), process)

    # --- questions -----------------------------------------------------------------------------------------

    async def answer(self, process: Process, question: m.Ask) -> AsyncGenerator[m.Answered]:
        """What a PNode answers, as soon as a question has arrived."""
        one = process.servings.get(question.serving)
        if process.machine is None:
            raise Unreachable("its port refuses connections")
        if one is None or not one.ready or one.stopping or not one.tokens:
            raise Unavailable("this PNode does not answer questions to this model, or not yet")
        if question.token not in one.tokens:
            raise Refused("the permission to ask this PNode is wrong or too old")
        text, runs = list(question.prompt), False
        one.waiting += 1
        try:
            while one.open == _SLOTS:
                self._tell(process, one)
                await self._step(process, one, 1_000_000)
                yield m.Answered()
            one.waiting, one.open, runs = one.waiting - 1, one.open + 1, True
            self._tell(process, one)
            await self._step(process, one, 1_000 * len(text))
            for given in range(question.given + 1, question.max_tokens + 1):
                await self._step(process, one, round(50_000 * process.speed))
                if lost := self._lacks_a_part(one):
                    self.end(process, one, f"{lost} with another pipeline stage of the model does not answer")
                    raise Unavailable("the process that computed the answer has ended")
                text.append(drawn(one.model.name, text, question.sampling.seed))
                last = given == question.max_tokens
                yield m.Answered(
                    tokens=(text[-1],),
                    finish=LENGTH if last else "",
                    receipt=(signed(receipt(process, question, text[len(question.prompt) :])),) if last else (),
                )
        finally:
            one.open, one.waiting = one.open - runs, one.waiting - (not runs)
            if one.stopping and not one.open + one.waiting:
                self.end(process, one)
            elif process.servings.get(question.serving) is one:
                self._tell(process, one)

    async def _step(self, process: Process, one: Serving, delay_us: int) -> None:
        """Wait while the process works; for ever if its machine has lost its power."""
        step: Any = asyncio.get_running_loop().create_future()
        one.steps[step] = None
        self._world.after(delay_us, lambda: step.done() or step.set_result(None), process)
        try:
            await step
        finally:
            del one.steps[step]

    def _lacks_a_part(self, one: Serving) -> str:
        hosts = {part.host.peer for part in one.model.parts}
        here = (p for p in self._world.processes if p.peer in hosts)
        return next((p.name for p in here if p.machine is None or one.model.serving not in p.servings), "")
