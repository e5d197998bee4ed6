"""Declaration of training options: one dataclass field gives a flag of ``dcnr train`` and a keyword of ``Client.train``.

The fields are in :class:`dcnr.model.recipe.recipe.RecipeOptions` and its subclasses, up to :class:`dcnr.client.train_options.TrainOptions`.
"""

from __future__ import annotations

from dataclasses import MISSING, Field, field, fields
from typing import Any

from dcnr.model.recipe.bounds import Bound

DATA, LENGTH, OPTIMIZER, MODEL = "Data", "Length and batches", "Optimizer", "Model"
EVALUATION, PARALLELISM, FINE_TUNING = "Checkpoints and evaluation", "Parallelism", "LoRA"
"""Headings of ``dcnr train --help``."""


def option[T](
    default: T,
    heading: str,
    help: str,
    *,
    bound: Bound | None = None,
    before: object = MISSING,
    unset: bool = False,
    **flag: Any,
) -> T:
    """Declares a field that is a training option. ``flag``: further arguments of ``typer.Option``, such as ``min``.
    ``bound`` and ``before``: as in :func:`bounded`. ``unset``: the flag defaults to ``None``, so that the command can
    tell whether it was given."""
    return bounded(default, bound, before=before, heading=heading, help=help, unset=unset, flag=flag)


def derived(declared: Field[Any], default: str) -> Any:
    """Declares an inherited training option again with the default ``None``, which stands for the value that ``default`` describes."""
    about = {**declared.metadata, "help": f"{declared.metadata['help']} Default: {default}.", "unset": True}
    return field(default=None, metadata=about)


def bounded[T](default: T, bound: Bound | None, *, before: object = MISSING, **metadata: Any) -> T:
    """Declares a field of the recipe with the ``bound`` of its values; ``None`` = a rule of the recipe checks it.

    ``before`` is for a field that stored recipes may lack. A record or request without the field means this value, and
    this value is not written, so that the digests of those records stay the same.
    """
    metadata["bound"] = bound
    declared: T = field(default=default, metadata=metadata if before is MISSING else metadata | {"before": before})
    return declared


def options_of(kind: type) -> dict[str, Field[Any]]:
    """Returns the fields of a dataclass that :func:`option` has declared, by name: its own first, then those of each base class."""
    depths = {name: depth for depth, base in enumerate(kind.__mro__) for name in getattr(base, "__annotations__", ())}
    ordered = sorted(fields(kind), key=lambda one: depths[one.name])
    return {one.name: one for one in ordered if "help" in one.metadata}
