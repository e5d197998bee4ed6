"""Logic of ``dcnr session verify``: chooses the steps to recompute, and compares the recomputed states with the checkpoints."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from dcnr.errors import NotFound, UsageError
from dcnr.ids import sha256_of
from dcnr.protocol.session.log import PLACING, Entry, Spot


@dataclass(frozen=True, slots=True, kw_only=True)
class RecomputationPlan:
    """Steps to recompute: from the checkpoint of ``base_step`` (0 = initial weights) to the last of ``commits``, comparing at each."""

    base_step: int
    commits: tuple[int, ...]
    numeric_class: str


def plan(
    entries: Iterable[Entry], commits: Iterable[int], first: int, last: int | None, *, mixed: bool = False
) -> RecomputationPlan:
    """Widens the steps first..last to the enclosing checkpoints. Raises :class:`NotFound` if none is at the end of the range, and
    :class:`UsageError` if several numeric classes computed the range of a session that is not ``mixed``, because bits may differ."""
    steps = sorted(commits)
    if not steps:
        raise NotFound("the session has no checkpoint yet, so there is nothing to verify")
    target = max(first, steps[-1]) if last is None else last
    if target > steps[-1]:
        raise NotFound(f"no checkpoint at or after step {target}: the newest one is of step {steps[-1]}")
    end = next(step for step in steps if step >= target)
    base = max((step for step in steps if step <= first and step < end), default=0)
    classes = classes_of(entries, base, end)
    if len(classes) > 1 and not mixed:
        raise UsageError(
            f"steps {base + 1} to {end} were computed by several numeric classes ({', '.join(sorted(classes))}): "
            "choose a range within one"
        )
    if not classes:
        raise NotFound("no PNode has computed a step of the session yet")
    return RecomputationPlan(
        base_step=base, commits=tuple(s for s in steps if base < s <= end), numeric_class=min(classes)
    )


def classes_of(entries: Iterable[Entry], base: int, end: int) -> frozenset[str]:
    """Numeric classes that computed the final version of steps base+1..end.

    A placement from step b computes b+1 and on, until the next one, from step c, computes c+1 and on again.
    """
    classes: set[str] = set()
    placements = [entry for entry in entries if entry.kind in PLACING]
    starts = [int(entry.body["folded"]["base"][0]) for entry in placements]
    for position, entry in enumerate(placements):
        begins = starts[position]
        ends = min([end, *starts[position + 1 :]])
        if max(begins, base) < ends:
            classes |= {Spot.from_json(spot).numeric_class for spot in entry.body["folded"]["placement"].values()}
    return frozenset(classes)


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordedSteps:
    """All data of a session, except its dataset, that is needed to recompute a range of steps and compare the results."""

    session: str
    record: bytes
    definition: bytes
    numeric_class: str
    """Numeric class that computed the steps; another one could compute other bits."""
    threads: int
    portable: bool
    """Whether the numeric class uses the portable kernels."""
    base_step: int
    base_objects: Mapping[str, bytes]
    """Serialized state of each VNode at ``base_step``. With ``base_step`` 0: the weights of ``--init-from``, if there are any."""
    states: Mapping[int, Mapping[str, str]]
    """Recorded sha256 of each state, by checkpoint step and VNode."""
    losses: Mapping[int, float]
    objects: Mapping[int, Mapping[str, bytes]] = field(default_factory=dict)
    """Serialized state of each trained VNode by checkpoint step, to measure distances; empty unless the session is mixed."""
    vouches_for: tuple[str, ...] = ()
    """The manifests of the compared checkpoints, if the session or a release of it has unchecked steps; otherwise empty."""

    @property
    def mixed(self) -> bool:
        return bool(self.objects)

    @property
    def last_step(self) -> int:
        return max(self.states)


@dataclass(frozen=True, slots=True, kw_only=True)
class RecomputationVerdict:
    """Result of recomputing a session's steps. Both hashes cover every VNode's state at every checkpoint of the range."""

    session: str
    base_step: int
    last_step: int
    commits: tuple[int, ...]
    equal: bool
    sha256_network: str
    sha256_recomputed: str
    differences: tuple[str, ...]
    loss_distance: float = 0.0
    """The largest difference between a step's loss and the recomputed one."""
    weight_distances: Mapping[int, float] = field(default_factory=dict)
    """Relative L2 distance between the trained weights and the recomputed ones by checkpoint step; empty unless the session is mixed."""

    def to_json(self) -> dict[str, Any]:
        return asdict(self)

    def distances(self) -> list[str]:
        """Formats the distances between a mixed session and its recomputation."""
        return [
            f"the losses differ by at most {self.loss_distance:.2g}",
            *(f"after step {step}, the weights are {share:.4%} apart" for step, share in self.weight_distances.items()),
            "with --exact mixed, bits differ between runs. In the first steps, rounding changes a loss by up to about 1e-4; over many steps, "
            "distances grow, so use --from to check those after a checkpoint",
        ]

    def hashes(self) -> tuple[str, str]:
        """Formats the hashes of the trained and the recomputed states. They name the steps, because other ranges have other hashes."""
        steps = f"step{'s' if len(self.commits) > 1 else ''} {', '.join(map(str, self.commits))}"
        return (
            f"sha256 of all states after {steps}, as trained  {self.sha256_network}",
            f"sha256 of all states after {steps}, recomputed  {self.sha256_recomputed}",
        )


def state_file(step: int, vnode: str) -> str:
    """Returns the name of the file in which the recomputing process gets a VNode's state after ``step``."""
    return f"{step}-{sha256_of(vnode.encode())}.safetensors"


def combined(states: Mapping[int, Mapping[str, str]]) -> str:
    """Returns one sha256 that covers the hashes of all VNodes' states at all given checkpoint steps."""
    lines = [f"{step} {vnode} {sha256}\n" for step in sorted(states) for vnode, sha256 in sorted(states[step].items())]
    return sha256_of("".join(lines).encode())


def compared(
    recorded: RecordedSteps, states: Mapping[int, Mapping[str, str]], differences: Iterable[str]
) -> RecomputationVerdict:
    """Compares recomputed state hashes (by checkpoint step and VNode) with the session's. ``differences``: mismatches of the losses."""
    mismatches = list(differences)
    for step, expected_states in recorded.states.items():
        for vnode, sha256 in expected_states.items():
            here = states.get(step, {}).get(vnode)
            if here != sha256:
                mismatches.append(f"step {step}, VNode {vnode}: the session has {sha256}, recomputed {here}")
    ours = {step: {v: s for v, s in each.items() if v in recorded.states[step]} for step, each in states.items()}
    return RecomputationVerdict(
        session=recorded.session,
        base_step=recorded.base_step,
        last_step=recorded.last_step,
        commits=tuple(sorted(recorded.states)),
        equal=not mismatches,
        sha256_network=combined(recorded.states),
        sha256_recomputed=combined(ours),
        differences=tuple(mismatches),
    )
