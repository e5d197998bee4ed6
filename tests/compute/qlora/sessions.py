"""Trains adapters on an int8 base with the tasks of data-parallel workers.

As a program, it prints a digest for each model on its standard input. It then needs neither torch nor pytest, as under an emulator.
"""

import hashlib
import platform
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np

from dcnr.compute.qlora.engines import int8_engines
from dcnr.compute.qlora.known_answer import fixed_base
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json, from_canonical_json
from dcnr.model.lora import LoRA
from dcnr.model.recipe.recipe import AdamW, Recipe
from dcnr.model.recipe.rows import microbatch_rows
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
from dcnr.pnode.workers.data_parallel.remote_partition import PartitionServer
from dcnr.protocol.machine import TensorRef
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from tests.records import RECORD

SESSION = "a" * 32
RECIPE = Recipe(
    steps=3,
    batch_size=4,
    microbatches=2,
    optimizer=AdamW(lr=0.01),
    gradient_bits=8,
    lora=LoRA(3, base_precision="int8"),
    trim_padding=True,
)
ALL = 1 << 40
"""Spare bytes with which nothing is recomputed."""


class Shelf(dict):
    """The objects of all PNodes, by their hash."""

    def read(self, session, sha256):
        return self[sha256]

    def cached(self, sha256):
        return ""

    def write(self, session, data):
        sha256 = hashlib.sha256(data[:]).hexdigest()
        self[sha256] = data[:]
        return sha256


class Member:
    """A group machine, and the connection to it."""

    def __init__(self, engines):
        self.server = PartitionServer(engines=engines)

    def call(self, parcel):
        def copied(header, contents):
            return header, [bytearray(each[:]) for each in contents]

        return copied(*self.server.execute(copied(*parcel)))

    def close(self):
        pass


class Session:
    """A model with fixed frozen weights, and one batch of examples of unequal lengths, whose first third has no targets."""

    def __init__(self, definition, recipe=RECIPE, objects=None):
        self.definition, self.recipe, self.objects = definition, recipe, Shelf() if objects is None else objects
        self.network = rewritten(analyse(definition), (*TRAINING, *recipe.rewrites))
        self.base = fixed_base(self.network)
        self.named = tuple((vnode, self.objects.write(SESSION, data)) for vnode, data in sorted(self.base.items()))
        self.adapters = tuple(sorted(self.network.adapter_vnodes))
        (length,), size = definition.inputs[0].shape, recipe.batch_size
        tokens = np.arange(size * length, dtype=np.int64).reshape(size, length) ** 2 % 31
        targets = (tokens * 7 + 1) % 31
        for row in range(size):
            used = length // (row + 1)
            tokens[row, used:] = targets[row, used:] = targets[row, : used // 3] = -100
        self.rows = {definition.inputs[0].column: tokens, definition.costs[0].target: targets}
        self.valid = int((targets >= 0).sum())

    def opening(self, **options):
        record = replace(RECORD, recipe=self.recipe, rewrites=self.network.rewrites).to_bytes().decode()
        definition = canonical_json(self.definition).decode()
        options = {"step": 0, "states": self.named, "begin": True} | options
        return t.Open(session=SESSION, definition=definition, record=record, **options)

    def placement(self, hosts):
        """Deals the placement units out to ``hosts``, in runs of equal length."""
        units = self.network.placement_units()
        return {
            vnode: hosts[index * len(hosts) // len(units)]
            for index, unit in enumerate(units)
            for group in unit
            for vnode in self.network.groups[group].vnodes
        }

    def data_parallel(self, engines, *, hosts=("",), spare_bytes=0):
        """Trains with an updater and a contributor, each a group of ``hosts``. Returns the state objects of the adapters."""
        updater, contributor = (Worker(self, engines, hosts, spare_bytes, updates=each) for each in (True, False))
        for step in range(1, self.recipe.steps + 1):
            self.step(step, updater, contributor)
        return updater.states()

    def step(self, step, updater, contributor):
        workers, count = (updater, contributor), self.recipe.microbatches
        with ThreadPoolExecutor(2) as pool:
            sums = list(pool.map(lambda own: workers[own].sum(step, tuple(range(own, count, 2))), (0, 1)))
        for written in sums:
            for index, shard in enumerate(written.slices):
                shard = {"slice": index, "slices": len(written.slices), "sha256": shard.sha256}
                updater.run(t.AddSum(step=step, microbatches=written.microbatches, **shard))
        update = updater.run(t.UpdateModel(step=step, slices=2)).update
        contributor.run(t.ApplyUpdate(step=step, slices=tuple(each.sha256 for each in update.slices)))


class Worker:
    def __init__(self, session, engines, hosts=("",), spare_bytes=0, **options):
        self.session, self.table, self.spare_bytes = session, CountedTable(NumpyBackend()), spare_bytes
        self.run = ModelExecutor(self.table, session.objects, lambda _: Member(engines), engines=engines).execute
        placed = session.placement(hosts)
        shares = tuple(
            t.Share(address=host, vnodes=tuple(v for v in placed if placed[v] == host), threads=1)
            for host in dict.fromkeys(hosts if len(hosts) > 1 else ())
        )
        self.opened = self.run(session.opening(shares=shares, **options))

    def compute(self, step, microbatch):
        session, recipe = self.session, self.session.recipe
        sizes = {"batch_size": recipe.batch_size, "rows": recipe.rows, "total": recipe.batch_size}
        rows = list(microbatch_rows(step=step, microbatch=microbatch, seed=recipe.seed, **sizes))
        arrays = (session.rows[name][rows] for name in self.opened.columns)
        columns = tuple(TensorRef(handle=self.table.put(each), shape=each.shape, dtype="int64") for each in arrays)
        options = {"valid_targets": (session.valid,), "spare_bytes": self.spare_bytes}
        return self.run(t.Microbatch(step=step, microbatch=microbatch, columns=columns, **options))

    def sum(self, step, microbatches):
        for microbatch in microbatches:
            self.compute(step, microbatch)
        self.run(t.Credit(step=step, microbatches=microbatches))
        return self.run(t.WriteSum(step=step, slices=3))

    def states(self):
        written = self.run(t.WriteStates(vnodes=self.session.adapters)).states
        return {vnode: self.session.objects.read(SESSION, sha256) for vnode, sha256, _ in written}


def digest(objects):
    return hashlib.sha256(b"".join(data for _, data in sorted(objects.items()))).hexdigest()[:12]


if __name__ == "__main__":
    sessions = (Session(from_canonical_json(line)) for line in sys.stdin.buffer.read().splitlines())
    sys.stdout.write(
        " ".join([platform.machine(), *(digest(each.data_parallel(int8_engines(2))) for each in sessions)])
    )
    assert "torch" not in sys.modules
