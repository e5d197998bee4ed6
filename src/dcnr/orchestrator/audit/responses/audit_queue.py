"""Schedules the audits of responses: their order, the bounds of their queue, and the auditors that are loaded and asked for them."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial

from dcnr.community.membership.roster import Node
from dcnr.community.trust.readers import Privacy
from dcnr.ids import PeerId, Sha256
from dcnr.orchestrator.audit.responses.auditor_set import AuditNeeds, AuditorSet
from dcnr.orchestrator.community.rules import may_audit, reads
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.replicas import ReplicaSet
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.machine.flow import Asked

BATCH_AUDITS = 16
"""Number of audits that one PNode computes at once."""
BATCH_TOKENS = 2048
"""A streaming auditor that has this many tokens in flight gets no further audits."""
_SLOWEST_TOKENS_PER_S = 2.0
"""Prefill speed that deadlines assume: that of a large model on one throttled core."""
_QUEUED_S = 10.0
"""Wait of an audit after which one more PNode loads the model."""
_RESPONSES_KEPT = 1024
"""Number of responses whose auditor is remembered, so that it gets their next pieces."""
_LONGEST_WAIT_S = 3600.0
"""Longest wait for auditors that are busy, or still download the weights."""
_UNTRUSTED_CANDIDATES = 16
"""Number of untrusted PNodes that are considered for disputes. Each is examined for each waiting dispute at every tick."""
FULL = "too many responses wait for an audit"

Reply = tuple[PeerId, m.AnswerAudited] | str
"""An auditor with its result or refusal, or the reason why no auditor was found."""


@dataclass(slots=True, kw_only=True, eq=False)
class QueuedAudit:
    """The scheduling state of one response's audit, which asks one auditor at a time."""

    id: Sha256
    opening: Sha256
    """The id that all pieces of the response share."""
    receipt: bytes
    cache_salt: str
    privacy: Privacy
    model: AuditorSet
    needs: AuditNeeds
    reporter: str
    excluded: set[str] = field(default_factory=set)
    """The PNodes that are not asked any more."""
    avoided: set[str] = field(default_factory=set)
    """The PNodes and operators that must not give the next opinion, because others can."""
    disputed: bool = False
    """Whether a trusted auditor has contradicted the response. Untrusted PNodes that may read it then audit it too."""
    turn: int = 0
    """The audit's round in the round robin of the members who report."""
    queued_at: Instant = Instant(0.0)
    deadline: Instant = Instant(0.0)
    obstacle: str = ""
    """Why no PNode can audit the response at the moment."""
    refusal: str = ""
    """Why the last auditor that failed has given no result."""
    auditor: PeerId = PeerId("")
    """The PNode that is recomputing the response; '' = the audit waits."""
    linked_at: Instant = Instant(0.0)
    """The start of the link on which the auditor was asked. The reply may be lost with it."""

    @property
    def kind(self) -> Hashable:
        """A key that is equal for audits that usually wait for the same auditors."""
        return self.model, self.disputed and self.privacy, bool(self.obstacle)

    def eligible(self, nodes: Iterable[Node]) -> list[Node]:
        barred = self.excluded | self.avoided
        return [node for node in nodes if barred.isdisjoint((node.descriptor.peer, node.operator))]


class AuditQueue:
    """The audits that wait for an auditor or its reply. ``served`` is a live view of the replica sets, by the id of their model version."""

    def __init__(self, effects: Effects, served: Mapping[str, ReplicaSet]) -> None:
        self._effects, self._served = effects, served
        self.models: dict[str, AuditorSet] = {}
        self._audits: dict[QueuedAudit, Callable[[Reply], None]] = {}
        self._auditor_of: dict[Sha256, PeerId] = {}
        """The PNode that has the KV cache of each recent response, the newest last."""
        self._timer_set = False

    def due(self) -> set[AuditorSet]:
        """The models with audits that a PNode can compute."""
        return {audit.model for audit in self._audits if not audit.obstacle}

    def ask(self, audit: QueuedAudit) -> Asked[Reply]:
        """Has one more auditor recompute a response."""
        return Asked(partial(self._add, audit))

    def prefill(self, opening: QueuedAudit) -> None:
        """Has an auditor prefill the prompt of a response that has no tokens yet. Nothing depends on that but the speed."""
        self._add(opening, lambda reply: None)

    def has_auditor(self, audit: QueuedAudit) -> bool:
        """Whether any PNode may give a second opinion on a disputed response, and is able to."""
        nodes = self._trusted() + self._untrusted_candidates(audit.privacy)
        return bool(self._able(audit.model, audit.eligible(nodes), audit.needs))

    def _add(self, audit: QueuedAudit, then: Callable[[Reply], None]) -> None:
        """Queues an audit. If too many wait, drops the newest one of the member who has most."""
        effects = self._effects
        own = (queued.turn + 1 for queued in self._audits if queued.reporter == audit.reporter)
        audit.turn = max(own, default=min((each.turn for each in self._audits), default=0))
        audit.auditor, audit.queued_at = PeerId(""), effects.awake
        audit.deadline = Instant(effects.awake + effects.limits.auditor_patience_s)
        self._audits[audit] = then
        waiting = [each for each in reversed(self._audits) if each.disputed == audit.disputed and not each.auditor]
        if len(waiting) > effects.limits.max_response_audits:
            counts = Counter(each.reporter for each in waiting)
            dropped = max(waiting, key=lambda each: (bool(each.obstacle), counts[each.reporter]))
            self._finish(dropped, dropped.obstacle or FULL)
        self.reconcile()

    def heard(self, peer: PeerId, message: m.AnswerAudited) -> None:
        """Passes an auditor's result, or refusal, to the audits that wait for it."""
        answered = [each for each in self._audits if (each.auditor, each.id) == (peer, message.answer)]
        for audit in answered:
            self._finish(audit, (peer, message))
        if answered:
            self.reconcile()

    def recent_trouble(self, served: ReplicaSet) -> str:
        """Why recent responses of a model are not audited although it has an auditor, and what would help; or ''. Any member's reports
        can cause that, so it only warns operators, and refuses no request."""
        model = self.models.get(served.weights.id)
        if model is None or all(replica.trusted(self._effects) for replica in served.offered):
            return ""
        return self._too_long(served) or model.refusal_warning

    def _too_long(self, served: ReplicaSet) -> str:
        """Why no PNode can audit a waiting response of a model because of its length, and what would help; or ''."""
        context = max((replica.context for replica in served.offered), default=0)
        stuck = (each for each in self._audits if each.model.served is served and each.obstacle and not each.disputed)
        longest = max(stuck, key=lambda each: each.needs.tokens, default=None)
        if longest is None:
            return ""
        # The other needs are only claims of a receipt, with which any member could raise an alert.
        needs = AuditNeeds(split=longest.needs.split, serving_class=None, tokens=min(longest.needs.tokens, context))
        reason = longest.model.why_not(self._trusted(), needs)
        return reason and f"for conversations of {needs.tokens:,} tokens, {reason}"

    def _finish(self, audit: QueuedAudit, reply: Reply) -> None:
        # Not at once, because a verdict may reconcile the replicas, and with them this queue.
        self._effects.after(0.0, partial(self._audits.pop(audit), reply))

    # --- decisions ------------------------------------------------------------------------------------------

    def reconcile(self, *, every_audit: bool = False) -> None:
        """Sends waiting audits to auditors, loads and ends auditors, and tells each replica set whether it can be audited."""
        effects = self._effects
        self._refresh_models()
        for audit in [each for each in self._audits if each.auditor]:
            self._watch(audit)
        trusted = self._trusted()
        claimed = self._schedule_waiting(trusted, every_audit=every_audit)
        due = self.due()
        for id, served in self._served.items():
            served.has_due_audits = self.models[id] in due
            self._prepare(self.models[id], served, trusted, claimed)
        if not self._timer_set and (self._audits or any(model.leases for model in self.models.values())):
            self._timer_set = True
            effects.after(effects.limits.heartbeat_interval_s, self._tick)

    def _schedule_waiting(self, trusted: list[Node], *, every_audit: bool) -> set[PeerId]:
        """Schedules the waiting audits, and returns the PNodes that make room for them. Without ``every_audit``, those behind a similar
        one that still waits are left to the next tick, so that the cost of a report does not grow with the queue."""
        waiting = sorted((each for each in self._audits if not each.auditor), key=self._rank)
        untrusted = cache(self._untrusted_candidates)
        claimed, blocked = set[PeerId](), set[Hashable]()
        for audit in waiting:
            if every_audit or audit.kind not in blocked:
                self._schedule(audit, trusted + untrusted(audit.privacy) if audit.disputed else trusted, claimed)
                if not audit.auditor:
                    blocked.add(audit.kind)
        return claimed

    def _trusted(self) -> list[Node]:
        return [node for node in self._effects.nodes.values() if node.operator and node.usable]

    def _untrusted_candidates(self, privacy: Privacy) -> list[Node]:
        """The untrusted PNodes that may read a request, and are most likely to have room for an auditor."""

        def rank(node: Node) -> tuple[bool, int]:
            return not node.trains, node.capabilities.memory_bytes

        untrusted = (node for node in self._effects.nodes.values() if not node.operator and node.available)
        readers = (node for node in untrusted if reads(self._effects, node, privacy))
        return heapq.nlargest(_UNTRUSTED_CANDIDATES, readers, key=rank)

    def _tick(self) -> None:
        self._timer_set = False
        self.reconcile(every_audit=True)

    def _refresh_models(self) -> None:
        effects, audited = self._effects, {audit.model for audit in self._audits}
        for id, served in self._served.items():
            self.models.setdefault(id, AuditorSet(effects=effects, weights=served.weights))
        for id, model in list(self.models.items()):
            model.served = self._served.get(id)
            computing = [audit.auditor for audit in self._audits if audit.model is model]
            model.refresh(has_audits=model in audited, computing=computing)
            if model.served is not None:
                model.served_at = effects.now
            elif not (model.takes_reports or model in audited or model.leases):
                del self.models[id]

    @staticmethod
    def _rank(audit: QueuedAudit) -> tuple[bool, int]:
        """The order of audits. A person waits for each, except for a second opinion."""
        return audit.disputed, audit.turn

    def _watch(self, audit: QueuedAudit) -> None:
        """Gives up on an auditor that is lost, or has missed its deadline."""
        node = self._effects.nodes.usable(audit.auditor)
        audit.model.keep(audit.auditor)
        lost = node is None or node.linked_at != audit.linked_at or audit.model.state_on(node, audit.needs) is None
        if lost or self._effects.reached(audit.deadline):
            self._finish(audit, (audit.auditor, m.AnswerAudited(answer=audit.id, reason="it has not replied")))

    def _schedule(self, audit: QueuedAudit, nodes: Sequence[Node], claimed: set[PeerId]) -> None:
        """Sends a waiting audit to one of ``nodes``, or loads an auditor for it. ``claimed``: PNodes that make room for earlier audits."""
        effects, model, nodes = self._effects, audit.model, audit.eligible(nodes)
        able = self._able(model, nodes, audit.needs)
        audit.obstacle = "" if able else audit.refusal or model.why_not(nodes, audit.needs)
        waited_s = effects.awake - audit.queued_at
        has_turn = any(node.descriptor.peer in effects.nodes.promised for node in able)
        if has_turn or any(model.state_on(node, audit.needs) for node in able):
            audit.deadline = Instant(effects.awake + effects.limits.auditor_patience_s)
        if effects.reached(audit.deadline) or waited_s > _LONGEST_WAIT_S:
            self._finish(audit, audit.obstacle or "the trusted PNodes were busy")
            return
        able = [node for node in able if node.descriptor.peer not in claimed]
        able.sort(key=lambda node: node.descriptor.peer != self._auditor_of.get(audit.opening))
        others = []
        for node in able:
            model.keep(node.descriptor.peer)
            if (state := model.state_on(node, audit.needs)) is None:
                others.append(node)
            elif state.state == "ready" and self._has_room(node, audit):
                self._send(audit, node)
                return
        if len(others) < len(able):
            queued = waited_s > _QUEUED_S and effects.now - model.grown_at > effects.limits.serving_retry_s
            others = [node for node in others if queued and not self._is_busy(node)]
        if others and not self._load(model, others, audit.needs):
            claimed.add(others[0].descriptor.peer)
            self._make_room(others[0].descriptor.peer, audit)
            if others[0].operator:
                model.awaited = others[0], audit.needs

    def _load(self, model: AuditorSet, nodes: Iterable[Node], needs: AuditNeeds) -> bool:
        """Loads a model on the first of ``nodes`` that can. The free memory of one that has not reported all its auditors is unknown."""
        leases = (lease for other in self.models.values() for lease in other.leases.values())
        starting = {lease.peer for lease in leases if lease.state is None}
        return any(model.load(node, needs) for node in nodes if node.descriptor.peer not in starting)

    def _make_room(self, peer: PeerId, audit: QueuedAudit) -> None:
        """Ends a PNode's streaming auditors, except those that an earlier audit needs, or a running one."""
        ranked = sorted(self._audits, key=self._rank)
        earlier = (each for each in ranked[: ranked.index(audit)] if not each.obstacle and peer not in each.excluded)
        running = (each for each in ranked if each.auditor == peer)
        needed = {each.model for each in (*earlier, *running)}
        for model in self.models.values():
            if model not in needed:
                model.end(peer)

    def _able(self, model: AuditorSet, nodes: Sequence[Node], needs: AuditNeeds) -> list[Node]:
        """The PNodes that can audit, the best first: trusted, idle and fast."""
        eligible = (node for node in nodes if may_audit(self._effects, node.descriptor.peer))
        able = (node for node in eligible if not model.obstacle(node, needs))
        return sorted(able, key=lambda node: (not node.operator, self._is_busy(node), -node.capabilities.int8_gflops))

    def _is_busy(self, node: Node) -> bool:
        """Whether a PNode trains, or has people's requests. Those of a split replica are only reported by its first stage."""
        own = (state.open + state.waiting for state in node.servings if not state.is_auditor)
        replicas = (replica for served in self._served.values() for replica in served.offered)
        return node.trains or any(own) or any(node.descriptor.peer in each.hosts and each.load for each in replicas)

    def _has_room(self, node: Node, audit: QueuedAudit) -> bool:
        tokens = [each.needs.tokens for each in self._audits if each.auditor == node.descriptor.peer]
        lease = audit.model.leases.get(node.descriptor.peer)
        return len(tokens) < BATCH_AUDITS and (lease is None or (not lease.turn_over and sum(tokens) < BATCH_TOKENS))

    def _send(self, audit: QueuedAudit, node: Node) -> None:
        effects = self._effects
        audit.auditor, audit.linked_at = node.descriptor.peer, node.linked_at
        # Audits that are sent later may join this one's batch.
        tokens = BATCH_TOKENS + sum(each.needs.tokens for each in self._audits if each.auditor == audit.auditor)
        computing_s = tokens / _SLOWEST_TOKENS_PER_S if audit.auditor in audit.model.leases else 0.0
        audit.deadline = Instant(effects.awake + effects.limits.audit_silence_s + computing_s)
        effects.send(audit.auditor, m.AuditAnswer(receipt=audit.receipt, urgent=True, cache_salt=audit.cache_salt))
        self._auditor_of.pop(audit.opening, None)
        self._auditor_of[audit.opening] = audit.auditor
        if len(self._auditor_of) > _RESPONSES_KEPT:
            del self._auditor_of[next(iter(self._auditor_of))]

    def _prepare(
        self, model: AuditorSet, served: ReplicaSet, trusted: Sequence[Node], claimed: Collection[PeerId]
    ) -> None:
        """Keeps an auditor loaded for each untrusted replica, or records why it has none."""
        for replica in served.offered:
            replica.unaudited = ""
            if replica.trusted(self._effects):
                continue
            serving_class = replica.state.serving_class if replica.state and replica.ready else None
            needs = AuditNeeds(split=bool(replica.parts), serving_class=serving_class)
            able = self._able(model, trusted, needs)
            if not able:
                replica.unaudited = model.why_not(trusted, needs)
                model.replace_other_classes(replica, trusted, needs)
            elif loaded := [node for node in able if model.state_on(node, needs)]:
                model.keep(loaded[0].descriptor.peer)
            else:
                taken = {*claimed, *served.yielded}
                self._load(model, (node for node in able if node.descriptor.peer not in taken), needs)
