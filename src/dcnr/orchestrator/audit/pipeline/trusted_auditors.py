"""Decides whether a trusted PNode can audit the untrusted hosts of a pipeline, and finds placements in which one can."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace

from dcnr.ids import PeerId, VNodeId
from dcnr.model.memory import mb
from dcnr.model.types import fewer
from dcnr.orchestrator.audit.context import AuditContext
from dcnr.orchestrator.audit.pipeline.audit import WINDOW_MOST
from dcnr.orchestrator.community.rules import demands_auditor, may_audit
from dcnr.orchestrator.placement.planner import plan
from dcnr.orchestrator.placement.problem import Placement, Problem, bytes_needed, offer_for
from dcnr.session.light_pnodes import lacks_torch
from dcnr.session.log import SessionState
from dcnr.session.memory import hosted_bytes

_NOBODY = "no trusted PNode is available: switch one on, or add one with `dcnr invite --trusted`"


class TrustedAuditors:
    """The trusted PNodes as auditors of one session. Another numeric class does not count, because it cannot check the weights."""

    def __init__(self, context: AuditContext) -> None:
        self._context, self._effects, self._is_trusted = context, context.effects, context.auditors.is_trusted

    def obstacles(self, state: SessionState) -> dict[PeerId, str]:
        """The untrusted hosts of a logged placement that no trusted PNode can audit now, each with the reason and what would help."""
        return self._obstacles(state.spots(), state.window, {host: twin.peer for host, twin in state.twins.items()})

    def _obstacles(
        self, spots: Mapping[VNodeId, PeerId], window: int, twins: Mapping[PeerId, PeerId]
    ) -> dict[PeerId, str]:
        network, recipe, nodes = self._context.network, self._context.record().recipe, self._effects.nodes
        trusted = [peer for peer, node in nodes.items() if node.operator and node.available]
        own_bytes = bytes_needed(network, recipe, window, spots, twins)
        obstacles = {}
        for host in dict.fromkeys(spots.values()):
            if self._is_trusted(host) or twins.get(host) in trusted:
                continue
            stage = [vnode for vnode, peer in spots.items() if peer == host]
            stage_bytes = hosted_bytes(network, recipe, stage, recipe.rows, min(WINDOW_MOST, window), training=True)
            reasons = {peer: self._why_not(peer, host, stage_bytes + own_bytes.get(peer, 0)) for peer in trusted}
            if all(reasons.values()):
                named = [f"trusted PNode {peer[:12]} {reason}" for peer, reason in reasons.items()]
                obstacles[host] = "; ".join(fewer(named)) or _NOBODY
        return obstacles

    def _why_not(self, auditor: PeerId, host: PeerId, needed_bytes: int) -> str:
        """Why a trusted PNode cannot audit a host; '' = it can. ``needed_bytes`` includes its own stage."""
        network, nodes = self._context.network, self._effects.nodes
        node = nodes[auditor]
        if not may_audit(self._effects, auditor):
            return "is distrusted: `dcnr nodes` says until when"
        if lacks_torch(network, node.capabilities):
            return "has no torch: `dcnr doctor` there names the command that adds it"
        numeric_class = offer_for(network, node.capabilities).numeric_class
        if host not in nodes or offer_for(network, nodes[host].capabilities).numeric_class != numeric_class:
            return f"has another numeric class than PNode {host[:12]}: start both with the same version and --portable"
        missing_bytes = needed_bytes - nodes.free_bytes(node, self._context.id, network)
        return f"lacks {mb(missing_bytes)} for that: raise its --memory" if missing_bytes > 0 else ""

    async def permitted(self, problem: Problem, answer: Placement | str) -> Placement | str:
        """Returns the ``answer`` to a placement problem if the charter permits it, or else another placement, or why there is none."""
        if isinstance(answer, str) or not demands_auditor(self._effects):
            return answer
        obstacles = self._obstacles(answer.spots, answer.window, answer.standbys)
        if not obstacles:
            return answer
        for narrower in _with_room_for_audits(problem):
            other = await plan(self._effects, narrower)
            if isinstance(other, Placement) and not self._obstacles(other.spots, other.window, other.standbys):
                return other
        return f"the charter lets untrusted PNodes train only while a trusted one can audit them, but {min(obstacles.values())}"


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
