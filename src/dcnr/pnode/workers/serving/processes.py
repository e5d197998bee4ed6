"""Starts and supervises a PNode's serving processes, and relays requests and responses to and from them.

The replicas of one base share a process; a merged adapter or a stage has its own. Each process has its own threads and kernels, so a token never waits for a
training task. While one exists, training yields the processor.
"""

from __future__ import annotations

import asyncio
import hmac
import json
import logging
import sys
from collections import ChainMap
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager, nullcontext, suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import psutil

from dcnr.base.limits import Limits
from dcnr.base.platform import children
from dcnr.community.trust.responses import ANSWER, ResponseReceipt
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.compute.inference.validation import OUTGROWN, check, embeddable, only_scores
from dcnr.errors import DCNRError, NoCapacity, NotInThisVersion, Refused, Unavailable, UsageError
from dcnr.ids import PeerId, Sha256, sha256_of
from dcnr.model.memory_budget import KV_CACHE_SHARE
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.model.requests import STEPS_PER_STAGE, GpuState, TokenSignature
from dcnr.pnode.workers.serving.resampling import Resampler
from dcnr.pnode.workers.serving.serving_process import ServingProcess
from dcnr.protocol.machine import (
    FETCHED,
    CachesResized,
    DrawAgain,
    DrawnAgain,
    Event,
    GpuGrant,
    ResizeCaches,
    Serve,
    Served,
)
from dcnr.protocol.messages import AnswerAudited, Ask, Constraint, PartData, ServeModel, Signed, StateRef
from dcnr.protocol.messages.inference import NOT_SERVING, auditor_id
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.ports import Home, Links, ObjectTransfer
from dcnr.runtime.driver.watchdog import Backoff, Watchdog

logger = logging.getLogger(__name__)

PROGRAM = "dcnr.pnode.process.serving"
_End = DCNRError | None
"""The error that ends a response; ``None`` = it is complete."""
_REPLICA_GRAMMAR_CPU_S = 10.0
"""CPU time in which a PNode must compile a grammar. It may be much slower than the gateway that has accepted it."""


@dataclass(slots=True, kw_only=True, eq=False)
class _Replica:
    model: ServeModel
    post: Callable[[Event], None]
    status: Served
    links: Links
    transfer: ObjectTransfer
    source: PeerId
    """The orchestrator from which the weights and the tokenizer are downloaded."""
    other_source: PeerId | None = None
    """The orchestrator that has the tokenizer if ``source`` is gone."""
    has_tokenizer: bool = False
    tokenizer_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    tokens: tuple[str, ...] = ()
    read: str = ""
    """Newest access token for downloading the weights; '' = use those in ``model``."""
    process: ServingProcess | None = None
    number: int
    """The replica's number in its process."""
    context: int
    """The longest context that the replica has had, for which clients may still make requests."""
    sizes: dict[str, int]
    """The ``cache_bytes`` and ``parser_bytes`` that the replica's process was granted last."""
    vocabulary: int = 0
    responses: dict[int, asyncio.Queue[bytes | _End]] = field(default_factory=dict)
    files: dict[Sha256, str] = field(default_factory=dict)
    """The paths of the replica's weights that have been verified."""
    resampler: Resampler = field(default_factory=Resampler)
    queued_batches: int = 0
    """Number of messages that a pipeline stage has received, minus those that it has sent."""
    stopping: bool = False
    failure: str = ""
    """Why the process has given up this replica, but not the others."""
    must_end: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the replica has failed; or after a stop, once its responses are finished or its grace period is over."""

    def update(self, **changes: Any) -> None:
        self.status = replace(self.status, **changes)
        self.post(self.status)

    def send(self, kind: int, number: int, data: bytes = b"") -> None:
        assert self.process is not None
        if self.number in self.process.replicas:
            self.process.send(kind, number, data)

    def report(self, state: dict[str, Any]) -> None:
        if "failed" in state:
            self.failure = str(state["failed"])
            self.must_end.set()
        elif "warning" in state:
            logger.warning("model %s: %s", self.model.name or self.model.serving[:12], state["warning"])
        elif "prepared" in state:
            self.update(progress=FETCHED + (1 - FETCHED) * state["prepared"])
        else:
            self.context = min(state.pop("context", self.context), self.context)
            self.vocabulary = state.pop("vocabulary", self.vocabulary)
            if "gpu" in state:
                self._log_gpu(gpu := GpuState(**state["gpu"]))
                state["gpu"] = gpu
            self.update(state="ready", progress=1.0, **state)

    def _log_gpu(self, gpu: GpuState) -> None:
        if self.status.gpu is None or gpu.status != self.status.gpu.status:
            level = logging.INFO if gpu.preparing or gpu.serving_class else logging.WARNING
            logger.log(level, "GPU: %s is served %s", self.model.name or self.model.serving[:12], gpu.sentence)

    def receive(self, kind: int, number: int, data: bytes) -> None:
        if kind == frames.PART:
            self.queued_batches -= 1
            message = PartData(serving=self.model.serving, part=number, data=data)
            self.links.send(self.model.parts[number].host.peer, message)
        elif kind == frames.RESIZE:
            self.post(CachesResized(serving=self.model.serving, size_bytes=number))
        elif (response := self.responses.get(number)) is not None:
            response.put_nowait(_end_of(data.decode()) if kind == frames.END else data)


def _end_of(reason: str) -> _End:
    """The end of a response for which its process has given this reason, or none."""
    if reason == OUTGROWN:
        return Unavailable(reason)
    return UsageError(reason) if reason else None


class ServingProcesses:
    """A PNode's serving processes. Implements :class:`~dcnr.runtime.driver.ports.InferenceService`; call it on the event loop's thread."""

    def __init__(
        self,
        home: Home,
        limits: Limits,
        start: Callable[[], Awaitable[children.AsyncChild]],
        yield_processor: Callable[[bool], None] = lambda on: None,
        sign: Callable[[str, bytes], Signed] | None = None,
        settings: Mapping[str, Any] | None = None,
        request_arrived: Callable[[], None] = lambda: None,
        child_started: Callable[[int], None] = lambda pid: None,
    ) -> None:
        """``start`` starts a process of :data:`PROGRAM`. ``yield_processor`` is called when the first one starts and the last one has
        ended. ``sign`` signs a receipt for a purpose; ``None`` = responses are not signed. ``settings``: further ones for each
        process, such as the ``key_file`` with which a pipeline stage signs. ``request_arrived`` is called when :meth:`is_answering`
        may have become true, and ``child_started`` with the id of each process for the GPU."""
        self._home, self._limits, self._start = home, limits, start
        self._yield_processor, self._request_arrived = yield_processor, request_arrived
        self._sign, self._settings, self._child_started = sign, settings or {}, child_started
        self._running: dict[str, _Replica] = {}
        self._shared = WeakValueDictionary[str, ServingProcess]()
        """The newest process of each base."""
        self._numbers = count(1)
        """The numbers of requests, and of replicas in shared processes."""
        self._generating = 0
        """The number of open requests that generate tokens, and of audits. The others only score a text, as evaluations do."""
        self._backoff = Backoff()
        self._grammars = GrammarSandbox(limits, _REPLICA_GRAMMAR_CPU_S)

    # --- effects -----------------------------------------------------------------------------------------------

    def permit(self, serving: str, tokens: tuple[str, ...], read: str = "", source: PeerId | None = None) -> None:
        if (replica := self._running.get(serving)) is not None:
            replica.tokens, replica.read, replica.other_source = tokens, read, source

    def grant_gpu(self, serving: str, grant: GpuGrant) -> None:
        if (replica := self._running.get(serving)) is not None:
            replica.send(frames.GPU, 0, json.dumps(asdict(grant)).encode())

    def resize(self, effect: ResizeCaches) -> None:
        if (replica := self._running.get(effect.serving)) is None:
            return
        replica.context = max(replica.context, effect.context)
        replica.sizes = {"cache_bytes": effect.cache_bytes, "parser_bytes": effect.parser_bytes}
        if replica.process is not None:  # If that has no settings yet, it gets the sizes with them.
            replica.send(frames.RESIZE, sum(replica.sizes.values()), json.dumps(replica.sizes).encode())

    def pass_stage_data(self, peer: PeerId, message: PartData) -> None:
        """Passes on data from the previous pipeline stage. Other data is dropped, which its sender notices by the silence."""
        replica = self._running.get(message.serving)
        if replica is None or replica.status.state != "ready" or not 0 <= message.part < len(replica.model.parts):
            return
        if replica.model.pipeline and replica.queued_batches >= STEPS_PER_STAGE * len(replica.model.parts):
            return  # No honest pipeline has more in flight, and the process's inbox has no bound.
        if replica.model.parts[message.part - 1].host.peer == peer:
            replica.queued_batches += 1
            replica.send(frames.PART, message.part, message.data)
            self._request_arrived()

    def stop(self, serving: str, patience_s: float) -> None:
        if (replica := self._running.get(serving)) is None:
            return
        replica.stopping = True
        if not replica.responses:
            replica.must_end.set()
        asyncio.get_running_loop().call_later(patience_s, replica.must_end.set)

    def serve(
        self, effect: Serve, transfer: ObjectTransfer, links: Links, post: Callable[[Event], None]
    ) -> Coroutine[Any, Any, None]:
        model: ServeModel = effect.model
        status = Served(serving=model.serving, state="loading")
        replica = _Replica(
            model=model,
            post=post,
            status=status,
            links=links,
            transfer=transfer,
            source=effect.peer,
            number=next(self._numbers) if effect.base else 0,
            context=effect.context or sys.maxsize,
            sizes={"cache_bytes": effect.cache_bytes, "parser_bytes": effect.parser_bytes},
        )
        self._running[model.serving] = replica
        if len(self._running) == 1:
            self._yield_processor(True)
        return self._run(replica, effect)

    async def _run(self, replica: _Replica, effect: Serve) -> None:
        model = replica.model
        working = asyncio.create_task(self._serve(replica, effect))
        tasks = working, asyncio.create_task(replica.must_end.wait())
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            del self._running[model.serving]
            if not self._running:
                self._yield_processor(False)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            if replica.process is not None:
                await replica.process.leave(replica.number)
            reason = replica.failure or ("" if working.cancelled() or working.exception() else working.result())
            for response in replica.responses.values():
                why = f": {reason}" if reason else ""
                response.put_nowait(Unavailable(f"the process that computed the response has ended{why}"))
        if not working.cancelled():
            working.result()  # An unexpected exception is a bug.
        if reason and not replica.stopping:
            logger.warning("model %s is not served any more: %s", model.name or model.serving[:12], reason)
            reason_code = replica.process.reason_code if replica.process is not None else ""
            replica.post(Served(serving=model.serving, state="failed", reason=reason, reason_code=reason_code))
        else:
            replica.post(Served(serving=model.serving, state="ended"))

    async def _serve(self, replica: _Replica, effect: Serve) -> str:
        """Loads a replica into its process, which starts while the weights are downloaded. Returns why either has failed."""
        model, process = replica.model, await self._join(replica, effect)
        try:
            files = await self._fetch_weights(replica)
        except (DCNRError, OSError, ValueError) as error:
            return str(error) or type(error).__name__
        total_bytes = (await asyncio.to_thread(psutil.virtual_memory)).total
        settings = {
            **self._settings,
            "serving": model.serving,
            "definition": model.definition.decode(),
            "audits": bool(model.audits),
            "rewrites": model.rewrites,
            "files": files,
            "precision": model.precision,
            "vocabulary": model.vocabulary,
            **replica.sizes,
            # Linux refuses to reserve more addresses than it has memory, and no budget grants more than this.
            "most_cache_bytes": min(effect.most_cache_bytes, effect.cache_bytes + int(KV_CACHE_SHARE * total_bytes)),
            "parts": [part.vnodes for part in model.parts],
            "part": effect.part,
            "pipeline": model.pipeline.decode(),
            "positions": model.positions,
            "threads": model.threads,
            "gpu": effect.gpu,
            "packed_folder": next((str(Path(path).parent) for path in files.values()), ""),
            "packed_bytes_most": self._home.weights.spare_bytes(),
        }
        process.load(replica.number, settings)
        return await asyncio.shield(process.ended)

    async def _join(self, replica: _Replica, effect: Serve) -> ServingProcess:
        """Adds a replica to the process of its base, or to a new one. A process that is being ended goes first."""
        while (process := self._shared.get(effect.base)) is not None and not process.ended.done():
            if not process.ending.is_set():
                break
            await asyncio.wait([process.ended])
        else:
            # A process that waits for a GPU is idle, and ends a step that hangs there by itself.
            limits = replace(self._limits, worker_idle_s=self._limits.engine_step_s) if effect.gpu else self._limits
            process = ServingProcess(self._start, self._limits, Watchdog(limits, self._backoff), self._help_gpu)
            if effect.base:
                self._shared[effect.base] = process
        replica.process, process.replicas[replica.number] = process, replica
        return process

    async def _help_gpu(self, process: ServingProcess, request: dict[str, int]) -> None:
        """Takes a frame of :class:`~dcnr.pnode.workers.serving.gpu_link.GpuLink`."""
        if "pid" in request:
            self._child_started(request["pid"])
        else:
            fits = await asyncio.to_thread(self._home.weights.make_room, request["file_bytes"])
            process.send(frames.GPU, 0, json.dumps({"fits": fits}).encode())

    async def _fetch_weights(self, replica: _Replica) -> dict[str, str]:
        """Returns the path of each VNode's weights file, after downloading those that the home lacks."""
        states = replica.model.states
        whole, done = max(sum(state.size_bytes for state in states), 1), 0
        # Hashing a shared base again would read gigabytes beside the responses of its process.
        siblings = ChainMap(*(other.files for other in self._running.values() if other.process is replica.process))
        for state in states:
            path = siblings.get(state.sha256) or await asyncio.to_thread(self._home.weights.verified, state.sha256)
            if path is None:
                data = await self._download(replica, state)
                path = await asyncio.to_thread(self._home.weights.keep, state.sha256, data)
                del data  # The next download needs the memory.
            replica.files[state.sha256] = path
            done += state.size_bytes
            replica.update(progress=FETCHED * done / whole)
        return {state.vnode: replica.files[state.sha256] for state in states}

    @staticmethod
    async def _download(replica: _Replica, state: StateRef) -> bytes:
        session, transfer = replica.model.session, replica.transfer
        for holder in state.holder:
            with suppress(DCNRError):  # Another holder, or the store, has it too.
                address = ",".join(holder.addresses)
                return await transfer.get_object(holder.peer, session, state.sha256, state.token, address)
        while True:
            token = replica.read or state.token
            try:
                return await transfer.get_object(replica.source, session, state.sha256, token)
            except Refused:
                if token == (replica.read or state.token):
                    raise
                # The connection broke and the token has expired meanwhile: retry with the newer one.

    # --- requests ----------------------------------------------------------------------------------------------

    async def ask(self, ask: Ask, data: bytes) -> AsyncGenerator[bytes]:
        replica = self._ready(ask.serving)
        if replica.model.audits:
            raise Unavailable(f"{NOT_SERVING}: it only audits", reason_code="not_serving")
        if not any(hmac.compare_digest(ask.token.encode(), token.encode()) for token in replica.tokens):
            raise Refused("the permission to ask this PNode is wrong or too old: ask the orchestrator for another one")
        with nullcontext() if only_scores(ask.max_tokens, ask.prompt_logprobs) else self._answering():
            async with aclosing(self._stream(replica, ask, frames.DATA, data)) as chunks:
                async for chunk in chunks:
                    # A chunk that has outlived its replica would be signed with the serving class of a restarted one.
                    if ask.signed and self._running.get(ask.serving) is not replica:
                        raise Unavailable("the process that computed the response has ended")
                    yield chunk

    def is_answering(self) -> bool:
        """Whether somebody waits for a replica or an auditor here, or for a later pipeline stage, which only sees batches."""
        return self._generating > 0 or any(replica.queued_batches > 0 for replica in self._running.values())

    @contextmanager
    def _answering(self) -> Iterator[None]:
        self._generating += 1
        self._request_arrived()
        try:
            yield
        finally:
            self._generating -= 1

    def receipt(self, ask: Ask, tokens: Sequence[int]) -> Signed | None:
        replica = self._running.get(ask.serving)
        if replica is None or self._sign is None or ask.gpu:  # A receipt for a GPU's tokens would prove a lie.
            return None
        receipt = ResponseReceipt.of(
            ask, self._home.peer, replica.status.serving_class, replica.model.vocabulary, tokens
        )
        return self._sign(ANSWER, receipt.to_bytes())

    def signature(self, ask: Ask, tokens: Sequence[int], stages: TokenSignature) -> TokenSignature:
        replica = self._running.get(ask.serving)
        if replica is None or self._sign is None:
            raise Unavailable("the replica has ended, or this PNode has no key")
        model = replica.model
        receipt = ResponseReceipt.of(ask, self._home.peer, replica.status.serving_class, model.vocabulary, tokens)
        signed = self._sign(ANSWER, receipt.with_stages(model.pipeline, stages).to_bytes())
        return replace(stages, key=signed.key, signature=signed.signature, vocabulary=model.vocabulary)

    async def draw_again(self, effect: DrawAgain, post: Callable[[Event], None]) -> None:
        """Audits another PNode's response by resampling each token after the response's own earlier ones, in one prefill."""
        response = sha256_of(effect.receipt)
        try:
            message = AnswerAudited(answer=response, receipt=await self._drawn_again(effect))
        except DCNRError as error:
            message = AnswerAudited(answer=response, reason=str(error) or type(error).__name__)
        post(DrawnAgain(peer=effect.peer, message=message))

    async def _drawn_again(self, effect: DrawAgain) -> tuple[Signed, ...]:
        """Returns the auditor's receipt; none for a response without tokens, whose prompt is only prefilled."""
        response = ResponseReceipt.from_bytes(effect.receipt)
        try:
            replica = self._ready(auditor_id(response.model))
        except Unavailable:
            if response.stages:
                raise
            replica = self._ready(response.serving)
        if self._sign is None:
            raise Refused("this PNode has no key")
        with self._answering():
            resample = partial(self._resample, replica, effect.cache_salt)
            results = await replica.resampler.results(response, effect.cache_salt, resample)
        if not response.tokens:
            return ()
        tokens, cuts = results[: len(response.tokens)], results[len(response.tokens) :]
        receipt = response.audited(
            self._home.peer, replica.status.serving_class, replica.model.vocabulary, tokens, cuts
        )
        return (self._sign(ANSWER, receipt.to_bytes()),)

    async def _resample(self, replica: _Replica, cache_salt: str, response: ResponseReceipt) -> list[Any]:
        if self._ready(replica.model.serving) is not replica:
            raise Unavailable("the replica has been restarted while the audit waited")
        forced = replace(response, tokens=embeddable(response.tokens, replica.vocabulary))
        data = (
            response.to_bytes()
            if replica.model.audits
            else json.dumps([forced.to_bytes().decode(), cache_salt]).encode()
        )
        async with aclosing(self._stream(replica, forced.question, frames.AGAIN, data)) as chunks:
            return [each async for chunk in chunks for each in json.loads(chunk or b"[]")]

    def _ready(self, serving: str) -> _Replica:
        replica = self._running.get(serving)
        if replica is None or replica.stopping or replica.status.state != "ready" or not replica.tokens:
            raise Unavailable(f"{NOT_SERVING}: ask another one", reason_code="not_serving")
        return replica

    async def _prepare_grammar(self, replica: _Replica, constraint: Constraint, slots: asyncio.Semaphore) -> None:
        """Checks that compiling a grammar cannot end the serving process, gives that process the tokenizer, and takes a grammar slot."""
        sha256 = Sha256(replica.model.tokenizer)
        if not sha256:
            raise NotInThisVersion("a grammar needs a model with a tokenizer")
        if constraint.tokenizer != sha256:
            raise UsageError("the grammar is for another tokenizer than that of the model")
        await self._grammars.check(constraint.grammar, "grammar", {})
        async with replica.tokenizer_lock:
            if not replica.has_tokenizer:
                replica.send(frames.TOKENIZER, replica.number, await self._fetch_tokenizer(replica, sha256))
                replica.has_tokenizer = True
        await slots.acquire()

    async def _fetch_tokenizer(self, replica: _Replica, sha256: Sha256) -> bytes:
        with suppress(OSError):
            if path := await asyncio.to_thread(self._home.weights.verified, sha256):
                return await asyncio.to_thread(Path(path).read_bytes)
        data = await replica.transfer.get_dataset_object(
            tokenizer_key(sha256), peer=replica.other_source or replica.source
        )
        with suppress(OSError):  # It is only a cache.
            await asyncio.to_thread(self._home.weights.keep, sha256, data)
        return data

    async def _stream(self, replica: _Replica, ask: Ask, kind: int, data: bytes) -> AsyncGenerator[bytes]:
        check(ask, replica.context, replica.vocabulary, self._limits)
        if len(replica.responses) >= self._limits.max_open_requests:
            raise NoCapacity(f"{len(replica.responses)} requests are open at this PNode already: try again later")
        number = next(self._numbers)
        response = replica.responses[number] = asyncio.Queue()
        assert replica.process is not None
        complete, preparing, slots = False, None, replica.process.grammar_slots
        try:
            if ask.constraint and ask.constraint.grammar:
                preparing = asyncio.create_task(self._prepare_grammar(replica, ask.constraint, slots))
                while not (await asyncio.wait({preparing}, timeout=self._limits.response_keepalive_s))[0]:
                    yield b""
                preparing.result()
            replica.send(kind, number, data)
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
                slots.release()
            del replica.responses[number]
            if not complete:
                replica.send(frames.END, number)
            if replica.stopping and not replica.responses:
                replica.must_end.set()
