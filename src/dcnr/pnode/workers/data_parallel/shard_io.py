"""Writes, reads and reduces the shards (``shards.py``) of gradient sums, weight updates and complete weights, as objects in the home.

They pass to and from a model's partitions one shard at a time. The partitioning changes no byte. Their flat buffers (*series*) are:

- gradient sum: the quantized gradients of all trained parameters; their per-row sums of squares; per shard, 1 if all were finite;
- update: the quantized weight changes; their per-row scales; the scales of the next gradients;
- weights: for each element size, all weights and scales that have it, except those of frozen VNodes.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from itertools import zip_longest

import numpy as np

from dcnr.base.platform.durable import Content
from dcnr.compute.training.quantization import row_count, smallest
from dcnr.compute.training.state import is_shared, layout
from dcnr.compute.training.whole_model import WholeModel
from dcnr.errors import ComputeError
from dcnr.ids import SessionId, Sha256
from dcnr.model.node_type import DTYPE_BYTES
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel import shards
from dcnr.pnode.workers.data_parallel.entropy_coding import Array
from dcnr.pnode.workers.data_parallel.partition import ModelPartition
from dcnr.pnode.workers.data_parallel.shards import BufferSpec, PartitionedBuffer, ShardLabel, joined, labels
from dcnr.pnode.workers.data_parallel.sum_distance import SumDistance
from dcnr.runtime.driver.ports import Objects


class ShardIO:
    """Moves one session's shards between its partitions and the home, and reduces gradient shards. Methods raise :class:`ComputeError`."""

    def __init__(
        self, session: SessionId, objects: Objects, whole: WholeModel, parts: Mapping[str, ModelPartition]
    ) -> None:
        """``parts`` are the model's partitions, keyed by the hosts of ``whole``."""
        self._session, self._objects = t.shared(session), objects
        self._pack = whole.recipe.needs_home_links
        model = whole.model
        specs = [(parts[whole.hosts[v]], spec) for v in whole.trained for spec in model.vnodes[v].parameters]
        values = PartitionedBuffer((part, spec.elements) for part, spec in specs)
        rows = PartitionedBuffer((part, row_count(spec.shape)) for part, spec in specs)
        self._sum, self._update = (values, rows), (values, rows, rows)
        shared = [
            (DTYPE_BYTES[dtype], parts[whole.hosts[vnode]], math.prod(shape))
            for vnode in whole.owned
            for key, (dtype, shape) in layout(model, whole.recipe, vnode).items()
            if is_shared(key)
        ]
        self._weights = {
            size: PartitionedBuffer((part, count) for its, part, count in shared if its == size)
            for size in sorted({size for size, _, _ in shared})
        }

    # --- sums --------------------------------------------------------------------------------------------------

    def write_sum(self, task: t.WriteSum, microbatches: t.Microbatches, *, finite: bool) -> t.Sliced:
        written, digests = [], []
        for label in labels("sum", task.step, task.slices, microbatches):
            buffers = [
                joined([part.read_sum(task.step, series, first, end) for part, first, end in spread.ranges(label)])
                for series, spread in enumerate(self._sum)
            ]
            buffers.append(np.full(1, finite, np.uint8))
            written.append(self._write(label, buffers))
            if task.digests:
                typed = zip(buffers, self._forms(label), strict=True)
                digests.append(shards.digest(label, [each.astype(dtype, copy=False) for each, (_, dtype) in typed]))
        return t.Sliced(slices=tuple(written), microbatches=microbatches, digests=tuple(digests))

    def read_sum(self, label: ShardLabel, sha256: Sha256) -> list[Array]:
        return self._read(label, sha256, self._forms(label))

    def _forms(self, label: ShardLabel) -> tuple[BufferSpec, ...]:
        return (self._sum[0].count, "int32"), (self._sum[1].count, "int64"), (label.shards, "uint8")

    def add_sum(self, label: ShardLabel, buffers: Sequence[Array]) -> None:
        """Adds a shard's quantized gradients and sums of squares to the updater's total gradient."""
        for series, spread in enumerate(self._sum):
            for part, first, values in spread.pieces(label, buffers[series]):
                part.add_sum(label.step, series, first, values)

    def reduce_shards(self, task: t.AddSlices) -> t.Written | t.Unusable:
        if not task.parts:
            raise ComputeError("there are no shards to add")
        covered: set[int] = set()
        for _, microbatches in task.parts:
            expect_new(microbatches, covered)
            covered.update(microbatches)
        total: list[Array] = []
        for number, ((sha256, microbatches), digest) in enumerate(zip_longest(task.parts, task.digests)):
            label = label_of(task, microbatches)
            try:
                buffers = self.read_sum(label, sha256)
            except ComputeError as error:
                return t.Unusable(part=number, reason=str(error))
            # No gradient that is not finite is added to a sum.
            if not buffers[2].all() or (digest and shards.digest(label, buffers) != digest):
                return t.Unusable(part=number, reason=f"object {sha256[:12]} is not finite, or not what was signed")
            if total:
                total[0] += buffers[0]
                total[1] += buffers[1]
            total = total or buffers
            del buffers  # Its memory is free for the next one.
        return self._write(label_of(task, tuple(sorted(covered))), total)

    def compare_sums(self, task: t.CompareSums) -> t.Compared:
        if not len(task.own) == len(task.claimed) == len(task.digests) > 0:
            raise ComputeError("the sums have different numbers of shards")
        distance, every = SumDistance(), labels("sum", task.step, len(task.own), task.microbatches)
        for label, own, claimed, digest in zip(every, task.own, task.claimed, task.digests, strict=True):
            ours, theirs = self.read_sum(label, own), self.read_sum(label, claimed)
            if shards.digest(label, theirs) != digest:
                raise ComputeError(f"object {claimed[:12]} is not what was signed")
            for series, add in enumerate((distance.add_values, distance.add_squares)):
                pieces = self._sum[series].ranges(label)
                scales = joined([part.read_scales(task.step, series, first, end) for part, first, end in pieces])
                add(ours[series], theirs[series], scales)
        return t.Compared(distance=distance.in_tolerances(task.loss))

    # --- updates and weights -----------------------------------------------------------------------------------

    def write_update(self, labels: Sequence[ShardLabel]) -> t.Sliced:
        def read(label: ShardLabel, series: int, spread: PartitionedBuffer[ModelPartition]) -> Array:
            return joined([part.read_update(series, first, end) for part, first, end in spread.ranges(label)])

        series = list(enumerate(self._update))
        return t.Sliced(slices=tuple(self._write(label, [read(label, *each) for each in series]) for label in labels))

    def read_update(self, step: int, hashes: Sequence[Sha256]) -> None:
        """Stages an update in the partitions, in the smallest dtype, without applying it, so that an invalid shard changes nothing."""
        forms = [(each.count, dtype) for each, dtype in zip(self._update, ("int32", "uint32", "uint32"), strict=True)]
        for label, sha256 in _labelled("update", step, hashes):
            buffers = self._read(label, sha256, forms)
            buffers[0] = smallest(buffers[0])
            for series, spread in enumerate(self._update):
                for part, first, values in spread.pieces(label, buffers[series]):
                    part.put_update(series, first, values)

    def write_weights(self, labels: Sequence[ShardLabel]) -> t.Sliced:
        def read(label: ShardLabel, size: int, spread: PartitionedBuffer[ModelPartition]) -> Array:
            return joined([part.read_weights(size, first, end) for part, first, end in spread.ranges(label)])

        series = self._weights.items()
        return t.Sliced(slices=tuple(self._write(label, [read(label, *each) for each in series]) for label in labels))

    def read_weights(self, step: int, hashes: Sequence[Sha256]) -> None:
        forms = [(spread.count, f"u{size}") for size, spread in self._weights.items()]
        for label, sha256 in _labelled("weights", step, hashes):
            for (size, spread), buffers in zip(self._weights.items(), self._read(label, sha256, forms), strict=True):
                for part, first, values in spread.pieces(label, buffers):
                    part.put_weights(size, first, values)

    # --- objects -----------------------------------------------------------------------------------------------

    def _write(self, label: ShardLabel, buffers: Sequence[Array]) -> t.Written:
        data = shards.to_bytes(label, buffers, pack=self._pack)
        return t.Written(sha256=put(self._objects, self._session, data), size_bytes=len(data))

    def _read(self, label: ShardLabel, sha256: Sha256, forms: Sequence[BufferSpec]) -> list[Array]:
        try:
            return shards.from_bytes(label, self._objects.read(self._session, sha256), forms)
        except ValueError as error:
            raise ComputeError(f"object {sha256[:12]} refused: {error}") from error


def put(objects: Objects, session: SessionId, data: Content) -> Sha256:
    """Writes an object to the home, and returns its hash. Raises :class:`ComputeError`."""
    try:
        return objects.write(session, data)
    except OSError as error:
        raise ComputeError(f"the home cannot be written: {error}") from error


def _labelled(kind: shards.ShardKind, step: int, hashes: Sequence[Sha256]) -> list[tuple[ShardLabel, Sha256]]:
    return list(zip(labels(kind, step, len(hashes)), hashes, strict=True))


def label_of(task: t.AddSum | t.AddSlices, microbatches: t.Microbatches) -> ShardLabel:
    return ShardLabel(kind="sum", step=task.step, index=task.slice, shards=task.slices, microbatches=microbatches)


def expect_new(microbatches: t.Microbatches, covered: set[int]) -> None:
    if common := covered.intersection(microbatches):
        raise ComputeError(f"microbatch {min(common)} is in a sum that was added before")
