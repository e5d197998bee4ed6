"""The part of ``dcnr doctor --device`` about serving: admits a small model with random weights to the GPU, as a PNode would."""

from __future__ import annotations

import math
import tempfile
from contextlib import closing
from typing import Any, Final

import numpy as np

from dcnr.base.platform.cores import physical_cores
from dcnr.cli.planning.recommended import unquantized
from dcnr.compute.inference.calibration import StepTimes, time_steps
from dcnr.compute.inference.model_runner import load
from dcnr.compute.llama_cpp.admission import LEAST_SPEEDUP, GpuModel, question_s
from dcnr.compute.llama_cpp.comparison import TOLERANCE
from dcnr.compute.llama_cpp.gguf_cache import model_file
from dcnr.compute.llama_cpp.process import GpuProcess
from dcnr.errors import ComputeError
from dcnr.ids import VNodeId
from dcnr.model import state_format
from dcnr.model.lora import INT8
from dcnr.model.model import Model
from dcnr.pnode.process.serving import serving_backend
from dcnr.pnode.process.serving_gpu import find_serving_gpu, has_llama_cpp, install_advice

_CONTEXT: Final = 512
_CONFIG: Final = {
    "model_type": "llama",
    "num_hidden_layers": 2,
    "hidden_size": 1024,
    "intermediate_size": 2816,
    "num_attention_heads": 8,
    "num_key_value_heads": 4,
    "vocab_size": 4096,
    "max_position_embeddings": _CONTEXT,
}
"""The test's model. A real one gains more from a GPU, whose fixed costs weigh less there."""


def serving_report(device: str) -> dict[str, Any]:
    """Tests serving on a GPU, without torch. ``name`` is '' if llama.cpp has no such device."""
    gpu = find_serving_gpu(device, 0)
    report: dict[str, Any] = {
        "name": gpu.name,
        "memory_bytes": gpu.memory_bytes,
        "unified": gpu.unified,
        "gflops": gpu.gflops,
    }
    failure = gpu.failure
    if not failure:
        try:
            report |= _admitted(device)
        except ComputeError as error:
            failure = str(error)
    advice = "check --device, and update the GPU's driver and llama.cpp" if has_llama_cpp() else install_advice()
    if not failure:
        is_slow = report["test_model"]["speedup"] < LEAST_SPEEDUP
        advice = f"it only serves a model with a speedup of at least {LEAST_SPEEDUP}" if is_slow else ""
    return {"passed": not failure, **report, "failure": failure, "advice": advice}


def _admitted(device: str) -> dict[str, Any]:
    written = unquantized(_CONFIG)
    with (
        tempfile.TemporaryDirectory(prefix="dcnr-", ignore_cleanup_errors=True) as folder,
        closing(GpuProcess()) as process,
    ):
        settings = {
            "files": _random_weights(written),
            "rewrites": (),
            "precision": INT8,
            "vocabulary": 0,
            "positions": _CONTEXT,
            "parts": [],
            "part": 0,
            "packed_folder": folder,
        }
        exact = load(written, settings, serving_backend(written, INT8, physical_cores()))
        model = GpuModel(written, exact, process, device)
        model.load(model_file(written, settings), INT8, math.inf)
        model.admit(0, settings)
        on_cpu = time_steps(exact)
    return {
        "offloaded_layers": model.layers,
        "logits_error": model.error,
        "logits_tolerance": TOLERANCE,
        "test_model": {
            "gpu": _speeds(model.times),
            "cpu": _speeds(on_cpu),
            "speedup": question_s(on_cpu) / question_s(model.times),
        },
    }


def _speeds(times: StepTimes) -> dict[str, int]:
    return {
        "prefill_tokens_per_s": round(times.tokens / times.chunk_s),
        "decode_tokens_per_s": round(1 / times.decode_s),
    }


def _random_weights(model: Model) -> dict[VNodeId, bytes]:
    """The state object of each VNode with parameters. Matrices keep the scale of their inputs, and norms change none."""
    random, objects = np.random.default_rng(0), {}
    for vnode, info in model.vnodes.items():
        specs = sorted(info.parameters, key=lambda spec: spec.name)
        parts = [state_format.encode_header([state_format.weight_entry(spec) for spec in specs])]
        for spec in specs:
            values = np.ones(spec.shape, np.float32)
            if len(spec.shape) > 1:
                values = random.standard_normal(spec.shape, np.float32) / np.float32(math.sqrt(spec.shape[1]))
            parts.append(values.tobytes())
        objects[vnode] = b"".join(parts)
    return objects
