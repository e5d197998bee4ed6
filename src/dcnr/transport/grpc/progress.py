"""How far a transfer has come: while it makes progress, it is continued."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass


@dataclass(slots=True, kw_only=True)
class Progress:
    """Shared by all attempts of one transfer."""

    arrived: int = 0
    """Bytes that the receiver has."""
    at: float | None = None
    """When the last of them arrived, in seconds of the loop; ``None`` = nothing has."""

    def reached(self, arrived: int) -> None:
        """The receiver has ``arrived`` bytes. If it has dropped earlier ones, they count again when they arrive again."""
        if arrived > self.arrived:
            self.at = asyncio.get_running_loop().time()
        self.arrived = arrived

    def lost(self) -> None:
        """The receiver has refused what had arrived, so it was no progress."""
        self.arrived, self.at = 0, None
