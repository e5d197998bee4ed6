"""Checks before the upload that the token ids and class numbers in new data are within the model's range."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from dcnr.errors import InvalidData
from dcnr.model.graph import Definition
from dcnr.model.metrics import classes
from dcnr.model.model import Model
from dcnr.model.recipe.columns import Pairs, applied
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.model.types import CATALOGUE


def check_values(model: Model, columns: Pairs, manifest: Manifest, objects: Mapping[str, bytes]) -> None:
    """Check the columns of a table that ``model`` reads as tokens or as classes; ``objects`` has its shards. Raises :class:`InvalidData`
    for the first column with a number that the model does not have."""
    definition = applied(model.definition, columns)
    for what, kind, column, count, ignored in (*_tokens(model, definition), *_classes(model, definition)):
        bounds = _range(manifest, column, ignored, objects)
        if bounds is None or (bounds[0] >= 0 and bounds[1] < count):
            continue
        low, high = bounds
        if low < 0:
            remedy = "" if ignored is None else f"; targets that do not count are {ignored}"
        elif (low, high) == (1, count):
            remedy = f": subtract 1, because {kind} are numbered from 0"
        else:
            remedy = f": the model needs at least {high + 1} {kind}, or the column smaller numbers"
        raise InvalidData(
            f"{what}: column {column!r} contains {low if low < 0 else high}, expected {kind} from 0 to {count - 1}{remedy}"
        )


_Limit = tuple[str, str, str, int, int | None]
"""The range check for one column: its reader, ``tokens`` or ``classes``, the column, how many the model has, and the ignored value."""


def _tokens(model: Model, definition: Definition) -> Iterator[_Limit]:
    for entry in definition.inputs:
        count = model.vnodes[entry.node_id].settings.get("vocab_size")
        if entry.dtype == "int64" and isinstance(count, int):
            yield f"input {entry.name!r}", "tokens", entry.column, count, None


def _classes(model: Model, definition: Definition) -> Iterator[_Limit]:
    for cost, target in zip(definition.costs, model.cost_targets(), strict=True):
        info = model.vnodes[cost.node_id]
        ignored = CATALOGUE[info.node.type].ignored(info.settings)
        if target.dtype == "int64" and ignored is not None:
            yield f"cost {cost.name!r}", "classes", cost.target, classes(model, cost), ignored


def _range(
    manifest: Manifest, column: str, ignored: int | None, objects: Mapping[str, bytes]
) -> tuple[int, int] | None:
    """The smallest and the largest number of a column of int64, without ``ignored``; ``None`` if there is none."""
    import numpy as np  # Only here, because every command loads the client.

    index = [stored.name for stored in manifest.stored].index(column)
    ends: list[int] = []
    for part in (manifest.train, manifest.validation):
        for shard in part.shards[index]:
            values = np.frombuffer(objects[shard_key(shard.sha256)], "<i8")
            counted = values if ignored is None else values[values != ignored]
            if counted.size:
                ends += int(counted.min()), int(counted.max())
    return (min(ends), max(ends)) if ends else None
