"""llama.cpp as the baseline of ``dcnr bench serve``: its server within this process (``xllamacpp``), its benchmark program, or ``llama_cpp``.

It runs a model's GGUF file, or else its weights in Q8_0.
"""

from __future__ import annotations

import importlib
import json
import re
import subprocess
import tempfile
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any, Final

from dcnr.compute.datasets.text import load_tokenizer
from dcnr.devtools.bench.serve_models import BenchModel
from dcnr.errors import ComputeError
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import kv_capacity

PACKAGES: Final = ("xllamacpp", "gguf")
_FORCED: Final = 1000
"""A logit bias that makes a token the next one. The reported probabilities are those before the bias."""
_CHARACTERS: Final = [chr(code) for code in range(33, 127)]
_UNIFORM: Final = {"temperature": 100, "top_p": 1, "min_p": 0}
_DRAFT_TOKENS: Final = (0, 3, 10)
"""The draft lengths of llama.cpp's prompt lookup that are tried. The last one is its default."""
_CONTEXT: Final = 1024


class LlamaCppEngine:
    def __init__(self, model: BenchModel, context: int, sequences: int, threads: int) -> None:
        whole: Collection[int] = range(len(_CHARACTERS))
        if model.file:
            tokenizer = load_tokenizer(model.pretrained.tokenizer)
            whole = {tokenizer.encode(character)[-1] for character in _CHARACTERS}
        # Tokens are counted in the stream, which omits those that are only a part of a character. They are drawn at random, so that
        # sequences choose different experts.
        self._sampling = {"logit_bias": [[token, _FORCED] for token in whole], "top_k": len(whole), **_UNIFORM}
        library = importlib.import_module("xllamacpp")
        options = library.CommonParams()
        options.n_parallel, options.n_ctx = sequences, sequences * context
        options.cpuparams.n_threads = options.cpuparams_batch.n_threads = threads
        options.n_gpu_layers = options.cache_ram_mib = options.verbosity = 0
        options.fit_params = options.ui = False
        options.offline = True
        with tempfile.TemporaryDirectory(prefix="dcnr-bench-", ignore_cleanup_errors=True) as folder:
            options.model.path = str(model.file or Path(folder) / "model.gguf")
            if model.file is None:
                write_model(Path(options.model.path), model)
            self._server = library.Server(options)

    def _ask(self, text: list[int], on_token: Callable[[Any], None] | None, **more: Any) -> Any:
        # It only batches sequences in consecutive slots, so the first one gets the first slot.
        request = {"prompt": text, "temperature": 0, "ignore_eos": True, "id_slot": 0, "stream": on_token is not None}
        answer = self._server.handle_completions(request | more, *([on_token] if on_token else []))
        if isinstance(answer, dict) and "error" in answer:
            raise ComputeError(f"llama.cpp answers {answer['error']}")
        return answer

    def prefill(self, text: list[int]) -> None:
        self._ask(text, None, n_predict=1, cache_prompt=False)

    def decode(self, text: list[int], count: int, steps: int) -> float:
        ends: list[float] = []

        def on_token(piece: Mapping[str, Any]) -> None:
            if any(choice["text"] for choice in piece.get("choices", ())):
                ends.append(time.perf_counter())

        self._ask(text, on_token, n_predict=1 + steps, n_cmpl=count, **self._sampling)
        if len(ends) != count * (1 + steps):
            raise ComputeError(f"llama.cpp has sent {len(ends)} tokens, expected {count * (1 + steps)}")
        return ends[-1] - ends[count - 1]

    def score(self, text: list[int], top: int) -> tuple[float, list[int], list[float]]:
        """Returns the logprob of the text's last token, and the ids and logprobs of the ``top`` most probable tokens in its place."""
        answer = self._ask(
            text[:-1], None, n_predict=1, n_probs=top, logit_bias=[[text[-1], _FORCED]], ignore_eos=False
        )
        (entry,) = answer["choices"][0]["logprobs"]["content"]
        if entry["id"] != text[-1]:
            raise ComputeError(f"llama.cpp has scored token {entry['id']}, expected {text[-1]}")
        best = entry["top_logprobs"]
        return entry["logprob"], [token["id"] for token in best], [token["logprob"] for token in best]


class BatchedBenchEngine:
    """A build of llama.cpp's ``llama-batched-bench``. Each call starts it anew, and it times a random prompt of the same length."""

    def __init__(self, program: Path, file: Path, threads: int, flash_attention: str, recurrent: bool = False) -> None:
        self._command = [program, "-m", file, "-t", threads, "-fa", flash_attention, "-pps", "--output-format", "jsonl"]
        if recurrent:  # It can share the prompt of a model with recurrent state only in a unified KV cache.
            self._command.append("-kvu")

    def _run(self, length: int, count: int, steps: int) -> Mapping[str, float]:
        sizes = "-npp", length, "-npl", count, "-ntg", steps, "-c", count * kv_capacity(length + steps + 1)
        for _ in range(10):  # Recent builds print from a thread, for which they do not wait when they exit.
            try:
                done = subprocess.run([*map(str, (*self._command, *sizes))], capture_output=True, check=False)
            except OSError as error:
                raise ComputeError(f"{self._command[0]} cannot be run: {error.strerror}") from error
            if done.returncode:
                break
            if line := re.search(rb'{.*"t_pp".*}', done.stdout + done.stderr):
                return dict(json.loads(line[0]))
        raise ComputeError(f"{self._command[0]} has printed no times: {done.stderr[-500:].decode(errors='replace')}")

    def prefill(self, text: list[int]) -> float:
        return self._run(len(text), 1, 1)["t_pp"]

    def decode(self, text: list[int], count: int, steps: int) -> float:
        return self._run(len(text), count, steps)["t_tg"]


class LookupEngine:
    """``llama-cpp-python``, which pip builds for the machine, with and without its prompt lookup."""

    def __init__(self, file: Path, threads: int, *, flash_attention: bool) -> None:
        self._name = f"flash attention {'on' if flash_attention else 'off'}"
        self._lookup = importlib.import_module("llama_cpp.llama_speculative").LlamaPromptLookupDecoding
        options = {"n_threads": threads, "n_threads_batch": threads, "flash_attn": flash_attention, "n_ctx": _CONTEXT}
        self._llama = importlib.import_module("llama_cpp").Llama(str(file), logits_all=True, verbose=False, **options)
        self.seconds(range(8), 1)  # The first call includes page faults.

    def seconds(self, prompt: Sequence[int], tokens: int) -> dict[str, float]:
        """Returns the time of an uncached greedy response of ``tokens``, for each setting. All settings share one prefill."""
        llama, begun = self._llama, time.perf_counter()
        llama.reset()
        llama._logits_all = False  # Only drafts need the logits of all rows, which would slow its prefill down.
        llama.eval(prompt)
        first = llama.sample(temp=0)
        prefill_s, seconds = time.perf_counter() - begun, {}
        for length in _DRAFT_TOKENS:
            llama.draft_model = self._lookup(num_pred_tokens=length) if length else None
            llama.n_tokens, llama._logits_all, begun = len(prompt), bool(length), time.perf_counter()
            list(islice(llama.generate([first], temp=0, reset=False), tokens - 1))
            seconds[f"{self._name}, drafts of {length}"] = prefill_s + time.perf_counter() - begun
        return seconds


def write_model(path: Path, model: BenchModel) -> None:
    from dcnr.compute.formats.gguf.file import GgufModel

    def parameters(vnode: str) -> dict[str, Any]:
        prefix = f"{vnode}."
        return {name.removeprefix(prefix): rows[:] for name, rows in model.weights.items() if name.startswith(prefix)}

    # Not the model's tokenizer: tokens are counted in the stream, so each must be a whole text. The end token is one that no text has.
    vocab = model.vocab
    words = {"tokens": [f"t{token}" for token in range(vocab)], "merges": ["t 1"], "eos_token_id": vocab - 1}
    metadata = {f"tokenizer.ggml.{key}": value for key, value in {"model": "gpt2", "pre": "gpt-2", **words}.items()}
    with path.open("wb") as file:
        GgufModel(analyse(model.pretrained.definition), "q8_0").write(file, parameters, metadata)
