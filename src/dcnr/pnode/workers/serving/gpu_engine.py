"""The second engine of a serving process, on its PNode's GPU. It takes the requests that need not be exact.

The CPU serves until a model is admitted, and continues the GPU's requests whenever that stops. One thread does the slow jobs, one at a time:
it writes the GGUF file, loads it, and compares logits. The main loop starts each job, and takes its result.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any, Final

from dcnr.base.limits import LIMITS
from dcnr.base.platform.durable import remove
from dcnr.compute.inference.adapter_turns import AdapterTurns
from dcnr.compute.inference.calibration import StepTimes
from dcnr.compute.inference.constraints.matcher import GrammarMatcher
from dcnr.compute.inference.engine import Engine, Outputs
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.compute.inference.unloadable_decoder import UnloadableDecoder
from dcnr.compute.llama_cpp.admission import DISAGREES, FAULTY, LEAST_CHUNK_TOKENS, GpuModel, check_comparable
from dcnr.compute.llama_cpp.contention import ContentionWatch
from dcnr.compute.llama_cpp.gguf_cache import model_file
from dcnr.compute.llama_cpp.handover import GpuRequest, suits_gpu
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.compute.llama_cpp.spot_check import SpotCheck
from dcnr.compute.llama_cpp.turns import CpuTurn
from dcnr.errors import ComputeError
from dcnr.model.model import Model
from dcnr.model.requests import Ask, GpuState
from dcnr.pnode.workers.serving.gpu_link import GpuLink
from dcnr.protocol.machine import GpuGrant
from dcnr.runtime.driver.frames import Pipes

_PREPARING: Final = GpuState(status="it is being prepared", preparing=True)
_EXACT_REQUESTS: Final = (
    "an exact request, such as a ballot or one with a seed, needs the CPU's weights, and the memory holds only one copy"
)
_LONG_REQUESTS: Final = (
    "a long conversation needs the CPU's KV cache, and the memory holds only one copy of the weights"
)


@dataclass(slots=True)
class _Request:
    progress: GpuRequest
    matcher: GrammarMatcher | None
    replica: int
    waits: bool = True
    """Whether the request is not in the engine yet, because neither device has the weights while the GPU loads them."""


@dataclass(slots=True)
class _Loaded:
    """A model that the GPU has loaded."""

    model: GpuModel
    engine: Engine
    watch: ContentionWatch
    admitted: dict[int, float] = field(default_factory=dict)
    """The speedups of the replicas that have agreed with the CPU's logits and are faster, by their numbers."""
    refused: dict[int, ComputeError] = field(default_factory=dict)
    """Why other replicas have not been admitted."""


class GpuEngine:
    """The GPU's side of a serving process, for the model ``written``. Only the main loop calls it.

    ``settings``: those of the process. ``exact`` and ``exact_runner``: the CPU's side, with its ``cpu_times``."""

    def __init__(
        self,
        written: Model,
        settings: dict[str, Any],
        exact: Engine,
        exact_runner: ModelRunner,
        cpu_times: StepTimes,
        pipes: Pipes,
    ) -> None:
        self._written, self._settings, self._link = written, settings, GpuLink(pipes)
        self._exact, self._exact_runner, self._cpu_times = exact, exact_runner, cpu_times
        self._replicas: dict[int, dict[str, Any]] = {}
        """The settings of each replica, by its number."""
        self._requests: dict[int, _Request] = {}
        self._grant = GpuGrant()
        self._file: Path | None = None
        self._process: GpuProcess | None = None
        self._loaded: _Loaded | None = None
        self._thread = ThreadPoolExecutor(1, "gpu")
        self._job: tuple[Future[Any], Callable[[Any], None], GpuProcess | None] | None = None
        """The running job, the function that takes its result, and the GPU's process at its start."""
        self._spot_check = SpotCheck()
        self._off = _PREPARING
        """The state of the replicas that the GPU does not serve."""
        self._paused_until = self._pause_s = 0.0
        self._cpu_turn = CpuTurn()
        self._room = math.inf
        """The longest sequence for which the GPU has had room with its present grant."""

    @property
    def _max_model_len(self) -> float:
        """The longest sequence that the GPU takes. The CPU must be able to continue it, with a KV cache that may be resized."""
        return min(self._room, self._exact.max_model_len)

    # --- the PNode's orders --------------------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        grant = self._link.receive(data)
        if grant is not None and grant != self._grant:
            self._grant, self._room = grant, math.inf
            self._stop()

    def add_replica(self, number: int, settings: dict[str, Any]) -> None:
        self._replicas[number] = settings
        if self._paused_until == math.inf and not self._off.faulty:
            self._paused_until = 0.0  # Only the adapters of other replicas may have disagreed.

    def remove_replica(self, number: int) -> None:
        self._replicas.pop(number, None)
        if (loaded := self._loaded) is not None and number in loaded.admitted.keys() | loaded.refused.keys():
            loaded.admitted.pop(number, None)
            loaded.refused.pop(number, None)
            self._guarded(partial(loaded.model.decoder.remove_adapter, number))

    def state(self, number: int) -> GpuState:
        loaded, grant = self._loaded, self._grant
        if grant.reason and not self._off.faulty:
            return GpuState(status=grant.reason, speedup=1.0 if grant.lasting else 0.0, faulty=grant.faulty)
        if loaded is not None and number in loaded.refused:
            return GpuState(status=str(loaded.refused[number]))
        if loaded is None or number not in loaded.admitted:
            return self._off
        return GpuState(
            status=f"{loaded.model.summary}, {loaded.admitted[number]:.2g} times as fast as the CPU",
            serving_class=loaded.model.runner.serving_class,
            tokens_per_s=loaded.engine.speeds.decode_per_s,
            prefill_per_s=loaded.engine.speeds.prefill_per_s,
            speedup=loaded.admitted[number],
            exclusive=grant.exclusive,
        )

    # --- requests ------------------------------------------------------------------------------------------------

    @property
    def engine(self) -> Engine | None:
        return None if self._loaded is None else self._loaded.engine

    @property
    def ready(self) -> bool:
        """Whether :meth:`step` may be called."""
        return self.engine is not None and self.engine.ready

    def waiting(self) -> list[int]:
        """The replica of each request that is in neither engine."""
        return [request.replica for request in self._requests.values() if request.waits]

    def take(self, id: int, ask: Ask, matcher: GrammarMatcher | None, replica: int) -> bool:
        """Returns whether the GPU takes a request. Otherwise the CPU is now free to."""
        loaded, exclusive = self._loaded, self._grant.exclusive
        if not suits_gpu(ask, self._max_model_len):
            if exclusive:
                self._yield_to_cpu(_why_cpu(ask))
            return False
        self._cpu_turn.shorten()
        is_admitted = loaded is not None and replica in loaded.admitted
        if not (is_admitted or (exclusive and self._process is not None)):
            return False
        self._requests[id] = _Request(GpuRequest(ask), matcher, replica)
        self._start_requests()
        return True

    def abort_request(self, id: int) -> None:
        self._spot_check.end(id)
        if self._requests.pop(id, None) and self.engine is not None:
            self.engine.abort_request(id)

    def _start_requests(self) -> None:
        """Moves the waiting requests of admitted replicas into the engine."""
        for id, request in list(self._requests.items()):
            loaded, ask = self._loaded, request.progress.ask
            if loaded is None or request.replica not in loaded.admitted or not request.waits:
                continue
            if suits_gpu(ask, length := loaded.engine.max_model_len):
                request.waits = False
                loaded.engine.add_request(id, request.progress.within(length), 0, request.matcher, request.replica)
                self._spot_check.offer(id, ask.prompt, request.replica, time.monotonic())
            else:
                self._hand_over_long(id)

    def step(self) -> Outputs:
        """Runs one step on the GPU. If that fails, the CPU has its requests, and there are no outputs."""
        return self._guarded(self._step) or []

    def _step(self) -> Outputs:
        loaded = self._loaded
        assert loaded is not None
        engine, runner = loaded.engine, loaded.model.runner
        batch = engine.schedule(max(engine.speeds.chunk_tokens(engine.scheduler.backlog()), LEAST_CHUNK_TOKENS))
        assert batch is not None
        logits = runner.forward(batch)
        loaded.watch.record_step(len(batch.rows), loaded.model.decoder.last_step_s)
        sampled = runner.sample(batch, logits)
        if runner.failures:
            raise ComputeError(runner.failures.popitem()[1])
        self._spot_check.observe(batch, logits[0])
        outputs = []
        for id, chunk in engine.postprocess(sampled):
            outputs.append((id, self._requests[id].progress.record(chunk, runner.serving_class)))
            self._spot_check.extend(id, chunk.tokens)
        for id, chunk in outputs:
            if chunk.finish:
                self.abort_request(id)
        while engine.failures:  # The main loop reports those of the exact engine.
            id, self._exact.failures[id] = engine.failures.popitem()
            self.abort_request(id)
        for id in [id for id, request in self._requests.items() if request.progress.outgrown]:
            self._hand_over_long(id)
        return outputs

    def _hand_over_long(self, id: int) -> None:
        """Gives the CPU a request for which the GPU's KV cache is too small."""
        if self._grant.exclusive:
            self._yield_to_cpu(_LONG_REQUESTS)
        else:
            self._hand_over(id)

    def _hand_over(self, id: int) -> None:
        self._spot_check.end(id)
        request = self._requests.pop(id)
        self._exact.add_request(id, request.progress.remaining(), 0, request.matcher, request.replica)

    # --- starting and stopping -----------------------------------------------------------------------------------

    def advance(self) -> None:
        """Takes the result of a job, starts the next one, and gives the GPU up if another program needs it."""
        self._guarded(self._advance)

    def _advance(self) -> None:
        if self._job is not None and self._job[0].done():
            (future, then, process), self._job = self._job, None
            if process is self._process:
                then(future.result())
        if self._loaded is not None and self._loaded.model.decoder.is_warm:
            self._loaded.watch.check(time.monotonic())
            if self._file is not None and not self._file.exists():  # Its space is only free once nothing maps it.
                raise ComputeError("its GGUF file has been evicted from the disk")
        if self._job is not None:
            return
        if self._loaded is None:
            self._start()
        else:
            self._compare(self._loaded)

    def _start(self) -> None:
        if not (self._grant.size_bytes and self._replicas) or time.monotonic() < self._paused_until:
            return
        check_comparable(self._exact_runner)
        if self._file is None or not self._file.exists():
            self._off = replace(_PREPARING, status="its GGUF file is being written")
            self._submit(partial(model_file, self._written, self._settings, self._link.make_room), self._has_file)
            return
        if self._grant.exclusive and not self._take_cpu_memory():
            return
        self._off = replace(_PREPARING, status="it is loading the model")
        self._process = GpuProcess()
        self._link.announce_process(self._process.pid)
        self._submit(partial(self._load, self._process, self._file, self._grant), self._has_loaded)

    def _take_cpu_memory(self) -> bool:
        """Unloads the CPU's weights if its turn is over, and returns whether it is. The CPU's last requests then wait for the GPU."""
        now, turn, return_s = time.monotonic(), self._cpu_turn, self._grant.return_s
        running = {}
        for seq, request in self._exact.requests.items():
            progress = GpuRequest(request.ask, seq.token_ids[len(request.ask.prompt) :])
            if not suits_gpu(progress.remaining(), self._max_model_len):
                turn.extend(now, _why_cpu(request.ask))
            running[request.id] = _Request(GpuRequest(progress.remaining()), request.matcher, seq.replica)
        if turn.lasts(now, return_s):
            self._off = GpuState(status=turn.reason)
            return False
        if running and turn.may_drain(now, return_s):
            self._off = replace(_PREPARING, status="the CPU is finishing its responses")
            return False
        for id in running:
            self._exact.abort_request(id)
        self._requests |= running
        decoder = self._exact_runner.decoder
        assert isinstance(decoder, UnloadableDecoder)
        self._exact.reset_prefix_cache()
        decoder.unload()
        return True

    def _submit(self, job: Callable[[], Any], then: Callable[[Any], None]) -> None:
        self._job = self._thread.submit(job), then, self._process
        self._job[0].add_done_callback(lambda _: self._link.wake())

    def _has_file(self, file: Path) -> None:
        self._file = file

    def _load(self, process: GpuProcess, file: Path, grant: GpuGrant) -> GpuModel:
        model = GpuModel(self._written, self._exact_runner, process, self._settings["device"])
        model.load(file, self._settings["precision"], grant.size_bytes)
        return model

    def _has_loaded(self, model: GpuModel) -> None:
        model.race(self._cpu_times)  # With an adapter, it would be slower still.
        runner = model.runner
        engine = Engine(
            slots=range(runner.slots),
            kv_tokens=runner.kv_tokens,
            context=runner.decoder.context,
            limits=model.limits(),
            stateful=runner.stateful,
            turns=AdapterTurns(),
        )
        self._room = engine.max_model_len
        self._loaded = _Loaded(model, engine, ContentionWatch(model))

    def _compare(self, loaded: _Loaded) -> None:
        """Starts the admission of a new replica, or else the comparison of a recent response."""
        if new := self._replicas.keys() - loaded.admitted.keys() - loaded.refused.keys():
            number = min(new)
            self._off = replace(_PREPARING, status="its logits are being compared with the CPU's")
            admission = partial(_admission, loaded.model, number, self._replicas[number], self._cpu_times)
            self._submit(admission, partial(self._admit, number))
        elif taken := self._spot_check.take():
            trace, number = taken
            if number in self._replicas:
                self._submit(partial(loaded.model.check_response, trace, self._replicas[number]), lambda _: None)
        elif loaded.refused and not loaded.admitted:
            raise loaded.refused[min(loaded.refused)]

    def _admit(self, number: int, outcome: float | ComputeError) -> None:
        loaded = self._loaded
        assert loaded is not None
        if isinstance(outcome, ComputeError):
            loaded.refused[number] = outcome
        else:
            loaded.admitted[number] = outcome
            loaded.engine.speeds.calibrate(*loaded.model.times)
        self._off = _PREPARING
        self._start_requests()
        if number not in self._replicas:
            self.remove_replica(number)

    def _guarded(self, work: Callable[[], Any]) -> Any:
        """Does some work on the GPU; ``None`` = it has failed."""
        try:
            return work()
        except ComputeError as error:
            self._pause(error)
            return None

    def _pause(self, error: ComputeError) -> None:
        """Lets the CPU serve after a failure: for a while, or for good if the logits were wrong."""
        now = time.monotonic()
        if now - self._paused_until >= LIMITS.gpu_retry_most_s:
            self._pause_s = 0.0
        self._pause_s = min(max(2 * self._pause_s, LIMITS.gpu_retry_s), LIMITS.gpu_retry_most_s)
        self._paused_until = now + self._pause_s
        self._stop()
        self._off = GpuState(status=f"{error}. It is tried again after {self._pause_s / 60:.0f} min", speedup=1.0)
        if error.reason_code in (DISAGREES, FAULTY):
            self._paused_until = math.inf
            self._off = GpuState(status=str(error), speedup=1.0, faulty=error.reason_code == FAULTY)
            if self._file is not None:
                with suppress(OSError):
                    remove(self._file)  # It may be damaged.

    def _yield_to_cpu(self, reason: str) -> None:
        """Leaves the memory to the CPU, until no request has needed that for a while."""
        now = time.monotonic()
        self._cpu_turn.extend(now, reason)
        if self._process is not None:
            self._cpu_turn.count_interruption()
        if now >= self._paused_until:
            self._off = GpuState(status=reason)
        self._stop()

    def _stop(self) -> None:
        """Frees the GPU's memory, and gives its requests to the CPU."""
        if self._process is not None:
            self._process.close()
        self._process = self._loaded = None
        self._cpu_turn.begin()
        for id in list(self._requests):
            self._hand_over(id)


def _why_cpu(ask: Ask) -> str:
    return _LONG_REQUESTS if suits_gpu(ask, math.inf) else _EXACT_REQUESTS


def _admission(model: GpuModel, number: int, settings: dict[str, Any], cpu: StepTimes) -> float | ComputeError:
    """Returns a replica's speedup, or why it is not admitted. An error that has ended the GPU's process concerns all replicas, and is raised."""
    try:
        model.admit(number, settings)
        return model.race(cpu)
    except ComputeError as error:
        if model.process.failure:
            raise
        return error
