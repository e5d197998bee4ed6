"""Replaces untrusted PNodes whose serving class no trusted auditor has.

The class is only a PNode's claim, with which a liar would avoid all audits. But honest PNodes differ too, as during an upgrade, and a
substitute's class is unknown until it has loaded the model. So each PNode is tried once, and only a few are.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dcnr.ids import Incarnation, PeerId
from dcnr.orchestrator.inference.replica import Replica
from dcnr.orchestrator.inference.replicas import ReplicaSet

MISMATCHES_MOST: Final = 4
"""Number of PNodes with other classes from which no further substitute is tried, because each downloads the model."""
_REJECTED_S: Final = 600.0
"""Time for which a model is not served by a PNode that was replaced because of its serving class."""
_REASON: Final = "no trusted PNode has its serving class"


class ClassMismatches:
    """The serving classes that untrusted PNodes have reported for one model version."""

    def __init__(self) -> None:
        self._reported: dict[tuple[PeerId, Incarnation], str] = {}

    def resolve(self, served: ReplicaSet, replica: Replica, audited: Collection[str]) -> None:
        """Takes one step towards replacing a replica's host whose class is none of the ``audited`` ones."""
        mismatched = self._mismatched(served, audited)
        host = next((host for host in replica.hosts if host in mismatched), None)
        if host is None or not replica.ready:
            return
        effects, others = served.effects, [other for other in served.replicas.values() if other is not replica]
        if any(other.ready and mismatched.isdisjoint(other.hosts) for other in others):
            served.reject(host, _REASON, _REJECTED_S)
            return
        if len(mismatched) >= MISMATCHES_MOST or not all(other.ready for other in others):
            return
        unusable = {*served.no_substitutes(replica), *mismatched}
        if not replica.parts:  # It goes on serving while its substitute loads.
            served.load_another(effects.nodes.keys() - unusable)
        elif served.untrusted.fits_without(replica, unusable):
            served.reject(host, _REASON, _REJECTED_S)

    def _mismatched(self, served: ReplicaSet, audited: Collection[str]) -> set[PeerId]:
        """Records the classes of the ready hosts, and returns all PNodes that have reported another one since their start."""
        nodes = served.effects.nodes
        for replica in served.replicas.values():
            for host, incarnation in replica.hosts.items():
                state = replica.state_on(nodes[host])
                if state is not None and state.state == "ready" and not nodes[host].operator:
                    self._reported[host, incarnation] = state.serving_class
        self._reported = {
            (peer, incarnation): name
            for (peer, incarnation), name in self._reported.items()
            if peer in nodes and nodes[peer].descriptor.incarnation == incarnation
        }
        return {peer for (peer, _), name in self._reported.items() if name not in audited}
