"""One model in llama.cpp's library, with its KV cache and adapters. Only the end of the process frees it."""

from __future__ import annotations

import ctypes
import os
import re
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from dcnr.compute.llama_cpp.batches import Row, new_batch
from dcnr.compute.llama_cpp.binding import Library
from dcnr.compute.llama_cpp.buffers import Buffers
from dcnr.compute.llama_cpp.devices import EMULATED, Device, choose_device, free_bytes, measure_gflops
from dcnr.compute.llama_cpp.installation import find_installation
from dcnr.errors import ComputeError

_LogCallback = ctypes.CFUNCTYPE(None, ctypes.c_int, ctypes.c_char_p, ctypes.c_void_p)
_OFFLOADED: Final = re.compile(r"offloaded (\d+)/(\d+) layers")
_ALL_LAYERS: Final = 999
_BATCH_TOKENS: Final = 2048
"""Most rows of one call, which the library computes in microbatches."""
_RECURRENT_STATE_ONLY: Final = 1
"""Flag with which a sequence's state is saved without its keys and values."""
_LOGIT_BYTES: Final = 4


class Step(NamedTuple):
    logits: list[bytes]
    """The float32 logits of each wanted row."""
    seconds: float


class LlamaModel:
    """The calls of :class:`~dcnr.compute.llama_cpp.decoder.GpuDecoder`, which its child process carries out. They raise :class:`ComputeError`.

    A slot of the KV cache is one of llama.cpp's sequences."""

    def __init__(self) -> None:
        self._first_error = ""
        """The first error that the library has logged. Later ones only repeat that a call has failed."""
        self._offloaded = 0, 0
        self._buffers = Buffers(0)
        self._adapters: dict[int, int] = {}
        self._active_adapter: int | None = None
        self._snapshots: dict[int, ctypes.Array[ctypes.c_char]] = {}
        """Saved recurrent state, by slot."""

    # --- the device ----------------------------------------------------------------------------------------------

    def open(self, device: str) -> Device:
        """Loads the library, and chooses the device."""
        installation = find_installation(os.environ)
        os.chdir(installation.backends)  # ggml also loads backends from the working directory.
        self._library = library = Library(installation.libraries, installation.headers)
        self._error_level = library.enum("ggml_log_level")["GGML_LOG_LEVEL_ERROR"]
        self._log_callback = _LogCallback(self._log)
        library.llama_log_set(self._log_callback, None)
        library.ggml_backend_load_all()
        library.llama_backend_init()
        self._device, self._is_emulated = choose_device(library, device), device.startswith(EMULATED)
        return self._device

    def free_bytes(self) -> int:
        return free_bytes(self._library, self._device)

    def allocated_bytes(self) -> int:
        """The GPU's memory that weights, KV cache and compute buffers have, as far as the library's log says."""
        return self._buffers.size_bytes(unified=self._device.unified)

    def gflops(self) -> float:
        return measure_gflops(self._library, self._device)

    def _log(self, level: int, text: bytes, _user_data: int) -> None:
        line = text.decode(errors="replace").strip()
        if level == self._error_level:
            self._first_error = self._first_error or line
        elif offloaded := _OFFLOADED.search(line):
            self._offloaded = int(offloaded[1]), int(offloaded[2])
        else:
            self._buffers.read(line)

    def _expect(self, result: Any, action: str) -> Any:
        if not result:
            raise ComputeError(
                f"llama.cpp could not {action}" + (f": {self._first_error}" if self._first_error else "")
            )
        return result

    # --- loading -------------------------------------------------------------------------------------------------

    def load(self, file: str, slots: int, kv_tokens: int, microbatch_tokens: int, threads: int) -> int:
        """Loads a GGUF file, and allocates the KV cache. Returns the number of layers that the library reports on the GPU."""
        library, self._first_error = self._library, ""
        self._buffers = Buffers(os.path.getsize(file))
        devices = (ctypes.c_void_p * 2)(None if self._is_emulated else self._device.handle, None)
        options = library.llama_model_default_params()
        options.devices = ctypes.addressof(devices)
        options.n_gpu_layers = 0 if self._is_emulated else _ALL_LAYERS
        self._model = self._expect(library.llama_model_load_from_file(os.fsencode(file), options), "load the model")
        offloaded, layers = self._offloaded
        self._expect(self._is_emulated or offloaded == layers, f"offload more than {offloaded} of {layers} layers")
        self._expect(self._is_emulated or not self._buffers.only_on_host, "put any weights on the GPU")
        self._logits_bytes = _LOGIT_BYTES * library.llama_vocab_n_tokens(library.llama_model_get_vocab(self._model))
        self._context_options = options = library.llama_context_default_params()
        options.n_seq_max, options.n_batch, options.n_ubatch = slots, _BATCH_TOKENS, microbatch_tokens
        options.n_threads = options.n_threads_batch = threads if self._is_emulated else 1
        options.kv_unified = options.swa_full = True  # One pool for all slots, each of which can be cut anywhere.
        self._allocate(kv_tokens)
        return offloaded

    def resize(self, kv_tokens: int) -> None:
        """Replaces the KV cache, and the compute buffers that grow with it, before the first step."""
        self._batch.close()
        self._library.llama_free(self._context)
        self._buffers.forget_context()
        self._allocate(kv_tokens)

    def _allocate(self, kv_tokens: int) -> None:
        library, options = self._library, self._context_options
        options.n_ctx = kv_tokens
        self._context = self._expect(library.llama_init_from_model(self._model, options), "allocate the KV cache")
        self._memory = library.llama_get_memory(self._context)
        self._batch = new_batch(library, self._context)

    def add_adapter(self, number: int, file: str) -> None:
        adapter = self._library.llama_adapter_lora_init(self._model, os.fsencode(file))
        self._adapters[number] = self._expect(adapter, "load the LoRA adapter")

    def remove_adapter(self, number: int) -> None:
        if (adapter := self._adapters.pop(number, None)) is not None:
            self._activate(None)
            self._library.llama_adapter_lora_free(adapter)

    # --- the KV cache, as in dcnr.compute.inference.kv_cache ---------------------------------------------------------------

    def free(self, slot: int) -> None:
        self._snapshots.pop(slot, None)
        self._truncate(slot, 0)

    def copy(self, source: int, target: int, length: int, state: int | None) -> None:
        library, context = self._library, self._context
        if state is not None and not length and source != target:
            size = library.llama_state_seq_get_size_ext(context, state, _RECURRENT_STATE_ONLY)
            data = self._snapshots[target] = ctypes.create_string_buffer(size)
            saved = library.llama_state_seq_get_data_ext(context, data, size, state, _RECURRENT_STATE_ONLY)
            self._expect(saved, "save recurrent state")
            return
        if source != target:
            self.free(target)
            library.llama_memory_seq_cp(self._memory, source, target, 0, length)
        if state is not None and length:
            data = self._snapshots[state]
            restored = library.llama_state_seq_set_data_ext(context, data, len(data), target, _RECURRENT_STATE_ONLY)
            self._expect(restored, "restore recurrent state")
        self._truncate(target, length)

    def _truncate(self, slot: int, length: int) -> None:
        self._expect(self._library.llama_memory_seq_rm(self._memory, slot, length, -1), "truncate a sequence")

    # --- steps ---------------------------------------------------------------------------------------------------

    def step(self, rows: Sequence[Row], wanted: Sequence[int], adapters: Sequence[int]) -> Step:
        """Computes rows, and the logits of those with the indexes ``wanted``. ``adapters``: the number of each row's."""
        started_at = time.perf_counter()
        first_positions: dict[int, int] = {}
        by_adapter = defaultdict[int | None, list[int]](list)  # An adapter applies to a whole call.
        for index, (slot, position, _) in enumerate(rows):
            first_positions.setdefault(slot, position)
            by_adapter[self._adapters.get(adapters[index])].append(index)
        for slot, position in first_positions.items():
            self._truncate(slot, position)  # This forgets rejected drafts.
        logits = dict.fromkeys(wanted, b"")
        for adapter, indexes in by_adapter.items():
            self._activate(adapter)
            decoded = self._batch.decode([rows[index] for index in indexes], [index in logits for index in indexes])
            self._expect(decoded, "compute a batch")
            for place, index in enumerate(indexes):
                if index in logits:
                    address = self._expect(self._library.llama_get_logits_ith(self._context, place), "return logits")
                    logits[index] = ctypes.string_at(address, self._logits_bytes)
        self._library.llama_synchronize(self._context)
        return Step(list(logits.values()), time.perf_counter() - started_at)

    def _activate(self, adapter: int | None) -> None:
        """Applies an adapter to the following batches. After a change, the library allocates its compute buffers again."""
        if adapter == self._active_adapter:
            return
        library, context = self._library, self._context
        if library.has("llama_set_adapters_lora"):
            handles, scales = ctypes.c_void_p(adapter), ctypes.c_float(1.0)
            status = library.llama_set_adapters_lora(
                context, ctypes.byref(handles), bool(adapter), ctypes.byref(scales)
            )
        else:
            library.llama_clear_adapter_lora(context)
            status = library.llama_set_adapter_lora(context, adapter, 1.0) if adapter else 0
        self._expect(status == 0, "apply the LoRA adapter")
        self._active_adapter = adapter
