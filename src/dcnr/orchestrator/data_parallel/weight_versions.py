"""The weights that the updaters of a session have published, and which of them lead from older weights to the newest ones."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.ids import PeerId
from dcnr.protocol import messages as m


class WeightVersions:
    """See the module's docstring. ``kept``: for how many steps the changes are kept."""

    def __init__(self, kept: int) -> None:
        self._kept = kept
        self._pending: dict[PeerId, m.Published] = {}
        """What each updater has published of the step after the newest one."""
        self.objects: dict[m.Weights, set[PeerId]] = {}
        """The newest complete weights and the changes that are kept, with the updaters that have them. Two updaters have different objects for
        the same weights if their libraries code them differently."""
        self._paths: dict[str, tuple[m.Weights, ...] | None] = {}
        self.step = -1
        """The newest version is that after this step; -1 = none is known."""
        self.name = ""
        self._earlier = ""

    def read_by(self, step: int) -> str:
        """The version with which a step is computed: the next one or, with a delay, the one after it."""
        return self._earlier if step == self.step + 1 else self.name

    def record(self, peer: PeerId, message: m.Published, updaters: Collection[PeerId]) -> m.Published | None:
        """An updater has published something. Returns the message that all have sent for a new step, once. They are not equal if
        :meth:`differ` says so."""
        if message.step == self.step and message.version == self.name:
            self._add(peer, message)
        if message.step <= self.step:
            return None
        if peer not in self._pending or self._pending[peer].step <= message.step:
            self._pending[peer] = message
        return self.agreed(updaters)

    def agreed(self, updaters: Collection[PeerId]) -> m.Published | None:
        """The same, when ``updaters`` has changed."""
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
        """An updater that has not published what another one has."""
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
        """The objects that lead from a version to the newest one. ``None`` = there is no way without new complete weights."""
        if version not in self._paths:
            found = self._changes(version)
            for weights in self.objects:
                if found is None and weights.complete and (rest := self._changes(weights.version)) is not None:
                    found = (weights, *rest)
            self._paths[version] = found
        return self._paths[version]

    def is_near(self, version: str) -> bool:
        """Whether only changes lead from a version to the newest one."""
        path = self.path(version)
        return path is not None and not any(each.complete for each in path)

    def _changes(self, version: str) -> tuple[m.Weights, ...] | None:
        """Those since a version, if all are there."""
        found: list[m.Weights] = []
        while version != self.name:
            change = next((w for w in self.objects if not w.complete and w.before == version), None)
            if change is None or change in found:
                return None
            found.append(change)
            version = change.version
        return tuple(found)
