"""The simulated process for complete models notices every wrong use of a slice."""

from dataclasses import replace

import pytest

from dcnr.devtools.sim.compute import DatasetInfo, Oracle
from dcnr.devtools.sim.data_parallel import ModelExecutor
from dcnr.devtools.sim.run import dataset
from dcnr.devtools.sim.tensors import HandleTable
from dcnr.devtools.sim.violation import Violation
from dcnr.model.analysis import analyse
from dcnr.model.recipe.recipe import Recipe
from dcnr.pnode.data_parallel import tasks as t
from dcnr.protocol.machine import TensorRef
from tests.numerics.networks import mlp
from tests.records import RECORD

RECIPE = Recipe(steps=2, batch_size=3, microbatches=3, gradient_bits=8)


class Step:
    """Step 1 with a sum of each microbatch."""

    def __init__(self, slices):
        self.slices, self.table, self.home = slices, HandleTable(), {}
        self.oracle = Oracle(analyse(mlp()), RECIPE, DatasetInfo(dataset=dataset(0).id, rows_train=10))
        self.run, _ = self.open(updates=True)
        self.sums = []
        for number in range(3):
            *_, rows = self.oracle.computed(1, number, self.oracle.state(0))
            columns = tuple(
                TensorRef(handle=self.table.put(each, note="rows", size_bytes=0), shape=(), dtype="") for each in rows
            )
            self.run(t.Microbatch(step=1, microbatch=number, columns=columns, valid_targets=()))
            self.run(t.Credit(step=1, microbatches=(number,)))
            self.sums.append(names(self.run(t.WriteSum(step=1, slices=slices))))

    def open(self, step=0, **options):
        run = ModelExecutor(self.table, [self.oracle], self.home, {}, {}).execute
        record = replace(RECORD, recipe=RECIPE).to_bytes().decode()
        return run, run(t.Open(session="a", definition="", record=record, step=step, **options))

    def adding(self, index, numbers=(0, 1, 2)):
        parts = tuple((self.sums[number][index], (number,)) for number in numbers)
        return t.AddSlices(step=1, slice=index, slices=self.slices, parts=parts)

    def gather(self, index, numbers=(0, 1, 2)):
        total = self.run(self.adding(index, numbers)).sha256
        return self.run(t.AddSum(step=1, slice=index, slices=self.slices, sha256=total, microbatches=numbers))


def names(sliced):
    return tuple(each.sha256 for each in sliced.slices)


@pytest.mark.parametrize("slices", [1, 3, 32])
def test_slices_give_the_weights_of_the_oracle_and_none_may_be_missing(slices):
    step = Step(slices)
    assert [step.gather(index).microbatches for index in range(slices)] == [3] * slices
    updated = step.run(t.UpdateModel(step=1, slices=slices))
    update, (other, _) = names(updated.update), step.open()
    for wrong in (update[:-1], (*update[:-1], step.sums[0][-1])):
        with pytest.raises(Violation, match="Oracle"):
            other(t.ApplyUpdate(step=1, slices=wrong))
    other(t.ApplyUpdate(step=1, slices=update))
    _, opened = step.open(step=1, weights=names(other(t.WriteWeights(slices=slices))), updates=True)
    assert opened.version == updated.version != step.open(updates=True)[1].version


def test_each_microbatch_counts_once_in_each_slice():
    step = Step(2)
    assert step.gather(0) == step.gather(0)
    step.gather(1, (0, 2))
    for task, reason in (
        (replace(step.adding(0), slice=1), "slice 0 of 2 of the sum of step 1 counts as slice 1 of 2"),
        (step.adding(0, (1, 1)), "twice in slice 0"),
        (replace(step.adding(0), parts=((step.sums[0][0], (1,)),)), "counts as"),
        (t.AddSum(step=1, slice=1, slices=2, sha256=step.sums[2][1], microbatches=(2,)), "twice in slice 1"),
        (t.UpdateModel(step=1, slices=2), "in slice 1"),
    ):
        with pytest.raises(Violation, match=f"CountedOnce: .*{reason}"):
            step.run(task)
