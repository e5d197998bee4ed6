"""The emulated GPU in its own process: right sums are within the tolerance, and after any fault the CPU takes over."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from ctypes.util import find_library
from dataclasses import replace

import pytest
import torch
from typer.testing import CliRunner

from dcnr.base.limits import LIMITS
from dcnr.base.platform import children
from dcnr.cli.doctor.doctor import check_gpu
from dcnr.cli.doctor.nvidia import Card, build_advice
from dcnr.cli.main import app
from dcnr.compute.training.state import VNodeState
from dcnr.model import templates
from dcnr.model.graph import canonical_json
from dcnr.model.lora import LoRA
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.process.gpu import GpuProcess, GpuReport, may_have_gpu
from dcnr.pnode.process.options import PNodeOptions
from dcnr.pnode.process.training_workers import TrainingWorkers
from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
from dcnr.pnode.workers.gpu import offload
from tests.numerics.networks import token_rows
from tests.pnode.workers.test_contributing import RECIPE, SESSION, Process, Session, names

MICROBATCHES = tuple(range(16))
MIXED = replace(RECIPE, batch_size=32, microbatches=16, exact="mixed")
SHAPE = {"layers": 1, "dim": 32, "heads": 2, "vocab": 32, "context": 8}


class Reused:
    """Keeps the GPU's process from test to test, because each start takes seconds. ``faults`` begin after the self-test."""

    def __init__(self):
        self.process, self.faults, self.failure, self.batches = GpuProcess("emulated", 0), "", "", []

    def start(self):
        if self.process._process is None or self.process._process.poll() is not None:
            self.process.end()
            self.process._process = children.start("tests.compute.training.gpu_process", ())
        self.process._device = f"emulated:{self.faults}"
        self.process.start()

    def call(self, parcel, deadline_s):
        method, *arguments = json.loads(parcel[0])
        self.batches += [arguments[2]] if method == "compute" else []
        return self.process.call(parcel, deadline_s)

    def end(self, failure="", reason_code=""):
        if failure:
            self.failure, self.reason_code = failure, reason_code


@pytest.fixture(scope="module")
def reused():
    found = Reused()
    yield found
    found.process.end()


@pytest.fixture
def gpu(reused, monkeypatch):
    monkeypatch.setattr(offload, "RECHECK_FACTOR", 1e9)
    reused.failure, reused.batches = "", []
    return reused


class Contributor(Process):
    def __init__(self, session, gpu, states):
        super().__init__(session)
        self._execute = ModelExecutor(self.table, session.shelf, None, gpu).execute
        self.run = lambda task: self._execute(replace(task, gpu=True) if isinstance(task, t.Microbatch) else task)
        self.run(replace(session.opening, states=states))


def session_of(graph, recipe=MIXED):
    session = Session(graph.definition(), recipe, token_rows(64, context=8, vocab=32))
    session.record = replace(session.record, rewrites=session.oracle.model.rewrites)
    definition = canonical_json(session.definition).decode()
    session.opening = t.Open(session=SESSION, definition=definition, record=session.record.to_bytes().decode(), step=0)
    network = session.oracle.model
    frozen = {v: VNodeState.initial(network, recipe, v, training=False).to_bytes() for v in network.frozen}
    session.states = tuple((vnode, session.shelf.write(SESSION, data)) for vnode, data in frozen.items())
    return session


def distance(session, gpu, threads=1):
    """Computes a step's sum with the GPU, the first microbatch alone. Returns its distance from the CPU's, and the results."""
    contributor, auditor = Contributor(session, gpu, session.states), Contributor(session, None, session.states)
    first = contributor.compute(1, 0)
    with ThreadPoolExecutor(threads) as pool:
        done = [first, *pool.map(lambda number: contributor.compute(1, number), MICROBATCHES[1:])]
    contributor.run(t.Credit(step=1, microbatches=MICROBATCHES))
    claimed = contributor.run(t.WriteSum(step=1, slices=3, digests=True))
    own, expected = auditor.sum(1, MICROBATCHES)
    assert [each.losses for each in done] == [pytest.approx(each.losses, rel=1e-3) for each in expected]
    task = t.CompareSums(
        step=1, microbatches=MICROBATCHES, own=names(own), claimed=names(claimed), digests=claimed.digests, loss=3.0
    )
    return auditor.run(task).distance, done


@pytest.mark.trial
@pytest.mark.parametrize(
    "graph",
    [templates.gpt(**SHAPE, dropout=0.1), pytest.param(templates.llama(**SHAPE), marks=pytest.mark.trial(long=True))],
    ids=["gpt", "llama"],
)
def test_a_gpu_that_rounds_otherwise_computes_all_but_the_first_microbatch(gpu, graph):
    gpu.faults = "order"
    apart, done = distance(session_of(graph), gpu)
    assert ([each.gpu for each in done], gpu.failure) == ([False] + [True] * 15, "")
    assert apart < 0.5


@pytest.mark.trial
def test_lora_microbatches_are_batched(gpu, monkeypatch):
    gpu.faults = "order"
    monkeypatch.setattr(offload, "contributor_bytes", lambda network, rows, threads: threads << 30)
    apart, done = distance(session_of(templates.llama(**SHAPE), replace(MIXED, lora=LoRA())), gpu, threads=8)
    assert done[0].gpu_lanes > 2
    assert max(gpu.batches[-6:]) > 1
    assert all(each.gpu for each in done[1:])
    assert apart < 0.5


@pytest.mark.trial
def test_a_silent_fault_is_found_by_the_next_comparison_with_the_cpu(gpu, monkeypatch):
    gpu.faults = "wrong@4"
    monkeypatch.setattr(offload, "RECHECK_FACTOR", 0)
    apart, _ = distance(session_of(templates.llama(**SHAPE)), gpu)
    assert ("differs from the CPU's" in gpu.failure, apart) == (True, 0)


@pytest.mark.trial
@pytest.mark.parametrize(
    ("faults", "reason"),
    [
        ("tf32", "in the self-test"),
        ("strided", "in the self-test"),
        ("wrong@1", "differs from the CPU's"),
        ("slow", "per microbatch"),
        ("nan@5", "not finite"),
        ("memory@5", "out of memory"),
        ("error@5", "illegal memory access"),
        # These end the process, so they come last.
        ("crash@5", "ended with code 139"),
        ("hang@5", "did not answer"),
    ],
)
def test_after_a_fault_the_cpu_takes_over_and_the_sum_is_right(gpu, faults, reason, monkeypatch):
    gpu.faults = faults
    limits = replace(LIMITS, gpu_patience_s=3.0 if "hang" in faults else LIMITS.gpu_patience_s)
    monkeypatch.setattr(offload.Offload.__init__, "__defaults__", (limits,))
    apart, done = distance(session_of(templates.llama(**SHAPE)), gpu, threads=2)
    assert reason in gpu.failure
    assert gpu.reason_code == ("gpu_unsuited" if faults == "slow" else "")
    assert (done[-1].gpu, done[-1].gpu_lanes, done[-1].gpu_failure) == (False, 0, gpu.failure)
    assert apart < 0.5


def test_the_gpu_is_ended_when_the_owner_has_found_it_wrong(gpu):
    contributor = Contributor(session_of(templates.llama(**SHAPE)), gpu, ())
    contributor.run = lambda task: contributor._execute(replace(task, gpu_failure="beyond the tolerance"))
    assert contributor.compute(1, 0).gpu_failure == gpu.failure == "beyond the tolerance"


@pytest.mark.trial
def test_the_report_says_what_to_install_if_torch_finds_no_gpu():
    shown = CliRunner().invoke(app, ["doctor", "--device", "cuda:99"])
    report = json.loads(shown.output)
    assert (shown.exit_code, report["passed"]) == (1, False)
    assert "newest driver. `dcnr doctor` then names the CUDA build" in report["advice"]


@pytest.mark.parametrize(("library", "has_driver"), [(find_library("c"), True), ("no-such-driver", False)])
def test_a_cuda_build_only_looks_for_a_gpu_if_there_is_a_driver(monkeypatch, library, has_driver):
    monkeypatch.setattr("torch.version.cuda", "13.2")
    monkeypatch.setattr("dcnr.pnode.process.gpu._NVIDIA_DRIVER", library)
    assert may_have_gpu("auto") == has_driver
    assert may_have_gpu("cuda:0")


@pytest.mark.parametrize("has_mps", [False, True])
def test_other_builds_need_no_driver_of_nvidia(monkeypatch, has_mps):
    monkeypatch.setattr("torch.version.cuda", None)
    monkeypatch.setattr("torch.backends.cuda.is_built", lambda: False)
    monkeypatch.setattr("torch.backends.mps.is_built", lambda: has_mps)
    assert may_have_gpu("auto") == has_mps


@pytest.mark.parametrize(("device", "is_told"), [("auto", False), ("cuda", True)])
def test_a_missing_gpu_is_only_reported_if_it_was_asked_for(tmp_path, monkeypatch, device, is_told):
    missing, told = GpuReport(device=device, failure="torch 2.16.0 finds no such device", reason_code="no_gpu"), []
    monkeypatch.setattr("dcnr.pnode.process.gpu.may_have_gpu", lambda device: True)
    monkeypatch.setattr("dcnr.pnode.process.gpu.examine", lambda device, limit_bytes: missing)
    options = PNodeOptions(bootstrap=(), home=tmp_path, device=device, tell=told.append)
    TrainingWorkers(options, tmp_path, pack=None, throttle=None, disk_bytes=None)._test_gpu()
    assert (bool(told), GpuReport.load(tmp_path) is not None) == (is_told, is_told)


def test_a_failure_keeps_its_code_when_a_later_process_repeats_it(tmp_path):
    GpuProcess("cuda:0", 0, tmp_path).end("it is slow", "gpu_unsuited")
    GpuProcess("cuda:0", 0, tmp_path).end("it is slow")
    (check,) = check_gpu(tmp_path)
    assert "tried again in the next session" in check.fix


def test_the_status_is_kept_for_the_doctor(tmp_path):
    GpuReport(device="cuda:0", name="A card", failure="CUDA out of memory").save(tmp_path)
    (check,) = check_gpu(tmp_path)
    assert ("out of memory" in check.found, "--gpu-memory" in check.fix) == (True, True)


@pytest.fixture
def nvidia_smi(tmp_path, monkeypatch):
    """Sets the shell script that is ``nvidia-smi`` on an x86 machine with the CPU build of torch."""
    program = tmp_path / "nvidia-smi"
    program.touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("platform.machine", lambda: "x86_64")
    monkeypatch.setattr("dcnr.pnode.process.gpu.is_torch_built_for_gpus", lambda: False)
    return lambda script: program.write_text(f"#!/bin/sh\n{script}\n")


@pytest.mark.parametrize(
    ("script", "advice"),
    [
        ("echo GeForce RTX 2060, 7.5, 580.95.05", "^install .* capability 7.5 .*pip install .*/cu132$"),
        ("echo GeForce RTX 5090, 12.0, 570.86.16", "^update the driver from 570 to 580 .*/cu132$"),
        ("echo GeForce GTX 1080, 6.1, 580.95.05", "^no known build .* 6.1"),
        ('[ "$1" = --query-gpu=name ] && echo GeForce GTX 1080', "newest driver"),
    ],
)
def test_the_doctor_names_the_cuda_build_for_the_card_and_its_driver(tmp_path, nvidia_smi, script, advice):
    nvidia_smi(script)
    (check,) = check_gpu(tmp_path)
    assert "GeForce" in check.found
    assert re.search(advice, check.fix)


def test_a_card_that_the_installed_build_does_not_support_gets_the_advice_for_itself(tmp_path, nvidia_smi):
    nvidia_smi("echo RTX 3060, 8.6, 580.95.05; echo Tesla V100, 7.0, 580.95.05")
    failure = "CUDA error: no kernel image is available for execution on the device"
    GpuReport(device="cuda:1", name="Tesla V100", failure=failure).save(tmp_path)
    (check,) = check_gpu(tmp_path)
    assert check.fix.startswith("no known build of torch supports its compute capability 7.0")


@pytest.mark.parametrize("machine", ["x86_64", "aarch64"])
def test_the_advised_build_has_kernels_for_the_card_according_to_torch(monkeypatch, machine):
    monkeypatch.setattr("platform.machine", lambda: machine)
    codes = torch.cuda.PYTORCH_RELEASES_CODE_CC["13.2"][machine]
    for capability in (35, 50, 52, 60, 61, 70, 75, 80, 86, 89, 90, 100, 103, 120, 121):
        fits = any(capability in torch.cuda.DEVICE_REQUIREMENT[code] for code in codes)
        assert build_advice(Card(name="", capability=capability, driver=580)).endswith("/cu132") == fits
