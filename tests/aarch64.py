"""Python for ARM, under an emulator."""

import os
import shutil
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
AARCH64 = Path(os.environ.get("AARCH64_PREFIX", ROOT / "build/programs/aarch64"))
"""A conda environment for linux-aarch64, as ``.ci/run`` creates it."""
CPUS = {"neon": "cortex-a72", "dotprod": "neoverse-n1", "i8mm": "max,sve=off,pauth=off"}
"""An emulated CPU for each level of the kernels. SVE and pointer authentication would only slow down the emulator."""


def aarch64_python(level="neon"):
    """Returns the command, or skips the test."""
    if not (shutil.which("qemu-aarch64") and AARCH64.is_dir()):
        pytest.skip("needs Debian's qemu-user, and Python for aarch64 in AARCH64_PREFIX")
    libraries = AARCH64 / "aarch64-conda-linux-gnu/sysroot"
    return ["qemu-aarch64", "-cpu", CPUS[level], "-L", libraries, AARCH64 / "bin/python"]
