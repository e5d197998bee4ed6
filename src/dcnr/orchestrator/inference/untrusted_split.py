"""Places the pipeline stages of a model on untrusted PNodes too, and steers them away from those that break pipelines.

A failed pipeline rarely proves who broke it, so it only leaves a group of suspects. The next split omits one of each group if it can,
and as few as possible. A saboteur is in all of them, so its victims return, and no PNode is omitted that the model needs.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import accumulate, combinations, pairwise
from typing import Final

from dcnr.ids import PeerId
from dcnr.model.weight_formats import GGUF_FORMAT
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.inference.forecasts import Forecaster
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica import Replica
from dcnr.orchestrator.inference.splitting import Split, divide, same_stages, split_at, stage_ends, stage_rooms
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import UNTRUSTED_SPLIT_GAIN, auditor_id

_FAILURES_MOST: Final = 32
_SEARCHED_SUSPECTS: Final = 8
_MEMORY_S: Final = 3600.0
"""Time for which a failed pipeline counts against its suspects, and a disappointing one against the forecasts."""
_WARNING_S: Final = 600.0
"""Time for which the status names the suspects of a failed pipeline that has no substitute."""


class UntrustedSplits:
    """The placement of one model version's splits with untrusted stages."""

    def __init__(self, weights: ModelVersion) -> None:
        self._weights, self._effects = weights, weights.effects
        self._failures: deque[tuple[float, tuple[PeerId, ...]]] = deque(maxlen=_FAILURES_MOST)
        """The time and the suspects of each failed pipeline."""
        self._boasted_until = 0.0

    def failed(self, replica: Replica, host: PeerId, reason: str = "", reason_code: str = "") -> None:
        """Records that a pipeline has ended at ``host``. ``reason``: the failure of its stage, which others may have provoked."""
        if not replica.pipeline:
            return
        hosts, suspects = [part.host.peer for part in replica.parts], [host]
        if reason_code == "stage_refused":
            suspects.append(hosts[hosts.index(host) - 1])
        elif reason:
            suspects += (other for other in hosts if other != host)
        self._failures.append((self._effects.now, tuple(suspects)))

    def place(
        self, omitted: Collection[PeerId], before: Sequence[m.ModelPart] = (), *ending: str
    ) -> Split | str | None:
        """The stages of a new replica, like those ``before`` if possible; or the reason to wait; ``None`` = too little memory.
        ``ending``: servings whose memory counts as free."""
        effects, (free, auditor) = self._effects, self._rooms(omitted, *ending)
        if (split := self._split(free, before)) is None:
            return None
        free = self._without_suspects(free, before)
        split = self._split(free, before) or split
        if auditor in free:  # Audits need its cores, too.
            split = self._split(_without(free, auditor), before) or split
        hosts = [part.host.peer for part in split.parts]
        if not (repeated := [set(group) for group in self._groups() if set(group) <= set(hosts)]):
            return split
        pause_s = min(len(repeated) * effects.limits.stage_silence_s, effects.limits.serving_retry_s)
        if effects.now < self._failures[-1][0] + pause_s:
            return "a pipeline with untrusted stages has failed, and its PNodes try again soon, as there are no others"
        return self._parted(hosts, free, repeated) or split

    def heeds(self, replica: Replica, reported_at: float, omitted: Collection[PeerId]) -> bool:
        """Whether a split ends because a client gets no valid responses. The client may be at fault, so that needs a substitute for the
        first stage, and a longer life after each failure."""
        if reported_at - replica.begun_at <= len(self._groups()) * self._effects.limits.stage_silence_s:
            return False
        return self.fits_without(replica, {*omitted, replica.peer})

    def fits_without(self, replica: Replica, omitted: Collection[PeerId]) -> bool:
        """Whether the model could be split anew without the ``omitted`` PNodes, once ``replica`` has ended."""
        return self._split(self._rooms(omitted, replica.serving)[0], replica.parts) is not None

    def with_freed(self, freed: Mapping[PeerId, int], omitted: Collection[PeerId]) -> Split | None:
        """A split that would fit if PNodes ``freed`` these bytes."""
        return self._split({peer: room + freed.get(peer, 0) for peer, room in self._rooms(omitted)[0].items()}, ())

    def faster(self, trusted: Iterable[Replica], omitted: Collection[PeerId]) -> Split | None:
        """A split that can be audited, and that is predicted to answer much sooner than all ``trusted`` replicas."""
        effects, layout = self._effects, self._weights.layout
        if effects.why_no_splits or effects.now < self._boasted_until or not self._rooms(omitted)[1]:
            return None
        split = self.place({*omitted, *(peer for peer, node in effects.nodes.items() if trusts(effects, node))})
        if not isinstance(split, Split):
            return None
        forecaster = Forecaster(self._weights.need, effects, layout.row_bytes, layout.head_share)

        def response_s(hosts: Iterable[PeerId], parts: Sequence[m.ModelPart]) -> float:
            ends = list(accumulate(len(part.vnodes) for part in parts)) or [len(layout.vnodes)]
            return forecaster.forecast(list(hosts), layout.shares(ends)).response_s

        split_s = response_s((part.host.peer for part in split.parts), split.parts)
        least_s = max(effects.limits.serving_gain * split_s, split_s + effects.limits.split_saving_s)
        return split if all(response_s(one.hosts, one.parts) > least_s for one in trusted) else None

    def proves_faster(self, split: Replica, trusted: Iterable[Replica]) -> bool:
        """Whether a running split decodes faster than all ``trusted`` replicas. If not, announced speeds are ignored for a while."""
        if all(split.tokens_per_s > UNTRUSTED_SPLIT_GAIN * one.tokens_per_s for one in trusted):
            return True
        self._boasted_until = self._effects.now + _MEMORY_S
        return False

    def irreplaceable_suspects(self, replicas: Collection[Replica]) -> tuple[PeerId, ...]:
        """The suspects of the last pipeline that has recently failed for an unproven reason, unless one of them is replaced or gone."""
        effects = self._effects
        recent = (group for at, group in reversed(self._failures) if effects.now - at < _WARNING_S and len(group) > 1)
        suspects = next(recent, ())
        replaced = any(not replica.hosts.keys() >= set(suspects) for replica in replicas)
        return suspects if not replaced and all(map(effects.nodes.usable, suspects)) else ()

    def _groups(self) -> list[tuple[PeerId, ...]]:
        return [group for at, group in self._failures if self._effects.now - at < _MEMORY_S]

    def _without_suspects(self, free: dict[PeerId, int], before: Sequence[m.ModelPart]) -> dict[PeerId, int]:
        """The PNodes on which the model fits, and that include the fewest whole groups of suspects. Each failure adds a group to the
        choice that it has hit, so one without saboteurs wins in the end."""
        effects, groups = self._effects, [group for group in self._groups() if free.keys() >= set(group)]
        counts = Counter(peer for group in groups for peer in group if not trusts(effects, effects.nodes[peer]))

        def remaining(rooms: Mapping[PeerId, int]) -> list[tuple[PeerId, ...]]:
            return [group for group in groups if rooms.keys() >= set(group)]

        choices = [free]
        for peer, _ in counts.most_common(_SEARCHED_SUSPECTS):
            fewer = [_without(rooms, peer) for rooms in choices if any(peer in group for group in remaining(rooms))]
            choices += (rooms for rooms in fewer if self._split(rooms, before))
        return min(choices, key=lambda rooms: (len(remaining(rooms)), -len(rooms)))

    def _rooms(self, omitted: Collection[PeerId], *ending: str) -> tuple[dict[PeerId, int], PeerId]:
        """The memory that each PNode has for a signing stage, and the trusted one that keeps enough to audit; '' = none can."""
        weights, effects, nodes = self._weights, self._effects, self._effects.nodes
        if effects.community is None or weights.need.torch:
            return {}, PeerId("")
        free, lease = stage_rooms(weights.need, effects, (), ending, trusted=False), auditor_id(weights.id)
        spare = {}
        for peer in free:
            if trusts(effects, nodes[peer]):
                if any(state.serving == lease and state.reserved_bytes for state in nodes[peer].servings):
                    spare = {peer: free[peer]}
                    break
                if free[peer] + effects.limits.serving_overhead_bytes >= weights.auditor_bytes:
                    spare[peer] = free[peer] - weights.auditor_bytes
        if auditor := min(spare, key=spare.__getitem__, default=PeerId("")):
            free[auditor] = spare[auditor]
        # Only the native kernels give an auditor's bits on every machine.
        signing = (peer for peer in free if GGUF_FORMAT.feature in nodes[peer].capabilities.features)
        return {peer: free[peer] for peer in signing if peer not in omitted}, auditor

    def _split(self, free: Mapping[PeerId, int], before: Sequence[m.ModelPart]) -> Split | None:
        arguments = self._weights.layout, self._weights.need, self._effects, free
        return same_stages(before, *arguments) or divide(*arguments)

    def _parted(self, hosts: list[PeerId], free: Mapping[PeerId, int], groups: list[set[PeerId]]) -> Split | None:
        """Swaps two of ``hosts`` if that parts all neighbors that have contradicted each other."""
        layout = self._weights.layout

        def adjacent(order: list[PeerId]) -> bool:
            return any(set(pair) in groups for pair in pairwise((*order, order[0])))

        for one, other in combinations(hosts, 2) if adjacent(hosts) else ():
            order = [{one: other, other: one}.get(peer, peer) for peer in hosts]
            rooms, cached = {peer: free[peer] for peer in order}, layout.cached(len(order), self._effects.limits)
            if not adjacent(order) and (ends := stage_ends(layout, list(rooms.values()), cached)):
                return split_at(layout, self._weights.need, self._effects, rooms, ends)
        return None


def _without(free: Mapping[PeerId, int], omitted: PeerId) -> dict[PeerId, int]:
    return {peer: room for peer, room in free.items() if peer != omitted}
