"""The finding of a response's audit: what follows from its auditors' receipts, by the rule of :func:`dcnr.community.trust.verdict.decided`."""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.community.trust.readers import Privacy, strictest
from dcnr.community.trust.responses import ResponseReceipt, WrongResponse, wrong_host
from dcnr.community.trust.verdict import FAILED, decided
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.protocol import messages as m


@dataclass(frozen=True, slots=True, kw_only=True)
class Resampled:
    """An auditor's signed receipt, with the tokens that it has resampled."""

    receipt: ResponseReceipt
    signed: m.Signed
    trusted: bool
    wrong: PeerId
    """The PNode that the auditor contradicts; '' = none."""

    def agrees(self, other: Resampled) -> bool:
        return (self.receipt.tokens, self.receipt.cuts) == (other.receipt.tokens, other.receipt.cuts)


@dataclass(slots=True, kw_only=True)
class Finding:
    """An inference response with the results of its auditors so far."""

    response: ResponseReceipt
    signed: m.Signed
    """The receipt of the response, as its PNode has signed it."""
    weights: ModelVersion
    privacy: Privacy
    """The privacy of the request."""
    results: list[Resampled] = field(default_factory=list)
    """An untrusted auditor has at most one. A trusted one has two if it has repeated its audit."""

    @property
    def auditors(self) -> list[PeerId]:
        return list(dict.fromkeys(each.receipt.peer for each in self.results))

    def add(self, auditor: PeerId, signed: m.Signed, *, trusted: bool) -> Resampled | None:
        """Verifies and records an auditor's receipt; ``None`` = it is not a valid resampling of this response."""
        try:
            receipt = ResponseReceipt.from_bytes(signed.body)
            receipt.check(signed, self.weights.effects.verify)
        except ProtocolError:
            return None
        if receipt.peer != auditor or not receipt.is_audit_of(self.response) or not self._can_sample(receipt):
            return None
        if auditor in self.auditors and not trusted:
            return None
        wrong = wrong_host(self.response, receipt)
        self.results.append(Resampled(receipt=receipt, signed=signed, trusted=trusted, wrong=wrong))
        return self.results[-1]

    def _can_sample(self, receipt: ResponseReceipt) -> bool:
        model = self.weights.model
        logits = model.vnodes[model.results[0].node_id].outputs[model.results[0].slot_id].shape[-1]
        return all(0 <= token < logits for token in receipt.tokens)

    @property
    def evader(self) -> PeerId:
        """The PNode that has signed what no auditor would recompute: another vocabulary than the model's, or a token beyond it; or ''."""
        if self.response.vocabulary != self.weights.vocabulary:
            return self.response.peer
        return PeerId("") if self._can_sample(self.response) else self.response.hosts[-1]

    @property
    def contradicted(self) -> list[PeerId]:
        """The PNodes that trusted auditors contradict."""
        return list(dict.fromkeys(each.wrong for each in self.results if each.trusted and each.wrong))

    @property
    def verdict(self) -> str:
        """``PASSED``, ``FAILED``, or '' if another auditor is needed."""
        verdict = decided(self.results, lambda each: bool(each.wrong), Resampled.agrees, lambda each: each.trusted)
        return "" if verdict == FAILED and self.evidence is None else verdict

    @property
    def evidence(self) -> WrongResponse | None:
        """The evidence, if a trusted audit and another one agree against a PNode. A stage's audit of itself is no part of it."""
        weights = self.weights
        accusers = [each for each in self.results if each.wrong not in ("", each.receipt.peer)]
        for accuser in accusers:
            agreeing = tuple(each.signed for each in accusers if each.agrees(accuser))
            if accuser.trusted and len(agreeing) > 1:
                return WrongResponse(
                    receipt=self.signed,
                    auditors=agreeing,
                    definition=weights.definition,
                    rewrites=weights.rewrites,
                    precision=weights.precision,
                    source=weights.origin,
                    states=weights.states,
                    privacy=strictest(self.privacy, weights.source.privacy),
                    person=self.privacy.person,
                )
        return None
