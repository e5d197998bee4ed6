"""Groups: nearby machines that lend their memory and threads to this PNode, their *leader*, to hold one model as a pipeline."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from dcnr.base.sizes import mb
from dcnr.model.group_partition import Capacity, VNodes, cut
from dcnr.model.memory import contributor_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.recipe import Recipe
from dcnr.pnode.data_parallel.tasks import Share
from dcnr.protocol.machine import Member
from dcnr.protocol.messages import Capabilities
from dcnr.protocol.session.memory import hosted_bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupPartition:
    """The division of a model's VNodes among the machines of a group."""

    shares: tuple[Share, ...]
    window: int
    """Number of microbatches in flight in the group's pipeline."""
    own_bytes: int
    """Memory that the group's leader (this PNode) needs for its own part of the model."""

    def needs_others_than(self, members: Sequence[Member]) -> bool:
        return not {share.address for share in self.shares} <= {"", *(member.address for member in members)}


class MachineGroup:
    """The machines of the group that this PNode leads. It is empty unless the volunteer has declared a group."""

    def __init__(self, capabilities: Capabilities) -> None:
        self.members: tuple[Member, ...] = ()
        self._own = capabilities

    def cut(self, model: Model, recipe: Recipe, free_bytes: int, *, updates: bool) -> GroupPartition | None:
        """Partitions a model over the group, with as many microbatches in flight as keep all threads busy, or as fit in memory.

        ``None`` = no group, or no fit. ``free_bytes`` is the leader's free memory. ``updates``: include the optimizer state.
        """
        members = [each for each in self.members if (each.int8_base if model.int8_base else each.same_class)]
        if not members:
            return None
        rooms = [_capacity(model, replace(self._own, memory_bytes=free_bytes))]
        rooms += [_capacity(model, member) for member in members]
        need = partial(_needed_bytes, model, recipe, updates)
        lanes = len(rooms) if model.int8_base else sum(room.threads for room in rooms)
        # Each boundary between machines delays a microbatch, so allow one more in flight for each.
        window, most = 0, min(lanes + len(members), recipe.microbatches)
        while window < most:
            middle = (window + most + 1) // 2
            window, most = (middle, most) if cut(model, rooms, partial(need, middle)) else (window, middle - 1)
        parts = cut(model, rooms, partial(need, window), balanced=True) if window else None
        if parts is None:
            return None
        addresses = ("", *(member.address for member in members))
        shares = tuple(
            Share(address=address, vnodes=vnodes, threads=room.threads)
            for address, vnodes, room in zip(addresses, parts, rooms, strict=True)
            if vnodes
        )
        return GroupPartition(shares=shares, window=window, own_bytes=need(window, parts[0], self._own.threads))

    def advice(self) -> str:
        """Returns a hint for the volunteer whose PNode has too little memory for a model."""
        if not self.members:
            return "near machines can hold the model as a group (dcnr join --lead)"
        lent = sum(member.memory_bytes for member in self.members)
        return f"its VNodes do not fit with the {mb(lent)} of the other machines of this group either"


def _capacity(model: Model, machine: Capabilities | Member) -> Capacity:
    """Returns a machine's resources, with the speed of the kernels that compute ``model``."""
    gflops = (machine.kernel_gflops or machine.gflops) if model.int8_base else machine.gflops
    return Capacity(memory_bytes=machine.memory_bytes, threads=machine.threads, gflops=gflops)


def _needed_bytes(model: Model, recipe: Recipe, updates: bool, window: int, vnodes: VNodes, threads: int) -> int:
    rows, delay = recipe.rows, recipe.delay
    total = contributor_bytes(
        model, vnodes, rows=rows, threads=min(threads, window), window=window, delay=delay, updates=updates
    )
    return total + (
        hosted_bytes(model, recipe, vnodes, rows, window=1, training=True, data_parallel=True) if updates else 0
    )
