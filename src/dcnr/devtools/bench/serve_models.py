"""The models of ``dcnr bench serve``: two published ones, and larger shapes with random weights."""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import numpy as np

from dcnr.devtools.bench.serve_load import RandomModel
from dcnr.huggingface import hub, read_pretrained
from dcnr.huggingface.decoder import DecoderSpec, build
from dcnr.huggingface.families import family_of
from dcnr.model.analysis import analyse
from dcnr.model.network import Network
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.runtime.tensors import as_array
from dcnr.session import state_format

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
_DTYPES: Final = {stored: dtype for dtype, stored in state_format.NAMES.items()}


@dataclass(frozen=True)
class BenchModel:
    """A model that all engines load with the same weights."""

    config: Mapping[str, Any]
    pretrained: Pretrained

    @cached_property
    def spec(self) -> DecoderSpec:
        return _spec(self.config)

    @cached_property
    def network(self) -> Network:
        return rewritten(analyse(self.pretrained.definition), SERVING)

    @cached_property
    def weights(self) -> dict[str, np.ndarray[Any, Any]]:
        """The parameters by ``<node id>.<name>``."""
        weights = {}
        for vnode, data in self.pretrained.weights():
            header, start = state_format.read_header(data)
            for key, entry in header.items():
                content = memoryview(data)[start:][slice(*entry["data_offsets"])]
                weights[vnode + key.removeprefix("param")] = as_array(content, _DTYPES[entry["dtype"]], entry["shape"])
        return weights


def _spec(config: Mapping[str, Any]) -> DecoderSpec:
    family = family_of(config)
    return family.read(family.fields(config))


def random_model(config: Mapping[str, Any], tokenizer: bytes = b"") -> BenchModel:
    spec = _spec(config)
    definition = analyse(build(spec, "benchmark", min(spec.positions, 1024)).definition()).definition
    return BenchModel(config, RandomModel(definition=definition, tokenizer=tokenizer))


def open_model(name: str) -> BenchModel:
    """Returns one of :data:`PUBLISHED`, which is downloaded if necessary, or of :data:`RANDOM`."""
    if name in RANDOM:
        return random_model(RANDOM[name], open_model("smollm2-135m").pretrained.tokenizer)
    where = hub.located(PUBLISHED[name], "")
    folder = where if isinstance(where, Path) else hub.download(hub.find(*where), None)
    return BenchModel(json.loads((folder / "config.json").read_text()), read_pretrained(folder))
