"""The tutorial's club says when it cannot serve, in words for each reader, and works again by itself when the cause is gone."""

import json
from contextlib import suppress

import pytest

from dcnr.devtools.namespaces import run
from tests import reciting_model
from tests.e2e import test_full_disk, test_tutorials
from tests.waiting import until
from tests.week import texts
from tests.week.club import Club
from tests.week.person import Person, RequestFailed
from tests.week.writers import submit

world = test_tutorials.world
PATIENCE_S = 120
NO_NEW_CONNECTIONS = (
    "table inet full { chain forwarded { type filter hook forward priority -10; ct state new reject; }\n}"
)
"""A router whose table of connections is full. The PNode keeps its link, and can accept nothing at its relay."""


@pytest.fixture
def club(world, tmp_path):
    """A club whose server has a small disk, which is ``club.disk``."""
    club = Club(world, tmp_path)
    club.disk = club.server.folder / ".local"
    club.disk.mkdir()
    run("mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", str(club.disk))
    yield club
    run("umount", "-l", str(club.disk))


@pytest.mark.trial
@pytest.mark.timeout(900)
def test_an_unreachable_laptop_and_a_full_disk(club, tmp_path):
    club.offer_tiny_models(reciting_model.write(tmp_path / "reciting", 2048))
    printed = club.found()
    ana = Person(club, printed["founder"].partition("#key=")[2], PATIENCE_S)
    club.start_laptop(printed["own"], threads=1)
    assert "Tuesday" in ana.ask(texts.QUESTION)
    lose_route(club, ana)
    fill_disk(club, ana, printed["members"].partition("#join=")[2])


def findings(organizer):
    return {finding["kind"]: finding for finding in organizer.call("organize/health")["findings"]}


def lose_route(club, ana):
    router, server = club.routers["ana"], club.server
    router.run("nft", "-f", "-", stdin=NO_NEW_CONNECTIONS)
    server.run("dcnr service restart gateway")  # Its connection through the relay would go on working.

    until(lambda: "unreachable" in findings(ana))  # Nobody has asked a question.
    health = ana.call("organize/health")
    [finding] = [finding for finding in health["findings"] if finding["kind"] == "unreachable"]
    assert (finding["names"], finding["urgent"], health["serving"]) == (["ana"], True, [])
    nodes = server.run("dcnr nodes").output
    assert ("unreachable" in nodes, "green" in nodes, "is ready" in nodes) == (True, False, False), nodes
    [warning] = [text for text in json.loads(server.run("dcnr status --json").output)["warnings"] if "reach" in text]
    assert "clients cannot reach PNode ana, so the model does not answer" in warning
    assert "dcnr doctor" in warning
    assert "clients cannot reach ana" in server.run("dcnr doctor").screen
    assert "allow new outgoing connections" in club.ana.run("dcnr doctor").screen

    router.run("nft", "delete", "table", "inet", "full")
    assert "Tuesday" in ana.ask(texts.QUESTION)
    until(lambda: "green" in server.run("dcnr nodes").output)
    assert "unreachable" not in findings(ana)


def fill_disk(club, ana, secret):
    server, stranger = club.server, Person(club, "", PATIENCE_S)
    ben = Person(club, stranger.call("join", secret=secret, name="Ben")["key"], PATIENCE_S)
    ana.confirm("Ben")
    stranger.call("join", secret=secret, name="Eve")
    [private] = submit(ana, "Is this private?")["submissions"]
    club.ana.run("dcnr train current --data examples/club.csv --lora --steps 1 --name unneeded")
    ballast = test_full_disk.fill(club.disk)

    def refusal(request, *arguments, **body):
        try:
            request(*arguments, **body)
        except RequestFailed as error:
            return str(error)
        return ""

    until(lambda: "disk is full" in refusal(submit, ben, "Is there room?"))
    test_full_disk.fill(club.disk)  # The end of the training may have freed some.
    until(lambda: "disk is full" in server.run("dcnr status").screen)
    # A request that waited for the store would outlast this patience.
    hasty = Person(club, ben.key, 10)
    for text in (refusal(submit, hasty, "And now?"), refusal(stranger.call, "join", secret=secret, name="Dora")):
        assert '"reason":"server_full"' in text, text
        assert str(club.disk) not in text
    assert findings(ana)["store_full"]["urgent"]

    server.run("dcnr service restart orchestrator")
    test_full_disk.fill(club.disk)
    server.run("dcnr service restart gateway")
    assert "Tuesday" in ben.ask(texts.QUESTION)
    ana.call("submissions/withdraw", submission=private)
    store = club.disk / "state" / "dcnr" / "orchestrator" / "store"
    until(lambda: not any("private?" in file.read_text() for file in store.glob("people/texts/*")))
    test_full_disk.fill(club.disk)
    club.ana.run("dcnr people remove Eve")
    club.ana.run("dcnr documents remove season.md --yes")
    with suppress(RequestFailed):  # The index is deleted if there is no room to rewrite it.
        assert "Heron Cup" not in json.dumps(ben.call("search", query="When is the Heron Cup?")["sources"])
    test_full_disk.fill(club.disk)
    assert "unneeded" in club.ana.run("dcnr store clean --unreleased --yes").screen
    assert not list(store.glob("sessions/*/objects/*"))

    ballast.unlink()
    until(lambda: not refusal(submit, ben, "Is there room again?"))
    assert "And now?" not in json.dumps(ben.call("submissions")), "a refused submission was stored later"
    assert "store_full" not in findings(ana)
    assert "Tuesday" in ben.ask(texts.QUESTION)
    assert "Traceback" not in server.run("dcnr service logs orchestrator").screen
