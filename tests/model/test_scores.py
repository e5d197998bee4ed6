"""Which figures describe the predictions of a network."""

from __future__ import annotations

import pytest

import dcnr
from dcnr.model.analysis import analyse
from dcnr.model.metrics import classes, classifier, predicts_tokens, top_k, top_k_problem
from dcnr.model.model import Model
from dcnr.model.rewrite import TRAINING, rewritten
from dcnr.model.templates import mlp
from tests.numerics.networks import gpt


def pictures(classes: int) -> Model:
    return analyse(mlp(64, [8], classes, "ce_logits").definition())


def text(classes: int = 50) -> Model:
    """In the form for training, in which the head contains the cost."""
    found = rewritten(analyse(gpt(layers=1, dim=8, heads=2, vocab=classes, context=4, output=False)), TRAINING)
    assert "tied_lm_head_ce" in {node.type for node in found.definition.nodes}
    return found


def sentiment() -> Model:
    """One class for a whole text."""
    g = dcnr.Graph("sentiment")
    words = g.embedder(g.input("tokens", [6], "int64"), vocab_size=50, dim=4)
    g.cost("ce_logits", g.linear(g.flatten(words), out_dim=3), target="label")
    return analyse(g.definition())


def several() -> Model:
    g = dcnr.Graph("several")
    x = g.input("x", [4], "float32")
    g.cost("mse", g.linear(x, out_dim=2), target="distance", weight=5.0)
    for name, weight, count in (("first", 0.25, 20), ("main", 1.0, 30), ("equal", 1.0, 40)):
        g.cost("ce_logits", g.linear(x, out_dim=count), target=name, weight=weight, id=name)
    return analyse(g.definition())


def test_tokens_are_predicted_position_by_position() -> None:
    assert predicts_tokens(text())
    assert not any(map(predicts_tokens, (pictures(10), sentiment(), several())))


@pytest.mark.parametrize(
    ("network", "usual"),
    [
        (pictures(10), 1),
        (pictures(11), 5),
        (text(), 1),
        (sentiment(), 1),
        (several(), 5),
        (analyse(mlp(4, [8], 2).definition()), 0),
    ],
    ids=["10 classes", "11 classes", "text", "sentiment", "several costs", "squared error"],
)
def test_a_top_k_accuracy_is_usual_for_many_classes(network: Model, usual: int) -> None:
    assert top_k(network, 0) == usual
    assert top_k(network, 2) == (2 if usual else 0)


def test_the_accuracy_is_that_of_the_most_important_classes() -> None:
    network = several()
    cost = classifier(network)
    assert cost is not None
    assert (cost.target, classes(network, cost)) == ("main", 30)


def test_a_top_k_needs_more_classes() -> None:
    assert top_k_problem(pictures(10), 0) == top_k_problem(pictures(10), 9) == ""
    assert "found 10, expected a number below 10" in top_k_problem(pictures(10), 10)
    assert "expected a number below 50" in top_k_problem(text(), 50)
    assert "does not choose among classes" in top_k_problem(analyse(mlp(4, [8], 2).definition()), 5)
