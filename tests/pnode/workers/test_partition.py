"""However a group cuts a model, it has the bits of one process, and exchanges the same objects as a single machine."""

from dataclasses import replace

import pytest

from dcnr.errors import ComputeError, Unreachable
from dcnr.model.analysis import analyse
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.recipe import SGD, Muon
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
from dcnr.pnode.workers.data_parallel.remote_partition import PartitionServer
from tests.numerics.networks import gpt, mlp, mlp_rows, token_rows
from tests.pnode.workers.test_contributing import RECIPE, SESSION, SLICES, Process, Session, names

SMALL = replace(RECIPE, batch_size=6, microbatches=3)


class Machine:
    """A member, and the connection to it."""

    def __init__(self):
        self.part, self.lost = PartitionServer(), False

    def call(self, parcel):
        if self.lost:
            raise Unreachable("it does not answer")
        return copied(self.part.execute(copied(parcel)))

    def close(self):
        pass


def copied(parcel):
    return parcel[0], [bytearray(each[:]) for each in parcel[1]]


def units(session):
    network = session.record.computed(analyse(session.definition))
    return [[v for group in unit for v in network.groups[group].vnodes] for unit in network.placement_units()]


def group(session, cuts, addresses=("", "a", "b"), machines=None, **options):
    """A process whose parts begin with these units."""
    every, process = units(session), Process(session)
    process.machines = machines or {address: Machine() for address in addresses}
    process.run = ModelExecutor(process.table, session.shelf, process.machines.__getitem__).execute
    bounds = zip(addresses, (0, *cuts), (*cuts, len(every)), strict=False)
    process.opened = process.run(
        t.Open(
            session=SESSION,
            definition=canonical_json(session.definition).decode(),
            record=session.record.to_bytes().decode(),
            shares=tuple(
                t.Share(address=address, vnodes=tuple(v for unit in every[first:end] for v in unit), threads=1)
                for address, first, end in bounds
            ),
            **{"step": 0} | options,
        )
    )
    return process


@pytest.mark.trial
@pytest.mark.parametrize(
    ("definition", "rows", "recipe"),
    [
        (gpt(layers=1, dropout=0.1), token_rows(ignored=0.2), SMALL),
        (gpt(layers=1, dropout=0.1), token_rows(), replace(SMALL, delay=1)),
        (
            gpt(layers=1, precision="bf16", param_precision="bf16"),
            token_rows(),
            replace(SMALL, gradient_bits=16, optimizer=Muon(lr=0.01), delay=1),
        ),
        (mlp(), mlp_rows(), replace(SMALL, optimizer=SGD(lr=0.1), clip_scope="vnode")),
    ],
    ids=["gpt", "delay", "bfloat16", "mlp"],
)
def test_groups_contribute_and_update_with_the_bits_of_one_process(definition, rows, recipe):
    session = Session(definition, recipe, rows)
    count = len(units(session))
    single = session.open(updates=True)
    updater = group(session, (1, count // 2 + 1), updates=True)
    other = group(session, (count // 2,), ("a", "b"))  # Its leader holds nothing.
    assert updater.opened.version == other.opened.version == single.opened.version
    for step in range(1, 4):
        sums = [updater.sum(step, [0, 2], threads=2, dropped=[1])[0], other.sum(step, [1])[0]]
        if recipe.delay:  # It outlasts the update.
            other.compute(step + 1, 1)
        updated = []
        for each in (single, updater):
            each.gather(step, sums)
            updated.append(replace(each.run(t.UpdateModel(step=step, slices=SLICES)), seconds=0.0))
        assert updated[0] == updated[1]
        other.run(t.ApplyUpdate(step=step, slices=names(updated[1].update)))
        weights = other.run(t.WriteWeights(slices=SLICES))
        assert weights == single.run(t.WriteWeights(slices=SLICES))
        session.oracle.step()
        assert updater.hashes() == session.hashes()
        if step == 2:  # Both begin again, cut in other places.
            other = group(session, (1, 2), step=2, weights=names(weights))
            updater = group(session, (count - 1,), step=2, states=tuple(updater.hashes().items()), updates=True)
            assert other.opened.version == updater.opened.version == updated[0].version


@pytest.mark.trial
def test_every_cut_gives_the_same_sum():
    session = Session(gpt(layers=1, dropout=0.1), SMALL, token_rows())
    count = len(units(session))
    expected, (done,) = session.open().sum(1, [1])
    for first in range(1, count):
        for cuts in [(first,), *((first, second) for second in range(first + 1, count, 5))]:
            found, (its,) = group(session, cuts).sum(1, [1])
            assert (found, its.losses) == (expected, done.losses), cuts


def test_a_lost_member_is_named_as_the_reason_and_the_others_free_their_parts():
    session = Session(mlp(), SMALL, mlp_rows())
    process = group(session, (1, 2))
    process.machines["b"].lost = True
    with pytest.raises(ComputeError, match=f"^{t.MEMBER_LOST}") as raised:
        process.compute(1, 0)
    assert raised.value.reason_code == "member_lost"
    assert process.machines["a"].part._held is not None
    assert process.run(t.Close()) == t.Closed()
    assert process.machines["a"].part._held is None


def test_an_earlier_process_of_the_leader_cannot_touch_the_next_part():
    session = Session(mlp(), SMALL, mlp_rows())
    earlier = group(session, (1,))
    later = group(session, (1,), machines=earlier.machines)
    with pytest.raises(ComputeError, match="given up its VNodes"):
        earlier.compute(1, 0)
    earlier.run(t.Close())
    assert later.compute(1, 0).finite
