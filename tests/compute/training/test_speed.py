"""The speed that a PNode announces, and by which ``dcnr init`` proposes a model."""

import os
import sys

import pytest

from dcnr.cli.founding import model_choice
from dcnr.cli.founding.questions import Interview
from dcnr.compute.kernels.program import Program
from dcnr.compute.training import speed
from dcnr.errors import ComputeError
from dcnr.pnode.process import capabilities, kernel_speed
from tests.compute.kernels.running import NATIVE

pytestmark = pytest.mark.portable
NUMPY_GFLOPS = -1.0


@pytest.fixture(autouse=True)
def recognizable_numpy(monkeypatch):
    monkeypatch.setattr(kernel_speed, "numpy_gflops", lambda: NUMPY_GFLOPS)
    kernel_speed._timed.cache_clear()


@pytest.mark.parametrize("threads", [1, 3])
def test_each_multiplication_of_the_kernel_counts_as_two_operations(threads, monkeypatch):
    multiplications = []

    def count(program, tokens):
        multiplications.append(tokens * sum(call.cost for call in program._calls))

    def in_one_second(multiply):
        multiply()
        return 2 * speed.GFLOPS_SIZE**3 / 1e9

    monkeypatch.setattr(Program, "__call__", count)
    monkeypatch.setattr(speed, "gflops", in_one_second)
    assert speed.kernel_gflops(NATIVE, threads) == pytest.approx(2 * sum(multiplications) / 1e9)


def test_a_pnode_without_torch_times_the_kernels_in_another_process(monkeypatch):
    monkeypatch.setattr(os, "environ", dict(os.environ))  # The measurement sets variables.
    monkeypatch.setitem(sys.modules, "torch", None)
    monkeypatch.setattr(kernel_speed, "kernel_gflops", None)
    offered = capabilities.measure_capabilities(2, 1 << 30, portable=False)
    assert offered.gflops == offered.kernel_gflops > 0


def test_a_pnode_with_torch_times_both(monkeypatch):
    monkeypatch.setattr(capabilities, "has_torch", lambda: True)
    monkeypatch.setattr(capabilities, "measure_kernels", lambda threads, portable: ("class", (), 80.0))
    monkeypatch.setattr(capabilities, "_libraries", tuple)
    monkeypatch.setattr(capabilities, "measure_kernel_gflops", lambda threads: 185.0 * threads)
    offered = capabilities.measure_capabilities(2, 1 << 30, portable=False)
    assert (offered.gflops, offered.int8_gflops) == (80, 370)


def test_init_times_the_kernels_on_all_cores_and_counts_the_offered_ones(monkeypatch):
    monkeypatch.setattr(model_choice, "physical_cores", lambda: 8)
    monkeypatch.setattr(model_choice, "measure_gflops", lambda threads: 50.0 * threads)
    assert model_choice.choose_pnode(Interview(answers={"pnode_cores": "2"}, yes=True), compute=True).gflops == 100


def test_numpy_is_timed_if_the_kernels_fail_or_are_turned_off(monkeypatch, caplog):
    def crash(subject, *arguments):
        raise ComputeError(f"{subject} failed: exit -4")

    monkeypatch.setattr("dcnr.runtime.process.compute_child.started", crash)
    assert kernel_speed.measure_gflops(1) == NUMPY_GFLOPS
    monkeypatch.setenv("DCNR_KERNELS", "torch")
    assert kernel_speed.measure_gflops(1) == NUMPY_GFLOPS
    assert caplog.text.count("timing the kernels failed: exit -4") == 1
