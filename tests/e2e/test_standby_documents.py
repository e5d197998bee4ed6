"""Standbys answer from documents without the founder, and a removal reaches every machine: real processes in network namespaces."""

import shutil

import pytest

from tests.e2e.club import wait_for_standbys
from tests.e2e.test_standby import club, world  # noqa: F401
from tests.waiting import until

pytestmark = [pytest.mark.trial(long=True), pytest.mark.timeout(900)]

QUESTION = [{"role": "user", "content": "Where is the key of the boathouse?"}]


def sources(gateway, key):
    status, reply = gateway.request(
        key, "/v1/chat/completions", model="current+documents", messages=QUESTION, guess=True, max_tokens=2
    )
    assert status == 200, (gateway.name, reply)
    return reply["sources"]


def files_with_the_text(machine):
    def has(path):
        try:
            return b"flowerpot" in path.read_bytes()
        except OSError:  # It is a folder or a socket, or was just deleted.
            return False

    return [path for path in machine.state.rglob("*") if has(path)]


def test_standbys_cite_documents_without_the_founder_and_delete_removed_ones(club):  # noqa: F811
    founder, machines = club.founder, (club.founder, club.north, club.south)
    (founder.folder / "keys.md").write_text("# Boathouse\n\nThe key is under the flowerpot.\n")
    (founder.folder / "fees.md").write_text("# Fees\n\nA year costs 40 euros.\n")
    adding = founder.start("dcnr documents add keys.md fees.md").shows("Download the encoder")
    adding.type("n\n")
    adding.finish()
    (cited,) = sources(club.at_founder, club.ana)
    founder.call(wait_for_standbys, 2)

    club.kill_founder()
    club.kill("south")
    for index in list(club.south.state.rglob("index.sqlite")):
        shutil.rmtree(index.parent)
    club.start_standby("south")
    club.commands["south"].shows("https://")
    for gateway in club.at_standbys:
        until(lambda: gateway.ask(club.ana)[0] == 200)  # noqa: B023
        assert sources(gateway, club.ana) == [cited]
    correction = {"prompt": QUESTION, "chosen": "Beside the door [1].", "passages": [cited["id"]]}
    assert club.at_standbys[1].request(club.cem, "/api/v1/submissions", examples=[correction])[1]["waiting"]

    club.start_founder()
    founder.call(wait_for_standbys, 2)
    assert [one["example"]["passages"] for one in club.at_founder.submissions(club.cem)] == [[cited["id"]]]
    assert all(map(files_with_the_text, machines))
    founder.run("dcnr documents remove keys.md")
    assert [sources(gateway, club.ana) for gateway in (club.at_founder, *club.at_standbys)] == [[], [], []]
    until(lambda: not any(map(files_with_the_text, machines)))
