"""Loads a model into this process as a serving process would, and offers it to :mod:`dcnr.compute.completions`."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from dcnr.base.json_documents import field_values
from dcnr.base.limits import LIMITS
from dcnr.base.platform.allocator import return_freed_memory
from dcnr.base.platform.available_memory import available_bytes
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.compute.completions.outputs import TokenChunk
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.datasets.chat.chat_model import ChatModel
from dcnr.compute.datasets.text.tokenizer import Tokenizer, load_tokenizer
from dcnr.compute.inference.model_runner import ModelRunner, load, threads_for
from dcnr.compute.inference.serving_class import backend_for, find_backend
from dcnr.compute.llm.async_engine import AsyncEngine
from dcnr.compute.llm.cache import packed_folder
from dcnr.compute.llm.model_files import ModelFiles
from dcnr.errors import Unavailable, UsageError
from dcnr.model.inference_memory import kv_capacity, memory
from dcnr.model.kv_cache_support import precision_for
from dcnr.model.lora import as_unmerged
from dcnr.model.model import Model
from dcnr.model.rewrite import SERVING, TRAINING, rewritten

if TYPE_CHECKING:
    from dcnr.compute.llm.gpu_engine import LocalGpuEngine


@dataclass(frozen=True, kw_only=True)
class LocalModel(ChatModel):
    """A model in this process. Implements :class:`~dcnr.compute.completions.ports.LanguageModel`, which describes the members."""

    engine: AsyncEngine
    gpu: LocalGpuEngine | None = None

    @property
    def context(self) -> int:
        return self.engine.context

    async def stream(self, params: CompletionParams) -> AsyncGenerator[TokenChunk]:
        async with aclosing((self.gpu or self.engine).generate(params.to_ask(self.context))) as chunks:
            async for chunk in chunks:
                yield TokenChunk(**field_values(chunk), fingerprint="")


class ModelLoader:
    """Loads one model, with or without an adapter. Unless ``max_model_len`` asks for more, its KV cache is that of a PNode with the free
    memory. ``precision``: the weight format; '' = the default. ``device``: the GPU, as for ``--device``. Raises
    :class:`UsageError` for what the model cannot have."""

    def __init__(
        self,
        written: Model,
        precision: str,
        max_model_len: int | None,
        threads: int,
        templates: ChatTemplates,
        device: str = "cpu",
    ) -> None:
        if precision and written.gguf:
            raise UsageError("dtype: GGUF weights are never converted: leave it out", argument="dtype")
        self._precision = precision_for(written, precision)
        self._threads, self._templates = threads_for(written, threads), templates
        self._served = rewritten(written, SERVING)
        needs = memory(self._served, self._precision, LIMITS)
        self._context = max_model_len or needs.context(available_bytes())
        if self._context > needs.longest:
            raise UsageError(
                f"max_model_len: found {max_model_len}, expected at most the model's {needs.longest}",
                argument="max_model_len",
            )
        self._needs, self._device = needs, device

    def load(self, files: ModelFiles) -> LocalModel:
        """Packs the weights, or maps them from the cache. Raises :class:`Unavailable` if the native kernels do not work."""
        backend = backend_for(self._served, find_backend(self._precision, self._threads))
        if backend.target is None:
            raise Unavailable(f"the native kernels cannot be used here: {backend.fallback}")
        files.check_unchanged()
        written = files.model
        kv_tokens = self._needs.cache.tokens(self._needs.cache_bytes(available_bytes()))
        rewrites = _rewrites(files)
        # Caching merged weights would take the size of the model for each adapter.
        merged = files.lora is not None and not files.unmerged and not written.gguf
        folder = None if merged else packed_folder(written.definition.name, files.base.paths, files.version)
        with files.weight_files() as weights, ThreadPoolExecutor(1) as beside, progress_bar(in_bytes=False) as update:
            # The checksum of the packed weights releases the GIL, so the tokenizer loads meanwhile.
            reading = beside.submit(load_tokenizer, files.tokenizer)
            settings: dict[str, Any] = {
                "files": weights,
                "rewrites": as_unmerged(rewrites) if files.unmerged else rewrites,
                "precision": self._precision,
                "vocabulary": 0,  # No limit until the tokenizer has loaded.
                "positions": max(kv_tokens, kv_capacity(self._context)),
                "parts": [],
                "part": 0,
                "packed_folder": folder,
            }
            runner = load(
                written, settings, backend, lambda share: update("packing the weights", round(100 * share), 100)
            )
        tokenizer = reading.result()
        runner = replace(runner, vocabulary=min(runner.vocabulary, tokenizer.vocab))
        return_freed_memory()
        engine = AsyncEngine(runner, tokenizer, self._context)
        gpu = self._load_on_gpu(files, runner, engine, tokenizer) if self._device != "cpu" else None
        return LocalModel(tokenizer=tokenizer, release=files, templates=self._templates, engine=engine, gpu=gpu)

    def _load_on_gpu(
        self, files: ModelFiles, exact: ModelRunner, engine: AsyncEngine, tokenizer: Tokenizer
    ) -> LocalGpuEngine | None:
        """A GPU applies every adapter beside its base, so that one GGUF file serves all."""
        from dcnr.compute.llm.gpu_engine import LocalGpuEngine, admit_model  # It needs the optional package gguf.

        with files.weight_files() as weights:
            settings = {
                "files": weights,
                "rewrites": as_unmerged(_rewrites(files)),
                "precision": self._precision,
                "vocabulary": exact.vocabulary,
                "packed_folder": packed_folder(files.model.definition.name, files.base.paths, files.version),
            }
            model = admit_model(files.model, settings, exact, self._device)
        return None if model is None else LocalGpuEngine(model, engine, tokenizer)


def _rewrites(files: ModelFiles) -> tuple[str, ...]:
    return TRAINING if files.lora is None else (*TRAINING, files.lora.rewrite)
