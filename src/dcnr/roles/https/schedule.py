"""Decides when a certificate is renewed, when a failure is retried, and when the authority may be asked. Times are Unix times."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

_RENEW_AFTER = 2 / 3
"""Fraction of a certificate's lifetime after which it is renewed, as Let's Encrypt recommends."""
_RETRY_FIRST_S, _RETRY_MOST_S = 60.0, 6 * 3600.0
_RETRIES_LEAST = 10
"""Number of retries that fit between a failed renewal and the expiry, however short the lifetime is."""
_ORDERS_MOST = {3600: 4, 86400: 12}
"""Limit of unsuccessful orders, by period in seconds. Let's Encrypt allows five failed validations per hour."""
ORDERS_KEPT = max(_ORDERS_MOST.values())


@dataclass(frozen=True, slots=True, kw_only=True)
class Validity:
    """The period in which a certificate is valid."""

    begins: float
    expires: float

    @property
    def renewal(self) -> float:
        return self.begins + (self.expires - self.begins) * _RENEW_AFTER

    @property
    def urgent(self) -> float:
        """The time from which the certificate is renewed even if the self-check fails."""
        return (self.renewal + self.expires) / 2

    def backoff_s(self, previous_s: float) -> float:
        """Returns the pause after a failed renewal. ``previous_s``: the pause before it; 0 = it is the first failure."""
        return min(2 * previous_s or _RETRY_FIRST_S, _RETRY_MOST_S, (self.expires - self.renewal) / _RETRIES_LEAST)


def order_wait_s(failed: Sequence[float], now: float) -> float:
    """Returns the time until the next order is allowed, after unsuccessful ones at the times ``failed``."""
    past = sorted(at for at in failed if at <= now)  # The clock may have been corrected.
    waits = [past[-most] + period_s - now for period_s, most in _ORDERS_MOST.items() if len(past) >= most]
    return max([0.0, *waits])
