"""Child process of ``dcnr trust check``: recomputes the evidence in a file and prints one JSON line.

It runs the same code as an auditor (:class:`~dcnr.pnode.pipeline.host.PipelineHost`), and stands in for the network itself. It is a separate
process, because the number of threads (for an inference response, its second argument) changes bits and must be set before torch is loaded.
"""

from __future__ import annotations

import math
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.cli.verification.evidence_file import open_evidence
from dcnr.cli.verification.evidence_sum import recompute_sum
from dcnr.cli.verification.kernels import adopt, all_cores
from dcnr.community.trust.evidence import Evidence
from dcnr.community.trust.on_demand import OnDemand
from dcnr.community.trust.receipts import StepReceipt
from dcnr.community.trust.responses import WrongResponse
from dcnr.community.trust.sums import WrongSum
from dcnr.errors import ComputeError
from dcnr.ids import AUDIT, DatasetId, Epoch, PeerId, SessionId, Sha256
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.model.io import node_packages
from dcnr.model.model import Model
from dcnr.model.weight_formats import WEIGHT_FORMATS
from dcnr.pnode.jobs import Ids
from dcnr.pnode.pipeline.host import PipelineHost
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Download, Effect, Fetch, FetchRetained, Handle, Kept, Obtain, Release, Send, TensorRef
from dcnr.runtime.driver.tensors import CountedTable, trimmed_to
from dcnr.runtime.process.child import json_lines

NOBODY = PeerId("")


class Rerun:
    """Recomputes a pipeline stage's step from the evidence of a failed audit, by running the PNode's code on the recorded inputs."""

    def __init__(self, evidence: Evidence, objects: Mapping[Sha256, bytes]) -> None:
        from dcnr.pnode.workers.executor import TorchExecutor, tensor_backend

        record = evidence.trained()
        self._claim = claim = evidence.claim
        self._objects = objects
        self.model = model = record.computed(analyse(from_canonical_json(evidence.definition)))
        self._microbatches, self._rows_each = record.recipe.microbatches, record.recipe.rows
        self._microbatch = 0
        self._table = CountedTable(tensor_backend(torch=not model.int8_base))
        self._executor = TorchExecutor(self._table, all_cores())
        self._out: list[Effect] = []
        self._computed: StepReceipt | None = None
        self._host = PipelineHost(
            tickets=m.Tickets(
                session=SessionId(f"{AUDIT}check"),
                epoch=Epoch(0),
                owner=NOBODY,
                instance=claim.instance,
                network=record.network,
                definition=b"",
                record=b"",
                placement=tuple(m.Location(vnode=v, peer=peer) for v, peer in evidence.placement.items()),
                neighbours=(),
                window=self._microbatches,
                base_step=claim.step - 1,
                states=tuple(
                    m.StateRef(vnode=v, sha256=sha256, size_bytes=0, token="") for v, sha256 in evidence.states.items()
                ),
                rows=record.recipe.rows,
                trained=claim.session,
                receipts=True,
            ),
            model=model,
            recipe=record.recipe,
            me=claim.peer,
            incarnation=claim.incarnation,
            ids=Ids(),
            limits=LIMITS,
            out=self._out,
            sign=lambda purpose, body: m.Signed(body=body, key=b"", signature=b""),
        )

    def run(self) -> StepReceipt:
        """Recomputes the step, and returns the hashes and losses that a PNode signs. Raises :class:`ComputeError` for missing inputs."""
        with tempfile.TemporaryDirectory(prefix="dcnr-weights-", ignore_cleanup_errors=True) as weight_cache:
            for microbatch in range(self._microbatches):
                self._begin(microbatch)
                while self._out or self._host.has_job():
                    effects, self._out[:] = list(self._out), []
                    for effect in effects:
                        self._perform(effect, Path(weight_cache))
                    if (job := self._host.next_job()) is not None:
                        job.done(self._executor.execute(job.build()))
        if self._computed is None:
            raise ComputeError("the step cannot be computed from this evidence: something that entered it is missing")
        return self._computed

    def _begin(self, microbatch: int) -> None:
        """Feeds the recomputing pipeline stage the examples and tensors that the accused PNode had received for a microbatch."""
        self._microbatch = microbatch
        claim = self._claim
        common: dict[str, Any] = {
            "session": self._host.session,
            "epoch": Epoch(0),
            "instance": claim.instance,
            "step": claim.step,
            "microbatch": microbatch,
        }
        if claim.rows:
            rows = m.RowsRef(dataset=DatasetId(""), split="", context=0, rows=(), columns=tuple(claim.rows), token="")
            counts = tuple(m.CostTargets(vnode=v, count=count) for v, count in claim.valid_targets.items())
            self._host.inputs.open(m.OpenMicrobatch(**common, rows=(rows,), valid_targets=counts))
        if claim.received:
            tensors = tuple(
                m.KeptTensor(edge=edge, direction=direction, sha256=hashes[microbatch])
                for (edge, direction), hashes in claim.received.items()
            )
            self._host.inputs.feed(m.Feed(**common, tensors=tensors, keeper=NOBODY, addresses=(), token=""))

    def _perform(self, effect: Effect, weight_cache: Path) -> None:
        host = self._host
        match effect:
            case Obtain(id=id, sha256=sha256):
                size_bytes = (weight_cache / sha256).write_bytes(self._objects[sha256])
                host.loading.kept(Kept(id=id, sha256=sha256, size_bytes=size_bytes, path=str(weight_cache / sha256)))
            case Download(id=id, sha256=sha256):
                host.loading.downloaded(id, self._table.put(self._objects[sha256]), False)
            case Fetch(id=id):
                host.inputs.fetched(id, tuple(self._rows(column) for column in self._claim.rows))
            case FetchRetained(id=id, tensors=tensors, trimmed=trimmed):
                host.inputs.fetched(id, tuple(self._tensor(ref, trimmed=trimmed) for ref in tensors))
            case Release(handles=handles):
                for handle in handles:
                    self._table.release(handle)
            case Send(message=m.StepSummaries(step=step)):
                scale = self._claim.grad_scale
                host.optimizer_step.close(
                    m.StepClose(
                        session=host.session, epoch=Epoch(0), instance=host.instance, step=step, grad_scale=scale
                    )
                )
            case Send(message=m.Receipt(receipt=receipt)):
                self._computed = StepReceipt.from_bytes(receipt.body)
            case Send(message=m.TaskFailed(reason=reason)) | Send(message=m.TaskAnswer(accepted=False, reason=reason)):
                raise ComputeError(f"the step cannot be computed from this evidence: {reason}")
            case _:
                pass  # Reports of an ordinary step.

    def _rows(self, column: str) -> TensorRef:
        """Returns one column of the current microbatch's examples, with the dtype and shape that the model declares."""
        spec = self.model.column_specs()[column]
        sha256 = self._claim.rows[column][self._microbatch]
        shape = (self._rows_each, *spec.shape)
        return self._tensor(TensorRef(handle=Handle(0), shape=shape, dtype=spec.dtype, digest=sha256))

    def _tensor(self, ref: TensorRef, *, trimmed: bool = False) -> TensorRef:
        data = self._objects[Sha256(ref.digest or "")]
        ref = trimmed_to(ref, len(data)) if trimmed else ref
        tensor = self._table.backend.empty(ref.shape, ref.dtype)
        view = self._table.backend.view(tensor)
        if len(view) != len(data):
            raise ComputeError(f"an object of the evidence has {len(data)} bytes, expected {len(view)}")
        view[:] = data
        return replace(ref, handle=self._table.put(tensor))


def differences(claimed: StepReceipt, computed: StepReceipt, model: Model) -> list[str]:
    """Lists a PNode's signed results of a step that differ when recomputed. Raises :class:`ComputeError` if they cover other VNodes."""
    if (claimed.after.keys(), claimed.sent.keys()) != (computed.after.keys(), computed.sent.keys()):
        raise ComputeError("the evidence names other VNodes than the PNode has signed")
    wrong = [f"the weights of VNode {v}" for v, sha256 in computed.after.items() if claimed.after.get(v) != sha256]
    wrong += [
        f"the norm of the gradient of VNode {v}" for v, s in computed.squares.items() if claimed.squares.get(v) != s
    ]
    wrong += [f"the loss of VNode {v}" for v, losses in computed.losses.items() if claimed.losses.get(v) != losses]
    wrong += [
        f"whether the gradients and weights of VNode {v} are finite"
        for v in sorted(computed.not_finite ^ claimed.not_finite)
    ]
    for (edge, direction), hashes in computed.sent.items():
        if claimed.sent.get((edge, direction)) != hashes:
            ends = model.definition.edges[edge]
            what = "activations" if direction is m.Direction.FORWARD else "gradients"
            wrong.append(f"the {what} between VNodes {ends.source} and {ends.target}")
    return wrong


def recompute_step(
    evidence: Evidence, objects: Mapping[Sha256, bytes], threads: int, portable: bool
) -> dict[str, object]:
    """Recomputes a pipeline stage's step. Returns this machine's numeric class and, if it is the PNode's, the differences."""
    numeric_class = adopt(
        evidence.claim.numeric_class, threads, portable, int8_base=evidence.trained().recipe.int8_base
    )
    if numeric_class != evidence.claim.numeric_class:
        return {"numeric_class": numeric_class}
    rerun = Rerun(evidence, objects)
    return {"numeric_class": numeric_class, "differences": differences(evidence.claim, rerun.run(), rerun.model)}


def regenerate_response(evidence: WrongResponse, objects: Mapping[Sha256, bytes], threads: int) -> dict[str, object]:
    """Audits a disputed inference response. Returns this machine's serving class and, if it matches, the tokens and the cuts' digests."""
    from dcnr.compute.inference.streamed_model import StreamedModel
    from dcnr.pnode.process.serving import chosen_backend, load_vocabulary
    from dcnr.pnode.workers.serving.auditor import Auditor

    if evidence.precision not in WEIGHT_FORMATS:
        raise ComputeError(f"this version does not know the precision {evidence.precision!r:.40}")
    answer = evidence.answer
    settings = {
        "rewrites": evidence.rewrites,
        "files": {vnode: partial(objects.__getitem__, sha256) for vnode, sha256 in evidence.states.items()},
        "precision": evidence.precision,
        "vocabulary": answer.vocabulary,
    }
    written = analyse(from_canonical_json(evidence.definition))
    model = StreamedModel(written, settings, chosen_backend(evidence.precision, threads))
    if model.serving_class != answer.serving_class:
        return {"serving_class": model.serving_class}
    auditor = Auditor(model, math.inf)
    if answer.tokenizer:
        auditor.vocabulary = load_vocabulary(bytes(objects[answer.tokenizer]), model.vocabulary)
    auditor.run([audit := auditor.accept(answer)])
    if audit.failure:
        raise ComputeError(f"the response cannot be computed: {audit.failure}")
    return {"serving_class": model.serving_class, "tokens": audit.tokens, "cuts": audit.cuts}


@json_lines
def main() -> Iterator[dict[str, object]]:
    """Verifies the evidence file, and recomputes its response, sum or step."""
    path, threads, portable = Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3:] == ["1"]
    node_packages.install()
    opened, views = open_evidence(path)
    evidence, objects = opened.evidence, OnDemand(views, lambda sha256: bytes(views[sha256]))
    if isinstance(evidence, WrongResponse):
        yield regenerate_response(evidence, views, threads)
    elif isinstance(evidence, WrongSum):
        yield recompute_sum(evidence, objects, portable)
    else:
        yield recompute_step(evidence, objects, threads, portable)


if __name__ == "__main__":
    main()
