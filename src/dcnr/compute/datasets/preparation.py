"""Code shared by the preparation of text and of tables: the prepared dataset, shards, and the choice of held-out rows."""

from __future__ import annotations

import hashlib
from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from dcnr.errors import UsageError
from dcnr.ids import DatasetId, sha256_of
from dcnr.model.recipe.dataset import Column, Manifest, Shard, shard_key

SHARED = "also in training"
"""Heading of the remark about validation rows that repeat training rows."""
SHARED_REMEDY = "They make the validation loss look better than it is: remove them from one of the files"
_SHARED_SHOWN = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedDataset:
    """A dataset ready for upload: first ``objects`` (store key to bytes), then the manifest, whose sha256 is ``id``."""

    id: DatasetId
    manifest: bytes
    objects: Mapping[str, bytes]
    understood: Mapping[str, str] = field(default_factory=dict)
    """Summary of how the data was interpreted, for the user: headings and values, in order."""
    held_out: NDArray[np.bool_] | None = None
    """Mask of a table's validation rows, if they were split off from the training rows."""
    in_place: PreparedDataset | None = None
    """Variant of this dataset that refers to its remote files instead of storing rows. Preferred if the data service can read them."""
    with_columns: Callable[[Mapping[str, Column]], PreparedDataset] | None = None
    """For tables: rebuilds the dataset with other dtypes and shapes of some columns. Raises ``InvalidData`` if a number would change."""
    left_out: Sequence[str] = ()
    """Columns of a table that are left out because they contain text, or the names of people's conversations that the model cannot read."""


def with_validation(train: PreparedDataset, validation: PreparedDataset) -> PreparedDataset:
    """Merge two text datasets with the same tokenizer and no validation split into one, with the second as its validation split."""
    first, second = Manifest.from_bytes(train.manifest), Manifest.from_bytes(validation.manifest)
    manifest = replace(
        first,
        validation=second.train,
        source_bytes=first.source_bytes + second.source_bytes,
        replaced=first.replaced + second.replaced,
    )
    counts = f"{first.train.count:,} tokens for training, {second.train.count:,} for validation"
    understood = {**train.understood, "split": counts}
    if left_out := ", ".join(
        part.understood["left out"] for part in (train, validation) if "left out" in part.understood
    ):
        understood["left out"] = left_out
    return PreparedDataset(
        id=manifest.id,
        manifest=manifest.to_bytes(),
        # Lazy, because the objects may be larger than memory. The first mapping has the tokenizer to which the manifest refers.
        objects=ChainMap(train.objects, validation.objects),  # type: ignore[arg-type]
        understood=understood,
    )


def shared_rows(train: Iterable[int], validation: Iterable[int], noun: str) -> dict[str, str]:
    """Counts and names the validation rows that are training rows too, given the hashes of each. ``noun``: what a row is called."""
    known, held = (np.fromiter(hashes, np.int64) for hashes in (train, validation))
    numbers = np.flatnonzero(np.isin(held, known)) + 1
    shown = ", ".join(map(str, numbers[:_SHARED_SHOWN]))
    if len(numbers) > _SHARED_SHOWN:
        shown += ", ..."
    return {SHARED: f"{len(numbers):,}: validation {noun} {shown}. {SHARED_REMEDY}"} if len(numbers) else {}


def check_split(split: float) -> None:
    if not 0.0 <= split < 1.0:
        raise UsageError(f"split must be at least 0 and below 1, found {split}")


def held_out(contents: Iterable[bytes | memoryview], split: float, count: int) -> NDArray[np.bool_]:
    """Returns the validation mask: about ``split`` of ``contents``, by lowest hash, so that equal ones are in the same split.

    Neither split is empty if there are different contents.
    """
    hashes = np.fromiter(
        (int.from_bytes(hashlib.sha256(content).digest()[:4], "big") for content in contents), np.uint32, count
    )
    values, counts = np.unique(hashes, return_counts=True)
    target = split * count
    # A value that alone occurs more often than the whole validation split should have is never held out.
    fits = counts <= max(target, int(counts.min()))
    last = values[fits][np.abs(np.cumsum(counts[fits]) - target).argmin()]
    chosen: NDArray[np.bool_] = (hashes <= last) & ~np.isin(hashes, values[~fits])
    return chosen if not chosen.all() else hashes != values[-1]


def shard_of(data: bytes, column: Column, objects: dict[str, bytes]) -> Shard:
    sha256 = sha256_of(data)
    objects[shard_key(sha256)] = data
    return Shard(sha256=sha256, count=len(data) // column.row_bytes)
