"""``dcnr.LLM(gpu=True)``: a second engine on a GPU, whose requests the CPU continues if it fails."""

from __future__ import annotations

import logging
import math
import weakref
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any

from dcnr.base.platform.available_memory import available_bytes
from dcnr.compute.datasets.text.tokenizer import Tokenizer
from dcnr.compute.inference.calibration import time_steps
from dcnr.compute.inference.model_runner import ModelRunner
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.llama_cpp.admission import GpuModel, check_comparable
from dcnr.compute.llama_cpp.gguf_cache import model_file
from dcnr.compute.llama_cpp.handover import GpuRequest, suits_gpu
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.compute.llm.async_engine import AsyncEngine
from dcnr.errors import ComputeError
from dcnr.model.inference_memory import KV_PAGE
from dcnr.model.model import Model
from dcnr.model.requests import Answered, Ask

logger = logging.getLogger(__name__)


class LocalGpuEngine:
    """A model that has been admitted to a GPU, beside its ``exact`` engine. Its process ends with this object."""

    def __init__(self, model: GpuModel, exact: AsyncEngine, tokenizer: Tokenizer) -> None:
        self.model, self._exact = model, exact
        context = min(exact.context, model.runner.kv_tokens // KV_PAGE * KV_PAGE)
        self._engine: AsyncEngine | None = AsyncEngine(model.runner, tokenizer, context, model.limits())
        self.close = weakref.finalize(self, model.process.close)

    async def generate(self, ask: Ask) -> AsyncGenerator[Answered]:
        """Like :meth:`AsyncEngine.generate`."""
        request, engine = GpuRequest(ask), self._engine
        if engine is not None and suits_gpu(ask, engine.context):
            try:
                async with aclosing(engine.generate(request.within(engine.context))) as chunks:
                    async for chunk in chunks:
                        yield request.record(chunk, self.model.runner.serving_class)
                if not request.outgrown:
                    return
            except ComputeError as error:
                if self._engine is not None:
                    logger.warning("the CPU takes over from the GPU: %s", error)
                self._engine = None
                self.close()
        async with aclosing(self._exact.generate(request.remaining())) as chunks:
            async for chunk in chunks:
                yield chunk


def admit_model(written: Model, settings: dict[str, Any], exact: ModelRunner, device: str) -> GpuModel | None:
    """Loads a model on the GPU ``device``; ``None`` = it may not serve there, for a reason that is logged."""
    process = None
    try:
        check_comparable(exact)
        model = GpuModel(written, exact, process := GpuProcess(), device)
        if settings["packed_folder"]:
            StreamedModel(written, settings, exact.decoder.backend).pack()  # The CPU may have merged the adapter.
        file = model_file(written, settings)
        model.load(file, settings["precision"], available_bytes() if model.device.unified else math.inf)
        model.admit(0, settings)
        model.race(time_steps(exact))
    except ComputeError as error:
        logger.warning("the GPU is not used, and the CPU computes: %s. `dcnr doctor --device` says more", error)
        if process is not None:
            process.close()
        return None
    logger.info("the GPU computes: %s", model.summary)
    return model
