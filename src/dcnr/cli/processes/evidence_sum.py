"""Computes a sum of gradients again from its evidence, with the code of a contributor, for :mod:`dcnr.cli.processes.evidence_child`."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from dcnr.errors import ComputeError
from dcnr.ids import SessionId, Sha256
from dcnr.machine import TensorRef
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.pnode.data_parallel import tasks
from dcnr.protocol.ranges import microbatches
from dcnr.runtime.durable import pieces
from dcnr.runtime.ports import Content
from dcnr.runtime.tensors import CountedTable
from dcnr.session.record import Record
from dcnr.trust.sums import WrongSum, signable


class _Objects:
    """Read-only :class:`dcnr.runtime.ports.Objects` over the objects of the evidence. Writes are hashed and discarded."""

    def __init__(self, objects: Mapping[Sha256, bytes]) -> None:
        self._objects = objects

    def read(self, session: SessionId, sha256: Sha256) -> bytes:
        return self._objects[sha256]

    def write(self, session: SessionId, data: Content) -> Sha256:
        return Sha256(hashlib.sha256(b"".join(pieces(data))).hexdigest())


def summed_again(evidence: WrongSum, objects: Mapping[Sha256, bytes]) -> dict[str, object]:
    """Recomputes a sum of gradients. Returns this machine's numeric class and, if it is the contributor's, the differences. Raises
    :class:`ComputeError` if the sum cannot be computed from the evidence."""
    from dcnr.compute.backend import TorchBackend
    from dcnr.compute.data_parallel.executor import ModelExecutor

    claimed, record = evidence.account, Record.from_bytes(evidence.record)
    table = CountedTable(TorchBackend())
    run = ModelExecutor(table, _Objects(objects)).execute
    numeric_class = run(tasks.Measure(portable=evidence.portable)).numeric_class
    if numeric_class != claimed.numeric_class:
        return {"numeric_class": numeric_class}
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
    network = record.computed(analyse(from_canonical_json(evidence.definition)))
    specs = {entry.column: (entry.dtype, entry.shape) for entry in network.definition.inputs}
    costs = zip(network.definition.costs, network.cost_targets(), strict=True)
    specs |= {cost.target: (target.dtype, target.shape) for cost, target in costs}

    def rows(column: str, sha256: Sha256) -> TensorRef:
        dtype, shape = specs[column][0], (record.recipe.rows, *specs[column][1])
        tensor = table.backend.empty(shape, dtype)
        if len(table.backend.view(tensor)) != len(objects[sha256]):
            raise ComputeError(f"the rows of column {column} in the evidence do not have the shape {list(shape)}")
        table.backend.view(tensor)[:] = objects[sha256]
        return TensorRef(handle=table.put(tensor), shape=shape, dtype=dtype)

    differences = []
    measures = [metric.name for metric in network.definition.metrics if metric.type == "activation_rms"]
    for number, hashes, losses, squares in zip(numbers, claimed.rows, claimed.losses, claimed.squares, strict=True):
        columns = tuple(map(rows, opened.columns, hashes))
        done: tasks.MicrobatchDone = run(
            tasks.Microbatch(step=claimed.step, microbatch=number, columns=columns, valid_targets=claimed.valid_targets)
        )
        run(tasks.Credit(step=claimed.step, microbatches=(number,)))
        if done.losses != losses:
            differences.append(f"the loss of microbatch {number}")
        if signable(dict(done.squares)[name] for name in measures) != squares:
            differences.append(f"the activations of microbatch {number}")
    written: tasks.Sliced = run(tasks.WriteSum(step=claimed.step, slices=len(claimed.digests), digests=True))
    if written.digests != claimed.digests:
        differences.insert(0, "the sum of the gradients")
    return {"numeric_class": numeric_class, "differences": differences}
