"""How a community gets its encoder: real processes, and a local stand-in for the Hub."""

import asyncio
import json
import re
import shutil
import sys
from contextlib import ExitStack

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.client.wiring import connect_async
from dcnr.documents.encoder_pieces import PIECE_BYTES
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER
from dcnr.gateway.answers.search.stored_encoder import fetch_encoder
from dcnr.ids import sha256_of
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import hub_server
from tests.e2e.test_moderation import waits_for
from tests.e2e.test_standby_pages import Standby
from tests.gateway.answers import tiny_encoder
from tests.waiting import until

pytestmark = pytest.mark.trial


BY_KEYWORDS = "Search is by keywords. `dcnr documents encoder`"
TERMS = "Gemma Terms of Use"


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
        assert [text for text in (DEFAULT_ENCODER, "about", TERMS, "[y/N]", BY_KEYWORDS) if text not in declined] == []
        refused = run(address, "documents", "encoder", DEFAULT_ENCODER, code=2)
        assert ("needs --yes" in refused, TERMS in refused) == (True, True)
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


def test_a_producer_with_the_small_encoder_is_offered_the_default_until_she_has_chosen(
    address, model, fees, tmp_path, monkeypatch
):
    small = tiny_encoder.write_file(tmp_path / "small", seed=1)
    monkeypatch.setattr("dcnr.cli.documents_encoder.state_folder", lambda: tmp_path / "state")
    add, offer = ("documents", "add", fees), "A larger encoder"

    def set_small():
        shutil.rmtree(tmp_path / "state", ignore_errors=True)
        with dcnr.connect(address) as net:
            return net.set_encoder(small)

    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        hub.add(DEFAULT_ENCODER, model)
        id = set_small()
        assert offer not in run(address, *add, typed="y\n")  # So far, it is an encoder of her own choice.
        monkeypatch.setattr("dcnr.cli.documents_encoder.SMALL_FIRST_PIECE", sha256_of(small.read_bytes()[:PIECE_BYTES]))
        assert offer not in run(address, *add, "--yes") + run(address, "status")  # Scripts.
        assert [offer in run(address, *words, typed="y\n") for words in ([*add, "--yes"], ["status"])] == [True, True]
        declined = run(address, *add, typed="\n")
        assert (offer in declined, TERMS in declined) == (True, True)
        assert offer not in run(address, *add, typed="y\n") + run(address, "status", typed="")
        assert (hub.downloads, encoder_of(address)) == ([], id)

        set_small()
        assert "Until then, it is by keywords" in run(address, *add, typed="y\n")
        assert encoder_of(address) not in ("", id)
        assert TERMS in run(address, "documents", "encoder", "--yes")
        run(address, "documents", "encoder", tiny_encoder.write_folder(tmp_path / "chosen", seed=1))
        assert (encoder_of(address), offer in run(address, "status", typed="")) == (id, False)


def test_search_shows_a_quote_with_its_cuts_and_json_the_whole_passage(address, tmp_path, monkeypatch):
    monkeypatch.setattr("dcnr.cli.documents.state_folder", lambda: tmp_path / "state")
    before, after = (" ".join(f"Boat {number} is washed {time}." for number in range(14)) for time in ("first", "last"))
    (file := tmp_path / "rules.md").write_text(f"{before}\n\nThe kiln is fired on Fridays.\n\n{after}")
    run(address, "documents", "add", file)
    quote = run(address, "documents", "search", "kiln").partition("[1] rules.md\n")[2].strip()
    assert (quote[:3], "The kiln is fired on Fridays." in quote, quote[-3:]) == ("[…]", True, "[…]")
    assert run(address, "documents", "search", "kiln", "--json")["text"].startswith(before)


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
