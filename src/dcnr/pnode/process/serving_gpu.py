"""Finds the GPU on which a PNode with ``--gpu`` serves, and says what to install if there is none."""

from __future__ import annotations

import os
import shutil
import sys
from contextlib import closing
from typing import Final

from dcnr.base.limits import LIMITS
from dcnr.base.platform.shell import quote
from dcnr.compute.llama_cpp.installation import FOLDER_VARIABLE, find_installation, own_prefix
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.errors import ComputeError
from dcnr.protocol.messages.registration import ServingGpu

_MEMORY_SHARE: Final = 0.8
"""Share of the GPU's memory that is used unless the volunteer sets a limit. The rest is left to the desktop."""
_CONDA_PROGRAMS: Final = ("micromamba", "mamba", "conda")


def find_serving_gpu(device: str, limit_bytes: int) -> ServingGpu:
    """Asks llama.cpp for the GPU that ``--device`` means, and times it in a child process. ``limit_bytes``: 0 = the default."""
    try:
        with closing(GpuProcess()) as process:
            found = process.open(device)
            gflops = process.call("gflops", deadline_s=LIMITS.gpu_start_s)
    except ComputeError as error:
        return ServingGpu(failure=str(error))
    memory_bytes = min(limit_bytes, found.total_bytes) or int(_MEMORY_SHARE * found.total_bytes)
    return ServingGpu(name=found.name, memory_bytes=memory_bytes, unified=found.unified, gflops=gflops)


def failure_advice(gpu: ServingGpu) -> str:
    """Tells the volunteer why there is no GPU for serving, and what to do."""
    advice = "`dcnr doctor --device` says more" if has_llama_cpp() else f"Do this, and start again: {install_advice()}"
    return f"the CPU serves, because {gpu.failure}. {advice}"


def has_llama_cpp() -> bool:
    try:
        find_installation(os.environ)
    except ComputeError:
        return False
    return True


def install_advice() -> str:
    """The one command that installs llama.cpp's library on this system, where DCNR finds it."""
    if folder := os.environ.get(FOLDER_VARIABLE):
        return f"unset {FOLDER_VARIABLE}, or install llama.cpp's library and headers in {quote(folder)}"
    if sys.platform == "darwin":
        return "brew install llama.cpp"
    program = next(filter(shutil.which, _CONDA_PROGRAMS), "")
    command = f"{program or _CONDA_PROGRAMS[0]} create --yes --prefix {quote(str(own_prefix(os.environ)))} --channel conda-forge llama.cpp"
    return command if program else f"{command}  (micromamba is one file: https://mamba.readthedocs.io)"
