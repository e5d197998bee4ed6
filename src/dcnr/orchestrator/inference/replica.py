"""One replica of a model version as an orchestrator knows it: its PNodes, its state and its lease."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate

from dcnr.community.membership.roster import Node
from dcnr.community.trust.readers import Privacy
from dcnr.community.trust.stages import Pipeline, layout_digest
from dcnr.ids import Incarnation, PeerId
from dcnr.orchestrator.community.rules import may_serve_on_gpu, reads, trusts
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.splitting import Split, states_of
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant
from dcnr.protocol.messages.inference import FINGERPRINT_DIGITS

_STALLED_S = 300.0
"""Time within which a loading stage of a signing pipeline must gain one percent."""


@dataclass(slots=True, kw_only=True)
class Replica:
    """One copy of a model, ready or loading, on one PNode or in pipeline stages on several."""

    serving: str
    """Id under which the PNodes know this replica, as in :class:`~dcnr.protocol.messages.ServeModel`."""
    parts: tuple[m.ModelPart, ...] = ()
    """The pipeline stages, if the model is split. The first one receives the requests."""
    pipeline: bytes = b""
    """The serialized :class:`Pipeline` of a split that began with an untrusted stage, whose stages therefore sign their work."""
    hosts: dict[PeerId, Incarnation]
    """The PNodes of all stages, in order."""
    context: int
    """Longest sequence that the replica serves, in tokens: an estimate until its PNode has reported it."""
    positions: int = 0
    """The KV cache of each pipeline stage, in tokens."""
    token: str
    begun_at: Instant
    asked_at: Instant
    """Time of the last ``ServeModel`` message, which renews the replica's lease."""
    state: m.ServingState | None = None
    """The replica's state from the newest heartbeat: that of the first stage, or of a stage that is not ready."""
    unaudited: str = ""
    """Why nothing can audit this untrusted replica, and what would help."""
    were_ready: set[PeerId] = field(default_factory=set)
    """The hosts that have reported their stage as ready. From then on, another stage's data can make it fail."""
    _loaded: dict[PeerId, tuple[int, Instant]] = field(default_factory=dict)
    """The percentage that each stage has loaded, and since when."""

    @property
    def ready(self) -> bool:
        return self.state is not None and self.state.state == "ready"

    @property
    def load(self) -> int:
        return 0 if self.state is None else self.state.open + self.state.waiting

    @property
    def peer(self) -> PeerId:
        """The PNode that receives the requests."""
        return next(iter(self.hosts))

    @property
    def tokens_per_s(self) -> float:
        return 0.0 if self.state is None else self.state.tokens_per_s

    def trusted(self, effects: Effects) -> bool:
        return all(trusts(effects, effects.nodes[host]) for host in self.hosts)

    def reads(self, effects: Effects, privacy: Privacy) -> bool:
        """Whether all PNodes of the replica may read a request."""
        return all(reads(effects, effects.nodes[host], privacy) for host in self.hosts)

    def credible_load(self, effects: Effects) -> int:
        """The load that counts for scaling. An untrusted PNode cannot claim more than one request beyond a batch."""
        return self.load if self.trusted(effects) else min(self.load, effects.limits.max_num_seqs + 1)

    def gpu(self, effects: Effects) -> m.GpuState | None:
        """The state of the replica on its PNode's GPU, if it may use one."""
        if self.state is None or self.parts or not may_serve_on_gpu(effects, effects.nodes[self.peer]):
            return None
        return self.state.gpu

    def why_barred(self, node: Node, effects: Effects) -> str:
        """Why a PNode must not go on with its part of the replica, or ''."""
        peer, state = node.descriptor.peer, self.state_on(node)
        if node.quarantine or peer in effects.nodes.distrusted:
            return f"the results of PNode {peer[:12]} differ from those of others"
        if self.parts and not self.pipeline and node.operator_known and not trusts(effects, node):
            return "a PNode is no longer trusted, and its stage does not sign its work"
        if self.pipeline and (state is None or state.state not in ("ready", "failed")):
            percent, since = self._loaded.setdefault(peer, (0, effects.now))
            if state is not None and percent + 1 <= 100 * state.progress <= 100:
                self._loaded[peer] = int(100 * state.progress), effects.now
            elif effects.now - since >= _STALLED_S:
                return "a pipeline stage does not finish loading"
        return ""

    def state_on(self, node: Node) -> m.ServingState | None:
        return next((state for state in node.servings if state.serving == self.serving), None)

    def update(self, states: Sequence[m.ServingState | None], effects: Effects) -> bool:
        """Takes the states of all stages from their heartbeats. Returns whether :meth:`lease` is due."""
        first = states[0]
        self.were_ready.update(
            host for host, state in zip(self.hosts, states, strict=True) if state and state.state == "ready"
        )
        self.state = next((state for state in states if state is None or state.state != "ready"), first)
        if self.ready and first is not None:
            classes = dict.fromkeys(state.serving_class for state in states if state is not None)
            self.state = replace(first, serving_class="+".join(classes))
        pause_s = effects.limits.resend_after_s if None in states else effects.limits.serving_ttl_s / 3
        return effects.now - self.asked_at >= pause_s

    def lease(
        self,
        weights: ModelVersion,
        *,
        batch_job: bool = False,
        preemptible: bool = False,
        audits: str = "",
        current: bool = False,
    ) -> None:
        """Orders the PNodes to start the replica, or renews its lease. With ``audits``, it is a streaming auditor of that model."""
        effects = weights.effects
        self.asked_at = effects.now
        token = effects.token(f"objects/{weights.source.id}/read")
        for number, host in enumerate(self.hosts):
            stored = weights.manifest.states
            read = states_of(weights.model, self.parts[number], stored) if self.parts else stored
            message = m.ServeModel(
                serving=self.serving,
                token=self.token,
                definition=weights.definition,
                rewrites=weights.rewrites,
                session=weights.source.id,
                states=tuple(
                    m.StateRef(vnode=vnode, sha256=state.sha256, size_bytes=state.size_bytes, token=token)
                    for vnode, state in stored.items()
                    if vnode in read
                ),
                precision=weights.precision,
                time_to_live_s=effects.limits.serving_ttl_s,
                vocabulary=weights.vocabulary,
                tokenizer="" if weights.tokenizer is None else weights.tokenizer.sha256,
                name=weights.name,
                parts=self.parts,
                pipeline=self.pipeline,
                positions=self.positions,
                context=self.context if self.parts else weights.need.memory.longest,
                # In a batch job all PNodes of a machine compute at once, and threads that wait for a core are many times slower.
                threads=effects.nodes[host].capabilities.threads if batch_job else 0,
                preemptible=preemptible,
                audits=audits,
                current=current,
                gpu=may_serve_on_gpu(effects, effects.nodes[host]),
            )
            effects.send(host, message)


def new_replica(weights: ModelVersion, candidate: Node | Split) -> Replica:
    """Returns a replica on a PNode or in pipeline stages, which starts with its first lease."""
    effects = weights.effects
    parts: tuple[m.ModelPart, ...] = ()
    if isinstance(candidate, Node):
        serving, hosts = weights.id, {candidate.descriptor.peer: candidate.descriptor.incarnation}
        context = weights.need.context_on(candidate, effects)
    else:
        # The KV caches of stages only match if they were started together, so each start gets its own id. Its beginning, which
        # is in the fingerprints of responses, is that of the unsplit model.
        parts, context = candidate.parts, candidate.context
        serving = weights.id[:FINGERPRINT_DIGITS] + effects.draw_key()[FINGERPRINT_DIGITS:]
        hosts = {part.host.peer: part.host.incarnation for part in parts}
    peer, serialized = next(iter(hosts)), b""
    if parts and not all(trusts(effects, effects.nodes[host]) for host in hosts):
        pipeline = Pipeline(
            model=weights.id,
            nonce=serving,
            vocabulary=weights.vocabulary,
            hosts=tuple(hosts),
            ends=tuple(accumulate(len(part.vnodes) for part in parts)),
            layout=layout_digest(weights.layout.vnodes),
        )
        serving, serialized = pipeline.id, pipeline.to_bytes()
    replica = Replica(
        serving=serving,
        parts=parts,
        pipeline=serialized,
        hosts=hosts,
        context=context,
        positions=candidate.positions if isinstance(candidate, Split) else 0,
        token=effects.draw_key(),
        begun_at=effects.now,
        asked_at=effects.now,
    )
    # A PNode keeps the model for a while after its last client has gone, so for the next client nothing is added.
    held = {one.serving for one in effects.nodes[peer].servings if one.state in ("loading", "ready")}
    if serving not in held:
        effects.emit("replica_added", None, {"peer": peer, "model": weights.name, "pnodes": len(hosts)})
    return replica
