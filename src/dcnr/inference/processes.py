"""The processes of a PNode that answer questions to models, each with threads and kernels of its own.

A token thus never waits for a training task: while there is such a process, training leaves the processor to it.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import json
import logging
import subprocess
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from typing import Any

from dcnr.config import Limits
from dcnr.errors import DCNRError, NoCapacity, Refused, Unavailable
from dcnr.ids import PeerId, Sha256
from dcnr.inference.validation import check
from dcnr.machine import DrawAgain, DrawnAgain, Event, Serve, Served
from dcnr.protocol.messages import AnswerAudited, Ask, PartData, ServeModel, Signed, StateRef
from dcnr.runtime import frames
from dcnr.runtime.forks import ChildProcess
from dcnr.runtime.ports import Home, Links, ObjectTransfer
from dcnr.runtime.watchdog import Backoff, Watchdog, cpu_seconds
from dcnr.trust.responses import ANSWER, ResponseReceipt

logger = logging.getLogger(__name__)

PROGRAM = "dcnr.roles.serving"
_FETCHED = 0.5
"""Progress of loading when the weights are there. To prepare them can take as long, and clients only wait while there is progress."""
_End = DCNRError | None
"""Why an answer ends; ``None`` = it is complete."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Process:
    model: ServeModel
    told: Served
    watchdog: Watchdog
    pending: tuple[str, ...] = ()
    """What the watchdog waits for: the end of loading, or the echo of a keepalive."""
    tokens: tuple[str, ...] = ()
    read: str = ""
    """Newest token for the weights; '' = that of the model."""
    process: ChildProcess | None = None
    writing: asyncio.WriteTransport | None = None
    context: int = 0
    vocabulary: int = 0
    answers: dict[int, asyncio.Queue[bytes | _End]] = field(default_factory=dict)
    stopping: bool = False
    over: asyncio.Event = field(default_factory=asyncio.Event)
    """It is to end now."""

    def finish_pending(self) -> None:
        self.watchdog.finished(*self.pending)
        self.pending = ()

    def send(self, kind: int, number: int, data: bytes = b"") -> None:
        """Dropped if the process has ended."""
        assert self.writing is not None
        if not self.writing.is_closing():
            self.writing.write(frames.pack(kind, number, data))


class ServingProcesses:
    """Implements :class:`~dcnr.runtime.ports.InferenceService`. Call it on the loop's thread."""

    def __init__(
        self,
        home: Home,
        limits: Limits,
        start: Callable[[], ChildProcess],
        yield_processor: Callable[[bool], None] = lambda on: None,
        sign: Callable[[str, bytes], Signed] | None = None,
    ) -> None:
        """``start``: a process of :data:`PROGRAM`. ``yield_processor``: called when the first one starts, and when the last one has ended.
        ``sign``: gets a purpose and a receipt; ``None`` = answers are not signed."""
        self._home, self._limits, self._start = home, limits, start
        self._yield_processor = yield_processor
        self._sign = sign
        self._running: dict[str, _Process] = {}
        self._numbers = count(1)
        self._backoff = Backoff()

    # --- effects -----------------------------------------------------------------------------------------------

    def permit(self, serving: str, tokens: tuple[str, ...], read: str = "") -> None:
        if (one := self._running.get(serving)) is not None:
            one.tokens, one.read = tokens, read

    def pass_stage_data(self, peer: PeerId, message: PartData) -> None:
        """Dropped unless it comes from the part before. Then that one notices the silence."""
        one = self._running.get(message.serving)
        if one is None or one.told.state != "ready" or not 0 <= message.part < len(one.model.parts):
            return
        if one.model.parts[message.part - 1].host.peer == peer:
            one.send(frames.PART, message.part, message.data)

    def stop(self, serving: str, patience_s: float) -> None:
        one = self._running.get(serving)
        if one is None:
            return
        one.stopping = True
        if not one.answers:
            one.over.set()
        asyncio.get_running_loop().call_later(patience_s, one.over.set)

    def serve(
        self, effect: Serve, transfer: ObjectTransfer, links: Links, post: Callable[[Event], None]
    ) -> Coroutine[Any, Any, None]:
        model: ServeModel = effect.model
        told = Served(serving=model.serving, state="loading")
        one = _Process(model=model, told=told, watchdog=Watchdog(self._limits, self._backoff))
        self._running[model.serving] = one
        if len(self._running) == 1:
            self._yield_processor(True)
        return self._run(one, effect, transfer, links, post)

    async def _run(
        self, one: _Process, effect: Serve, transfer: ObjectTransfer, links: Links, post: Callable[[Event], None]
    ) -> None:
        model = one.model
        working = asyncio.create_task(self._work(one, effect, transfer, links, post))
        stopped = asyncio.create_task(one.over.wait())
        hung = asyncio.create_task(self._wait_for_hang(one))
        tasks = working, stopped, hung
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            del self._running[model.serving]
            if not self._running:
                self._yield_processor(False)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            if one.process is not None:
                one.process.kill()
                with suppress(subprocess.TimeoutExpired):  # It is stuck in the kernel.
                    await asyncio.to_thread(one.process.wait, self._limits.worker_idle_s)
            if one.writing is not None:
                one.writing.close()
            for answer in one.answers.values():
                answer.put_nowait(Unavailable("the process that computed the answer has ended"))
        reason = next((task.result() for task in (hung, working) if not task.cancelled()), "")
        if reason and not one.stopping:
            logger.warning("model %s is not served any more: %s", model.name or model.serving[:12], reason)
            post(Served(serving=model.serving, state="failed", reason=reason))
        else:
            post(Served(serving=model.serving, state="ended"))

    async def _wait_for_hang(self, one: _Process) -> str:
        """Returns the reason. Keepalives also find a process that hangs while it has no requests."""
        while True:
            await asyncio.sleep(self._limits.worker_check_s)
            cpu_s = 0.0 if one.process is None else await asyncio.to_thread(cpu_seconds, one.process.pid)
            if reason := one.watchdog.check(one.pending, cpu_s):
                return reason
            if one.told.state == "ready" and not one.pending:
                one.pending = ("step",)
                one.send(frames.ALIVE, 0)

    async def _work(
        self, one: _Process, effect: Serve, transfer: ObjectTransfer, links: Links, post: Callable[[Event], None]
    ) -> str:
        """Returns why the process has ended."""
        model = one.model
        try:
            # It loads torch while the weights arrive.
            one.process = await asyncio.to_thread(self._start)
            told, loop = asyncio.StreamReader(), asyncio.get_running_loop()
            await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(told), one.process.stdout)
            one.writing, _ = await loop.connect_write_pipe(asyncio.Protocol, one.process.stdin)
            files = await self._weights(one, effect.peer, transfer, post)
            request = {
                "definition": model.definition.decode(),
                "rewrites": model.rewrites,
                "files": files,
                "precision": model.precision,
                "vocabulary": model.vocabulary,
                "cache_bytes": effect.cache_bytes,
                "parts": [part.vnodes for part in model.parts],
                "part": effect.part,
                "positions": model.positions,
            }
            one.send(frames.STATE, 0, json.dumps(request).encode())
            one.pending = ("load",)
            while True:
                kind, number, size = frames.unpack(await told.readexactly(frames.HEAD_BYTES))
                data = await told.readexactly(size)
                if kind == frames.STATE:
                    state = json.loads(data)
                    if reason := state.pop("failed", ""):
                        return str(reason)
                    if "prepared" in state:
                        one.told = replace(one.told, progress=_FETCHED + (1 - _FETCHED) * state["prepared"])
                        post(one.told)
                        continue
                    one.context, one.vocabulary = (
                        state.pop("context", one.context),
                        state.pop("vocabulary", one.vocabulary),
                    )
                    if one.told.state == "loading":
                        one.finish_pending()
                    one.told = replace(one.told, state="ready", progress=1.0, **state)
                    post(one.told)
                elif kind == frames.ALIVE:
                    one.finish_pending()
                elif kind == frames.PART:
                    message = PartData(serving=model.serving, part=number, data=data)
                    links.send(model.parts[number].host.peer, message)
                elif (answer := one.answers.get(number)) is not None:
                    answer.put_nowait(None if kind == frames.END else data)
        except asyncio.IncompleteReadError:
            assert one.process is not None
            return f"its process has ended with code {await asyncio.to_thread(one.process.wait)}"
        except (DCNRError, OSError, ValueError) as error:
            return str(error) or type(error).__name__

    async def _weights(
        self, one: _Process, peer: PeerId, transfer: ObjectTransfer, post: Callable[[Event], None]
    ) -> dict[str, str]:
        """The files with the weights of each VNode. Those that the home lacks are downloaded."""
        states = one.model.states
        whole, done = max(sum(state.size_bytes for state in states), 1), 0
        files: dict[str, str] = {}
        for state in states:
            path = await asyncio.to_thread(self._home.weights, state.sha256)
            if path is None:
                data = await self._download(one, state, peer, transfer)
                path = await asyncio.to_thread(self._home.keep_weights, state.sha256, data)
            files[state.vnode] = path
            done += state.size_bytes
            one.told = replace(one.told, progress=_FETCHED * done / whole)
            post(one.told)
        used = frozenset(Sha256(state.sha256) for each in self._running.values() for state in each.model.states)
        await asyncio.to_thread(self._home.trim_weights, used, self._limits.serving_files_bytes)
        return files

    @staticmethod
    async def _download(one: _Process, state: StateRef, peer: PeerId, transfer: ObjectTransfer) -> bytes:
        session = one.model.session
        for holder in state.holder:
            with suppress(DCNRError):  # Another one, or the store, has it too.
                address = ",".join(holder.addresses)
                return await transfer.get_object(holder.peer, session, state.sha256, state.token, address)
        while True:
            token = one.read or state.token
            try:
                return await transfer.get_object(peer, session, state.sha256, token)
            except Refused:
                if token == (one.read or state.token):
                    raise
                # It has expired meanwhile, and the line broke.

    # --- questions ---------------------------------------------------------------------------------------------

    async def ask(self, ask: Ask, data: bytes) -> AsyncGenerator[bytes, None]:
        one = self._ready(ask.serving)
        if not any(hmac.compare_digest(ask.token.encode(), token.encode()) for token in one.tokens):
            raise Refused("the permission to ask this PNode is wrong or too old: ask the orchestrator for another one")
        async with aclosing(self._answer(one, ask, frames.DATA, data)) as parts:
            async for part in parts:
                yield part

    def receipt(self, ask: Ask, tokens: Sequence[int]) -> Signed | None:
        one = self._running.get(ask.serving)
        if one is None or self._sign is None:
            return None
        receipt = ResponseReceipt.of(ask, self._home.peer, one.told.serving_class, one.model.vocabulary, tokens)
        return self._sign(ANSWER, receipt.to_bytes())

    async def draw_again(self, effect: DrawAgain, post: Callable[[Event], None]) -> None:
        """Draw the tokens of another PNode's answer again. Each is drawn after those that the answer has before it, so one pass is enough."""
        answer = Sha256(hashlib.sha256(effect.receipt).hexdigest())
        try:
            message = AnswerAudited(answer=answer, receipt=(await self._drawn_again(effect.receipt),))
        except DCNRError as error:
            message = AnswerAudited(answer=answer, reason=str(error) or type(error).__name__)
        post(DrawnAgain(peer=effect.peer, message=message))

    async def _drawn_again(self, data: bytes) -> Signed:
        answer = ResponseReceipt.from_bytes(data)
        one = self._ready(answer.serving)
        if not answer.tokens or self._sign is None:
            raise Refused("there is nothing to draw, or this PNode has no key")
        tokens: list[int] = []
        async with aclosing(self._answer(one, answer.question, frames.AGAIN, data)) as parts:
            async for part in parts:
                tokens += json.loads(part or b"[]")
        receipt = replace(
            answer,
            peer=self._home.peer,
            serving_class=one.told.serving_class,
            vocabulary=one.model.vocabulary,
            tokens=tuple(tokens),
            audit=answer.id,
        )
        return self._sign(ANSWER, receipt.to_bytes())

    def _ready(self, serving: str) -> _Process:
        one = self._running.get(serving)
        if one is None or one.stopping or one.told.state != "ready" or not one.tokens:
            raise Unavailable("this PNode does not answer questions to this model, or not yet: ask another one")
        return one

    async def _answer(self, one: _Process, ask: Ask, kind: int, data: bytes) -> AsyncGenerator[bytes, None]:
        check(ask, one.context, one.vocabulary, self._limits)
        if len(one.answers) >= self._limits.max_open_requests:
            raise NoCapacity(f"{len(one.answers)} answers are open at this PNode already: try again later")
        number = next(self._numbers)
        answer = one.answers[number] = asyncio.Queue()
        complete = False
        try:
            one.send(kind, number, data)
            while (part := await answer.get()) is not None:
                if isinstance(part, DCNRError):
                    raise part
                yield part
            complete = True
        finally:
            del one.answers[number]
            if not complete:
                one.send(frames.END, number)
            if one.stopping and not one.answers:
                one.over.set()
