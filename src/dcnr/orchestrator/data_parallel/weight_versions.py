"""The weight versions that the updaters have published, as full weights and as deltas."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.ids import PeerId
from dcnr.protocol import messages as m


class WeightVersions:
    """Tracks the weight versions that the updaters have published, and finds the deltas to the newest. Deltas expire after ``kept`` steps."""

    def __init__(self, kept: int) -> None:
        self._kept = kept
        self._pending: dict[PeerId, m.Published] = {}
        """Per updater, its result of a step on which not all updaters have reported yet."""
        self.objects: dict[m.Weights, set[PeerId]] = {}
        """The newest full weights and the kept deltas, with the updaters that have them. Two updaters have different objects for the same
        weights if their libraries compress them differently."""
        self._paths: dict[str, tuple[m.Weights, ...] | None] = {}
        self.step = -1
        """The training step that produced the newest published weights; -1 = none are known."""
        self.name = ""
        self._earlier = ""

    def read_by(self, step: int) -> str:
        """Hash of the weights with which the gradients of ``step`` are computed: the next step or, with a delay, the one after it."""
        return self._earlier if step == self.step + 1 else self.name

    def record(self, peer: PeerId, message: m.Published, updaters: Collection[PeerId]) -> m.Published | None:
        """Record an updater's published weights. Returns the result of a new step, once, when all updaters have published the same."""
        if message.step == self.step and message.version == self.name:
            self._add(peer, message)
        if message.step <= self.step:
            return None
        if peer not in self._pending or self._pending[peer].step <= message.step:
            self._pending[peer] = message
        return self.agreed(updaters)

    def agreed(self, updaters: Collection[PeerId]) -> m.Published | None:
        """Accept and return the result of a new step if all of ``updaters`` have published the same one."""
        self.objects = {weights: peers for weights, peers in self.objects.items() if not peers.isdisjoint(updaters)}
        self._paths = {}
        pending = {peer: self._pending[peer] for peer in updaters if peer in self._pending}
        if not pending or self.behind(updaters) is not None or self.differ(updaters):
            return None
        newest = next(iter(pending.values()))
        if newest.version:
            self.step, self.name, self._pending = newest.step, newest.version, {}
            self._earlier = newest.earlier
            for peer, message in pending.items():
                self._add(peer, message)
        return newest

    def differ(self, updaters: Collection[PeerId]) -> bool:
        """Whether updaters have different results of a step, so that one of them is wrong."""
        pending = {
            (self._pending[peer].step, self._pending[peer].version) for peer in updaters if peer in self._pending
        }
        return len(pending) > len({step for step, _ in pending})

    def behind(self, updaters: Collection[PeerId]) -> PeerId | None:
        """The updater that has not published a step which the other one has."""
        steps = {peer: self._pending[peer].step if peer in self._pending else self.step for peer in updaters}
        return next((peer for peer, step in steps.items() if step < max(steps.values())), None)

    def _add(self, peer: PeerId, message: m.Published) -> None:
        for weights in message.weights:
            self.objects.setdefault(weights, set()).add(peer)
        complete = max((weights.step for weights in self.objects if weights.complete), default=0)
        self.objects = {
            weights: peers
            for weights, peers in self.objects.items()
            if weights.step > self.step - self._kept and (weights.step == complete or not weights.complete)
        }
        self._paths = {}

    def path(self, version: str) -> tuple[m.Weights, ...] | None:
        """The downloads (deltas, maybe after full weights) from a weight version to the newest. ``None`` = new full weights are needed."""
        if version not in self._paths:
            path = self._changes(version)
            for weights in self.objects:
                if path is None and weights.complete and (rest := self._changes(weights.version)) is not None:
                    path = (weights, *rest)
            self._paths[version] = path
        return self._paths[version]

    def is_near(self, version: str) -> bool:
        """Whether a PNode with this weight version can reach the newest one by deltas alone, without downloading full weights."""
        path = self.path(version)
        return path is not None and not any(each.complete for each in path)

    def _changes(self, version: str) -> tuple[m.Weights, ...] | None:
        """The deltas from a weight version to the newest one; ``None`` = some are no longer kept."""
        changes: list[m.Weights] = []
        while version != self.name:
            change = next((w for w in self.objects if not w.complete and w.before == version), None)
            if change is None or change in changes:
                return None
            changes.append(change)
            version = change.version
        return tuple(changes)
