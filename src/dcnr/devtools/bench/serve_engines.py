"""The engines that ``dcnr bench serve`` times: DCNR's decoder, the same behind a gateway, and ``transformers``; and a memory read loop."""

from __future__ import annotations

import copy
import importlib
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final, Protocol

import numpy as np

from dcnr.cli.planning.suggestions import token_bytes
from dcnr.compute.inference.adapters import read_adapter
from dcnr.compute.inference.compiler import Backend
from dcnr.compute.inference.decoder import Decoder
from dcnr.compute.kernels.binding import aligned, kernel
from dcnr.compute.kernels.language import I64, LANES, Array, Value, Variable, loop, prefetch, zeros
from dcnr.compute.kernels.packing import CacheFile
from dcnr.compute.kernels.program import Program
from dcnr.devtools.bench.serve_load import complete, connected, stream
from dcnr.devtools.bench.serve_models import BenchModel
from dcnr.errors import ComputeError
from dcnr.model.lora import LoRA
from dcnr.model.model import Model
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.runtime.local.supervisor import LocalNetwork

_STREAMS: Final = (1, 2, 4, 8)
_GATEWAY_STEPS: Final = 4
"""How many times longer the responses through the gateway are, because their time includes the first token."""


class Engine(Protocol):
    """An inference engine whose prefill and decode are timed."""

    def prefill(self, text: list[int]) -> float | None:
        """Prefills a prompt without prefix caching, up to the logits of the next token. Returns its seconds if the call takes longer."""

    def decode(self, text: list[int], count: int, steps: int) -> float:
        """Decodes ``count`` concurrent continuations of the last prompt. Returns the seconds of ``steps`` steps after the first."""


class DcnrEngine:
    """DCNR's KV-cached decoder, with the cost of greedy sampling. As on a PNode, it maps its weights from the file ``packed``."""

    def __init__(
        self, model: BenchModel, precision: str, backend: Backend, slots: int, context: int, packed: Path
    ) -> None:
        network, weights = model.served(precision)
        self._decoder = Decoder(
            network,
            weights,
            precision=precision,
            backend=backend,
            slots=1 + slots,
            kv_tokens=(1 + slots) * context,
            packed=CacheFile(packed),
        )
        self.token_bytes = partial(token_bytes, network, precision, network.upstream([network.results[0].node_id]))
        """Returns the bytes that decoding one token reads, for a context length."""
        self._draw = np.random.default_rng(0)

    def add_adapter(self, written: Model, lora: LoRA) -> None:
        """Adds an unmerged adapter with random weights for the model ``written``, which all sequences use."""
        adapted, draw = rewritten(written, (*SERVING, lora)), np.random.default_rng(0)
        weights = {
            f"{vnode}.{spec.name}": 0.01 * draw.standard_normal(spec.shape, np.float32)
            for vnode in sorted(adapted.adapter_vnodes)
            for spec in adapted.vnodes[vnode].parameters
        }
        self._decoder.add_adapter(0, read_adapter(adapted, weights))

    def prefill(self, text: list[int]) -> None:
        for slot in range(len(self._decoder.kv_cache.lengths)):
            self._decoder.kv_cache.free(slot)
        self._decoder.step([(0, position, token) for position, token in enumerate(text)], logits_rows=[len(text) - 1])

    def decode(self, text: list[int], count: int, steps: int) -> float:
        for slot in range(1, 1 + count):  # Slot 0 keeps the prompt, because recurrent state cannot be cut back.
            self._decoder.kv_cache.copy(0, slot, len(text))
        tokens, ends = [text[-1]] * count, []
        for position in range(len(text), len(text) + 1 + steps):
            (logits,) = self._decoder.step([(slot, position, token) for slot, token in enumerate(tokens, 1)])
            # Equal sequences would share their experts, so each goes on with another token, as in llama-batched-bench.
            tokens = ((logits.argmax(1) + self._draw.integers(1 << 30, size=count)) % logits.shape[1]).tolist()
            ends.append(time.perf_counter())
        return ends[-1] - ends[0]


class GatewayEngine:
    """A local network with a gateway. Each sequence is an HTTP stream of its own, and is sampled at temperature 1."""

    def __init__(self, local: LocalNetwork) -> None:
        self._local = local

    def prefill(self, text: list[int]) -> None:
        with connected(self._local) as connection:
            complete(connection, prompt=text, max_tokens=1)

    def decode(self, text: list[int], count: int, steps: int) -> float:
        tokens = _GATEWAY_STEPS * steps

        def ask(seed: int) -> str:
            return stream(self._local, prompt=text, max_tokens=tokens, min_tokens=tokens, temperature=1.0, seed=seed)

        with ThreadPoolExecutor(count) as threads:
            started = time.perf_counter()
            if failure := next(filter(None, threads.map(ask, range(count))), ""):
                raise ComputeError(f"a stream has failed: {failure}")
            return (time.perf_counter() - started) / _GATEWAY_STEPS


class TransformersEngine:
    """``transformers``' ``generate`` in float32, with its default KV cache and random weights."""

    def __init__(self, config: Mapping[str, Any], threads: int) -> None:
        from dcnr.compute.training.environment import prepare

        prepare(threads)
        import torch

        library = importlib.import_module("transformers")
        torch.set_deterministic_debug_mode("default")
        library.logging.set_verbosity_error()
        made = library.AutoConfig.for_model(**config)
        self._model = library.AutoModelForCausalLM.from_config(made, dtype=torch.float32).eval()
        self._model.generation_config.eos_token_id = None
        self._cache: Any = None

    def _generate(self, text: list[int], count: int, tokens: int, cache: Any) -> tuple[Any, list[float]]:
        import torch

        ends = []

        def on_token(rows: Any, _scores: Any, **_more: Any) -> Any:
            ends.append(time.perf_counter())
            return torch.zeros(len(rows), dtype=torch.bool)

        output = self._model.generate(
            torch.tensor([text] * count),
            attention_mask=torch.ones(count, len(text), dtype=torch.int64),
            cache=cache,
            max_new_tokens=tokens,
            do_sample=False,
            stopping_criteria=[on_token],
            return_dict_in_generate=True,
        )
        return output.past_key_values, ends

    def prefill(self, text: list[int]) -> None:
        self._cache, _ = self._generate(text, 1, 1, None)

    def decode(self, text: list[int], count: int, steps: int) -> float:
        cache = copy.deepcopy(self._cache)
        cache.batch_repeat_interleave(count)
        ends = self._generate([*text, text[-1]], count, 1 + steps, cache)[1]
        return ends[-1] - ends[0]


@kernel(
    units="chunks",
    cost=lambda sizes: 8 * LANES * sizes["streams"] * sizes["chunks"],
    memory=f"i64[streams, chunks, {LANES}]",
    total=f"out i64[rows, {LANES}]",
)
def _read(first: Value, end: Value, memory: Array, total: Array) -> None:
    sums = Variable(zeros(I64))
    for chunk in loop(first, end):
        for number in loop(0, memory.size(0)):
            for line in range(0, LANES, 8):
                prefetch(memory[number, chunk + 4].address(line))
            sums.add(memory[number, chunk].load(0, LANES))
    total.store(0, sums.get())


def read_bandwidth(size_bytes: int, backend: Backend) -> float:
    """The bytes per second at which the backend's threads read ``size_bytes`` again and again, with the best number of streams."""
    assert backend.target is not None
    memory = aligned((size_bytes // (8 * LANES * max(_STREAMS)), max(_STREAMS), LANES), np.int64)
    memory[:] = 1
    seconds = []
    for streams in _STREAMS:
        call = _read.bind(
            backend.target, memory=memory.reshape(streams, -1, LANES), total=np.zeros((1, LANES), np.int64)
        )
        program, started = Program([call] * 8, 1, backend.threads, backend.target), time.perf_counter()
        program(1)
        seconds.append((time.perf_counter() - started) / 8)
    return memory.nbytes / min(seconds)
