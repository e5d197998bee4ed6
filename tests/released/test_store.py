"""Stores of released versions are opened, served and trained on."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlsplit

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests.model.test_node_packages import install
from tests.orchestrator.process.metrics.scraping import get
from tests.released import FOLDER, STORE, WEIGHTS, routes, unpack

pytestmark = pytest.mark.trial


REQUEST_TO_0_3 = {"model": "current", "prompt": "<|im_start|>user\n7+1", "max_tokens": 12, "temperature": 0}
ANSWER_OF_0_3 = "It 2.", "c0fa9a384c54-f4a903751bc3"
"""The text and the fingerprint. The int8 kernels give the same bits on every CPU."""
SAMPLE_OF_0_4 = "8c62ef04213a-034f95129fbc", [13, 430, 400, 183, 40, 83, 176, 130]
"""The fingerprint of the release ``sums``, and the tokens that :func:`sample` gets from it."""
SAMPLE_OF_0_5 = "b3d9ee3b7850-034f95129fbc", SAMPLE_OF_0_4[1]
SAMPLE_OF_0_6 = "ea052e86b5ad-034f95129fbc", [387, 511, 40, 83, 176, 72, 82, 481]
NEXT_LOSS_OF_0_4 = 8.99694197707706
"""The loss with which versions 0.4 and 0.5 continue their own suspended sessions, on every CPU."""
NEXT_LOSS_OF_0_6 = 7.464622665095974


def digest(state: Mapping[str, np.ndarray]) -> str:
    whole = hashlib.sha256()
    for name in sorted(state):
        whole.update(name.encode())
        whole.update(state[name].tobytes())
    return whole.hexdigest()


def with_every_role(tmp_path: Path) -> LocalNetwork:
    """A network on the folder ``store``, with a mirror and a gateway."""
    store, mirror = str(tmp_path / "store"), str(tmp_path / "mirror")
    return LocalNetwork(
        tmp_path / "home",
        1,
        store=store,
        gateway=("--listen", "127.0.0.1:0"),
        orchestrator_setup=OrchestratorSetup(mirror=mirror),
    )


async def sample(address: str, release: str) -> tuple[str, list[int]]:
    async with dcnr.AsyncClient(address) as net, net.answers(release) as answers:
        chunks = [chunk async for chunk in answers.stream([5, 6, 7], max_tokens=8, seed=3)]
    return chunks[-1].fingerprint, [token for chunk in chunks for token in chunk.tokens]


@pytest.mark.timeout(200)
def test_a_store_of_the_first_release_goes_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The processes that continue the store know a node type that the first release did not."""
    monkeypatch.chdir(install(tmp_path / "packages"))
    monkeypatch.setattr(LocalNetwork, "main", "tests.released.with_packages")
    store = tmp_path / "store"
    unpack(STORE, store)
    with LocalNetwork(tmp_path / "home", 2, store=str(store)) as network, dcnr.connect(network.address) as client:
        assert all("cube 1 of cubes 1.2" in node.capabilities.node_types for node in client.nodes())
        for session, sha256 in WEIGHTS.items():
            assert digest(client.session(session).state_dict()) == sha256
        finished, suspended = WEIGHTS
        assert "".join(client.generate(finished, "import ", 8, 0.0, 1.0, 1))
        run = client.session(suspended)
        before = run.info().committed_step
        run.resume()
        assert next(event.step for event in run.events(before) if isinstance(event, dcnr.StepDone)) == before + 1 == 226
        run.stop()


def test_a_store_of_version_0_2_goes_on_with_its_release(tmp_path: Path) -> None:
    unpack(FOLDER / "store-20ec03c.tar.gz", tmp_path / "store")
    weights = json.loads((FOLDER / "store-20ec03c.json").read_text())
    finished, suspended = weights
    local = LocalNetwork(tmp_path / "home", 2, store=str(tmp_path / "store"))
    with local, dcnr.connect(local.address) as client:
        assert {session: digest(client.session(session).state_dict()) for session in weights} == weights
        (release,) = client.releases()
        assert (release.release.name, release.current, release.used_by) == ("first-release", True, (suspended,))
        text = "".join(client.generate(finished, "import ", 8, 0.0, 1.0, 1))
        assert "".join(client.generate("current", "import ", 8, 0.0, 1.0, 1)) == text != ""

        run = client.session(suspended)
        assert run.info().committed_step == 28
        run.resume()
        assert next(event.step for event in run.events(28) if isinstance(event, dcnr.StepDone)) == 29
        run.stop()


def test_a_store_of_version_0_3_goes_on_with_its_adapters_and_people(tmp_path: Path) -> None:
    store = tmp_path / "store"
    unpack(FOLDER / "store-ad64d92.tar.gz", store)
    weights, person = (json.loads((FOLDER / name).read_text()) for name in ("store-ad64d92.json", "person.json"))
    (store / f"people/directory/{4:020}").write_text(person["entry"])
    local = with_every_role(tmp_path)
    with local, dcnr.connect(local.address) as client:
        assert {session: digest(client.session(session).state_dict()) for session in weights} == weights
        releases = {one.release.name: one.current for one in client.releases()}
        assert releases == {"base": False, "club-v1": True, "more-step-12": False}

        assert [one.name for one in client.people()] == ["tester", "author", "ada"]
        vote = {"outcome": "open", "candidate": "more-step-12", "current": "club-v1", "ballots_left": 40}
        assert vote.items() <= client.tally().items()
        export = ["data", "export", "community", str(tmp_path / "out"), "--network", local.address]
        assert CliRunner().invoke(app, export).exit_code == 0
        submissions = map(json.loads, (tmp_path / "out/preferences/train.jsonl").read_text().splitlines())
        assert sorted(one["chosen"][0]["content"] for one in submissions) == ["It is 2.", "It is 3.", "It is 4."]

        gateway, link = local.gateways[0].address, urlsplit(person["link"])
        assert "<script" in get(gateway, link.path)
        key = {"Authorization": f"Bearer {link.fragment.removeprefix('key=')}"}
        assert [model["id"] for model in json.loads(get(gateway, "/v1/models", **key))["data"]] == ["current"]
        answer = json.loads(get(gateway, "/v1/completions", json.dumps(REQUEST_TO_0_3).encode(), **key))
        assert (answer["choices"][0]["text"], answer["system_fingerprint"]) == ANSWER_OF_0_3

        _, suspended = weights
        run = client.session(suspended)
        assert run.info().committed_step == 12
        run.resume()
        assert next(event.step for event in run.events(12) if isinstance(event, dcnr.StepDone)) == 13
        run.stop()


@pytest.mark.timeout(200)
def test_a_store_of_version_0_4_goes_on_with_its_tokens_bits_and_documents(tmp_path: Path) -> None:
    unpack(FOLDER / "store-4a2353c1.tar.gz", tmp_path / "store")
    weights = json.loads((FOLDER / "store-4a2353c1.json").read_text())
    local = with_every_role(tmp_path)
    with local, dcnr.connect(local.address) as client:
        assert {session: digest(client.session(session).state_dict()) for session in weights} == weights
        assert asyncio.run(sample(local.address, "sums")) == SAMPLE_OF_0_4

        assert sorted(one.name for one in client.documents()) == ["club/boathouse.md", "club/fees.txt"]
        passages = CliRunner().invoke(app, ["documents", "search", "students pay", "--network", local.address]).stdout
        assert "17 euros" in passages
        assert "guilders" not in passages, "that document was removed"

        _, suspended = weights
        run = client.session(suspended)
        run.resume()
        done = next(event for event in run.events(7) if isinstance(event, dcnr.StepDone))
        assert (done.step, done.loss) == (8, NEXT_LOSS_OF_0_4)
        run.stop()


@pytest.mark.timeout(200)
def test_a_store_of_version_0_5_goes_on_with_its_join_links_and_corrections(tmp_path: Path) -> None:
    unpack(FOLDER / "store-f53f83f5.tar.gz", tmp_path / "store")
    weights = json.loads((FOLDER / "store-f53f83f5.json").read_text())
    local = with_every_role(tmp_path)
    with local, dcnr.connect(local.address) as client:
        assert {session: digest(client.session(session).state_dict()) for session in weights} == weights
        assert asyncio.run(sample(local.address, "sums")) == SAMPLE_OF_0_5

        assert {person.name: person.unconfirmed for person in client.people()} == {"author": False, "visitor": True}
        assert [(link.uses, link.joined) for link in client.join_links().links] == [(5, 2)]
        dates = {document.name: document.date for document in client.documents()}
        assert dates == {"club/bar.csv": "", "club/boathouse.md": "", "club/fees.txt": "2026-03-17"}
        for command, text in (("unanswered", "sauna"), ("list", "Where is the key?"), ("list", "Is tea free?")):
            assert text in CliRunner().invoke(app, ["examples", command, "--json", "--network", local.address]).stdout

        _, suspended = weights
        run = client.session(suspended)
        run.resume()
        done = next(event for event in run.events(7) if isinstance(event, dcnr.StepDone))
        assert (done.step, done.loss) == (8, NEXT_LOSS_OF_0_4)
        run.stop()


@pytest.mark.timeout(200)
def test_a_store_of_version_0_6_goes_on_with_its_home_links_organizer_and_erasure(tmp_path: Path) -> None:
    unpack(FOLDER / "store-1ac66107.tar.gz", tmp_path / "store")
    weights = json.loads((FOLDER / "store-1ac66107.json").read_text())
    local = with_every_role(tmp_path)
    with local, dcnr.connect(local.address) as client:
        assert {session: digest(client.session(session).state_dict()) for session in weights} == weights
        assert asyncio.run(sample(local.address, "sums")) == SAMPLE_OF_0_6

        def output(*words: str) -> str:
            return CliRunner().invoke(app, [*words, "--network", local.address]).stdout

        assert {person.name: person.organizer for person in client.people()} == {"author": True, "visitor": False}
        examples, passages = output("examples", "list", "--json"), output("documents", "search", "students pay")
        assert ("Where is the key?" in examples, "Zebedee" in examples) == (True, False)
        assert ("19 euros" in passages, "17 euros" in passages) == (True, False)

        _, suspended = weights
        run = client.session(suspended)
        run.resume()
        done = next(event for event in run.events(8) if isinstance(event, dcnr.StepDone))
        assert (done.step, done.loss) == (9, NEXT_LOSS_OF_0_6)
        run.stop()


@pytest.mark.timeout(200)
def test_http_routes_and_metrics_have_all_fields_of_the_last_release(tmp_path: Path) -> None:
    assert routes.gone(routes.all_forms(tmp_path)) == {}
