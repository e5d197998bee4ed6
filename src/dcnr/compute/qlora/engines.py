"""Creates the process's engine for LoRA on an int8 base when it is first needed. Importing this module loads no kernels."""

from __future__ import annotations

from functools import cache, partial

from dcnr.compute.kernels.target import NATIVE, find_target
from dcnr.compute.training.engine import Engine, Engines
from dcnr.errors import ComputeError, DCNRError
from dcnr.model.declarations import BASE_KERNELS
from dcnr.model.int8_base import INT8_CLASS, NO_KERNELS
from dcnr.model.kv_cache_support import further_families
from dcnr.model.model import Model


def int8_engines(threads: int, target_name: str = NATIVE) -> Engines:
    """Returns the ``engines`` of an executor: the first call compiles the kernels, and raises :class:`ComputeError` unless they compute
    the known answer of :data:`~dcnr.model.int8_base.INT8_CLASS`. The engine tests further kernel families when a model first uses them.
    Equal arguments give the same engine."""
    return partial(_tested_engine, threads, target_name)


@cache
def _tested_engine(threads: int, target_name: str) -> Engine:
    from dcnr.compute.inference.compiler import Backend
    from dcnr.compute.inference.layers import kernel_family
    from dcnr.compute.qlora.engine import KernelEngine
    from dcnr.compute.qlora.known_answer import known_answer

    @cache
    def digest_of(family: str) -> str:
        return known_answer(KernelEngine(backend), family)

    def check(model: Model) -> None:
        for family in further_families(model.vnodes.values()):
            found = digest_of(family)[:12]
            expected = kernel_family(family).training_answer
            if found != expected:
                raise ComputeError(
                    f"{NO_KERNELS}: the known-answer test of the family {family} gave {found}, expected {expected}",
                    reason_code="no_kernels",
                )

    try:
        backend = Backend(target=find_target(target_name), threads=threads)
        digest = digest_of(BASE_KERNELS)
    # A version of llvmlite that does not fit raises the last three.
    except (DCNRError, RuntimeError, AttributeError, TypeError) as error:
        raise ComputeError(f"the kernels for LoRA on an int8 base do not run here: {error}") from error
    if digest != INT8_CLASS:
        raise ComputeError(
            f"the known-answer test of LoRA on an int8 base gave {digest[:12]} with {target_name} kernels on this machine, "
            f"expected {INT8_CLASS[:12]}"
        )
    return KernelEngine(backend, check)
