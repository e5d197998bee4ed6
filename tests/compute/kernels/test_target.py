"""The machine code for CPUs other than this one."""

import llvmlite.binding as llvm
import pytest

from dcnr.compute.kernels.dots import Prefetcher, dots
from dcnr.compute.kernels.language import I8, I16, Array, Variable, trace
from dcnr.compute.kernels.target import find_target, optimize


@pytest.mark.skipif(not find_target().x86, reason="needs LLVM's code generator for x86")
@pytest.mark.parametrize(("cpu", "features"), [("alderlake", "avx2 avxvnni"), ("tigerlake", "avx512bw avx512vnni")])
def test_cpus_with_vnni_multiply_and_add_in_one_instruction(monkeypatch, cpu, features):
    def products(weights, x):
        rows = [Array(x, I16, (4, 64))[row] for row in range(4)]
        results = dots(Array(weights, I8, (4, 512)), rows, 64, Prefetcher(Variable(weights), 0))
        for row, result in zip(rows, results, strict=True):
            row.store(0, result)

    monkeypatch.setattr(llvm, "get_host_cpu_name", lambda: cpu)
    monkeypatch.setattr(llvm, "get_host_cpu_features", lambda: llvm.FeatureMap.fromkeys(features.split(), True))
    target = find_target.__wrapped__()
    machine = llvm.Target.from_default_triple().create_target_machine(target.cpu, target.features)
    module = llvm.parse_assembly(trace(products, ("ptr", "ptr"), target))
    optimize(module, machine)
    code = machine.emit_assembly(module)
    assert ("vpdpwssd" in code, "vpmaddwd" in code) == (True, False)
