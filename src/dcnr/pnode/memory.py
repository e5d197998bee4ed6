"""The owner of a PNode's memory. Replicas, auditors, hosts and contributors state their demands, and obey one budget."""

from __future__ import annotations

from collections.abc import Collection, Hashable
from typing import Protocol

from dcnr.model.memory_budget import Budget, Demand, Priority, budget
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Instant

_UNLIMITED_BYTES = 1 << 62


class MemoryUsers(Protocol):
    """One kind of work on a PNode."""

    def demands(self) -> dict[Hashable, Demand]: ...

    def obey(self, plan: Budget[Hashable]) -> None:
        """Evicts the work to which ``plan`` grants nothing, and resizes caches to their grants."""

    def open_passes(self) -> int:
        """Returns the most forward passes that may keep their activations in unreserved memory at once."""


class PNodeMemory:
    """Applies :func:`~dcnr.model.memory_budget.budget` to the work of a PNode. It keeps no accounts, but asks its ``users``."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.users: tuple[MemoryUsers, ...] = ()
        self.lent: dict[str, int] = {}
        """The unreserved bytes that a GPU on unified memory has borrowed, by their purpose. No plan counts them, because it returns them."""
        self.shrinking: dict[str, Instant] = {}
        """The replicas whose caches still hold memory that the budget has taken from them, each with the time at which it is ended for
        that. Meanwhile, no new work begins."""

    def _demands(self, without: Collection[Hashable] = (), down_to: Priority = Priority.IDLE) -> dict[Hashable, Demand]:
        demands = {}
        for users in self.users:
            for user, demand in users.demands().items():
                if user not in without and demand.priority <= down_to:
                    demands[user] = demand
        return demands

    def plan(self, user: Hashable, demand: Demand, without: Collection[Hashable] = ()) -> Budget[Hashable]:
        """Returns the budget with a new or changed demand, and ``without`` work that ends before it begins. Nothing changes yet."""
        return budget(self.limit_bytes, self._demands(without) | {user: demand})

    def apply(self, plan: Budget[Hashable]) -> None:
        for users in self.users:
            users.obey(plan)

    def set_limit(self, limit_bytes: int) -> None:
        """Takes the volunteer's new limit, and shrinks the caches if that suffices to keep it."""
        self.limit_bytes, plan = limit_bytes, budget(limit_bytes, self._demands())
        if not plan.missing and plan.free_bytes >= 0:
            self.apply(plan)

    def free_bytes(self, without: Collection[Hashable] = (), down_to: Priority = Priority.IDLE) -> int:
        """Returns the memory that is not reserved for work of at least the priority ``down_to``; negative if that exceeds the limit."""
        return self._left_by(budget(_UNLIMITED_BYTES, self._demands(without, down_to)))

    def beyond_free_bytes(self, user: Hashable, demand: Demand) -> int:
        """Returns the bytes by which a new demand exceeds the unreserved memory."""
        return max(-self._left_by(budget(_UNLIMITED_BYTES, self._demands() | {user: demand})), 0)

    def _left_by(self, unlimited: Budget[Hashable]) -> int:
        """The limit without the grants of an unlimited budget, in which all work keeps exactly what it has."""
        return self.limit_bytes - (_UNLIMITED_BYTES - unlimited.free_bytes)

    def activation_bytes(self) -> int:
        """Returns the share of the unreserved memory in which one forward pass on an int8 base may keep its activations.

        It is asked anew for each microbatch, so later work takes the memory back.
        """
        if self.shrinking:
            return 0
        passes = sum(users.open_passes() for users in self.users)
        return max(self.unreserved_bytes(), 0) // max(passes, 1)

    def unreserved_bytes(self) -> int:
        """Returns the memory that is neither granted, nor headroom, nor lent."""
        unlimited = budget(_UNLIMITED_BYTES, self._demands())
        return self._left_by(unlimited) - unlimited.headroom_bytes - sum(self.lent.values())

    def report(self) -> tuple[m.MemoryGrant, ...]:
        """Returns the present budget, for heartbeats."""
        demands, reported = self._demands(), []
        for user, grant in budget(_UNLIMITED_BYTES, demands).grants.items():
            demand = demands[user]
            if demand.least_bytes:
                reported.append(
                    m.MemoryGrant(
                        name=demand.name,
                        priority=demand.priority.name.lower(),
                        least_bytes=grant.least_bytes,
                        shared_bytes=demand.least_bytes - grant.least_bytes,
                        cache_bytes=sum(grant.caches),
                    )
                )
        for name, size_bytes in self.lent.items():
            if size_bytes > 0:
                idle = Priority.IDLE.name.lower()
                reported.append(
                    m.MemoryGrant(name=name, priority=idle, least_bytes=size_bytes, shared_bytes=0, cache_bytes=0)
                )
        return tuple(reported)
