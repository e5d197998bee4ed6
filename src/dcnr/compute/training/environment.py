"""Settings that must be made before torch is imported, because they change bits or speed. Only :func:`prepare` imports torch.

The thread count decides how sums are split, so it is part of the numeric class; OpenMP and MKL read it once, at import. The portable
settings, also read at import, pin every library to its AVX2 code, whatever the CPU's vendor and further instruction sets.
"""

from __future__ import annotations

import os
import platform
import sys
from functools import cache
from typing import Final

from dcnr.base.installation import explaining_torch, has_torch
from dcnr.base.platform import allocator
from dcnr.errors import UsageError

_PORTABLE: Final = {
    "ATEN_CPU_CAPABILITY": "avx2",
    "ONEDNN_MAX_CPU_ISA": "AVX2",
    # For the remaining uses of MKL, which ignores this on CPUs of other vendors than Intel.
    "MKL_CBWR": "AVX2,STRICT",
    # Haswell was the first CPU with AVX2. OpenBLAS takes the same code for AMD's Zen.
    "OPENBLAS_CORETYPE": "Haswell",
    "NPY_DISABLE_CPU_FEATURES": "X86_V4 AVX512_ICL AVX512_SPR",
}
FIRST_PORTABLE: Final = "portable-1"
"""Name of revision 1 of the portable kernels, in which sessions of version 0.2 continue."""
_X86_64: Final = ("x86_64", "AMD64")


def variables(threads: int, portable: bool = False) -> dict[str, str]:
    """Returns the environment variables that a computing process needs before it imports numpy or torch."""
    count = str(threads)
    common = {"MKL_DYNAMIC": "FALSE", "OMP_DYNAMIC": "FALSE", "OMP_NUM_THREADS": count, "MKL_NUM_THREADS": count}
    if not portable:
        return common
    return common | _PORTABLE | {"OPENBLAS_NUM_THREADS": count}


def prepare(threads: int, *, portable: bool = False, forked: bool = False) -> None:
    """Sets the thread count and deterministic mode for all kernels of this process, and imports torch.

    ``portable``: use kernels that are meant to give the same bits on every x86 CPU with AVX2. Call it before anything else imports torch
    (``portable``: or numpy). A second call must ask for the same, unless this process was ``forked`` after the import and has not computed
    yet. Raises ``UsageError`` if torch runs with other settings or the CPU lacks AVX2, and ``Unavailable`` without torch.
    """
    if threads < 1:
        raise UsageError(f"threads must be at least 1, found {threads}")
    needed = variables(threads, portable)
    imported = "torch" in sys.modules
    if portable:
        _expect_portable(needed)
    if not imported:
        os.environ.update(needed)
    with explaining_torch("this computation"):
        import torch

    if imported and torch.get_num_threads() != threads and not forked:
        raise UsageError(
            f"torch was already imported with {torch.get_num_threads()} threads, but {threads} are requested: "
            "the number of threads changes bits and must stay the same in a process"
        )
    torch.set_num_threads(threads)
    if torch.get_num_interop_threads() != 1:
        torch.set_num_interop_threads(1)
    # This is what torch.use_deterministic_algorithms does, which also imports the compilers (see optimizers.py).
    torch._C._set_deterministic_algorithms(True)
    # Deterministic mode would otherwise fill every new tensor, which costs time without a benefit:
    # no kernel here reads uninitialised memory.
    torch.utils.deterministic.fill_uninitialized_memory = False  # type: ignore[attr-defined]
    if portable:
        if not torch.cpu._is_avx2_supported():
            raise UsageError("portable kernels are for x86 CPUs with AVX2, which this one lacks")
        from dcnr.compute.training.portable import install

        install()
    allocator.keep_freed_memory()


def supports_portable() -> bool:
    """Whether this machine can run the portable kernels. Imports torch if it is installed."""
    if not has_torch():
        return False
    from dcnr.compute.training.portable import is_supported

    return is_supported()


def downgrade_portable() -> None:
    """Switches this process, which is prepared for the portable kernels, to :data:`FIRST_PORTABLE`."""
    from dcnr.compute.training.portable import downgrade

    downgrade()
    measure_kernels.cache_clear()


def adopt_class(numeric_class: str, threads: int, portable: bool) -> str:
    """Prepares this process to recompute results of ``numeric_class``, with the revision of the portable kernels that has it. Returns the
    class of this process, which is another one if it cannot."""
    own = measure_kernels(threads, portable)[0]
    if own == numeric_class or not portable:
        return own
    downgrade_portable()
    return numeric_class if measure_kernels(threads, portable)[0] == numeric_class else own


@cache
def measure_kernels(threads: int, portable: bool) -> tuple[str, tuple[str, ...], float]:
    """Loads torch, and returns the numeric class, the facts that it hashes, and the speed in GFLOP/s."""
    # Set the number of threads before torch is loaded, because it changes bits.
    prepare(threads, portable=portable)
    from dcnr.compute.training.numeric_class import measure

    name = measure(threads, portable)
    allocator.return_freed_memory()
    return name


def _expect_portable(required: dict[str, str]) -> None:
    """Raises :class:`UsageError` if the CPU is not x86-64, or if numpy or torch was imported without the portable settings."""
    if platform.machine() not in _X86_64:
        raise UsageError(f"portable kernels are for x86 CPUs with AVX2, found {platform.machine()}")
    loaded = [name for name in ("numpy", "torch") if name in sys.modules]
    if loaded and any(os.environ.get(name) != value for name, value in required.items()):
        raise UsageError(
            f"{' and '.join(loaded)} had been imported before the portable settings stood in the environment, which are read "
            "only then: start a new process"
        )
