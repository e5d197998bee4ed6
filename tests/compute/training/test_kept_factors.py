"""Node types of packages whose tensors share memory with gradients or weights: factors that are kept must not change."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import pytest

from dcnr.compute.oracle import Trainer
from dcnr.ids import VNodeId
from dcnr.model import types
from dcnr.model.analysis import analyse
from dcnr.model.graph import CostSpec, Definition, InputSpec
from dcnr.model.model import Model
from dcnr.model.node_type import (
    Call,
    Library,
    NodeType,
    ParameterSpec,
    Settings,
    Tensors,
    Weights,
    dimension,
    expect_dim,
    integer,
    matrix,
)
from dcnr.model.recipe.recipe import SGD, AdamW, Recipe
from tests.numerics.networks import Sketch
from tests.pnode.workers.test_executor import Hosts, placements


def _positions(settings: Settings) -> tuple[ParameterSpec, ...]:
    return (matrix(settings, "weight", (integer(settings, "length"), integer(settings, "dim"))),)


def _add(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    """With one row, the gradient of the weight is a view of the output's."""
    return (inputs[0] + weights["weight"].unsqueeze(0),)


def _give(lib: Library, inputs: Tensors, weights: Weights, call: Call) -> Tensors:
    """With one row, the output is the weight itself."""
    return (weights["weight"].unsqueeze(0).expand(inputs[0].shape[0], -1, -1),)


@pytest.fixture(autouse=True)
def _own_types() -> Iterator[None]:
    tables = types._types, types._by_any_name
    before = [dict(table) for table in tables]
    for name, kernel in (("added_positions", _add), ("queries", _give)):
        kind = NodeType(
            name=name,
            purpose="",
            shapes="",
            keys=(dimension("dim", ""), dimension("length", "")),
            shape=expect_dim,
            kernel=kernel,
            examples=(),
            parameters=_positions,
            package="own 1.0",
        )
        types.register([kind])
    yield
    for table, entries in zip(tables, before, strict=True):
        table.clear()
        table.update(entries)


def _network(*kinds: str) -> Model:
    """A network with one node of each of ``kinds``, in that order."""
    sketch = Sketch()
    before = "first"
    sketch.node(before, "linear", in_dim=8, out_dim=8)
    for number, kind in enumerate(kinds):
        before = sketch.node(f"own_{number}", kind, before, dim=8, length=3)
    sketch.node("last", "linear", before, in_dim=8, out_dim=4)
    sketch.node("distance", "cost", "last", cost_function="mse")
    entry = InputSpec(name="x", node_id=VNodeId("first"), column="x", dtype="", shape=(3, 8))
    cost = CostSpec(name="distance", node_id=VNodeId("distance"), target="y", weight=1.0)
    return analyse(
        Definition(
            name="own",
            precision="float32",
            inputs=(entry,),
            nodes=tuple(sketch.nodes),
            edges=tuple(sketch.edges),
            costs=(cost,),
        )
    )


@pytest.mark.trial
@pytest.mark.parametrize("kinds", [("added_positions",), ("queries",), ("added_positions", "added_positions")])
@pytest.mark.parametrize(("weight_gradients", "gradient_bits"), [("step", 0), ("microbatch", 0), ("step", 8)])
@pytest.mark.parametrize("clip_scope", ["network", "vnode"])
@pytest.mark.parametrize("idle", [False, True])
def test_one_row_per_microbatch_has_the_bits_of_the_oracle(
    kinds: tuple[str, ...],
    weight_gradients: str,
    gradient_bits: int,
    clip_scope: str,
    idle: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    network = _network(*kinds)
    random = np.random.default_rng(0)
    rows = {name: random.normal(size=(8, 3, size)).astype("float32") for name, size in (("x", 8), ("y", 4))}
    recipe = Recipe(
        steps=3,
        batch_size=4,
        microbatches=4,
        optimizer=AdamW(lr=1e-2),
        clip_scope=clip_scope,
        weight_gradients=weight_gradients,
        gradient_bits=gradient_bits,
    )
    oracle, hosts = Trainer(network, recipe, rows), Hosts(network, recipe, rows, placements(network)["whole"])
    if not idle:
        monkeypatch.setattr(hosts.executor, "use_idle_time", lambda: False)
    for step in (1, 2, 3):
        assert oracle.step() == hosts.step(step)
    assert oracle.state_objects() == hosts.snapshot()


@pytest.mark.parametrize("weight_gradients", ["step", "microbatch"])
def test_microbatches_of_one_row_add_up_to_the_gradient_of_the_batch(weight_gradients: str) -> None:
    """The sums of two parameters must not share memory."""
    network = _network("added_positions", "added_positions")
    random = np.random.default_rng(0)
    rows = {name: random.normal(size=(4, 3, size)).astype("float32") for name, size in (("x", 8), ("y", 4))}
    weights = []
    for microbatches in (1, 4):
        recipe = Recipe(
            steps=1, batch_size=4, microbatches=microbatches, optimizer=SGD(lr=1.0), weight_gradients=weight_gradients
        )
        trainer = Trainer(network, recipe, rows)
        trainer.step()
        weights.append(trainer.state_dict())
    for name, whole in weights[0].items():
        np.testing.assert_allclose(weights[1][name], whole, rtol=1e-4, atol=1e-6, err_msg=name)
