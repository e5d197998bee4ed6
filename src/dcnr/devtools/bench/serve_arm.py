"""``dcnr bench serve --only arm``: the cycles that ``llvm-mca`` predicts for the inner loops of matrix products on ARM cores.

It runs on any CPU. The baseline is the target ``generic``, compiled for the same core.
"""

from __future__ import annotations

import importlib
import re
import shutil
import subprocess
from collections.abc import Iterator
from itertools import product
from typing import Final

from dcnr.compute.kernels import block_linear, linear
from dcnr.compute.kernels.binding import enter
from dcnr.compute.kernels.language import I64, Value, constant, trace
from dcnr.compute.kernels.target import DOTPROD, I8MM, NATIVE, Target, arm_target, find_target, optimize
from dcnr.devtools.bench.harness import Figure, figure
from dcnr.errors import Unavailable
from dcnr.model.tensor_types import TENSOR_TYPES

ARM: Final = "arm"
CORES: Final = {"neoverse-v2": (DOTPROD, I8MM), "neoverse-n1": (DOTPROD,), "apple-m1": (DOTPROD,), "cortex-a72": ()}
"""The features of each core. LLVM describes every Apple core by its model of the A7 of 2013, and the Cortex-A72 by that of the A57."""
_TOKENS: Final = {"int8": (1, 4), "Q4_K": (1, 8), "Q6_K": (1, 8)}
"""For each weight format, numbers of tokens with which its kernel runs the loop of decoding, and that of a prefill."""
_GOALS: Final = {"decode": 1.4, "prefill": 1.5}
_PRODUCTS: Final = {"smlal": 4, "smlal2": 4, "smull": 4, "smull2": 4, "sdot": 8, "smmla": 16}
"""Products of a weight with a whole activation that each instruction computes."""
_UNIT: Final = 256
"""Number of products for which cycles and instructions are given."""
_ITERATIONS: Final = 100
_TRIPLE: Final = "aarch64-unknown-linux-gnu"
_INSTALL: Final = (
    "put version 19 or newer on the PATH, from Debian's llvm-19, Homebrew's llvm or conda-forge's llvm-tools"
)


def measure_arm() -> Iterator[Figure]:
    """Yields the baseline's cycles over those of each core's own code. Raises :class:`Unavailable` without a recent ``llvm-mca``."""
    if not shutil.which("llvm-mca"):
        raise Unavailable(f"this benchmark needs llvm-mca, which is not installed here: {_INSTALL}")
    for (core, features), weights in product(CORES.items(), _TOKENS):
        for (phase, goal), tokens in zip(_GOALS.items(), _TOKENS[weights], strict=True):
            cycles, instructions = {}, {}
            for name in ("generic", NATIVE):
                target = arm_target(name, core, "", features)
                loop = inner_loop(weights, tokens, target)
                units = _products(loop) / _UNIT
                cycles[target.arm or name] = round(_cycles(loop, core) / units, 1)
                instructions[target.arm or name] = round(len(loop) / units, 1)
            before, after = cycles.values()
            against = f"predicted cycles of the generic loop for {_UNIT} products"
            samples = {"cycles": cycles, "instructions": instructions}
            least = goal if features and weights == "int8" else None
            yield figure(f"{core}_{weights}_{phase}", before / after, "ratio", against, samples, at_least=least)


def inner_loop(weights: str, tokens: int, target: Target) -> list[str]:
    """Compiles a matrix product for a fixed number of tokens, and returns the instructions of its basic block with the most products."""
    kernel = linear.matmul if weights == "int8" else block_linear.matmul(TENSOR_TYPES[weights])
    dtypes = tuple(parameter.dtypes[0] for parameter in kernel.parameters.values())

    def body(first: Value, end: Value, words: Value) -> None:
        enter(kernel, dtypes, first, end, constant(tokens), words)

    find_target()  # It says what to install if llvmlite is missing.
    llvm = importlib.import_module("llvmlite.binding")
    llvm.initialize_all_targets()
    llvm.initialize_all_asmprinters()
    machine = llvm.Target.from_triple(_TRIPLE).create_target_machine(target.cpu, target.features, opt=2, jit=True)
    module = llvm.parse_assembly(trace(body, (I64, I64, "ptr"), target))
    module.triple, module.data_layout = _TRIPLE, str(machine.target_data)
    optimize(module, machine)
    passes = llvm.create_new_module_pass_manager()
    passes.add_sccp_pass()  # It removes the code for all other numbers of tokens.
    passes.run(module, llvm.create_pass_builder(machine, llvm.create_pipeline_tuning_options()))
    blocks = re.split(r"^\.LBB.*|(?<=\n)\t(?:b|b\.\w+|[ct]bn?z)\t.*", machine.emit_assembly(module), flags=re.MULTILINE)
    return max((re.findall(r"^\t([a-z].*)", block, re.MULTILINE) for block in blocks), key=_products)


def _products(instructions: list[str]) -> int:
    return sum(_PRODUCTS.get(instruction.split()[0], 0) for instruction in instructions)


def _cycles(loop: list[str], core: str) -> float:
    command = ["llvm-mca", f"-mtriple={_TRIPLE}", f"-mcpu={core}", f"-iterations={_ITERATIONS}"]
    done = subprocess.run(command, input="\n".join(loop), capture_output=True, encoding="utf-8", check=False)
    if not (total := re.search(r"Total Cycles: +(\d+)", done.stdout)):
        raise Unavailable(f"llvm-mca has failed for {core} ({done.stderr.strip():.200}): {_INSTALL}")
    return int(total[1]) / _ITERATIONS
