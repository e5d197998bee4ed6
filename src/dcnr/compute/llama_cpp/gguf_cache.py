"""Writes the GGUF files that llama.cpp loads, from the weight files that a PNode or ``dcnr.LLM`` already has."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform.durable import replacing
from dcnr.base.sizes import mb
from dcnr.compute.formats.gguf.file import GgufModel
from dcnr.compute.inference.decoder import served_vnodes
from dcnr.compute.inference.model_runner import StoredModel
from dcnr.compute.kernels.binding import NDArray
from dcnr.errors import ComputeError, InvalidData, InvalidNetwork
from dcnr.ids import VNodeId
from dcnr.model.lora import INT8
from dcnr.model.model import Model
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.model.weight_formats import GGUF_COPY


def model_file(written: Model, settings: dict[str, Any], make_room: Callable[[int], bool] = lambda size: True) -> Path:
    """Returns the GGUF file of a model, which lies beside its packed weights, and writes it if it is missing. int8 weights become Q8_0.

    ``settings``: as for :func:`~dcnr.compute.inference.model_runner.load`. ``make_room`` returns whether the limits of cache and disk allow a size.
    Raises :class:`ComputeError`."""
    stored = StoredModel(written, settings)
    packed = stored.packed_file([info.node.id for info in served_vnodes(rewritten(written, SERVING), None)])
    with _as_compute_error():
        model = GgufModel(written, "q8_0" if settings["precision"] == INT8 else "f16")
        if packed is None or not packed.path.exists():
            raise ComputeError("the disk or its limit has no room for a copy of the weights")
        path, size_bytes = packed.path.with_suffix(GGUF_COPY), packed.path.stat().st_size
        if path.exists():
            return path
        if not make_room(size_bytes):
            raise ComputeError(f"--cache-limit or the disk limit has no room for a GGUF file of {mb(size_bytes)}")
        if shutil.disk_usage(path.parent).free < size_bytes + LIMITS.cache_spare_bytes:
            raise ComputeError(f"the disk is too full for a GGUF file of {mb(size_bytes)}")
        with replacing(path, durable=True, same=True) as file:
            model.write_weights(file, stored.weights)
    return path


@contextmanager
def adapter_file(written: Model, settings: dict[str, Any]) -> Iterator[Path | None]:
    """Yields a temporary GGUF file with a replica's unmerged adapter; ``None`` = it has none. Raises :class:`ComputeError`."""
    stored = StoredModel(written, settings)

    def parameters(adapter: VNodeId) -> dict[str, NDArray]:
        prefix = f"{adapter}."
        return {key.removeprefix(prefix): rows[:] for key, rows in stored.weights.items() if key.startswith(prefix)}

    if stored.unmerged is None:
        yield None
        return
    with _as_compute_error(), tempfile.TemporaryDirectory(prefix="dcnr-", ignore_cleanup_errors=True) as folder:
        path = Path(folder) / f"adapter{GGUF_COPY}"
        with path.open("wb") as file:
            GgufModel(written, "f16").write_adapter(file, stored.unmerged, parameters, {})
        yield path


@contextmanager
def _as_compute_error() -> Iterator[None]:
    try:
        yield
    except InvalidNetwork as error:
        raise ComputeError(error.problems[0]) from error
    except InvalidData as error:
        raise ComputeError(str(error)) from error
    except OSError as error:
        raise ComputeError(f"its GGUF file cannot be written: {error.strerror}") from error
