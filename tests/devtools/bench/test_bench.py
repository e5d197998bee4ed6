"""What the benchmark compares with: stages that are the network, and children that train them."""

from __future__ import annotations

import importlib.util
import io
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from types import SimpleNamespace
from typing import Any

import pytest
import torch

from dcnr.compute.datasets import text
from dcnr.compute.training.module import to_torch
from dcnr.devtools.bench import (
    chat_data,
    data,
    data_text,
    finetune,
    gradients,
    head,
    link,
    membership,
    mirror,
    overhead,
    placement,
    train,
    train_baselines,
)
from dcnr.devtools.bench.harness import alternate, figure, short_figure
from dcnr.devtools.bench.processes import JsonChild
from dcnr.devtools.bench.stage import stage
from dcnr.devtools.bench.train import PlacedStage, Samples, ask, memory, split
from dcnr.errors import ComputeError, Unavailable, UsageError
from dcnr.model import templates
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition, canonical_json
from dcnr.model.model import Model
from dcnr.protocol.session.events import Placed, StepDone
from tests import small_qwen3
from tests.sources import ROOT

CONTEXT = 8


def small() -> Model:
    return analyse(templates.gpt(layers=2, dim=16, heads=2, vocab=32, context=CONTEXT, tied=False).definition())


def placed(network: Model, first: int, window: int = 3) -> Placed:
    """The first VNodes on "b", the others on "a"."""
    vnodes = {str(vnode): "b" if n < first else "a" for n, vnode in enumerate(network.order)}
    return Placed(index=2, base_step=0, window=window, vnodes=vnodes, why={}, numeric_class="")


def border(network: Model) -> int:
    """Where the second block starts."""
    return next(n for n, vnode in enumerate(network.order) if vnode.startswith("block_1"))


def test_the_stages_one_after_the_other_are_the_network() -> None:
    network = small()
    parts = split(network.definition, placed(network, border(network)), ["a", "b"])
    assert [(part.pnode, part.in_flight) for part in parts] == [(1, 3), (0, 1)]
    whole = to_torch(network.definition)
    modules = [to_torch(part.definition) for part in parts]
    held = [name for module in modules for name in module.state_dict()]
    assert sorted(held) == sorted(whole.state_dict())
    tensor = tokens = torch.randint(32, (3, CONTEXT))
    for part, module in zip(parts, modules, strict=True):
        (name,) = {entry.name for entry in part.definition.inputs}
        tensor = module(**{name: tensor})
    assert torch.equal(tensor, whole(tokens=tokens))


def test_a_placement_that_is_no_chain_of_two_is_refused() -> None:
    network = small()
    with pytest.raises(ComputeError, match="1 segments on 2 PNodes"):
        split(network.definition, placed(network, 0), ["a", "b"])


def test_memory_is_compared_at_the_peak_of_sessions_that_were_placed_alike() -> None:
    network = small()
    usual, other = placed(network, border(network)), placed(network, 1)
    samples = Samples(pnode_bytes=[[50, 10], [60, 11], [999, 999], [999, 999], [55, 30], [54, 12]])
    samples.placed = [usual, other, usual]
    nothing = network.definition
    stages = [
        PlacedStage(pnode=1, vnodes=4, definition=nothing, in_flight=3),
        PlacedStage(pnode=0, vnodes=3, definition=nothing, in_flight=1),
    ]
    found = memory(stages, samples, [[5, 6], [40, 20]])
    assert [part["difference"] for part in found["samples"]["pnodes"]] == [30 - 6, 60 - 40]
    assert (found["value"], found["goal"], found["holds"]) == (24, 100 << 20, True)


def written(folder: Path, definitions: list[Definition]) -> list[Path]:
    files = [folder / f"{number}.json" for number in range(len(definitions))]
    for file, definition in zip(files, definitions, strict=True):
        file.write_bytes(canonical_json(definition))
    return files


def halves() -> list[Definition]:
    network = small()
    at = border(network)
    return [stage(network, network.order[:at]), stage(network, network.order[at:])]


def request(microbatches: int) -> str:
    """What :func:`ask` sends."""
    return json.dumps({"batch": 4, "microbatches": microbatches, "dropped": 1, "measured": 2}) + "\n"


@pytest.mark.trial(long=True)
def test_pipelining_trains_both_stages_with_any_number_of_microbatches(tmp_path: Path) -> None:
    (tmp_path / "requests").write_text(request(2) + request(4))
    command = [sys.executable, "-m", "tests.cli.ranks", tmp_path, *written(tmp_path, halves())]
    subprocess.run(command, check=True, cwd=ROOT)
    for rank in range(2):
        answers = json.loads((tmp_path / f"answers-{rank}").read_text())
        assert [len(samples) for samples in answers] == [2, 2]
        assert min(map(min, answers)) > 0


@pytest.mark.trial
@pytest.mark.parametrize("last", [False, True])
def test_plain_pytorch_trains_either_segment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, last: bool) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO(request(4)))
    (sizes,) = train_baselines.stage_memory(str(written(tmp_path, halves())[last]), 1 if last else 3, last)
    assert len(sizes) == 2
    assert min(sizes) > 50 << 20, "torch alone is larger"


def test_all_children_get_the_same_request(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "echo.py").write_text(
        "from dcnr.devtools.bench.processes import replies\ndef echo(name): return replies(lambda **sent: [name, sent])"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    for name, value in {"BATCH": 4, "DROPPED": 1, "MEASURED": 2}.items():
        monkeypatch.setattr(train, name, value)
    echo: Any = SimpleNamespace(__module__="echo", __name__="echo")
    with JsonChild(echo, "first") as first, JsonChild(echo, tmp_path) as second:
        assert ask([first, second], 2) == ["first", json.loads(request(2))]
        assert ask([second, first], 4) == [str(tmp_path), json.loads(request(4))]


def test_a_child_that_ends_early_is_an_error() -> None:
    with JsonChild(sys.exit, 0) as ends:
        for _ in range(2):
            with pytest.raises(ComputeError, match="ended early"):
                ends.ask()


def test_contenders_alternate_within_each_round(capsys: pytest.CaptureFixture[str]) -> None:
    assert alternate(2, "ab", lambda name, number: [number, name], str) == {
        "a": [0, "a", 1, "a"],
        "b": [0, "b", 1, "b"],
    }
    assert capsys.readouterr().err.splitlines() == [f"round {n} of 2: {name}" for n in (1, 2) for name in "ab"]


def test_a_goal_is_checked_before_rounding() -> None:
    goals = {"at_least": True, "at_most": False, "above": True, "below": False}
    assert {goal: figure("f", 1.00001, "s", None, [], **{goal: 1})["holds"] for goal in goals} == goals
    assert [figure("f", 1, "s", None, [], **{goal: 1})["holds"] for goal in goals] == [True, True, False, False]
    assert list(short_figure("f", 1, "s", None, at_most=None)) == ["figure", "value", "unit", "against"]


@pytest.mark.trial(long=True)
def test_a_pnode_and_transformers_finetune_the_same_model(monkeypatch: pytest.MonkeyPatch) -> None:
    if importlib.util.find_spec("transformers") is None:
        pytest.skip("transformers not installed: pip install -e '.[clients]'")
    small = {"n_layer": 1, "n_embd": 8, "n_head": 2, "vocab_size": 40, "bos_token_id": 0, "eos_token_id": 0}
    monkeypatch.setattr(finetune, "MODEL", finetune.MODEL | small)
    monkeypatch.setattr(finetune, "THREADS", 1)
    (line,) = finetune.measure(2)
    assert (line["figure"], line["unit"]) == ("of_transformers", "ratio")
    ours, theirs = line["samples"]["network"], line["samples"]["baseline"]
    assert len(ours) == len(theirs) == 2 * finetune.MEASURED
    assert line["value"] == round(median(ours) / median(theirs), 4)
    assert line["holds"] == (median(ours) / median(theirs) >= 0.95)


def test_finetuning_is_not_compared_without_transformers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    with pytest.raises(Unavailable, match=r"pip install .*transformers"):
        next(finetune.measure(1))


@pytest.mark.trial
def test_the_heads_line_compares_both_forms(monkeypatch: pytest.MonkeyPatch) -> None:
    """Every figure of one process each; the rewritten form never holds the logits, so it needs less on any machine."""
    monkeypatch.setattr(head, "ROWS", 1)
    monkeypatch.setattr(head, "DIM", 64)
    (line,) = head.measure(1)
    assert (line["figure"], line["unit"]) == ("tied_head_memory", "ratio")
    (written,), (run,) = line["samples"]["written"], line["samples"]["run"]
    assert line["value"] == round(run / written, 4)
    # The logits alone are 64 MiB; they and their gradient are what the written form holds.
    assert written - run > 64 << 20


@pytest.mark.trial(long=True)
def test_gradients_lines_compare_losses_of_the_same_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(gradients, "MICROBATCHES", 4)
    monkeypatch.setattr(gradients, "VOCABULARY", 200)
    lines = list(gradients.measure(1, steps=6))
    assert [line["figure"].partition("_")[0] for line in lines] == ["adamw"] * 4 + ["muon"] * 4
    for line in lines:
        (rounded,), (exact,) = line["samples"].values()
        assert line["value"] == round(rounded / exact, 5)
        assert 0.9 < line["value"] < 1.1
        assert rounded != exact
    assert lines[1]["samples"]["float32"] < lines[0]["samples"]["float32"], "it learns"


@pytest.mark.trial
def test_mirrors_lines_compare_two_networks_that_train_in_turns(monkeypatch: pytest.MonkeyPatch) -> None:
    model = {"layers": 1, "dim": 16, "heads": 2, "vocab": 64, "context": CONTEXT}
    for name, value in {"MODEL": model, "THREADS": (1,), "DROPPED": 2, "STEPS": 6, "CHECKPOINT_EVERY": 4}.items():
        monkeypatch.setattr(mirror, name, value)
    speed, processor, size = mirror.measure(1)
    (sample,) = speed["samples"]
    assert (speed["value"], speed["standard_error"]) == (round(sample["without_s"] / sample["with_s"], 4), None)
    assert processor["figure"] == "processor_time"
    assert size["value"] == round(sample["mirror_bytes"] / sample["store_bytes"], 4)
    assert sample["mirror_bytes"] > sample["store_bytes"] / 2


def test_placements_line_is_of_a_problem_that_is_solved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(placement, "VNODES", 12)
    monkeypatch.setattr(placement, "PNODES", 6)
    assert len(placement.a_problem().model.vnodes) == 12
    (line,) = placement.measure(3)
    assert set(line) == {"figure", "value", "unit", "against", "goal", "holds", "samples"}
    assert (line["unit"], len(line["samples"])) == ("s", 3)
    assert line["value"] == round(sorted(line["samples"])[1], 4)
    assert line["holds"] == (median(line["samples"]) < line["goal"])
    assert line["against"].startswith("12 VNodes in a chain, 6 PNodes")
    monkeypatch.setattr(placement, "MEMORY_BYTES", 1 << 10)
    with pytest.raises(ComputeError, match=r"nothing was placed: .* are missing"):
        placement.measure(1)


@pytest.mark.trial
def test_membership_lines_are_of_peers_that_were_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(membership, "SIZES_S", {20: 300.0})
    monkeypatch.setattr(membership, "CHURN_PER_HOUR", 10.0)
    lines = {line["figure"]: line for line in membership.measure(2)}
    assert list(lines) == ["detection_median", "detection_p99", "false_positives", "sent_mean", "sent_most"]
    assert all(line["against"].startswith("20 simulated peers, 5 of them orchestrators") for line in lines.values())
    assert len(lines["detection_median"]["samples"]) >= 50
    assert 1 < lines["detection_median"]["value"] <= lines["detection_p99"]["value"]
    assert 0 < lines["sent_mean"]["value"] <= lines["sent_most"]["value"]
    assert lines["sent_most"]["holds"]


@pytest.mark.trial(long=True)
def test_chat_data_measures_the_command_and_the_orchestrator(tmp_path: Path) -> None:
    model = small_qwen3.write(tmp_path / "model", small_qwen3.TEMPLATE)
    time, memory = chat_data.measure(1, model, rows=200)
    assert list(time["samples"]) == ["200 rows", "20 rows"]
    assert all(seconds["command"] > 0 for seconds in time["samples"].values())
    assert min(memory["samples"].values()) > 0
    assert memory["holds"]


@pytest.mark.trial
def test_csv_lines_compare_with_pyarrow_in_time_and_memory() -> None:
    found = {line["figure"]: line for line in data.tables(1, rows=50_000)}
    assert list(found) == ["csv_time", "csv_memory"]
    for line in found.values():
        assert set(line) == {"figure", "value", "unit", "against", "goal", "holds", "samples"}
        (mine,), (theirs,) = line["samples"].values()
        assert line["value"] == round(mine / theirs, 4) > 0
    assert "50,000 rows of 5 columns" in found["csv_time"]["against"]


@pytest.mark.trial
def test_text_lines_compare_with_the_library(monkeypatch: pytest.MonkeyPatch) -> None:
    corpus = text.python_corpus()[::20]
    monkeypatch.setattr(text, "python_corpus", lambda: corpus)
    monkeypatch.setattr(data_text, "SIZES_MB", (1,))
    speed, memory = data_text.text(1)
    (mine,), (theirs,) = speed["samples"].values()
    assert speed["value"] == round(mine / theirs, 4)
    assert speed["holds"] == (mine / theirs >= 0.8)
    assert (memory["unit"], [memory["value"]]) == ("bytes", memory["samples"]["network"])
    assert 10_000_000 < memory["value"] < 300_000_000
    (rows,) = data_text.served(1)
    assert [rows["value"]] == rows["samples"]["network"]
    assert rows["value"] > 0


# --- link --------------------------------------------------------------------------------------------------


def test_the_link_benchmark_tells_its_share_of_the_line_and_the_longest_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(link, "TENSOR_S", 0.2)
    used, wait = link.measure(2, "8M")
    assert (used["figure"], used["goal"], len(used["samples"])) == ("utilization", 0.9, 2)
    assert used["holds"] == (median(used["samples"]) >= 0.9)
    assert 0 < used["value"] <= 1.1
    assert (wait["figure"], wait["unit"], wait["goal"], len(wait["samples"])) == ("heartbeat_wait", "s", 1.0, 2)


@pytest.mark.parametrize(
    ("text", "bits_per_s"), [("1M", 1e6), ("2.5M", 2.5e6), ("100k", 1e5), ("1G", 1e9), ("56000", 56e3)]
)
def test_a_rate_is_read_in_bits(text: str, bits_per_s: float) -> None:
    assert link.parse_rate(text) == bits_per_s


@pytest.mark.parametrize("text", ["", "M", "fast", "0", "-1M", "9k", "2G", "1MiB", "1.2.3M", "nan"])
def test_an_invalid_rate_is_refused(text: str) -> None:
    with pytest.raises(UsageError, match="1M for 1 Mbit/s"):
        link.parse_rate(text)


def test_only_the_measured_steps_count_as_overhead() -> None:
    def steps() -> Iterator[StepDone]:
        for step in (1, overhead.FIRST_STEPS, overhead.FIRST_STEPS + overhead.STEPS):
            begun = time.process_time()
            while time.process_time() < begun + 0.05:  # The system counts in hundredths of a second.
                pass
            yield StepDone(step=step, loss=0.0, learning_rate=0.0, grad_scale=1.0, tokens=1)

    run: Any = steps()
    shares = overhead._shares(run, {"this": [os.getpid()], "twice": 2 * [os.getpid()], "none": []})
    assert shares["none"] == 0.0
    assert 0.0 < shares["this"] < shares["twice"]
