"""``dcnr doctor --device``: the self-tests of a GPU for training and for serving, as a report that a volunteer can send to the project."""

from __future__ import annotations

import platform
from dataclasses import asdict
from importlib.metadata import version
from typing import Any

from dcnr.base.installation import has_torch, torch_command
from dcnr.cli.doctor.numeric import cpu
from dcnr.cli.doctor.nvidia import build_advice, find_card
from dcnr.errors import UsageError
from dcnr.pnode.process import gpu


def device_report(device: str) -> dict[str, Any]:
    """Runs the self-tests of ``device``. It passes if torch or llama.cpp finds it, and none of the two sees it fail.

    The report has versions and hardware, and no names of machines, users or files, except in advice."""
    from dcnr.cli.doctor.serving_test import serving_report

    if device == "cpu":
        raise UsageError("--device cpu names no GPU: `dcnr doctor --compute` tests the CPU")
    if not has_torch():
        result = gpu.GpuReport(device=device, failure="torch is not installed")
        mend = f"only for training: {torch_command()}"
    elif device.startswith("vulkan"):
        result, mend = gpu.GpuReport(device=device, failure="torch does not train on Vulkan"), ""
    else:
        result = gpu.examine(device, 0)
        mend = advice(result)
    serving, card = serving_report(device), find_card(result.name)
    passed = [serving["passed"]] if serving["name"] else []
    if has_torch() and not device.startswith("vulkan") and result.reason_code != "no_gpu":
        passed.append(not result.failure)
    return {
        "passed": bool(passed) and all(passed),
        "about": "the fields outside `serving` are about training",
        **asdict(result),
        "advice": mend,
        "serving": serving,
        "nvidia_driver_finds": card.name if card else "",
        "versions": {name: version(name) for name in ("dcnr", "torch", "numpy") if name != "torch" or has_torch()}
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
    # Errors of CUDA and cuBLAS in a build for other GPUs.
    if "no kernel image" in failure or "ARCH_MISMATCH" in failure:
        return build_advice(find_card(report.name))
    if "out of memory" in failure:
        return "raise --gpu-memory, or end other programs that use the GPU. It is tried again in the next session"
    if report.reason_code == "gpu_unsuited":
        return "nothing: the GPU is tried again in the next session"
    return (
        failure
        and "update the GPU's driver and restart the PNode. If that does not help, attach the output of `dcnr doctor --device` to a bug report"
    )
