"""The models of ``dcnr bench serve``: two published ones, larger shapes with random weights, and GGUF files."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from dcnr.compute.formats import hub, read_pretrained
from dcnr.compute.formats.decoder import build
from dcnr.compute.formats.families import family_of
from dcnr.compute.inference.stored_weights import StoredWeights
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.kernels.matrix import Parameter
from dcnr.devtools.bench.serve_load import RandomModel
from dcnr.model.analysis import analyse
from dcnr.model.model import Model
from dcnr.model.rewrite import SERVING, TRAINING, rewritten
from dcnr.model.tensor_types import without_tensor_types
from dcnr.model.weight_formats import GGUF_FORMAT

if TYPE_CHECKING:
    from dcnr.client.ports import Pretrained

PUBLISHED: Final = {"gpt2": "openai-community/gpt2", "smollm2-135m": "HuggingFaceTB/SmolLM2-135M-Instruct"}
_SIZES: Final = ("hidden_size", "intermediate_size", "num_hidden_layers", "num_attention_heads", "num_key_value_heads")
_SMOLLM2: Final = {
    "model_type": "llama",
    "vocab_size": 49_152,
    "max_position_embeddings": 8192,
    "tie_word_embeddings": True,
}
RANDOM: Final[Mapping[str, Mapping[str, Any]]] = {
    "smollm2-360m": _SMOLLM2 | dict(zip(_SIZES, (960, 2560, 32, 15, 5), strict=True)),
    "smollm2-1.7b": _SMOLLM2 | dict(zip(_SIZES, (2048, 8192, 24, 32, 32), strict=True)),
}
"""The fields of ``config.json`` of the models with random weights, which do not change the speed."""


class _Untyped:
    """A parameter whose rows are read as floats, whatever its GGUF tensor type."""

    def __init__(self, parameter: Parameter) -> None:
        self.shape, self._parameter = parameter.shape, parameter

    def __getitem__(self, rows: slice, /) -> NDArray:
        return self._parameter[rows]


@dataclass(frozen=True)
class BenchModel:
    """A model that all engines load with the same weights."""

    config: Mapping[str, Any]
    pretrained: Pretrained
    file: Path | None = None
    """The GGUF file from which the model was read. Such a model has no ``config``."""

    @cached_property
    def vocab(self) -> int:
        return self.weights["embedder.weight"].shape[0]

    def served(self, precision: str) -> tuple[Model, Mapping[str, Parameter]]:
        """Returns the model's serving form and its weights. In any precision but its own, a GGUF model has its dequantized ones."""
        if precision == GGUF_FORMAT.name:
            return rewritten(analyse(self.pretrained.definition), SERVING), self.weights
        model = rewritten(analyse(without_tensor_types(self.pretrained.definition)), SERVING)
        return model, {name: _Untyped(rows) for name, rows in self.weights.items()}

    @cached_property
    def weights(self) -> StoredWeights:
        return StoredWeights(rewritten(analyse(self.pretrained.definition), TRAINING), dict(self.pretrained.weights()))


def random_model(config: Mapping[str, Any], tokenizer: bytes = b"", context: int = 1024) -> BenchModel:
    family = family_of(config)
    spec = family.read(family.fields(config))
    definition = analyse(build(spec, "benchmark", min(spec.positions, context)).definition()).definition
    return BenchModel(config, RandomModel(definition=definition, tokenizer=tokenizer))


def model_folder(name: str) -> Path:
    """Returns the folder of a ``transformers`` model, which is downloaded if necessary."""
    where = hub.located(name, "")
    return where if isinstance(where, Path) else hub.download(hub.find(*where), None)


def open_gguf(file: Path) -> BenchModel:
    # These need the package gguf, unlike the other benchmarks.
    from dcnr.compute.formats.gguf.importing import read_gguf
    from dcnr.compute.formats.gguf.sources import on_disk

    return BenchModel({}, read_gguf(on_disk(file)).fetched(), file)


def open_model(name: str) -> BenchModel:
    """Returns one of :data:`PUBLISHED`, which is downloaded if necessary, or of :data:`RANDOM`."""
    if name in RANDOM:
        return random_model(RANDOM[name], open_model("smollm2-135m").pretrained.tokenizer)
    folder = model_folder(PUBLISHED[name])
    return BenchModel(json.loads((folder / "config.json").read_bytes()), read_pretrained(folder))
