"""The devices of the tests: llama.cpp's CPU backend, and Vulkan on Mesa's lavapipe. Without one, its tests are skipped."""

import os
from pathlib import Path

import psutil
import pytest

from dcnr.compute.llama_cpp.admission import RACE_VARIABLE
from dcnr.compute.llama_cpp.installation import FOLDER_VARIABLE, find_installation
from dcnr.errors import ComputeError
from tests.sources import ROOT

PROGRAMS = Path(os.environ.get("GPU_TEST_PROGRAMS") or ROOT / "build" / "programs")
"""The folder in which ``.ci/run`` installs lavapipe and an older llama.cpp. Long trials also use ``llama.cpp-1.0`` there."""


def use_llama_cpp(monkeypatch, *, build=""):
    """Lets the processes that start from now on serve on the device ``emulated``, although that is slower than the CPU.
    ``build``: a folder in :data:`PROGRAMS` that replaces the installed llama.cpp; by default, the one in ``GPU_TEST_BUILD``."""
    if build := build or os.environ.get("GPU_TEST_BUILD", ""):
        monkeypatch.setenv(FOLDER_VARIABLE, str(PROGRAMS / build))
    try:
        find_installation(os.environ)
    except ComputeError as error:
        pytest.skip(str(error))
    monkeypatch.setenv(RACE_VARIABLE, "0")


def use_lavapipe(monkeypatch):
    """The same for the device ``auto``, which is then lavapipe."""
    use_llama_cpp(monkeypatch)
    drivers = sorted(PROGRAMS.glob("lavapipe/share/vulkan/icd.d/*.json"))
    if not drivers:
        pytest.skip("lavapipe is not installed")
    if not any(find_installation(os.environ).backends.glob("*ggml-vulkan*")):
        pytest.skip("this llama.cpp was built without Vulkan")
    monkeypatch.setenv("VK_DRIVER_FILES", str(drivers[0]))
    # All tests share the compiled shaders.
    monkeypatch.setenv("MESA_SHADER_CACHE_DIR", str(ROOT / "build" / "shaders"))
    monkeypatch.setenv("LP_NUM_THREADS", "0")  # Its threads would wait for each other on busy cores.
    monkeypatch.setenv("GGML_VK_VISIBLE_DEVICES", "0")  # Otherwise llama.cpp ignores software devices.
    # Compiling the shaders takes a quarter of the time without these features, and without optimization.
    for feature in ("COOPMAT", "COOPMAT2", "F16", "INTEGER_DOT_PRODUCT", "FUSION", "MULTI_ADD"):
        monkeypatch.setenv(f"GGML_VK_DISABLE_{feature}", "1")
    monkeypatch.setenv("GALLIVM_PERF", "nopt")


def decoder_processes(marker):
    """The running processes with llama.cpp's library that have the folder ``marker`` in a variable."""
    found = []
    for process in psutil.process_iter(["cmdline", "environ"]):
        is_decoder = any(".compute.llama_cpp." in word for word in process.info["cmdline"] or ())
        if is_decoder and any(str(marker) in value for value in (process.info["environ"] or {}).values()):
            found.append(process)
    return found
