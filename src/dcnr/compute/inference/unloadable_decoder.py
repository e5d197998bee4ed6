"""A decoder that can give up its weights and its KV cache, for as long as a GPU needs their memory."""

from __future__ import annotations

import gc
from collections.abc import Callable, Mapping, Sequence

from dcnr.base.platform.allocator import return_freed_memory
from dcnr.compute.inference.adapters import ServedAdapter
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.inference.kv_cache import KVCache, Row
from dcnr.compute.kernels.binding import NDArray


class UnloadableDecoder:
    """A :class:`~dcnr.compute.inference.decoder.StepDecoder` that calls ``build`` at once, and again for the first step after :meth:`unload`."""

    def __init__(self, build: Callable[[], Decoder]) -> None:
        decoder = build()
        self._build, self._adapters = build, dict[int, ServedAdapter]()
        self._decoder: Decoder | None = decoder
        self.backend, self.context, self.max_tokens = decoder.backend, decoder.context, decoder.max_tokens
        self.entering, self.leaving = decoder.entering, decoder.leaving

    def unload(self) -> None:
        self._decoder = None
        gc.collect()
        return_freed_memory()

    @property
    def is_loaded(self) -> bool:
        return self._decoder is not None

    def _loaded(self) -> Decoder:
        if self._decoder is None:
            self._decoder = self._build()
            for number, adapter in self._adapters.items():
                self._decoder.add_adapter(number, adapter)
        return self._decoder

    @property
    def kv_cache(self) -> KVCache:
        return self._loaded().kv_cache

    def add_adapter(self, number: int, adapter: ServedAdapter) -> None:
        if self._decoder is not None:
            self._decoder.add_adapter(number, adapter)
        self._adapters[number] = adapter

    def remove_adapter(self, number: int) -> None:
        self._adapters.pop(number, None)
        if self._decoder is not None:
            self._decoder.remove_adapter(number)

    def step(
        self,
        rows: Sequence[Row],
        logits_rows: Sequence[int] | None = None,
        entering: Sequence[NDArray] = (),
        adapters: Mapping[int, int] | None = None,
    ) -> tuple[NDArray, ...]:
        return self._loaded().step(rows, logits_rows, entering, adapters)
