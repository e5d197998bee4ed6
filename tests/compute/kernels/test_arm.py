"""The levels of ARM: how one is chosen, and that each uses its instructions for the same bits."""

import ctypes
import os
import subprocess
from types import SimpleNamespace

import llvmlite.binding as llvm
import numpy as np
import pytest

from dcnr.base.platform import arm
from dcnr.compute.kernels import target
from dcnr.errors import UsageError
from tests.aarch64 import CPUS, ROOT, aarch64_python
from tests.compute.kernels import arm_products
from tests.gguf_types import QUANTIZED

BOTH = ["dotprod", "i8mm"]
ENCODINGS = {"smlal2": (0xFFE0FC00, 0x4E608000), "sdot": (0xFFC0F400, 0x4F80E000), "smmla": (0xFFE0FC00, 0x4E80A400)}
"""The mask of each instruction's fixed bits, and their values."""
USED = {"neon": {"smlal2"}, "dotprod": {"sdot"}, "i8mm": {"sdot", "smmla"}}
IN_CI = {"i8mm": ["int8", "Q4_K"], "dotprod": ["int8"], "neon": ["int8"]}


def instructions_in(files):
    """Returns those of ``ENCODINGS`` that some files of the kernel cache have. A file's first 32 bytes are its checksum."""
    found = set()
    for file in files:
        code = file.read_bytes()[32:]
        words = np.frombuffer(code, "<u4", len(code) // 4)
        found |= {name for name, (mask, bits) in ENCODINGS.items() if (words & mask == bits).any()}
    return found


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "formats",
    [
        pytest.param(IN_CI, marks=pytest.mark.trial, id="some"),
        pytest.param(dict.fromkeys(IN_CI, QUANTIZED), marks=pytest.mark.trial(long=True), id="gguf"),
    ],
)
def test_each_emulated_cpu_runs_its_own_instructions_and_gets_the_same_bits(tmp_path, formats):
    """They share a kernel cache, from which none may take the code of a higher level."""
    cache, environment = tmp_path / "kernels", os.environ | {"PYTHONPATH": str(ROOT / "src")}
    for level, names in formats.items():
        before = set(cache.glob("*"))
        command = [*aarch64_python(level), "-P", arm_products.__file__, cache, *names]
        printed = subprocess.check_output(command, env=environment, text=True)
        assert printed.split() == [level, arm_products.digest(names)]
        assert instructions_in(set(cache.glob("*")) - before) == USED[level]


def pretend(monkeypatch, triple, cpu, present):
    def no_features():
        raise RuntimeError("failed to get host cpu features")

    monkeypatch.setattr(llvm, "get_process_triple", lambda: triple)
    monkeypatch.setattr(llvm, "get_host_cpu_name", lambda: cpu)
    monkeypatch.setattr(llvm, "get_host_cpu_features", no_features)
    monkeypatch.setattr(target, "arm_features", lambda: present)
    return target.find_target.__wrapped__


@pytest.mark.parametrize(
    ("triple", "cpu", "present", "level"),
    [
        ("aarch64-unknown-linux-gnu", "cortex-a72", [], "neon"),
        ("aarch64-unknown-linux-gnu", "neoverse-n1", ["dotprod"], "dotprod"),
        ("aarch64-unknown-linux-gnu", "neoverse-v1", BOTH, "i8mm"),
        ("aarch64-unknown-linux-gnu", "generic", ["i8mm"], "neon"),
        ("arm64-apple-darwin24.0.0", "apple-m1", ["dotprod"], "dotprod"),
        ("arm64-apple-darwin24.0.0", "apple-m4", BOTH, "dotprod"),
        ("aarch64-pc-windows-msvc", "generic", BOTH, "i8mm"),
    ],
)
def test_the_level_is_chosen_although_llvm_knows_no_features(monkeypatch, triple, cpu, present, level):
    found = pretend(monkeypatch, triple, cpu, present)()
    assert found.arm == level
    assert f"+{level}" in found.features.split(",")


def test_a_level_can_be_chosen_only_if_the_cpu_has_it(monkeypatch):
    find = pretend(monkeypatch, "arm64-apple-darwin24.0.0", "apple-m2", BOTH)
    assert [find(name).arm for name in (*CPUS, "generic")] == [*CPUS, ""]
    for triple, name in (("arm64-apple-darwin", "i8mm"), ("arm64-apple-darwin", "avx2"), ("x86_64-pc-linux", "neon")):
        with pytest.raises(UsageError, match=f"cannot run kernels for {name}"):
            pretend(monkeypatch, triple, "generic", ["dotprod"])(name)


@pytest.mark.parametrize(("i8mm", "expected"), [(1, BOTH), (0, ["dotprod"]), (None, ["dotprod"])])
def test_macos_is_asked_by_sysctl(monkeypatch, i8mm, expected):
    known = {b"hw.optional.arm.FEAT_DotProd": 1, b"hw.optional.arm.FEAT_I8MM": i8mm}

    def sysctlbyname(key, value, size, new_value, new_size):
        assert (size.contents.value, new_value, new_size.value) == (4, None, 0)
        if known[key] is None:
            return -1
        value.contents.value = known[key]
        return 0

    monkeypatch.setattr(ctypes, "CDLL", lambda name: SimpleNamespace(sysctlbyname=sysctlbyname))
    assert arm.arm_features("darwin") == expected


@pytest.mark.parametrize(("numbers", "expected"), [((), []), ((43,), ["dotprod"]), ((43, 66), BOTH), ((43, 57), BOTH)])
def test_windows_is_asked_for_its_processor_features(monkeypatch, numbers, expected):
    monkeypatch.setattr(arm, "function", lambda *signature, checked: numbers.__contains__)
    assert arm.arm_features("win32") == expected


def test_another_system_gets_the_code_that_every_arm_cpu_runs():
    assert arm.arm_features("freebsd14") == []
