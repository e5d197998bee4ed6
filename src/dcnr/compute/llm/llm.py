"""``dcnr.LLM``: a language model in the caller's process, with the names and arguments of vLLM's ``LLM``."""

from __future__ import annotations

import logging
import os
import random
import re
import threading
import weakref
from collections.abc import Generator, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Literal, Self, TypedDict, Unpack, overload

from dcnr.base.limits import LIMITS
from dcnr.base.platform.background import in_background
from dcnr.base.platform.cores import physical_cores
from dcnr.base.platform.loop_thread import LoopThread
from dcnr.base.platform.progress_bar import progress_bar
from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.completions.sandboxes.grammars import GrammarSandbox
from dcnr.compute.llm.cache import cache_kernels, version_of
from dcnr.compute.llm.generation import Generation
from dcnr.compute.llm.local_model import LocalModel, ModelLoader
from dcnr.compute.llm.model_files import ModelName, open_adapter, open_model
from dcnr.compute.llm.outputs import FinetuneOutput, RequestOutput
from dcnr.compute.llm.params import LoRARequest, SamplingParams
from dcnr.compute.llm.requests import (
    Conversation,
    Prompt,
    conversations_in,
    prompt_bodies,
    read_request,
    request_fields,
)
from dcnr.errors import UsageError
from dcnr.model.lora import LoRA

logger = logging.getLogger(__name__)

Params = SamplingParams | Sequence[SamplingParams] | None
Adapter = LoRARequest | ModelName | None
_WEIGHT_FORMATS = {"auto": "", "int8": "int8", "fp16": "fp16", "float16": "fp16", "half": "fp16", "float32": "float32"}
"""The weight format for each ``dtype``."""
_DEVICE = re.compile(r"|auto|cpu|mps|emulated|(cuda|vulkan)(:\d+)?", re.IGNORECASE)
_CLOSED = "this LLM is closed: create another one"
_SEED_BITS = 31
_OWN = ""
"""Key of the loaded model that has no further adapter."""


class _GenerateOptions(TypedDict, total=False):
    use_tqdm: bool
    lora_request: Adapter


class _ChatOptions(_GenerateOptions, total=False):
    add_generation_prompt: bool | None
    continue_final_message: bool
    tools: Sequence[Mapping[str, Any]] | None
    chat_template_kwargs: Mapping[str, Any] | None


class LLM:
    """A language model in this process. With equal settings, its tokens and its adapters have the bits that a network gives.

    ``model``: a name or address on the Hugging Face Hub, a ``transformers`` or ``peft`` folder, a GGUF file, OWNER/REPO:Q4_K_M, or a model
    of the local Ollama. ``revision``: a branch, tag or commit on the hub. ``dtype``: the weight format, ``int8`` (``auto``), ``float16``
    or ``float32``; GGUF weights stay as they are. ``max_model_len``: the context length; by default as the free memory allows.
    ``threads``: by default the physical cores; they change no bit. ``seed`` determines the seeds of the requests that have none.
    ``enable_lora``: whether requests may have adapters. ``gpu``: compute on a GPU through llama.cpp's library, if that
    agrees with the CPU and is faster; a text chooses one, as ``--device`` does. Its tokens are not reproducible, so requests with a seed,
    and all of an ``LLM`` with a ``seed``, stay on the CPU. Raises the errors of ``dcnr.pretrained``.

    Threads may share it, and their requests for the same adapter share batches. The weights are loaded by the first request.
    """

    def __init__(
        self,
        model: ModelName,
        *,
        revision: str | None = None,
        dtype: str = "auto",
        max_model_len: int | None = None,
        threads: int | None = None,
        seed: int | None = None,
        enable_lora: bool = True,
        gpu: bool | str = False,
    ) -> None:
        if dtype not in _WEIGHT_FORMATS:
            raise UsageError(f"dtype: found {dtype!r}, expected one of {', '.join(_WEIGHT_FORMATS)}", argument="dtype")
        for name, value in (("max_model_len", max_model_len), ("threads", threads)):
            if value is not None and (type(value) is not int or value < 1):
                raise UsageError(f"{name}: found {value!r}, expected an integer of at least 1", argument=name)
        device = _device(gpu, seed)
        self._base, adapter = open_model(model, revision or "")
        self._files = self._base if adapter is None else self._base.with_adapter(adapter)
        self._seeds = None if seed is None else random.Random(seed)
        self._enable_lora = enable_lora
        self._threads = threads or physical_cores()
        self._templates, self._grammars = ChatTemplates(), GrammarSandbox(LIMITS, LIMITS.grammar_cpu_s)
        self._loader = ModelLoader(
            self._base.model, _WEIGHT_FORMATS[dtype], max_model_len, self._threads, self._templates, device
        )
        self._loaded: dict[str, LocalModel] = {}
        """The model itself under ``_OWN``, and the adapter that was used last under the version of its files."""
        self._lock = threading.Lock()
        self._loop = LoopThread(_CLOSED)
        # The garbage collector may run on the loop's thread, which cannot wait for itself.
        ending = threading.Thread(target=self._loop.stop, args=(self._templates.__aexit__,), daemon=True)
        self._finalizer = weakref.finalize(self, ending.start)
        self._finalizer.atexit = False
        cache_kernels()

    def __repr__(self) -> str:
        return f"<LLM {self._files.name!r}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Free the weights, and end the model's threads and its sandbox. That also happens when the object is garbage-collected."""
        with self._lock:
            if self._finalizer.detach():
                self._loop.stop(self._templates.__aexit__)
                for model in self._loaded.values():
                    if model.gpu is not None:
                        model.gpu.close()
                self._loaded.clear()

    @overload
    def generate(
        self,
        prompts: Prompt | Iterable[Prompt],
        sampling_params: Params = None,
        *,
        stream: Literal[False] = False,
        **options: Unpack[_GenerateOptions],
    ) -> list[RequestOutput]: ...

    @overload
    def generate(
        self,
        prompts: Prompt | Iterable[Prompt],
        sampling_params: Params = None,
        *,
        stream: Literal[True],
        **options: Unpack[_GenerateOptions],
    ) -> Generator[RequestOutput]: ...

    def generate(
        self,
        prompts: Prompt | Iterable[Prompt],
        sampling_params: Params = None,
        *,
        use_tqdm: bool = True,
        lora_request: Adapter = None,
        stream: bool = False,
    ) -> list[RequestOutput] | Generator[RequestOutput]:
        """Continue one prompt or many, with continuous batching. Returns one output for each prompt, in their order.

        ``prompts``: texts or token ids, or a table with one column or with a column ``prompt``. ``sampling_params``: one for all prompts,
        or one for each. ``use_tqdm``: show a progress bar for several prompts, in a terminal or notebook. ``lora_request``: a ``peft``
        folder, its name on the hub, or a ``LoRARequest``. With ``stream``, the result yields outputs with only the new text and tokens;
        closing it aborts the requests.

        Raises :class:`UsageError` for an invalid request, before any is computed.
        """
        generation = self._prepare(prompt_bodies(prompts), sampling_params, lora_request)
        return self._stream(generation) if stream else generation.results(use_tqdm)

    @overload
    def chat(
        self,
        messages: Conversation | Iterable[Conversation],
        sampling_params: Params = None,
        *,
        stream: Literal[False] = False,
        **options: Unpack[_ChatOptions],
    ) -> list[RequestOutput]: ...

    @overload
    def chat(
        self,
        messages: Conversation | Iterable[Conversation],
        sampling_params: Params = None,
        *,
        stream: Literal[True],
        **options: Unpack[_ChatOptions],
    ) -> Generator[RequestOutput]: ...

    def chat(
        self,
        messages: Conversation | Iterable[Conversation],
        sampling_params: Params = None,
        *,
        use_tqdm: bool = True,
        lora_request: Adapter = None,
        stream: bool = False,
        add_generation_prompt: bool | None = None,
        continue_final_message: bool = False,
        tools: Sequence[Mapping[str, Any]] | None = None,
        chat_template_kwargs: Mapping[str, Any] | None = None,
    ) -> list[RequestOutput] | Generator[RequestOutput]:
        """Write the next message of one conversation or of many, through the model's chat template.

        ``messages`` and the last four arguments are the fields of ``/v1/chat/completions``. A table has the conversations in its only
        column, or in ``messages``. The rest is as in :meth:`generate`.
        """
        shared = {
            "add_generation_prompt": add_generation_prompt,
            "continue_final_message": continue_final_message,
            "tools": tools,
            "chat_template_kwargs": chat_template_kwargs,
        }
        bodies = [{"messages": conversation, **shared} for conversation in conversations_in(messages)]
        generation = self._prepare(bodies, sampling_params, lora_request)
        return self._stream(generation) if stream else generation.results(use_tqdm)

    def finetune(
        self,
        data: str | Path | Iterable[Any],
        output_dir: str | Path,
        *,
        lora: LoRA | None = None,
        columns: Mapping[str, str] | None = None,
        split: float | None = None,
        use_tqdm: bool = True,
        **hyperparameters: Any,
    ) -> FinetuneOutput:
        """Train a LoRA adapter on the int8 or GGUF weights, and save it in ``output_dir`` for ``peft``. This model stays as it is.

        ``data``: chat examples, as files, a list of dicts, a table, or a ``DatasetDict``. ``columns`` names their parts, and ``split`` is
        the share that is held out, as in ``Client.add_data``. ``lora`` and ``hyperparameters`` (``steps``, ``epochs``, ``batch_size``,
        ``optimizer``, ``schedule``, ``context``, ``seed`` and others) are those of ``Client.train``, with its defaults. A model that is
        an adapter is trained further.

        Raises :class:`UsageError`, also if the folder has an adapter already or no room for one, :class:`~dcnr.errors.InvalidData`, and
        :class:`~dcnr.errors.AdapterNotSaved`.
        """
        from dcnr.compute.llm.chat_data import read_chat_data  # Inference starts sooner without these.
        from dcnr.compute.llm.finetuning import chosen_hyperparameters, finetune

        self._check_open()
        chosen = chosen_hyperparameters(self._files, lora, hyperparameters)
        read = partial(read_chat_data, data, self._files, columns or {}, chosen.context, split)
        # In another thread, because it starts an event loop, which a notebook's thread cannot.
        examples = self._loop.run(in_background(read, None))
        folder = Path(output_dir).expanduser().absolute()
        with progress_bar(status=True, enabled=use_tqdm) as update:
            return finetune(self._files, examples, chosen, folder, self._threads, update)

    def _prepare(self, bodies: Sequence[Mapping[str, Any]], params: Params, adapter: Adapter) -> Generation:
        if adapter is not None and not self._enable_lora:
            raise UsageError("lora_request: this LLM has enable_lora=False", argument="lora_request")
        fields = request_fields(bodies, params)
        if self._seeds is not None:
            fields = [request.with_defaults(seed=self._seeds.getrandbits(_SEED_BITS)) for request in fields]
        model = self._model(adapter.lora_path if isinstance(adapter, LoRARequest) else adapter)
        requests = []
        for number, one in enumerate(fields):
            try:
                requests.append(self._loop.run(read_request(one, model, self._grammars)))
            except UsageError as error:
                if len(fields) > 1:
                    raise UsageError(f"{error} (the prompt at index {number})", argument=error.argument) from error
                raise
        return Generation(model, requests, self._loop)

    def _stream(self, generation: Generation) -> Generator[RequestOutput]:
        """Yields a generation's deltas. As a method, it keeps this object from being garbage-collected meanwhile."""
        yield from generation.deltas()

    def _model(self, adapter: ModelName | None) -> LocalModel:
        """Returns the model with an adapter or without one, and loads it if necessary."""
        key = _OWN if adapter is None else _adapter_version(adapter)
        with self._lock:
            self._check_open()
            if key not in self._loaded:
                files = self._files
                if adapter is not None:
                    files = self._base.with_adapter(open_adapter(adapter))
                    for earlier in self._loaded.keys() - {_OWN}:
                        del self._loaded[earlier]
                self._loaded[key] = self._loader.load(files)
            return self._loaded[key]

    def _check_open(self) -> None:
        if not self._finalizer.alive:
            raise UsageError(_CLOSED)


def _device(gpu: bool | str, seed: int | None) -> str:
    """The value of ``--device`` that the arguments of :class:`LLM` mean. Raises :class:`UsageError`."""
    if not (isinstance(gpu, bool) or (isinstance(gpu, str) and _DEVICE.fullmatch(gpu.strip()))):
        raise UsageError(f"gpu: found {gpu!r}, expected True, False or a device such as 'cuda:1'", argument="gpu")
    if gpu and seed is not None:
        logger.warning("the GPU is not used, because only the CPU's tokens follow from a seed")
        return "cpu"
    return "auto" if gpu is True else (gpu or "cpu").strip().lower()


def _adapter_version(adapter: ModelName) -> str:
    """Identifies an adapter, so that one is loaded again after its folder has changed. Raises :class:`UsageError`."""
    if not isinstance(adapter, str | os.PathLike) or not os.fspath(adapter):
        raise UsageError(
            f"lora_request: found {adapter!r:.60}, expected one folder, name or dcnr.LoRARequest",
            argument="lora_request",
        )
    folder = Path(os.path.expanduser(adapter))
    if not os.path.isdir(folder):
        return os.fspath(adapter)
    return version_of([folder, *sorted(filter(Path.is_file, folder.iterdir()))])
