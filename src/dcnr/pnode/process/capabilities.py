"""Measures the memory, threads, speed and numeric class that a machine offers. Importing this module does not load torch."""

from __future__ import annotations

import logging
import os
import platform
import socket

from dcnr.base.installation import has_torch, torch_command
from dcnr.base.limits import LIMITS, VERSION
from dcnr.base.platform.cores import pinned_cores
from dcnr.compute.training.environment import measure_kernels, variables
from dcnr.compute.training.speed import numpy_gflops
from dcnr.errors import Unavailable
from dcnr.pnode.process.kernel_speed import measure_kernel_gflops
from dcnr.protocol.messages import Capabilities

logger = logging.getLogger("dcnr.pnode.process.main")


def default_memory_bytes() -> int:
    """Returns the memory that a PNode offers without a limit: half of what is available, or its share in a local network."""
    from dcnr.base.platform.available_memory import available_bytes

    return available_bytes() // max(2, int(os.environ.get("DCNR_PNODES_HERE", "1"))) - LIMITS.pnode_overhead_bytes


def measure_capabilities(threads: int, memory_bytes: int | None, portable: bool) -> Capabilities:
    """Measures what this machine offers. Without torch, its numeric class is that of an int8 base, by which orchestrators know that it
    computes nothing else. Raises :class:`Unavailable` if there is no memory for VNodes, or neither torch nor the native kernels."""
    # The measurement comes before the imports, because NumPy reads its settings only once.
    if light := not portable and not has_torch():
        os.environ.update(variables(1))
    kernel_gflops = threads * measure_kernel_gflops(1)
    measured: tuple[str, tuple[str, ...], float]
    if light:
        measured = "", ("torch=none",), kernel_gflops or threads * numpy_gflops()
    else:
        measured = measure_kernels(threads, portable)
    from dcnr.compute.inference.constraints import constraints_feature
    from dcnr.model.compatibility import catalogue_digest, offered
    from dcnr.model.int8_base import INT8_CLASS
    from dcnr.model.recipe.recipe import FEATURES, LORA_INT8, PORTABLE
    from dcnr.model.weight_formats import GGUF_FORMAT
    from dcnr.pnode.process.int8_training import why_no_int8_training

    numeric_class, class_facts, gflops = measured
    logger.info(
        "numeric class %s, %.1f GFLOP/s, native kernels %.1f", numeric_class or INT8_CLASS, gflops, kernel_gflops
    )
    lacking = set() if portable else {PORTABLE}
    if reason := why_no_int8_training():
        if light:
            raise Unavailable(
                "a PNode needs the native kernels or torch, and has neither. One of them is enough:\n"
                f"  for the native kernels, {reason}\n"
                f"  for torch: {torch_command()}"
            )
        logger.warning("this machine neither trains on int8 weights nor serves GGUF weights: %s", reason)
        lacking |= {LORA_INT8, GGUF_FORMAT.feature}
    if memory_bytes is None:
        memory_bytes = default_memory_bytes()
        if memory_bytes <= 0:
            raise Unavailable("there is no free memory for VNodes; use --memory to offer some anyway")
    return Capabilities(
        cores=os.cpu_count() or 1,
        memory_bytes=memory_bytes,
        architecture=platform.machine(),
        numeric_class=numeric_class or INT8_CLASS,
        class_facts=class_facts,
        gflops=gflops,
        kernel_gflops=kernel_gflops,
        threads=threads,
        catalogue=catalogue_digest(),
        hostname=socket.gethostname(),
        pinned_cores=pinned_cores(),
        node_types=offered(),
        features=(*(name for name in FEATURES if name not in lacking), constraints_feature()),
        contributing_class=numeric_class if threads == 1 else "",
        libraries=() if light else _libraries(),
        version=VERSION,
    )


def _libraries() -> tuple[str, ...]:
    from dcnr.compute.training.numeric_class import requirements

    return requirements()
