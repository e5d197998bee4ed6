"""The catalogue of node types: joins the entries of :mod:`dcnr.model.catalogue` into one table, and validates node configs."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from dcnr.base.name_lists import nearest
from dcnr.model.catalogue import attention, dense, elementwise, experts, images, joins, losses, norms, recurrent, views
from dcnr.model.catalogue.lora import ADAPTER
from dcnr.model.graph import INTEGERS, ConfigValue
from dcnr.model.node_type import (
    AXES_MOST,
    DIMENSION_MOST,
    INIT_STD,
    PRECISIONS,
    Key,
    NodeType,
    ParameterSpec,
    Settings,
    TensorSpec,
)
from dcnr.model.released import RELEASED_NAMES

OPTIMIZER_KEYS: Final = ("optimizer", "lr_scale", "weight_decay", "trainable", "init", "init_std", "output_init_std")
"""Config keys for training and initializing a weight. Only the node that owns it may have them, not one that is tied to it."""

COMMON_KEYS: Final[tuple[Key, ...]] = (
    Key(
        name="optimizer",
        kind="str",
        choices=("adam", "adamw", "sgd", "muon"),
        about="Optimizer of this VNode's weights. Default: the session's.",
    ),
    Key(name="lr_scale", kind="float", default=1.0, least=0.0, about="Factor for the session's learning rate."),
    Key(
        name="weight_decay",
        kind="float",
        least=0.0,
        about="Weight decay of this VNode, for parameters of two or more dimensions. Default: the session's.",
    ),
    Key(name="trainable", kind="bool", default=True, about="Whether the weights are trained."),
    Key(
        name="init",
        kind="str",
        default="normal",
        choices=("normal", "zeros"),
        about="Initial values of parameters of two or more dimensions. Biases start at 0, gains at 1.",
    ),
    Key(name="init_std", kind="float", default=INIT_STD, least=0.0, about="Standard deviation of `init: normal`."),
    Key(
        name="precision", kind="str", choices=PRECISIONS, about="Sets both of the next two keys. Default: the model's."
    ),
    Key(name="param_precision", kind="str", choices=PRECISIONS, about="Precision of the weights."),
    Key(
        name="activation_precision",
        kind="str",
        choices=PRECISIONS,
        about="Precision of the computation and of the outputs.",
    ),
    Key(
        name="colocate_group",
        kind="str",
        about="Name of a group of VNodes that stay on one PNode; needs `colocate_policy`.",
    ),
    Key(
        name="colocate_policy",
        kind="str",
        choices=("required",),
        about="`required`: each connected part of the group is computed as one unit.",
    ),
    Key(name="shared_weight_alias", kind="str", about="A name under which other VNodes may use this VNode's weight."),
    Key(name="tie_weight_alias", kind="str", about="Use the weight of the VNode with this `shared_weight_alias`."),
    Key(
        name="tensor_types",
        kind="str",
        about="GGUF types in which releases store this VNode's matrices, as in `weight=Q4_K`. `dcnr model import-gguf` sets it.",
    ),
)
PROBLEM_MOST: Final = 1000
"""Maximum characters of one validation error of a model. The middle of a longer one is left out."""
KEYS_MOST: Final = 64
"""Largest number of config keys of a node: more than twice as many as any type has. Each unknown key costs a search."""

BUILT_IN: Final[tuple[NodeType, ...]] = (
    *dense.TYPES,
    *norms.TYPES,
    *attention.TYPES,
    *recurrent.TYPES,
    *experts.TYPES,
    *images.TYPES,
    *elementwise.TYPES,
    *joins.TYPES,
    *views.TYPES,
    *losses.TYPES,
)


class _Catalogue(dict[str, NodeType]):
    """Node types by name. That of LoRA adapters can be looked up, but is not listed, because users cannot put it into a model."""

    def __missing__(self, name: str) -> NodeType:
        if name != ADAPTER.name:
            raise KeyError(name)
        return ADAPTER


_types = _Catalogue((kind.name, kind) for kind in BUILT_IN)
_by_any_name: dict[str, NodeType] = {name: kind for kind in BUILT_IN for name in (kind.name, *kind.aliases)}
CATALOGUE: Final[Mapping[str, NodeType]] = _types
"""All node types by primary name, including those of installed packages after :func:`register`."""


def register(kinds: Iterable[NodeType]) -> None:
    """Add the node types of installed packages, all or none, before any model is read.

    Raises ``ValueError`` for a type without ``package`` and for a name that is taken. Built-in types that are newer than the first release
    give way, so that no new version takes a name from a package.
    """
    types, by_any_name = dict(_types), dict(_by_any_name)
    for kind in sorted(kinds, key=lambda kind: kind.name):
        if not kind.package:
            raise ValueError(f"node type {kind.name!r}: found no package, expected its name and version")
        for name in (kind.name, *kind.aliases):
            taken = by_any_name.get(name)
            if taken is None:
                continue
            if taken.package or name in RELEASED_NAMES:
                raise ValueError(f"node type {kind.name!r} of {kind.package}: found the name {name!r} taken")
            if name == taken.name:
                del types[name]
            for lost in (taken.name, *taken.aliases) if name == taken.name else (name,):
                by_any_name.pop(lost, None)
        types[kind.name] = kind
        by_any_name.update(dict.fromkeys((kind.name, *kind.aliases), kind))
    for table, entries in ((_types, types), (_by_any_name, by_any_name)):
        table.clear()
        table.update(entries)


def cost_target(type_name: str, settings: Settings, spec: TensorSpec) -> TensorSpec:
    """Returns the spec of the target that a loss node of this type needs for its input."""
    target = CATALOGUE[type_name].target
    assert target is not None
    return target(settings, spec)


def find_type(name: str) -> NodeType | str:
    """Returns the node type with this name or alias, or an error message."""
    known = _by_any_name.get(name)
    if known is not None:
        return known
    if name in ("tokenizer", "detokenizer"):
        return "tokenizers belong to datasets: dcnr data add --tokenizer"
    if name.lower().replace("_", "") in ("batchnorm", "batchnorm1d", "batchnorm2d", "batchnorm3d"):
        return f"unknown type: found {name!r}, whose results depend on the division into microbatches, expected 'groupnorm'"
    expected = nearest(name, tuple(_by_any_name))
    # The caller may have the package while this process, such as an orchestrator, does not.
    return f"unknown type: found {_shown(name)}, expected {expected}, or the package that has it on every peer"


def takes_text(type_name: str, name: str) -> bool:
    """Whether this config key of a node type takes a string."""
    kind = _by_any_name.get(type_name)
    return any(key.name == name and key.kind == "str" for key in (*(kind.keys if kind else ()), *COMMON_KEYS))


def orthogonalised(type_name: str, parameter: ParameterSpec) -> bool:
    """Whether Muon trains this parameter, if it is the node's optimizer. AdamW trains the others."""
    return CATALOGUE[type_name].orthogonalised and len(parameter.shape) == 2


def cut(problem: str) -> str:
    """Shortens an error message to ``PROBLEM_MOST`` characters by leaving out its middle."""
    half = PROBLEM_MOST // 2
    return problem if len(problem) <= PROBLEM_MOST else f"{problem[:half]} .. {problem[-half:]}"


# --- config values -----------------------------------------------------------------------------------------


def _convert(key: Key, value: ConfigValue) -> ConfigValue:
    """Convert a value to the key's type. Raises ``ValueError`` with the expected type."""
    match key.kind:
        case "bool":
            if isinstance(value, bool):
                return value
            if isinstance(value, str) and value.lower() in ("true", "false"):
                return value.lower() == "true"
            raise ValueError("true or false")
        case "int":
            return _integer(value, "an integer")
        case "ints":
            listed: Iterable[ConfigValue]
            if isinstance(value, str):
                listed = value.removeprefix("[").removesuffix("]").split(",", AXES_MOST)
            else:
                listed = value if isinstance(value, list | tuple) else (value,)
            lengths: Sequence[int] = range(1, AXES_MOST + 1)
            expected = f"one to {AXES_MOST} integers, as in [2, -1]"
            if key.count is not None:
                lengths, expected = (key.count,), f"an integer or a list of {key.count}"
            numbers = tuple(_integer(item.strip() if isinstance(item, str) else item, expected) for item in listed)
            if key.count is not None and len(numbers) == 1:
                numbers *= key.count
            if len(numbers) not in lengths or any(abs(item) > DIMENSION_MOST for item in numbers):
                raise ValueError(expected)
            return numbers
        case "float":
            if not isinstance(value, str | int | float) or isinstance(value, bool):
                raise ValueError("a number")
            if isinstance(value, str) and "_" in value:
                # Python would read 1_0 as 10, which other readers do not.
                raise ValueError("a number")
            try:
                result = float(value)
            except (ValueError, OverflowError):
                raise ValueError("a number") from None
            if not math.isfinite(result):
                raise ValueError("a finite number")
            return result
        case _:
            if not isinstance(value, str):
                raise ValueError("a string")
            if not value:
                raise ValueError("a string that is not empty")
            return value


def _integer(value: object, expected: str) -> int:
    if isinstance(value, str) and len(value) <= 20 and re.fullmatch(r"-?[0-9]+", value):
        value = int(value)
    if isinstance(value, float) and value.is_integer():
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool):
        raise ValueError(expected)
    return value


def _checked(key: Key, value: ConfigValue) -> ConfigValue:
    """Convert ``value`` and check its range. Raises ``ValueError`` with the found and the expected value."""
    assert value is not None
    try:
        result = _convert(key, value)
    except ValueError as error:
        raise ValueError(f"found {_shown(value)}, expected {error}{' or none' if key.none else ''}") from None
    if key.choices and result not in key.choices:
        raise ValueError(f"found {_shown(value)}, expected one of {', '.join(key.choices)}")
    for item in result if isinstance(result, tuple) else (result,):
        if not isinstance(item, int | float) or isinstance(item, bool):
            continue
        if key.least is not None and item < key.least:
            raise ValueError(f"found {_shown(value)}, expected at least {_bound(key.least)}")
        if key.below is not None and item >= key.below:
            raise ValueError(f"found {_shown(value)}, expected less than {_bound(key.below)}")
        if isinstance(item, int) and item not in INTEGERS:
            raise ValueError(f"found {_shown(value)}, expected an integer of 64 bits")
    return result


def _bound(value: float) -> str:
    return str(value) if isinstance(value, int) else f"{value:g}"


def _shown(value: ConfigValue) -> str:
    """Format a value for a message. Long ones are shortened."""
    if isinstance(value, int) and value.bit_length() > 64:
        return f"an integer of {value.bit_length()} bits"
    shown = repr(value)
    return shown if len(shown) <= 80 else f"{shown[:80]}..."


@dataclass(frozen=True, slots=True, kw_only=True)
class Normalised:
    """A node's config in canonical form. ``settings`` are only valid if ``problems`` is empty."""

    config: Settings
    """Typed config values without defaults, as hashed for the model's id."""
    settings: Settings
    problems: tuple[tuple[str, str], ...]
    """Problems as (config key, message); the key is '' if several are involved."""


def normalise_config(
    kind: NodeType, config: Mapping[str, ConfigValue], precision: str, param_precision: str = ""
) -> Normalised:
    """Validate and convert a node's config, and return it in two forms: without defaults, and with all defaults filled in.

    ``precision`` and ``param_precision`` ('' = the same) are the model's. A value of ``None`` is an absent key.
    """
    keys = {key.name: key for key in (*kind.keys, *COMMON_KEYS)}
    problems: list[tuple[str, str]] = []
    given: dict[str, ConfigValue] = {}
    refused: set[str] = set()
    if len(config) > KEYS_MOST:
        text = f"config: found {len(config)} keys, expected at most {KEYS_MOST}"
        return Normalised(config={}, settings={}, problems=(("", text),))
    for name, value in config.items():
        key = keys.get(name)
        if key is None:
            expected = nearest(name, [other for other in keys if other not in config] or tuple(keys))
            problems.append((name, f"unknown config key: found {_shown(name)}, expected {expected}"))
            continue
        if value is None or (key.none and value == "none"):
            continue
        try:
            given[name] = _checked(key, value)
        except ValueError as error:
            refused.add(name)
            problems.append((name, f"config key {name!r}: {error}"))
    settings: dict[str, ConfigValue] = {key.name: given.get(key.name, key.default) for key in keys.values()}
    inherited = {"activation_precision": precision, "param_precision": param_precision or precision}
    for name, network in inherited.items():
        settings[name] = given.get(name) or given.get("precision") or network
    canonical: dict[str, ConfigValue] = {}
    for key in keys.values():
        default = key.default if key.derive is None else key.derive(settings)
        if settings[key.name] is None:
            settings[key.name] = default
        if settings[key.name] is None and key.required and key.name not in refused:
            problems.append((key.name, f"config key {key.name!r}: found nothing, expected {_described(key)}"))
        if key.name in given and given[key.name] != default:
            canonical[key.name] = given[key.name]
    for name in ("precision", *inherited):
        canonical.pop(name, None)
    canonical |= {name: settings[name] for name, network in inherited.items() if settings[name] != network}
    for name, other in (("colocate_policy", "colocate_group"), ("colocate_group", "colocate_policy")):
        # A group without a policy would have no effect.
        if settings[name] is not None and settings[other] is None and other not in refused:
            problems.append((name, f"config key {name!r}: found it without {other}, expected both"))
    if not problems:
        problems.extend(("", text) for text in kind.check(settings))
    return Normalised(config=canonical, settings=settings, problems=tuple(problems))


def _described(key: Key) -> str:
    if key.choices:
        return f"one of {', '.join(key.choices)}"
    names = {"int": "an integer", "ints": "integers", "float": "a number", "bool": "true or false"}
    return names.get(key.kind, "a string")
