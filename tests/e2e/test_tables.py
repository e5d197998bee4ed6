"""Tables with words and numbers, from the first session to predictions for new rows, and to training with more of them."""

from __future__ import annotations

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
from dcnr.errors import InvalidData
from dcnr.model.recipe.dataset import Manifest
from dcnr.protocol.messages import SessionInfo
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork

pytestmark = pytest.mark.trial


ONE_STEP = ["--steps", 1, "--batch-size", 2, "--microbatches", 1, "--detach"]


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("network"), 1, 1) as network:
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


def network(folder: Path, name: str, width: int, classes: int, target: str = "y") -> Path:
    """A network file: ``classes`` 0 = it predicts a number."""
    graph = dcnr.Graph(name)
    result = graph.linear(graph.input("x", [width], "float32", column="x"), out_dim=classes or 1)
    graph.cost("ce_logits" if classes else "mse", result, target=target)
    graph.output("result", result)
    (folder / f"{name}.yaml").write_text(graph.to_yaml())
    return folder / f"{name}.yaml"


def labels(client: Client, dataset: str) -> dict[str, tuple[str, ...]]:
    return {entry.column: entry.labels for entry in Manifest.from_bytes(client.dataset(dataset)[1]).classes}


def trained(run: Any, client: Client, *arguments: object) -> SessionInfo:
    """Train to the end."""
    result = run("train", *arguments, *ONE_STEP)
    assert result.exit_code == 0, result.output
    session = client.session(result.stdout.split()[-1])
    session.wait(progress=False)
    return session.info()


def test_words_keep_their_numbers_among_the_elements_of_an_input(run: Any, client: Client, tmp_path: Path) -> None:
    net = network(tmp_path, "shapes", 2, 3)
    rows = [f"{n},{('a', 'b')[n % 2]},{('blue', 'green', 'red')[n % 3]}" for n in range(60)]
    more = [row for row in rows if "blue" not in row]
    for name, chosen in (("first", rows), ("more", more)):
        (tmp_path / f"{name}.csv").write_text("\n".join(["size,kind,color", *chosen]))
    how = ["--column", "x=size..color,y=kind", "--classes", "color,kind"]
    learned = {"color (in x)": ("blue", "green", "red"), "y": ("a", "b")}
    files = {"color (in x)": ("blue", "green", "red"), "kind": ("a", "b")}
    first = trained(run, client, net, "--data", tmp_path / "first.csv", *how, "--name", "S")
    assert labels(client, first.dataset) == files
    begun = ["--init-from", "S"]
    # The session knows which columns have classes.
    for options in (how, how[:2]):
        more_rows = trained(run, client, net, "--data", tmp_path / "more.csv", *options, *begun)
        assert labels(client, more_rows.dataset) == files
    add = ["data", "add", tmp_path / "more.csv", *how]
    other = run(*add).stdout.strip()
    refused = run("train", net, "--data", other, *begun, *ONE_STEP)
    assert "column 'color' in 'x' of dataset 'more' has other class numbers" in refused.stderr
    assert "add the data again with the same options and `--like S`" in refused.stderr
    like = run(*add, "--like", "S").stdout.strip()
    assert labels(client, like) == learned
    converted = trained(run, client, net, "--data", like, *begun).dataset
    assert labels(client, converted) == learned
    # The numbers of colors are no target, although they would fit.
    nameless = network(tmp_path, "nameless", 2, 3, target="")
    for data in (like, converted):
        record = Record.from_bytes(trained(run, client, nameless, "--data", data).record)
        assert record.recipe.columns == (("targets", "y"),)


def test_data_whose_class_numbers_were_converted_fit_the_weights(run: Any, client: Client, tmp_path: Path) -> None:
    net = network(tmp_path, "grades", 1, 0)
    (tmp_path / "grades.csv").write_text("x,y\n" + "1,0.5\n2,1.5\n3,0.25\n" * 9)
    data = run("data", "add", tmp_path / "grades.csv", "--classes", "x").stdout.strip()
    copy = trained(run, client, net, "--data", data, "--name", "G").dataset
    assert labels(client, copy) == {"x (in x)": ("1", "2", "3")}
    assert trained(run, client, net, "--data", data, "--init-from", "G").dataset == copy
    plain = run("data", "add", tmp_path / "grades.csv").stdout.strip()
    refused = run("train", net, "--data", plain, "--init-from", "G", *ONE_STEP)
    assert "`--classes x --like G`" in refused.stderr
    right = run("data", "add", tmp_path / "grades.csv", "--classes", "x", "--like", "G").stdout.strip()
    trained(run, client, net, "--data", right, "--init-from", "G")


@pytest.mark.parametrize("first", ["added", "named"])
def test_the_advised_commands_keep_the_numbers_of_a_renamed_column(
    run: Any, client: Client, tmp_path: Path, first: str
) -> None:
    """The first session read ``y`` in a dataset, or ``species`` as its target ``y``."""
    net = network(tmp_path, f"animals-{first}", 1, 3)
    for name, rows in (("first", "1,bird\n2,cat\n3,dog\n"), ("more", "2,cat\n3,dog\n")):
        (tmp_path / f"{name}.csv").write_text("x,species\n" + rows * 9)
        (tmp_path / f"{name}-y.csv").write_text("x,y\n" + rows * 9)
    renamed = ["--column", "y=species"]
    add = ["data", "add", tmp_path / "first.csv", "--classes", "species", *(renamed if first == "added" else ())]
    read = renamed if first == "named" else []
    trained(run, client, net, "--data", run(*add).stdout.strip(), *read, "--name", first)
    for file, options, reads in (
        ("more.csv", ["--classes", "species", *renamed], []),
        ("more-y.csv", ["--classes", "y"], []),
        ("more.csv", ["--classes", "species"], renamed),
    ):
        again = ["data", "add", tmp_path / file, *options]
        training = [net, "--data", run(*again).stdout.strip(), *reads, "--init-from", first]
        refused = run("train", *training, *ONE_STEP)
        assert "class 0 is 'cat', and was 'bird'" in refused.stderr
        advised = refused.stderr.partition("with the same options and `")[2].partition("`")[0]
        if "COLUMN" in advised:
            assert (file, advised) == ("more.csv", f"--column y=COLUMN --like {first}")
            advised, training = advised.replace("COLUMN", "species"), [net, "--data", "", "--init-from", first]
        training[2] = run(*again, *advised.split()).stdout.strip()
        trained(run, client, *training)


def test_labels_that_were_plain_numbers_need_no_classes(run: Any, client: Client, tmp_path: Path) -> None:
    net = network(tmp_path, "numbers", 1, 4)
    (tmp_path / "numbers.csv").write_text("x,y\n" + "1,1\n2,2\n3,3\n" * 9)
    trained(run, client, net, "--data", tmp_path / "numbers.csv", "--name", "N")
    begun = ["--init-from", "N", *ONE_STEP]
    refused = run("train", net, "--data", tmp_path / "numbers.csv", "--classes", "y", *begun)
    assert "class 0 is '1', and was '0'" in refused.stderr
    assert "leave 'y' out of --classes" in refused.stderr
    assert run("train", net, "--data", tmp_path / "numbers.csv", *begun).exit_code == 0


def test_new_rows_of_the_training_table_can_be_predicted(run: Any, client: Client, tmp_path: Path) -> None:
    """With a numeric target and an id that nobody reads, words and grades among the features, and gaps elsewhere."""
    net = network(tmp_path, "houses", 3, 0)
    header = "Id,size,color,remarks,grade,price"
    rows = [f"{n},{n % 9},{('red', 'blue')[n % 2]},fine,{n % 3 + 1},{n % 7}" for n in range(40)]
    (tmp_path / "houses.csv").write_text("\n".join([header, *rows]))
    (tmp_path / "new.csv").write_text(f"{header}\n7,5.5,red,,3,\n8,6,blue,old,1,9\n")
    how = ["--column", "x=size..grade"]
    trained(
        run, client, net, "--data", tmp_path / "houses.csv", *how, "--column", "y=price", "--classes", "color,grade"
    )
    forward = ["forward", "houses", "--input", tmp_path / "new.csv", "--output", tmp_path / "out.npz"]
    expected = client.forward("houses", {"x": [[5.5, 1, 2], [6, 0, 0]]})
    # The options of the training are also right here.
    for options in (how, [*how, "--column", "y=price"], ["--column", "x=size..price"]):
        done = run(*forward, *options, "--json")
        assert done.exit_code == 0, done.output
        assert json.loads(done.stdout)["step"] == expected.step == 1
        with np.load(tmp_path / "out.npz") as found:
            np.testing.assert_array_equal(found["result"], expected["result"])
    again = client.forward("houses", tmp_path / "new.csv", {"x": ["size", "color", "grade"]})
    np.testing.assert_array_equal(again["result"], expected["result"])
    assert "input 'x': column 'x' is missing, expected float32 [3]" in run(*forward).stderr
    assert "model 'houses' has no such input, expected one of x" in run(*forward, "--column", "z=size").stderr
    (tmp_path / "new.csv").write_text(f"{header}\n7,5.5,pink,,3,\n")
    with pytest.raises(InvalidData, match="labels that the model has not learned: color: pink"):
        client.forward("houses", tmp_path / "new.csv", {"x": "size..grade"})


def test_rows_get_the_shape_of_the_input_as_in_training(run: Any, client: Client, tmp_path: Path) -> None:
    graph = dcnr.Graph("images")
    pixels = graph.flatten(graph.input("x", [1, 2, 3], "float32"))
    graph.cost("ce_logits", graph.linear(pixels, out_dim=2), target="label")
    (tmp_path / "images.yaml").write_text(graph.to_yaml())
    rows = [f"{n % 2},{','.join(str(n * p % 256) for p in range(6))}" for n in range(40)]
    (tmp_path / "images.csv").write_text("\n".join([f"label,{','.join(f'pixel{p}' for p in range(6))}", *rows]))
    single = network(tmp_path, "single", 1, 0)
    (tmp_path / "single.csv").write_text("Id,x,y\n" + "1,2,3\n2,3,5\n" * 9)
    for name, net, column in (
        ("images", tmp_path / "images.yaml", ["--column", "x=pixel0..pixel5"]),
        ("single", single, []),
    ):
        trained(run, client, net, "--data", tmp_path / f"{name}.csv", *column)
        done = run("forward", name, "--input", tmp_path / f"{name}.csv", "--output", tmp_path / "out.csv", *column)
        assert done.exit_code == 0, done.output
    refused = run("forward", "images", "--input", tmp_path / "images.csv", "--output", tmp_path / "out.csv")
    assert refused.stderr.endswith("To read 6 columns as one, add --column x=pixel0..pixel5\n")
