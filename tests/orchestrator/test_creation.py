"""New sessions: their order, and those that begin with the weights of others, whatever the client has checked."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from dcnr.compute.datasets.preparation import PreparedDataset
from dcnr.compute.datasets.tables.prepare import prepare_columns
from dcnr.compute.datasets.text import prepare_text
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.builder import Graph
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.dataset import Manifest, manifest_key, tokenizer_key
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, StoreCreate
from dcnr.protocol.session.record import Record
from tests.orchestrator.test_charter import Community
from tests.scenarios.stage import Stage

RECIPE = Recipe(steps=1, batch_size=1, microbatches=1)


class Fork:
    """A finished session, and requests for others that begin with its weights. No PNode is left, so data that pass are refused
    for want of capacity, and nothing is trained."""

    def __init__(self, graph: Graph, data: PreparedDataset) -> None:
        self._network = analyse(graph.definition()).id
        self.stage = Stage(pnodes=1, recipe=RECIPE, graph=graph, data=data)
        self.stage.run_to_end()
        self.stage.kill(self.stage.pnodes[0])
        self.stage.run_for(30.0)

    def refused(self, data: PreparedDataset) -> m.Refusal:
        objects = self.stage.world.store.objects
        objects.update({**data.objects, manifest_key(data.id): data.manifest})
        request = m.CreateSession(
            network=self._network,
            dataset=data.id,
            recipe=json_bytes(RECIPE.to_json()),
            nonce="fork",
            init_from=self.stage.session,
        )
        (reply,) = self.stage.ask(request)
        assert isinstance(reply, m.Refusal)
        return reply


def test_stored_text_with_other_token_numbers_is_refused(tmp_path: Path) -> None:
    (tmp_path / "first.txt").write_text("the cat sat on the mat. " * 40)
    (tmp_path / "second.txt").write_text("dogs dig big logs. " * 40)
    first, other = (prepare_text(tmp_path / f"{name}.txt", tokenizer="bpe:260") for name in ("first", "second"))
    reference = Manifest.from_bytes(first.manifest).tokenizer
    assert reference is not None
    known = first.objects[tokenizer_key(reference.sha256)]
    right = prepare_text(tmp_path / "second.txt", tokenizer="known", tokenizer_data=known)
    fork = Fork(templates.gpt(layers=1, dim=8, heads=2, vocab=260, context=4), first)
    refusal = fork.refused(other)
    assert (refusal.kind, "has other token numbers" in refusal.reason) == ("InvalidData", True)
    assert fork.refused(right).kind == "NoCapacity"


def test_a_stored_table_with_other_class_numbers_is_refused() -> None:
    def table(*labels: str) -> PreparedDataset:
        columns = {"x": np.eye(4, dtype=np.float32), "y": np.zeros(4, np.int64)}
        return prepare_columns(columns, name="animals", labels={"y": labels})

    graph = Graph("animals")
    graph.cost("ce_logits", graph.linear(graph.input("x", [4], "float32"), out_dim=3), target="y")
    first = table("bird", "cat", "dog")
    fork = Fork(graph, first)
    refusal = fork.refused(table("cat", "dog"))
    assert (refusal.kind, "class 0 is 'cat', and was 'bird'" in refusal.reason) == ("InvalidData", True)
    assert fork.refused(table("bird", "cat")).kind == "NoCapacity"
    # Nothing is known of deleted labels. The client says so.
    del fork.stage.world.store.objects[manifest_key(first.id)]
    assert fork.refused(table("cat", "dog")).kind == "NoCapacity"


def test_a_new_session_is_the_newest_also_after_the_clock_was_set_back() -> None:
    """The name of a model means its newest session, by the time stamps of the records."""
    stage = Community(steps=3000, compute_s=0.1)
    stage.run_until("orchestrator tells: step_done step=1")
    (first,) = stage.ask(m.SessionQuery(session=""))[0].sessions
    stage.clock_s -= 3600.0
    effects: list[Effect] = []
    stage.world.on_effect = lambda process, effect: effects.append(effect)
    stage.world.store.read_only = True  # The checkers of this world know one session only.
    recipe = json_bytes(RECIPE.to_json())
    stage.ask(m.CreateSession(network=first.network, dataset=first.dataset, recipe=recipe, nonce="second"))
    record = next(one for one in effects if isinstance(one, StoreCreate) and one.key.endswith("record.json"))
    assert Record.from_bytes(record.data).created_unix_s > first.created_unix_s
