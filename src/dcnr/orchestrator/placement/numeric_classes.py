"""Chooses the numeric class of a data-parallel session, and that in which each PNode contributes to it."""

from __future__ import annotations

from collections.abc import Sequence

from dcnr.orchestrator.placement.problem import Candidate
from dcnr.protocol.messages import Capabilities

_NEARLY = 0.9
"""Share of its native speed from which a PNode prefers a class that others have too in a mixed session, so that auditors compare bits."""


def offered_classes(pnode: Candidate | Capabilities) -> dict[str, float]:
    """Returns the numeric classes in which a PNode can contribute or update, each with its speed in GFLOP/s."""
    portable_gflops = pnode.portable_gflops if 0 < pnode.portable_gflops < pnode.gflops else pnode.gflops
    offered = {pnode.portable_class: portable_gflops, pnode.contributing_class: pnode.gflops}
    return {name: gflops for name, gflops in offered.items() if name}


def are_alike(pnodes: Sequence[Candidate]) -> bool:
    """Whether the PNodes offer the same numeric classes at full speed, and no GPU, so that a mixed session would be no faster."""
    gains = any(one.gpu_gflops or 0 < one.portable_gflops < _NEARLY * one.gflops for one in pnodes)
    return len({frozenset(offered_classes(one)) for one in pnodes}) < 2 and not gains


def session_class(updaters: Sequence[Candidate], everybody: Sequence[Candidate], *, community: bool) -> str:
    """Returns the class for a new session, among those that the possible ``updaters`` offer: the one in which ``everybody`` is fastest
    together. In a ``community`` it is a portable one if possible, because volunteers with other CPUs may join later."""
    portable = {one.portable_class for one in updaters} - {""}
    native = {one.contributing_class for one in updaters if one.numeric_class != one.portable_class}
    speeds = dict.fromkeys(sorted({name for one in updaters for name in offered_classes(one)}), 0.0)
    for one in everybody:
        for name, gflops in offered_classes(one).items():
            if name in speeds:
                speeds[name] += gflops
    # A PNode with --portable also offers the first revision of the portable kernels, which comes last.
    return max(
        speeds, key=lambda name: (community and name in portable, speeds[name], name in native, name in portable)
    )


def contributor_class(pnode: Candidate | Capabilities, session: str, *, mixed: bool) -> str:
    """Returns the class in which a PNode contributes to a session of the class ``session``; '' = it cannot. With ``mixed``, which is never
    true for an updater, it uses its fastest kernels."""
    offered = offered_classes(pnode)
    if not mixed:
        return session if session in offered else ""
    fast = [name for name, gflops in offered.items() if gflops >= _NEARLY * pnode.gflops]
    return next((name for name in (session, pnode.portable_class, *offered) if name in fast), min(offered, default=""))


def is_portable(numeric_class: str, offered: Capabilities) -> bool:
    """Whether a PNode offers ``numeric_class``, and computes in it with the portable kernels."""
    own = numeric_class in (offered.numeric_class, offered.contributing_class)
    return numeric_class == offered.portable_class or (
        own and any(fact.startswith("portable=") for fact in offered.class_facts)
    )
