"""Progress of a transfer, which is retried as long as it advances."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class TransferProgress:
    """The bytes that a transfer has delivered, shared by all its attempts."""

    arrived: int = 0
    """Bytes of the transferred object that its receiver has so far."""
    at: float | None = None
    """Event loop time at which the transfer last advanced, from which its retry deadline counts; ``None`` = it has not."""

    def reached(self, arrived: int) -> None:
        """Record that the receiver has ``arrived`` bytes. If it has dropped earlier ones, they count again when they arrive again."""
        if arrived > self.arrived:
            self.at = asyncio.get_running_loop().time()
        self.arrived = arrived

    def lost(self) -> None:
        """Reset the progress, because the receiver has refused what had arrived."""
        self.arrived, self.at = 0, None
