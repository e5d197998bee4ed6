"""The PNodes that can audit the responses of one model version: whole replicas, and the streaming auditors that are leased here."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cached_property

from dcnr.community.membership.roster import Node
from dcnr.community.trust.responses import ResponseReceipt
from dcnr.ids import PeerId
from dcnr.model.audit_memory import auditor_memory
from dcnr.model.inference_memory import InferenceMemory, kv_capacity
from dcnr.model.memory_budget import memory_option
from dcnr.model.recipe.recipe import missing_features, remedy_for
from dcnr.model.shared_base import adapter_bytes
from dcnr.orchestrator.audit.responses.class_mismatches import ClassMismatches
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica import Replica
from dcnr.orchestrator.inference.replica_placement import room_on, unfit
from dcnr.orchestrator.inference.replicas import ReplicaSet
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.messages.inference import FINGERPRINT_DIGITS, auditor_id

_FREE_PER_BATCH_BYTE = 4
"""Beyond its minimum, an auditor takes a quarter of its PNode's free memory."""
_OBSTACLES_SHOWN = 3
_REFUSALS_WARNED = 3
"""Number of audits in a row on which an auditor must have given up for a warning. A single response may be the cause itself."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditNeeds:
    """The requirements for the auditor of a response, or of the future responses of a replica."""

    split: bool
    serving_class: str | None
    """The serving class of the audited PNodes; ``None`` = it is not known yet."""
    tokens: int = 1
    features: frozenset[str] = frozenset()

    @staticmethod
    def of(response: ResponseReceipt) -> AuditNeeds:
        return AuditNeeds(
            split=response.stages is not None,
            serving_class=response.serving_class,
            tokens=len(response.prompt) + len(response.tokens),
            features=frozenset({response.constraint.feature} if response.constraint else ()),
        )


@dataclass(slots=True, kw_only=True)
class _Lease(Replica):
    """The lease of a streaming auditor, which is ordered like a replica."""

    needed_at: Instant
    turn_over: bool = False
    """Whether the auditor gets no further audits, and ends after the running ones."""


@dataclass(kw_only=True, eq=False)
class AuditorSet:
    """The auditors of one model version. The set outlives the version's replicas, whose responses may still be reported."""

    effects: Effects
    weights: ModelVersion
    served: ReplicaSet | None = None
    served_at: Instant = Instant(0.0)
    """The last time at which this orchestrator had a replica set of the model version."""
    grown_at: Instant = Instant(0.0)
    """The last time at which a PNode began to load the model version for audits."""
    leases: dict[PeerId, _Lease] = field(default_factory=dict)
    awaited: tuple[Node, AuditNeeds] | None = None
    """The PNode on which a due audit waits for the memory of an auditor, with the audit's needs. The wait, and so the
    auditor's turn, lasts until a heartbeat shows that memory as reserved."""
    refusals: deque[tuple[m.Descriptor, str]] = field(default_factory=lambda: deque(maxlen=_REFUSALS_WARNED))
    """The auditors that have given up on an audit since the last result, each with the reason."""
    _failed: dict[PeerId, tuple[Instant, str]] = field(default_factory=dict)
    """PNodes on which an auditor has failed: the end of their backoff, and the reason."""
    _mismatches: ClassMismatches = field(default_factory=ClassMismatches)

    @property
    def takes_reports(self) -> bool:
        """Whether a replica that this orchestrator has named may still finish a response."""
        return self.served is not None or self.effects.now - self.served_at <= self.effects.limits.response_finish_s

    @property
    def current(self) -> bool:
        return self.served is not None and self.served.current

    @property
    def refusal_warning(self) -> str:
        """The operator's warning if auditors have loaded the model, but give no results; or ''."""
        if len(self.refusals) < _REFUSALS_WARNED:
            return ""
        auditor, reason = self.refusals[-1]
        if self.effects.nodes.is_lost(auditor.peer, auditor.incarnation):
            return ""
        return f"the last {_REFUSALS_WARNED} audits have failed ({reason}): restart that PNode, or add a trusted one"

    def state_on(self, node: Node, needs: AuditNeeds) -> m.ServingState | None:
        """The state of the process with which a PNode would audit: its streaming auditor, or else its whole replica; ``None`` = neither."""
        peer, whole, streaming = node.descriptor.peer, self.weights.id, auditor_id(self.weights.id)
        states = {state.serving: state for state in node.servings if state.state in ("loading", "ready")}
        if peer in self.leases:
            return states.get(streaming) or m.ServingState(serving=streaming, state="loading")
        if needs.split or self.weights.need.context_on(node, self.effects) < needs.tokens:
            return None
        if self.served is not None and peer in self.served.replicas and not self.served.replicas[peer].parts:
            return states.get(whole) or m.ServingState(serving=whole, state="loading")
        return states.get(whole)

    def obstacle(self, node: Node, needs: AuditNeeds) -> str:
        """Why a PNode cannot audit, even after loading the model, and what would help; '' = it can."""
        peer, state = node.descriptor.peer, self.state_on(node, needs)
        if reason := unfit(self.weights.need, self.effects, node, trusted=False):
            return f"is {reason}"
        if missing := missing_features(needs.features, node.capabilities.features):
            return f"lacks {remedy_for(missing)}"
        if state is not None:
            if state.serving_class and needs.serving_class not in (None, state.serving_class):
                return (
                    f"has the serving class {state.serving_class}, and the replica has another: "
                    "install the same version on all PNodes, or certify one of that class"
                )
            return self._memory_advice(node, needs) if 0 < state.context < needs.tokens else ""
        if self._fits_replica(node, needs):
            return ""
        if peer in self._failed:
            return f"could not load its auditor: {self._failed[peer][1]}"
        return self._memory_advice(node, needs) if self.missing_bytes(node, needs) > self._yielding_bytes(node) else ""

    def why_not(self, nodes: Iterable[Node], needs: AuditNeeds) -> str:
        """Why none of these trusted PNodes can audit, and what would help; '' = one can."""
        largest_first = sorted(nodes, key=lambda node: -node.capabilities.memory_bytes)
        obstacles = [(node.descriptor.peer, self.obstacle(node, needs)) for node in largest_first]
        if not obstacles:
            least = memory_option(self._least_bytes(needs))
            return f"no trusted PNode is connected: start one with at least {least} and an invite from `dcnr invite --trusted`"
        if not all(obstacle for _, obstacle in obstacles):
            return ""
        return "; ".join(f"trusted PNode {peer[:12]} {obstacle}" for peer, obstacle in obstacles[:_OBSTACLES_SHOWN])

    def replace_other_classes(self, replica: Replica, trusted: Iterable[Node], needs: AuditNeeds) -> None:
        """Has other PNodes take the place of a replica's hosts whose serving class no loaded auditor has."""
        assert self.served is not None
        classes = set()
        for node in trusted:
            if (state := self.state_on(node, needs)) is not None and state.serving_class:
                classes.add(state.serving_class)
                self.keep(node.descriptor.peer)
        if classes:
            self._mismatches.resolve(self.served, replica, classes)

    # --- memory ---------------------------------------------------------------------------------------------

    @cached_property
    def _memory(self) -> InferenceMemory:
        weights = self.weights
        largest = max((state.size_bytes for state in weights.manifest.states.values()), default=0)
        return auditor_memory(weights.model, weights.precision, self.effects.limits, object_bytes=largest)

    @cached_property
    def _memory_beside_base(self) -> InferenceMemory:
        return auditor_memory(self.weights.model, self.weights.precision, self.effects.limits, mapped=True)

    @cached_property
    def _adapter_bytes(self) -> int:
        return adapter_bytes(self.weights.trained)

    def _least_bytes(self, needs: AuditNeeds, node: Node | None = None) -> int:
        """The memory of a streaming auditor, which is less on a ``node`` whose other work has mapped the model's base."""
        memory, need = self._memory, self.weights.need
        if node is not None and need.base and any(file.digest == need.packed for file in node.packed):
            memory = self._memory_beside_base
        further = max(0, memory.cache.bytes(kv_capacity(needs.tokens)) - memory.least)
        return memory.fixed + memory.least + self._adapter_bytes + _FREE_PER_BATCH_BYTE * further

    def missing_bytes(self, node: Node, needs: AuditNeeds) -> int:
        """The memory that a PNode lacks for a streaming auditor; not positive = it has enough."""
        serving = auditor_id(self.weights.id)
        held = sum(state.reserved_bytes for state in node.servings if state.serving == serving)
        return self._least_bytes(needs, node) - room_on(node, self.effects, serving) - held

    def _yielding_bytes(self, node: Node) -> int:
        """The memory that an auditor can wait for: the minimums of sessions, other auditors and other models, which
        take turns with it, and those of this model's replicas or stages that are ending."""
        size_bytes = sum(node.reserved.values()) + self.effects.nodes.transient_bytes(node)
        for state in node.servings:
            if state.state == "ending" or not state.serving.startswith(self.weights.id[:FINGERPRINT_DIGITS]):
                size_bytes += state.reserved_bytes - state.spare_bytes
        return size_bytes

    def shortfall(self, freed: Mapping[PeerId, int]) -> dict[PeerId, int]:
        """The PNode for which a due audit waits, with the memory that it lacks; none if ``freed`` bytes would not suffice."""
        if self.awaited is None:
            return {}
        node, needs = self.awaited
        peer, missing_bytes = node.descriptor.peer, self.missing_bytes(node, needs)
        freed_bytes = freed.get(peer, 0) + self.effects.nodes.transient_bytes(node)
        return {peer: missing_bytes} if missing_bytes <= freed_bytes else {}

    def _memory_advice(self, node: Node, needs: AuditNeeds) -> str:
        size_bytes = node.capabilities.memory_bytes + max(self.missing_bytes(node, needs), 0)
        return f"has too little free memory to audit, give it at least {memory_option(size_bytes)}"

    def _fits_replica(self, node: Node, needs: AuditNeeds) -> bool:
        """Whether a PNode can load a whole replica, which audits without reading its disk, and serves too."""
        need, served, peer = self.weights.need, self.served, node.descriptor.peer
        if needs.split or served is None or peer in served.replicas or peer in served.recent_failures():
            return False
        return (
            need.free_on(node, self.effects) >= need.size_bytes and need.context_on(node, self.effects) >= needs.tokens
        )

    # --- leases ---------------------------------------------------------------------------------------------

    def load(self, node: Node, needs: AuditNeeds) -> bool:
        """Has a PNode without an :meth:`obstacle` load the model. ``False`` = it cannot yet, because other processes have the memory."""
        peer, now = node.descriptor.peer, self.effects.now
        if self.served is not None and self.served.making_room:
            return False
        if peer in self.effects.nodes.promised_to_others(auditor_id(self.weights.id)):
            return False
        if self.served is not None and self._fits_replica(node, needs):
            loads = self.served.load_another([peer])
        elif loads := self.missing_bytes(node, needs) <= 0:
            self.leases[peer] = _Lease(
                serving=auditor_id(self.weights.id),
                hosts={peer: node.descriptor.incarnation},
                context=0,
                token=self.effects.draw_key(),
                begun_at=now,
                asked_at=now,
                needed_at=now,
            )
            self._renew(node)
            self.awaited = node, needs
        if loads:
            self.grown_at = now
        return loads

    def keep(self, peer: PeerId) -> None:
        """Records that the streaming auditor on a PNode, if it has one, is still needed."""
        if peer in self.leases:
            self.leases[peer].needed_at = self.effects.now

    def give_way(self, peer: PeerId) -> None:
        self.leases[peer].turn_over = True

    def end(self, peer: PeerId) -> None:
        if self.leases.pop(peer, None) is not None:
            self.effects.send(peer, m.EndServing(serving=auditor_id(self.weights.id)))

    def reserved_bytes(self) -> dict[PeerId, int]:
        """The memory of each streaming auditor."""
        return {peer: lease.state.reserved_bytes for peer, lease in self.leases.items() if lease.state}

    def refresh(self, *, has_audits: bool, computing: Collection[PeerId]) -> None:
        """Renews the leases, and ends those that are lost, have failed, have not been needed for a while, or are in the way.
        ``computing``: the PNodes with running audits."""
        now, limits, served = self.effects.now, self.effects.limits, self.served
        self._failed = {peer: failure for peer, failure in self._failed.items() if failure[0] > now}
        for peer, lease in list(self.leases.items()):
            node = self.effects.nodes.usable(peer)
            unneeded = now - lease.needed_at > limits.serving_ttl_s
            yields = served is not None and (served.making_room or (peer in served.yielded and not has_audits))
            if node is None or not node.available or unneeded or yields or (lease.turn_over and peer not in computing):
                self.end(peer)
                continue
            state = lease.state_on(node)
            if state is not None and state.state == "failed":
                # If other work has taken the memory meanwhile, the auditor waits for its turn instead.
                if self.missing_bytes(node, AuditNeeds(split=False, serving_class=None)) <= 0:
                    self._failed[peer] = Instant(now + limits.serving_retry_s), state.reason
                self.end(peer)
            elif lease.update([state], self.effects):
                self._renew(node)
        awaited_lease = self.leases.get(self.awaited[0].descriptor.peer) if self.awaited else None
        if awaited_lease is None or awaited_lease.state is not None:
            self.awaited = None

    def _renew(self, node: Node) -> None:
        # An untrusted PNode only audits in a dispute, when it may also have to replace the distrusted one.
        self.leases[node.descriptor.peer].lease(
            self.weights, audits=self.weights.id, preemptible=not node.operator, current=self.current
        )
