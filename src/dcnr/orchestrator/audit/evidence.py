"""The evidence of wrong results in the store::

    community/evidence/<20 digits>           the ids of all evidence, in its order
    community/evidence/<id>/<id>.json        a signed description (:class:`dcnr.community.trust.evidence.Evidence`,
                                             :class:`dcnr.community.trust.responses.WrongResponse` or :class:`dcnr.community.trust.sums.WrongSum`)
    community/evidence/<id>/<sha256>.bin     what had entered the wrong step: states, examples, tensors

An auditor stores the objects below its own session, from where they are copied. Frozen weights, and those of a served model
that exceed ``evidence_bytes``, are only named: they stay with their release.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from dcnr.community.membership.identity import is_signed
from dcnr.community.trust.draws import Draw
from dcnr.community.trust.evidence import PREFIX, Evidence, description_key, exhibit_key, seal
from dcnr.community.trust.receipts import RECEIPT, StepReceipt
from dcnr.community.trust.responses import WrongResponse
from dcnr.community.trust.sums import WrongSum
from dcnr.community.trust.verdict import AuditorOutcome
from dcnr.errors import ProtocolError
from dcnr.ids import PeerId, SessionId, Sha256, VNodeId, sha256_of
from dcnr.model.graph import Definition, canonical_json, json_bytes
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.orchestrator.deletion import remove
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.shared_log import SharedLog
from dcnr.protocol.machine import StoreDelete
from dcnr.protocol.messages.base import Signed
from dcnr.protocol.session.log import SessionState, object_key
from dcnr.protocol.session.record import Record


@dataclass(frozen=True, slots=True, kw_only=True)
class Accusation:
    """The material for evidence of a wrong result. ``receipts``: the accused PNode's for the wrong step and, if known, for the one before.
    ``others``: the receipts of PNodes that computed the step with another result."""

    state: SessionState
    """Session state with the placement in which the accused PNode computed the stage of ``host``."""
    host: PeerId
    definition: Definition
    record: Record
    """The session's record without later extensions: the session's id follows from it."""
    receipts: Sequence[Signed]
    later: Sequence[Signed] = ()
    """The accused PNode's receipts of the steps after the wrong one."""
    others: Sequence[Signed] = ()
    draws: Sequence[Draw] = ()
    stored: Sequence[Signed] = ()
    """The accused PNode's signed statement that it has stored a state other than the one in its receipt."""
    frozen: Collection[VNodeId] = ()
    """The model's frozen VNodes, whose objects are not copied into the evidence."""


class EvidenceArchive:
    """Stores evidence of wrong results with its input objects, and deletes the oldest beyond the limits on count and size."""

    def __init__(self, effects: Effects) -> None:
        self._effects = effects
        self._shared_log = SharedLog(effects, lambda number: f"{PREFIX}{number:020d}", self._take)
        self._kept: list[tuple[str, int]] = []
        """Id and size in bytes of each piece of evidence that stays in the store, the newest last."""
        self._old: set[str] = set()
        """Ids of the evidence that is to be deleted."""
        self._when_stored: dict[Sha256, Callable[[], None]] = {}
        self._copying: Counter[SessionId] = Counter()
        self._copied: dict[SessionId, set[str]] = {}

    def keep(self, accusation: Accusation, outcomes: Sequence[AuditorOutcome]) -> Sha256:
        """Store the evidence of a wrong result, and return its id; '' = what the PNode has signed proves nothing. ``outcomes``: one of
        the auditors may have stored the objects."""
        effects, state = self._effects, accusation.state
        assert effects.signer is not None
        claim = StepReceipt.from_bytes(accusation.receipts[-1].body)
        session = claim.session
        spots = {v: claim.peer if peer == accusation.host else peer for v, peer in state.spots().items()}
        threads, portable = self._settings(claim.numeric_class)
        evidence = Evidence(
            receipt=accusation.receipts[-1],
            before=tuple(accusation.receipts[:-1]) if claim.previous else (),
            later=self._needed(accusation),
            auditors=tuple(accusation.others),
            record=accusation.record.to_bytes(),
            extensions=state.extensions,
            definition=canonical_json(accusation.definition),
            placement=spots,
            threads=threads,
            portable=portable,
            draws=tuple(draw.to_bytes().decode() for draw in accusation.draws),
            stored=tuple(accusation.stored),
        )
        try:
            evidence.check(effects.verify)
        except ProtocolError as error:
            effects.emit("evidence_refused", session, {"peer": claim.peer, "reason": str(error)})
            self.discard(outcomes)
            return Sha256("")
        stored = {sha256: (outcome.audit, size) for outcome in outcomes for sha256, size in outcome.stored.items()}
        # States from before the first step may be in the store as objects of the session.
        pairs = {sha256: stored.get(sha256, (session, 0)) for sha256 in evidence.inputs}
        size_bytes = sum(size for _, size in pairs.values())
        if evidence.entered <= stored.keys() and size_bytes <= effects.limits.evidence_bytes:
            evidence = replace(evidence, objects=evidence.inputs)
        else:
            size_bytes = 0
        sealed = seal(evidence, effects.signer)
        id = sha256_of(sealed)
        base = {sha256 for vnode, sha256 in evidence.states.items() if vnode in accusation.frozen}
        sources = {sha256: object_key(pairs[sha256][0], sha256) for sha256 in evidence.objects if sha256 not in base}
        effects.flows.start(self._store(id, session, size_bytes, sources, sealed, outcomes))
        return id

    def keep_answer(
        self, evidence: WrongResponse, size_bytes: int, stored: Callable[[Sha256, WrongResponse], None]
    ) -> Sha256:
        """Stores the evidence of a wrong completion, whose weights have ``size_bytes``, and returns its id. Calls ``stored`` afterwards."""
        with_objects = replace(evidence, objects=evidence.inputs)
        id = self._keep_from(with_objects, evidence.session, size_bytes, lambda: None)
        self._when_stored[id] = partial(stored, id, evidence)
        return id

    def expect_sum(self, session: SessionId) -> None:
        """Announces that PNodes upload evidence of a wrong gradient sum. Other evidence leaves them in place until :meth:`keep_sum` ends."""
        self._copying[session] += 1

    def keep_sum(self, evidence: WrongSum, session: SessionId, size_bytes: int) -> Sha256:
        """Stores the evidence of a wrong gradient sum, and returns its id. PNodes have uploaded its objects to ``session`` for this."""
        keys = tuple(object_key(session, sha256) for sha256 in evidence.inputs)

        def copied() -> None:
            # Other evidence may have the same weights.
            self._copying[session] -= 1
            self._copied.setdefault(session, set()).update(keys)
            if not self._copying[session]:
                self._effects.out.append(StoreDelete(keys=tuple(sorted(self._copied.pop(session)))))

        return self._keep_from(evidence, session, size_bytes, copied)

    def _keep_from(
        self, evidence: WrongResponse | WrongSum, session: SessionId, size_bytes: int, copied: Callable[[], None]
    ) -> Sha256:
        effects = self._effects
        assert effects.signer is not None
        sealed = seal(evidence, effects.signer)
        id = sha256_of(sealed)
        base = dict(evidence.frozen).values() if isinstance(evidence, WrongSum) else ()
        if isinstance(evidence, WrongResponse) and size_bytes > effects.limits.evidence_bytes:
            base, size_bytes = dict(evidence.states).values(), 0
        sources = {sha256: object_key(session, sha256) for sha256 in evidence.objects if sha256 not in base}
        if isinstance(evidence, WrongResponse) and (tokenizer := evidence.answer.tokenizer) in sources:
            sources[tokenizer] = tokenizer_key(tokenizer)
        effects.flows.start(self._store(id, session, size_bytes, sources, sealed, ()), lambda _: copied())
        return id

    async def _store(
        self,
        id: Sha256,
        session: SessionId,
        size_bytes: int,
        sources: Mapping[Sha256, str],
        sealed: bytes,
        outcomes: Sequence[AuditorOutcome],
    ) -> None:
        effects, created = self._effects, False
        while not created:
            await self._shared_log.read()
            created = await self._shared_log.append(json_bytes([id, size_bytes]))
        # Each object separately: with a store that fails one call in five, a call for many would rarely succeed.
        for sha256, source in sources.items():
            if damaged := await effects.copied(((source, exhibit_key(id, sha256)),)):
                effects.emit("evidence_incomplete", session, {"evidence": id, "missing": sorted(damaged)})
        effects.flows.start(self._describe(id, sealed))
        self.discard(outcomes)

    async def _describe(self, id: Sha256, sealed: bytes) -> None:
        """Stores the signed description of new evidence, and deletes the evidence that exceeds the limits."""
        await self._effects.write(description_key(id), sealed)
        if stored := self._when_stored.pop(id, None):
            stored()
        keys = await self._effects.listed_once(PREFIX) if self._old else None
        if old := tuple(key for key in keys or () if key.removeprefix(PREFIX).partition("/")[0] in self._old):
            self._effects.out.append(StoreDelete(keys=old))

    def _needed(self, accusation: Accusation) -> tuple[Signed, ...]:
        """The accused PNode's later receipts, up to the first with a valid signature."""
        signed = (accusation.receipts[-1], *accusation.later)
        number = next((n for n, receipt in enumerate(signed) if is_signed(receipt, RECEIPT, self._effects.verify)), 0)
        return signed[1 : number + 1]

    def discard(self, outcomes: Iterable[AuditorOutcome]) -> None:
        """Deletes the inputs that auditors have uploaded as possible evidence, after a delay, because their last uploads may still run."""
        for outcome in outcomes:
            if outcome.audit:
                self._effects.after(self._effects.limits.store_retry_s, partial(self._remove, outcome))

    def _remove(self, outcome: AuditorOutcome) -> None:
        """Deletes an auditor's uploads. The known keys go first, because some stores list new objects late."""
        if outcome.stored:
            keys = tuple(object_key(outcome.audit, sha256) for sha256 in outcome.stored)
            self._effects.out.append(StoreDelete(keys=keys))
        self._effects.flows.start(remove(self._effects, outcome.audit))

    def _settings(self, numeric_class: str) -> tuple[int, bool]:
        """Thread count of a numeric class, and whether it uses portable kernels. Both are equal on all its machines."""
        for node in self._effects.nodes.values():
            if node.capabilities.numeric_class == numeric_class:
                facts = node.capabilities.class_facts
                return node.capabilities.threads, any(fact.startswith("portable=") for fact in facts)
        return 1, False

    # --- the order of all evidence --------------------------------------------------------------------------

    def _take(self, line: bytes) -> None:
        id, size_bytes = json.loads(line)
        limits = self._effects.limits
        self._kept.append((str(id), int(size_bytes)))
        while len(self._kept) > limits.evidence_most or sum(size for _, size in self._kept) > limits.evidence_bytes:
            self._old.add(self._kept.pop(0)[0])
