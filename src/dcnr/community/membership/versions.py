"""Compares versions of DCNR, and words the refusal of one that is too old."""

from __future__ import annotations

import re

from dcnr.community.membership.names import readable

_RELEASE = re.compile(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})")


def numbers(version: str) -> tuple[int, ...]:
    """Returns the major, minor and patch number of a version that a peer has sent; () = it has none."""
    match = _RELEASE.match(version)
    return tuple(map(int, match.groups())) if match else ()


def too_old(who: str, version: str, *, other: str, oldest: str) -> str:
    """Returns why a program with ``version`` is refused, and how to upgrade it; '' = it is not.

    ``who`` names its role. ``other`` is the version of its peer, which works with ``oldest`` and newer ones.
    """
    if numbers(version) >= numbers(oldest):
        return ""
    other = readable(other)
    return (
        f"the {who} has DCNR {readable(version) or '0.5 or older'}, and DCNR {other} needs at least {readable(oldest)}. "
        f"Upgrade the {who} with the installer of that version: `sh install dcnr-{other}-py3-none-any.whl`, or on Windows install.ps1"
    )
