"""A pseudonym for this machine, by which others recognize that two processes run on the same one."""

from __future__ import annotations

import socket
import uuid
from functools import cache
from pathlib import Path

from dcnr.ids import sha256_of

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


@cache
def alias() -> str:
    """Returns a pseudonym of this machine that all its processes share until a reboot. In a community it replaces the host name, which
    often contains the name of a person."""
    try:
        secret = _BOOT_ID.read_text(encoding="utf-8")
    except OSError:  # Only Linux has it. The address of a network card is not known beyond the next router.
        secret = str(uuid.getnode())
    # Without the secret, anybody could try host names.
    digest = sha256_of(f"{socket.gethostname()}/{secret}".encode())
    # It must not look like the id of a PNode, which has more digits.
    return f"machine-{digest[:7]}"
