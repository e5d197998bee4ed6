"""The instruction sets for which kernels are generated, and the compilation of LLVM IR with llvmlite."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import importlib
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from dcnr.base.installation import extra_command
from dcnr.base.platform import files
from dcnr.base.platform.arm import arm_features
from dcnr.base.platform.durable import replace_whole
from dcnr.errors import Unavailable, UsageError

NATIVE: Final = "native"
_AVX2: Final = ("avx2", "fma", "f16c", "bmi", "bmi2", "lzcnt", "movbe")
_LEVELS: Final = {
    "sse2": ("x86-64", ("sse2",)),
    "avx2": ("x86-64-v3", _AVX2),
    "avx512": ("x86-64-v4", (*_AVX2, "avx512f", "avx512bw", "avx512cd", "avx512dq", "avx512vl")),
}
"""LLVM's CPU name for each level of x86, and the features that a machine needs to run its code."""
NEON, DOTPROD, I8MM = "neon", "dotprod", "i8mm"
_ARM_LEVELS: Final = (NEON, DOTPROD, I8MM)
"""The levels of 64-bit ARM, by LLVM's name of the feature that each adds to those before it."""
_SLOW_I8MM: Final = ("apple", "oryon")
"""Families of cores on which one ``smmla`` takes as long as two ``sdot``, so that its further shuffles are a loss."""
TARGETS: Final = (NATIVE, *_LEVELS, *_ARM_LEVELS, "generic")
"""``native`` uses all that this CPU has. ``generic`` is the code for CPUs other than x86 and ARM, compiled for this one."""

_engines: list[Any] = []
"""LLVM's execution engines, which own the machine code. They are never freed, because programs hold its bare addresses."""
_cache_folder: Path | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """An instruction set. It decides how fast a kernel is, and never what it computes."""

    name: str
    cpu: str
    features: str
    vector_bytes: int
    x86: bool
    """Whether x86 intrinsics are used."""
    fma: bool
    """Whether the CPU has fused multiply-add and converts fp16. Otherwise both are emulated exactly."""
    byte_shuffle: str = ""
    """The intrinsic that looks up a register of bytes in a table of 16; '' = there is none."""
    arm: str = ""
    """The level of ARM whose instructions multiply integers; '' = none."""

    @property
    def byte_dots(self) -> bool:
        """Whether quantized weights are multiplied by :mod:`dcnr.compute.kernels.byte_dots`."""
        return self.arm in (DOTPROD, I8MM)


@functools.cache
def _llvm() -> Any:
    try:
        llvm = importlib.import_module("llvmlite.binding")
        llvm.initialize_native_target()
        llvm.initialize_native_asmprinter()
        llvm.check_jit_execution()
    except (ImportError, OSError) as error:
        raise Unavailable(f"llvmlite cannot compile kernels here ({error}): {extra_command('light')}") from error
    return llvm


@functools.cache
def find_target(name: str = NATIVE) -> Target:
    """Returns one of :data:`TARGETS`. Raises :class:`UsageError` if this CPU cannot run it, and :class:`Unavailable` without llvmlite."""
    if name not in TARGETS:
        raise UsageError(f"expected one of the kernel targets {', '.join(TARGETS)}, found {name!r}")
    llvm = _llvm()
    x86, cpu = llvm.get_process_triple().startswith("x86_64"), llvm.get_host_cpu_name()
    try:
        features = llvm.get_host_cpu_features().flatten()
    except RuntimeError:  # On some systems, only the CPU's name is known.
        features = ""
    if llvm.get_process_triple().startswith(("aarch64", "arm64")) and name not in _LEVELS:
        return arm_target(name, cpu, features, arm_features())
    if name in _ARM_LEVELS:
        raise UsageError(f"this CPU cannot run kernels for {name}")
    present = {feature[1:] for feature in features.split(",") if feature.startswith("+")}
    if name in _LEVELS:
        cpu, needed = _LEVELS[name]
        if not x86 or not present.issuperset(needed):
            raise UsageError(f"this CPU cannot run kernels for {name}")
        features, present = "", set(needed)
    if present & {"avx512vnni", "avxvnni"}:
        # Otherwise LLVM splits VNNI's instruction in two on Intel CPUs, for a latency that the kernels' many sums hide anyway.
        features += ",+fast-dpwssd"
    intrinsics = x86 and name != "generic"
    if intrinsics and "avx512bw" in present:
        vector_bytes = 64
    elif intrinsics and "avx2" in present:
        vector_bytes = 32
    else:
        vector_bytes = 16
    shuffle = {64: "x86.avx512.pshuf.b.512", 32: "x86.avx2.pshuf.b"}.get(vector_bytes, "")
    return Target(
        name=name,
        cpu=cpu,
        features=features,
        vector_bytes=vector_bytes,
        x86=intrinsics,
        fma=not x86 or present >= {"fma", "f16c"},
        byte_shuffle=shuffle,
    )


def arm_target(name: str, cpu: str, features: str, present: Collection[str]) -> Target:
    """Returns a target for an ARM CPU with LLVM's ``features``. The levels that are ``present`` must come from the operating system:
    LLVM 20 reports them on no system, and calls a CPU that it does not know ``generic``."""
    levels = [NEON]
    if DOTPROD in present:
        levels += [DOTPROD, I8MM] if I8MM in present else [DOTPROD]
    if name in _ARM_LEVELS and name not in levels:
        raise UsageError(f"this CPU cannot run kernels for {name}")
    fastest = DOTPROD if I8MM in levels and cpu.startswith(_SLOW_I8MM) else levels[-1]
    return Target(
        name=name,
        cpu=cpu,
        features=",".join([*filter(None, [features]), *(f"+{level}" for level in levels)]),
        vector_bytes=16,
        x86=False,
        fma=True,
        byte_shuffle="aarch64.neon.tbl1.v16i8",
        arm={NATIVE: fastest, "generic": ""}.get(name, name),
    )


def cache_in(folder: Path) -> None:
    """Lets this process share machine code with others through ``folder``. Whoever can write there can run code in this process."""
    global _cache_folder
    _cache_folder = folder


def compile_function(source: str, target: Target) -> int:
    """Compiles a module of LLVM IR, and returns the address of its function ``kernel``. Raises ``RuntimeError`` for invalid IR."""
    llvm = _llvm()
    triple = llvm.get_process_triple()
    machine = functools.partial(
        llvm.Target.from_triple(triple).create_target_machine, target.cpu, target.features, opt=2, jit=True
    )
    inputs = hashlib.sha256(f"{llvm.llvm_version_info} {triple} {target} {source}".encode()).hexdigest()
    file = None if _cache_folder is None else _cache_folder / inputs
    code = None if file is None else _cached(file)
    if code is None:
        # The engine only gets the machine code, because it would keep the module and the code generator's tables.
        with machine() as generator, llvm.parse_assembly(source) as module:
            module.triple, module.data_layout = triple, str(generator.target_data)
            optimize(module, generator)
            code = generator.emit_object(module)
        if file is not None:
            _store(file, code)
    empty, loader = llvm.parse_assembly(""), machine()
    empty.triple, empty.data_layout = triple, str(loader.target_data)
    engine = llvm.create_mcjit_compiler(empty, loader)
    engine.add_object_file(llvm.ObjectFileRef.from_data(code))
    engine.finalize_object()
    _engines.append(engine)
    return int(engine.get_function_address("kernel"))


def optimize(module: Any, machine: Any) -> None:
    """Runs the passes that every kernel gets on llvmlite's ``module``, for its target ``machine``."""
    llvm = _llvm()
    module.verify()
    # The kernels are vectorized and unrolled already. A whole -O2 pipeline would triple the time of a start, and gain nothing.
    passes = llvm.create_new_module_pass_manager()
    passes.add_sroa_pass()
    passes.add_instruction_combine_pass()
    passes.add_simplify_cfg_pass()
    passes.add_loop_rotate_pass()
    passes.run(module, llvm.create_pass_builder(machine, llvm.create_pipeline_tuning_options()))


def _cached(file: Path) -> bytes | None:
    """Returns the machine code in a file of the cache; ``None`` = the file is missing or damaged."""
    try:
        data = file.read_bytes()
    except OSError:
        return None
    return data[32:] if data[:32] == hashlib.sha256(data[32:]).digest() else None


def _store(file: Path, code: bytes) -> None:
    with contextlib.suppress(OSError):  # The next process compiles it again.
        files.make_private_folder(file.parent)
        replace_whole(file, hashlib.sha256(code).digest() + code)
