"""``dcnr doctor --device``: the self-test of a GPU, as a report that a volunteer can send to the project."""

from __future__ import annotations

import platform
from dataclasses import asdict
from importlib.metadata import version
from typing import Any

from dcnr.cli.doctor.numeric import cpu
from dcnr.cli.doctor.nvidia import build_advice, find_card
from dcnr.errors import UsageError
from dcnr.installation import require_torch
from dcnr.roles import gpu


def device_report(device: str) -> dict[str, Any]:
    """Runs the self-test of ``device``. The report has versions and hardware, and no names of machines, users or files."""
    if device == "cpu":
        raise UsageError("--device cpu names no GPU: `dcnr doctor --compute` tests the CPU")
    require_torch("a GPU")
    result = gpu.examine(device, 0)
    card = find_card(result.name)
    return {
        "passed": not result.failure,
        **asdict(result),
        "advice": advice(result),
        "nvidia_driver_finds": card.name if card else "",
        "versions": {name: version(name) for name in ("dcnr", "torch", "numpy")}
        | {"python": platform.python_version()},
        "system": f"{platform.system()} {platform.release()}",
        "cpu": cpu(),
    }


def advice(report: gpu.GpuReport) -> str:
    """Returns what a volunteer can do about a GPU's failure; '' = there is none."""
    failure = report.failure
    if report.reason_code == "no_gpu":
        check = "" if report.device == "auto" else "check --device; "
        return check + build_advice(find_card())
    if (
        "no kernel image" in failure or "ARCH_MISMATCH" in failure
    ):  # Errors of CUDA and cuBLAS in a build for other GPUs.
        return build_advice(find_card(report.name))
    if "out of memory" in failure:
        return "raise --gpu-memory, or end other programs that use the GPU. It is tried again in the next session"
    if report.reason_code == "gpu_unsuited":
        return "nothing: the GPU is tried again in the next session"
    return (
        failure
        and "update the GPU's driver and restart the PNode. If that does not help, attach the output of `dcnr doctor --device` to a bug report"
    )
