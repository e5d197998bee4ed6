"""``dcnr bench serve --only agreement``: whether the comparison of logits accuses a working device, and finds a wrong layer.

llama.cpp's CPU backend stands for the GPU. It rounds activations to 8 bits, as GPUs do in some of their kernels.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from pydoc_data.topics import topics
from typing import Any, Final

import numpy as np

from dcnr.cli.show.output import warn
from dcnr.compute.datasets.text.tokenizer import load_tokenizer
from dcnr.compute.inference.model_runner import ModelRunner, load
from dcnr.compute.inference.streamed_model import StreamedModel
from dcnr.compute.llama_cpp.admission import GpuModel
from dcnr.compute.llama_cpp.comparison import TOLERANCE, Observed, Trace, median_errors
from dcnr.compute.llama_cpp.devices import EMULATED
from dcnr.compute.llama_cpp.gguf_cache import model_file
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.compute.llm.model_files import open_model
from dcnr.devtools.bench.harness import Figure, Testbed, figure
from dcnr.model.lora import INT8
from dcnr.model.model import Model
from dcnr.model.rewrite import TRAINING
from dcnr.pnode.process.serving import chosen_backend

PROMPTS: Final = 30
_PROMPT_TOKENS: Final = 48
_STEPS: Final = 5
"""Number of logits of each response: the fewest that a PNode compares."""
_WRONG_PROMPTS: Final = 5


def measure_agreement(name: str, count: int = PROMPTS) -> Iterator[Figure]:
    """Compares ``count`` responses of the model ``name``."""
    files, _ = open_model(name, "")
    text = "".join(topics.values())
    tokens = load_tokenizer(files.tokenizer).encode(text)
    starts = range(0, len(tokens) - _PROMPT_TOKENS, len(tokens) // count)
    prompts = [list(tokens[start : start + _PROMPT_TOKENS]) for start in starts[:count]]
    with Testbed() as bed, files.weight_files() as weights:
        settings: dict[str, Any] = {
            "files": weights,
            "rewrites": TRAINING,
            "precision": INT8,
            "packed_folder": str(bed.folder),
        }
        settings |= {"vocabulary": 0, "positions": 2 * _PROMPT_TOKENS, "parts": [], "part": 0}
        warn("packing the weights, and writing the GGUF file")
        exact = load(files.model, settings, chosen_backend(INT8, 1))
        file = model_file(files.model, settings)
        honest = _errors(files.model, settings, exact, file, prompts)
        about = f"the tolerance is {TOLERANCE}; the median error is {statistics.median(honest):.3f}, and the largest {max(honest):.3f}"
        yield figure(
            "gpu_false_alarms", sum(error > TOLERANCE for error in honest), "responses", about, honest, at_most=0
        )
        _plant_wrong_layer(file)
        wrong = _errors(files.model, settings, exact, file, prompts[:_WRONG_PROMPTS])
        found = statistics.fmean(error > TOLERANCE for error in wrong)
        yield figure("gpu_wrong_layer_found", found, "share", f"the least error is {min(wrong):.3f}", wrong, at_least=1)


def _errors(
    written: Model, settings: dict[str, Any], exact: ModelRunner, file: Path, prompts: Sequence[list[int]]
) -> list[float]:
    """Decodes each prompt greedily with llama.cpp, and returns the error that a PNode's spot check would find."""
    traces = [Trace(list(prompt)) for prompt in prompts]
    with closing(GpuProcess()) as process:
        model = GpuModel(written, exact, process, EMULATED)
        model.load(file, INT8, math.inf)
        for number, trace in enumerate(traces):
            warn(f"response {number + 1} of {len(traces)}")
            rows = [(0, position, token) for position, token in enumerate(trace.tokens)]
            for _ in range(_STEPS):
                (logits,) = model.decoder.step(rows, [len(rows) - 1])
                trace.observed.append(Observed(rows[-1][1], str(number), logits[0]))
                trace.tokens.append(int(logits[0].argmax()))
                rows = [(0, len(trace.tokens) - 1, trace.tokens[-1])]
    return list(median_errors(traces, StreamedModel(written, settings, exact.decoder.backend)).values())


def _plant_wrong_layer(file: Path) -> None:
    """Gives the middle block of a GGUF file the last matrix of the block before it, as a driver that reads a wrong buffer would."""
    import gguf

    matrices = [
        tensor.data for tensor in gguf.GGUFReader(file, "r+").tensors if tensor.name.endswith("ffn_down.weight")
    ]
    middle = len(matrices) // 2
    np.copyto(matrices[middle], matrices[middle - 1])
