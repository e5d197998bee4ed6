"""A serving process and ``dcnr.LLM`` with a GPU that fails: the response goes on, and the reason is reported."""

import itertools
import json
import math
import threading
from contextlib import suppress
from dataclasses import asdict, replace
from queue import SimpleQueue

import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.compute.inference.adapter_turns import TURN_STEPS
from dcnr.compute.inference.calibration import StepTimes
from dcnr.compute.inference.model_runner import load
from dcnr.compute.inference.serving_class import find_backend
from dcnr.compute.llama_cpp import admission, contention, decoder
from dcnr.compute.llama_cpp.process import PROGRAM_VARIABLE
from dcnr.compute.llama_cpp.turns import CpuTurn
from dcnr.errors import UsageError
from dcnr.ids import sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.gpu_memory import gpu_memory
from dcnr.model.requests import Ask, GpuState, Sampling
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.weight_formats import GGUF_COPY
from dcnr.pnode.process.serving import protobuf_codec
from dcnr.pnode.workers.serving.loop import EngineLoop
from dcnr.protocol.machine import GpuGrant
from dcnr.runtime.driver import frames
from dcnr.runtime.transport.grpc.codec import from_proto, to_proto
from dcnr.runtime.transport.grpc.generated.messages_pb2 import Answered
from tests import small_qwen3
from tests.compute.formats.objects import object_of
from tests.compute.llama_cpp.devices import decoder_processes, use_llama_cpp
from tests.compute.llama_cpp.faulty_decoder import ADAPTER_STEP_S
from tests.compute.llama_cpp.test_families import settings_for, tiny, with_adapter

pytestmark = [pytest.mark.trial, pytest.mark.timeout(120)]

ASK = Ask(
    serving="", token="", prompt=(5, 6, 7), max_tokens=12, sampling=Sampling(temperature=0.0), no_drafts=True, gpu=True
)
PLENTY = GpuGrant(size_bytes=1 << 30)
FIRST_ID = 100


@pytest.fixture
def fault(tmp_path, monkeypatch):
    """Sets the fault of the GPU."""
    use_llama_cpp(monkeypatch)
    (file := tmp_path / "fault").touch()
    monkeypatch.setenv("GPU_FAULT_FILE", str(file))
    monkeypatch.setenv(PROGRAM_VARIABLE, "tests.compute.llama_cpp.faulty_decoder")
    monkeypatch.setattr(contention, "_POLL_S", 0.0)
    yield file.write_text
    for process in decoder_processes(tmp_path):
        process.kill()


class Process:
    """The main loop of a serving process in a thread, as its PNode sees it."""

    def __init__(self, folder, grant=PLENTY, disk_has_room=True, other_replicas=(), shared=False):
        weights, self._folder = tiny("llama 3"), folder
        self.written, self.gpu, self.on_token = analyse(weights.definition), GpuState(preparing=True), lambda: None
        files = {vnode: object_of(arrays) for vnode, arrays in weights.arrays.items()}
        self.settings = settings_for(files, folder, "fp16") | {"gpu": True, "device": "emulated", "shared": shared}
        settings = self.settings | {"files": self._stored(files)}
        self.states = {}
        self.disk_has_room, self.pids = disk_has_room, []
        self._frames, self._pipes = SimpleQueue(), frames.Pipes(inbox=SimpleQueue(), out=self)
        loop = EngineLoop(load(self.written, settings, find_backend("fp16", 1)), self._pipes, protobuf_codec())
        loop.use_gpu(self.written, settings)
        self.engine = loop._gpu
        for number in other_replicas:
            self.engine.add_replica(number, settings)
        self._thread = threading.Thread(target=self._run, args=(loop,), daemon=True)
        self._thread.start()
        self.grant(grant)

    def _run(self, loop):
        with suppress(TypeError):  # That is how it ends.
            loop.run()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._pipes.inbox.put(None)
        self._thread.join()

    def write(self, data):
        kind, number, _ = frames.unpack(data[: frames.HEAD_BYTES])
        self._frames.put((kind, number, data[frames.HEAD_BYTES :]))
        if kind == frames.DATA:
            self.on_token()
        elif kind == frames.GPU and "pid" in (request := json.loads(data[frames.HEAD_BYTES :])):
            self.pids.append(request["pid"])
        elif kind == frames.GPU:
            self._pipes.inbox.put((frames.GPU, 0, json.dumps({"fits": self.disk_has_room}).encode()))

    def flush(self):
        pass

    def grant(self, grant):
        self._pipes.inbox.put((frames.GPU, 0, json.dumps(asdict(grant)).encode()))

    def resize(self, cache_bytes):
        self._pipes.inbox.put((frames.RESIZE, 0, json.dumps({"cache_bytes": cache_bytes, "parser_bytes": 0}).encode()))
        while self.next_frame()[0] != frames.RESIZE:
            pass

    def next_frame(self):
        kind, number, data = self._frames.get()
        if kind == frames.STATE and "gpu" in (state := json.loads(data)):
            self.gpu = self.states[number] = GpuState(**state["gpu"])
        return kind, data

    def until(self, condition):
        while not condition(self.gpu):
            self.next_frame()
        return self.gpu

    def settled(self):
        return self.until(lambda gpu: not gpu.preparing)

    def add_replica(self, number, lora=None):
        """Adds a replica to a shared base, and returns its state after the admission."""
        settings = self.settings | {"serving": str(number)}
        if lora:
            settings["files"], settings["rewrites"] = with_adapter(self.written, settings["files"], lora)
        text = json.dumps(settings | {"files": self._stored(settings["files"])})
        self._pipes.inbox.put((frames.STATE, number, text.encode()))
        self.until(lambda _: number in self.states and not self.states[number].preparing)
        return self.states[number]

    def _stored(self, files):
        paths = {vnode: self._folder / sha256_of(data) for vnode, data in files.items()}
        for vnode, path in paths.items():
            if not path.exists():
                path.write_bytes(files[vnode])
        return {vnode: str(path) for vnode, path in paths.items()}

    def ask_all(self, *asks):
        """Sends requests at once. Returns the number of tokens of each, which must all be from the GPU."""
        with self.engine._process.lock:  # No step runs before all have arrived.
            for index, ask in enumerate(asks):
                self._pipes.inbox.put((frames.DATA, FIRST_ID + index, to_proto(ask).SerializeToString()))
        counts, running = [0] * len(asks), len(asks)
        while running:
            kind, id, data = self._frames.get()
            if kind == frames.DATA and (chunk := from_proto(Answered.FromString(data))).tokens:
                assert chunk.gpu_class
                counts[id - FIRST_ID] += len(chunk.tokens)
            running -= kind == frames.END
        return counts

    def ask(self, ask=ASK):
        """Returns the tokens, and the devices that have computed the first and the last chunk."""
        self._pipes.inbox.put((frames.DATA, 1, to_proto(ask).SerializeToString()))
        chunks = []
        while (frame := self.next_frame())[0] != frames.END:
            if frame[0] == frames.DATA and (chunk := from_proto(Answered.FromString(frame[1]))).tokens:
                chunks.append(chunk)
        devices = tuple("gpu" if chunk.gpu_class else "cpu" for chunk in (chunks[0], chunks[-1]))
        return [token for chunk in chunks for token in chunk.tokens], devices


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        ("crash", "its process has crashed (3)"),
        ("hang", "it did not answer within 1 s"),
        ("nan", "NaN"),
        ("game", "another program needs its memory"),
    ],
)
def test_the_cpu_continues_a_response(kind, reason, fault, tmp_path, monkeypatch):
    monkeypatch.setattr("dcnr.compute.llama_cpp.spot_check._PROMPT_TOKENS_MOST", 0)
    if kind == "hang":
        monkeypatch.setattr(decoder, "LIMITS", replace(LIMITS, gpu_patience_s=1.0))
    with Process(tmp_path) as process:
        assert process.settled().serving_class
        expected, devices = process.ask(replace(ASK, gpu=False))
        assert devices == ("cpu", "cpu")
        assert process.ask() == (expected, ("gpu", "gpu"))
        process.on_token = lambda: fault(kind)
        assert process.ask() == (expected, ("gpu", "cpu"))
        state = process.until(lambda gpu: not gpu.serving_class)
        assert reason in state.status
        assert (state.faulty, state.speedup) == (False, 1)
        assert not decoder_processes(tmp_path)


def test_a_gpu_that_has_become_slow_is_left_to_a_game_and_tried_again(fault, tmp_path, monkeypatch):
    monkeypatch.setenv(admission.RACE_VARIABLE, "1")
    monkeypatch.setattr(admission, "LEAST_SPEEDUP", 0.0)
    monkeypatch.setattr("dcnr.pnode.workers.serving.gpu_engine.LIMITS", replace(LIMITS, gpu_retry_s=1.0))
    monkeypatch.setattr("dcnr.compute.llama_cpp.spot_check._PROMPT_TOKENS_MOST", 0)
    with Process(tmp_path) as process:
        process.settled()
        assert process.ask(replace(ASK, max_tokens=60))[1] == ("gpu", "gpu")
        fault("slow")
        assert process.ask(replace(ASK, max_tokens=60))[1] == ("gpu", "cpu")
        assert "three times as slow" in process.until(lambda gpu: not gpu.serving_class).status
        fault("")
        process.until(lambda gpu: gpu.serving_class)


def test_a_recent_prompt_is_compared_again(fault, tmp_path):
    with Process(tmp_path) as process:
        process.settled()
        fault("wrong")
        process.ask()
        assert "its logits in a response differ from the CPU's" in process.until(lambda gpu: gpu.faulty).status
        assert process.ask()[1] == ("cpu", "cpu")


def test_a_gpu_that_is_only_wrong_in_batches_is_not_admitted(fault, tmp_path):
    fault("wrong in batches")
    with Process(tmp_path) as process:
        assert "its logits in a batch differ from the CPU's" in process.settled().status
        assert process.ask()[1] == ("cpu", "cpu")
    assert not list(tmp_path.glob(f"*{GGUF_COPY}"))


def test_the_limits_of_the_disk_and_of_the_gpus_memory_hold(fault, tmp_path, monkeypatch):
    monkeypatch.setattr("dcnr.pnode.workers.serving.gpu_engine.LIMITS", replace(LIMITS, gpu_retry_s=1.0))
    with Process(tmp_path, disk_has_room=False) as process:
        assert "--cache-limit or the disk limit has no room" in process.settled().status
        assert not list(tmp_path.glob(f"*{GGUF_COPY}*"))
        process.disk_has_room = True
        process.until(lambda gpu: gpu.serving_class)
        assert process.pids == [child.pid for child in decoder_processes(tmp_path)]
        needs = gpu_memory(rewritten(process.written, SERVING), "fp16", LIMITS)
        process.grant(GpuGrant(reason="the limit was lowered", lasting=True))
        assert process.until(lambda gpu: gpu.status == "the limit was lowered").speedup == 1
        assert not decoder_processes(tmp_path)
        process.grant(GpuGrant(size_bytes=needs.fixed + needs.cache.bytes(64)))
        process.until(lambda gpu: gpu.serving_class)
        assert process.ask(replace(ASK, max_tokens=61))[1] == ("gpu", "gpu")
        assert process.ask(replace(ASK, max_tokens=200))[1] == ("cpu", "cpu")


def test_the_kv_cache_shrinks_until_the_librarys_buffers_fit(fault, tmp_path, monkeypatch):
    monkeypatch.setattr(admission, "LIMITS", replace(LIMITS, serving_positions_least=32))
    fault(f"bytes per token: {PLENTY.size_bytes // (admission.PROBE_TOKENS + 100)}")
    with Process(tmp_path) as process:
        assert process.settled().serving_class
        assert process.ask(replace(ASK, max_tokens=40))[1] == ("gpu", "gpu")
        assert process.ask(replace(ASK, max_tokens=110))[1] == ("cpu", "cpu")
    fault(f"bytes per token: {PLENTY.size_bytes}")
    with Process(tmp_path) as process:
        assert "the model takes" in process.settled().status


def test_a_replica_that_disagrees_leaves_the_gpu_to_the_others(fault, tmp_path, monkeypatch):
    admit = admission.GpuModel.admit

    def admit_with_a_fault(model, number, settings):
        fault("wrong" if number == -1 else "")
        admit(model, number, settings)

    monkeypatch.setattr(admission.GpuModel, "admit", admit_with_a_fault)
    with Process(tmp_path, other_replicas=[-1]) as process:  # The lowest number is admitted first.
        assert process.settled().serving_class
        assert "differ from the CPU's" in process.engine.state(-1).status
        assert process.ask()[1] == ("gpu", "gpu")


def test_two_adapters_take_turns_and_do_not_reallocate_for_each_token(fault, tmp_path, monkeypatch):
    allocations, tokens = tmp_path / "fault.allocations", 6 * TURN_STEPS
    steps, step = [], decoder.GpuDecoder.step

    def noted_step(self, rows, *more, adapters, **named):
        steps.append({adapters[slot] for slot, _, _ in rows})
        return step(self, rows, *more, adapters=adapters, **named)

    with Process(tmp_path, shared=True) as process:
        for number, lora in ((1, dcnr.LoRA(4, 8)), (2, dcnr.LoRA(2, 4))):
            assert process.add_replica(number, lora).serving_class
        before = allocations.stat().st_size
        monkeypatch.setattr(decoder.GpuDecoder, "step", noted_step)
        assert process.ask_all(*(replace(ASK, serving=name, max_tokens=tokens) for name in "12")) == [tokens, tokens]
        assert 2 <= allocations.stat().st_size - before <= 2 * tokens / TURN_STEPS + 4
    assert max(len(list(turn)) for _, turn in itertools.groupby(steps)) <= TURN_STEPS + 1, "neither waits for long"


def test_a_replica_is_timed_with_its_adapter(fault, tmp_path, monkeypatch):
    monkeypatch.setenv(admission.RACE_VARIABLE, "1")
    monkeypatch.setattr(admission, "LEAST_SPEEDUP", 0.0)
    monkeypatch.setattr(contention, "_SLOW_STEPS", 3)
    fault("slow adapters")
    with Process(tmp_path, shared=True) as process:
        base, tuned = process.add_replica(1), process.add_replica(2, dcnr.LoRA(4, 8))
        assert tuned.tokens_per_s <= 1 / ADAPTER_STEP_S
        assert tuned.speedup != base.speedup
        assert process.ask_all(replace(ASK, serving="2")) == [ASK.max_tokens], "its usual speed is no contention"
        monkeypatch.setattr(admission, "LEAST_SPEEDUP", math.inf)
        assert "times the CPU's speed, and would need" in process.add_replica(3, dcnr.LoRA(2, 4)).status
        assert process.ask_all(replace(ASK, serving="1")) == [ASK.max_tokens]


def test_a_slow_device_prefills_in_chunks_that_reach_its_matrix_kernels(fault, tmp_path, monkeypatch):
    sizes, step = [], decoder.GpuDecoder.step
    monkeypatch.setattr(admission, "time_steps", lambda *_, **__: StepTimes(1.0, 10.0, 16))
    monkeypatch.setattr(
        decoder.GpuDecoder,
        "step",
        lambda self, rows, *more, **named: (sizes.append(len(rows)), step(self, rows, *more, **named))[1],
    )
    with Process(tmp_path) as process:
        process.settled()
        sizes.clear()
        process.ask(replace(ASK, prompt=tuple(range(100)), max_tokens=1))
    assert sizes == [64, 36]


def test_a_sequence_that_outgrows_the_gpu_moves_to_the_cpu(fault, tmp_path, monkeypatch):
    monkeypatch.setattr("dcnr.compute.llama_cpp.handover._LEAST_ROOM", 8)
    needs = gpu_memory(rewritten(analyse(tiny("llama 3").definition), SERVING), "fp16", LIMITS)
    with Process(tmp_path, GpuGrant(size_bytes=needs.fixed + needs.cache.bytes(64))) as process:
        process.settled()
        tokens, devices = process.ask(replace(ASK, max_tokens=100))
    assert (len(tokens), devices) == (100, ("gpu", "cpu"))


def test_an_exact_request_takes_the_only_copys_memory_back_for_a_while(fault, tmp_path):
    with Process(tmp_path, replace(PLENTY, exclusive=True, return_s=0.5)) as process:
        expected, _ = process.ask(replace(ASK, gpu=False))
        for _ in range(2):
            process.until(lambda gpu: gpu.status == "it is loading the model")
            assert process.ask() == (expected, ("gpu", "gpu")), "it has waited, because neither device had the weights"
            assert process.ask(replace(ASK, gpu=False)) == (expected, ("cpu", "cpu"))
            assert "an exact request" in process.until(lambda gpu: not (gpu.serving_class or gpu.preparing)).status


@pytest.mark.parametrize("exclusive", [False, True])
def test_the_gpu_keeps_its_model_while_the_cpus_kv_cache_is_resized(exclusive, fault, tmp_path):
    with Process(tmp_path, replace(PLENTY, exclusive=exclusive)) as process:
        assert process.settled().serving_class
        expected, _ = process.ask()
        cache_bytes = process.engine._exact_runner.cache_cost.bytes(len(ASK.prompt) + ASK.max_tokens + 64)
        process.resize(cache_bytes)
        assert (process.ask(), len(process.pids)) == ((expected, ("gpu", "gpu")), 1)
        assert process.ask(replace(ASK, gpu=False)) == (expected, ("cpu", "cpu"))


def test_a_response_that_keeps_the_cpu_busy_moves_to_the_gpu(fault, tmp_path):
    longer = replace(ASK, max_tokens=24)
    with Process(tmp_path, replace(PLENTY, exclusive=True)) as process:
        assert process.settled().serving_class
        process.grant(GpuGrant(reason="training"))
        expected, devices = process.ask(longer)
        assert devices == ("cpu", "cpu")
        process.on_token = lambda: process.grant(replace(PLENTY, exclusive=True))
        assert process.ask(longer) == (expected, ("cpu", "gpu"))


def test_a_conversation_that_is_too_long_for_the_gpu_keeps_the_cpus_turn(fault, tmp_path, monkeypatch):
    needs = gpu_memory(rewritten(analyse(tiny("llama 3").definition), SERVING), "fp16", LIMITS)
    grant = GpuGrant(size_bytes=needs.fixed + needs.cache.bytes(64), exclusive=True, return_s=3600.0)
    shortened = []
    monkeypatch.setattr(CpuTurn, "shorten", lambda turn: shortened.append(turn))
    with Process(tmp_path, grant) as process:
        assert process.settled().serving_class
        for _ in range(2):
            assert process.ask(replace(ASK, prompt=tuple(range(100))))[1] == ("cpu", "cpu")
            assert "a long conversation" in process.until(lambda gpu: not gpu.serving_class).status
    assert not shortened


def test_the_first_report_has_the_gpu_and_an_evicted_file_stops_it(fault, tmp_path):
    with Process(tmp_path) as process:
        kind, data = process.next_frame()
        assert (kind, json.loads(data)["gpu"]["preparing"]) == (frames.STATE, True)
        assert process.settled().serving_class
        (file,) = tmp_path.glob(f"*{GGUF_COPY}")
        file.unlink()
        assert process.ask()[1] == ("cpu", "cpu")
        assert "evicted" in process.until(lambda gpu: not gpu.serving_class).status
        assert not decoder_processes(tmp_path)


def test_an_llm_uses_the_gpu_without_a_seed_and_survives_its_crash(fault, tmp_path, monkeypatch, caplog):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    folder, options = (
        small_qwen3.write(tmp_path / "model"),
        {"temperature": 0, "max_tokens": 8, "logprobs": 0, "ignore_eos": True},
    )

    def logprob(llm, **more):
        (output,) = llm.generate("Hello", dcnr.SamplingParams(**options, **more))[0].outputs
        assert len(output.token_ids) == 8
        return sum(scores[token].logprob for token, scores in zip(output.token_ids, output.logprobs, strict=True))

    with pytest.raises(UsageError, match="gpu: found 'cdua'"):
        dcnr.LLM(folder, gpu="cdua")
    with dcnr.LLM(folder, dtype="fp16") as llm:
        exact = logprob(llm)
    assert not decoder_processes(tmp_path)
    with dcnr.LLM(folder, dtype="fp16", gpu="emulated") as llm:
        assert 0 < abs(logprob(llm) - exact) < 0.1
        assert logprob(llm, seed=3) == exact
        fault("crash")
        assert logprob(llm) == exact
        assert "the CPU takes over from the GPU: its process has crashed" in caplog.text
    fault("")
    with dcnr.LLM(folder, dtype="fp16", gpu="emulated") as llm:
        logprob(llm)
        assert len(decoder_processes(tmp_path)) == 1
    assert not decoder_processes(tmp_path)
    with dcnr.LLM(folder, dtype="fp16", gpu="emulated", seed=1) as llm:
        assert logprob(llm) == exact
