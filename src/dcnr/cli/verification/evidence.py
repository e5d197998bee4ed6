"""Judges the evidence against a PNode, by recomputing its result in a child process (:mod:`~.evidence_child`)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from dcnr.community.trust.evidence import AnyEvidence
from dcnr.community.trust.receipts import StoredStateClaim
from dcnr.community.trust.responses import ResponseReceipt, WrongResponse, first_wrong, wrong_host
from dcnr.community.trust.sums import WrongSum
from dcnr.compute.inference.model_runner import threads_for
from dcnr.compute.training.environment import variables
from dcnr.errors import ComputeError
from dcnr.ids import PeerId
from dcnr.model.analysis import analyse
from dcnr.model.graph import from_canonical_json
from dcnr.pnode.process.serving_threads import SERVING_THREADS
from dcnr.protocol.session.record import Record
from dcnr.runtime.process.compute_child import run_child

WRONG, NOT_WRONG, NOT_COMPARED = "wrong", "not wrong", "not compared"
"""Possible results of ``dcnr trust check``."""


def judge(evidence: AnyEvidence, *, complete: bool, path: Path) -> dict[str, Any]:
    """Returns the verdict on the evidence against a PNode, recomputing its result if this machine can. Raises :class:`ComputeError`."""

    if isinstance(evidence, WrongResponse):
        return _judge_response(evidence, complete=complete, path=path)
    if not isinstance(evidence, WrongSum) and evidence.stored:
        states = [StoredStateClaim.from_bytes(statement.body) for statement in evidence.stored]
        return {"result": WRONG, "differences": [f"the stored state of VNode {state.vnode}" for state in states]}
    if reason := evidence.given_otherwise():
        return _not_compared(
            f"the PNode and its auditors were given {reason}, so the difference does not show who is wrong"
        )
    if not complete:
        return _not_compared("it contains only what was signed, not the data from which the step can be computed again")
    threads, portable = 1 if isinstance(evidence, WrongSum) else evidence.threads, evidence.portable
    if Record.from_bytes(evidence.record).recipe.int8_base:  # The PNode's torch had no part in it.
        threads, portable = 1, False
    try:
        report = _recomputed(path, threads, portable)
    except ComputeError:
        if not (portable and isinstance(evidence, WrongSum)):
            raise
        report = _recomputed(path, threads, False)  # This machine may lack the portable kernels.
    numeric_class = evidence.claim.numeric_class
    if isinstance(evidence, WrongSum) and "distance" in report:
        return _judge_distance(evidence, report["distance"], report["may_be_rounding"])
    if report["numeric_class"] != numeric_class:
        return _not_compared(
            f"this machine has numeric class {report['numeric_class'][:8]}, and the step was computed by class "
            f"{numeric_class[:8]}: check it on a machine with the same processor and torch (`dcnr doctor` shows both)"
        )
    return {"result": WRONG if report["differences"] else NOT_WRONG, "differences": report["differences"]}


def _recomputed(path: Path, threads: int, portable: bool, kernels: dict[str, str] | None = None) -> Any:
    (report,) = run_child(
        "dcnr.cli.verification.evidence_child", [path, threads, int(portable)], threads, portable, kernels
    )
    return report


def _judge_distance(evidence: WrongSum, distance: float, may_be_rounding: bool) -> dict[str, Any]:
    """Returns the verdict on a sum of a mixed session, from its ``distance`` to this machine's as a multiple of the tolerance."""
    claimed = evidence.claim
    difference = f"the sum of the gradients or a loss, by {distance:.3g} times the tolerance"
    if not may_be_rounding:
        return {"result": WRONG, "differences": [difference], "distance": distance}
    if evidence.claimed and not any(other.shares_bits(claimed) for other in evidence.others):
        return {"result": NOT_WRONG, "differences": [], "distance": distance}
    return _not_compared(
        f"rounding may explain what this machine can compare, and the bits need a machine of numeric class {claimed.numeric_class[:8]}"
    ) | {"distance": distance}


def _not_compared(reason: str) -> dict[str, Any]:
    return {"result": NOT_COMPARED, "reason": reason}


def _compare_response(evidence: WrongResponse, computed: ResponseReceipt) -> dict[str, Any]:
    """Returns the verdict on the accused PNode, from this machine's audit of its response."""
    answer = evidence.answer
    if not (host := wrong_host(answer, computed)):
        return {"result": NOT_WRONG, "differences": []}
    stage, at = answer.hosts.index(host) + 1, first_wrong(answer, computed)
    if host != evidence.accused:
        return _not_compared(f"it accuses another PNode than that of the first wrong pipeline stage, {host[:12]}")
    wrong = [f"token {at + 1} is {answer.tokens[at]}, expected {computed.tokens[at]}"] if at >= 0 else []
    if answer.stages is None:
        return {"result": WRONG, "differences": wrong}
    output = f"the output of pipeline stage {stage} of {len(answer.hosts)}"
    return {"result": WRONG, "differences": [output, *wrong], "stage": stage}


def _judge_response(evidence: WrongResponse, *, complete: bool, path: Path) -> dict[str, Any]:

    if not complete:
        return _not_compared("it does not contain the weights, which are too large or not stored any more")
    answer, model = evidence.answer, analyse(from_canonical_json(evidence.definition))
    for threads in dict.fromkeys(threads_for(model, most) for most in SERVING_THREADS):
        report = _recomputed(path, threads, False, variables(threads))  # Not a fork, which would have torch in memory.
        if report["serving_class"] == answer.serving_class:
            computed = answer.audited(
                PeerId(""), answer.serving_class, answer.vocabulary, report["tokens"], report["cuts"]
            )
            return _compare_response(evidence, computed)
    return _not_compared(
        f"the response was computed by serving class {answer.serving_class}, which this machine does not have: check it on a machine "
        "with the same version of DCNR and, if the model runs in torch, the same processor and torch"
    )
