"""Decides when a model that fits one PNode also runs in pipeline stages, because they answer sooner, and when that ends.

The split is an addition to the whole replicas, so ending it never makes a request wait for a load. Three rules keep it from flapping: it
needs a larger gain to start than to stay, a comparison must hold for ``split_after_s``, and each end doubles the pause before the next start.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from dcnr.ids import PeerId, SessionId
from dcnr.orchestrator.community.rules import trusts
from dcnr.orchestrator.inference.fastest_split import fastest_split, serves_others, why_no_stage
from dcnr.orchestrator.inference.forecasts import ASSUMED_LENGTHS, Forecaster, RequestLengths
from dcnr.orchestrator.inference.latency import Latency
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.replica import Replica, new_replica
from dcnr.protocol import messages as m

_KEPT_GAIN: Final = 0.9
"""Share of ``split_gain`` with which a running split stays."""
_PAUSE_MOST_S: Final = 3600.0
"""Longest pause between two splits. After a split that has lasted as long, the pauses begin anew."""
_SMOOTHING: Final = 0.25
"""Weight of a replica's new mean lengths in the typical request, so that replicas count by their traffic."""
_FILLING_TOKENS: Final = 200
"""Least prefill backlog whose speed counts. A shorter one does not fill the pipeline, and would keep clients from sending long prompts."""
_JUDGED_PREFILLS: Final = 3
"""Number of long prefills of which the fastest counts, so that one busy moment does not end a split that has proved itself."""
_DRAIN_POLL_S: Final = 2.0
"""Interval at which an undone split is checked for open requests. Heartbeats report those that were under way by the first check."""


class SpeedSplit:
    """The split for speed of one model version, if it has one, and the comparison behind that."""

    def __init__(self, weights: ModelVersion) -> None:
        self._weights, self._effects = weights, weights.effects
        self._replica: Replica | None = None
        self._shares: tuple[float, ...] = ()
        self._predicted: Latency
        self._prefill_speeds: deque[float] = deque(maxlen=_JUDGED_PREFILLS)
        """The split's measured speed after each of its last long prefills."""
        self._filled = False
        """Whether the split is computing a long prefill."""
        self._reason = "the first comparison is still to come"
        self._signing = ""
        """The PNodes of the model's split with untrusted stages, for the explanation."""
        self._forecasts: list[m.ReplicaForecast] = []
        self._lengths = self._compared_lengths = ASSUMED_LENGTHS
        self._reported: dict[str, RequestLengths] = {}
        """The mean lengths that each replica has reported last, by its access token."""
        self._sessions: set[SessionId] = set()
        """The sessions that were running when the split started."""
        self._failed: dict[PeerId, float] = {}
        """PNodes on which a stage has failed, with the time until which they get none."""
        self._compared_at = self._no_queue_at = self._effects.now
        self._confirmed_at = self._effects.now
        """The last time at which something spoke for the present state, split or not."""
        self._pause_s = self._paused_until = 0.0

    def offered(self) -> list[Replica]:
        """The split if it is ready, with predicted speeds until it has measured them, so that clients prefer it."""
        if self._replica is None or self._replica.state is None or not self._replica.ready:
            return []
        latency = self._latency(self._replica)
        prefill_per_s = self._compared_lengths.prompt / latency.first_token_s
        state = replace(self._replica.state, prefill_per_s=prefill_per_s, tokens_per_s=1 / latency.token_s)
        return [replace(self._replica, state=state)]

    def comparison(self, name: str) -> m.SplitComparison:
        """The newest decision, for clients that follow the model as ``name``."""
        reason = self._reason if self._replica is None or self._replica.ready else "its stages are loading"
        if reason and self._signing:
            reason += (
                f". It runs in signed stages on {self._signing}, because the trusted PNodes were too small or too slow"
            )
        return m.SplitComparison(
            names=(self._weights.name, name),
            reason=reason,
            prompt_tokens=self._compared_lengths.prompt,
            completion_tokens=self._compared_lengths.completion,
            forecasts=tuple(self._forecasts),
        )

    def reconcile(self, others: Sequence[Replica], excluded: Mapping[PeerId, str], *, batch_job: bool) -> None:
        """Takes all decisions. ``others``: the model's other replicas. ``excluded``: PNodes to leave out, with the reasons."""
        effects = self._effects
        spares = [one for one in others if one.ready and not one.parts and trusts(effects, effects.nodes[one.peer])]
        if self._replica and (problem := self._refresh(self._replica) or self._unfit(self._replica, spares, excluded)):
            self.undo(problem)
        self._observe([*spares, *self.offered()])
        self._signing = next((", ".join(host[:12] for host in one.hosts) for one in others if one.pipeline), "")
        if obstacle := self._obstacle(spares, batch_job=batch_job):
            self.undo(obstacle)
            self._reason, self._confirmed_at, self._forecasts = obstacle, effects.now, []
        elif effects.now - self._compared_at >= effects.limits.rebalance_every_s:
            self._compared_at, self._compared_lengths = effects.now, self._lengths
            self._failed = {peer: until for peer, until in self._failed.items() if until > effects.now}
            self._compare(spares, {**excluded, **dict.fromkeys(self._failed, "could not load a stage recently")})

    def undo(self, reason: str) -> None:
        """Withdraws the split from clients, and ends its stages after their open requests."""
        replica, self._replica, effects = self._replica, None, self._effects
        if replica is None:
            return
        lasted = effects.now - replica.begun_at >= _PAUSE_MOST_S
        self._pause_s = max(effects.limits.serving_retry_s, 0.0 if lasted else min(2 * self._pause_s, _PAUSE_MOST_S))
        self._reason, self._confirmed_at, self._paused_until = reason, effects.now, effects.now + self._pause_s
        effects.emit("split_undone", None, {"model": self._weights.name, "reason": reason})
        effects.flows.start(self._drain(replica))

    async def _drain(self, replica: Replica) -> None:
        """Keeps the leases while requests are open, because PNodes end a stage at once."""
        effects = self._effects
        deadline = effects.now + effects.limits.response_finish_s
        while replica.ready and effects.now < deadline:
            await effects.pause(_DRAIN_POLL_S)
            if self._refresh(replica) or not replica.load:
                break
        for host in replica.hosts:
            effects.send(host, m.EndServing(serving=replica.serving))

    # --- reasons that count at once -------------------------------------------------------------------------

    def _refresh(self, replica: Replica) -> str:
        """Updates a split from heartbeats and renews its lease, or returns why its stages cannot go on."""
        effects, states = self._effects, []
        for host, incarnation in replica.hosts.items():
            node = effects.nodes.usable(host)
            state = None if node is None else replica.state_on(node)
            if node is None or node.descriptor.incarnation != incarnation:
                problem = "it is lost"
            elif barred := replica.why_barred(node, effects):
                problem = barred
            elif state is not None and state.state == "failed":
                problem = state.reason
                if not replica.ready:  # Later, the first stage also fails for the silence of others.
                    self._failed[host] = effects.now + _PAUSE_MOST_S
            elif replica.ready if state is None else state.state == "ending":
                problem = "it is paused, or another replica needs its memory"
            else:
                states.append(state)
                continue
            replica.state = None
            return f"PNode {host[:12]}: {problem}"
        if replica.update(states, effects):
            replica.lease(self._weights, preemptible=True)
        return ""

    def _unfit(self, replica: Replica, spares: Sequence[Replica], excluded: Mapping[PeerId, str]) -> str:
        """Why a split whose stages work must end, or ''."""
        for host in replica.hosts:
            if reason := why_no_stage(self._weights, self._effects.nodes[host]) or excluded.get(host):
                return f"PNode {host[:12]}: {reason}"
        classes = {spare.state.serving_class for spare in spares if spare.state}
        if classes and replica.ready and replica.state and replica.state.serving_class not in classes:
            return "the stages would give other tokens than the whole replica"
        return "a new training session has the first choice of PNodes" if self._running() - self._sessions else ""

    def _running(self) -> set[SessionId]:
        return {session for session, state in self._effects.session_states().items() if state == "running"}

    def _obstacle(self, spares: Sequence[Replica], *, batch_job: bool) -> str:
        """Why the model may have no split for speed on any PNodes, or ''."""
        effects = self._effects
        if effects.why_no_splits:
            return effects.why_no_splits
        if self._weights.need.torch:
            return "some VNodes run in torch, whose bits differ between machines"
        if not spares:
            return "it needs a whole replica as the spare, and none is loaded yet on a trusted PNode"
        if any(gpu and gpu.serving_class for gpu in (spare.gpu(effects) for spare in spares)):
            return "a GPU serves it"
        if not any(spare.state and spare.state.prefill_per_s for spare in spares):
            return "the whole replicas have not reported their prefill speed yet"
        if batch_job or effects.now - self._no_queue_at >= effects.limits.rebalance_every_s:
            return "requests are queued, and whole replicas have more throughput"
        return "a training session waits for PNodes" if "waiting" in effects.session_states().values() else ""

    # --- the comparison -------------------------------------------------------------------------------------

    def _observe(self, replicas: Sequence[Replica]) -> None:
        """Follows the queues, the lengths of requests, and the split's prefill speed."""
        if self._replica and (own := self._replica.state):
            if self._filled and not own.prefill_tokens:
                self._prefill_speeds.append(own.prefill_per_s)
                self._filled = False
            self._filled |= own.prefill_tokens >= _FILLING_TOKENS
        states = {replica.token: replica.state for replica in replicas if replica.state}
        if not any(state.waiting for state in states.values()):
            self._no_queue_at = self._effects.now
        before, self._reported = self._reported, {}
        for token, state in states.items():
            means = self._reported[token] = RequestLengths(state.mean_prompt_tokens, state.mean_completion_tokens)
            if means.prompt > 0 and means != before.get(token):
                weight = 1.0 if self._lengths is ASSUMED_LENGTHS else _SMOOTHING
                pairs = zip(self._lengths, means, strict=True)
                self._lengths = RequestLengths(*(round(old + weight * (new - old)) for old, new in pairs))

    def _latency(self, replica: Replica) -> Latency:
        """The latency of the typical request on the running split: by its measured speeds, or else as predicted."""
        latency, state = self._predicted, replica.state
        prefill_per_s = max(self._prefill_speeds, default=0.0)
        if 0 < prefill_per_s < math.inf:
            latency = replace(latency, first_token_s=self._compared_lengths.prompt / prefill_per_s)
        if state and 0 < state.tokens_per_s < math.inf:
            latency = replace(latency, token_s=1 / state.tokens_per_s)
        return latency

    def _compare(self, spares: Sequence[Replica], without: Mapping[PeerId, str]) -> None:
        weights, replica, layout = self._weights, self._replica, self._weights.layout
        forecaster = Forecaster(weights.need, self._effects, layout.row_bytes, layout.head_share, self._lengths)
        whole = min((forecaster.forecast([spare.peer]) for spare in spares), key=lambda one: one.response_s)
        context = max(spare.context for spare in spares)
        best = fastest_split(weights, forecaster, context, without, replica.serving if replica else "")
        if replica is not None:
            self._predicted = forecaster.latency(list(replica.hosts), self._shares)
            self._review(replica, whole, None if isinstance(best, str) else best[1])
        elif isinstance(best, str):
            self._reason, self._confirmed_at, self._forecasts = best, self._effects.now, [whole]
        elif self._is_due(whole, best[1]):
            self._replica, self._shares = new_replica(weights, best[0]), best[1].shares
            self._predicted = forecaster.latency(best[1].pnodes, self._shares)
            self._prefill_speeds.clear()
            self._filled = False
            self._sessions, self._confirmed_at = self._running(), self._effects.now
            self._replica.lease(weights, preemptible=True)

    def _is_due(self, whole: m.ReplicaForecast, split: m.ReplicaForecast) -> bool:
        """Whether to start a split now. Records the reason if not."""
        limits, now = self._effects.limits, self._effects.now
        left_s = max(self._confirmed_at + limits.split_after_s, self._paused_until) - now
        self._reason, self._forecasts = "", [whole, split]
        if whole.response_s < max(limits.split_gain * split.response_s, split.response_s + limits.split_saving_s):
            self._reason = f"a split must be {limits.split_gain:g} times as fast, and save {limits.split_saving_s:g} s"
            self._confirmed_at = now
        elif left_s > 0:
            self._reason = f"it will be split if this comparison holds for another {math.ceil(left_s)} s"
        return not self._reason

    def _review(self, replica: Replica, whole: m.ReplicaForecast, best: m.ReplicaForecast | None) -> None:
        """Undoes a running split against which all comparisons of the last ``split_after_s`` have spoken."""
        effects, gain, latency = self._effects, self._effects.limits.split_gain, self._latency(replica)
        response_s, predicted_s = (one.response_s(self._lengths.completion) for one in (latency, self._predicted))
        running = m.ReplicaForecast(
            pnodes=tuple(replica.hosts), shares=self._shares, first_token_s=latency.first_token_s, response_s=response_s
        )
        self._forecasts = [whole, running]
        if whole.response_s < _KEPT_GAIN * gain * response_s:
            reason = "it is no longer faster than a whole replica"
        elif any(serves_others(self._weights, effects.nodes[host], replica.serving) for host in replica.hosts):
            reason = "another model or split needs its machines"
        elif best and len(best.pnodes) > len(replica.hosts) and gain * best.response_s < predicted_s:
            reason = "a split over more machines is faster"
        else:
            self._confirmed_at = effects.now
            return
        if effects.now - self._confirmed_at >= effects.limits.split_after_s:
            self.undo(reason)
