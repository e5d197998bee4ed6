"""Warnings before trust in a PNode or a charter expires, each with the command that renews it."""

from __future__ import annotations

import math
from datetime import UTC, datetime

_DAY_S = 86400
_WARNING_S = 30 * _DAY_S
"""Time before an expiry from which it is announced. ``examples/monitoring/alerts.yml`` has the same."""
VALID_DAYS = 365
"""Default validity of an operator's certificate, and that which warnings propose. It must be well above the time of the
warning."""
NO_TRUSTED_PNODE = "no trusted PNode is available: switch one on, or add one with `dcnr invite --trusted`"
"""What mends a community in which nobody answers or trains."""


def is_trust_ending(until_unix_s: int, now_unix_s: float) -> bool:
    """Whether a warning about a certificate is due. It ends a month after the expiry, which the operator may have intended."""
    return bool(until_unix_s) and abs(until_unix_s - now_unix_s) <= _WARNING_S


def is_charter_ending(expires_unix_s: int, now_unix_s: float) -> bool:
    return expires_unix_s - now_unix_s <= _WARNING_S


def trust_warning(machines: str, subject: str, until_unix_s: int, now_unix_s: float) -> str:
    """Returns the warning about the ``machines`` that a certificate for ``subject`` covers; '' = none is due."""
    if not is_trust_ending(until_unix_s, now_unix_s):
        return ""
    left_s = until_unix_s - now_unix_s
    command = f"dcnr trust issue {subject} --days {VALID_DAYS}"
    return f"the trust in {machines} {_expires(left_s)}. An operator renews it with `{command}`"


def charter_warning(expires_unix_s: int | None, now_unix_s: float) -> str:
    """Returns the warning about a charter that expires soon or has expired; '' = none is due."""
    if expires_unix_s is None or not is_charter_ending(expires_unix_s, now_unix_s):
        return ""
    renewed_until = datetime.fromtimestamp(now_unix_s + VALID_DAYS * _DAY_S, UTC)
    command = f"dcnr charter propose --expires {renewed_until:%Y-%m-%d}"
    return f"the charter {_expires(expires_unix_s - now_unix_s)}. A governor renews it with `{command}`"


def _expires(left_s: float) -> str:
    if left_s <= 0:
        return "has expired"
    return f"expires within {math.ceil(left_s / _DAY_S)} days" if left_s > _DAY_S else "expires within a day"
