"""The devices of llama.cpp: the choice of one by ``--device``, its memory, and its speed."""

from __future__ import annotations

import ctypes
import platform
import time
from typing import Final, NamedTuple

from dcnr.compute.llama_cpp.binding import Library
from dcnr.errors import ComputeError

EMULATED: Final = "emulated"
"""The value of ``--device`` with which llama.cpp's CPU backend takes the place of a GPU."""
_TYPE_PREFIX: Final = "GGML_BACKEND_DEVICE_TYPE_"
_METAL: Final = ("Metal", "MTL")
_SOFTWARE_VULKAN: Final = "llvmpipe"
_Q8_0, _F32 = 8, 0
"""Tensor types, as the format of GGUF files fixes them."""
_TIMED_SIZES: Final = ((512, 32), (2048, 128), (4096, 512))
"""Width of a square matrix, and number of tokens, of the products by which a device is timed."""
_TIMED_LEAST_S: Final = 0.01
"""Duration of a product from which no larger one is timed, so that a slow device does not delay the start."""
_TIMED_RUNS: Final = 4
_GRAPH_BYTES: Final = 1 << 20


class Device(NamedTuple):
    """A device that llama.cpp can compute on."""

    handle: int
    id: str
    """llama.cpp's name of the device, such as ``Vulkan0``."""
    name: str
    unified: bool
    """Whether the device's memory is that of the machine."""
    total_bytes: int
    pci_address: str
    """The card's address on the PCI bus, which is the same for all backends that reach it; '' = unknown."""


def choose_device(library: Library, wanted: str) -> Device:
    """Returns the device that ``--device`` means. Raises :class:`ComputeError` if there is none."""
    kind, _, index = wanted.partition(":")
    gpus, number = _devices(library, ("GPU", "IGPU")), int(index) if index.isdigit() else 0
    if kind == EMULATED:
        matches = _devices(library, ("CPU",))
    elif kind == "mps":
        matches = [gpu for gpu in gpus if gpu.id.startswith(_METAL)]
    elif kind == "auto":
        matches = sorted(_distinct_cards(gpus), key=lambda gpu: (gpu.unified, -gpu.total_bytes))
    else:
        matches = [gpu for gpu in gpus if gpu.id.lower().startswith(kind)]
    if kind == "cuda" and not matches:  # A build without CUDA reaches the same cards through Vulkan.
        matches = [gpu for gpu in gpus if "NVIDIA" in gpu.name]
    if number < len(matches):
        return matches[number]
    if gpus:
        raise ComputeError(
            f"llama.cpp has no device {wanted}, but {', '.join(f'{gpu.id} ({gpu.name})' for gpu in gpus)}"
        )
    raise ComputeError("llama.cpp finds no GPU: the driver is missing, or it was built without Vulkan, Metal and CUDA")


def _distinct_cards(gpus: list[Device]) -> list[Device]:
    """Keeps the first backend of each card. llama.cpp lists CUDA and ROCm before Vulkan, which is slower but may report more memory."""
    cards: dict[str, Device] = {}
    for gpu in gpus:
        cards.setdefault(gpu.pci_address or gpu.id, gpu)
    return list(cards.values())


def _devices(library: Library, kinds: tuple[str, ...]) -> list[Device]:
    names = {value: name.removeprefix(_TYPE_PREFIX) for name, value in library.enum("ggml_backend_dev_type").items()}
    devices = []
    for index in range(library.ggml_backend_dev_count()):
        handle = library.ggml_backend_dev_get(index)
        if (kind := names.get(library.ggml_backend_dev_type(handle))) not in kinds:
            continue
        properties = library.struct("ggml_backend_dev_props")()
        library.ggml_backend_dev_get_props(handle, ctypes.byref(properties))
        id, name = properties.name.decode(errors="replace"), properties.description.decode(errors="replace").strip()
        is_apple = id.startswith(_METAL) and platform.machine() == "arm64"
        unified = kind != "GPU" or is_apple or name.startswith(_SOFTWARE_VULKAN)
        pci_address = (properties.device_id or b"").decode(errors="replace")
        devices.append(Device(handle, id, name, unified, properties.memory_total, pci_address))
    return devices


def free_bytes(library: Library, device: Device) -> int:
    free, total = ctypes.c_size_t(), ctypes.c_size_t()
    library.ggml_backend_dev_memory(device.handle, ctypes.byref(free), ctypes.byref(total))
    return free.value


def measure_gflops(library: Library, device: Device) -> float:
    """Times the product of quantized weights with a batch of tokens, which is most of a prefill."""
    if not (backend := library.ggml_backend_dev_init(device.handle, None)):
        raise ComputeError(f"llama.cpp could not initialize {device.name}")
    for width, tokens in _TIMED_SIZES:
        seconds = _time_product(library, backend, width, tokens)
        if seconds >= _TIMED_LEAST_S:
            break
    library.ggml_backend_free(backend)
    return 2 * width * width * tokens / seconds / 1e9


def _time_product(library: Library, backend: int, width: int, tokens: int) -> float:
    context = library.ggml_init(library.struct("ggml_init_params")(mem_size=_GRAPH_BYTES, no_alloc=True))
    weights = library.ggml_new_tensor_2d(context, _Q8_0, width, width)
    activations = library.ggml_new_tensor_2d(context, _F32, width, tokens)
    graph = library.ggml_new_graph(context)
    library.ggml_build_forward_expand(graph, library.ggml_mul_mat(context, weights, activations))
    if not (buffer := library.ggml_backend_alloc_ctx_tensors(context, backend)):
        raise ComputeError("the GPU is out of memory")
    library.ggml_backend_buffer_clear(buffer, 0)
    durations = []
    for _ in range(_TIMED_RUNS):  # The first run compiles the shader.
        started_at = time.perf_counter()
        if library.ggml_backend_graph_compute(backend, graph):
            raise ComputeError("llama.cpp could not multiply two matrices")
        durations.append(time.perf_counter() - started_at)
    library.ggml_backend_buffer_free(buffer)
    library.ggml_free(context)
    return min(durations)
