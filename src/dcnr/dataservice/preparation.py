"""What preparing text and preparing tables have in common: shards, and the choice of the rows that are held out."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

import numpy as np
from numpy.typing import NDArray

from dcnr.errors import UsageError
from dcnr.ids import DatasetId, Sha256
from dcnr.session.dataset import Column, Manifest, Shard, shard_key

VALIDATION_SPLIT = 0.05
"""Default share of held-out data for files."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PreparedDataset:
    """A prepared dataset. ``objects`` (key to bytes) are uploaded first, then the manifest, whose sha256 is ``id``."""

    id: DatasetId
    manifest: bytes
    objects: Mapping[str, bytes]
    understood: Mapping[str, str] = field(default_factory=dict)
    """What was found in the data, to be shown to the user: names and values, in order."""
    held_out: NDArray[np.bool_] | None = None
    """Which rows of a table are validation data, if they were chosen among all."""
    in_place: PreparedDataset | None = None
    """The same rows, read from where they are. Preferred if the data service can do that."""
    with_columns: Callable[[Mapping[str, Column]], PreparedDataset] | None = None
    """Of a table: makes the same dataset with other dtypes and shapes of some columns. Raises
    :class:`~dcnr.errors.InvalidData` if a number would change."""
    left_out: Sequence[str] = ()
    """Columns of a table that are left out because they contain text."""


def with_validation(train: PreparedDataset, validation: PreparedDataset) -> PreparedDataset:
    """Join two datasets of text without held-out parts, whose tokenizers are the same."""
    one, other = Manifest.from_bytes(train.manifest), Manifest.from_bytes(validation.manifest)
    manifest = replace(
        one,
        validation=other.train,
        source_bytes=one.source_bytes + other.source_bytes,
        replaced=one.replaced + other.replaced,
    )
    counts = f"{one.train.count:,} tokens for training, {other.train.count:,} for validation"
    understood = {**train.understood, "split": counts}
    if left_out := ", ".join(
        part.understood["left out"] for part in (train, validation) if "left out" in part.understood
    ):
        understood["left out"] = left_out
    return PreparedDataset(
        id=manifest.id,
        manifest=manifest.to_bytes(),
        # The last mapping has the tokenizer to which the manifest refers.
        objects=_LazyUnion(validation.objects, train.objects),
        understood=understood,
    )


class _LazyUnion(Mapping[str, bytes]):
    """Reads objects when they are needed, because they may be larger than the memory."""

    def __init__(self, *parts: Mapping[str, bytes]) -> None:
        self._parts = {key: part for part in parts for key in part}

    def __getitem__(self, key: str) -> bytes:
        return self._parts[key][key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._parts)

    def __len__(self) -> int:
        return len(self._parts)


def check_split(split: float) -> None:
    if not 0.0 <= split < 1.0:
        raise UsageError(f"split must be at least 0 and below 1, found {split}")


def held_out(contents: Iterable[bytes | memoryview], split: float, count: int) -> NDArray[np.bool_]:
    """Which of ``contents`` are validation data: those with the lowest hashes, so that equal ones are on the same side. Their number is as
    near to the share ``split`` as that allows, and there is at least one on each side if there are different ones."""
    hashes = np.fromiter(
        (int.from_bytes(hashlib.sha256(content).digest()[:4], "big") for content in contents), np.uint32, count
    )
    values, counts = np.unique(hashes, return_counts=True)
    wanted = split * count
    # What occurs more often than is wanted in all would be too much.
    fits = counts <= max(wanted, counts.min())
    last = values[fits][np.abs(np.cumsum(counts[fits]) - wanted).argmin()]
    chosen: NDArray[np.bool_] = (hashes <= last) & ~np.isin(hashes, values[~fits])
    return chosen if not chosen.all() else hashes != values[-1]


def shard_of(data: bytes, column: Column, objects: dict[str, bytes]) -> Shard:
    sha256 = Sha256(hashlib.sha256(data).hexdigest())
    objects[shard_key(sha256)] = data
    return Shard(sha256=sha256, count=len(data) // column.row_bytes)
