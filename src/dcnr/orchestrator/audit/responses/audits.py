"""Validation of inference: a trusted PNode resamples each piece of an untrusted PNode's response, before its client shows it.

The consequences of a wrong one are those of training: distrust, quarantine, and evidence, which is as private as the request.

A PNode has its receipts before its clients, and can report them or invented ones itself. So each member's reports have their own audits
and verdicts, which no other member can change.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.ledger import SettledWork
from dcnr.community.trust.readers import TRUSTED_DATA, Privacy
from dcnr.community.trust.responses import ResponseReceipt, WrongResponse
from dcnr.community.trust.verdict import FAILED, PASSED, UNAUDITED
from dcnr.errors import ProtocolError, Unavailable
from dcnr.ids import SERVING, Instance, PeerId, SessionId, Sha256, sha256_of
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.audit.responses.audit_queue import FULL, AuditQueue, QueuedAudit
from dcnr.orchestrator.audit.responses.auditor_set import AuditNeeds
from dcnr.orchestrator.audit.responses.findings import Finding
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.demand import check_asker
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.protocol import messages as m
from dcnr.protocol.machine.flow import Asked, Flow
from dcnr.protocol.messages.inference import CHECKED, PENDING, UNCHECKED, VERDICT_POLL_S, WRONG, callers_salt

AUDITORS_MOST = 4
"""Number of results after whose disagreement an audit ends without a result."""
_ATTEMPTS = 3
"""Number of times that one auditor is asked for a response. Its process may have restarted."""
_VERDICT_TTL_S = 30.0
"""Time for which the verdict of a finished audit is kept for the client's next poll."""
_SESSION_ID_DIGITS = 32
"""Digits of a response's id that stand for a session's id in the ledger."""

_Report = tuple[Sha256, str]
"""The id of a response, and the member who has reported it."""


@dataclass(slots=True, kw_only=True)
class _Audit:
    """A running audit, with the long polls that wait for its verdict."""

    finding: Finding
    queued: QueuedAudit
    counted: list[PeerId]
    """The hosts for which the audit counts as a response; none for the pieces after the first."""
    distrust_keys: dict[PeerId, str] = field(default_factory=dict)
    polls: list[Callable[[None], None]] = field(default_factory=list)

    @property
    def report(self) -> _Report:
        return self.queued.id, self.queued.reporter


class ResponseAudits:
    """An orchestrator's audits of inference responses. ``contradicted`` acts on an audit that ends with a contradiction, and returns the id
    of the evidence, or '' if it accuses nobody."""

    def __init__(
        self,
        effects: Effects,
        auditors: Auditors,
        queue: AuditQueue,
        admissions: Admissions,
        distrust: Distrust,
        contradicted: Callable[[Finding], Flow[Sha256]],
    ) -> None:
        self._effects, self._auditors, self._queue = effects, auditors, queue
        self._admissions, self._distrust = admissions, distrust
        self._contradicted = contradicted
        self.evidence_stored: Callable[[Sha256, WrongResponse], None] = lambda id, evidence: None
        """Called with each piece of evidence when it is in the store. Its person may have been erased meanwhile."""
        self._running: dict[_Report, _Audit] = {}
        self._verdicts: dict[_Report, m.AnswerReported] = {}

    # --- clients --------------------------------------------------------------------------------------------

    async def report(self, message: m.ReportAnswer) -> m.AnswerReported:
        """Takes a client's report of a receipt, and may wait for the verdict. Raises :class:`ProtocolError` if a signature is wrong,
        :class:`Refused` if the client may not read the weights, and :class:`Unavailable` for an unknown model, because after a restart the
        report may arrive before the client's subscription."""
        report = sha256_of(message.receipt.body), message.reporter
        if not self._knows(report):
            if not (response := ResponseReceipt.from_bytes(message.receipt.body)).tokens:
                self._queue.prefill(self._queued(response, message))
                return m.AnswerReported()
            await self._verified(message.receipt)
            queued = self._queued(response, message)
            if response.audit:
                return m.AnswerReported(result=UNCHECKED, reason="it is not the receipt of a response")
            if all(map(self._auditors.is_trusted, response.hosts)):
                return m.AnswerReported(result=CHECKED)
            if not self._knows(report):  # The verification may have waited for the store.
                self._start(response, message, queued)
        if report in self._verdicts:
            return self._verdicts[report]
        return await self._poll(self._running[report]) if message.wait else m.AnswerReported()

    def _knows(self, report: _Report) -> bool:
        return report in self._running or report in self._verdicts

    def _queued(self, response: ResponseReceipt, message: m.ReportAnswer) -> QueuedAudit:
        model = self._queue.models.get(response.model)
        if model is None or not model.takes_reports:
            raise Unavailable("it is no response of a model that is served here")
        check_asker(message.reader, model.weights.source)  # A verdict confirms a guess of the model's output.
        return QueuedAudit(
            id=response.id,
            opening=response.opening.id,
            receipt=message.receipt.body,
            cache_salt=callers_salt(message.reporter, message.cache_salt),
            privacy=message.privacy or TRUSTED_DATA,
            model=model,
            needs=AuditNeeds.of(response),
            reporter=message.reporter,
        )

    def _start(self, response: ResponseReceipt, message: m.ReportAnswer, queued: QueuedAudit) -> None:
        nodes, weights = self._effects.nodes, queued.model.weights
        counted = [] if message.continues else [host for host in response.hosts if host in nodes]
        nodes.responses_reported.update(counted)
        finding = Finding(response=response, signed=message.receipt, weights=weights, privacy=queued.privacy)
        audit = self._running[queued.id, queued.reporter] = _Audit(finding=finding, queued=queued, counted=counted)
        self._effects.flows.start(self._audit(audit))

    async def _poll(self, audit: _Audit) -> m.AnswerReported:
        def wait(then: Callable[[None], None]) -> None:
            audit.polls.append(then)
            self._effects.after(VERDICT_POLL_S, lambda: audit.polls.pop(0)(None))

        await Asked(wait)
        # The audit goes on waiting for an auditor, but no person should.
        obstacle = audit.queued.obstacle
        undecided = m.AnswerReported(result=UNCHECKED if obstacle else PENDING, reason=obstacle)
        return self._verdicts.get(audit.report, undecided)

    def _announce(self, audit: _Audit, result: str, reason: str = "") -> None:
        """Gives clients the verdict on a response. The first one stays."""
        self._verdicts.setdefault(audit.report, m.AnswerReported(result=result, reason=reason))
        for resume in audit.polls:
            resume(None)

    async def _verified(self, signed: m.Signed) -> ResponseReceipt:
        """Parses a receipt. Raises :class:`ProtocolError` unless its PNode and all stages have signed it."""
        response = ResponseReceipt.from_bytes(signed.body)
        response.check(signed, self._effects.verify)
        stages = zip(response.hosts, response.stages.statements, strict=True) if response.stages else ()
        for peer, statement in ((response.peer, signed), *stages):
            if peer_of(statement.key) != peer:  # Ids of the first release do not follow from the key.
                key, _ = await self._admissions.member(peer)
                if key != statement.key.hex():
                    raise ProtocolError(f"PNode {peer[:12]} has another key")
        return response

    # --- one audit ------------------------------------------------------------------------------------------

    async def _audit(self, audit: _Audit) -> None:
        finding, weights = audit.finding, audit.finding.weights
        if evader := finding.evader:
            reason = "has signed another vocabulary than that of the model"
            # No queue limits these reports, so they must not fill the store.
            if evader in self._effects.nodes.distrusted:
                self._announce(audit, WRONG, f"PNode {evader[:12]} {reason}")
            else:
                await self._exclude(audit, evader, reason)
            reason = f"it {reason}"
        else:
            pinned = [] if weights.source.session is None else weights.source.session.commits.held
            pinned.append(weights.step)
            reason = await self._ask_auditors(audit)
            pinned.remove(weights.step)
            if reason == FULL and not finding.results:
                self._defer(audit)
                return
        self._announce(audit, CHECKED if finding.verdict == PASSED else UNCHECKED, reason)
        await self._conclude(audit, reason)
        del self._running[audit.report]
        self._effects.after(_VERDICT_TTL_S, partial(self._verdicts.__delitem__, audit.report))

    def _defer(self, audit: _Audit) -> None:
        """Forgets an audit for which the queue has no room. Its client holds the tokens back, and its next poll reports it anew."""
        nodes = self._effects.nodes
        del self._running[audit.report]
        nodes.responses_reported -= Counter(audit.counted)

    async def _ask_auditors(self, audit: _Audit) -> str:
        """Asks one auditor after another until they decide. Returns why the last one has given no result, or ''."""
        finding, queued, nodes = audit.finding, audit.queued, self._effects.nodes
        failures = Counter[PeerId]()
        while not finding.verdict and len(finding.results) < AUDITORS_MOST:
            if failures.total() >= _ATTEMPTS * AUDITORS_MOST or any(map(self._is_quarantined, finding.contradicted)):
                return queued.refusal
            if queued.disputed:
                self._prepare_second_opinion(audit)
            if isinstance(outcome := await self._queue.ask(queued), str):
                return outcome
            auditor, reply = outcome
            trusted = self._auditors.is_trusted(auditor)
            counts = reply.receipt and (trusted or queued.disputed)
            if (result := finding.add(auditor, reply.receipt[0], trusted=trusted) if counts else None) is None:
                # The errors of a grammar quote it, and refusals appear in events and in the status.
                why = "it cannot use the grammar" if finding.response.tokenizer else reply.reason
                queued.refusal = f"PNode {auditor[:12]} has not audited it: {why or 'its receipt is invalid':.200}"
                failures[auditor] += 1
                if failures[auditor] == _ATTEMPTS:
                    queued.excluded.add(auditor)
                    if not finding.results and auditor in nodes:
                        queued.model.refusals.append((nodes[auditor].descriptor, queued.refusal))
                await self._effects.pause(self._effects.limits.resend_after_s)
                continue
            queued.model.refusals.clear()
            if not queued.disputed:
                nodes.responses_checked.update(audit.counted)
                nodes.responses_wrong.update({result.wrong} & nodes.keys())
            if not trusted:
                queued.excluded.add(auditor)
            elif result.wrong and result.wrong not in audit.distrust_keys:
                queued.disputed = True
                await self._exclude(audit, result.wrong, "has computed something else than a trusted auditor")
        return ""

    def _prepare_second_opinion(self, audit: _Audit) -> None:
        """Chooses the most independent auditors that may read a disputed response: not of the operators who have audited it, or else other
        PNodes of theirs. If there are none, a trusted auditor repeats its audit, for which a new salt keeps it from using its caches."""
        queued, nodes = audit.queued, self._effects.nodes
        asked = {
            each.receipt.peer for each in audit.finding.results if each.trusted and each.wrong != each.receipt.peer
        }
        operators = {nodes[peer].operator for peer in asked if peer in nodes} - {""}
        queued.cache_salt = self._effects.draw_key()
        choices: list[set[str]] = [{*asked, *operators}, {*asked}, set()]
        for queued.avoided in choices:
            if self._queue.has_auditor(queued):
                return

    def _is_quarantined(self, peer: PeerId) -> bool:
        return peer in self._effects.nodes and bool(self._effects.nodes[peer].quarantine)

    async def _exclude(self, audit: _Audit, peer: PeerId, fault: str) -> None:
        """Distrusts a PNode, and then tells clients that its response is wrong."""
        audit.queued.excluded.add(peer)
        audit.distrust_keys[peer] = await self._distrust.begin(peer, audit.finding.response.id)
        self._announce(audit, WRONG, f"PNode {peer[:12]} {fault}")

    async def _conclude(self, audit: _Audit, reason: str) -> None:
        finding, verdict, evidence = audit.finding, audit.finding.verdict, Sha256("")
        accused = proof.accused if verdict == FAILED and (proof := finding.evidence) else ""
        if finding.contradicted and verdict != PASSED:
            evidence = await self._contradicted(finding)
        if verdict:
            for peer, key in audit.distrust_keys.items():
                if peer != accused:
                    await self._distrust.clear(key)
            self._auditors.suspect(*(each.receipt.peer for each in finding.results if each.wrong != accused))
        elif finding.contradicted:
            self._auditors.suspect(*finding.contradicted)
            reason = "a trusted PNode has got another result, and nobody else has decided, so nobody was accused"
        if verdict == PASSED and not audit.distrust_keys:
            return  # Each response has many pieces, which would flood the event log.
        data = {
            "peer": accused or next(iter(audit.distrust_keys), finding.response.peer),
            "model": finding.weights.name,
            "result": verdict or UNAUDITED,
            "auditors": finding.auditors,
            "reason": reason,
            "evidence": evidence,
        }
        self._effects.emit("answer_audited", None, data)

    # --- accusations ----------------------------------------------------------------------------------------

    async def accept_finding(
        self,
        receipts: Sequence[m.Signed],
        weights: ModelVersion,
        privacy: Privacy,
        certifies: Callable[[PeerId], Flow[bool]],
    ) -> None:
        """Quarantines a PNode after an audit at a standby, if the signed receipts prove it wrong: the response's, and then the auditors'.
        Distrusts it if they decide nothing, but a trusted auditor contradicts it. Otherwise raises :class:`ProtocolError`."""
        response = await self._verified(receipts[0])
        finding = Finding(response=response, signed=receipts[0], weights=weights, privacy=privacy)
        for signed in receipts[1 : 1 + AUDITORS_MOST]:
            auditor = (await self._verified(signed)).peer
            finding.add(auditor, signed, trusted=await certifies(auditor))
        valid = response.model == weights.id and not response.audit
        if not valid or finding.verdict == PASSED or not finding.contradicted:
            raise ProtocolError(f"the receipts do not prove that PNode {response.peer[:12]} was wrong")
        if finding.verdict == FAILED:
            self.accuse(finding)
            return
        for peer in finding.contradicted:
            self._auditors.suspect(peer)
            await self._distrust.begin(peer, response.id)

    def accuse(self, finding: Finding) -> Sha256:
        """Quarantines the PNode that a finding proves wrong. Returns the id of the evidence, or ''."""
        if (evidence := finding.evidence) is None:
            return Sha256("")
        return self.publish(evidence, sum(state.size_bytes for state in finding.weights.manifest.states.values()))

    def publish(self, evidence: WrongResponse, size_bytes: int) -> Sha256:
        """Quarantines the accused PNode, and returns the id of the evidence; '' = it is quarantined, or has been for this response."""
        session = SessionId(f"{SERVING}{evidence.answer.id[:_SESSION_ID_DIGITS]}")
        if self._is_quarantined(evidence.accused) or self._auditors.has_failed(evidence.accused, session):
            return Sha256("")
        work = SettledWork(
            peer=evidence.accused,
            session=session,
            instance=Instance(0),
            first=1,
            last=1,
            flops=0,
            result=FAILED,
            auditors=tuple(dict.fromkeys(other.peer for other in evidence.others)),
            evidence=self._auditors.archive.keep_answer(evidence, size_bytes, self.evidence_stored),
        )
        self._auditors.settle([work])
        return work.evidence
