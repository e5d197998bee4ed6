"""The main loop of a serving process: reads requests from the PNode, steps the engine, and writes outputs and keepalives.

If a model is split into pipeline stages, the first stage schedules and the last one samples. The engine then keeps several numbered
steps in flight, so that all stages compute at the same time. A result out of order means that a batch was lost, and ends the replica.

Replicas with the same base share a process, and so its engine. The PNode adds and removes them by number. In any other process, the
only replica has the number 0.

With a GPU, there is a second engine (:mod:`~dcnr.pnode.workers.serving.gpu_engine`). While both have requests, they get equal time.
"""

from __future__ import annotations

import json
import math
import statistics
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from queue import Empty
from typing import TYPE_CHECKING, Any, NamedTuple
from weakref import WeakValueDictionary

from dcnr.base.limits import LIMITS
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.compute.inference.adapters import ServedAdapter
from dcnr.compute.inference.calibration import time_steps
from dcnr.compute.inference.compiler import MAX_TOKENS
from dcnr.compute.inference.constraints.cache import GrammarCache
from dcnr.compute.inference.constraints.matcher import Grammar, GrammarMatcher, Vocabulary
from dcnr.compute.inference.engine import Engine, Outputs, longest_sequence
from dcnr.compute.inference.model_runner import ModelRunner, StoredModel
from dcnr.errors import DCNRError, Unavailable
from dcnr.ids import sha256_of
from dcnr.model.requests import LENGTH, Answered, Ask
from dcnr.pnode.workers.serving.stage import Stage
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.frames import Pipes

if TYPE_CHECKING:
    from dcnr.model.model import Model
    from dcnr.pnode.workers.serving.gpu_engine import GpuEngine

_LOAD_REPORT_S = 0.25
"""Least interval at which the numbers of running and waiting requests are reported to the PNode."""
_STAGE_SILENT = "a PNode with another pipeline stage of the model does not answer"
_COMPILER_THREADS = 4
"""Threads that compile grammars, which llguidance does without the GIL, and read adapters, while the main loop goes on decoding."""


class Codec(NamedTuple):
    """The encoding of requests, response chunks and the tokenizer's file, which the PNode passes on unchanged."""

    decode: Callable[[bytes], Ask]
    encode: Callable[[Answered], bytes]
    vocabulary: Callable[[bytes, int], Vocabulary]
    """Loads the given number of first tokens from a ``tokenizer.json``."""


@dataclass(slots=True)
class _Replica:
    serving: str | None
    """The id by which requests name the replica; ``None`` = it gets all."""
    vocabulary: Future[Vocabulary] = field(default_factory=Future)
    load: tuple[int, int, int] = 0, 0, 0
    """The numbers of running requests, waiting requests and pending prompt tokens that the PNode knows."""
    gpu_status: str = ""
    """The status of the GPU that the PNode knows."""


class _Resize(NamedTuple):
    """An order of the PNode that the process has not carried out yet."""

    cache_bytes: int
    parser_bytes: int
    earlier_requests: frozenset[int]
    """The ids of the requests that were open when the order arrived."""


def _ready_state(runner: ModelRunner) -> dict[str, Any]:
    return {"serving_class": runner.serving_class, "slots": LIMITS.max_num_seqs}


def _joined(chunks: list[Answered]) -> Answered:
    """Joins consecutive chunks after a response's first token, which have no prompt logprobs and no count of cached tokens."""
    return replace(
        chunks[-1],
        cached=0,  # A device that has taken the response over reports its own.
        tokens=tuple(token for chunk in chunks for token in chunk.tokens),
        logprobs=tuple(scores for chunk in chunks for scores in chunk.logprobs),
        newly_drafted=sum(chunk.newly_drafted for chunk in chunks),
        newly_accepted=sum(chunk.newly_accepted for chunk in chunks),
    )


def run_later_stage(stage: Stage, pipes: Pipes) -> None:
    """The loop of a pipeline stage after the first: runs each batch, and passes on its activations or, at the end, the sampled tokens."""
    runner = stage.runner
    pipes.report(_ready_state(runner))
    while True:
        kind, _, data = pipes.inbox.get()
        if kind == frames.ALIVE:
            pipes.send(frames.ALIVE, flush=True)
        else:
            pipes.send(frames.PART, (runner.stage + 1) % runner.stages, stage.run(data), flush=True)


class EngineLoop:
    """The loop of the process that receives the requests: it has the whole model, or the first pipeline stage."""

    def __init__(
        self, runner: ModelRunner, pipes: Pipes, codec: Codec, parser_bytes: int = 0, stage: Stage | None = None
    ) -> None:
        """``parser_bytes``: the memory that is reserved for grammars beyond ``parser_least_bytes``. ``stage``: the first stage of a
        split model; by default it signs nothing."""
        self._stage = stage or Stage(runner)
        self._runner, self._pipes, self._codec = runner, pipes, codec
        frame_tokens = max(1, LIMITS.stage_frame_bytes // max(runner.row_bytes, 1))
        token_budget = LIMITS.prefill_token_budget * runner.decoder.max_tokens // MAX_TOKENS
        limits = replace(
            LIMITS,
            prefill_token_budget=min(token_budget, frame_tokens),
            mixed_prefill_token_budget=min(LIMITS.mixed_prefill_token_budget, frame_tokens),
        )
        self._engine = Engine(
            slots=range(runner.slots),
            kv_tokens=runner.kv_tokens,
            context=runner.decoder.context,
            limits=limits,
            stateful=runner.stateful,
            stages=runner.stages,
            clock=time.perf_counter,
        )
        self._steps_sent = self._steps_received = 0
        self._times = time_steps(runner, clock=time.perf_counter)
        self._engine.speeds.calibrate(*self._times)
        self._gpu: GpuEngine | None = None
        self._gpu_credit_s = 0.0
        """The time for which the GPU takes steps before the CPU's next one."""
        self._load_reported_at = 0.0
        self._replicas = {0: _Replica(None)} if runner.shared_base is None else {}
        self._joining: dict[int, tuple[dict[str, Any], Future[ServedAdapter]]] = {}
        """The replicas whose adapters are being read, with their settings."""
        self._sent_at: dict[int, float] = {}
        """Per open request, the monotonic time of its arrival or its newest output, after which silence calls for a keepalive."""
        self._places: dict[int, int] = {}
        """The queue place of each request that does not decode yet. It is replaced whole, because the keepalives' thread reads it."""
        self._replica_of: dict[int, int] = {}
        """Per open request, the number of its replica."""
        self._unsent: dict[int, list[Answered]] = {}
        """Per request that has had a token, the chunks that wait for the end of its ``stream_interval_s``."""
        self._progress_at = time.monotonic()
        """Monotonic time at which the engine loop last finished a step or a wait. If that is too long ago, keepalives stop."""
        self._audits: set[int] = set()
        """Ids of the open requests that are audits: they sample the tokens of another PNode's response again, for comparison."""
        self._compiler = ThreadPoolExecutor(_COMPILER_THREADS, "grammars")
        self._vocabularies = WeakValueDictionary[tuple[str, int], Future[Vocabulary]]()
        """The replicas' vocabularies, by the hash of the tokenizer and their size."""
        self._grammars = GrammarCache(self._compiler, LIMITS.parser_least_bytes + parser_bytes)
        self._compiling: dict[int, tuple[Ask, int, Future[Grammar]]] = {}
        """The requests that wait for their grammars, each with the number of tokens that it resamples."""
        self._resize: _Resize | None = None

    def use_gpu(self, written: Model, settings: dict[str, Any]) -> None:
        """Lets the PNode grant its GPU to this process, which has the whole model ``written`` with these ``settings``."""
        from dcnr.pnode.workers.serving.gpu_engine import GpuEngine  # It needs the optional package gguf.

        self._gpu = GpuEngine(written, settings, self._engine, self._runner, self._times, self._pipes)
        for number in self._replicas:
            self._gpu.add_replica(number, settings)

    @property
    def _engines(self) -> list[Engine]:
        return [self._engine, self._gpu.engine] if self._gpu and self._gpu.engine else [self._engine]

    def run(self) -> None:
        self._report_ready(0)
        stopped = threading.Event()
        threading.Thread(target=self._keep_alive, args=(stopped,), name="keepalives", daemon=True).start()
        try:
            while True:
                self._receive()
                self._step()
                self._progress_at = time.monotonic()
                self._check()
                self._pipes.out.flush()
        finally:
            stopped.set()

    def _receive(self) -> None:
        """Handles all frames that have arrived, and waits for more until the engine is ready."""
        inbox = self._pipes.inbox
        while True:
            if self._gpu:
                self._gpu.advance()
            while self._engine.failures:
                self._refuse(*self._engine.failures.popitem())
            self._try_resize()
            if inbox.empty() and (self._engine.ready or (self._gpu and self._gpu.ready)):
                return
            if not any(engine.requests for engine in self._engines):
                self._report_load(at_once=True)
            polls = self._steps_sent > self._steps_received or self._gpu
            try:
                frame = inbox.get(timeout=LIMITS.response_keepalive_s if polls else None)
            except Empty:
                self._progress_at = time.monotonic()
                self._check()
                self._pipes.out.flush()
                continue
            self._progress_at = time.monotonic()
            self._handle(*frame)

    def _handle(self, kind: int, id: int, data: bytes) -> None:
        if kind == frames.ALIVE:  # The PNode's watchdog asks. Only the thread that computes may echo it.
            self._check()
            self._pipes.send(frames.ALIVE, flush=True)
        elif kind == frames.PART:
            step, sampled = self._stage.finish(data)
            if not step == self._steps_received < self._steps_sent:
                raise Unavailable(f"{_STAGE_SILENT}: a batch was lost")
            self._steps_received += 1
            self._send(
                [(id, self._stage.with_statements(id, chunk)) for id, chunk in self._engine.postprocess(sampled)]
            )
            self._pipes.out.flush()
        elif kind == frames.GPU:
            if self._gpu:
                self._gpu.receive(data)
        elif kind == frames.RESIZE:
            self._resize = _Resize(**json.loads(data), earlier_requests=frozenset(self._sent_at))
        elif kind == frames.STATE:
            self._read_replica(id, json.loads(data))
        elif kind == frames.COMPILED and id in self._joining:
            self._add_replica(id, *self._joining.pop(id))
        elif kind == frames.END and (id in self._runner.vocabularies or id in self._joining):
            self._remove_replica(id)
        elif kind == frames.END:
            self._abort(id)
        elif kind == frames.TOKENIZER:
            self._load_vocabulary(id, data)
        elif kind == frames.COMPILED:
            self._grammars.limit_memory()
            if id in self._compiling:  # Otherwise it was aborted.
                ask, resample, grammar = self._compiling.pop(id)
                try:
                    self._add(id, ask, resample, GrammarMatcher(grammar.result(), ask, resample))
                except DCNRError as error:
                    self._refuse(id, str(error))
        elif kind == frames.AGAIN:
            self._audits.add(id)
            body, cache_salt = json.loads(data)
            receipt = ResponseReceipt.from_bytes(body.encode())
            self._accept(id, replace(receipt.question, cache_salt=cache_salt), len(receipt.tokens))
        else:
            self._accept(id, self._codec.decode(data), 0)

    def _try_resize(self) -> None:
        """Resizes the caches as the PNode has ordered, unless an earlier request still needs more memory."""
        if (order := self._resize) is None or not self._engine.resize(self._runner, order.cache_bytes):
            return
        parser_bytes = LIMITS.parser_least_bytes + order.parser_bytes
        if not self._grammars.fits(parser_bytes) and not order.earlier_requests.isdisjoint(self._sent_at):
            return
        self._grammars.resize(parser_bytes)
        self._resize = None
        for number in self._replicas:
            self._report_ready(number)
        self._pipes.send(frames.RESIZE, order.cache_bytes + order.parser_bytes, flush=True)

    def _accept(self, id: int, ask: Ask, resample: int) -> None:
        replica = next((number for number, each in self._replicas.items() if each.serving in (None, ask.serving)), None)
        if replica is None:  # It has failed, for which the PNode ends its requests.
            self._forget(id)
            return
        self._sent_at[id], self._replica_of[id] = time.monotonic(), replica
        if text := ask.constraint and ask.constraint.grammar:
            vocabulary = self._replicas[replica].vocabulary
            grammar = self._grammars.get((vocabulary, text), partial(self._compile, vocabulary, text))
            self._compiling[id] = ask, resample, grammar
            self._wake_after(grammar, id)
        else:
            self._add(id, ask, resample, None)

    def _wake_after(self, work: Future[Any], id: int) -> None:
        work.add_done_callback(lambda _: self._pipes.inbox.put((frames.COMPILED, id, b"")))

    def _compile(self, vocabulary: Future[Vocabulary], text: str) -> Grammar:
        # On a slow machine, or with a large model, a mask may take as long as a decode step.
        mask_cpu_s = max(LIMITS.mask_cpu_s, 1 / (self._engine.speeds.decode_per_s or math.inf))
        return Grammar(vocabulary.result(), text, mask_cpu_s)

    def _add(self, id: int, ask: Ask, resample: int, matcher: GrammarMatcher | None) -> None:
        if self._gpu and self._gpu.take(id, ask, matcher, self._replica_of[id]):
            return
        if not self._engine.add_request(id, ask, resample, matcher, self._replica_of[id]):
            self._send([(id, Answered(finish=LENGTH))])
            self._pipes.out.flush()

    def _abort(self, id: int) -> None:
        self._engine.abort_request(id)
        if self._gpu:
            self._gpu.abort_request(id)
        self._forget(id)

    def _refuse(self, id: int, reason: str) -> None:
        if chunks := self._unsent.get(id):
            self._write(id, _joined(chunks), time.monotonic())
        self._pipes.send(frames.END, id, reason.encode(), flush=True)
        self._forget(id)

    def _step(self) -> None:
        started_at = time.monotonic()
        if self._gpu and self._gpu.ready and (self._gpu_credit_s > 0 or not self._engine.ready):
            self._send(self._gpu.step())
            self._gpu_credit_s -= time.monotonic() - started_at
        else:
            self._step_on_cpu()
            self._gpu_credit_s = time.monotonic() - started_at
        self._grammars.limit_memory()

    def _step_on_cpu(self) -> None:
        runner, engine = self._runner, self._engine
        max_prefill_tokens = engine.speeds.chunk_tokens(engine.scheduler.backlog())
        if runner.stages == 1:
            _, outputs = engine.step(runner, max_prefill_tokens)
            while runner.failures:
                self._remove_replica(*runner.failures.popitem())
            self._send(outputs)
        elif batch := engine.schedule(max_prefill_tokens):  # The last stage sends the result.
            requests = {request.id: request.ask for request in engine.requests.values()}
            self._pipes.send(frames.PART, 1, self._stage.start(self._steps_sent, batch, requests), flush=True)
            self._steps_sent += 1

    def _send(self, outputs: Outputs) -> None:
        """Takes a step's chunks. A request's first and last tokens are sent at once, and those between them together at intervals."""
        now = time.monotonic()
        for id, chunk in outputs:
            if id not in self._sent_at:
                continue  # The request was aborted.
            if id in self._unsent:
                self._unsent[id].append(chunk)
            else:
                self._write(id, chunk, now)
        for id, chunks in list(self._unsent.items()):
            if chunks and (chunks[-1].finish or now - self._sent_at[id] >= LIMITS.stream_interval_s):
                self._write(id, _joined(chunks), now)

    def _write(self, id: int, chunk: Answered, now: float) -> None:
        if id in self._audits:
            self._pipes.send(frames.AGAIN, id, json.dumps(chunk.tokens).encode())
        else:
            self._pipes.send(frames.DATA, id, self._codec.encode(chunk))
        self._sent_at[id] = now
        if chunk.finish:
            self._pipes.send(frames.END, id)
            self._forget(id)
        elif chunk.tokens:
            self._unsent[id] = []

    def _forget(self, id: int) -> None:
        self._unsent.pop(id, None)
        self._sent_at.pop(id, None)
        self._replica_of.pop(id, None)
        self._audits.discard(id)
        self._compiling.pop(id, None)

    # --- replicas ----------------------------------------------------------------------------------------------

    def _read_replica(self, number: int, settings: dict[str, Any]) -> None:
        written = self._runner.shared_base
        assert written is not None
        adapter = self._compiler.submit(lambda: StoredModel(written, settings).adapter())
        self._joining[number] = settings, adapter
        self._wake_after(adapter, number)

    def _add_replica(self, number: int, settings: dict[str, Any], adapter: Future[ServedAdapter]) -> None:
        try:
            self._runner.add_replica(number, adapter.result(), settings["vocabulary"])
        except (DCNRError, OSError, ValueError) as error:
            self._remove_replica(number, str(error) or type(error).__name__)
        else:
            self._replicas[number] = _Replica(settings["serving"])
            if self._gpu:
                self._gpu.add_replica(number, settings)
            self._report_ready(number)

    def _remove_replica(self, number: int, failure: str = "") -> None:
        for id in [id for id, replica in self._replica_of.items() if replica == number]:
            self._abort(id)
        self._joining.pop(number, None)
        self._replicas.pop(number, None)
        self._runner.remove_replica(number)
        if self._gpu:
            self._gpu.remove_replica(number)
        if failure:
            self._pipes.report({"failed": failure}, number)

    def _load_vocabulary(self, number: int, tokenizer: bytes) -> None:
        if (replica := self._replicas.get(number)) is not None:
            key = sha256_of(tokenizer), self._runner.vocabularies.get(number, self._runner.vocabulary)
            known = self._vocabularies.get(key) or self._compiler.submit(self._codec.vocabulary, tokenizer, key[1])
            replica.vocabulary = self._vocabularies[key] = known

    def _report_ready(self, number: int) -> None:
        runner = self._runner
        context = min(runner.decoder.context, longest_sequence(max(runner.kv_tokens, runner.most_kv_tokens)))
        sizes = {"context": context, "vocabulary": runner.prompt_vocabulary}
        sizes["slots"] = min(LIMITS.max_num_seqs, self._engine.max_num_seqs)
        state = _ready_state(runner) | sizes | self._measurements()
        if self._gpu:  # Otherwise the client that waits for this replica would send an exact request.
            state["gpu"] = asdict(self._gpu.state(number))
        self._pipes.report(state, number)

    # --- speed, load and liveness ------------------------------------------------------------------------------

    def _measurements(self) -> dict[str, Any]:
        """The fields of a status report that describe the engine's speeds and its typical request."""
        speeds, recent = self._engine.speeds, self._engine.recent or [(0, 0)]
        prompt, completion = (round(statistics.fmean(lengths)) for lengths in zip(*recent, strict=True))
        return {
            "tokens_per_s": speeds.decode_per_s,
            "prefill_per_s": speeds.prefill_per_s,
            "mean_prompt_tokens": prompt,
            "mean_completion_tokens": completion,
        }

    def _keep_alive(self, stopped: threading.Event) -> None:
        """Runs in its own thread, because a step can take long while others use the processor, for example to load newer weights."""
        while not stopped.wait(LIMITS.response_keepalive_s):
            self._send_keepalives()

    def _send_keepalives(self) -> None:
        """Sends a chunk without tokens for each request that has been silent, unless the loop hangs."""
        now = time.monotonic()
        if now - self._progress_at < LIMITS.engine_step_s:
            for id, at in list(self._sent_at.items()):
                if now - at >= LIMITS.response_keepalive_s:
                    place = self._places.get(id)
                    self._pipes.send(frames.DATA, id, self._codec.encode(Answered(queue_place=place)) if place else b"")
            self._pipes.out.flush()

    def _check(self) -> None:
        """Reports the load. Raises :class:`Unavailable` if a batch is overdue from a later stage."""
        if self._pipes.inbox.empty() and time.perf_counter() - self._engine.waiting_since >= LIMITS.stage_silence_s:
            raise Unavailable(_STAGE_SILENT)
        self._report_load()

    def _report_load(self, *, at_once: bool = False) -> None:
        now = time.monotonic()
        if not at_once and now - self._load_reported_at <= _LOAD_REPORT_S:
            return
        places, counts, backlog = dict[int, int](), Counter[tuple[int, bool]](), 0
        for engine in self._engines:
            scheduler = engine.scheduler
            queued = (engine.requests[seq].id for seq in scheduler.queue())
            places |= {id: place for place, id in enumerate(queued, 1) if id not in self._audits}
            counts.update((seq.replica, seq in scheduler.running) for seq in engine.requests)
            backlog += scheduler.backlog()
        self._places = places
        if self._gpu:
            counts.update((replica, False) for replica in self._gpu.waiting())
        for number, replica in self._replicas.items():
            load, gpu = (counts[number, True], counts[number, False], backlog), self._gpu and self._gpu.state(number)
            if load != replica.load or (gpu and gpu.status != replica.gpu_status):
                replica.load, self._load_reported_at = load, now
                state: dict[str, Any] = dict(zip(("open", "waiting", "prefill_tokens"), load, strict=True))
                if gpu:
                    replica.gpu_status, state["gpu"] = gpu.status, asdict(gpu)
                self._pipes.report(state | self._measurements(), number)
