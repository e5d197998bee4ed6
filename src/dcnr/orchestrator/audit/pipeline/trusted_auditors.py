"""Decides whether a trusted PNode can audit the untrusted hosts of a pipeline, and finds placements in which one can."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from dcnr.base.name_lists import fewer
from dcnr.base.sizes import mb
from dcnr.community.trust.expiry import NO_TRUSTED_PNODE
from dcnr.ids import PeerId
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.pipeline.audit import WINDOW_MOST
from dcnr.orchestrator.audit.pipeline.intervals import KEPT_INTERVALS, received_bytes
from dcnr.orchestrator.community.rules import may_audit
from dcnr.orchestrator.placement.planner import plan
from dcnr.orchestrator.placement.problem import Placement, Problem, bytes_needed, offer_for
from dcnr.protocol.session.light_pnodes import lacks_torch
from dcnr.protocol.session.log import SessionState
from dcnr.protocol.session.memory import hosted_bytes

_TRAFFIC = "a PNode would receive more in a step than it can keep for auditors: train with a smaller --batch-size"


class TrustedAuditors:
    """The trusted PNodes as auditors of one session. Another numeric class does not count, because it cannot check the weights."""

    def __init__(self, context: AuditContext) -> None:
        self._context, self._effects, self._is_trusted = context, context.effects, context.auditors.is_trusted

    def obstacles(self, state: SessionState) -> dict[PeerId, str]:
        """The untrusted hosts of a logged placement that no trusted PNode can audit now, each with the reason and what would help."""
        return self._assign(state)[1]

    def needs(self, placement: SessionState | Placement, problem: Problem | None = None) -> dict[PeerId, int]:
        """The memory of the auditors of a placement's untrusted hosts, each with its own stage."""
        return self._assign(placement, problem)[0] if self._effects.community is not None else {}

    def _assign(
        self, placement: SessionState | Placement, problem: Problem | None = None
    ) -> tuple[dict[PeerId, int], dict[PeerId, str]]:
        """Chooses an auditor for each untrusted host, with the free memory of ``problem``. Returns :meth:`needs` and :meth:`obstacles`."""
        if isinstance(placement, Placement):
            spots, twins = placement.spots, placement.standbys
        else:
            spots, twins = placement.spots(), {host: twin.peer for host, twin in placement.twins.items()}
        model, recipe, nodes = self._context.model, self._context.record().recipe, self._effects.nodes
        trusted = [peer for peer, node in nodes.items() if node.operator and node.available]
        own_bytes = bytes_needed(model, recipe, placement.window, spots, twins)
        rooms, session = {}, self._context.id
        for peer in trusted:
            rooms[peer] = max(nodes.free_bytes(nodes[peer], session, model), nodes[peer].reserved.get(session, 0))
        if problem is not None:
            rooms |= {pnode.peer: pnode.memory_bytes for pnode in problem.candidates}
        needs, obstacles, window = dict[PeerId, int](), {}, min(WINDOW_MOST, placement.window)
        overflows = received_bytes(self._context, spots) > self._effects.limits.retained_bytes // KEPT_INTERVALS
        for host in dict.fromkeys(spots.values()):
            if self._is_trusted(host) or twins.get(host) in trusted:
                continue
            if overflows:
                obstacles[host] = _TRAFFIC
                continue
            stage = [vnode for vnode, peer in spots.items() if peer == host]
            stage_bytes = hosted_bytes(model, recipe, stage, recipe.rows, window, training=True)
            sizes = {peer: stage_bytes + own_bytes.get(peer, 0) for peer in trusted}
            reasons = {peer: self._why_not(peer, host, sizes[peer] - rooms[peer]) for peer in trusted}
            if auditor := next((peer for peer in trusted if not reasons[peer]), None):
                needs[auditor] = max(needs.get(auditor, 0), sizes[auditor])
            else:
                named = [f"trusted PNode {peer[:12]} {reason}" for peer, reason in reasons.items()]
                obstacles[host] = "; ".join(fewer(named)) or NO_TRUSTED_PNODE
        return needs, obstacles

    def _why_not(self, auditor: PeerId, host: PeerId, missing_bytes: int) -> str:
        """Why a trusted PNode cannot audit a host; '' = it can."""
        model, nodes = self._context.model, self._effects.nodes
        node = nodes[auditor]
        if not may_audit(self._effects, auditor):
            return "is distrusted: `dcnr nodes` says until when"
        if lacks_torch(model, node.capabilities):
            return "has no torch: `dcnr doctor` there names the command that adds it"
        numeric_class = offer_for(model, node.capabilities).numeric_class
        if host not in nodes or offer_for(model, nodes[host].capabilities).numeric_class != numeric_class:
            return f"has another numeric class than PNode {host[:12]}: start both with the same version and --portable"
        return f"lacks {mb(missing_bytes)} for that: raise its --memory" if missing_bytes > 0 else ""

    async def permitted(self, problem: Problem, answer: Placement | str) -> Placement | str:
        """Returns the ``answer`` to a placement problem if its untrusted hosts can be audited, or else another placement, or why there is none."""
        if isinstance(answer, str) or self._effects.community is None:
            return answer
        _, obstacles = self._assign(answer, problem)
        if not obstacles:
            return answer
        for narrower in _with_room_for_audits(problem):
            other = await plan(self._effects, narrower)
            if isinstance(other, Placement) and not self._assign(other, problem)[1]:
                return other
        return f"untrusted PNodes train only while a trusted one can audit them, but {min(obstacles.values())}"


def _with_room_for_audits(problem: Problem) -> Iterator[Problem]:
    """Yields the problem with only trusted PNodes. Then the largest of each numeric class keeps all or half of its memory for audits, and
    no untrusted PNode hosts more than that."""
    trusted = tuple(pnode for pnode in problem.candidates if pnode.trusted)
    yield replace(problem, candidates=trusted)
    largest = {pnode.numeric_class: pnode for pnode in sorted(trusted, key=lambda pnode: pnode.memory_bytes)}
    for auditor in largest.values():
        for kept_bytes in (auditor.memory_bytes, auditor.memory_bytes // 2):
            candidates = []
            for pnode in problem.candidates:
                if pnode is auditor:
                    candidates.append(replace(pnode, memory_bytes=pnode.memory_bytes - kept_bytes))
                elif pnode.trusted:
                    candidates.append(pnode)
                elif pnode.numeric_class == auditor.numeric_class:
                    candidates.append(replace(pnode, memory_bytes=min(pnode.memory_bytes, kept_bytes)))
            yield replace(problem, candidates=tuple(candidates))
