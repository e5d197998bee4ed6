"""Reads a file for a forward pass as the session has read its data: the same columns, and the same numbers for labels."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from dcnr.base.name_lists import nearest
from dcnr.client.forward import needed
from dcnr.client.numbering import learned
from dcnr.client.ports import Toolkit
from dcnr.client.requests import Requests
from dcnr.errors import InvalidData, UsageError
from dcnr.model.graph import Definition
from dcnr.model.recipe.columns import AvailableColumns, Wanted, applied, missing
from dcnr.model.recipe.dataset import Column, listed
from dcnr.protocol.session.numbering import Learned


async def served(client: Requests, target: str) -> Learned | None:
    """Returns the tokenizer, columns and class numbers of the weights that a forward pass of ``target`` uses; ``None`` if it has none."""
    mine = [info for info in await client.sessions() if target in (info.session, info.network)]
    if not mine:
        release = await client.named_release(target)
        return None if release is None else await learned(client, release.id)
    newest = max(mine, key=lambda info: (info.committed_step > 0, info.created_unix_s, info.session))
    return await learned(client, newest.session)


def read(
    toolkit: Toolkit, path: Path, definition: Definition, session: Learned | None, mapping: Wanted
) -> Mapping[str, Any]:
    """Reads a file into an array for each input that the outputs need. ``mapping``: the user's choices of columns, as in training. Raises
    :class:`UsageError` for a choice that means nothing, and :class:`InvalidData` if a column is missing or cannot be read."""
    inputs = needed(definition)
    trained = applied(definition, session.columns if session else ())
    reads = {entry.name: entry.column for entry in trained.inputs}
    targets = {cost.target: after.target for cost, after in zip(definition.costs, trained.costs, strict=True)}
    if unknown := [name for name in mapping if name not in reads and name not in targets]:
        raise UsageError(
            f"column {unknown[0]}: model {definition.name!r} has no such input, expected {nearest(unknown[0], tuple(inputs))}"
        )

    def choose(names: Sequence[str]) -> tuple[dict[str, Sequence[str]], Collection[str]]:
        is_table = path.suffix.lower() != ".npz"
        columns: dict[str, Sequence[str]] = {}
        for name, entry in inputs.items():
            given = mapping.get(name, "")
            if not given:
                # Arrays are named after inputs, tables have the columns of the data.
                either = (reads[name], name) if is_table else (name, reads[name])
                given = next((column for column in either if column in names), "")
            if not given:
                singles = [Column(name=column, dtype="float32", shape=()) for column in names if is_table]
                data = AvailableColumns(columns=singles, read=targets.values(), stored=False)
                has = f"{path} has {listed(names)}"
                raise InvalidData(missing(f"input {name!r}", name, reads[name], entry.dtype, entry.shape, has, data))
            columns[name] = (given,) if isinstance(given, str) else given
        others = [mapping.get(name, column) for name, column in targets.items()]
        return columns, [column for column in others if isinstance(column, str)]

    return toolkit.read_rows(path, session.labels(mapping) if session else {}, choose)
