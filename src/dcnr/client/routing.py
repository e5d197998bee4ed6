"""Predicts on which replica a request finishes first, from cached prefixes, prefill backlogs and speeds. It has no I/O and no clock."""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from dataclasses import dataclass

from dcnr.base.limits import LIMITS
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import UNTRUSTED_SPLIT_GAIN

_TYPICAL_TOKENS = 100
"""Assumed length of a completion whose ``max_tokens`` is larger."""
_PREFILL_SPEEDUP = 4.0
"""Assumed ratio of prefill to decode speed on a replica that reports only the latter."""
_BATCH_SLOWDOWN = 0.25
"""Share by which each further sequence in a batch lengthens a decode step."""
_MUCH_BUSIER = 2.0
"""Factor by which another replica must be sooner to get a conversation. Speeds are noisy, and a repeated prefill delays others too."""
_REPORT_LAG_S = 1.5
"""Usual age of a replica's load when it has reached a client, through a heartbeat and an orchestrator."""
_SWITCH_S = 60.0
"""Cost of an exact request on a replica that has memory for only one device: it loads the CPU's weights, and others lose the GPU."""
_ENDED_MOST = 64
"""Number of ended requests that are remembered for their prefixes. A replica's prefix cache has fewer sequences."""


def identity(replica: m.Replica) -> tuple[PeerId, str]:
    """Identifies a replica by PNode and weights. Its token changes whenever the only client of a model follows it anew."""
    return replica.peer, replica.serving


def _hosts(replica: m.Replica) -> tuple[PeerId, ...]:
    return replica.peer, *replica.later_stages


def _speeds(replica: m.Replica, *, gpu: bool = True) -> tuple[float, float]:
    """A replica's prefill and decode speeds in tokens/s, by default on its GPU if it has one. Both are positive, whatever its PNode has
    reported."""
    device = replica.gpu if gpu and replica.gpu and replica.gpu.serving_class else replica
    decode_per_s = max(1e-9, device.tokens_per_s)
    return device.prefill_per_s if device.prefill_per_s > 0 else _PREFILL_SPEEDUP * decode_per_s, decode_per_s


@dataclass(slots=True)
class _Load:
    """The work of all replicas on one PNode, such as a stage of a split for speed and its spare."""

    sequences: int = 0
    backlog_s: float = 0.0

    def finish_s(self, replica: m.Replica, ask: m.Ask, cached: int) -> float:
        """The time that a further request takes on a replica of this PNode."""
        prefill_per_s, decode_per_s = _speeds(replica, gpu=ask.gpu)
        waiting_s = replica.latency_s + self.backlog_s
        if replica.gpu and replica.gpu.exclusive and not ask.gpu:
            waiting_s += _SWITCH_S
        steps = min(ask.max_tokens - ask.given, _TYPICAL_TOKENS) * (1 + _BATCH_SLOWDOWN * self.sequences)
        return waiting_s + (len(ask.prompt) - cached) / prefill_per_s + steps / decode_per_s


@dataclass(slots=True, kw_only=True, eq=False)
class Routed:
    """A request that this client has sent to a replica. The time of what has not happened yet is infinite."""

    ask: m.Ask
    prefill_tokens: int
    """Number of prompt tokens that were not expected in the prefix cache."""
    sent_at: float
    prefilled_at: float = math.inf
    ended_at: float = math.inf
    cached: tuple[int, ...] = ()
    """The prompt and the completion so far, once the replica has computed the prompt."""

    def received(self, tokens: tuple[int, ...], now: float) -> None:
        if tokens:
            self.cached = (self.cached or self.ask.prompt) + tokens
            self.prefilled_at = min(self.prefilled_at, now)

    def end(self, now: float) -> None:
        self.prefilled_at, self.ended_at = min(self.prefilled_at, now), now

    def shared_tokens(self, ask: m.Ask) -> int:
        """The length of the prefix that another request can take from this one's KV cache."""
        if ask.cache_salt != self.ask.cache_salt or ask.prompt_logprobs:
            return 0
        lengths = range(1, min(len(self.cached), len(ask.prompt)) + 1)
        return bisect_left(lengths, True, key=lambda length: self.cached[:length] != ask.prompt[:length])


class Router:
    """One client's open and recent requests at each replica of a model, and the routing rule that follows from them."""

    def __init__(self) -> None:
        self._sent: dict[tuple[PeerId, str], list[Routed]] = {}

    def open_requests(self, replica: m.Replica) -> int:
        return sum(one.ended_at == math.inf for one in self._to(replica))

    def send(self, replica: m.Replica, ask: m.Ask, now: float) -> Routed:
        """Records a request. The caller reports its tokens and its end to the result."""
        routed = Routed(ask=ask, prefill_tokens=len(ask.prompt) - self._prefix(replica, ask)[0], sent_at=now)
        latest = sorted(self._to(replica), key=lambda one: -one.ended_at)
        self._sent[identity(replica)] = [routed, *latest[: self.open_requests(replica) + _ENDED_MOST]]
        return routed

    def retain(self, ready: tuple[m.Replica, ...]) -> None:
        """Forgets the replicas that are not ``ready``, because their caches are lost, unless they have open requests."""
        for key in self._sent.keys() - map(identity, ready):
            if all(one.ended_at < math.inf for one in self._sent[key]):
                del self._sent[key]

    def choose(self, replicas: list[m.Replica], ask: m.Ask, now: float, reported_at: float) -> m.Replica:
        """Returns the replica with the earliest predicted finish. Those without a queue come first, and among them the trusted ones.
        ``reported_at`` is the time at which the client has learned their loads."""
        prefixes = {identity(replica): self._prefix(replica, ask) for replica in replicas}
        longest, _ = max(prefixes.values())
        loads = self._loads(replicas, now, reported_at)

        def rank(replica: m.Replica) -> tuple[bool, bool, float]:
            cached, continues = prefixes[identity(replica)]
            seconds = max(loads[host].finish_s(replica, ask, cached) for host in _hosts(replica))
            if continues and cached == longest:
                seconds /= _MUCH_BUSIER
            # The report of a queue comes too late for the other requests of a burst.
            queues = replica.waiting > 0 or self.open_requests(replica) >= LIMITS.max_num_seqs
            if replica.audited and replica.pipeline:  # Beside a trusted replica, it only exists for its speed.
                return queues, False, UNTRUSTED_SPLIT_GAIN * seconds
            return queues, replica.audited, seconds

        return min(replicas, key=rank)

    def _to(self, replica: m.Replica) -> list[Routed]:
        return self._sent.get(identity(replica), [])

    def _prefix(self, replica: m.Replica, ask: m.Ask) -> tuple[int, bool]:
        """The number of a prompt's tokens that a replica has cached, and whether they are most of an earlier prompt, as in a conversation."""
        on_gpu = ask.gpu and replica.gpu is not None  # Each device has its own KV cache.
        shared = (
            (sent.shared_tokens(ask), len(sent.ask.prompt)) for sent in self._to(replica) if sent.ask.gpu == on_gpu
        )
        return max(((tokens, 2 * tokens > length) for tokens, length in shared), default=(0, False))

    def _loads(self, replicas: list[m.Replica], now: float, reported_at: float) -> dict[PeerId, _Load]:
        loads = defaultdict[PeerId, _Load](_Load)
        for replica in replicas:
            prefill_per_s, _ = _speeds(replica)
            sequences, backlog = self._foreign_load(replica, reported_at)
            backlog += self._own_backlog(replica, prefill_per_s, now)
            for host in _hosts(replica):
                loads[host].sequences += sequences + self.open_requests(replica)
                loads[host].backlog_s += backlog / prefill_per_s
        return loads

    def _foreign_load(self, replica: m.Replica, reported_at: float) -> tuple[int, int]:
        """The requests and prefill tokens of other clients: the reported ones, without those of this client that they may include."""
        since = reported_at - _REPORT_LAG_S
        own = [one for one in self._to(replica) if one.sent_at < reported_at and one.ended_at > since]
        own_tokens = sum(one.prefill_tokens for one in own if one.prefilled_at > since)
        return max(replica.open + replica.waiting - len(own), 0), max(replica.prefill_tokens - own_tokens, 0)

    def _own_backlog(self, replica: m.Replica, prefill_per_s: float, now: float) -> int:
        """The prompt tokens of this client that a replica has yet to compute."""
        pending = [one for one in self._to(replica) if one.prefilled_at == math.inf]
        done_at = (one.prefilled_at for one in self._to(replica) if one.prefilled_at < math.inf)
        since = max((min((one.sent_at for one in pending), default=now), *done_at))
        tokens = sum(one.prefill_tokens for one in pending)
        return round(min(tokens, max(0, tokens - (now - since) * prefill_per_s)))
