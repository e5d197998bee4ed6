"""What is settled before torch is imported; in processes of their own, since it can be settled only once."""

from __future__ import annotations

import platform
import shutil
import subprocess
import sys
from functools import cache

import pytest
import torch

from dcnr.base.installation import torch_command
from dcnr.cli.doctor.doctor import check_torch
from dcnr.compute.training import numeric_class
from dcnr.compute.training.environment import prepare
from dcnr.errors import Unavailable, UsageError

portable_machine = pytest.mark.skipif(
    platform.machine() not in ("x86_64", "AMD64") or not torch.cpu._is_avx2_supported(), reason="an x86 CPU with AVX2"
)


def _python(program: str) -> str:
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=170, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@cache
def _prepared() -> list[str]:
    return _python(
        "import os, sys\n"
        "import dcnr.compute.training.environment as environment\n"
        "assert 'torch' not in sys.modules\n"
        "environment.prepare(1)\n"
        "import torch\n"
        "print(os.environ['OMP_NUM_THREADS'], os.environ['MKL_NUM_THREADS'], os.environ['MKL_DYNAMIC'],"
        " torch.get_num_threads(), torch.get_num_interop_threads(), torch.are_deterministic_algorithms_enabled(),"
        " torch.utils.deterministic.fill_uninitialized_memory)\n"
        "environment.prepare(1)\n"
        "from dcnr.compute.training.numeric_class import measure\n"
        "print(measure(1)[0])\n"
    ).splitlines()


@pytest.mark.trial
def test_threads_are_fixed_before_torch_is_imported() -> None:
    assert _prepared()[0].split() == ["1", "1", "FALSE", "1", "1", "True", "False"]


@pytest.mark.trial
def test_the_same_machine_is_the_same_class_in_every_process() -> None:
    assert _prepared()[1] == numeric_class.measure(1)[0]


def test_another_number_of_threads_is_refused() -> None:
    with pytest.raises(UsageError, match="1 threads, but 3 are requested"):
        prepare(3)
    with pytest.raises(UsageError, match="at least 1"):
        prepare(0)


@cache
def _prepared_as_portable() -> list[str]:
    return _python(
        "import os, sys\n"
        "class Witness:\n"
        "    def find_spec(self, name, path=None, target=None):\n"
        "        if name in ('numpy', 'torch'):\n"
        "            print(name, os.environ['ATEN_CPU_CAPABILITY'], os.environ['OPENBLAS_CORETYPE'])\n"
        "sys.meta_path.insert(0, Witness())\n"
        # What a PNode has loaded by then.
        "import dcnr.runtime.home.home, dcnr.runtime.home.logs, dcnr.pnode.process.main, dcnr.cli.up\n"
        "from dcnr.compute.training.environment import prepare\n"
        "prepare(2, portable=True)\n"
        "print(os.environ['OPENBLAS_NUM_THREADS'])\n"
        "import torch\n"
        "print(torch.backends.mkldnn.enabled)\n"
        "from dcnr.compute.training import numeric_class\n"
        "numeric_class.cpu_vendor = None\n"  # Whoever asks for it fails.
        "torch.set_num_threads(1)\n"
        "_, facts, _ = numeric_class.measure(1, portable=True)\n"
        "print(*(fact.partition('=')[0] for fact in facts))\n"
    ).splitlines()


@pytest.mark.trial
@portable_machine
def test_portable_settings_stand_before_numpy_and_torch_are_imported() -> None:
    assert sorted(_prepared_as_portable()[:-1]) == ["2", "False", "numpy avx2 Haswell", "torch avx2 Haswell"]


@pytest.mark.trial
@portable_machine
def test_a_portable_class_leaves_out_the_cpu_and_the_versions() -> None:
    assert _prepared_as_portable()[-1].split() == ["portable", "threads", "kernels"]


@portable_machine
def test_portable_settings_that_come_too_late_are_refused() -> None:
    with pytest.raises(UsageError, match="numpy and torch had been imported before"):
        prepare(1, portable=True)


def test_portable_kernels_are_for_x86(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(platform, "machine", lambda: "aarch64")
    with pytest.raises(UsageError, match="x86 CPUs with AVX2, found aarch64"):
        prepare(1, portable=True)


def test_without_torch_the_message_says_how_to_install_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "torch", None)  # Python's way to say that a module cannot be imported.
    with pytest.raises(
        Unavailable, match=r"needs torch, which is not installed here: .* -m pip install torch==2\.16\.0 --index"
    ):
        prepare(1)
    assert check_torch().fix == torch_command()


@portable_machine
@pytest.mark.trial
@pytest.mark.timeout(1800)
@pytest.mark.skipif(shutil.which("qemu-x86_64") is None, reason="needs Debian's qemu-user")
def test_an_emulated_intel_cpu_has_the_portable_class_and_trains_the_same_bits():
    def printed(*emulator):
        command = [*emulator, sys.executable, "-m", "tests.compute.training.portable_run"]
        return subprocess.run(command, capture_output=True, check=True).stdout

    assert printed("qemu-x86_64", "-cpu", "Haswell,vendor=GenuineIntel") == printed() != b""
