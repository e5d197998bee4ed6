"""The data-parallel worker process with frozen weights: it reads them from their release once, and only names them afterwards."""

from dataclasses import replace

import pytest

import dcnr
from dcnr.compute.oracle import Trainer
from dcnr.compute.training import random_tensors
from dcnr.errors import ComputeError, UsageError
from dcnr.model.graph import canonical_json
from dcnr.pnode.data_parallel import tasks as t
from tests.e2e.test_releases import Half
from tests.numerics.networks import gpt, token_rows
from tests.pnode.workers.test_contributing import RECIPE, SESSION, Session, names
from tests.pnode.workers.test_partition import group

BASE = Half(gpt(layers=1), b"")
OBJECTS = dict(BASE.weights())


def lora_session(delay=0):
    """A session, and the names of its base."""
    recipe = replace(RECIPE, batch_size=4, microbatches=2, lora=dcnr.LoRA(rank=2), delay=delay)
    session = Session(BASE.definition, recipe, token_rows())
    session.record = replace(session.record, rewrites=session.oracle.model.rewrites)
    session.oracle.load_weights(OBJECTS)
    return session, tuple((vnode, session.shelf.write(SESSION, data)) for vnode, data in OBJECTS.items())


def step(number, updater, contributor):
    updater.gather(number, [updater.sum(number, [0])[0], contributor.sum(number, [1])[0]])
    updater.session.oracle.step()
    updated = updater.run(t.UpdateModel(step=number, slices=1))
    assert updater.hashes() == updater.session.hashes()
    return updated


@pytest.mark.trial
@pytest.mark.parametrize("delay", [0, 1])
def test_a_group_that_joins_gets_only_the_adapters_and_computes_the_bits_of_the_oracle(delay):
    session, base = lora_session(delay)
    updater = group(session, (2, 4), states=base, begin=True, updates=True)
    updated = step(1, updater, session.open(states=base, begin=True))
    weights = updater.run(t.WriteWeights(slices=1))
    assert weights.slices[0].size_bytes < sum(map(len, session.oracle.state_objects().values()))
    newcomer = group(session, (1, 3), step=1, states=base, weights=names(weights))
    assert newcomer.opened.version == updated.version
    step(2, updater, newcomer)


def test_a_contributor_that_has_fallen_behind_does_not_read_the_base_again():
    session, base = lora_session()
    updater, behind = session.open(states=base, begin=True, updates=True), session.open(states=base, begin=True)
    step(1, updater, behind)
    for _, sha256 in base:
        del session.shelf.objects[SESSION, sha256]
    model = {"definition": canonical_json(session.definition).decode(), "record": session.record.to_bytes().decode()}
    weights = names(updater.run(t.WriteWeights(slices=1)))
    behind.run(t.Open(session=SESSION, step=1, states=base, weights=weights, **model))
    step(2, updater, behind)


def test_a_version_covers_the_base_which_must_be_named():
    session, base = lora_session()
    (vnode, _), *rest = base
    other = vnode, session.shelf.write(SESSION, OBJECTS[vnode][:-2] + b"\0\0")
    assert session.open(states=(other, *rest)).opened.version != session.open(states=base).opened.version
    with pytest.raises(ComputeError, match=f"frozen weights of VNode {vnode} are not named"):
        session.open(states=tuple(rest))


def test_the_oracle_draws_only_the_adapters_from_the_seed(monkeypatch):
    drawn, initial = set(), random_tensors.initial
    monkeypatch.setattr(
        random_tensors, "initial", lambda spec, **given: drawn.add(given["vnode"]) or initial(spec, **given)
    )
    oracle = Trainer(BASE.definition, replace(RECIPE, lora=dcnr.LoRA()), token_rows())
    oracle.load_weights(OBJECTS)
    assert drawn == oracle.model.adapter_vnodes == set(oracle.state_objects())
    with pytest.raises(UsageError, match="missing state objects"):
        oracle.load_weights(dict(list(OBJECTS.items())[1:]))
