"""The oracle's own rules: what it refuses, and that evaluation disturbs nothing."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from dcnr.compute.oracle import Trainer
from dcnr.errors import ComputeError, InvalidData, UsageError
from dcnr.ids import VNodeId
from dcnr.model.builder import Graph
from dcnr.model.recipe.recipe import Adam, AdamW, Recipe
from dcnr.runtime.local.forks import FORK_SERVERS, PNODE
from tests.numerics.networks import gpt, mlp, mlp_rows, token_rows

RECIPE = Recipe(steps=10, batch_size=8, microbatches=2, optimizer=AdamW(lr=1e-2))


@pytest.mark.trial
def test_it_learns() -> None:
    rows = token_rows(8, vocab=4)
    losses = [result.loss for result in Trainer(gpt(vocab=4), replace(RECIPE, steps=30), rows).run(30)]
    assert losses[-1] < 0.9 * losses[0]


def test_a_graph_and_its_definition_are_the_same_network() -> None:
    definition, rows = gpt(), token_rows()
    graph = Trainer(Graph.from_definition(definition), RECIPE, rows)
    assert graph.step() == Trainer(definition, RECIPE, rows).step()


def test_evaluation_changes_nothing_and_drops_nothing() -> None:
    rows = token_rows(8)
    one, two = (Trainer(gpt(dropout=0.5), RECIPE, rows) for _ in range(2))
    before = one.loss(rows)
    assert one.loss(rows) == before
    assert one.step() == two.step()
    # The same node ids have the same weights; only dropout differs, and evaluation has none.
    assert Trainer(gpt(), RECIPE, rows).loss(rows) == before
    assert Trainer(gpt(dropout=0.5), RECIPE, rows).step().loss != before


def test_the_loss_is_the_weighted_sum_of_costs() -> None:
    rows = mlp_rows(8)
    definition = mlp()
    both = Trainer(definition, RECIPE, rows).loss(rows)
    single = []
    for index in (0, 1):
        costs = tuple(replace(c, weight=1.0 if i == index else 0.0) for i, c in enumerate(definition.costs))
        single.append(Trainer(replace(definition, costs=costs), RECIPE, rows).loss(rows))
    assert both == pytest.approx(single[0] + 0.3 * single[1], rel=1e-6)


def test_state_dict_names_a_tied_weight_once() -> None:
    names = Trainer(gpt(layers=1), RECIPE, token_rows()).state_dict().keys()
    assert "tok.weight" in names
    assert "head.weight" not in names
    assert "attention0.q.weight" in names


def test_invalid_options_are_refused() -> None:
    with pytest.raises(InvalidData, match="found 4 rows, expected at least a batch of 8"):
        Trainer(gpt(), RECIPE, token_rows(4))
    with pytest.raises(InvalidData, match="unknown column 'targets'"):
        Trainer(gpt(), RECIPE, {"tokens": token_rows()["tokens"]}).step()
    with pytest.raises(InvalidData, match="unknown column 'targets'"):
        Trainer(gpt(), RECIPE, token_rows()).loss({"tokens": token_rows()["tokens"]})
    with pytest.raises(InvalidData, match="the same number of rows"):
        Trainer(gpt(), RECIPE, {"tokens": np.zeros((9, 2)), "targets": np.zeros((8, 2))})
    with pytest.raises(UsageError, match="delay 1 needs gradient_bits"):
        Trainer(gpt(), replace(RECIPE, delay=1), token_rows())
    with pytest.raises(UsageError, match="no cost"):
        Trainer(replace(mlp(), nodes=mlp().nodes[:-2], edges=mlp().edges[:-2], costs=()), RECIPE, mlp_rows())


def test_states_of_another_run_are_refused_by_name() -> None:
    trainer = Trainer(gpt(), RECIPE, token_rows())
    objects = trainer.state_objects()
    with pytest.raises(UsageError, match="tok"):
        trainer.load_states(0, {vnode: data for vnode, data in objects.items() if vnode != "tok"})
    with pytest.raises(UsageError, match=r"missing state objects of VNodes .*tok"):
        trainer.load_weights({})
    with pytest.raises(ComputeError, match="VNode norm"):
        trainer.load_states(0, objects | {VNodeId("norm"): objects[VNodeId("mlp0")]})
    other = Trainer(gpt(), replace(RECIPE, optimizer=Adam()), token_rows())
    other.load_states(0, objects)
    assert other.state_objects() == objects


def test_columns_are_taken_in_every_dtype_that_a_dataset_takes() -> None:
    rows = mlp_rows(16)
    rows = {**rows, "x": rows["x"].astype("float16").astype("float32")}
    like = {"x": rows["x"].astype("float16"), "y": rows["y"].astype(">f4"), "label": rows["label"].astype("int32")}
    assert Trainer(mlp(), RECIPE, like).run(2) == Trainer(mlp(), RECIPE, rows).run(2)
    assert Trainer(mlp(), RECIPE, rows).loss(like) == Trainer(mlp(), RECIPE, rows).loss(rows)
    with pytest.raises(InvalidData, match="column 'x': found dtype complex64"):
        Trainer(mlp(), RECIPE, {**rows, "x": rows["x"].astype("complex64")})


def test_arrays_have_the_dtypes_of_the_network_as_in_a_session() -> None:
    rows = mlp_rows()
    doubles = {name: array.astype(np.float64) for name, array in rows.items()}
    losses = [Trainer(mlp(), Recipe(steps=2, batch_size=8), given).run(2) for given in (rows, doubles)]
    assert losses[0] == losses[1]
    with pytest.raises(InvalidData, match="column 'x': found 16777217, which float32 would round"):
        Trainer(mlp(), Recipe(steps=2, batch_size=8), rows | {"x": np.full(rows["x"].shape, 2**24 + 1)})


def test_a_class_without_an_output_is_explained() -> None:
    graph = Graph("classifier")
    graph.cost("ce_logits", graph.linear(graph.input("x", [4], "float32"), out_dim=3), target="y")
    rows = {"x": np.ones((4, 4), np.float32), "y": np.array([1, 2, 3, 1])}
    with pytest.raises(ComputeError, match=r"Target 3 is out of bounds\. Classes are integers from 0"):
        Trainer(graph, Recipe(steps=1, batch_size=4, microbatches=1, optimizer=AdamW()), rows).step()


def test_the_first_step_loads_no_code(tmp_path: Path) -> None:
    """A PNode is offered when all of it is loaded. Otherwise its first step would take seconds, and count as hanging."""
    with (tmp_path / "stderr").open("w+") as log:
        process = FORK_SERVERS.popen("tests.numerics.first_step", [], os.environ, log, PNODE)
        assert process.stdin is not None
        assert process.stdout is not None
        with process.stdin, process.stdout:
            found = process.stdout.read()
        process.wait(100)
        log.seek(0)
        assert found == b"[]\n", log.read()
