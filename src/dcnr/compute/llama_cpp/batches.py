"""Hands a batch of tokens to llama.cpp: to ``llama_process``, or before its version 1.0.0 to ``llama_decode``."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from typing import Any

from dcnr.compute.llama_cpp.binding import Library

Row = tuple[int, int, int]
"""One token of a batch: KV cache slot, position in the sequence, token id."""


class ExtendedBatch:
    """The batch of a context, which is an object of the library. It is reused for every step."""

    def __init__(self, library: Library, context: int) -> None:
        self._library, self._context = library, context
        self._batch = library.llama_batch_ext_init(context)
        self._decoding = library.enum("llama_process_type")["LLAMA_PROCESS_TYPE_DECODE"]

    def decode(self, rows: Sequence[Row], has_logits: Sequence[bool]) -> bool:
        """Computes the rows, and returns whether that has succeeded."""
        library, batch = self._library, self._batch
        library.llama_batch_ext_clear(batch)
        for (slot, position, token), wanted in zip(rows, has_logits, strict=True):
            index = library.llama_batch_ext_add_token(batch, slot, token)
            if index < 0:
                return False
            library.llama_batch_ext_set_pos(batch, index, ctypes.byref(ctypes.c_int32(position)))
            library.llama_batch_ext_set_output_logits(batch, index, wanted)
        return bool(library.llama_process(self._context, self._decoding, batch) == 0)

    def close(self) -> None:
        self._library.llama_batch_ext_free(self._batch)


class StructBatch:
    """The same for builds without ``llama_process``, in which a batch is a struct of arrays."""

    def __init__(self, library: Library, context: int) -> None:
        self._library, self._context = library, context

    def decode(self, rows: Sequence[Row], has_logits: Sequence[bool]) -> bool:
        integers = ctypes.c_int32 * len(rows)
        slots, positions, tokens = (integers(*column) for column in zip(*rows, strict=True))
        first_slot, slot_bytes = ctypes.addressof(slots), ctypes.sizeof(ctypes.c_int32)
        arrays: dict[str, ctypes.Array[Any]] = {
            "token": tokens,
            "pos": positions,
            "n_seq_id": integers(*[1] * len(rows)),
            "seq_id": (ctypes.c_void_p * len(rows))(*(first_slot + row * slot_bytes for row in range(len(rows)))),
            "logits": (ctypes.c_int8 * len(rows))(*has_logits),
        }
        batch = self._library.struct("llama_batch")()
        batch.n_tokens = len(rows)
        for name, array in arrays.items():
            setattr(batch, name, ctypes.addressof(array))
        return bool(self._library.llama_decode(self._context, batch) == 0)

    def close(self) -> None:
        """The library holds nothing of this batch."""


def new_batch(library: Library, context: int) -> ExtendedBatch | StructBatch:
    """Returns a batch for a context. Close it before the context is freed."""
    return ExtendedBatch(library, context) if library.has("llama_process") else StructBatch(library, context)
