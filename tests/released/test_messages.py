"""Bytes of the first release mean what they meant: records, its clients' requests, its PNodes' registration."""

from __future__ import annotations

import json

import pytest

from dcnr.model.compatibility import announced
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.placement.problem import candidate
from dcnr.session.log import record_key
from dcnr.session.record import Record
from dcnr.training.recipe import SGD, WEIGHT_GRADIENTS, AdamW, Muon, Optimizer, Recipe
from tests.released import CATALOGUE, WEIGHTS, records, registration, requests
from tests.scenarios.stage import Stage

pytestmark = pytest.mark.portable


@pytest.mark.parametrize("session", WEIGHTS)
def test_a_record_is_written_as_it_was_read(session: str) -> None:
    """PNodes of any version get it with their tickets, and its hash is the session's name."""
    data = records()[session]
    record = Record.from_bytes(data)
    assert record.to_bytes() == data
    assert record.id == session
    assert (record.catalogue, record.node_types, record.recipe.needs()) == (CATALOGUE, (), ())


@pytest.mark.parametrize("store", ["store-20ec03c", "store-ad64d92", "store-4a2353c1", "store-f53f83f5"])
def test_a_record_of_a_later_release_is_written_as_it_was_read(store: str) -> None:
    for session, data in records(store).items():
        record = Record.from_bytes(data)
        assert (record.id, record.to_bytes()) == (session, data)


def test_a_request_asks_for_the_arithmetic_that_it_asked_for() -> None:
    for request in requests():
        recipe = Recipe.from_bytes(request.recipe)
        assert json_bytes(recipe.to_json()) == request.recipe, (
            "the default of a field that is added is the old arithmetic"
        )
        assert recipe.needs() == (), "PNodes of the first release can train by it"


def test_a_pnode_of_the_first_release_has_its_node_types_and_no_features() -> None:
    offered = registration().capabilities
    assert (offered.catalogue, offered.node_types, offered.features) == (CATALOGUE, (), ())
    found = candidate(registration().descriptor.peer, offered, offered.memory_bytes)
    assert {"linear 1", "cost 2", "attention 1"} < found.node_types == announced(CATALOGUE, ())
    assert found.features == frozenset()


def test_a_session_of_an_old_client_has_a_record_that_old_orchestrators_read() -> None:
    """They know these fields and refuse any other."""
    known = json.loads(records()[next(iter(WEIGHTS))])
    for request in requests():
        stage = Stage(pnodes=1, recipe=Recipe.from_bytes(request.recipe))
        stage.run_until("log 1: Acquire")
        session = stage.checkers.session
        assert session is not None
        record = json.loads(stage.world.store.objects[record_key(session)])
        assert record.keys() == known.keys()
        assert record["catalogue"] == CATALOGUE
        assert json_bytes(record["recipe"]) == request.recipe


@pytest.mark.parametrize("optimizer", [AdamW(), SGD(), Muon()])
@pytest.mark.parametrize("own", ["", "muon"])
def test_a_pnode_of_the_first_release_can_read_every_recipe_that_it_can_train(optimizer: Optimizer, own: str) -> None:
    known = json.loads(next(requests()).recipe)
    for weight_gradients in WEIGHT_GRADIENTS:
        recipe = Recipe(steps=1, optimizer=optimizer, weight_gradients=weight_gradients).recorded([own])
        found = recipe.to_json()
        reads = found.keys() == known.keys() and found["optimizer"].keys() == known["optimizer"].keys()
        assert reads is not bool(recipe.needs([own]))
