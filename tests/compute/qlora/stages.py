"""Trains the sessions of ``sessions.py`` with the tasks of pipeline stages, and with the oracle."""

from dataclasses import replace

from dcnr.compute.oracle import Trainer
from dcnr.pnode import tasks as t
from dcnr.pnode.workers.executor import TorchExecutor
from tests.pnode.workers.test_executor import Hosts


class Stages(Hosts):
    def __init__(self, session, engines, hosts="a", spare_bytes=0):
        self.session, self.engines, self.spare_bytes = session, engines, spare_bytes
        super().__init__(session.network, session.recipe, session.rows, session.placement(hosts))

    def load(self, vnode, source):
        if not hasattr(self, "stage"):
            self.stage, self.executor = TorchExecutor(self.table, self.engines), self
        return super().load(vnode, self.session.base.get(vnode, source))

    def execute(self, task):
        return self.stage.execute(replace(task, spare_bytes=self.spare_bytes) if isinstance(task, t.Forward) else task)

    def use_idle_time(self):
        return self.stage.use_idle_time()

    def valid(self, cost, step):
        return self.session.valid

    def trained(self):
        for step in range(1, self.recipe.steps + 1):
            self.step(step)
        return {vnode: data for vnode, data in self.snapshot().items() if vnode in self.session.adapters}


def oracle(session, objects=None):
    trainer = Trainer(session.definition, session.recipe, session.rows)
    trainer.load_weights(session.base | (objects or {}))
    return trainer
