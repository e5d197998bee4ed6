"""The executors with an int8 base: recipes, frozen weights, the other path's adapters, and the known-answer test."""

import gc
import hashlib
import weakref
from dataclasses import replace

import numpy as np
import pytest
import safetensors.numpy

import dcnr
from dcnr.compute.qlora import engine, engines
from dcnr.compute.training.backend import TorchBackend
from dcnr.errors import ComputeError
from dcnr.model import templates
from dcnr.pnode import tasks
from dcnr.pnode.audit.misbehaving import Lie, Tampering
from dcnr.pnode.data_parallel import tasks as t
from dcnr.pnode.workers.data_parallel.executor import ModelExecutor
from dcnr.pnode.workers.executor import TorchExecutor
from dcnr.pnode.workers.misbehaving import MisbehavingExecutor
from dcnr.runtime.driver.tensors import CountedTable
from dcnr.runtime.home.home import HomeObjects
from tests.compute.qlora.sessions import RECIPE, SESSION, Session, Worker
from tests.compute.qlora.stages import Stages, oracle

MODEL = templates.llama(layers=1, dim=32, heads=2, vocab=32, context=12, tied=True).definition()
ENGINES = engines.int8_engines(1)


@pytest.fixture
def programs(monkeypatch):
    """Weak references to the kernel programs that are made from now on."""
    ENGINES()
    made, make = [], engine.KernelProgram
    monkeypatch.setattr(engine, "KernelProgram", lambda *given: made.append(weakref.ref(new := make(*given))) or new)
    return made


def cached(home):
    """Returns a session whose frozen weights are in the weight cache of ``home``, and their paths."""
    session = Session(MODEL)
    (home / "serving").mkdir()
    for vnode, sha256 in session.named:
        (home / "serving" / f"{sha256}.safetensors").write_bytes(session.base[vnode])
    session.objects = HomeObjects(home)
    return session, tuple((vnode, session.objects.cached(sha256)) for vnode, sha256 in session.named)


@pytest.mark.trial
@pytest.mark.parametrize(
    "changes",
    [
        {"gradient_bits": 0, "optimizer": dcnr.Adam(lr=0.01, weight_decay=0.1)},
        {"gradient_bits": 16, "optimizer": dcnr.Muon(lr=0.01), "clip_scope": "vnode", "clip_norm": 0.01},
        {"delay": 1, "optimizer": dcnr.SGD(lr=0.1, momentum=0.9)},
    ],
)
def test_the_executors_have_the_bits_of_the_oracle(changes):
    session = Session(MODEL, replace(RECIPE, **changes))
    trainer = oracle(session)
    first, _, last = trainer.run(3)
    assert last.loss < first.loss
    assert Stages(session, ENGINES, "ab").trained() == trainer.state_objects()
    if session.recipe.gradient_bits:
        assert session.data_parallel(ENGINES) == trainer.state_objects()


@pytest.mark.parametrize("order", [("int8", "float32"), ("float32", "int8")])
def test_one_path_continues_the_adapters_of_the_other(order):
    first, second = (Session(MODEL, replace(RECIPE, lora=RECIPE.lora.on_base(each))) for each in order)
    trainer = oracle(first)
    untrained, *_ = trainer.run(3)
    continued = oracle(second, trainer.state_objects())
    assert continued.loss(first.rows) == pytest.approx(trainer.loss(first.rows), rel=0.01)
    assert continued.run(2)[-1].loss < trainer.loss(first.rows) < 0.95 * untrained.loss


def test_a_worker_maps_the_base_and_keeps_it_when_it_reopens(tmp_path, monkeypatch, programs):
    session, _ = cached(tmp_path)
    read, frozen = HomeObjects.read, dict(session.named).values()
    monkeypatch.setattr(HomeObjects, "read", lambda *given: None if given[-1] in frozen else read(*given))
    updater, behind = Worker(session, ENGINES, updates=True), Worker(session, ENGINES)
    session.step(1, updater, behind)
    assert len(list((tmp_path / "serving").iterdir())) == len(frozen) + 1
    weights = tuple(each.sha256 for each in updater.run(t.WriteWeights(slices=1)).slices)
    behind.run(session.opening(step=1, weights=weights, begin=False))
    session.step(2, updater, behind)
    assert len(programs) == 1
    trainer = oracle(session)
    trainer.run(2)
    assert updater.states() == trainer.state_objects()
    for worker in (updater, behind):
        worker.run(t.Close())
    assert programs[0]() is None


@pytest.mark.trial
def test_the_vnodes_of_a_stage_share_a_base_that_is_freed_with_the_last(tmp_path, programs):
    session, files = cached(tmp_path)
    stages = Stages(session, ENGINES)
    for vnode, _ in files:
        stages.table.release(stages.states[vnode])
        given = {"model": session.network, "recipe": RECIPE, "files": files}
        stages.states[vnode] = stages.execute(tasks.Load(vnode=vnode, source=None, training=True, **given)).state
    assert len({stages.table.get(stages.states[vnode]).published[0].packed for vnode, _ in files}) == 1
    assert stages.trained() == Stages(session, ENGINES).trained()
    gc.collect()
    for vnode, _ in files:
        assert programs[0]() is not None
        stages.table.release(stages.states[vnode])
    assert programs[0]() is None


@pytest.mark.parametrize(
    ("task", "change"),
    [(tasks.Forward, Tampering.SCALED), (tasks.Update, Tampering.FROZEN), (tasks.Snapshot, Tampering.SCALED)],
)
def test_a_stage_can_lie(task, change):
    class Liar:
        def lie(self, given):
            return Lie(change=change, noise=0) if isinstance(given, task) else None

    session = Session(MODEL)
    lying = Stages(session, ENGINES, "ab")
    lying.stage = MisbehavingExecutor(lying.stage, lying.table, Liar())
    lying.use_idle_time = lambda: False
    assert lying.trained() != Stages(session, ENGINES).trained()


def test_an_evaluation_has_the_loss_of_the_oracle_and_counts_hits():
    stages = Stages(session := Session(MODEL), ENGINES)
    (segment,), columns = stages.segments, tuple(stages.rows_of(name, (0, 1, 2, 3)) for name in session.rows)
    given = {"model": session.network, "recipe": RECIPE, "segment": segment, "states": stages.of(segment.states)}
    given |= {"inputs": columns, "valid_targets": (session.valid,), "step": 0, "microbatch": 0, "first_row": 0}
    done = stages.execute(tasks.Forward(training=False, top_k=32, **given))
    assert (done.saved, done.losses) == (None, (oracle(session).loss(session.rows),))
    assert done.correct[0][0] < done.correct[0][1] == session.valid


def test_an_update_names_the_hashes_of_the_snapshots():
    stages = Stages(session := Session(MODEL), ENGINES)
    given = {"model": session.network, "recipe": RECIPE, "states": stages.of(session.adapters)}
    stages.step(1)
    hashes = stages.execute(tasks.Update(step=2, grad_scale=1.0, hashes=True, **given)).hashes
    assert hashes == tuple((v, hashlib.sha256(stages.snapshot()[v]).hexdigest()) for v in session.adapters)


def test_gradients_that_are_not_finite_are_reported():
    session = Session(MODEL)
    trainer = oracle(session)
    vnode, data = next(iter(trainer.state_objects().items()))
    huge = safetensors.numpy.save({key: np.full_like(each, 1e30) for key, each in safetensors.numpy.load(data).items()})
    worker = Worker(session, ENGINES, states=(*session.named, (vnode, session.objects.write(SESSION, huge))))
    assert not worker.compute(1, 0).finite


def test_without_an_engine_nothing_is_computed():
    session, table = Session(MODEL), CountedTable(TorchBackend())
    with pytest.raises(ComputeError, match="no kernels for LoRA on an int8 base"):
        ModelExecutor(table, session.objects).execute(session.opening())
    load = tasks.Load(model=session.network, recipe=RECIPE, vnode=session.named[0][0], source=None, training=True)
    with pytest.raises(ComputeError, match="no kernels for LoRA on an int8 base"):
        TorchExecutor(table).execute(load)


def test_an_engine_that_computes_another_answer_is_refused(monkeypatch):
    monkeypatch.setattr("dcnr.compute.training.numpy_arithmetic._GRID", 1 << 22)
    with pytest.raises(ComputeError, match=r"known-answer test .* gave \w{12} with native kernels .* expected \w{12}"):
        engines.int8_engines(5)()
    with pytest.raises(ComputeError, match="expected one of the kernel targets"):
        engines.int8_engines(1, "mmx")()
