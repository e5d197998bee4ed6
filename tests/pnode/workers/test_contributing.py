"""However the microbatches of a step are shared, the model has the bits of one process."""

import hashlib
import math
import random
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest
import torch

from dcnr import Graph
from dcnr.compute.oracle import Trainer
from dcnr.compute.training.backend import TorchBackend, from_array
from dcnr.compute.training.whole_model import WholeModel, valid_targets
from dcnr.errors import ComputeError
from dcnr.ids import SessionId
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.hyperparameters import with_home_links
from dcnr.model.recipe.recipe import SGD, Constant, Muon, Recipe
from dcnr.model.recipe.rows import microbatch_rows
from dcnr.model.rewrite import TRAINING
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
from dcnr.pnode.workers.data_parallel.shards import FlatBuffer
from dcnr.protocol.machine import TensorRef
from dcnr.protocol.session.shards import sum_bytes, trained_values, update_bytes
from dcnr.runtime.driver.tensors import CountedTable
from tests.numerics.networks import gpt, mlp, mlp_rows, token_rows
from tests.records import RECORD

SESSION = SessionId("a" * 32)
MICROBATCHES = 6
SLICES = 3
RECIPE = Recipe(steps=9, batch_size=2 * MICROBATCHES, microbatches=MICROBATCHES, gradient_bits=8, clip_norm=0.5)


class Shelf:
    """The homes of all PNodes."""

    def __init__(self):
        self.objects = {}

    def read(self, session, sha256):
        if (session, sha256) not in self.objects:
            raise ComputeError("not in the home")
        return self.objects[session, sha256]

    def cached(self, sha256):
        return ""

    def write(self, session, data):
        sha256 = hashlib.sha256(data[:]).hexdigest()
        self.objects[session, sha256] = data[:]
        return sha256


class Session:
    """What all processes of a session know."""

    def __init__(self, definition, recipe, rows):
        self.definition, self.recipe, self.rows = definition, recipe, rows
        self.record = replace(RECORD, recipe=recipe, rewrites=TRAINING)
        self.shelf = Shelf()
        self.oracle = Trainer(definition, recipe, rows)

    def open(self, **options):
        process = Process(self)
        process.opened = process.run(
            t.Open(
                session=SESSION,
                definition=canonical_json(self.definition).decode(),
                record=self.record.to_bytes().decode(),
                **{"step": 0} | options,
            )
        )
        return process

    def columns(self, step, microbatch):
        recipe, total = self.recipe, len(next(iter(self.rows.values())))
        rows = microbatch_rows(
            step=step,
            microbatch=microbatch,
            batch_size=recipe.batch_size,
            rows=recipe.rows,
            total=total,
            seed=recipe.seed,
        )
        return {name: column[list(rows)] for name, column in self.rows.items()}

    def valid(self, step):
        network, found = analyse(self.definition), []
        for cost in self.definition.costs:
            info = network.vnodes[cost.node_id]
            targets = [self.columns(step, m)[cost.target] for m in range(self.recipe.microbatches)]
            found.append(sum(valid_targets(info.node.type, info.settings, from_array(each)) for each in targets))
        return tuple(found)

    def hashes(self):
        return {vnode: hashlib.sha256(data).hexdigest() for vnode, data in self.oracle.state_objects().items()}


def names(sliced):
    return tuple(each.sha256 for each in sliced.slices)


def additions(step, sliced):
    return [
        t.AddSum(step=step, slice=index, slices=len(sliced.slices), sha256=sha256, microbatches=sliced.microbatches)
        for index, sha256 in enumerate(names(sliced))
    ]


class Process:
    def __init__(self, session):
        self.session = session
        self.table = CountedTable(TorchBackend())
        self.run = ModelExecutor(self.table, session.shelf).execute

    def compute(self, step, microbatch):
        columns = self.session.columns(step, microbatch)
        definition = self.session.definition
        needed = dict.fromkeys([*(i.column for i in definition.inputs), *(cost.target for cost in definition.costs)])
        tensors = [from_array(columns[name]) for name in needed]
        return self.run(
            t.Microbatch(
                step=step,
                microbatch=microbatch,
                columns=tuple(
                    TensorRef(handle=self.table.put(tensor), shape=tuple(tensor.shape), dtype="") for tensor in tensors
                ),
                valid_targets=self.session.valid(step),
            )
        )

    def sum(self, step, microbatches, *, threads=1, dropped=(), slices=SLICES):
        """Compute these, and those that another one gets the credit for."""
        with ThreadPoolExecutor(threads) as pool:
            done = list(pool.map(lambda microbatch: self.compute(step, microbatch), [*microbatches, *dropped]))
        credited = self.run(t.Credit(step=step, microbatches=tuple(microbatches), dropped=tuple(dropped)))
        assert not credited.missing
        return self.run(t.WriteSum(step=step, slices=slices)), done

    def gather(self, step, sums):
        for each in sums:
            for task in additions(step, each):
                self.run(task)

    def total(self, step, sums):
        """What adders make of these sums."""
        slices = len(sums[0].slices)
        parts = [tuple((each.slices[index].sha256, each.microbatches) for each in sums) for index in range(slices)]
        return t.Sliced(
            slices=tuple(
                self.run(t.AddSlices(step=step, slice=i, slices=slices, parts=parts[i])) for i in range(slices)
            ),
            microbatches=tuple(sorted(number for each in sums for number in each.microbatches)),
        )

    def hashes(self):
        vnodes = tuple(self.session.hashes())
        return {vnode: sha256 for vnode, sha256, _ in self.run(t.WriteStates(vnodes=vnodes)).states}


@pytest.mark.trial
@pytest.mark.parametrize(
    ("definition", "rows", "recipe"),
    [
        (gpt(layers=1, dropout=0.1), token_rows(ignored=0.2), RECIPE),
        (
            gpt(layers=1, precision="bf16", param_precision="bf16"),
            token_rows(),
            replace(RECIPE, gradient_bits=16, optimizer=Muon(lr=0.01)),
        ),
        (mlp(), mlp_rows(), replace(RECIPE, optimizer=SGD(lr=0.1), clip_scope="vnode")),
        (gpt(layers=1, precision="bf16", param_precision="bf16"), token_rows(), replace(RECIPE, delay=1)),
        (gpt(layers=1, precision="bf16", param_precision="bf16"), token_rows(), with_home_links(RECIPE)),
    ],
    ids=["gpt", "bfloat16", "mlp", "delay", "home links"],
)
def test_every_grouping_gives_the_bits_of_one_process(definition, rows, recipe):
    chance = random.Random(7)
    session = Session(definition, recipe, rows)
    updaters = [session.open(updates=True), session.open(updates=True)]
    contributors = [session.open() for _ in range(2)]
    for step in range(1, 5):
        slices = (7, 32, 1, 3)[step - 1]
        if step == 3:  # Somebody joins.
            weights = contributors[1].run(t.WriteWeights(slices=SLICES))
            contributors.append(session.open(step=2, weights=names(weights)))
        processes = [*updaters, *contributors]
        numbers = chance.sample(range(MICROBATCHES), MICROBATCHES)
        shares = [[] for _ in processes]
        for number in numbers:
            chance.choice(shares).append(number)
        sums, losses = [], {}
        for process, share in zip(processes, shares, strict=True):
            others = [number for number in numbers if number not in share]
            repeated = chance.sample(others, min(len(others), 1))
            written, done = process.sum(step, share, threads=chance.randint(1, 4), dropped=repeated, slices=slices)
            assert sorted(share) == list(written.microbatches)
            if share:
                sums.append(written)
            for number, each in zip([*share, *repeated], done, strict=True):
                assert losses.setdefault(number, (each.losses, each.squares)) == (each.losses, each.squares)
        assert {len(each.slices) for each in sums} == {slices}
        added = [contributors[0].total(step, [contributors[1].total(step, sums[:2]), *sums[2:]])]
        updates = []
        for updater, given in zip(updaters, (sums, added), strict=True):
            tasks = [task for each in given for task in additions(step, each)]
            for task in chance.sample(tasks, len(tasks)):
                updater.run(task)
            updates.append(updater.run(t.UpdateModel(step=step, slices=slices)))
        expected = session.oracle.step()
        assert (updates[0].update, updates[0].version) == (updates[1].update, updates[1].version)
        assert updates[0].grad_scale == expected.grad_scale
        assert [updater.hashes() for updater in updaters] == [session.hashes()] * 2
        for contributor in contributors:
            contributor.run(t.ApplyUpdate(step=step, slices=names(updates[0].update)))
    for contributor in contributors:
        assert contributor.run(t.WriteWeights(slices=SLICES)) == updaters[0].run(t.WriteWeights(slices=SLICES))


@pytest.mark.trial
@pytest.mark.parametrize("recipe", [RECIPE, with_home_links(RECIPE)], ids=["default", "home links"])
def test_real_objects_have_about_the_sizes_that_plans_and_simulations_assume(recipe):
    session = Session(gpt(layers=1, dim=64), replace(recipe, steps=8), token_rows())
    updater, values = session.open(updates=True), trained_values(session.oracle.model)
    for step in range(1, 9):
        written, _ = updater.sum(step, range(MICROBATCHES), slices=1)
        updater.gather(step, [written])
        delta = updater.run(t.UpdateModel(step=step, slices=1)).update
    assert written.slices[0].size_bytes == pytest.approx(sum_bytes(values, recipe.gradient_bits, MICROBATCHES), rel=0.2)
    assert delta.slices[0].size_bytes == pytest.approx(update_bytes(values, recipe.update_bits), rel=0.2)


@pytest.fixture
def session():
    return Session(mlp(), RECIPE, mlp_rows())


@pytest.mark.parametrize("predicts", [False, True])
def test_with_a_delay_a_step_has_the_gradient_of_the_weights_from_before_the_previous_one(predicts):
    """The reference is torch alone. Sixteen bits leave a small difference, no delay a large one. Predicted weights are those of the
    optimizer, with its newest change added once more."""
    rows = np.random.default_rng(0).normal(size=(12, 5)).astype("float32")
    graph = Graph("line")
    graph.cost("mse", graph.linear(graph.input("x", (4,)), out_dim=1, id="line", bias=False), target="y")
    recipe = replace(RECIPE, gradient_bits=16, delay=1, clip_norm=0.0, optimizer=SGD(lr=0.2), schedule=Constant())
    trainer = Trainer(graph, replace(recipe, weight_prediction=predicts), {"x": rows[:, :4], "y": rows[:, 4:]})
    weights = [torch.from_numpy(trainer.state_dict()["line.weight"])] * 2
    x, y = torch.from_numpy(rows).split([4, 1], dim=1)
    optimized = weights[0]
    for _ in range(5):
        read = weights[-2].clone().requires_grad_()
        loss = torch.nn.functional.mse_loss(x @ read.T, y)
        change = -0.2 * torch.autograd.grad(loss, read)[0]
        optimized = optimized + change
        weights.append(optimized + change if predicts else optimized)
        assert trainer.step().loss == pytest.approx(loss.item(), abs=1e-3)
        np.testing.assert_allclose(trainer.state_dict()["line.weight"], weights[-1], atol=1e-3)


@pytest.mark.trial
def test_with_a_delay_microbatches_of_the_next_step_go_on_during_an_update(monkeypatch):
    session = Session(gpt(layers=1), replace(RECIPE, delay=1), token_rows())
    updater, other = session.open(updates=True), session.open()
    sums, backward = [other.sum(1, range(MICROBATCHES))[0]], WholeModel.backward_by

    def interrupted(*arguments, **options):
        monkeypatch.undo()
        updater.gather(step, sums)
        updated = updater.run(t.UpdateModel(step=step, slices=SLICES))
        other.run(t.ApplyUpdate(step=step, slices=names(updated.update)))
        backward(*arguments, **options)

    for step, process in enumerate((updater, other, updater), 1):
        session.oracle.step()
        monkeypatch.setattr(WholeModel, "backward_by", interrupted)
        sums = [process.sum(step + 1, range(MICROBATCHES))[0]]
        assert updater.hashes() == session.hashes()
    with pytest.raises(ComputeError, match="not those for step 6"):
        other.compute(6, 0)


@pytest.mark.trial
@pytest.mark.parametrize("recipe", [RECIPE, replace(RECIPE, delay=1), with_home_links(RECIPE)])
def test_a_state_continues(recipe):
    """That of a checkpoint, in an updater and in a contributor."""
    session = Session(mlp(), recipe, mlp_rows())
    first = session.open(updates=True)
    for _ in range(2):
        step = session.oracle.step().step
        first.gather(step, [first.sum(step, range(MICROBATCHES))[0]])
        updated = first.run(t.UpdateModel(step=step, slices=SLICES))
    states = tuple((vnode, sha256) for vnode, sha256 in first.hashes().items())
    session.oracle.step()
    second, other = session.open(step=2, states=states, updates=True), session.open(step=2, states=states)
    assert (second.opened.version, other.opened.version) == (updated.version, updated.version)
    second.gather(3, [second.sum(3, range(2))[0], other.sum(3, range(2, MICROBATCHES))[0]])
    second.run(t.UpdateModel(step=3, slices=SLICES))
    assert second.hashes() == session.hashes()


def test_every_microbatch_counts_once(session):
    updater, other = session.open(updates=True), session.open()
    first, _ = updater.sum(1, [0, 1, 2])
    second, _ = other.sum(1, [2, 3, 4, 5])
    updater.gather(1, [first, first])
    with pytest.raises(ComputeError, match="microbatch 2 is in a sum that was added before"):
        updater.gather(1, [second])
    with pytest.raises(ComputeError, match="is not shard 0 of 3 of the sum of these microbatches"):
        updater.gather(1, [replace(second, microbatches=(3, 4, 5))])
    with pytest.raises(ComputeError, match="lack microbatch 3"):
        updater.run(t.UpdateModel(step=1, slices=SLICES))
    assert other.run(t.Credit(step=1, microbatches=(2, 3))).missing == (), "a repetition"
    assert other.run(t.Credit(step=1, microbatches=(0,))).missing == (0,)
    assert not other.run(t.WriteSum(step=1, slices=SLICES)).microbatches
    third, _ = session.open().sum(1, [3, 4, 5])
    updater.gather(1, [third])
    updater.run(t.UpdateModel(step=1, slices=SLICES))
    session.oracle.step()
    assert updater.hashes() == session.hashes()


def test_coverage_counts_for_each_slice(session):
    updater = session.open(updates=True)
    with pytest.raises(ComputeError, match="lack microbatch 0"):
        updater.run(t.UpdateModel(step=1, slices=SLICES))
    updater.gather(1, [updater.sum(1, [0, 1, 2, 3])[0]])
    first, second, third = additions(1, updater.sum(1, [4, 5])[0])
    assert [updater.run(task).microbatches for task in (first, third, first)] == [6, 6, 6]
    with pytest.raises(ComputeError, match="lack microbatch 4 in shard 1"):
        updater.run(t.UpdateModel(step=1, slices=SLICES))
    for task, reason in (
        (replace(first, slice=1), "is not shard 1 of 3"),
        (replace(second, slice=3), "no shard 3 of 3"),
        (replace(second, slices=2), "in 2 shards, expected 3"),
    ):
        with pytest.raises(ComputeError, match=reason):
            updater.run(task)
    updater.run(second)
    with pytest.raises(ComputeError, match="no shard 0 of 33"):
        updater.run(t.UpdateModel(step=1, slices=33))
    updater.run(t.UpdateModel(step=1, slices=1))
    session.oracle.step()
    assert updater.hashes() == session.hashes()


def test_an_adder_makes_the_sum_of_one_process_with_the_weights_of_any_step(session):
    process, adder = session.open(), session.open(step=5)
    one, other = process.sum(1, [0, 3])[0], process.sum(1, [1])[0]
    assert adder.total(1, [one, other]) == session.open().sum(1, [0, 1, 3])[0]
    right = t.AddSlices(step=1, slice=0, slices=SLICES, parts=((names(one)[0], (0, 3)),))
    for task, reason in (
        (replace(right, parts=(*right.parts, (names(other)[0], (2,)))), "is not shard 0 of 3"),
        (replace(right, parts=(*right.parts, (names(other)[1], (1,)))), "is not shard 0 of 3"),
        (replace(right, step=2), "is not shard 0 of 3 of the sum of these microbatches of step 2"),
    ):
        refused = adder.run(task)
        assert (refused.part, reason in refused.reason) == (len(task.parts) - 1, True)
    for parts, reason in ((right.parts * 2, "microbatch 0 is in a sum that was added before"), ((), "no shards")):
        with pytest.raises(ComputeError, match=reason):
            adder.run(replace(right, parts=parts))


def test_an_adder_finds_a_slice_that_is_not_what_was_signed(session):
    process, adder = session.open(), session.open()
    process.compute(1, 0)
    process.run(t.Credit(step=1, microbatches=(0,)))
    written = process.run(t.WriteSum(step=1, slices=SLICES, digests=True))
    task = t.AddSlices(step=1, slice=1, slices=SLICES, parts=((names(written)[1], (0,)),))
    assert adder.run(replace(task, digests=written.digests[1:2])) == written.slices[1]
    assert "not what was signed" in adder.run(replace(task, digests=written.digests[:1])).reason


def test_missing_and_foreign_slices_change_no_weight(session):
    updater, other = session.open(updates=True), session.open()
    before = other.run(t.WriteWeights(slices=SLICES))
    updater.gather(1, [updater.sum(1, range(MICROBATCHES))[0]])
    update = names(updater.run(t.UpdateModel(step=1, slices=SLICES)).update)
    after = updater.run(t.WriteWeights(slices=SLICES))
    for slices in ((), update[:2], update[::-1], (*update[:2], names(after)[2])):
        with pytest.raises(ComputeError, match="shard"):
            other.run(t.ApplyUpdate(step=1, slices=slices))
    assert other.run(t.WriteWeights(slices=SLICES)) == before
    other.run(t.ApplyUpdate(step=1, slices=update))
    assert other.run(t.WriteWeights(slices=SLICES)) == after
    for slices in (names(after)[:2], (*names(after)[:2], names(before)[2])):
        with pytest.raises(ComputeError, match="is not shard"):
            session.open(step=1, weights=slices)


def test_a_version_depends_on_the_step_the_weights_and_the_widths(session):
    updater = session.open(updates=True)
    assert updater.opened.version == session.open(updates=True).opened.version
    updater.gather(1, [updater.sum(1, range(MICROBATCHES))[0]])
    updater.run(t.UpdateModel(step=1, slices=1))
    states = tuple(updater.hashes().items())
    without_widths = {"step": 1, "states": states, "begin": True}
    others = {}, {"step": 1}, without_widths, {"step": 1, "states": states}
    assert len({session.open(updates=True, **options).opened.version for options in others}) == 4


def test_forgotten_microbatches_can_be_computed_again(session):
    """The PNode counted as lost, and others have got its credit."""
    updater = session.open(updates=True)
    updater.sum(1, [0, 1])
    updater.compute(1, 2)
    updater.run(t.Credit(step=1, microbatches=(2,)))
    updater.run(t.Forget(step=1, microbatches=(1, 2)))
    assert not updater.run(t.WriteSum(step=1, slices=SLICES)).microbatches
    second, _ = updater.sum(1, range(MICROBATCHES))
    updater.gather(1, [second])
    updater.run(t.UpdateModel(step=1, slices=SLICES))
    session.oracle.step()
    assert updater.hashes() == session.hashes()


def test_late_tasks_of_a_step_that_is_over_have_no_effect(session):
    updater = session.open(updates=True)
    updater.gather(1, [updater.sum(1, range(MICROBATCHES))[0]])
    updater.run(t.UpdateModel(step=1, slices=SLICES))
    assert updater.run(t.Credit(step=1, microbatches=(0,))) == t.Credited(missing=())
    assert updater.run(t.Forget(step=1, microbatches=(0,))) == t.Credited(missing=())
    assert not updater.run(t.WriteSum(step=1, slices=SLICES)).slices
    session.oracle.step()
    assert updater.hashes() == session.hashes()


def test_one_microbatch_that_is_not_finite_ends_the_session_here():
    rows = mlp_rows()
    session = Session(mlp(), RECIPE, rows)
    spoilt = microbatch_rows(step=1, microbatch=4, batch_size=12, rows=2, total=64, seed=0)
    rows["x"][spoilt[0], 3] = math.nan
    updater, other = session.open(updates=True), session.open()
    one, done = other.sum(1, [3, 4, 5])
    assert [each.finite for each in done] == [True, False, True]
    part = t.AddSlices(step=1, slice=0, slices=SLICES, parts=((names(one)[0], (3, 4, 5)),))
    assert "not finite" in other.run(part).reason
    updater.gather(1, [updater.sum(1, [0, 1, 2])[0], one])
    updated = updater.run(t.UpdateModel(step=1, slices=SLICES))
    assert updated.not_finite
    assert (updated.update.slices, updated.version) == ((), "")
    with pytest.raises(ComputeError, match="open the session again"):
        updater.run(t.WriteWeights(slices=SLICES))


def test_a_sum_that_has_got_a_part_is_never_used(session, monkeypatch):
    updater = session.open(updates=True)
    written, _ = updater.sum(1, range(MICROBATCHES))
    add, calls = FlatBuffer.add, []

    def without_memory(series, label, part):
        calls.append(label)
        if len(calls) == 2:
            raise RuntimeError("can't allocate memory")
        add(series, label, part)

    monkeypatch.setattr(FlatBuffer, "add", without_memory)
    with pytest.raises(RuntimeError, match="memory"):
        updater.gather(1, [written])
    with pytest.raises(ComputeError, match="open the session again"):
        updater.gather(1, [written])


def test_a_full_disk_is_told_and_the_sum_can_be_written_later(session, monkeypatch):
    process, write = session.open(), Shelf.write

    def full(*_):
        raise OSError("No space left on device")

    monkeypatch.setattr(Shelf, "write", full)
    with pytest.raises(ComputeError, match="cannot be written: No space"):
        process.sum(1, [0, 1])
    monkeypatch.setattr(Shelf, "write", write)
    assert process.run(t.WriteSum(step=1, slices=SLICES)).microbatches == (0, 1)


def test_objects_that_do_not_fit_are_refused(session):
    updater, other = session.open(updates=True), session.open()
    written, _ = other.sum(1, [0])
    shared = t.shared(SESSION)
    objects = session.shelf.objects
    whole = objects[shared, names(written)[0]]
    for data in (b"", whole[:-1], whole[:100], whole + b"0"):
        objects[shared, names(written)[0]] = data
        with pytest.raises(ComputeError, match="refused"):
            updater.gather(1, [written])
    with pytest.raises(ComputeError, match="not in the home"):
        other.run(t.ApplyUpdate(step=1, slices=("0" * 64,)))
    with pytest.raises(ComputeError, match="after step 0"):
        other.run(t.ApplyUpdate(step=2, slices=("0" * 64,)))
    with pytest.raises(ComputeError, match="not those for step 2"):
        other.compute(2, 0)
    other.run(t.Close())
    with pytest.raises(ComputeError, match="no session"):
        other.compute(1, 0)


def test_tasks_pass_through_a_pipe():
    table = {}

    def keep(shape, dtype, data):
        table[len(table)] = bytes(data)
        return TensorRef(handle=len(table) - 1, shape=shape, dtype=dtype)

    array = np.arange(6)
    columns = tuple(TensorRef(handle=number, shape=(3,), dtype="int64") for number in range(2))
    task = t.Microbatch(step=1, microbatch=2, columns=columns, valid_targets=(3,))
    data = t.pack(task, lambda ref: memoryview(array[3 * ref.handle :][:3]).cast("B"))
    assert t.unpack(data, keep) == task
    assert b"".join(table.values()) == array.tobytes()
    result = t.ModelUpdated(
        update=t.Sliced(slices=(t.Written(sha256="a", size_bytes=1),)),
        version="b",
        grad_scale=0.1,
        metrics=(("norm", math.inf),),
        not_finite=("a",),
        seconds=0.0,
    )
    assert t.unpack(t.pack(result, memoryview), keep) == result
    adding = t.AddSlices(step=1, slice=0, slices=2, parts=(("a", (0, 1)), ("b", (2,))))
    assert t.unpack(t.pack(adding, memoryview)) == adding
