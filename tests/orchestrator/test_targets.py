"""Valid targets: every element of a target but the ignored ones, which the dataset counts row by row.

Hosts are told their number with every microbatch.
"""

from __future__ import annotations

import inspect
import json
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import cast

import numpy as np
import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.datasets.preparation import PreparedDataset
from dcnr.compute.datasets.tables.prepare import prepare_columns
from dcnr.compute.datasets.text import prepare_text
from dcnr.ids import Sha256
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import canonical_json, json_bytes
from dcnr.model.recipe.dataset import Manifest, manifest_key, shard_key
from dcnr.model.recipe.origin import Origin, OriginFile
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.placement.problem import Placement
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import log_key
from tests.orchestrator.shelf import Alone
from tests.orchestrator.test_orchestrator import asked
from tests.scenarios.stage import Stage, halves

GPT = templates.gpt(layers=1, dim=8, heads=2, vocab=64, context=4)
TARGETS = np.array([[1, 2, 3, -100], [-100] * 4, [1, 2, 3, 4]])
VALID = (3, 0, 4)
"""In the rows of ``TARGETS``."""
Counts = Callable[[str, Sequence[int]], list[int]]
"""The expected numbers, one for each cost, in rows of a split."""


def padded() -> PreparedDataset:
    # ``tokens`` has such values as well, but is no target.
    columns = {"tokens": TARGETS, "targets": TARGETS}
    return prepare_columns(columns, name="p", validation={name: values[:1] for name, values in columns.items()})


def a_stage(
    data: PreparedDataset, graph: Graph = GPT, *, steps: int, batch_size: int, compute_s: float = 0.005
) -> Stage:
    recipe = Recipe(steps=steps, batch_size=batch_size, microbatches=1, checkpoint_every=0)
    return Stage(pnodes=1, recipe=recipe, graph=graph, data=data, compute_s=compute_s)


def check(stage: Stage, expected: Counts, split: str = "train") -> None:
    """Compare what hosts were told with the rows that they were told to read: in training those of a step, otherwise all."""
    opened = [message for _, _, message in stage.sent if isinstance(message, m.OpenMicrobatch)]
    opened = [message for message in opened if message.rows[0].split == split]
    assert opened
    everything = [row for message in opened for row in message.rows[0].rows]
    for message in opened:
        rows = message.rows[0].rows if split == "train" else everything
        assert [cost.count for cost in message.valid_targets] == expected(split, rows)


def check_steps(
    expected: Counts, data: PreparedDataset, graph: Graph = GPT, *, steps: int, batch_size: int = 1
) -> None:
    """So many steps are opened at once, and none is computed: simulated hosts expect the same number in every step."""
    stage = a_stage(data, graph, steps=steps + 1, batch_size=batch_size, compute_s=100.0)
    stage.world.planner = lambda problem: replace(cast(Placement, halves(problem)), window=steps)
    stage.run_until("log 2: Place")
    stage.run_for(0.1)
    check(stage, expected)
    assert sum(isinstance(message, m.OpenMicrobatch) for _, _, message in stage.sent) == steps


def check_validation(expected: Counts, data: PreparedDataset, graph: Graph = GPT) -> None:
    stage = a_stage(data, graph, steps=1, batch_size=1)
    stage.run_to_end()
    (reply,) = asked(stage, m.ValidateSession(session=stage.session))
    assert isinstance(reply, m.Validated), reply
    check(stage, expected, "validation")


def valid(split: str, rows: Sequence[int]) -> list[int]:
    """In what :func:`padded` makes."""
    return [sum(VALID[row] for row in rows)]


@pytest.mark.parametrize("batch_size", [1, 2])
def test_rows_count_what_is_not_ignored(batch_size: int) -> None:
    check_steps(valid, padded(), steps=3, batch_size=batch_size)


def test_held_out_rows_have_their_own_counts() -> None:
    check_validation(valid, padded())


def test_without_ignored_positions_nothing_is_read() -> None:
    prepared = prepare_columns({"tokens": np.ones((3, 4), int), "targets": np.ones((3, 4), int)}, name="whole")
    check_steps(lambda split, rows: [4 * len(rows)], prepared, steps=3)
    stage = a_stage(prepared, steps=9, batch_size=3)
    stage.run_until("orchestrator tells: step_done step=1")
    successor = Alone(stage.orchestrator.peer, stage.world.store.objects)
    assert log_key(stage.session, len(stage.entries()) + 1) in successor.store.objects
    assert manifest_key(prepared.id) not in successor.store.read


def test_whoever_goes_on_with_a_session_counts_the_same() -> None:
    """What is ignored is read by an orchestrator that takes the session over, and again when an ended one is resumed."""
    stage = a_stage(padded(), steps=12, batch_size=3)
    stage.run_until("orchestrator tells: step_done step=3")
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_until("orchestrator tells: step_done step=6")
    stage.client.control("stop")
    stage.run_to_end()
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.client.control("resume")
    stage.run_until("orchestrator tells: step_done step=12")
    check(stage, valid)


def test_an_ended_session_counts_the_same_after_a_restart() -> None:
    stage = a_stage(padded(), steps=1, batch_size=1)
    stage.run_to_end()
    follow = m.FollowSession(session=stage.session, after_step=0)
    steps = [record.data for record in asked(stage, follow) if record.kind == "step_done"]
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.run_for(5.0)
    stage.sent.clear()
    (reply,) = asked(stage, m.ValidateSession(session=stage.session))
    assert isinstance(reply, m.Validated), reply
    check(stage, valid, "validation")
    assert [json.loads(record.data)["tokens"] for record in asked(stage, follow) if record.kind == "step_done"] == [
        json.loads(step)["tokens"] for step in steps
    ]


# --- costs that ignore other values -------------------------------------------------------------------------


def ignoring(target: str, value: int, **more: int) -> Graph:
    g = Graph("ignoring")
    hidden = g.embedder(g.input("tokens", [4], "int64"), vocab_size=300, dim=4)
    for column, index in {target: value, **more}.items():
        g.cost("ce_logits", g.linear(hidden, out_dim=300), target=column, ignore_index=index, id=column)
    return g


def test_other_values_in_a_table_elsewhere_are_refused_with_a_way_out() -> None:
    prepared = padded()
    file = OriginFile(uri="https://example.org/x.parquet", size=1, rows=3, blocks=(Sha256("0" * 64),))
    origin = Origin(block_bytes=1, train=(file,), validation=(replace(file, rows=1),))
    elsewhere = replace(Manifest.from_bytes(prepared.manifest), origin=origin)
    stage = a_stage(replace(prepared, id=elsewhere.id, manifest=elsewhere.to_bytes()), steps=1, batch_size=1)
    stage.run_to_end()
    definition = canonical_json(analyse(ignoring("targets", 0).definition()).definition)
    (created,) = asked(stage, m.CreateNetwork(definition=definition))
    assert isinstance(created, m.NetworkCreated)
    recipe = json_bytes(Recipe(steps=1, batch_size=1, microbatches=1).to_json())
    session = m.CreateSession(network=created.network, dataset=elsewhere.id, recipe=recipe, nonce="another")
    (refusal,) = asked(stage, session)
    assert isinstance(refusal, m.Refusal)
    assert refusal.reason.startswith(
        "targets ignores targets of 0, which cannot be counted in a table on another server"
    )
    assert "`dcnr data add --copy`" in refusal.reason


def test_other_values_are_counted_in_the_column_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    """In pieces: rows do not end where shards end. Each cost by its own value, -100 by the dataset's counts."""
    monkeypatch.setattr("dcnr.compute.datasets.tables.prepare.SHARD_COLUMN_BYTES", 2 * 4 * 8)
    draw = np.random.default_rng(0)
    columns = {name: draw.integers(0, 3, (11, 4)) for name in ("tokens", "a", "b")}
    columns["b"][draw.random((11, 4)) < 0.5] = -100
    sides = {"train": columns, "validation": {name: values[::-1].copy() for name, values in columns.items()}}
    prepared = prepare_columns(columns, name="two", validation=sides["validation"])

    def counts(**ignored: int) -> Counts:
        return lambda split, rows: [int((sides[split][c][list(rows)] != v).sum()) for c, v in ignored.items()]

    check_steps(counts(a=2, b=-100), prepared, ignoring("a", 2, b=-100), steps=11, batch_size=2)
    check_validation(counts(a=2, b=-100), prepared, ignoring("a", 2, b=-100))
    # The same column, another value: -100 is then a value like any other.
    check_steps(counts(b=1), prepared, ignoring("b", 1), steps=11)


def test_other_values_are_counted_in_text(tmp_path: Path) -> None:
    """Rows of four tokens, of which the shards, of five, know nothing; the targets are the tokens one further."""
    text = "abcd a  bc dd aaa bcd    ab cd" * 5
    file = tmp_path / "text.txt"
    file.write_text(text)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("dcnr.compute.datasets.text.token_files.SHARD_TOKENS", 5)
        prepared = prepare_text([file], tokenizer="bytes", name="text", split=0.0)
    assert len(Manifest.from_bytes(prepared.manifest).train.shards[0]) > 20

    def counts(split: str, rows: Sequence[int]) -> list[int]:
        shifted = "".join(text[4 * row + 1 : 4 * row + 5] for row in rows)
        plain = "".join(text[4 * row : 4 * row + 4] for row in rows)
        return [len(shifted) - shifted.count(" "), len(plain) - plain.count("a")]

    check_steps(counts, prepared, ignoring("targets", ord(" "), tokens=ord("a")), steps=(len(text) - 1) // 4)
    check_steps(lambda split, rows: [4 * len(rows)], prepared, ignoring("targets", -100), steps=2)


# --- damaged data -------------------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def begun() -> Stage:
    stage = a_stage(padded(), steps=9, batch_size=3)
    stage.run_until("orchestrator tells: step_done step=1")
    return stage


@pytest.mark.parametrize("damage", [None, b"", b"\0" * 12])
@pytest.mark.parametrize("which", ["counts", "manifest"])
def test_counts_that_cannot_be_had_are_named(begun: Stage, which: str, damage: bytes | None) -> None:
    prepared = padded()
    ignored = next(e for e in Manifest.from_bytes(prepared.manifest).ignored if e.column == "targets")
    key = shard_key(ignored.train[0].sha256) if which == "counts" else manifest_key(prepared.id)
    objects = {name: data for name, data in begun.world.store.objects.items() if name != key}
    orchestrator = Alone(begun.orchestrator.peer, objects if damage is None else {**objects, key: damage})
    (told,) = orchestrator.told("session_unreadable")
    reason = cast(str, told.data["reason"])
    assert "damaged: add the data again" in reason
    assert key.split("/")[-1].split(".")[0] in reason or prepared.id in reason


@pytest.mark.trial
def test_missing_data_are_looked_for_again_without_end(begun: Stage) -> None:
    objects = {name: data for name, data in begun.world.store.objects.items() if name != manifest_key(padded().id)}
    orchestrator = Alone(begun.orchestrator.peer, objects)
    attempts, most = 100, sys.getrecursionlimit()
    sys.setrecursionlimit(len(inspect.stack(0)) + attempts)
    try:
        orchestrator.run_for(attempts * LIMITS.recover_wait_s)
    finally:
        sys.setrecursionlimit(most)
    assert len(orchestrator.told("session_unreadable")) >= attempts
