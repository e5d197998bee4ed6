"""Counts the valid targets of a step before it starts, so that the split into microbatches only changes rounding."""

from __future__ import annotations

import math
import struct
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from dcnr.errors import InvalidData
from dcnr.ids import sha256_of
from dcnr.model.graph import CostSpec
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import IGNORED_TARGET, Manifest, Shard, shard_key
from dcnr.model.types import CATALOGUE
from dcnr.orchestrator.effects import Effects
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record

CountKey = tuple[str, int, str]
"""Key of the counts of ignored targets: (column, ``ignore_index``, split)."""
Ignored = Mapping[CountKey, bytes]
"""Number of ignored positions in each example: uint32, little endian."""

_CODES = {"int64": "q", "uint16": "H", "uint32": "I"}
"""Format of target elements for ``struct``."""


class Targets:
    """Counts the valid targets of examples. ``ignored`` covers the target columns that may contain ignored positions."""

    def __init__(self, ignored: Ignored) -> None:
        self._ignored = ignored

    def of(self, model: Model, split: str, rows: Sequence[int]) -> tuple[m.CostTargets, ...]:
        """The number of targets that are not ignored in the examples ``rows``, for each cost of the model in order."""
        definition = model.definition
        return tuple(
            m.CostTargets(
                vnode=cost.node_id,
                count=len(rows) * target.elements
                - self._left_out((cost.target, _ignored_by(model, cost), split), rows),
            )
            for cost, target in zip(definition.costs, model.cost_targets(), strict=True)
        )

    def _left_out(self, part: CountKey, rows: Sequence[int]) -> int:
        counts = self._ignored.get(part)
        return 0 if counts is None else sum(struct.unpack_from("<I", counts, 4 * row)[0] for row in rows)


UNCOUNTED = Targets({})
"""Placeholder for a session that this orchestrator has only read, until ``History.count_targets`` replaces it."""


def valid_targets_per_row(model: Model, manifest: Manifest, context: int) -> int:
    """Number of valid targets per example, for a session's record; -1 = it varies, see :func:`load_targets`."""
    if any(_ignored_by(model, cost) != IGNORED_TARGET for cost in model.definition.costs):
        return -1
    return manifest.valid_targets_per_row(context)


def _ignored_by(model: Model, cost: CostSpec) -> int:
    """The cost's ``ignore_index``; without one, a value that target columns cannot contain."""
    info = model.vnodes[cost.node_id]
    ignored = CATALOGUE[info.node.type].ignored(info.settings)
    return IGNORED_TARGET if ignored is None else ignored


class _Counter:
    """Counts a value per example in a column whose bytes arrive in pieces."""

    def __init__(self, value: int, elements: int, code: str, skipped: int) -> None:
        """Each example has ``elements`` values; ``skipped`` values come before the first example."""
        self._value = value
        self._row = struct.Struct(f"<{elements}{code}")
        self._skipped = skipped * struct.calcsize(f"<{code}")
        self._rest = b""

    def add(self, data: bytes) -> bytes:
        """Consumes a piece, and returns the counts of the examples that it completes: uint32, little endian."""
        data, self._skipped = self._rest + data[self._skipped :], 0
        whole = len(data) // self._row.size * self._row.size
        self._rest = data[whole:]
        return b"".join(struct.pack("<I", row.count(self._value)) for row in self._row.iter_unpack(data[:whole]))


@dataclass(frozen=True, slots=True, kw_only=True)
class _ShardRead:
    """A dataset shard to read: a target column that ``counter`` counts, or without one the dataset's own counts of -100."""

    part: CountKey
    shard: Shard
    counter: _Counter | None


def _shard_reads(model: Model, manifest: Manifest, context: int) -> Iterator[_ShardRead]:
    counted = {entry.column: {"train": entry.train, "validation": entry.validation} for entry in manifest.ignored}
    for column, value in sorted({(cost.target, _ignored_by(model, cost)) for cost in model.definition.costs}):
        for split in ("train", "validation"):
            if value == IGNORED_TARGET:
                for shard in counted.get(column, {}).get(split, ()):
                    yield _ShardRead(part=(column, value, split), shard=shard, counter=None)
                continue
            # Text has one column: its targets are all tokens except the first.
            index = 0 if context else [c.name for c in manifest.stored].index(column)
            stored = manifest.stored[index]
            elements = context or math.prod(stored.shape)
            counter = _Counter(value, elements, _CODES[stored.dtype], int(context > 0 and column == "targets"))
            for shard in manifest.split(split).shards[index]:
                yield _ShardRead(part=(column, value, split), shard=shard, counter=counter)


async def load_targets(effects: Effects, model: Model, record: Record) -> Targets:
    """Loads the counts of a dataset's ignored targets, if the record says that there are any. The dataset has those of -100; for another
    ``ignore_index``, the target column is read shard by shard and counted here. Raises :class:`InvalidData`."""
    ignored: dict[CountKey, bytes] = {}
    if record.valid_targets_per_row >= 0:
        return Targets(ignored)
    try:
        manifest = await effects.dataset(record.dataset)
        if manifest is None:
            raise InvalidData("missing or damaged")
    except InvalidData as error:
        raise InvalidData(f"dataset {record.dataset}: {error}: add the data again to repair it") from error
    for cost in model.definition.costs if manifest.origin is not None else ():
        if (value := _ignored_by(model, cost)) != IGNORED_TARGET:
            raise InvalidData(
                f"{cost.node_id} ignores targets of {value}, which cannot be counted in a table on another server: copy "
                f"its rows with `dcnr data add --copy`, or mark ignored targets with {IGNORED_TARGET}"
            )
    for reading in _shard_reads(model, manifest, record.context):
        data = await _read(effects, reading.shard)
        counts = data if reading.counter is None else reading.counter.add(data)
        ignored[reading.part] = ignored.get(reading.part, b"") + counts
    return Targets(ignored)


async def load_lengths(effects: Effects, record: Record) -> list[int]:
    """Returns the tokens of each training example of a chat dataset, and nothing for other datasets. Raises :class:`InvalidData`."""
    manifest = await effects.dataset(record.dataset)
    if manifest is None or manifest.chat is None:
        return []
    counter, lengths = _Counter(IGNORED_TARGET, manifest.chat_length, _CODES["int64"], 0), list[int]()
    for shard in manifest.train.shards[0]:
        padding = struct.iter_unpack("<I", counter.add(await _read(effects, shard)))
        lengths += (manifest.chat_length - count for (count,) in padding)
    return lengths


async def _read(effects: Effects, shard: Shard) -> bytes:
    key = shard_key(shard.sha256)
    data = await effects.read(key)
    if data is None or sha256_of(data) != shard.sha256:
        raise InvalidData(f"{key} is missing or damaged: add the data again to repair it")
    return data
