"""llama.cpp as the baseline of ``dcnr bench serve``: its server within this process (``xllamacpp``), with weights in Q8_0."""

from __future__ import annotations

import importlib
import tempfile
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

import numpy as np

from dcnr.devtools.bench.serve_models import BenchModel
from dcnr.errors import ComputeError

PACKAGES: Final = ("xllamacpp", "gguf")
_FORCED: Final = 1000
"""A logit bias that makes a token the next one. The reported probabilities are those before the bias."""


class LlamaCppEngine:
    def __init__(self, model: BenchModel, context: int, sequences: int, threads: int) -> None:
        library = importlib.import_module("xllamacpp")
        options = library.CommonParams()
        options.n_parallel, options.n_ctx = sequences, sequences * context
        options.cpuparams.n_threads = options.cpuparams_batch.n_threads = threads
        options.n_gpu_layers = options.cache_ram_mib = options.verbosity = 0
        options.fit_params = options.ui = False
        options.offline = True
        with tempfile.TemporaryDirectory(prefix="dcnr-bench-") as folder:
            options.model.path = str(Path(folder) / "model.gguf")
            write_gguf(Path(options.model.path), model)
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

        self._ask(text, on_token, n_predict=1 + steps, n_cmpl=count)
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
        return (
            entry["logprob"],
            [one["id"] for one in entry["top_logprobs"]],
            [one["logprob"] for one in entry["top_logprobs"]],
        )


def write_gguf(path: Path, model: BenchModel) -> None:
    """Writes a GPT-2 or a Llama whose head is tied to the embedding as a GGUF file, with matrices in Q8_0."""
    library, spec, weights = importlib.import_module("gguf"), model.spec, model.weights
    rope = spec.layers[0].rope
    file = library.GGUFWriter(path, "llama" if rope else "gpt2")
    file.add_context_length(spec.positions)
    file.add_embedding_length(spec.dim)
    file.add_block_count(len(spec.layers))
    file.add_feed_forward_length(spec.hidden)
    file.add_head_count(spec.heads)
    file.add_head_count_kv(spec.kv_heads)
    file.add_layer_norm_eps(spec.eps)
    file.add_layer_norm_rms_eps(spec.eps)
    file.add_rope_dimension_count(spec.head_dim)
    # A tokenizer must be there, though all texts are given as tokens. The end token is one that no text has.
    file.add_tokenizer_model("gpt2")
    file.add_tokenizer_pre("gpt-2")
    file.add_token_list([f"t{token}" for token in range(spec.vocab)])
    file.add_token_types([1] * spec.vocab)
    file.add_token_merges(["t 1"])
    file.add_eos_token_id(spec.vocab - 1)

    def add(name: str, *nodes: str, rows: Callable[[Any], Any] = lambda array: array) -> None:
        for kind in ("weight", "bias"):
            if f"{nodes[0]}.{kind}" in weights:
                array = rows(np.concatenate([weights[f"{node}.{kind}"] for node in nodes], dtype=np.float32))
                dtype = library.GGMLQuantizationType["F32" if array.ndim == 1 or name == "position_embd" else "Q8_0"]
                file.add_tensor(f"{name}.{kind}", library.quants.quantize(array, dtype), raw_dtype=dtype)

    def interleaved(array: Any) -> Any:
        """llama.cpp rotates neighboring features, not the halves of a head."""
        return array.reshape(-1, 2, spec.head_dim // 2, spec.dim).swapaxes(1, 2).reshape(array.shape)

    add("token_embd", "embedder")
    add("position_embd", "embedder.position")
    add("output_norm", "final_norm")
    for layer in range(len(spec.layers)):
        theirs, ours = f"blk.{layer}", f"block_{layer}"
        q, k, v, o = (f"{ours}_attention.{part}" for part in "qkvo")
        add(f"{theirs}.attn_norm", f"{ours}_attention_norm")
        add(f"{theirs}.attn_output", o)
        add(f"{theirs}.ffn_norm", f"{ours}_feed_forward_norm")
        add(f"{theirs}.ffn_down", f"{ours}_down")
        if rope:
            add(f"{theirs}.attn_q", q, rows=interleaved)
            add(f"{theirs}.attn_k", k, rows=interleaved)
            add(f"{theirs}.attn_v", v)
            add(f"{theirs}.ffn_up", f"{ours}_up_gate", rows=lambda array: array[: spec.hidden])
            add(f"{theirs}.ffn_gate", f"{ours}_up_gate", rows=lambda array: array[spec.hidden :])
        else:
            add(f"{theirs}.attn_qkv", q, k, v)
            add(f"{theirs}.ffn_up", f"{ours}_up")
    if rope:
        file.add_rope_freq_base(rope.theta)
    file.write_header_to_file()
    file.write_kv_data_to_file()
    file.write_tensors_to_file()
    file.close()
