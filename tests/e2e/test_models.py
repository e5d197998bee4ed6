"""Published models on the command line: from a hub, through a local network, to files on disk."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors import safe_open
from typer.testing import CliRunner, Result

import dcnr
from dcnr.cli.main import app
from dcnr.client.dashboard.runs import WatchedRun
from dcnr.community.membership.names import Names
from dcnr.compute.formats import read_pretrained
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import hub_server, small_gpt2
from tests.hub_server import Hub

pytestmark = pytest.mark.trial


NAME = "somebody/small-gpt2"
Invoke = Callable[..., Result]


@pytest.fixture(scope="module")
def patch() -> Iterator[pytest.MonkeyPatch]:
    with pytest.MonkeyPatch.context() as context:
        yield context


@pytest.fixture(scope="module")
def hub(tmp_path_factory: pytest.TempPathFactory, patch: pytest.MonkeyPatch) -> Iterator[Hub]:
    folder = tmp_path_factory.mktemp("hub")
    with hub_server.running(folder / "cache", patch) as running:
        running.add(NAME, small_gpt2.write(folder / "small"))
        running.add("somebody/other", small_gpt2.write(folder / "other", seed=1))
        yield running


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalNetwork]:
    with LocalNetwork(tmp_path_factory.mktemp("network"), 2, 1) as network:
        yield network


@pytest.fixture(scope="module")
def invoke(local: LocalNetwork) -> Invoke:
    def run(*arguments: str, typed: str | None = None) -> Result:
        return CliRunner().invoke(app, list(arguments), input=typed, env={"DCNR_NETWORK": local.address})

    return run


def told(result: Result) -> list[dict[str, Any]]:
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


@pytest.fixture(scope="module")
def imported(hub: Hub, invoke: Invoke) -> dict[str, Any]:
    result = invoke("model", "import-hf", f"https://huggingface.co/{NAME}", "--yes", "--json")
    for fact in (
        "somebody/small-gpt2, revision 607a30d783df",
        "license               mit",
        "the connected PNodes have that",
    ):
        assert fact in result.stderr
    return told(result)[0]


@pytest.fixture(scope="module")
def book(tmp_path_factory: pytest.TempPathFactory) -> Path:
    file = tmp_path_factory.mktemp("text") / "book.txt"
    file.write_text("".join(f"{n} green bottles hanging on the wall\n" for n in range(200)))
    return file


@pytest.fixture(scope="module")
def tuned(imported: dict[str, Any], invoke: Invoke, book: Path) -> str:
    """A session that began with the release. Returns its id."""
    recipe = ["--steps", "6", "--batch-size", "4", "--microbatches", "2", "--checkpoint-every", "3", "--lr", "1e-2"]
    lines = told(invoke("train", NAME, "--data", str(book), *recipe, "--json"))
    losses = [line["loss"] for line in lines if line.get("event") == "step_done"]
    assert len(losses) == 6
    assert losses[-1] < losses[0]
    return str(lines[0]["session"])


def test_a_model_of_the_hub_becomes_a_release(imported: dict[str, Any], invoke: Invoke, hub: Hub) -> None:
    assert imported["name"] == NAME
    assert imported["licence"] == "mit"
    assert imported["origin"] == {"hub": NAME, "revision": hub_server.COMMIT}
    sent = len(hub.downloads)
    again = invoke("model", "import-hf", NAME, "--yes")
    assert again.exit_code == 0
    assert "is there already" in again.stderr
    assert len(hub.downloads) == sent
    assert told(invoke("model", "show", NAME, "--json"))[0]["release"] == imported["release"]
    assert NAME in invoke("model", "list").stdout
    assert "license" in invoke("model", "show", NAME).stdout
    listed = told(invoke("model", "list", "--json"))
    assert all({"network", "name", "parameters", "vnodes"} <= line.keys() for line in listed)


def test_a_taken_name_is_refused_before_anything_else(
    imported: dict[str, Any], invoke: Invoke, book: Path, tmp_path: Path
) -> None:
    model = imported["network_name"]
    for source in ("somebody/other", str(tmp_path)):  # Nobody is asked, and the folder is not read: it is empty.
        refused = invoke("model", "import-hf", source, "--name", model)
        assert refused.exit_code == 2
        assert f"name: {model!r} is the name of a model" in refused.stderr
        assert (
            f"--name: {NAME!r} is the name of another release"
            in invoke("model", "import-hf", source, "--name", NAME).stderr
        )
    refused = invoke("train", NAME, "--data", str(book), "--steps", "1", "--name", NAME)
    assert f"name: {NAME!r} is the name of a release" in refused.stderr


def test_from_python(local: LocalNetwork, hub: Hub, tmp_path: Path) -> None:
    with dcnr.connect(local.address) as net:
        release = net.add_release(dcnr.pretrained(NAME), "by-python")
        assert release.release.origin == {"hub": NAME, "revision": hub_server.COMMIT}
        told: list[tuple[str, int, int]] = []
        dcnr.save_pretrained(net.weights("by-python"), tmp_path / "out", lambda *progress: told.append(progress))
        assert told[0][1] == 0 < told[-1][1] == told[-1][2]
        assert list(dcnr.pretrained(tmp_path / "out").weights()) == list(dcnr.pretrained(NAME).weights())
        net.delete_release("by-python")


def test_a_release_generates_text(imported: dict[str, Any], invoke: Invoke) -> None:
    (answer,) = told(invoke("generate", NAME, "green", "--max-tokens", "5", "--json"))
    assert answer["release"] == imported["release"]
    assert answer["text"]
    assert f"release {NAME}" in invoke("generate", NAME, "green", "--max-tokens", "2").stderr
    other = invoke("generate", f"https://huggingface.co/{NAME}/tree/other", "green", "--max-tokens", "2")
    assert "has no revision 'other'" in other.stderr, "the release has the weights of another revision"


def test_an_unknown_model_is_downloaded_after_a_question(
    invoke: Invoke, hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    command = ["generate", "somebody/other", "green", "--max-tokens", "2"]
    nobody = invoke(*command)
    assert nobody.exit_code == 2
    assert "--yes" in nobody.stderr
    monkeypatch.setattr("typer.testing._NamedTextIOWrapper.isatty", lambda self: self is sys.stdin)
    no = invoke(*command, typed="n\n")
    assert no.exit_code == 1
    assert "nothing was downloaded" in no.stderr
    yes = invoke(*command, typed="y\n")
    assert yes.exit_code == 0, yes.output
    assert yes.stdout.startswith("green")
    cached = invoke("model", "import-hf", "somebody/other", "--name", "again")
    assert cached.exit_code == 0, cached.output
    assert "nothing: all " in cached.stderr
    unknown = invoke("generate", "some/thing", "green")
    assert unknown.exit_code == 2
    assert "there is no file, model or release 'some/thing'" in unknown.stderr


def test_an_imported_model_is_shown_by_the_name_that_was_typed(
    tuned: str, invoke: Invoke, local: LocalNetwork, imported: dict[str, Any], book: Path
) -> None:
    generated = imported["network_name"]
    assert (generated.partition("-")[0], imported["model_name"]) == ("gpt2", NAME)
    recipe = ["--data", str(book), "--steps", "1", "--batch-size", "2", "--microbatches", "1", "--json"]
    assert invoke("model", "promote", tuned, "--name", "first").stdout == f"first is the current release of {NAME}\n"
    again = told(invoke("train", "first", *recipe))[0]["session"]
    for command in (
        ("--verbose", "session", "list"),
        ("session", "show", tuned),
        ("session", "show", again),
        ("session", "compare", tuned, again),
        ("generate", generated, "green", "--max-tokens", "1"),  # The generated name still resolves.
        ("model", "show", "first"),
        ("model", "rollback", NAME),
        ("events",),
    ):
        output = invoke(*command).output
        assert NAME in output, command
        assert generated not in output, command
        assert "release-" not in output, command
    assert "started with the weights of release first" in invoke("session", "show", again).stdout
    assert f"release first is rolled back for model {NAME}" in invoke("events").stdout
    models = invoke("model", "list").stdout.partition("\n\n")[0]
    assert NAME in next(line for line in models.splitlines() if line.startswith(imported["network"][:12]))
    assert told(invoke("session", "show", again, "--json"))[0]["network_name"] == generated
    with dcnr.connect(local.address) as net:
        row = WatchedRun(net.session(tuned).info(), 10).row(Names(()))
    assert (row["name"], row["model"], row["settings"]["began with"]) == (NAME, NAME, f"release {NAME}")
    told(invoke("session", "delete", again, "--json"))


def test_from_a_session_to_files(
    tuned: str, invoke: Invoke, local: LocalNetwork, tmp_path: Path, imported: dict[str, Any]
) -> None:
    assert "--name is missing" in invoke("model", "promote", tuned).stderr
    (made,) = told(invoke("model", "promote", tuned, "--name", "bottles", "--json"))
    assert made["current"]
    assert made["origin"]["session"] == tuned
    assert invoke("model", "rollback", "bottles").stdout.startswith(f"{NAME} is the current release of ")
    assert told(invoke("model", "show", "current", "--json"))[0]["release"] == imported["release"]
    assert told(invoke("session", "delete", tuned, "--json"))[0]["state"] == "deleted"

    file = tmp_path / "bottles.safetensors"
    (exported,) = told(invoke("model", "export", "bottles", str(file), "--json"))
    assert exported["size_bytes"] == file.stat().st_size
    with dcnr.connect(local.address) as net, safe_open(file, "numpy") as found:
        assert found.metadata() == {"format": "dcnr-1", "name": "bottles", "step": "0"}
        expected = {name: array for part in net.weights("bottles") for name, array in part.items()}
        assert set(found.keys()) == set(expected)
        for name, array in expected.items():
            np.testing.assert_array_equal(found.get_tensor(name), array)
    assert "--force replaces it" in invoke("model", "export", "bottles", str(file)).stderr

    folder = tmp_path / "bottles"
    told(invoke("model", "export-hf", "bottles", str(folder), "--json"))
    again = read_pretrained(folder)
    assert (again.licence, again.origin) == ("mit", {"folder": "bottles", "trained": "yes"})
    assert sum(len(data) for _, data in again.weights()) > 0
    assert "--force" in invoke("model", "export-hf", "bottles", str(folder)).stderr
    told(invoke("model", "export-hf", NAME, str(folder), "--force", "--json"))
    assert not list(tmp_path.glob(".*"))
    with safe_open(folder / "model.safetensors", "numpy") as found, dcnr.connect(local.address) as net:
        tokens = next(name for name in found.keys() if name.endswith("wte.weight"))  # noqa: SIM118
        weights = net.weights(NAME)
        np.testing.assert_array_equal(found.get_tensor(tokens), next(iter(weights.read(weights.vnodes[0]).values())))


def test_releases_are_rolled_back_and_deleted(imported: dict[str, Any], invoke: Invoke) -> None:
    assert told(invoke("model", "promote", imported["release"][:12], "--json"))[0]["current"]
    refused = invoke("model", "delete", NAME)
    assert refused.exit_code == 1
    assert "there is no release or session 'nothing'" in invoke("model", "promote", "nothing").stderr
    model = imported["network_name"]
    refused = invoke("model", "rollback", model)
    assert (refused.exit_code, "has no release to return to" in refused.stderr) == (1, True)
    assert told(invoke("model", "rollback", model, "--force", "--json")) == [{"network_name": model, "current": None}]
