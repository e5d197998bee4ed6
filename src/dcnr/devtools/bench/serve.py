"""``dcnr bench serve``: prefill and decode speed, compared with ``transformers`` and llama.cpp on models of the same shapes.

Run as a script, it is the measured process. The engines take turns in it with two threads each, so that other load affects them alike. The
weights are random, which does not change the speed. ``serve_load`` and ``serve_latency`` have the figures that need a network.
"""

from __future__ import annotations

import copy
import importlib
import importlib.util
import json
import math
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import TYPE_CHECKING, Any, Final, Protocol

from dcnr.cli.processes.recomputing import run_child
from dcnr.cli.show.output import warn
from dcnr.devtools.bench.measuring import figure
from dcnr.errors import ComputeError, UsageError

if TYPE_CHECKING:
    from dcnr.huggingface.decoder import DecoderSpec

THREADS: Final = 2
DECODE_TOKENS: Final[Mapping[int, int]] = {1: 17, 4: 9, 16: 5}
"""Tokens that each sequence decodes in a turn, by the number of concurrent sequences. The time of the first token is not counted."""
ENOUGH_S: Final = 20.0
"""Seconds after which a speed measurement without a goal is not repeated again, because long runs vary less than short ones."""
WARM_UP: Final = 16
"""Length of the warm-up prompt, which is not timed because it includes page faults."""
NETWORK: Final = "network"
CHUNK: Final = 128
"""Chunk size of DCNR's chunked prefill, in tokens."""
OWN: Final = "dcnr"
WEIGHT_STD: Final = 0.02
MODELS: Final[Mapping[str, tuple[dict[str, Any], tuple[int, ...]]]] = {
    "gpt2": (
        {"model_type": "gpt2", "n_embd": 768, "n_layer": 12, "n_head": 12, "n_positions": 1024, "vocab_size": 50_257},
        (256, 900),
    ),
    "smollm2-360m": (
        {
            "model_type": "llama",
            "hidden_size": 960,
            "intermediate_size": 2560,
            "num_hidden_layers": 32,
            "num_attention_heads": 15,
            "num_key_value_heads": 5,
            "vocab_size": 49_152,
            "max_position_embeddings": 8192,
            "tie_word_embeddings": True,
        },
        (256, 2048),
    ),
}
"""Each compared model's fields of ``config.json``, and its measured prompt lengths."""
GOALS: Final[Mapping[tuple[str, int, str], Mapping[int, float]]] = {
    ("gpt2", 256, "llama.cpp"): {0: 0.8, 1: 0.4, 4: 1.0, 16: 1.25},
    ("gpt2", 256, "transformers"): {1: 1.8, 4: 2.5},
}
"""Goals for the speed ratio, by (model, prompt length, other engine) and the number of concurrent sequences; 0 = prefill."""


def measure(rounds: int, requests: int | None = None, only: str | None = None) -> Iterator[dict[str, Any]]:
    """Yield each figure, and a line for each engine that is not installed. ``only``: one of :data:`MODELS`, or :data:`NETWORK`.
    ``requests``: instead, send that many requests to a small model, and then measure failover."""
    from dcnr.devtools.bench import serve_latency, serve_load

    if requests is not None:
        yield from serve_load.growth(serve_load.tiny(), requests)
        yield from serve_load.pauses(serve_load.tiny(), rounds)
        return
    first, *others = MODELS
    parts = (first, NETWORK, *others)
    if only is not None and only not in parts:
        raise UsageError(f"--only must be one of {', '.join(parts)}, found {only!r}")
    for part in parts if only is None else (only,):
        if part == NETWORK:
            yield from serve_latency.times(serve_load.gpt2(), serve_latency.trained(), rounds)
            yield from serve_latency.hops(serve_latency.divisible(), rounds)
            yield from serve_load.streams(serve_load.tiny())
            yield from serve_load.pauses(serve_load.gpt2(), rounds)
        else:
            yield from compared(part, *MODELS[part], rounds)


def compared(model: str, config: Mapping[str, Any], contexts: Sequence[int], rounds: int) -> Iterator[dict[str, Any]]:
    """Yield DCNR's speeds with a model, relative to those of the other engines."""
    warn(f"loading {model} in each program")
    for result in run_child(__name__, [json.dumps([model, config, contexts, rounds])], THREADS, portable=False):
        if "left_out" in result:
            yield {"bench": "serve", "model": model, **result}
        else:
            yield from figures(model, result["context"], result["answers"], result["tokens_per_s"])


def figures(model: str, context: int, count: int, speeds: Mapping[str, Sequence[float]]) -> Iterator[dict[str, Any]]:
    """Yield DCNR's speed relative to each other engine. ``speeds``: tokens per second of each engine, by round."""
    what = f"{count}_answers" if count else "prompt"
    for program, samples in speeds.items():
        if program == OWN and len(speeds) > 1:
            continue
        goal = GOALS.get((model, context, program), {}).get(count)
        value = median(own / other for own, other in zip(speeds[OWN], samples, strict=True))
        against = f"tokens per second of {program} on the same {THREADS} cores"
        raw = {name: [round(speed, 2) for speed in speeds[name]] for name in dict.fromkeys((OWN, program))}
        yield figure("serve", f"{model}_{context}_{what}", value, "ratio", against, raw, at_least=goal)


class Engine(Protocol):
    """An inference engine whose prefill and decode are timed."""

    def prefill(self, text: list[int]) -> None:
        """Prefill a prompt without prefix caching, up to the logits of the next token."""

    def decode(self, text: list[int], count: int) -> list[float]:
        """Decode ``count`` concurrent continuations of the last prompt. Returns the end time of each step (:data:`DECODE_TOKENS`)."""


def turns(
    model: str, programs: Mapping[str, Engine], contexts: Sequence[int], rounds: int, vocabulary: int
) -> Iterator[dict[str, Any]]:
    """Yield the tokens per second of all engines, which take turns. Decoding continues the prompt of the last prefill round."""
    draw = random.Random(0)
    text = draw.choices(range(vocabulary), k=min(WARM_UP, *contexts))
    for program in programs.values():
        program.prefill(text)
        program.decode(text, max(DECODE_TOKENS))
    for context in contexts:
        has_goals = any(goal[:2] == (model, context) for goal in GOALS)
        for count in (0, *DECODE_TOKENS):
            speeds: dict[str, list[float]] = {name: [] for name in programs}
            begun = time.perf_counter()
            for _ in range(rounds):
                if not count:
                    text = draw.choices(range(vocabulary), k=context)
                for name, program in programs.items():
                    speeds[name].append(_speed(program, text, count))
                if not has_goals and time.perf_counter() - begun > ENOUGH_S:
                    break
            yield {"context": context, "answers": count, "tokens_per_s": speeds}


def _speed(program: Engine, text: list[int], count: int) -> float:
    """Return the decode tokens per second of ``count`` concurrent sequences together; with 0, those of the prefill."""
    if count:
        ends = program.decode(text, count)
        return count * (len(ends) - 1) / (ends[-1] - ends[0])
    started = time.perf_counter()
    program.prefill(text)
    return len(text) / (time.perf_counter() - started)


class DcnrEngine:
    """DCNR's KV-cached decoder, as a PNode runs it."""

    def __init__(self, model: DecoderSpec, context: int) -> None:
        import torch

        from dcnr.huggingface.decoder import build
        from dcnr.inference import decoder
        from dcnr.model.analysis import analyse
        from dcnr.model.rewrite import SERVING, rewritten

        definition = build(model.within(context), "benchmark", context).definition()
        network = rewritten(analyse(definition), SERVING)
        # The same numbers for all weights, because drawing them takes longer than anything else here.
        noise = torch.randn(model.vocab * model.dim) * WEIGHT_STD
        weights = {
            f"{vnode}.{spec.name}": noise[: math.prod(spec.shape)].view(spec.shape)
            if len(spec.shape) > 1
            else torch.ones(spec.shape)
            for vnode, info in network.vnodes.items()
            for spec in info.parameters
        }
        self._decoder = decoder.Decoder(network, weights, slots=max(DECODE_TOKENS))

    def prefill(self, text: list[int]) -> None:
        for slot in range(max(DECODE_TOKENS)):
            self._decoder.free(slot)
        rows = [(0, position, token) for position, token in enumerate(text)]
        for first in range(0, len(rows), CHUNK):
            part = rows[first : first + CHUNK]
            self._decoder.step(part, logits_rows=[len(part) - 1] if first + CHUNK >= len(rows) else [])

    def decode(self, text: list[int], count: int) -> list[float]:
        for slot in range(1, count):
            if self._decoder.length(slot) < len(text):
                self._decoder.copy(0, slot, len(text))
        tokens, ends = [text[-1]] * count, []
        for position in range(len(text), len(text) + DECODE_TOKENS[count]):
            (logits,) = self._decoder.step([(slot, position, token) for slot, token in enumerate(tokens)])
            tokens = logits.argmax(1).tolist()
            ends.append(time.perf_counter())
        return ends


class TransformersEngine:
    """``transformers``' ``generate`` in float32, with its default KV cache."""

    def __init__(self, config: Mapping[str, Any]) -> None:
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

    def decode(self, text: list[int], count: int) -> list[float]:
        cache = copy.deepcopy(self._cache)
        cache.batch_repeat_interleave(count)
        return self._generate([*text, text[-1]], count, DECODE_TOKENS[count], cache)[1]


class LlamaCppEngine:
    """llama.cpp's server within this process, with weights in Q8_0."""

    def __init__(self, model: DecoderSpec, context: int) -> None:
        library = importlib.import_module("xllamacpp")
        options = library.CommonParams()
        options.n_parallel = max(DECODE_TOKENS)
        options.n_ctx = max(DECODE_TOKENS) * context
        options.cpuparams.n_threads = options.cpuparams_batch.n_threads = THREADS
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

    def decode(self, text: list[int], count: int) -> list[float]:
        ends: list[float] = []

        def on_token(piece: Mapping[str, Any]) -> None:
            if any(choice["text"] for choice in piece.get("choices", ())):
                ends.append(time.perf_counter())

        self._ask(text, on_token, n_predict=DECODE_TOKENS[count], n_cmpl=count)
        if len(ends) != count * DECODE_TOKENS[count]:
            raise ComputeError(f"llama.cpp has sent {len(ends)} tokens, expected {count * DECODE_TOKENS[count]}")
        return ends[count - 1 :: count]


def write_gguf(path: Path, model: DecoderSpec) -> None:
    """Write a GGUF file with random weights, in the architecture of GPT-2 or Llama. The head is tied to the embedding."""
    import numpy as np

    library = importlib.import_module("gguf")
    draw = np.random.default_rng(0)
    learned, dim, hidden = model.learned_positions, model.dim, model.hidden
    file = library.GGUFWriter(path, "gpt2" if learned else "llama")
    file.add_context_length(model.positions)
    file.add_embedding_length(dim)
    file.add_block_count(len(model.layers))
    file.add_feed_forward_length(hidden)
    file.add_head_count(model.heads)
    file.add_head_count_kv(model.kv_heads)
    file.add_layer_norm_eps(model.eps)
    file.add_layer_norm_rms_eps(model.eps)
    file.add_rope_dimension_count(model.head_dim)
    # A tokenizer must be there, though all texts are given as tokens.
    file.add_tokenizer_model("gpt2")
    file.add_tokenizer_pre("gpt-2")
    file.add_token_list([f"t{token}" for token in range(model.vocab)])
    file.add_token_types([1] * model.vocab)
    file.add_token_merges(["t 1"])
    file.add_eos_token_id(model.vocab - 1)

    def matrix(name: str, rows: int, columns: int) -> None:
        # Blocks of 32 values: a scale in fp16, then 8-bit integers.
        blocks = draw.integers(0, 256, (rows, columns // 32, 34), dtype=np.uint8)
        blocks[..., :2] = np.frombuffer(np.float16(WEIGHT_STD / 74).tobytes(), np.uint8)
        file.add_tensor(f"{name}.weight", blocks.reshape(rows, -1), raw_dtype=library.GGMLQuantizationType.Q8_0)

    def vector(name: str, size: int, value: float) -> None:
        file.add_tensor(name, np.full(size, value, np.float32))

    def norm(name: str) -> None:
        vector(f"{name}.weight", dim, 1.0)
        if learned:
            vector(f"{name}.bias", dim, 0.0)

    matrix("token_embd", model.vocab, dim)
    if learned:
        positions = draw.normal(0, WEIGHT_STD, (model.positions, dim))
        file.add_tensor("position_embd.weight", positions.astype(np.float32))
    norm("output_norm")
    queries, keys = model.heads * model.head_dim, model.kv_heads * model.head_dim
    shapes = {"attn_output": (dim, queries), "ffn_up": (hidden, dim), "ffn_down": (dim, hidden)}
    if learned:
        shapes["attn_qkv"] = queries + 2 * keys, dim
    else:
        shapes |= {"attn_q": (queries, dim), "attn_k": (keys, dim), "attn_v": (keys, dim), "ffn_gate": (hidden, dim)}
    for layer in range(len(model.layers)):
        norm(f"blk.{layer}.attn_norm")
        norm(f"blk.{layer}.ffn_norm")
        for name, (rows, columns) in shapes.items():
            matrix(f"blk.{layer}.{name}", rows, columns)
            if learned:
                vector(f"blk.{layer}.{name}.bias", rows, 0.0)
    file.write_header_to_file()
    file.write_kv_data_to_file()
    file.write_tensors_to_file()
    file.close()


def run(name: str, config: Mapping[str, Any], contexts: Sequence[int], rounds: int) -> Iterator[dict[str, Any]]:
    """Yield the prefill and decode speeds of each installed inference engine with one model, and a line for each missing engine."""
    from dcnr.huggingface.families import family_of

    family = family_of(config)
    model = family.read(family.fields(config))
    longest = max(contexts) + 2 * max(DECODE_TOKENS.values())
    makers: dict[str, tuple[Callable[[], Engine], tuple[str, ...]]] = {
        OWN: (lambda: DcnrEngine(model, longest), ()),
        "transformers": (lambda: TransformersEngine(config), ("transformers",)),
        "llama.cpp": (lambda: LlamaCppEngine(model, longest), ("xllamacpp", "gguf")),
    }
    programs = {}
    for program, (make, packages) in makers.items():
        if all(importlib.util.find_spec(package) for package in packages):
            programs[program] = make()
        else:
            yield {"left_out": f"{program}: pip install {' '.join(packages)}"}
    yield from turns(name, programs, contexts, rounds, model.vocab)


def main(arguments: str) -> None:
    from dcnr.compute.environment import prepare

    prepare(THREADS)
    for line in run(*json.loads(arguments)):
        sys.stdout.write(json.dumps(line) + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main(sys.argv[1])
