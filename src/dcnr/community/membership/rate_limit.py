"""Token buckets that rate-limit the messages of peers."""

from __future__ import annotations

from collections import OrderedDict


class TokenBucket:
    """A token bucket that refills by ``per_s`` a second and holds at most ``burst``."""

    __slots__ = ("_at", "_burst", "_left", "_per_s")

    def __init__(self, per_s: float, burst: float, now: float) -> None:
        self._per_s = per_s
        self._burst = burst
        self._left = burst
        self._at = now

    def take(self, now: float, cost: float = 1.0) -> bool:
        """Take ``cost`` tokens, one for an ordinary message. Returns whether there were enough."""
        self._left = min(self._burst, self._left + (now - self._at) * self._per_s)
        self._at = now
        if self._left < cost:
            return False
        self._left -= cost
        return True


class TokenBuckets:
    """One token bucket per caller. Only the ``most`` recently used ones are kept."""

    def __init__(self, per_s: float, burst: float, most: int = 10_000) -> None:
        self._per_s = per_s
        self._burst = burst
        self._most = most
        self._known: OrderedDict[str, TokenBucket] = OrderedDict()

    def take(self, who: str, now: float, cost: float = 1.0) -> bool:
        bucket = self._known.get(who)
        if bucket is None:
            bucket = self._known[who] = TokenBucket(self._per_s, self._burst, now)
            if len(self._known) > self._most:
                self._known.popitem(last=False)
        else:
            self._known.move_to_end(who)
        return bucket.take(now, cost)
