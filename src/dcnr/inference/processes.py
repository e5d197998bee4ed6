"""Starts and supervises a PNode's serving processes, one per model, and relays requests and responses to and from them.

Each has its own threads and kernels, so a token never waits for a training task. While one exists, training yields the processor.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import json
import logging
import signal
import sys
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Sequence
from contextlib import aclosing, suppress
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Any

from dcnr.config import Limits
from dcnr.errors import DCNRError, NoCapacity, NotInThisVersion, Refused, Unavailable, UsageError
from dcnr.ids import PeerId, Sha256
from dcnr.inference.constraints.sandbox import GrammarSandbox
from dcnr.inference.validation import check
from dcnr.machine import FETCHED, DrawAgain, DrawnAgain, Event, Serve, Served
from dcnr.protocol.inference import NOT_SERVING
from dcnr.protocol.messages import AnswerAudited, Ask, Constraint, PartData, ServeModel, Signed, StateRef
from dcnr.runtime import children, frames
from dcnr.runtime.ports import Home, Links, ObjectTransfer
from dcnr.runtime.watchdog import Backoff, Watchdog, cpu_seconds
from dcnr.session.dataset import tokenizer_key
from dcnr.trust.responses import ANSWER, ResponseReceipt

logger = logging.getLogger(__name__)

PROGRAM = "dcnr.roles.serving"
_End = DCNRError | None
"""The error that ends a response; ``None`` = it is complete."""


@dataclass(slots=True, kw_only=True, eq=False)
class _ServingProcess:
    model: ServeModel
    post: Callable[[Event], None]
    status: Served
    watchdog: Watchdog
    transfer: ObjectTransfer
    source: PeerId
    """The orchestrator from which the weights and the tokenizer are downloaded."""
    other_source: PeerId | None = None
    """The orchestrator that has the tokenizer if ``source`` is gone."""
    grammar_slots: asyncio.Semaphore
    """Limits the requests with a grammar in the serving process to twice a batch, because each may hold a compiled one."""
    has_tokenizer: bool = False
    tokenizer_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    pending: tuple[str, ...] = ()
    """What the serving process owes its watchdog: ``("load",)`` until it is ready, ``("step",)`` until it echoes a keepalive, or ()."""
    tokens: tuple[str, ...] = ()
    read: str = ""
    """Newest access token for downloading the weights; '' = use those in ``model``."""
    process: children.AsyncChild | None = None
    context: int = 0
    vocabulary: int = 0
    responses: dict[int, asyncio.Queue[bytes | _End]] = field(default_factory=dict)
    stopping: bool = False
    must_end: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the serving process is to be killed: after a stop, once its responses are finished or its grace period is over."""

    def update(self, **changes: Any) -> None:
        self.status = replace(self.status, **changes)
        self.post(self.status)

    def finish_pending(self) -> None:
        self.watchdog.finished(*self.pending)
        self.pending = ()

    def send(self, kind: int, number: int, data: bytes = b"") -> None:
        """Writes a frame to the process. It is dropped if the process has ended."""
        assert self.process is not None
        if not self.process.stdin.is_closing():
            self.process.stdin.write(frames.pack(kind, number, data))


class ServingProcesses:
    """A PNode's serving processes. Implements :class:`~dcnr.runtime.ports.InferenceService`; call it on the event loop's thread."""

    def __init__(
        self,
        home: Home,
        limits: Limits,
        start: Callable[[], Awaitable[children.AsyncChild]],
        yield_processor: Callable[[bool], None] = lambda on: None,
        sign: Callable[[str, bytes], Signed] | None = None,
    ) -> None:
        """``start`` starts a process of :data:`PROGRAM`. ``yield_processor`` is called when the first one starts and the last one has
        ended. ``sign`` signs a receipt for a purpose; ``None`` = responses are not signed."""
        self._home, self._limits, self._start = home, limits, start
        self._yield_processor = yield_processor
        self._sign = sign
        self._running: dict[str, _ServingProcess] = {}
        self._numbers = count(1)
        self._backoff = Backoff()
        self._grammars = GrammarSandbox(limits, limits.replica_grammar_cpu_s)

    # --- effects -----------------------------------------------------------------------------------------------

    def permit(self, serving: str, tokens: tuple[str, ...], read: str = "", source: PeerId | None = None) -> None:
        if (child := self._running.get(serving)) is not None:
            child.tokens, child.read, child.other_source = tokens, read, source

    def pass_stage_data(self, peer: PeerId, message: PartData) -> None:
        """Passes on data from the previous pipeline stage. Other data is dropped, which its sender notices by the silence."""
        child = self._running.get(message.serving)
        if child is None or child.status.state != "ready" or not 0 <= message.part < len(child.model.parts):
            return
        if child.model.parts[message.part - 1].host.peer == peer:
            child.send(frames.PART, message.part, message.data)

    def stop(self, serving: str, patience_s: float) -> None:
        if (child := self._running.get(serving)) is None:
            return
        child.stopping = True
        if not child.responses:
            child.must_end.set()
        asyncio.get_running_loop().call_later(patience_s, child.must_end.set)

    def serve(
        self, effect: Serve, transfer: ObjectTransfer, links: Links, post: Callable[[Event], None]
    ) -> Coroutine[Any, Any, None]:
        model: ServeModel = effect.model
        status = Served(serving=model.serving, state="loading")
        watchdog = Watchdog(self._limits, self._backoff)
        child = _ServingProcess(
            model=model,
            post=post,
            status=status,
            watchdog=watchdog,
            transfer=transfer,
            source=effect.peer,
            grammar_slots=asyncio.Semaphore(2 * self._limits.max_num_seqs),
        )
        self._running[model.serving] = child
        if len(self._running) == 1:
            self._yield_processor(True)
        return self._run(child, effect, links)

    async def _run(self, child: _ServingProcess, effect: Serve, links: Links) -> None:
        model = child.model
        working = asyncio.create_task(self._communicate(child, effect, links))
        stopped = asyncio.create_task(child.must_end.wait())
        hung = asyncio.create_task(self._wait_for_hang(child))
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
            if child.process is not None:
                with suppress(TimeoutError):  # It is stuck in the kernel.
                    await asyncio.wait_for(children.end_async(child.process), self._limits.worker_idle_s)
            ended = (task for task in (hung, working) if not task.cancelled() and task.exception() is None)
            why = next((f": {task.result()}" for task in ended), "")
            for response in child.responses.values():
                response.put_nowait(Unavailable(f"the process that computed the response has ended{why}"))
        reason = next((task.result() for task in (hung, working) if not task.cancelled()), "")
        if reason and not child.stopping:
            logger.warning("model %s is not served any more: %s", model.name or model.serving[:12], reason)
            child.post(Served(serving=model.serving, state="failed", reason=reason))
        else:
            child.post(Served(serving=model.serving, state="ended"))

    async def _wait_for_hang(self, child: _ServingProcess) -> str:
        """Waits until the process hangs, and returns the reason. Keepalives also find one that hangs while it has no requests."""
        while True:
            await asyncio.sleep(self._limits.worker_check_s)
            cpu_s = 0.0 if child.process is None else await asyncio.to_thread(cpu_seconds, child.process.pid)
            if reason := child.watchdog.check(child.pending, cpu_s):
                return reason
            if child.status.state == "ready" and not child.pending:
                child.pending = ("step",)
                child.send(frames.ALIVE, 0)

    async def _communicate(self, child: _ServingProcess, effect: Serve, links: Links) -> str:
        """Starts the process, gives it the weights, and handles its frames. Returns why it has ended."""
        model = child.model
        try:
            # The process starts while the weights are downloaded.
            process = child.process = await self._start()
            files = await self._fetch_weights(child)
            settings = {
                "definition": model.definition.decode(),
                "rewrites": model.rewrites,
                "files": files,
                "precision": model.precision,
                "vocabulary": model.vocabulary,
                "cache_bytes": effect.cache_bytes,
                "parser_bytes": effect.parser_bytes,
                "parts": [part.vnodes for part in model.parts],
                "part": effect.part,
                "positions": model.positions,
                "threads": model.threads,
                "packed_folder": next((str(Path(path).parent) for path in files.values()), ""),
                "packed_bytes_most": self._home.weights.spare_bytes(),
            }
            child.send(frames.STATE, 0, json.dumps(settings).encode())
            child.pending = ("load",)
            while True:
                kind, number, size = frames.unpack(await process.stdout.readexactly(frames.HEAD_BYTES))
                data = await process.stdout.readexactly(size)
                if kind == frames.STATE:
                    state = json.loads(data)
                    if reason := state.pop("failed", ""):
                        return str(reason)
                    if warning := state.pop("warning", ""):
                        logger.warning("model %s: %s", model.name or model.serving[:12], warning)
                        continue
                    if "prepared" in state:
                        child.update(progress=FETCHED + (1 - FETCHED) * state["prepared"])
                        continue
                    child.context = min(state.pop("context", child.context), effect.context or sys.maxsize)
                    child.vocabulary = state.pop("vocabulary", child.vocabulary)
                    if child.status.state == "loading":
                        child.finish_pending()
                    child.update(state="ready", progress=1.0, **state)
                elif kind == frames.ALIVE:
                    child.finish_pending()
                elif kind == frames.PART:
                    message = PartData(serving=model.serving, part=number, data=data)
                    links.send(model.parts[number].host.peer, message)
                elif (response := child.responses.get(number)) is not None:
                    end = UsageError(data.decode()) if kind == frames.END and data else None
                    response.put_nowait(end if kind == frames.END else data)
        except asyncio.IncompleteReadError:
            code = await process.wait()
            return f"its process has ended with code {code}" + (f" ({signal.strsignal(-code)})" if code < 0 else "")
        except (DCNRError, OSError, ValueError) as error:
            return str(error) or type(error).__name__

    async def _fetch_weights(self, child: _ServingProcess) -> dict[str, str]:
        """Returns the path of each VNode's weights file, after downloading those that the home lacks."""
        states = child.model.states
        whole, done = max(sum(state.size_bytes for state in states), 1), 0
        files: dict[str, str] = {}
        for state in states:
            path = await asyncio.to_thread(self._home.weights.verified, state.sha256)
            if path is None:
                data = await self._download(child, state)
                path = await asyncio.to_thread(self._home.weights.keep, state.sha256, data)
            files[state.vnode] = path
            done += state.size_bytes
            child.update(progress=FETCHED * done / whole)
        return files

    @staticmethod
    async def _download(child: _ServingProcess, state: StateRef) -> bytes:
        session, transfer = child.model.session, child.transfer
        for holder in state.holder:
            with suppress(DCNRError):  # Another holder, or the store, has it too.
                address = ",".join(holder.addresses)
                return await transfer.get_object(holder.peer, session, state.sha256, state.token, address)
        while True:
            token = child.read or state.token
            try:
                return await transfer.get_object(child.source, session, state.sha256, token)
            except Refused:
                if token == (child.read or state.token):
                    raise
                # The connection broke and the token has expired meanwhile: retry with the newer one.

    # --- requests ----------------------------------------------------------------------------------------------

    async def ask(self, ask: Ask, data: bytes) -> AsyncGenerator[bytes, None]:
        child = self._ready(ask.serving)
        if not any(hmac.compare_digest(ask.token.encode(), token.encode()) for token in child.tokens):
            raise Refused("the permission to ask this PNode is wrong or too old: ask the orchestrator for another one")
        async with aclosing(self._stream(child, ask, frames.DATA, data)) as chunks:
            async for chunk in chunks:
                yield chunk

    def receipt(self, ask: Ask, tokens: Sequence[int]) -> Signed | None:
        child = self._running.get(ask.serving)
        if child is None or self._sign is None:
            return None
        receipt = ResponseReceipt.of(ask, self._home.peer, child.status.serving_class, child.model.vocabulary, tokens)
        return self._sign(ANSWER, receipt.to_bytes())

    async def draw_again(self, effect: DrawAgain, post: Callable[[Event], None]) -> None:
        """Audits another PNode's response by resampling each token after the response's own earlier ones, in one prefill."""
        response = Sha256(hashlib.sha256(effect.receipt).hexdigest())
        try:
            message = AnswerAudited(answer=response, receipt=(await self._drawn_again(effect.receipt),))
        except DCNRError as error:
            message = AnswerAudited(answer=response, reason=str(error) or type(error).__name__)
        post(DrawnAgain(peer=effect.peer, message=message))

    async def _drawn_again(self, data: bytes) -> Signed:
        response = ResponseReceipt.from_bytes(data)
        child = self._ready(response.serving)
        if not response.tokens or self._sign is None:
            raise Refused("there is nothing to draw, or this PNode has no key")
        tokens: list[int] = []
        async with aclosing(self._stream(child, response.question, frames.AGAIN, data)) as chunks:
            async for chunk in chunks:
                tokens += json.loads(chunk or b"[]")
        receipt = replace(
            response,
            peer=self._home.peer,
            serving_class=child.status.serving_class,
            vocabulary=child.model.vocabulary,
            tokens=tuple(tokens),
            audit=response.id,
        )
        return self._sign(ANSWER, receipt.to_bytes())

    def _ready(self, serving: str) -> _ServingProcess:
        child = self._running.get(serving)
        if child is None or child.stopping or child.status.state != "ready" or not child.tokens:
            raise Unavailable(f"{NOT_SERVING}: ask another one")
        return child

    async def _prepare_grammar(self, child: _ServingProcess, constraint: Constraint) -> None:
        """Checks that compiling a grammar cannot end the serving process, gives that process the tokenizer, and takes a grammar slot."""
        sha256 = Sha256(child.model.tokenizer)
        if not sha256:
            raise NotInThisVersion(
                "a grammar needs a model with a tokenizer, and an orchestrator that is recent enough"
            )
        if constraint.tokenizer != sha256:
            raise UsageError("the grammar is for another tokenizer than that of the model")
        await self._grammars.check(constraint.grammar, "grammar", {})
        async with child.tokenizer_lock:
            if not child.has_tokenizer:
                child.send(frames.TOKENIZER, 0, await self._fetch_tokenizer(child, sha256))
                child.has_tokenizer = True
        await child.grammar_slots.acquire()

    async def _fetch_tokenizer(self, child: _ServingProcess, sha256: Sha256) -> bytes:
        with suppress(OSError):
            if path := await asyncio.to_thread(self._home.weights.verified, sha256):
                return await asyncio.to_thread(Path(path).read_bytes)
        data = await child.transfer.get_dataset_object(tokenizer_key(sha256), peer=child.other_source or child.source)
        with suppress(OSError):  # It is only a cache.
            await asyncio.to_thread(self._home.weights.keep, sha256, data)
        return data

    async def _stream(self, child: _ServingProcess, ask: Ask, kind: int, data: bytes) -> AsyncGenerator[bytes, None]:
        check(ask, child.context, child.vocabulary, self._limits)
        if len(child.responses) >= self._limits.max_open_requests:
            raise NoCapacity(f"{len(child.responses)} requests are open at this PNode already: try again later")
        number = next(self._numbers)
        response = child.responses[number] = asyncio.Queue()
        complete, preparing = False, None
        try:
            if ask.constraint and ask.constraint.grammar:
                preparing = asyncio.create_task(self._prepare_grammar(child, ask.constraint))
                while not (await asyncio.wait({preparing}, timeout=self._limits.response_keepalive_s))[0]:
                    yield b""
                preparing.result()
            child.send(kind, number, data)
            while (chunk := await response.get()) is not None:
                if isinstance(chunk, DCNRError):
                    raise chunk
                yield chunk
            complete = True
        finally:
            if (
                preparing is not None
                and not preparing.cancel()
                and not (preparing.cancelled() or preparing.exception())
            ):
                child.grammar_slots.release()
            del child.responses[number]
            if not complete:
                child.send(frames.END, number)
            if child.stopping and not child.responses:
                child.must_end.set()
