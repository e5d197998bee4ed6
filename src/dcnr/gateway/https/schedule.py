"""Decides when a certificate is renewed, when a failure is retried, and when the authority may be asked. Times are Unix times."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.errors import Unavailable

_RENEW_AFTER = 2 / 3
"""Fraction of a certificate's lifetime after which it is renewed unless the authority suggests a time, as Let's Encrypt recommends."""
_RETRY_FIRST_S, _RETRY_MOST_S = 60.0, 6 * 3600.0
_RETRIES_LEAST = 10
"""Number of retries that fit between a failed renewal and the expiry, however short the lifetime is."""
_ORDERS_MOST = {3600: 4, 86400: 12}
"""Limit of unsuccessful orders, by period in seconds. Let's Encrypt allows five failed validations per hour."""
ORDERS_KEPT = max(_ORDERS_MOST.values())
_ASK_LEAST_S, _ASK_MOST_S = 60.0, 86400.0
"""Bounds of the interval between requests for renewal information, from RFC 9773, section 4.3.2."""
_EARLY_RENEWAL_GAP_S = 6 * 3600.0
"""Least time from a renewal to an early one, so that an authority that always suggests the past causes no loop of orders."""
POSTPONED_MOST_S = 86400.0
"""Longest ``Retry-After`` that is obeyed, so that a wrong one cannot let the certificate expire."""


class Postponed(Unavailable):
    """The authority must not be asked again before the time ``retry_at``."""

    def __init__(self, message: str, retry_at: float) -> None:
        super().__init__(message)
        self.retry_at = retry_at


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
        """The latest time to which the self-check or the authority can delay the renewal."""
        return (self.renewal + self.expires) / 2

    def backoff_s(self, previous_s: float) -> float:
        """Returns the pause after a failed renewal. ``previous_s``: the pause before it; 0 = it is the first failure."""
        return min(2 * previous_s or _RETRY_FIRST_S, _RETRY_MOST_S, (self.expires - self.renewal) / _RETRIES_LEAST)


class RenewalSchedule:
    """When one certificate is ordered again, and when its renewal information (ARI, RFC 9773) is requested.

    ``renewed_at``: when this process has replaced the previous certificate; 0 = it has not.
    """

    def __init__(self, validity: Validity, renewed_at: float = 0.0) -> None:
        self.validity = validity
        self.order_at = validity.renewal
        self.urgent_at = validity.urgent
        """The time from which the certificate is renewed even if the self-check fails."""
        self.ask_at = 0.0
        self._earliest = min(renewed_at + _EARLY_RENEWAL_GAP_S, validity.renewal)
        self._order_pause_s = self._ask_pause_s = 0.0

    def advised(self, suggested: float | None, ask_again: float, now: float) -> None:
        """Applies the authority's answer. A late suggestion leaves time for retries, and none overrides the backoff of a failed order."""
        self.ask_at = min(max(ask_again, now + _ASK_LEAST_S), now + _ASK_MOST_S)
        self._ask_pause_s = 0.0
        if suggested is None:
            return
        # The certificate may be revoked, so the self-check must not hold the order back.
        self.urgent_at = min(max(suggested, self._earliest), self.validity.urgent)
        if not self._order_pause_s:
            self.order_at = self.urgent_at

    def ask_failed(self, now: float, retry_at: float = 0.0) -> None:
        self._ask_pause_s = min(2 * self._ask_pause_s or _RETRY_FIRST_S, _RETRY_MOST_S)
        self.ask_at = max(now + self._ask_pause_s, obeyed(retry_at, now))

    def order_failed(self, now: float, retry_at: float = 0.0) -> float:
        """Postpones the next order, at least until ``retry_at``, and returns by how many seconds."""
        self._order_pause_s = self.validity.backoff_s(self._order_pause_s)
        self.order_at = max(now + self._order_pause_s, obeyed(retry_at, now))
        return self.order_at - now


def obeyed(retry_at: float, now: float) -> float:
    """Returns the time until which a ``Retry-After`` that arrives now is obeyed."""
    return min(retry_at, now + POSTPONED_MOST_S)


def order_wait_s(failed: Sequence[float], now: float, retry_at: float = 0.0) -> float:
    """Returns the time until the next order is allowed, after unsuccessful ones at the times ``failed``. ``retry_at``: the authority's wish."""
    past = sorted(at for at in failed if at <= now)  # The clock may have been corrected.
    waits = [past[-most] + period_s - now for period_s, most in _ORDERS_MOST.items() if len(past) >= most]
    if 0 < retry_at <= now + POSTPONED_MOST_S:
        waits.append(retry_at - now)
    return max([0.0, *waits])
