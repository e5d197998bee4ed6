"""Reads ``adapter_config.json``, the ``LoraConfig`` of ``peft``. A field that changes the result there is followed, or refused by name."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from dcnr.compute.formats.small_files import read_json
from dcnr.errors import InvalidData

ADAPTER_CONFIG = "adapter_config.json"
SERVING_CONFIG = "dcnr_serving.json"
"""The file that says how an exported adapter is served. peft warns of unknown fields in its own."""
_REFUSED = {
    "use_dora": "DoRA",
    "modules_to_save": "training whole modules beside the adapter",
    "trainable_token_indices": "training token embeddings",
    "lora_bias": "an adapter with a bias",
    "target_parameters": "adapting parameters, such as those of experts and routers,",
    "layer_replication": "repeating layers",
    "alora_invocation_tokens": "Activated LoRA",
    "use_qalora": "QA-LoRA",
    "use_bdlora": "BD-LoRA",
    "arrow_config": "Arrow routing",
    "kasa_config": "KaSA",
    "velora_config": "VeLoRA",
    "monteclora_config": "MonteCLoRA",
    "megatron_config": "Megatron's parallel layers",
}
"""Fields that must be false, empty or null, with the feature that they enable."""
_ALLOWED: Mapping[str, tuple[tuple[object, ...], str]] = {
    "peft_type": (("LORA",), "other methods of peft are not supported"),
    "task_type": (("CAUSAL_LM", None), "only adapters of causal language models are supported"),
    "bias": (("none", None), "training the base model's biases is not supported"),
    "init_lora_weights": (
        (True, False, "gaussian", "eva", "orthogonal", "mica", "nora", None),
        "this initialization changes the weights of the base model",
    ),
}
"""Fields with their supported values (``None`` also = missing), and the reason why others are refused."""
_FOLLOWED = (
    "base_model_name_or_path revision r lora_alpha use_rslora rank_pattern alpha_pattern target_modules exclude_modules "
    "layers_to_transform layers_pattern"
)
_WITHOUT_EFFECT = (
    "auto_mapping peft_version inference_mode lora_dropout fan_in_fan_out runtime_config megatron_core qalora_group_size "
    "merge_weights ensure_weight_tying loftq_config eva_config corda_config astra_config lora_ga_config"
)
"""Fields that only matter in training, together with a refused one, or not at all."""
_KNOWN = {*_REFUSED, *_ALLOWED, *_FOLLOWED.split(), *_WITHOUT_EFFECT.split()}
_DEFAULT = 8
"""peft's default of both ``r`` and ``lora_alpha``."""
_SHOWN_CHARACTERS = 80


@dataclass(frozen=True, slots=True, kw_only=True)
class AdapterConfig:
    """A validated ``adapter_config.json``. Modules are named as in ``transformers``: ``model.layers.0.self_attn.q_proj``."""

    path: Path
    values: Mapping[str, Any]

    @property
    def base(self) -> str:
        """The hub name or the path of the base model; '' = not known."""
        return str(self.values.get("base_model_name_or_path") or "")

    @property
    def revision(self) -> str:
        """The revision of the base model on the hub; '' = not known."""
        return str(self.values.get("revision") or "")

    def rank(self, module: str) -> float:
        return self._number(module, "r", "rank_pattern")

    def alpha(self, module: str) -> float:
        """Returns the alpha with which the module's scale is alpha / rank. That of rsLoRA is ``lora_alpha`` / sqrt(rank)."""
        alpha = self._number(module, "lora_alpha", "alpha_pattern")
        return alpha * math.sqrt(self.rank(module)) if self.values.get("use_rslora") else alpha

    def _number(self, module: str, default: str, patterns: str) -> float:
        """Returns the value of the first pattern that matches the end of ``module``, or else that of the field ``default``."""
        given = self.values.get(patterns) or {}
        if not isinstance(given, dict):
            raise self.refusal(patterns, "an object with a number for each pattern")
        pattern = next((key for key in given if self._matches(patterns, rf"(.*\.)?({key})", module)), None)
        value = self.values.get(default, _DEFAULT) if pattern is None else given[pattern]
        if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < 1e9:
            raise self.refusal(default if pattern is None else patterns, "a positive number")
        return value

    def targets(self, module: str) -> bool:
        """Whether peft puts an adapter on this module, as in its ``check_target_module_exists``."""
        wanted, layers = self.values.get("target_modules"), self.values.get("layers_to_transform")
        if self._selects("exclude_modules", module):
            return False
        if wanted in (None, "all-linear"):  # peft replaces both by a list before it saves an adapter.
            return True
        if not self._selects("target_modules", module):
            return False
        if layers in (None, []) or isinstance(wanted, str) or module in wanted:
            return True
        number = next((int(word) for word in module.split(".") if word.isdecimal()), None)
        return number in (layers if isinstance(layers, list) else [layers])

    def _selects(self, field: str, module: str) -> bool:
        """Whether a regular expression, or a list of name suffixes, includes the module."""
        selection = self.values.get(field) or []
        if isinstance(selection, str):
            return self._matches(field, selection, module)
        if not isinstance(selection, list):
            raise self.refusal(field, "a list of module names, or a regular expression")
        return any(f".{module}".endswith(f".{suffix}") for suffix in selection)

    def _matches(self, field: str, pattern: str, module: str) -> bool:
        try:
            return re.fullmatch(pattern, module) is not None
        except (re.error, RecursionError, OverflowError) as error:
            raise self.refusal(field, "a valid regular expression") from error

    def refusal(self, field: str, expected: str) -> InvalidData:
        found = json.dumps(self.values.get(field))[:_SHOWN_CHARACTERS]
        return InvalidData(f"{self.path}: {json.dumps(field)[1:-1]}: found {found}, expected {expected}")


def read_adapter_config(path: Path) -> AdapterConfig:
    """Read an ``adapter_config.json``. Raises :class:`InvalidData` with the field unless it describes a plain LoRA adapter."""
    config = AdapterConfig(path=path, values=read_json(path))
    instead = "Merge the adapter with `merge_and_unload()` of peft, and import the complete model"
    for field, (allowed, reason) in _ALLOWED.items():
        if config.values.get(field) not in allowed:
            raise config.refusal(field, f"{json.dumps(allowed[0])}: {reason}. {instead}")
    for field, value in config.values.items():
        if field in _REFUSED and value not in (None, False, []):
            raise config.refusal(field, f"false or null: {_REFUSED[field]} is not supported. {instead}")
        # peft adds its variants as fields that are off by default, so an unknown one that is on probably changes the result.
        if field not in _KNOWN and value:
            raise config.refusal(
                field, "false or null, because the field is unknown. Delete it if it does not change the result"
            )
    return config
