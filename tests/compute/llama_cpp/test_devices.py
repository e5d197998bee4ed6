"""The choice of a device, the count of its memory, and its cache of shaders."""

import ctypes
import os
import re
from contextlib import closing

import pytest

from dcnr.base.limits import LIMITS
from dcnr.cli.service.definition import Service
from dcnr.cli.service.unit import unit_text
from dcnr.compute.llama_cpp.binding import Library
from dcnr.compute.llama_cpp.buffers import Buffers
from dcnr.compute.llama_cpp.devices import choose_device
from dcnr.compute.llama_cpp.installation import find_installation
from dcnr.compute.llama_cpp.process import GpuProcess
from tests.compute.llama_cpp.devices import use_lavapipe, use_llama_cpp
from tests.waiting import until

MIB = 1 << 20
RTX, RTX_ADDRESS = "NVIDIA GeForce RTX 3060", b"0000:01:00.0"
CUDA, VULKAN = ("CUDA0", RTX, 11_900, RTX_ADDRESS), ("Vulkan0", RTX, 12_288, RTX_ADDRESS)


class Cards(Library):
    """The real headers of llama.cpp, and imitated cards: name, description, MiB and PCI address."""

    def __init__(self, cards):
        super().__init__([], find_installation(os.environ).headers)
        self._cards = cards

    def ggml_backend_dev_count(self):
        return len(self._cards)

    def ggml_backend_dev_get(self, index):
        return index

    def ggml_backend_dev_type(self, handle):
        return self.enum("ggml_backend_dev_type")["GGML_BACKEND_DEVICE_TYPE_GPU"]

    def ggml_backend_dev_get_props(self, handle, pointer):
        found = ctypes.cast(pointer, ctypes.POINTER(self.struct("ggml_backend_dev_props"))).contents
        name, description, size, found.device_id = self._cards[handle]
        self._texts = found.name, found.description = name.encode(), description.encode()
        found.memory_total = size * MIB


@pytest.mark.parametrize(
    ("cards", "wanted", "chosen"),
    [
        ([CUDA, VULKAN], "auto", "CUDA0"),
        ([CUDA, VULKAN], "vulkan:0", "Vulkan0"),
        ([CUDA, VULKAN, ("Vulkan1", "Radeon", 12_000, b"0000:02:00.0")], "auto", "Vulkan1"),
        ([("Vulkan0", RTX, 8_192, None), ("Vulkan1", RTX, 12_288, None)], "auto", "Vulkan1"),
    ],
)
def test_a_card_that_two_backends_list_gets_the_first(cards, wanted, chosen, monkeypatch):
    use_llama_cpp(monkeypatch)
    assert choose_device(Cards(cards), wanted).id == chosen


def counted_mib(lines, *, unified):
    buffers = Buffers(file_bytes=1000 * MIB)
    for kind, purpose, size in lines:
        buffers.read(f"function: {kind:>10} {purpose} buffer size = {size:8.2f} MiB")
    return buffers.size_bytes(unified=unified) // MIB


def test_the_hosts_buffers_count_on_unified_memory_and_nothing_counts_twice():
    compute = [("Vulkan0", "compute", 250), ("Vulkan_Host", "compute", 20)]
    vulkan = [("CPU_Mapped", "model", 200), ("Vulkan0", "model", 1000), ("Vulkan_Host", " output", 30), *compute]
    vulkan += [("Vulkan0", "KV", 60), ("Vulkan0", "KV", 40), *compute]
    assert (counted_mib(vulkan, unified=False), counted_mib(vulkan, unified=True)) == (1350, 1600)
    metal = [("CPU_Mapped", "model", 200), ("MTL0_Mapped", "model", 1000), ("CPU", "compute", 20)]
    assert counted_mib(metal, unified=True) == 1020


@pytest.mark.trial
def test_a_driver_keeps_its_shaders_in_the_home_of_an_isolated_service(tmp_path, monkeypatch):
    use_lavapipe(monkeypatch)
    home = tmp_path / "joined"
    home.mkdir()
    fields = {"arguments": (), "environment": {}, "readable": (), "writable": (), "manager": "", "program": ("a", "b")}
    unit = unit_text(Service(command="join", home=str(home), **fields), None)
    (hidden := tmp_path / "hidden").touch()  # As in the unit, nothing can be written below the user's folder.
    monkeypatch.setenv("HOME", str(hidden))
    monkeypatch.setenv("XDG_CACHE_HOME", str(hidden / ".cache"))
    monkeypatch.delenv("MESA_SHADER_CACHE_DIR")
    for name, value in re.findall(r'^Environment="(\w+)=(.*)"$', unit, re.MULTILINE):
        monkeypatch.setenv(name, value)
    with closing(GpuProcess()) as process:
        process.open("auto")
        process.call("gflops", deadline_s=LIMITS.gpu_load_s)
        until(lambda: any(path.is_file() and path.name != "index" for path in home.glob("cache/mesa*/*/*")))
