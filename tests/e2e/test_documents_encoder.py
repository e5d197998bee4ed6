"""How a community gets its encoder, and how documents fare beside version 0.4: real processes, and a local stand-in for the Hub."""

import asyncio
import json
import re
import sys
from contextlib import ExitStack

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.answers.search.encoder import DEFAULT_ENCODER
from dcnr.answers.search.stored_encoder import fetch_encoder
from dcnr.cli.main import app
from dcnr.people.examples import RatedExample
from dcnr.protocol import messages as m
from dcnr.roles.client import connect_async
from dcnr.runtime.supervisor import LocalNetwork
from tests import hub_server
from tests.answers import tiny_encoder
from tests.e2e.processes import Processes
from tests.e2e.test_frozen import old_command
from tests.e2e.test_moderation import send, waits_for
from tests.e2e.test_people import call, texts_in
from tests.e2e.test_standby_pages import Standby
from tests.released import python_path
from tests.waiting import until

pytestmark = pytest.mark.trial


BY_KEYWORDS = "Search is by keywords. `dcnr documents encoder`"


@pytest.fixture
def address(tmp_path):
    with LocalNetwork(tmp_path / "network", 0, community=True) as network:
        yield network.address


@pytest.fixture
def model(tmp_path):
    return tiny_encoder.write_folder(tmp_path / "model")


@pytest.fixture
def fees(tmp_path):
    (file := tmp_path / "fees-2025-03.html").write_text(
        "<body><h1>Fees</h1><p>Pupils pay <s>40</s>55 euros.</p></body>"
    )
    return file


def run(address, *words, code=0, typed=None):
    """Runs a command; with ``typed``, on a terminal."""
    runner = CliRunner()
    with runner.isolation():
        stream = type(sys.stdin)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stream, "isatty", lambda self: typed is not None and self is sys.stdin)
        done = runner.invoke(app, list(map(str, words)), env={"DCNR_NETWORK": address}, input=typed)
    assert done.exit_code == code, (done.output, done.exception)
    return json.loads(done.stdout) if "--json" in words else done.output


def encoder_of(address):
    with dcnr.connect(address) as net:
        return net.document_list().encoder


def test_the_first_add_offers_the_encoder_and_goes_on_without_it(address, model, fees, tmp_path, monkeypatch):
    add, remove = ("documents", "add", fees), ("documents", "remove", fees.name)
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        failed = run(address, *add, "--yes")
        assert ("The encoder was not added" in failed, BY_KEYWORDS in failed) == (True, True)
        files = (one for one in model.rglob("*") if one.is_file())
        hub.models[DEFAULT_ENCODER] = {one.relative_to(model).as_posix(): one.read_bytes() for one in files}
        assert "[y/N]" not in run(address, *add, typed="y\n")
        run(address, *remove)
        assert BY_KEYWORDS in run(address, *add)
        run(address, *remove)
        declined = run(address, *add, typed="\n")
        assert [text for text in (f"{DEFAULT_ENCODER}, about", "[y/N]", BY_KEYWORDS) if text not in declined] == []
        assert "needs --yes" in run(address, "documents", "encoder", code=2)
        assert (hub.downloads, encoder_of(address)) == ([], "")

        run(address, *remove)
        accepted = run(address, *add, typed="y\n")
        assert "by meaning and keywords" in accepted
        asked, announced = re.findall(r"[\d.]+\s\wiB", accepted)
        assert asked == announced
        assert encoder_of(address) == run(address, "documents", "encoder", model, "--json")["encoder"]
        run(address, "documents", "encoder", "--off")
        assert "encoder" not in run(address, *add, "--yes")
        assert not encoder_of(address)


def test_an_impossible_date_is_a_usage_error(address):
    assert "expected a date" in run(address, "documents", "date", 7, "2025-02-30", code=2)


def test_a_standby_has_the_encoder_without_the_store(model, tmp_path):
    async def fetch():
        async with connect_async(standby.commands) as client:
            return await fetch_encoder(client, (await client.document_list()).encoder, tmp_path / "fetched")

    home = tmp_path / "standby"
    with LocalNetwork(tmp_path / "network", 0, community=True) as local, ExitStack() as stack:
        key = run(local.address, "identity", "show", "--home", home).split()[0]
        run(local.address, "charter", "propose", "--add-standby", key)
        run(local.address, "documents", "encoder", model)
        standby = Standby(stack, home, run(local.address, "invite", "--json")["invite"])
        with dcnr.connect(local.address) as net:
            until(lambda: all(any(one.confirmed for one in net.status(part).standbys) for part in ("people", "work")))
        local.orchestrators[0].kill()
        until(lambda: waits_for(standby))
        assert asyncio.run(fetch()).read_bytes() == tiny_encoder.write_file(tmp_path / "packed").read_bytes()


def test_a_correction_of_version_0_4_survives_reading_again_beside_it(model, fees, tmp_path, monkeypatch):
    def run_old(address, *words):
        done = old_command(python_path("4a2353c1"), "documents", *words, "--json", "--network", address)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    processes = Processes(tmp_path)
    command = ("orchestrator", "--listen", "127.0.0.1:0", "--store", str(processes.store), "--insecure")
    try:
        with monkeypatch.context() as released:
            released.setenv("PYTHONPATH", python_path("4a2353c1"))
            old = processes.start("old", *command).address
        new = processes.start("new", *command).address
        gateway = processes.start("gateway", "gateway", "--network", new, "--listen", "127.0.0.1:0").address
        run_old(old, "add", fees)
        cited = run_old(old, "search", "pupils")
        example = RatedExample(prompt=({"role": "user", "content": "Fee?"},), chosen="55 [1]", passages=(cited["id"],))
        with dcnr.connect(old) as net:
            ana = {"key": net.add_person("Ana").key, "base_url": f"http://{gateway}/v1"}
        asyncio.run(send(old, m.SubmitExamples(key=ana["key"], examples=(example.to_bytes(),))))

        assert run(old, "documents", "add", fees, "--json")["result"] == "unchanged"
        assert "not an orchestrator of this version" in run(old, "documents", "encoder", model, code=1)
        assert [run(new, "documents", "add", fees, "--json")["result"] for _ in range(2)] == ["reread", "unchanged"]
        assert run(new, "documents", "list", "--json")["date"] == "2025-03"
        (source,) = asyncio.run(call(ana, f"api/v1/passages?ids={cited['id']}"))[1]["sources"]
        assert source["text"] == "Pupils pay 4055 euros."
        (found,) = asyncio.run(call(ana, "api/v1/search", query="pupils pay 4055"))[1]["sources"]
        assert "4055" not in found["text"]
        run(new, "documents", "date", fees.name, "2024")
        run(new, "documents", "encoder", model)
        for address in (old, new):
            assert run_old(address, "search", "pupils")["id"] == found["id"]
            with dcnr.connect(address) as net:
                (approved,) = [one for page in net.approved_examples() for one in page.examples]
                (completed,), holders = net.add_passages([RatedExample.from_bytes(approved.text)])
            assert (cited["text"] in completed.prompt[0]["content"], holders) == (True, (found["document"],))
        assert run_old(new, "add", fees)["result"] == "unchanged"
        run_old(old, "remove", fees.name)
        assert b"Pupils" not in texts_in(processes.store)
        assert asyncio.run(call(ana, f"api/v1/passages?ids={cited['id']}"))[1]["sources"] == [None]
    finally:
        processes.end()
