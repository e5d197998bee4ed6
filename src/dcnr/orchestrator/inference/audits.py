"""Audits of inference: other PNodes resample a random share of the responses of untrusted PNodes.

Clients report the signed receipts, and only then are responses drawn for an audit, so no PNode can predict it. The rule is that of training
(:func:`dcnr.trust.verdict.decided`), and so are the consequences: quarantine, and evidence that everybody can check.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from dcnr.errors import ProtocolError
from dcnr.flow import Asked, Flow
from dcnr.ids import SERVING, Instance, PeerId, SessionId, Sha256, sha256_of
from dcnr.machine import Instant
from dcnr.membership.identity import peer_of
from dcnr.membership.roster import Node
from dcnr.orchestrator.audit.auditors import Auditors
from dcnr.orchestrator.community.admissions import Admissions
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.models import ServedModels
from dcnr.orchestrator.inference.replicas import ReplicaSet
from dcnr.protocol import messages as m
from dcnr.protocol.inference import FINGERPRINT_DIGITS
from dcnr.training.recipe import MIN_TOKENS
from dcnr.trust.ledger import SettledWork
from dcnr.trust.responses import ResponseReceipt, WrongResponse, first_wrong
from dcnr.trust.verdict import FAILED, PASSED, UNAUDITED, decided

AUDITORS_MOST = 4
"""Number of auditors after whose disagreement an audit ends without a result."""
_SESSION_ID_DIGITS = 32
"""Digits of a response's id that stand for a session's id in the ledger."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Resampled:
    """An auditor's signed receipt, with the tokens that it has resampled."""

    receipt: ResponseReceipt
    signed: m.Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class Contradiction:
    """An inference response for which at least one auditor has resampled other tokens."""

    response: ResponseReceipt
    signed: m.Signed
    """The receipt of the response, as its PNode has signed it."""
    results: tuple[Resampled, ...]
    """The results of all auditors, including those that agree with the response."""
    weights: ModelVersion
    proven: bool
    """Whether the results suffice to accuse the PNode."""


class ResponseAudits:
    """An orchestrator's audits of inference responses. ``contradicted`` acts on an audit that ends with a contradiction, and returns the id
    of the evidence, or '' if it accuses nobody."""

    def __init__(
        self,
        effects: Effects,
        auditors: Auditors,
        models: ServedModels,
        admissions: Admissions,
        distrust: Distrust,
        contradicted: Callable[[Contradiction], Sha256],
    ) -> None:
        self._effects, self._auditors, self._models = effects, auditors, models
        self._admissions, self._distrust = admissions, distrust
        self._contradicted = contradicted
        self._audited: set[Sha256] = set()
        """Ids of the responses whose audits are in progress."""
        self._asked: dict[PeerId, tuple[Sha256, Callable[[m.AnswerAudited | None], None]]] = {}
        """Per busy auditor, the hash of the receipt that it resamples, and the callback for its reply."""

    async def report(self, message: m.ReportAnswer) -> m.AnswerReported:
        """Takes a client's report of a receipt, and may start an audit. Raises :class:`ProtocolError` if the PNode has not signed it."""
        effects, signed = self._effects, message.receipt
        response = await self._verified(signed)
        served, limits = self._models.served(response.serving), effects.limits
        drawn = int(effects.draw_key(), 16) < limits.response_audit_share * 2**128
        if (
            drawn
            and served is not None
            and response.tokens
            and not response.audit
            and response.id not in self._audited
            and len(self._audited) < limits.max_response_audits
            and response.peer in effects.nodes
            and response.peer not in effects.nodes.distrusted
            and not effects.nodes[response.peer].quarantine
            and not self._auditors.is_trusted(response.peer)
        ):
            self._audited.add(response.id)
            effects.flows.start(self._audit(response, signed, served))
        return m.AnswerReported()

    async def _verified(self, signed: m.Signed) -> ResponseReceipt:
        """Parses a receipt. Raises :class:`ProtocolError` unless its PNode has signed it."""
        response = ResponseReceipt.from_bytes(signed.body)
        response.check(signed, self._effects.verify)
        if peer_of(signed.key) != response.peer:  # Ids of the first release do not follow from the key.
            key, _ = await self._admissions.member(response.peer)
            if key != signed.key.hex():
                raise ProtocolError(f"PNode {response.peer[:12]} has another key")
        return response

    async def accept_finding(
        self, receipts: Sequence[m.Signed], weights: ModelVersion, certifies: Callable[[PeerId], Flow[bool]]
    ) -> None:
        """Quarantines a PNode after an audit at a standby, if the signed receipts prove it wrong: its own, and then the auditors'.
        Distrusts it if they decide nothing, but a trusted auditor contradicts it. Otherwise raises :class:`ProtocolError`."""
        response, results = await self._verified(receipts[0]), dict[PeerId, Resampled]()
        for signed in receipts[1 : 1 + AUDITORS_MOST]:
            auditor = (await self._verified(signed)).peer
            if auditor == response.peer:
                continue
            reply = m.AnswerAudited(answer=response.id, receipt=(signed,))
            if (result := self._check_reply(response, auditor, reply)) is not None:
                results[auditor] = result
        trusted = [auditor for auditor in results if await certifies(auditor)]
        same_model = weights.id[:FINGERPRINT_DIGITS] == response.serving[:FINGERPRINT_DIGITS]
        verdict = _verdict(response, list(results.values()), trusted.__contains__)
        if not same_model or verdict == PASSED or not _differing(response, (results[peer] for peer in trusted)):
            raise ProtocolError(f"the receipts do not prove that PNode {response.peer[:12]} was wrong")
        if verdict != FAILED:
            self._auditors.suspect(response.peer)
            await self._distrust.begin(response.peer, response.id)
        elif not self._auditors.has_failed(response.peer, _session_of(response)):
            contradiction = Contradiction(
                response=response, signed=receipts[0], results=tuple(results.values()), weights=weights, proven=True
            )
            self.accuse(contradiction)

    def heard(self, peer: PeerId, message: m.AnswerAudited) -> None:
        """Passes an auditor's result, or refusal, to the audit that waits for it."""
        if peer in self._asked and self._asked[peer][0] == message.answer:
            self._asked[peer][1](message)

    async def _audit(self, response: ResponseReceipt, signed: m.Signed, served: ReplicaSet) -> None:
        is_trusted, results = self._auditors.is_trusted, list[Resampled]()
        asked, distrust_key = [response.peer], ""
        while not (result := _verdict(response, results, is_trusted)):
            auditor = await self._find_auditor(response, served, asked, disputed=bool(distrust_key))
            if auditor is None:
                break
            asked.append(auditor)
            if (computed := self._check_reply(response, auditor, await self._resample(auditor, signed.body))) is None:
                continue
            results.append(computed)
            if not distrust_key and first_wrong(response, computed.receipt) >= 0:
                # The PNode gets no requests until this is decided.
                distrust_key = await self._distrust.begin(response.peer, response.id)
        self._audited.discard(response.id)
        evidence, reason = Sha256(""), ""
        if distrust_key and result != PASSED:
            contradiction = Contradiction(
                response=response,
                signed=signed,
                results=tuple(results),
                weights=served.weights,
                proven=result == FAILED,
            )
            evidence = self._contradicted(contradiction)
        if result == PASSED and distrust_key:
            await self._distrust.clear(distrust_key)
            self._auditors.suspect(*(each.receipt.peer for each in results if first_wrong(response, each.receipt) >= 0))
        elif distrust_key and not result:
            self._auditors.suspect(response.peer)
            reason = "a trusted PNode has drawn other tokens, and nobody else could decide, so nobody was accused"
        elif not result:
            reason = "no trusted PNode of its serving class could compute it"
        data = {
            "peer": response.peer,
            "model": served.weights.name,
            "result": result or UNAUDITED,
            "auditors": [each.receipt.peer for each in results],
            "reason": reason,
            "evidence": evidence,
        }
        self._effects.emit("answer_audited", None, data)

    def accuse(self, contradiction: Contradiction) -> Sha256:
        """Quarantines the PNode whose response is proven wrong. Returns the id of the evidence."""
        response, weights = contradiction.response, contradiction.weights
        others = _differing(response, contradiction.results)
        states = weights.manifest.states
        wrong = WrongResponse(
            receipt=contradiction.signed,
            auditors=others,
            definition=weights.definition,
            rewrites=weights.source.record.rewrites,
            precision=weights.precision,
            source=weights.source.id,
            states=weights.states,
        )
        size_bytes = sum(state.size_bytes for state in states.values())
        evidence = self._auditors.archive.keep_answer(wrong, weights.source.id, size_bytes)
        work = SettledWork(
            peer=response.peer,
            session=_session_of(response),
            instance=Instance(0),
            first=1,
            last=1,
            flops=0,
            result=FAILED,
            auditors=tuple(ResponseReceipt.from_bytes(other.body).peer for other in others),
            evidence=evidence,
        )
        self._auditors.settle([work])
        return evidence

    # --- auditors -------------------------------------------------------------------------------------------

    async def _find_auditor(
        self, response: ResponseReceipt, served: ReplicaSet, asked: Sequence[PeerId], *, disputed: bool
    ) -> PeerId | None:
        """Waits for an idle auditor with the model. The first must be trusted; in a dispute any PNode of a further operator, or of none,
        will do."""
        effects, nodes = self._effects, self._effects.nodes
        if len(asked) > AUDITORS_MOST:
            return None
        operators = {nodes[peer].operator for peer in asked if peer in nodes} - {""}
        needed = {MIN_TOKENS} if response.min_tokens else set()
        needed |= {response.constraint.feature} if response.constraint else set()

        def suits(peer: PeerId, node: Node) -> bool:
            trusted = node.operator not in operators if node.operator else disputed
            able = needed.issubset(node.capabilities.features)
            if not (trusted and able and node.available) or peer in asked or peer in nodes.distrusted:
                return False
            return served.weights.need.context_on(node, effects) >= len(response.prompt) + len(response.tokens)

        end, loading = Instant(effects.awake + effects.limits.auditor_patience_s), False
        while True:
            suitable = [peer for peer, node in nodes.items() if suits(peer, node)]
            having = [peer for peer in suitable if _serves(nodes[peer], response)]
            if free := [peer for peer in having if peer not in self._asked]:
                return min(free, key=lambda peer: (not nodes[peer].operator, peer))
            if effects.reached(end):
                return None
            if not having and not loading and self._models.served(response.serving) is served:
                loading = served.load_another(suitable)
            await effects.pause(effects.limits.heartbeat_interval_s)

    def _resample(self, auditor: PeerId, receipt: bytes) -> Asked[m.AnswerAudited | None]:
        """Sends a receipt to an auditor, and waits for the reply; ``None`` = the deadline has passed."""

        def ask(then: Callable[[m.AnswerAudited | None], None]) -> None:
            def over(reply: m.AnswerAudited | None) -> None:
                if self._asked.get(auditor) == running:
                    del self._asked[auditor]
                    then(reply)

            running = self._asked[auditor] = sha256_of(receipt), over
            self._effects.send(auditor, m.AuditAnswer(receipt=receipt))
            self._effects.after(self._effects.limits.audit_silence_s, lambda: over(None))

        return Asked(ask)

    def _check_reply(
        self, response: ResponseReceipt, auditor: PeerId, reply: m.AnswerAudited | None
    ) -> Resampled | None:
        """Verifies an auditor's reply; ``None`` = it is not a valid resampling of this response."""
        if reply is None or not reply.receipt:
            return None
        signed = reply.receipt[0]
        try:
            receipt = ResponseReceipt.from_bytes(signed.body)
            receipt.check(signed, self._effects.verify)
        except ProtocolError:
            return None
        same = receipt.serving_class == response.serving_class and len(receipt.tokens) == len(response.tokens)
        belongs = (receipt.peer, receipt.audit, receipt.vocabulary) == (auditor, response.id, response.vocabulary)
        return Resampled(receipt=receipt, signed=signed) if same and belongs else None


def _verdict(response: ResponseReceipt, results: Sequence[Resampled], is_trusted: Callable[[PeerId], bool]) -> str:
    return decided(
        results,
        lambda each: first_wrong(response, each.receipt) >= 0,
        lambda each, other: each.receipt.tokens == other.receipt.tokens,
        lambda each: is_trusted(each.receipt.peer),
    )


def _differing(response: ResponseReceipt, results: Iterable[Resampled]) -> tuple[m.Signed, ...]:
    """Returns the receipts of the auditors that have sampled other tokens than the response has."""
    return tuple(each.signed for each in results if first_wrong(response, each.receipt) >= 0)


def _session_of(response: ResponseReceipt) -> SessionId:
    """Returns the id under which the ledger records the audit of a response."""
    return SessionId(f"{SERVING}{response.id[:_SESSION_ID_DIGITS]}")


def _serves(node: Node, response: ResponseReceipt) -> bool:
    """Whether a PNode has a ready replica of the response's model, in the same serving class."""
    return any(
        (state.serving, state.serving_class, state.state) == (response.serving, response.serving_class, "ready")
        for state in node.servings
    )
