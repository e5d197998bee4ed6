"""Declaration of training options: one dataclass field gives a flag of ``dcnr train`` and a keyword of ``Client.train``.

The fields are in :class:`dcnr.model.recipe.recipe.RecipeOptions` and its subclasses, up to :class:`dcnr.client.train_options.TrainOptions`.
"""

from __future__ import annotations

from dataclasses import MISSING, Field, field, fields
from typing import Any

DATA, LENGTH, OPTIMIZER, MODEL = "Data", "Length and batches", "Optimizer", "Model"
EVALUATION, PARALLELISM, FINE_TUNING = "Checkpoints and evaluation", "Parallelism", "LoRA"
"""Headings of ``dcnr train --help``."""


def option[T](default: T, heading: str, help: str, *, before: object = MISSING, unset: bool = False, **flag: Any) -> T:
    """Declares a field that is a training option. ``flag``: further arguments of ``typer.Option``, such as ``min``. ``before``: as in
    :func:`added`. ``unset``: the flag defaults to ``None``, so that the command can tell whether it was given."""
    metadata = {"heading": heading, "help": help, "unset": unset, "flag": flag}
    declared: T = field(default=default, metadata=metadata if before is MISSING else metadata | {"before": before})
    return declared


def derived(declared: Field[Any], default: str) -> Any:
    """Declares an inherited training option again with the default ``None``, which stands for the value that ``default`` describes."""
    about = {**declared.metadata, "help": f"{declared.metadata['help']} Default: {default}.", "unset": True}
    return field(default=None, metadata=about)


def added[T](default: T, *, before: T) -> T:
    """Declares a field that stored recipes may lack. A record or request without the field means the value
    ``before``, and this value is not written, so that the digests of those records stay the same."""
    declared: T = field(default=default, metadata={"before": before})
    return declared


def options_of(kind: type) -> dict[str, Field[Any]]:
    """Returns the fields of a dataclass that :func:`option` has declared, by name: its own first, then those of each base class."""
    depths = {name: depth for depth, base in enumerate(kind.__mro__) for name in getattr(base, "__annotations__", ())}
    ordered = sorted(fields(kind), key=lambda one: depths[one.name])
    return {one.name: one for one in ordered if "help" in one.metadata}
