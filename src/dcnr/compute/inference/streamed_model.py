"""A model that stays on disk: a decoder maps only one block of the packed file that replicas and training map whole."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Any, Final

import numpy as np

from dcnr.base.platform.allocator import return_freed_memory
from dcnr.compute.inference.compiler import MAX_TOKENS, Backend, Weights
from dcnr.compute.inference.decoder import Decoder, Value, served_vnodes
from dcnr.compute.inference.kv_cache import Row
from dcnr.compute.inference.model_runner import StoredModel, prepared_backend, vocabulary_sizes
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.matrix import Matrix, Parameter
from dcnr.compute.kernels.packing import Section, load_sections, pack
from dcnr.ids import VNodeId
from dcnr.model.audit_memory import Blocks
from dcnr.model.inference_memory import KV_PAGE
from dcnr.model.model import Model
from dcnr.model.rewrite import SERVING, rewritten

_READ_BYTES: Final = 1 << 20


class StreamedModel:
    """The model ``written`` (as in its file), with the ``settings`` of :func:`~dcnr.compute.inference.model_runner.load`."""

    def __init__(self, written: Model, settings: dict[str, Any], backend: Backend) -> None:
        self._stored, self._precision = StoredModel(written, settings), settings["precision"]
        self.model = model = rewritten(written, SERVING)
        self.blocks = Blocks(model, self._precision)
        self.backend, self.serving_class = prepared_backend(model, served_vnodes(model, None), self._precision, backend)
        self.vocabulary, self.prompt_vocabulary = vocabulary_sizes(model, settings["vocabulary"])
        self._sections: dict[str, Section] = {}

    def _sources(self, vnodes: Sequence[VNodeId]) -> dict[str, list[Parameter]]:
        return Weights(self.model, self._stored.weights).matrices(self.model.vnodes[vnode] for vnode in vnodes)

    def pack(self, on_progress: Callable[[float], None] = lambda share: None) -> None:
        """Finds or writes the packed file. If the disk or its limit has no room for it, as many matrices as fit get a file each, and the
        others are packed for each use."""
        sources, whole = self._sources(self.blocks.vnodes), self._stored.packed_file(self.blocks.vnodes)
        assert whole is not None
        with suppress(OSError):
            self._sections = load_sections(sources, self._precision, whole, on_progress)
            return
        self._sections, left_bytes = {}, whole.most_bytes
        with suppress(OSError):
            for done, (key, parts) in enumerate(sources.items(), 1):
                file = self._stored.packed_file([key])
                assert file is not None
                is_new = not file.path.exists()
                self._sections |= load_sections({key: parts}, self._precision, file._replace(most_bytes=left_bytes))
                if is_new:
                    left_bytes -= file.path.stat().st_size
                on_progress(done / len(sources))

    def _matrix(self, key: str, parts: Sequence[Parameter]) -> Matrix:
        """Maps a matrix, or else packs it. Its bytes are checked each time, and their file is written again if they are damaged."""
        if (section := self._sections.get(key)) is not None:
            with suppress(OSError, ValueError):
                return section.mapped(parts, self._precision)
            sources = self._sources(self.blocks.vnodes)
            lost = {name: sources[name] for name, other in self._sections.items() if other.cache == section.cache}
            with suppress(OSError, ValueError):
                return load_sections(lost, self._precision, section.cache)[key].mapped(parts, self._precision)
        return pack(parts, self._precision, key)

    def decoder(self, vnodes: Sequence[VNodeId], slots: int, kv_tokens: int) -> Decoder:
        """Compiles a block."""
        matrices = {key: self._matrix(key, parts) for key, parts in self._sources(vnodes).items()}
        decoder = Decoder(
            self.model,
            self._stored.weights,
            vnodes=vnodes,
            precision=self._precision,
            backend=self.backend,
            slots=slots,
            kv_tokens=kv_tokens,
            matrices=matrices,
        )
        decoder.add_adapter(0, self._stored.adapter(self.model.vnodes.keys() - vnodes))
        return decoder

    def logits(
        self, rows: Sequence[Row], wanted: Collection[int], between_steps: Callable[[], None] = lambda: None
    ) -> NDArray:
        """Computes whole sequences block by block, and returns the logits of the rows ``wanted``, in the order of ``rows``. Slots count
        from 0. ``between_steps`` is called often, and may raise an exception."""
        slots = 1 + max(slot for slot, _, _ in rows)
        firsts = range(0, len(rows), MAX_TOKENS)
        activations: list[dict[Value, NDArray]] = [{} for _ in firsts]
        logits = []
        for begin, end in pairwise(self.blocks.cuts):
            decoder = self.decoder(self.blocks.vnodes[begin:end], slots, len(rows) + slots * KV_PAGE)
            for first, values in zip(firsts, activations, strict=True):
                between_steps()
                chunk = rows[first : first + MAX_TOKENS]
                own = [at for at in range(len(chunk)) if first + at in wanted]
                outputs = decoder.step(chunk, own, [values[value] for value in decoder.entering])
                if decoder.leaving:
                    values.update(zip(decoder.leaving, outputs, strict=True))
                else:
                    logits.append(outputs[0])
                for value in decoder.entering:
                    if self.blocks.last_reader[value] < end:
                        del values[value]
            del decoder
            return_freed_memory()
        return np.concatenate(logits)

    def prefetch(self, vnodes: Sequence[VNodeId]) -> None:
        """Starts to read a block into the system's page cache, which takes no memory of this process."""
        sections = [self._sections[key] for key in self._sources(vnodes) if key in self._sections]
        threading.Thread(target=_read, args=(sections,), name="prefetch", daemon=True).start()


def _read(sections: Sequence[Section]) -> None:
    buffer = bytearray(_READ_BYTES)
    for section in sections:
        with suppress(OSError), section.cache.path.open("rb", buffering=0) as file:
            file.seek(section.first)
            for _ in range(section.first, section.end, _READ_BYTES):
                file.readinto(buffer)
