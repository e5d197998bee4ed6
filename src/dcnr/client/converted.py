"""Stores a copy of a dataset in which some columns have the dtypes and shapes that a model needs."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace

import numpy as np

from dcnr.client.ports import DataCalls, Progress
from dcnr.errors import NotFound
from dcnr.ids import DatasetId, sha256_of
from dcnr.model.recipe.conversion import exactly
from dcnr.model.recipe.dataset import Column, Manifest, Shard, Split, kept_name, shard_key


def planned(manifest: Manifest, needed: Mapping[str, Column], name: str) -> Manifest:
    """Returns the manifest for a dataset's copy with the ``needed`` dtypes, still with the old shards. Class numbers also stay as ints."""
    labelled = {entry.column for entry in manifest.classes}
    integers = {column.name for column in manifest.stored if needed.get(column.name, column).dtype == "int64"}
    real = [column for column in manifest.stored if column.name in labelled - integers]
    kept = {column.name: kept_name(column.name, column.name) for column in real}
    places = [*range(len(manifest.stored)), *map(manifest.stored.index, real)]

    def split(given: Split) -> Split:
        return replace(given, shards=tuple(given.shards[place] for place in places))

    classes = (replace(entry, column=kept.get(entry.column, entry.column)) for entry in manifest.classes)
    return replace(
        manifest,
        name=name,
        stored=(
            *(needed.get(column.name, column) for column in manifest.stored),
            *(replace(column, name=kept[column.name]) for column in real),
        ),
        train=split(manifest.train),
        validation=split(manifest.validation),
        ignored=tuple(entry for entry in manifest.ignored if entry.column in integers),
        classes=tuple(sorted(classes, key=lambda entry: entry.column)),
    )


async def existing(data: DataCalls, plan: Manifest) -> DatasetId | None:
    """Returns the id of a dataset's copy with converted dtypes, if a session made it before. Its name, the lookup key, names the original."""
    try:
        dataset, stored = await data.get_dataset(plan.name)
    except NotFound:
        return None
    copy = Manifest.from_bytes(stored)
    counts = [(one.train.count, one.validation.count) for one in (copy, plan)]
    if copy.stored != plan.stored or counts[0] != counts[1]:
        return None
    return DatasetId(dataset) if replace(copy, train=plan.train, validation=plan.validation) == plan else None


async def converted(data: DataCalls, manifest: Manifest, plan: Manifest, on_progress: Progress | None) -> DatasetId:
    """Stores the planned copy of a dataset and returns its id. Only columns with another dtype are transferred; the others share shards.
    Raises :class:`~dcnr.errors.InvalidData` if an integer would change."""
    given = {column.name: column for column in manifest.stored}
    changed = {
        place: given[column.name]
        for place, column in enumerate(plan.stored)
        if column.name in given and column.dtype != given[column.name].dtype
    }
    sides = (plan.train, plan.validation)
    total = sum(side.count * old.row_bytes for side in sides for old in changed.values())
    done = 0
    made: list[Split] = []
    for side in sides:
        columns = list(side.shards)
        for place, old in changed.items():
            shards: list[Shard] = []
            for shard in side.shards[place]:
                shards.append(await _shard(data, shard, old, plan.stored[place]))
                done += shard.count * old.row_bytes
                if on_progress is not None:
                    on_progress("converting", done, total)
            columns[place] = tuple(shards)
        made.append(replace(side, shards=tuple(columns)))
    copy = replace(plan, train=made[0], validation=made[1])
    return DatasetId(await data.create_dataset(copy.to_bytes()))


async def _shard(data: DataCalls, shard: Shard, old: Column, new: Column) -> Shard:
    """Download a shard of a dataset column, convert it to the dtype of ``new``, and upload it. Returns the new shard."""
    made = await asyncio.to_thread(_bytes, await data.get_dataset_object(shard_key(shard.sha256)), old, new)
    sha256 = sha256_of(made)
    await data.put_dataset_object(shard_key(sha256), made)
    return replace(shard, sha256=sha256)


def _bytes(given: bytes, old: Column, new: Column) -> bytes:
    values = np.frombuffer(given, np.dtype(old.dtype).newbyteorder("<"))
    remedy = "add the data again with larger units, such as thousands"
    made = exactly(f"column {old.name!r}", values, np.dtype(new.dtype), remedy, rounds=False)
    return made.astype(np.dtype(new.dtype).newbyteorder("<"), copy=False).tobytes()
