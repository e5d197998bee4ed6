"""Validated access to ``config.json``, with RoPE in its old and new forms. Errors name the field, its value and what is valid."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Mapping
from typing import Any

from dcnr.compute.formats.decoder import Rope, yarn_mscale
from dcnr.errors import InvalidNetwork
from dcnr.model.node_type import DIMENSION_MOST

CONFIG = "config.json"
REQUIRED = ("vocab_size", "hidden_size", "num_hidden_layers", "num_attention_heads", "intermediate_size")
THETA = 10_000.0
_ALIASES = ("hidden_size", "num_hidden_layers", "num_attention_heads", "max_position_embeddings")
"""The ``attribute_map`` of ``transformers``: in a file that has both, these names override a family's own ones."""
_SYNONYMS = {"num_experts": "num_local_experts"}
"""The names under which newer versions of ``transformers`` save some fields."""
_SHOWN_CHARACTERS = 80
_NUMBER_MOST = 1e300
"""Upper bound for numbers in a config: JSON allows integers that no float can hold."""


def refusal(field: str, value: Any, expected: str) -> InvalidNetwork:
    """Builds the error for an unsupported value of a config field."""
    shown = json.dumps(value, ensure_ascii=False, default=str)
    if len(shown) > _SHOWN_CHARACTERS:
        shown = f"{shown[:_SHOWN_CHARACTERS]}..."
    return InvalidNetwork([f"{CONFIG}: {field}: found {shown}, expected {expected}"])


class ConfigFields:
    """Typed access to the fields of a ``config.json``, by the names that most families give them.

    ``defaults`` are those of ``transformers``. A field that is neither there nor in :data:`REQUIRED` is ``None``, whatever the file says.
    """

    def __init__(self, values: Mapping[str, Any], defaults: Mapping[str, Any], names: Mapping[str, str]) -> None:
        """``names``: this family's own names for fields, by the name that most families use."""
        self._values = values
        self._defaults = defaults
        self._names = names

    @property
    def known(self) -> set[str]:
        """The config field names that have a meaning in this family."""
        fields = (*REQUIRED, *self._defaults)
        return {name for field in fields for name in (field, self.name(field), _SYNONYMS.get(field, field))}

    def name(self, field: str) -> str:
        return self._names.get(field, field)

    def value(self, field: str) -> Any:
        known = field in self._defaults
        if not known and field not in REQUIRED:
            return None
        for name in (field, self.name(field)) if field in _ALIASES else (self.name(field), field, _SYNONYMS.get(field)):
            if name is not None and name in self._values:
                return self._values[name]
        if known:
            return self._defaults[field]
        raise InvalidNetwork([f"{CONFIG}: found no field {self.name(field)}, which this kind of model must have"])

    def refuse(self, field: str, expected: str) -> InvalidNetwork:
        return refusal(self.name(field), self.value(field), expected)

    def size(self, field: str, most: int = DIMENSION_MOST) -> int:
        value = self.value(field)
        # Some programs write all numbers with a point.
        whole = (isinstance(value, int) and not isinstance(value, bool)) or (
            isinstance(value, float) and value.is_integer()
        )
        if not whole or not 1 <= value <= most:
            raise self.refuse(field, f"an integer from 1 to {most}")
        return int(value)

    def optional_size(self, field: str) -> int | None:
        return None if self.value(field) is None else self.size(field)

    def number(self, field: str) -> float:
        return positive(self.name(field), self.value(field))

    def flag(self, field: str) -> bool:
        value = self.value(field)
        if value is not None and not isinstance(value, bool):
            raise self.refuse(field, "true or false")
        return bool(value)

    def choice(self, field: str, choices: Mapping[str, str]) -> str:
        """Look a field's value up in ``choices``, ignoring case."""
        value = self.value(field)
        if not isinstance(value, str) or value.strip().lower() not in choices:
            raise self.refuse(field, one_of(choices))
        return choices[value.strip().lower()]


def one_of(choices: Iterable[str]) -> str:
    *others, last = choices
    return f"{', '.join(others)} or {last}" if others else last


def positive(name: str, value: Any, least: float = 0.0) -> float:
    """Returns the value of the field ``name`` as a float. Raises :class:`InvalidNetwork` unless it is above 0 and at least ``least``."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 < value < _NUMBER_MOST or value < least:
        raise refusal(name, value, f"a number of at least {least:g}" if least else "a number above 0")
    return float(value)


# --- rotary positions --------------------------------------------------------------------------------------

_ROPE_TYPES = ("default", "linear", "dynamic", "llama3", "yarn")
_FIXED: Mapping[str, Mapping[str, Any]] = {
    "llama3": {"low_freq_factor": 1, "high_freq_factor": 4},
    "yarn": {"beta_fast": 32, "beta_slow": 1, "truncate": True},
}
"""RoPE options that ``transformers`` lets vary, with the only supported values: those of all published models of the families."""


def read_rope(name: str, given: Any, theta: float, positions: int, original_len: Any = None) -> tuple[Rope, float]:
    """Parse the RoPE config ``given`` of the field ``name``. Returns the settings, and the factor that they apply to attention scores.

    ``theta`` is the default base. ``original_len``, a top-level ``original_max_position_embeddings``, overrides the one in ``given``.
    """
    if given is not None and not isinstance(given, Mapping):
        raise refusal(name, given, "a mapping")
    # A null value means the default.
    values = {key: value for key, value in (given or {}).items() if value is not None}
    key = "rope_type" if "rope_type" in values else "type"
    written = values.get(key, "default")
    kind = written.strip().lower() if isinstance(written, str) else ""
    if kind not in _ROPE_TYPES:
        raise refusal(f"{name}.{key}", written, one_of(_ROPE_TYPES))
    for field, expected in {"partial_rotary_factor": 1, **_FIXED.get(kind, {})}.items():
        if values.get(field, expected) != expected:
            raise refusal(f"{name}.{field}", values[field], f"{json.dumps(expected)}, as in all published models")
    theta = positive(f"{name}.rope_theta", values.get("rope_theta", theta), least=1)
    if kind in ("default", "dynamic"):
        # The dynamic kind changes sequences that are longer than the model's longest one, and these are never computed here.
        return Rope(theta=theta), 1.0
    original = 0
    if kind != "linear":
        field = "original_max_position_embeddings"
        if original_len is None:
            field, original_len = f"{name}.{field}", values.get(field, positions)
        original = int(positive(field, original_len, least=1))
    factor = positive(f"{name}.factor", values.get("factor", positions / original if kind == "yarn" else None), least=1)
    sharper = 1.0
    if kind == "yarn":
        # The factor applies to both queries and keys, so scores get its square.
        usual = yarn_mscale(factor)
        if values.get("mscale") and values.get("mscale_all_dim"):
            above, below = (positive(f"{name}.{key}", values[key]) for key in ("mscale", "mscale_all_dim"))
            usual = yarn_mscale(factor, above) / yarn_mscale(factor, below)
        sharper = positive(f"{name}.attention_factor", values.get("attention_factor", usual))
    return Rope(theta=theta, kind=kind, factor=factor, original_len=original), sharper**2


def write_rope(rope: Rope, scale: float, head_dim: int) -> dict[str, Any] | None:
    """Returns the ``rope_scaling`` field of an exported ``config.json``, in the form that all versions of ``transformers`` read."""
    if not rope.kind:
        return None
    values: dict[str, Any] = {"rope_type": rope.kind, "factor": rope.factor}
    if rope.original_len:
        values["original_max_position_embeddings"] = rope.original_len
    if rope.kind == "llama3":
        values |= _FIXED["llama3"]
    if rope.kind == "yarn":
        values["attention_factor"] = math.sqrt(scale * math.sqrt(head_dim))
    return values
