"""Work that takes a PNode's memory without any orchestrator's order."""

from dcnr.model.memory_budget import Demand, Priority


class Ballast:
    def __init__(self, machine, size_bytes=0):
        self.size_bytes, self.memory = size_bytes, machine._memory
        self.memory.users += (self,)

    def demands(self):
        return {self: Demand(name="ballast", priority=Priority.TRAINING, least_bytes=self.size_bytes, pinned=True)}

    def obey(self, plan):
        assert self in plan.grants

    def open_passes(self):
        return 0
