"""A model that stays on disk: its matrices are packed into one file each, and a decoder maps only those of one block."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from dcnr.ids import VNodeId
from dcnr.inference.compiler import Backend, Weights
from dcnr.inference.decoder import Decoder, served_vnodes
from dcnr.inference.model_runner import StoredModel, prepared_backend, vocabulary_sizes
from dcnr.kernels.matrix import Matrix, Parameter
from dcnr.kernels.packing import CacheFile, load_matrices
from dcnr.model.audit_memory import Blocks
from dcnr.model.network import Network
from dcnr.model.rewrite import SERVING, rewritten

_READ_BYTES: Final = 1 << 20


class StreamedModel:
    """The model ``written`` (as in its file), with the ``settings`` of :func:`~dcnr.inference.model_runner.load`."""

    def __init__(self, written: Network, settings: dict[str, Any], backend: Backend) -> None:
        self._stored, self._precision = StoredModel(written, settings), settings["precision"]
        self.network = network = rewritten(written, SERVING)
        self.blocks = Blocks(network, self._precision)
        self.backend, self.serving_class = prepared_backend(
            network, served_vnodes(network, None), self._precision, backend
        )
        self.vocabulary, self.prompt_vocabulary = vocabulary_sizes(network, settings["vocabulary"])
        self._packed: dict[str, CacheFile] = {}

    def _sources(self, vnodes: Sequence[VNodeId]) -> dict[str, list[Parameter]]:
        return Weights(self.network, self._stored.weights).matrices(self.network.vnodes[vnode] for vnode in vnodes)

    def pack(self, on_progress: Callable[[float], None] = lambda share: None) -> None:
        """Caches the packed matrices, as far as the disk and its limit allow. The others are packed for each use."""
        sources, written_bytes = self._sources(self.blocks.vnodes), 0
        for done, (key, parts) in enumerate(sources.items(), 1):
            file = self._stored.packed_file([key])
            assert file is not None
            file = file._replace(most_bytes=file.most_bytes - written_bytes)
            is_new = not file.path.exists()
            load_matrices({key: parts}, self._precision, file)
            if not file.path.exists():
                return
            if is_new:
                written_bytes += file.path.stat().st_size
            self._packed[key] = file
            on_progress(done / len(sources))

    def decoder(self, vnodes: Sequence[VNodeId], slots: int, kv_tokens: int) -> Decoder:
        """Compiles a block. Its packed files are checked each time, and written again if they are damaged."""
        matrices: dict[str, Matrix] = {}
        for key, parts in self._sources(vnodes).items():
            matrices |= load_matrices({key: parts}, self._precision, self._packed.get(key))
        decoder = Decoder(
            self.network,
            self._stored.weights,
            vnodes=vnodes,
            precision=self._precision,
            backend=self.backend,
            slots=slots,
            kv_tokens=kv_tokens,
            matrices=matrices,
        )
        decoder.add_adapter(0, self._stored.adapter(self.network.vnodes.keys() - vnodes))
        return decoder

    def prefetch(self, vnodes: Sequence[VNodeId]) -> None:
        """Starts to read a block into the system's page cache, which takes no memory of this process."""
        paths = [self._packed[key].path for key in self._sources(vnodes) if key in self._packed]
        threading.Thread(target=_read, args=(paths,), name="prefetch", daemon=True).start()


def _read(paths: Sequence[Path]) -> None:
    buffer = bytearray(_READ_BYTES)
    for path in paths:
        with suppress(OSError), path.open("rb", buffering=0) as file:
            while file.readinto(buffer):
                pass
