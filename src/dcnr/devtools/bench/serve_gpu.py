"""Runs the cases of ``dcnr bench serve`` that need an installed llama.cpp."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from dcnr.compute.formats import read_pretrained
from dcnr.devtools.bench.documents_questions import question_sets
from dcnr.devtools.bench.harness import Figure, require
from dcnr.devtools.bench.serve_cases import MODEL
from dcnr.devtools.bench.serve_gpu_agreement import measure_agreement
from dcnr.devtools.bench.serve_llama_server import against_llama_server
from dcnr.devtools.bench.serve_models import RANDOM, BenchModel, model_folder, open_model
from dcnr.devtools.bench.serve_simulated_gpu import SMALL, constant_model, first_token, sampling
from dcnr.errors import UsageError

CASES: Final = ("llama-server", "sampling", "gpu-question", "agreement")
_COMPARED_MODEL: Final = "HuggingFaceTB/SmolLM3-3B"


def measure(case: str, rounds: int, folder: Path | None) -> Iterator[Figure]:
    """``folder``: for ``gpu-question``, the documents and questions."""
    require("gguf")
    if case == "llama-server":
        yield from against_llama_server(BenchModel({}, read_pretrained(model_folder(MODEL))), rounds)
    elif case == "agreement":
        yield from measure_agreement(_COMPARED_MODEL)
    elif case == "sampling":
        yield from sampling(constant_model(open_model("smollm2-135m"), SMALL), rounds)
    elif clubs := folder and question_sets(folder):
        yield from first_token(constant_model(open_model("smollm2-135m"), RANDOM["smollm2-1.7b"]), clubs[0], rounds)
    else:
        raise UsageError("give a FOLDER with documents and questions, such as examples/clubs/rowing")
