"""Simulated inference replicas. Each token is a hash of the model's name, the tokens before it, and the seed."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Sequence, Set
from dataclasses import replace
from functools import partial
from itertools import pairwise
from typing import Any, Final

from dcnr.community.membership.identity import sign
from dcnr.community.trust.chains import Step
from dcnr.community.trust.responses import ANSWER, ResponseReceipt
from dcnr.community.trust.stages import REFUSED, UNUSABLE
from dcnr.compute.completions.outputs import TokenChunk
from dcnr.devtools.sim.community import signer_of, verify
from dcnr.devtools.sim.network import Network
from dcnr.devtools.sim.process import Process, ServingProcess
from dcnr.devtools.sim.stages import SERVING_CLASS, Output, SigningStage, audited_cuts
from dcnr.devtools.sim.stages import VOCABULARY as VOCABULARY
from dcnr.devtools.sim.stages import next_token as next_token
from dcnr.devtools.sim.timeline import Timeline
from dcnr.devtools.sim.violation import Violation
from dcnr.errors import ProtocolError, Refused, Unavailable, Unreachable
from dcnr.ids import PeerId
from dcnr.model.requests import LENGTH
from dcnr.protocol import machine as e
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import NOT_SERVING, auditor_id

_ENDED: Final = "the process that computed the answer has ended"
_SLOTS: Final = 2
"""Number of requests that a replica decodes at once."""


def receipt(process: Process, request: m.Ask, tokens: Sequence[int]) -> ResponseReceipt:
    """Return the unsigned receipt of a PNode's response."""
    return ResponseReceipt.of(request, process.peer, SERVING_CLASS, 0, tokens)


def signed(receipt: ResponseReceipt) -> m.Signed:
    """Sign a receipt with the key of the PNode that it names."""
    return sign(signer_of(receipt.peer), ANSWER, receipt.to_bytes())


class ServingProcesses:
    """Simulates the serving processes of all PNodes: their lifecycle, requests and audits."""

    def __init__(self, world: Timeline, network: Network) -> None:
        self._world, self._network = world, network
        self.names: dict[str, str] = {}
        """Names of the served models, by the id prefix in their responses' fingerprints, so that clients can compute the expected tokens."""
        self._auditors: dict[tuple[int, tuple[int, ...]], set[PeerId]] = {}
        """By a seed and the text up to a token, the auditors that have sampled it."""
        self.new_stage: Callable[..., SigningStage] = SigningStage

    # --- effects -------------------------------------------------------------------------------------------

    def serve(self, process: Process, model: m.ServeModel) -> None:
        stage = self.new_stage(model, process.peer, signer_of(process.peer), verify) if model.pipeline else None
        replica = process.servings[model.serving] = ServingProcess(model=model, stage=stage)
        self.names[model.serving[:12]] = model.name

        def ready() -> None:
            if process.servings.get(model.serving) is replica and not replica.stopping:
                replica.ready = True
                self._report(process, replica)

        self._world.after(self._world.random.randint(1_000, 5_000_000), ready, process)

    def permit(self, process: Process, serving: str, tokens: tuple[str, ...]) -> None:
        if (replica := process.servings.get(serving)) is not None:
            replica.tokens = tokens

    def resize(self, process: Process, effect: e.ResizeCaches) -> None:
        """Confirm a resize: at once in an idle replica, and otherwise after as long as a step or a whole response may take."""
        if (replica := process.servings.get(effect.serving)) is None:
            return
        event = e.CachesResized(serving=effect.serving, size_bytes=effect.cache_bytes + effect.parser_bytes)

        def confirm() -> None:
            if process.servings.get(effect.serving) is replica:
                self._world.deliver(process, event)

        most_us = 30_000_000 if replica.open else 50_000
        self._world.after(self._world.random.randint(1_000, most_us), confirm, process)

    def stop(self, process: Process, serving: str, patience_s: float) -> None:
        if (replica := process.servings.get(serving)) is None:  # The report of its failure is on its way.
            return
        replica.stopping = True
        if replica.open or replica.waiting:
            self._world.after(round(1e6 * patience_s), lambda: self.end(process, replica), process)
        else:
            self.end(process, replica)

    def end(self, process: Process, replica: ServingProcess, reason: str = "", reason_code: str = "") -> None:
        """End a serving process. With a ``reason`` it is reported as failed."""
        serving = replica.model.serving
        if process.servings.get(serving) is not replica:
            return
        del process.servings[serving]
        self._fail_requests(replica, Unavailable(_ENDED))
        event = e.Served(serving=serving, state="failed" if reason else "ended", reason=reason, reason_code=reason_code)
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
            serving_class=SERVING_CLASS,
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
        able = [auditor_id(answer.model)] if answer.stages else [auditor_id(answer.model), answer.model]
        replica = next((each for each in map(process.servings.get, able) if each and each.ready), None)
        if replica and answer.tokens:
            text, seed = (*answer.prompt, *answer.tokens), answer.sampling.seed
            tokens = tuple(
                next_token(replica.model.name, text[:place], seed) for place in range(len(answer.prompt), len(text))
            )
            for place, token in enumerate(tokens, len(answer.prompt)):
                self._auditors.setdefault((seed, (*text[:place], token)), set()).add(process.peer)
            own = answer.audited(process.peer, SERVING_CLASS, answer.vocabulary, tokens, audited_cuts(answer))
            message = m.AnswerAudited(answer=answer.id, receipt=(signed(own),))
        event = e.DrawnAgain(peer=effect.peer, message=message)
        self._later(lambda: self._world.deliver(process, event), process)

    def check_shown(
        self, chunk: TokenChunk, seed: int, text: Sequence[int], trusted: Set[PeerId], own: Set[PeerId] = frozenset()
    ) -> None:
        """Check the invariant Validated for the last token of ``text``, which a community's client has got in ``chunk``: a trusted
        auditor has sampled it, unless each of its hosts is ``trusted`` or the asker's ``own``."""
        unbelieved = {chunk.peer, *chunk.later_stages} - trusted - own
        if unbelieved and trusted.isdisjoint(self._auditors.get((seed, tuple(text)), ())):
            raise Violation("Validated", f"a token of {min(unbelieved)[:12]} is shown before its audit")

    # --- requests ------------------------------------------------------------------------------------------

    async def answer(self, process: Process, request: m.Ask) -> AsyncGenerator[m.Answered]:
        """Stream a PNode's response to an inference request that has just arrived."""
        replica = process.servings.get(request.serving)
        if process.machine is None:
            raise Unreachable("its port refuses connections")
        if replica is None or not replica.ready or replica.stopping or not replica.tokens:
            raise Unavailable(NOT_SERVING, reason_code="not_serving")
        if request.token not in replica.tokens:
            raise Refused("the permission to ask this PNode is wrong or too old")
        text, runs, nonce = list(request.prompt), False, b""
        replica.waiting += 1
        try:
            while replica.open == _SLOTS:
                self._report(process, replica)
                await self._step(process, replica, 1_000_000)
                yield m.Answered()
            replica.waiting, replica.open, runs = replica.waiting - 1, replica.open + 1, True
            self._report(process, replica)
            await self._step(process, replica, 1_000 * len(text))
            nonce = replica.stage.open(self._world.random) if replica.stage else b""
            length = len(text) + request.max_tokens - request.given
            while len(text) < length:
                await self._step(process, replica, round(50_000 * process.speed))
                tokens, proof = await self._decode(process, replica, request, text, nonce)
                text += tokens
                own = receipt(process, request, text[len(request.prompt) :])
                if request.signed:
                    own = replace(own, vocabulary=proof.vocabulary).with_stages(replica.model.pipeline, proof)
                sealed, last = signed(own), len(text) == length
                yield m.Answered(
                    tokens=tokens,
                    finish=LENGTH if last else "",
                    receipt=(sealed,) if last else (),
                    signature=replace(proof, key=sealed.key, signature=sealed.signature) if request.signed else None,
                )
        finally:
            if replica.stage and nonce:
                replica.stage.close(nonce)
            replica.open, replica.waiting = replica.open - runs, replica.waiting - (not runs)
            if replica.stopping and not replica.open + replica.waiting:
                self.end(process, replica)
            elif process.servings.get(request.serving) is replica:
                self._report(process, replica)

    async def _decode(
        self, process: Process, replica: ServingProcess, request: m.Ask, text: Sequence[int], nonce: bytes
    ) -> tuple[tuple[int, ...], m.TokenSignature]:
        """Compute the next tokens of a response, with the statements of its stages if they sign."""
        if replica.stage is None:
            if lost := self._lost_stage(replica):
                self.end(process, replica, f"{lost} with another pipeline stage of the model does not answer")
                raise Unavailable(_ENDED)
            token = next_token(replica.model.name, text, request.sampling.seed)
            return (token,), m.TokenSignature(vocabulary=replica.model.vocabulary)
        for step in replica.stage.schedule(nonce, request, text, self._world.random):
            if replica.stalled or (output := self._run_stages(replica, step)) is None:
                replica.stalled = True
                await self._step(process, replica, round(1e6 * self._world.limits.stage_silence_s))
                raise Unavailable(_ENDED)
            _, sampled, statements = output
        tokens = tuple(b"".join(sampled))
        if tokens[0] != step.rows[-1][2]:  # A draft is rejected.
            tokens = tokens[:1]
        proof = m.TokenSignature(nonce=nonce, sample=len(tokens) - 1, statements=statements)
        return tokens, replace(proof, vocabulary=replica.model.vocabulary)

    def _run_stages(self, first: ServingProcess, step: Step) -> Output | None:
        """Pass a batch through all stages and back to the first; ``None`` = it was lost or refused."""
        world, serving = self._world, first.model.serving
        hosts = [next(each for each in world.processes if each.peer == part.host.peer) for part in first.model.parts]
        output: Output | None = step, [b""] * len(step.rows), ()
        own = None
        for sender, host in pairwise((hosts[0], *hosts, hosts[0])):
            replica = host.servings.get(serving)
            reached = self._network.reachable(sender.name, host.name) and not host.paused
            if not (output and reached and replica and replica.stage):
                break
            try:
                if own and replica is first:
                    replica.stage.signer.receive_tokens(step, own, b"".join(output[1]), output[2])
                    return output
                output = replica.stage.run(*output)
            except ProtocolError as error:
                words, code = (UNUSABLE, "stage_unusable") if replica is first else (REFUSED, "stage_refused")
                self.end(host, replica, f"{words}: {error}", code)
                break
            if output and not own:
                own = output[2][0]
        silent = partial(self.end, hosts[0], first, "a PNode with another pipeline stage of the model does not answer")
        world.after(round(1e6 * world.limits.stage_silence_s), silent, hosts[0])
        return None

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
