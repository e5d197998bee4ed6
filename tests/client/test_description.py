"""What a person reads about events of sessions with redundancy."""

from __future__ import annotations

import json

import pytest

from dcnr.client.description import describe
from dcnr.protocol.session.events import parse

PLACED = {
    "index": 3,
    "base_step": 5,
    "window": 1,
    "vnodes": {"x": "a" * 32, "y": "a" * 32},
    "why": {},
    "numeric_class": "",
}


@pytest.mark.parametrize(
    ("kind", "values", "text"),
    [
        ("twin_replaced", {"lost": "a" * 32, "by": "b" * 32}, "its twin, PNode bbbbbbbb, continues"),
        ("twin_replaced", {"lost": "a" * 32, "by": ""}, "its pipeline stage is computed only once"),
        ("pairing", {"peers": ["a" * 32]}, "the pipeline stage on aaaaaaaa can get a twin again"),
        ("placed", PLACED | {"twins": {"a" * 32: "b" * 32}}, "placed 2 VNodes on 1 pair of PNodes from step 5"),
        (
            "updater_lost",
            {"lost": "a" * 32, "by": "b" * 32, "reason": "it leaves"},
            "bbbbbbbb updates the weights without",
        ),
        ("second_updater", {"peer": "a" * 32}, "so that two PNodes update the weights"),
        ("placed", PLACED, "placed 2 VNodes on 1 PNode from step 5"),
        (
            "placed",
            PLACED | {"twins": {"a" * 32: "b" * 32}, "why": {"x": "it updates the model as PNode bbbbbbbb does"}},
            "placed 2 VNodes on 2 updaters for data-parallel training from step 5",
        ),
        ("twins_disagree", {"peer": "a" * 32, "twin": "b" * 32, "step": 7}, "different results of step 7"),
    ],
)
def test_says_what_happened_to_machines_that_compute_the_same(kind, values, text):
    line = describe(parse(kind, json.dumps(values)))
    assert line is not None
    assert "aaaaaaaa" in line or kind == "placed"
    assert text in line


def test_a_checkpoint_with_a_wrong_result_is_not_called_damaged() -> None:
    """Nothing is wrong with the disk."""
    line = describe(parse("checkpoint_damaged", json.dumps({"step": 10, "reason": "PNode a computed a wrong result"})))
    assert line == "checkpoint of step 10 is discarded, an older one is used: PNode a computed a wrong result"
