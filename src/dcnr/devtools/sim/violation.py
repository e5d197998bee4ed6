"""The exception for a violated invariant of the simulator."""

from __future__ import annotations


class Violation(Exception):
    """Raised when an invariant is violated. The world adds time and process."""

    def __init__(self, invariant: str, text: str) -> None:
        super().__init__(f"{invariant}: {text}")
