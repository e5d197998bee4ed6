"""Computes a sum of gradients again from its evidence, with the code of a contributor, for :mod:`dcnr.cli.verification.evidence_child`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from dcnr.base.platform.durable import Content, pieces
from dcnr.cli.verification.kernels import adopt, all_cores
from dcnr.community.trust.sums import GPU_CLASS, WrongSum, signable
from dcnr.community.trust.tolerance import may_be_rounding
from dcnr.errors import ComputeError
from dcnr.ids import SessionId, Sha256, sha256_of
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.pnode.data_parallel import tasks
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.ranges import microbatches
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.tensors import CountedTable


class _Objects:
    """The objects of the evidence, and those that are written, in memory (:class:`dcnr.runtime.driver.ports.Objects`)."""

    def __init__(self, objects: Mapping[Sha256, bytes]) -> None:
        self._given, self._written = objects, dict[Sha256, bytes]()

    def read(self, session: SessionId, sha256: Sha256) -> bytes:
        return (self._written if sha256 in self._written else self._given)[sha256]

    def cached(self, sha256: Sha256) -> str:
        return ""

    def write(self, session: SessionId, data: Content) -> Sha256:
        content = b"".join(pieces(data))
        sha256 = sha256_of(content)
        self._written[sha256] = content
        return sha256


def recompute_sum(evidence: WrongSum, objects: Mapping[Sha256, bytes], portable: bool) -> dict[str, object]:
    """Recomputes a sum of gradients. Returns this machine's numeric class and, if it is the contributor's, the differences; otherwise,
    for a mixed session, the distance as a multiple of the tolerance. Raises :class:`ComputeError` if the evidence does not suffice."""
    claimed, record = evidence.claim, Record.from_bytes(evidence.record)
    numeric_class = adopt(claimed.numeric_class, 1, portable, int8_base=record.recipe.int8_base)
    if numeric_class != claimed.numeric_class and not record.recipe.mixed:
        return {"numeric_class": numeric_class}
    from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
    from dcnr.pnode.workers.executor import tensor_backend

    table = CountedTable(tensor_backend(torch=not record.recipe.int8_base))
    run = ModelExecutor(table, _Objects(objects), engines=all_cores()).execute
    opened: tasks.Opened = run(
        tasks.Open(
            session=claimed.session,
            definition=evidence.definition.decode(),
            record=evidence.record.decode(),
            step=claimed.step - 1 - evidence.behind,
            states=evidence.frozen,
            weights=evidence.weights,
        )
    )
    numbers = microbatches(claimed.microbatches, record.recipe.microbatches)
    version = opened.version if evidence.behind else opened.earlier
    if version != claimed.version or not numbers:
        raise ComputeError("the weights or the microbatches of the evidence are not those that the PNode has signed")
    model = record.computed(analyse(from_canonical_json(evidence.definition)))

    def rows(column: str, sha256: Sha256) -> TensorRef:
        spec = model.column_specs()[column]
        dtype, shape = spec.dtype, (record.recipe.rows, *spec.shape)
        tensor = table.backend.empty(shape, dtype)
        if len(table.backend.view(tensor)) != len(objects[sha256]):
            raise ComputeError(f"the rows of column {column} in the evidence do not have the shape {list(shape)}")
        table.backend.view(tensor)[:] = objects[sha256]
        return TensorRef(handle=table.put(tensor), shape=shape, dtype=dtype)

    differences, own_losses, own_squares = [], [], []
    measures = [metric.name for metric in model.definition.metrics if metric.type == "activation_rms"]
    for number, hashes, losses, squares in zip(numbers, claimed.rows, claimed.losses, claimed.squares, strict=True):
        columns = tuple(map(rows, opened.columns, hashes))
        done: tasks.MicrobatchDone = run(
            tasks.Microbatch(step=claimed.step, microbatch=number, columns=columns, valid_targets=claimed.valid_targets)
        )
        run(tasks.Credit(step=claimed.step, microbatches=(number,)))
        own_losses.append(done.losses)
        own_squares.append(signable(dict(done.squares)[name] for name in measures))
        if done.losses != losses:
            differences.append(f"the loss of microbatch {number}")
        if own_squares[-1] != squares:
            differences.append(f"the activations of microbatch {number}")
    written: tasks.Sliced = run(tasks.WriteSum(step=claimed.step, slices=len(claimed.digests), digests=True))
    if numeric_class != claimed.numeric_class:
        own, count = replace(claimed, losses=tuple(own_losses), squares=tuple(own_squares)), record.recipe.microbatches
        distance = reported = own.reported_distance(claimed, count)
        if evidence.claimed:
            comparison = tasks.CompareSums(
                step=claimed.step,
                microbatches=numbers,
                own=tuple(each.sha256 for each in written.slices),
                claimed=evidence.claimed,
                digests=claimed.digests,
                loss=own.mean_loss(count),
            )
            distance = max(distance, run(comparison).distance)
        honest = may_be_rounding(model, gpu=claimed.numeric_class == GPU_CLASS, reported=reported, measured=distance)
        return {"numeric_class": numeric_class, "distance": distance, "may_be_rounding": honest}
    if written.digests != claimed.digests:
        differences.insert(0, "the sum of the gradients")
    return {"numeric_class": numeric_class, "differences": differences}
