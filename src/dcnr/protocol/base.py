"""The error response to any request, with the classes of :mod:`dcnr.message` on which all messages build."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.message import Message as Message
from dcnr.message import Signed as Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class Refusal(Message):
    """Error response to a request. ``kind`` names the error class that the client raises."""

    kind: str
    reason: str
    reason_code: str = ""
