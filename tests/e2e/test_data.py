"""Data of every kind, from files to rows in a running session, and away again."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from typer.testing import CliRunner, Result

import dcnr
from dcnr.cli.main import app
from dcnr.client.blocking import Client
from dcnr.compute.datasets.text import load_tokenizer
from dcnr.compute.oracle import Trainer
from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.yaml_file import dump_definition
from dcnr.model.recipe.dataset import Manifest, shard_key, tokenizer_key
from dcnr.protocol.messages import RowsRef
from dcnr.protocol.session.events import Evaluated, StepDone
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import ENDLESS, Following

pytestmark = pytest.mark.trial


STEPS = 6
RNG = np.random.default_rng(0)
X = RNG.normal(size=(120, 8)).astype(np.float32)
Y = (X.sum(axis=1) > 0).astype(np.int64)
SIZES = ["--batch-size", "8", "--microbatches", "2", "--checkpoint-every", "2"]


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("network"), 2, 1) as network:
        yield network


@pytest.fixture
def client(local: LocalNetwork) -> Iterator[Client]:
    with dcnr.connect(local.address) as connected:
        yield connected


@pytest.fixture
def run(local: LocalNetwork) -> Any:
    def invoke(*arguments: object) -> Result:
        return CliRunner().invoke(app, [str(a) for a in arguments], env={"DCNR_NETWORK": local.address})

    return invoke


def classifier() -> dcnr.Graph:
    g = dcnr.Graph("classifier")
    h = g.relu(g.linear(g.input("features", [8], "float32"), out_dim=16))
    g.cost("ce_logits", g.linear(h, out_dim=2), target="y")
    return g


def lines(result: Result) -> list[dict[str, Any]]:
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_columns_from_files_train_as_the_same_arrays_do_in_one_process(
    run: Any, client: Client, tmp_path: Path
) -> None:
    """The input names no column, and so reads the only one that fits, which is said."""
    np.save(tmp_path / "x.npy", X)
    np.save(tmp_path / "y.npy", Y)
    (tmp_path / "net.yaml").write_text(classifier().to_yaml())
    (added,) = lines(run("data", "add", tmp_path / "x.npy", tmp_path / "y.npy", "--split", "0.2", "--json"))
    (shown,) = lines(run("data", "show", added["dataset"], "--json"))
    assert shown["columns"] == [
        {"name": "x", "dtype": "float32", "shape": [8]},
        {"name": "y", "dtype": "int64", "shape": []},
    ]
    assert shown["train"] + shown["validation"] == 120
    assert 8 < shown["validation"] < 48
    for_people = run("data", "show", added["dataset"]).stdout
    assert f"{shown['train']} rows" in for_people
    assert "KiB in 4 shards" in for_people

    result = run("train", tmp_path / "net.yaml", "--data", added["dataset"], "--steps", STEPS, *SIZES, "--lr", "0.01",
                 "--eval-every", "2", "--json")  # fmt: skip
    assert result.stderr.startswith("input 'features' reads column 'x', because it names none")
    _, *events = lines(result)
    assert any(e["event"] == "evaluated" for e in events)
    session = client.session(client.sessions()[-1].session)
    files = session.files()
    record = Record.from_bytes(files.record)
    columns = client.columns(
        RowsRef(
            dataset=record.dataset,
            split="train",
            context=0,
            rows=tuple(range(record.rows_train)),
            columns=("features", "y"),
            token=files.rows_token,
        )
    )
    # One process reads arrays of other names as the session does: what is not found is the first.
    oracle = Trainer(classifier(), record.recipe, {"first": columns["features"], "y": columns["y"]})
    losses = [oracle.step().loss for _ in range(STEPS)]
    assert [e["loss"] for e in events if e["event"] == "step_done"] == losses
    # Every row is one of the rows that were given, on one side only.
    assert {row.tobytes() for row in columns["features"]} < {row.tobytes() for row in X}


def test_a_column_that_a_file_names_is_read_or_refused(run: Any, client: Client, tmp_path: Path) -> None:
    """Also in files of templates, whose columns are named like their inputs."""
    rows = [",".join(["0.0,0.0", *(f"{value:.3f}" for value in row), "0.5"]) for row in X[:, :2]]
    (tmp_path / "noise.csv").write_text("\n".join(["noise.0,noise.1,X.0,X.1,y.0", *rows]) + "\n")
    ids = RNG.integers(0, 32, size=(120, 8))
    # Some labels are ignored, which the orchestrator counts before a step begins.
    labels = np.where(RNG.random(ids.shape) < 0.3, -100, np.roll(ids, -1, axis=1))
    np.savez(tmp_path / "ids.npz", attention_mask=np.ones_like(ids), input_ids=ids, labels=labels)
    sizes = {"mlp": ["--inputs", 2, "--outputs", 1], "gpt": ["--layers", 1, "--dim", 8, "--heads", 1, "--vocab", 32]}
    sizes["gpt"] += ["--context", 8]
    before = client.sessions()
    for template, data, columns in (
        ("mlp", "noise.csv", {"x": "X"}),
        ("gpt", "ids.npz", {"targets": "labels", "tokens": "input_ids"}),
    ):
        name, right = list(columns.items())[-1]
        file = tmp_path / f"{template}.yaml"
        file.write_text(run("model", "template", template, *sizes[template]).stdout)
        training = ["train", file, "--data", tmp_path / data, "--steps", 3, "--batch-size", 8, "--microbatches", 8]
        refused = run(*training)
        assert refused.exit_code == 1
        (line,) = refused.stderr.splitlines()
        assert f"input '{name}': column '{name}' is missing" in line
        assert f"{right} " in line.partition(" has ")[2]
        assert f"--column {name}=COLUMN" in line
        assert client.sessions() == before
        # By its name, too: the network is registered now.
        assert f"column '{name}' is missing" in run("train", template, *training[2:]).stderr
        chosen = ",".join(f"{name}={column}" for name, column in columns.items())
        result = run(*training, "--column", chosen, "--eval-every", 2, "--json")
        assert result.stderr == ""
        assert lines(result)[-1]["event"] == "finished"
        before = client.sessions()
        session = client.session(before[-1].session)
        assert Record.from_bytes(session.files().record).recipe.columns == tuple(columns.items())
        assert "equal" in run("session", "verify", session.id).stdout
        assert session.validate().rows > 0


@pytest.mark.parametrize("kind", ["columns", "text"])
def test_a_cost_may_ignore_any_value(local: LocalNetwork, client: Client, kind: str, tmp_path: Path) -> None:
    """What datasets do not count beforehand: the blank of text, the class 0 of columns; -100 in another column is one more."""
    g = dcnr.Graph(f"ignoring-{kind}")
    hidden = g.embedder(g.input("tokens", [8], "int64"), vocab_size=256, dim=16)
    g.cost("ce_logits", g.linear(hidden, out_dim=256), target="targets", ignore_index=ord(" ") if kind == "text" else 0)
    if kind == "columns":
        g.cost("ce_logits", g.linear(hidden, out_dim=256), target="others", id="other")
        tokens = RNG.integers(0, 4, size=(60, 9))
        others = np.where(RNG.random((60, 8)) < 0.5, -100, 7)
        columns = {"tokens": tokens[:, :-1].copy(), "targets": tokens[:, 1:].copy(), "others": others}
        # Given arrays hold nothing out.
        with pytest.raises(UsageError, match=r"eval_every 3 needs held-out rows, but dataset .* has none"):
            client.train(g, columns, steps=6, batch_size=8, microbatches=4, eval_every=3)
        training = client.train(g, columns, steps=6, batch_size=8, microbatches=4)
    else:
        words = "".join(RNG.choice(["a", "bc", "def", " "], size=4000))
        (tmp_path / "words.txt").write_text(words)
        training = client.train(
            g, str(tmp_path / "words.txt"), tokenizer="bytes", steps=6, batch_size=8, microbatches=4, eval_every=3
        )
    evaluated = [event for event in training if isinstance(event, Evaluated)]
    files = training.files()
    record = Record.from_bytes(files.record)
    assert record.valid_targets_per_row == -1

    def rows(split: str, count: int) -> dict[str, np.ndarray[Any, Any]]:
        return client.columns(
            RowsRef(
                dataset=record.dataset,
                split=split,
                context=record.context,
                rows=tuple(range(count)),
                columns=("tokens", *(cost.target for cost in g.definition().costs)),
                token=files.rows_token,
            )
        )

    oracle = Trainer(g, record.recipe, rows("train", record.rows_train))
    assert training.losses == {result.step: result.loss for result in (oracle.step() for _ in range(6))}
    if kind == "text":
        held = rows("validation", min(4 * 8, record.rows_validation))
        assert (held["targets"] == ord(" ")).any()
        assert evaluated[-1].step == 6
        assert evaluated[-1].loss == pytest.approx(oracle.loss(held), rel=1e-6)


def test_ignored_positions_count_in_no_step(local: LocalNetwork, client: Client) -> None:
    """The mean of a step is over the targets that count, which are known row by row; also once resumed."""
    tokens = RNG.integers(0, 64, size=(60, 9))
    targets = tokens[:, 1:].copy()
    for row, length in enumerate(RNG.integers(0, 9, size=60)):
        targets[row, length:] = -100
    columns = {"tokens": tokens[:, :-1].copy(), "targets": targets}
    model = dcnr.templates.gpt(layers=1, dim=16, heads=2, vocab=64, context=8)
    training = client.train(
        model, columns, steps=ENDLESS, batch_size=8, microbatches=4, optimizer=dcnr.AdamW(lr=1e-2), checkpoint_every=5
    )
    Following(training).until_step(7)
    training.stop()
    training.resume()
    following = Following(training)
    following.until_further_step()
    stored = following.suspend()
    oracle = Trainer(model, Record.from_bytes(training.files().record).recipe, columns)
    assert training.losses == {result.step: result.loss for result in (oracle.step() for _ in range(stored))}
    hashes = {vnode: hashlib.sha256(data).hexdigest() for vnode, data in oracle.state_objects().items()}
    assert {vnode: state.sha256 for vnode, state in training.manifest(training.files()).states.items()} == hashes


@pytest.mark.parametrize("cost", ["ce_logits", "mse"])
def test_a_validation_counts_every_held_out_row(client: Client, tmp_path: Path, cost: str) -> None:
    """100 rows in microbatches of 64: the figures are those of all rows at once, and ignored targets do not count."""
    g = dcnr.Graph(f"uneven-{cost}")
    scores = g.linear(g.relu(g.linear(g.input("x", [8], "float32"), out_dim=16)), out_dim=2)
    g.output("scores", scores)
    g.cost(cost, scores, target="y")
    draw = np.random.default_rng(1)
    columns: dict[str, Any] = {}
    for name, rows in (("train", 128), ("test", 100)):
        x = draw.normal(size=(rows, 8)).astype(np.float32)
        y = (x.sum(axis=1) > 0).astype(np.int64)
        # The last rows are unlike the others, so leaving them out changes every figure.
        y[64:] = np.where(draw.random(rows - 64) < 0.3, -100, 1 - y[64:])
        columns = {"x": x, "y": y if cost == "ce_logits" else np.stack((x[:, 0], y.astype(np.float32)), axis=1)}
        np.savez(tmp_path / f"{name}.npz", **columns)
    data = client.add_data([tmp_path / "train.npz", tmp_path / "test.npz"])
    training = client.train(g, data, steps=2, batch_size=64, microbatches=1, eval_every=2, eval_batches=1)
    evaluated = [event for event in training if isinstance(event, Evaluated)]
    assert [(event.rows, event.held_out) for event in evaluated] == [(64, 100)]
    found = training.validate()
    assert (found.rows, found.held_out) == (100, 100)
    given, y = client.forward(training.id, {"x": columns["x"]})["scores"].astype(np.float64), columns["y"]
    if cost == "mse":
        assert found.loss == pytest.approx(((given - y) ** 2).mean(), rel=1e-5)
        return
    valid = y != -100
    entropy = np.log(np.exp(given).sum(axis=1)) - given[np.arange(100), np.where(valid, y, 0)]
    assert found.loss == pytest.approx(entropy[valid].mean(), rel=1e-5)
    assert found.accuracy == pytest.approx((given.argmax(axis=1) == y)[valid].mean())


def test_columns_that_do_not_fit_are_refused_and_leave_nothing(run: Any, client: Client, tmp_path: Path) -> None:
    (tmp_path / "net.yaml").write_text(classifier().to_yaml())
    np.savez(tmp_path / "narrow.npz", x=X[:, :7], y=Y)
    before = (client.datasets(), client.sessions())
    result = run("train", tmp_path / "net.yaml", "--data", tmp_path / "narrow.npz", "--steps", "1", *SIZES)
    assert result.exit_code == 1
    assert (
        "exactly one of float32 [8] that nothing else reads, found none; dataset 'narrow' has x float32 [7]"
        in result.stderr
    )
    assert len(result.stderr.splitlines()) == 1
    # A dataset that exists already is refused at the other end, in the same words.
    (added,) = lines(run("data", "add", tmp_path / "narrow.npz", "--json"))
    again = run("train", tmp_path / "net.yaml", "--data", added["dataset"], "--steps", "1", *SIZES)
    assert again.stderr == result.stderr
    lines(run("data", "delete", added["dataset"], "--json"))
    assert (client.datasets(), client.sessions()) == before


def test_columns_that_could_be_either_need_a_choice(run: Any, client: Client, tmp_path: Path) -> None:
    graph = dcnr.Graph("prices")
    graph.cost("mse", graph.linear(graph.input("x", [1], "float32"), out_dim=1))
    (tmp_path / "net.yaml").write_text(graph.to_yaml())
    rows = "".join(f"{price:.3f},{area:.3f}\n" for price, area in X[:, :2])
    (tmp_path / "homes.csv").write_text(f"price.0,area.0\n{rows}")
    before = (client.datasets(), client.sessions())
    training = ["train", tmp_path / "net.yaml", "--data", tmp_path / "homes.csv", "--steps", "1", *SIZES]
    result = run(*training)
    assert (result.exit_code, len(result.stderr.splitlines())) == (1, 1)
    assert "found 'price', 'area'; dataset 'homes' has price float32 [1], area float32 [1]" in result.stderr
    assert "--column x=COLUMN" in result.stderr
    assert (client.datasets(), client.sessions()) == before
    lines(run(*training, "--column", "x=area", "--json"))
    record = Record.from_bytes(client.session(client.sessions()[-1].session).files().record)
    assert record.recipe.columns == (("targets", "price"), ("x", "area"))


@pytest.mark.parametrize(
    ("name", "content", "said"),
    [
        ("empty.txt", b"", "empty"),
        ("binary.txt", b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\xff" * 9, "18 invalid sequences, the first at byte 0"),
        ("ragged.csv", b"a,b\n1,2\n3\n", "line 3: found 1 fields, expected 2"),
        ("words.csv", b"a,b\n1,1\n2,2\n3,two\n", "line 4, column 'b': found 'two', expected a number"),
        ("none.csv", b"a,b\n", "no rows"),
        ("broken.npz", b"PK\x03\x04", "cannot be read"),
        ("broken.parquet", b"PAR1", "cannot be read"),
    ],
)
def test_bad_files_are_one_clear_line(run: Any, tmp_path: Path, name: str, content: bytes, said: str) -> None:
    (tmp_path / name).write_bytes(content)
    result = run("data", "add", tmp_path / name, "--tokenizer", "bytes")
    assert result.exit_code == 1
    (line,) = result.stderr.splitlines()
    assert said in line
    assert Path(name).stem in line


def losses_of(printed: list[dict[str, Any]]) -> list[float]:
    """The losses of the steps."""
    return [event["loss"] for event in printed if event.get("event") == "step_done"]


def test_whole_numbers_of_a_csv_fit_real_inputs(run: Any, tmp_path: Path) -> None:
    """Also those of a dataset, of which a converted copy is stored."""
    (tmp_path / "net.yaml").write_text(dump_definition(dcnr.templates.mlp(2, [4], 1).definition()))
    (tmp_path / "whole.csv").write_text("x.0,x.1,y\n" + "1,2,3\n4,5,6\n" * 20)
    training = ["train", tmp_path / "net.yaml", "--steps", "1", *SIZES]
    losses = [losses_of(lines(run(*training, "--data", tmp_path / "whole.csv", "--json")))]
    add = ["data", "add", tmp_path / "whole.csv", "--json"]
    (whole,) = lines(run(*add))
    trained = run(*training, "--data", whole["dataset"], "--json")
    assert (
        "read as: x float32 [2], y float32 [1], as the model needs it, in the new dataset 'whole for mlp, from "
        f"{whole['dataset'][:12]}'" in trained.stderr
    )
    assert len(losses_of(lines(trained))) == 1
    assert "expected 'x'" in run(*add, "--dtype", "xx=float32").stderr
    (added,) = lines(run(*add, "--dtype", "x=float32,y=float32"))
    losses.append(losses_of(lines(run(*training, "--data", added["dataset"], "--json"))))
    assert losses[0] == losses[1]
    assert len(losses[0]) == 1


def test_doubles_fit_an_input_of_floats(client: Client) -> None:
    """numpy makes them where nobody asks for it."""
    arrays = {"x": X.astype(np.float64), "y": Y}
    told: list[str] = []
    how: dict[str, Any] = {"steps": 2, "batch_size": 8, "microbatches": 2, "told": told.append}
    dataset = client.add_data(arrays)
    runs = [client.train(classifier(), data, columns={"features": "x"}, **how) for data in (arrays, dataset)]
    assert [sum("read as: x float32 [8], as the model needs it" in text for text in told)] == [1], "of the stored copy"
    losses = [{event.step: event.loss for event in each if isinstance(event, StepDone)} for each in runs]
    assert losses[0] == losses[1]
    assert len(losses[0]) == 2
    # The dataset itself keeps its dtype, and what would be lost is refused.
    assert Manifest.from_bytes(client.dataset(dataset)[1]).stored[0].dtype == "float64"
    large = client.add_data(arrays | {"x": arrays["x"].round() + 2**24 + 1})
    with pytest.raises(InvalidData, match=r"column 'x': found 1677.*, which float32 would round"):
        client.train(classifier(), large, columns={"features": "x"}, **how)


def test_a_table_with_named_columns_and_text_trains_as_the_messages_say(
    run: Any, client: Client, tmp_path: Path
) -> None:
    """Whoever types what each message names gets to a session."""
    g = dcnr.Graph("iris")
    g.cost("ce_logits", g.linear(g.input("x", [4], "float32", column="x"), out_dim=3), target="y")
    (tmp_path / "net.yaml").write_text(g.to_yaml())
    rows = [f"{n},{n % 7}.5,{n % 5}.5,3.5,0.5,Iris-{('setosa', 'virginica')[n % 2]}" for n in range(40)]
    (tmp_path / "iris.csv").write_text("\n".join(["Id,SepalLength,SepalWidth,PetalLength,PetalWidth,Species", *rows]))
    training = ["train", tmp_path / "net.yaml", "--data", tmp_path / "iris.csv", "--steps", "1", *SIZES]
    options: list[str] = []
    for said in ("--column x=SepalLength..PetalWidth", "--classes Species --column y=Species"):
        refused = run(*training, *options)
        assert refused.exit_code == 1
        assert refused.stderr.endswith(f"add {said}\n")
        options += said.split()
    trained = run(*training, *options, "--json")
    assert "classes of Species: 0 Iris-setosa, 1 Iris-virginica" in trained.stderr
    lines(trained)
    # The same choice when the data are added, and in Python.
    add = ["data", "add", tmp_path / "iris.csv", "--json", "--classes", "Species"]
    (added,) = lines(run(*add, "--column", "x=SepalLength..PetalWidth,y=Species"))
    columns = {"x": ["SepalLength", "SepalWidth..PetalWidth"], "y": "Species"}
    assert client.add_data(tmp_path / "iris.csv", classes="Species", columns=columns) == added["dataset"]
    lines(run("train", "iris", "--data", added["dataset"], "--steps", "1", *SIZES, "--json"))
    # Columns of a dataset stay as they are.
    (apart,) = lines(run(*add))
    stored = run("train", "iris", "--data", apart["dataset"], "--steps", "1", *SIZES, *options[:2])
    assert "`dcnr data add FILE --column x=SepalLength..PetalWidth`" in stored.stderr
    assert (
        "classes must be left out" in run("train", "iris", "--data", apart["dataset"], "--steps", "1", *options).stderr
    )


def test_pixels_in_columns_get_the_shape_of_an_image(run: Any, tmp_path: Path) -> None:
    g = dcnr.Graph("digits")
    hidden = g.flatten(g.input("x", [1, 4, 6], "float32", column="x"))
    g.cost("ce_logits", g.linear(hidden, out_dim=2), target="label")
    (tmp_path / "net.yaml").write_text(g.to_yaml())
    names = [f"pixel{n}" for n in range(24)]
    rows = [f"{n % 2},{','.join(str(n * p % 256) for p in range(24))}" for n in range(40)]
    (tmp_path / "digits.csv").write_text("\n".join([f"label,{','.join(names)}", *rows]))
    training = ["train", tmp_path / "net.yaml", "--data", tmp_path / "digits.csv", "--steps", "1", *SIZES]
    assert "add --column x=pixel0..pixel23\n" in run(*training).stderr
    trained = run(*training, "--column", "x=pixel0..pixel23", "--json")
    assert "read as: x float32 [1, 4, 6], as the model needs it" in trained.stderr
    lines(trained)
    (added,) = lines(run("data", "add", tmp_path / "digits.csv", "--json"))
    shown = run("data", "show", added["dataset"]).stdout
    assert "5 more" in shown
    assert "pixel12" not in shown


def test_labels_of_a_spreadsheet_become_classes(run: Any, tmp_path: Path) -> None:
    """What was understood is printed on standard error; the last line of standard output is the handle alone."""
    (tmp_path / "iris.csv").write_text(
        "x.0;x.1;species;remarks\n5,1;3,5;setosa;\n6,2;;virginica;checked\n4,9;3;setosa;\n"
    )
    add = ["data", "add", tmp_path / "iris.csv", "--split", "0"]
    refused = run(*add)
    assert refused.exit_code == 1
    assert (
        "line 3, column 'x.1': found '', expected a number, but the value is missing: `dcnr data add --missing drop"
        in refused.stderr
    )
    added = run(*add, "--missing", "zero", "--classes", "species")
    for said in (
        "separated by semicolons, decimal commas",
        "remarks (text such as 'checked'; `--classes remarks` numbers its values)",
        "x float32 [2], species int64",
        "0 setosa, 1 virginica",
        "3 rows for training",
        "x = [5.1, 3.5], species = 0",
    ):
        assert said in added.stderr
    handle = added.stdout.strip()
    (shown,) = lines(run("data", "show", handle, "--json"))
    assert shown["classes"] == {"species": ["setosa", "virginica"]}
    assert "1                 virginica" in run("data", "show", handle).stdout
    only = run(*add, "--only", "x,species", "--missing", "drop", "--without", "species")
    assert "column 'species' is both selected and left out" in only.stderr


def test_predictions_have_the_names_of_the_classes(run: Any, tmp_path: Path) -> None:
    graph = dcnr.Graph("flowers")
    logits = graph.linear(graph.input("x", [2], "float32"), out_dim=3)
    graph.cost("ce_logits", logits, target="species")
    graph.output("logits", logits)
    (tmp_path / "net.yaml").write_text(graph.to_yaml())
    (tmp_path / "flowers.csv").write_text("x.0,x.1,species\n" + "5.5,-5.5,setosa\n-5.5,5.5,iris\n" * 20)
    np.savez(tmp_path / "in.npz", x=np.array([[5.5, -5.5]] * 11 + [[-5.5, 5.5]], dtype=np.float32))
    handle = run("data", "add", tmp_path / "flowers.csv", "--classes", "species").stdout.strip()
    assert run("train", tmp_path / "net.yaml", "--data", handle, "--steps", "30", "--lr", "0.1", *SIZES).exit_code == 0
    forward = ["forward", "flowers", "--input", tmp_path / "in.npz", "--output", tmp_path / "out.npz"]
    (told,) = lines(run(*forward, "--json"))
    assert told["predicted"] == {"species": ["setosa"] * 11 + ["iris"]}
    assert f"predicted species: {', '.join(['setosa'] * 10)}, ... (12 rows)" in run(*forward).stdout


def test_training_on_a_table_tells_what_was_left_out(run: Any, tmp_path: Path) -> None:
    """Also where the network then misses the column."""
    (tmp_path / "net.yaml").write_text(dump_definition(dcnr.templates.mlp(2, [4], 1).definition()))
    (tmp_path / "table.csv").write_text("x.0;x.1;y.0;name\n" + "5,1;3,5;0,5;setosa\n4,9;3,1;1,5;virginica\n" * 20)
    (tmp_path / "labels.csv").write_text("x.0;x.1;y\n" + "5,1;3,5;setosa\n4,9;3,1;virginica\n" * 20)
    trained, refused = (
        run("train", tmp_path / "net.yaml", "--steps", "1", *SIZES, "--data", tmp_path / file)
        for file in ("table.csv", "labels.csv")
    )
    assert trained.exit_code == 0, trained.output
    assert "read as: separated by semicolons, decimal commas" in trained.stderr
    assert "left out: name (text such as 'setosa'; `--classes name` numbers its values)" in trained.stderr
    assert refused.exit_code == 1
    assert "left out: y (text such as 'setosa'; `--classes y` numbers its values)" in refused.stderr


def test_invalid_text_can_be_replaced(run: Any, tmp_path: Path) -> None:
    (tmp_path / "old.txt").write_bytes(("Größe ".encode() + b"na\xefve caf\xe9 ") * 99)
    options = ["data", "add", tmp_path / "old.txt", "--tokenizer", "bytes", "--json"]
    assert "198 invalid sequences" in run(*options).stderr
    result = run(*options, "--invalid-utf8", "replace")
    assert "198 invalid UTF-8 sequences" in result.stderr
    (added,) = lines(result)
    assert added["replaced"] == 198
    assert lines(run("data", "show", added["dataset"], "--json"))[0]["replaced"] == 198


def test_files_that_are_no_text_can_be_left_out(run: Any, tmp_path: Path) -> None:
    network = dcnr.templates.gpt(layers=1, dim=8, heads=2, vocab=256, context=8)
    (tmp_path / "net.yaml").write_text(network.to_yaml())
    (tmp_path / "texts").mkdir()
    (tmp_path / "texts" / "a.txt").write_text("some text " * 99)
    (tmp_path / "texts" / "photo.jpg").write_bytes(bytes(range(256)))
    data = tmp_path / "texts"
    for command in (["data", "add", data], ["train", tmp_path / "net.yaml", "--data", data, "--steps", "1", *SIZES]):
        refused, done = run(*command), run(*command, "--skip-unreadable")
        assert (refused.exit_code, done.exit_code) == (1, 0), done.output
        assert "--skip-unreadable leaves out" in refused.stderr
        assert "photo.jpg (cannot be read as text)" in done.stderr


@pytest.mark.parametrize("tokenizer", ["bytes", "bpe:280"])
def test_text_comes_back_from_the_store_as_it_was(
    run: Any, local: LocalNetwork, client: Client, tmp_path: Path, tokenizer: str
) -> None:
    dirty = "\ufeffa\u2028b\u2029c\u0085d\fe\vf\rg\r\nh\n\0i <|endoftext|> 深度学习 👩‍👩‍👧 e\u0301  \t" * 40
    (tmp_path / "dirty.txt").write_bytes(dirty.encode())
    (added,) = lines(run("data", "add", tmp_path / "dirty.txt", "--tokenizer", tokenizer, "--split", "0", "--json"))
    manifest = Manifest.from_bytes(client.dataset(added["dataset"])[1])
    assert manifest.tokenizer is not None
    store = local.home / "store"
    tokens = b"".join((store / shard_key(shard.sha256)).read_bytes() for shard in manifest.train.shards[0])
    decoder = load_tokenizer((store / tokenizer_key(manifest.tokenizer.sha256)).read_bytes())
    assert decoder.raw(np.frombuffer(tokens, dtype="<u2").tolist()) == dirty.encode()
    assert "targets" in run("data", "show", added["dataset"]).stdout


def test_labels_are_shifted_once(client: Client, tmp_path: Path) -> None:
    """Each letter has one successor: a network that has seen the right one continues the alphabet."""
    (tmp_path / "alphabet.txt").write_text("abcdefghijklmnopqrstuvwxyz" * 200)
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=256, context=16)
    trained = client.train(
        model,
        str(tmp_path / "alphabet.txt"),
        tokenizer="bytes",
        steps=60,
        batch_size=8,
        microbatches=1,
        optimizer=dcnr.AdamW(lr=1e-2),
    )
    losses = [event.loss for event in trained if isinstance(event, StepDone)]
    assert losses[-1] < 0.1 < losses[0]
    assert "".join(trained.generate("abcd", max_tokens=24, temperature=0.0)) == "efghijklmnopqrstuvwxyzab"


def test_data_in_use_stay_and_what_was_deleted_can_be_added_again(run: Any, client: Client, tmp_path: Path) -> None:
    training = client.train(classifier(), {"x": X, "y": Y}, steps=100_000, batch_size=8, microbatches=2)
    dataset = training.info().dataset
    refused = run("data", "delete", "columns")
    assert refused.exit_code == 1
    assert f"in use by unfinished sessions ({training.id})" in refused.stderr
    assert f"dcnr session stop {training.id}" in refused.stderr
    training.stop()
    assert run("data", "delete", dataset[:12]).stdout == f"deleted {dataset}\n"
    assert dataset not in [d for d, _ in client.datasets()]
    gone = run("session", "resume", training.id)
    assert gone.exit_code != 0
    assert f"its dataset {dataset[:12]} was deleted" in gone.stderr
    nobody = run("data", "delete", dataset)
    assert (nobody.exit_code, "dcnr data list" in nobody.stderr) == (2, True)
    assert client.add_data({"x": X, "y": Y}) == dataset
    training.resume()
    training.stop()


def test_weights_go_on_with_the_tokenizer_that_they_have_learned(run: Any, client: Client, tmp_path: Path) -> None:
    sentences = [
        f"the {animal} eats {food}. " for animal, food in (("cat", "fish"), ("dog", "bones"), ("bird", "seeds"))
    ]
    (tmp_path / "first.txt").write_text("".join(sentences) * 200)
    (tmp_path / "more.txt").write_text("".join(sentences[1:]) * 200)
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=280, context=16)
    first = client.train(
        model, str(tmp_path / "first.txt"), steps=60, batch_size=8, microbatches=1, optimizer=dcnr.AdamW(lr=1e-2)
    )
    first.wait(progress=False)

    def begun(data: str, **options: Any) -> float:
        """The loss of the first step."""
        run = client.train(model, data, steps=1, batch_size=8, microbatches=2, init_from=first.id, **options)
        run.wait(progress=False)
        return run.losses[1]

    learned = first.losses[60]
    assert learned < 0.5
    more = str(tmp_path / "more.txt")
    assert begun(more) < learned + 0.5
    (other,) = lines(run("data", "add", more, "--tokenizer", "bpe:280", "--json"))
    for refused in ({"data": other["dataset"]}, {"data": more, "tokenizer": "bpe:280"}):
        with pytest.raises(InvalidData, match=r"has other token numbers than session .* has learned"):
            begun(**refused)
    # The tokenizer outlives the dataset.
    run("data", "delete", first.info().dataset)
    (like,) = lines(run("data", "add", more, "--like", first.id, "--json"))
    assert begun(like["dataset"]) < learned + 0.5


def test_weights_go_on_with_the_classes_that_they_have_learned(run: Any, tmp_path: Path) -> None:
    graph = dcnr.Graph("animals")
    logits = graph.linear(graph.input("x", [2], "float32"), out_dim=3)
    graph.cost("ce_logits", logits, target="y")
    graph.output("logits", logits)
    (tmp_path / "net.yaml").write_text(graph.to_yaml())
    rows = ["-5.5,-5.5,bird\n", "5.5,-5.5,cat\n", "-5.5,5.5,dog\n"]
    (tmp_path / "first.csv").write_text("x.0,x.1,kind\n" + "".join(rows) * 20)
    (tmp_path / "more.csv").write_text("x.0,x.1,kind\n" + "".join(rows[1:]) * 20)
    train = ["train", tmp_path / "net.yaml", *SIZES, "--column", "y=kind", "--json", "--data"]
    handle = run("data", "add", tmp_path / "first.csv", "--classes", "kind").stdout.strip()
    learned = losses_of(lines(run(*train, handle, "--steps", 40, "--lr", "0.1", "--name", "first animals")))[-1]
    assert learned < 0.1
    begun = ["--steps", 1, "--init-from", "first animals"]
    assert losses_of(lines(run(*train, tmp_path / "more.csv", *begun)))[0] < 0.1
    other = run("data", "add", tmp_path / "more.csv", "--classes", "kind").stdout.strip()
    refused = run(*train, other, *begun)
    assert refused.exit_code == 1
    assert "class 0 is 'cat', and was 'bird'" in refused.stderr
    assert "add the data again with the same options and `--like 'first animals'`" in refused.stderr
    add = ["data", "add", tmp_path / "more.csv", "--classes", "kind", "--like", "first animals"]
    assert losses_of(lines(run(*train, run(*add).stdout.strip(), *begun)))[0] < 0.1
    assert "--tokenizer must be left out" in run(*add, "--tokenizer", "bytes").stderr
    # Without the labels nothing can be compared, which is said.
    run("data", "delete", handle)
    unknown = run(*train, other, *begun)
    assert unknown.exit_code == 0, unknown.output
    assert "because the dataset of that session was deleted" in unknown.stderr
    assert "the numbers of its classes with it: add the same files again" in run(*add).stderr
