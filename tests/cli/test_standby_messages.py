"""What commands say about standbys."""

import json
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.base.limits import VERSION
from dcnr.cli.charter_drafts import standby_key
from dcnr.cli.show.health import warnings
from dcnr.cli.show.standbys import advise_founder, described
from dcnr.client.people import PersonalKey
from dcnr.community.membership.identity import peer_of
from dcnr.community.membership.invite import parse_invite
from dcnr.community.trust.charter import Charter
from dcnr.errors import Unavailable
from dcnr.protocol import messages as m
from tests.cli.test_nodes import node
from tests.cli.test_usage import dcnr

FRESH = m.StandbyState(
    version=VERSION,
    peer="a" * 40,
    addresses=("a.org:1",),
    url="https://a.org",
    behind_s=2,
    age_s=1,
    silent_s=1,
    confirmed=True,
)
HIDDEN = m.StandbyState(
    version=VERSION,
    peer="b" * 40,
    addresses=("relay/b",),
    age_s=7200,
    waiting=3,
    silent_s=600,
    problem="its disk is \x1b[2J full",
)


@pytest.fixture
def net(monkeypatch):
    """A community with the ``standbys`` that a test sets. ``parts``: those of the store for which commands have waited."""

    def status(mirrored="", people=False):
        net.parts.append(mirrored)
        counts = dict.fromkeys(("uptime_s", "sessions_running", "sessions", "resident_bytes"), 0) | {"nodes": 1}
        descriptor = node("f" * 40, "founder").descriptor
        return m.Status(
            descriptor=descriptor, store="", version=VERSION, community=net.community, standbys=net.standbys, **counts
        )

    net = SimpleNamespace(
        community="c" * 64,
        standbys=(FRESH, HIDDEN),
        parts=[],
        status=status,
        sessions=tuple,
        nodes=tuple,
        server_urls=tuple,
        roll_back=lambda model, force: None,
        add_person=lambda name, renew: PersonalKey(name=name, key="K", url="https://f.org", standby_urls=(FRESH.url,)),
        invite=lambda *_: m.InviteCreated(invite="i", join_key="j", community="c" * 64, addresses=("f.org:1",)),
    )
    for command in ("status", "people", "release", "invite"):
        monkeypatch.setattr(f"dcnr.cli.{command}.open_client", lambda _: nullcontext(net))
    return net


def test_status_describes_each_standby(net):
    shown = dcnr("status")
    assert "at most 2 s behind, serving copy 1 s old, 0 queued, at a.org:1, gateway https://a.org" in shown.stdout
    for words in ("silent for 10", "mirror incomplete", "3 queued", "not directly reachable", "\\x1b[2J full"):
        assert words in shown.stdout.splitlines()[-1]
    assert shown.stderr == ""
    assert [one["direct"] for one in json.loads(dcnr("status", "--json").stdout)["standbys"]] == [["a.org:1"], []]


@pytest.mark.parametrize(
    ("standbys", "warning", "everywhere"),
    [
        ((), "has no standby", False),
        ((HIDDEN,), "no standby is directly reachable", True),
        ((replace(FRESH, url=""),), "no standby has a gateway", True),
    ],
)
def test_a_community_without_a_usable_standby_is_warned(net, standbys, warning, everywhere):
    net.standbys = standbys
    assert warning in dcnr("status").stderr
    assert warning in json.loads(dcnr("status", "--json").stdout)["warnings"][0]
    assert [warning in dcnr(*words).stderr for words in (["invite"], ["people", "add", "Ana"])] == [everywhere] * 2
    net.community, net.standbys = "", ()
    assert dcnr("status").stderr == ""


@pytest.mark.parametrize(("words", "part"), [(("people", "renew"), "people"), (("model", "rollback"), "current")])
def test_a_change_names_the_standbys_that_lack_it_beside_its_json(net, words, part):
    done = dcnr(*words, "name", "--json")
    assert json.loads(done.stdout)
    assert (net.parts, done.stderr.count("standby ")) == ([part], 1)
    assert done.stderr.startswith("standby bbbbbbbbbbbb does not have it yet")


def test_links_and_invites_list_the_standbys(net):
    person = json.loads(dcnr("people", "add", "Ana", "--json").stdout)
    assert person["link"] == "https://f.org/#key=K&standby=https://a.org"
    assert person["standby_links"] == ["https://a.org/#key=K"]
    invite = json.loads(dcnr("invite", "--address", "outer.org:2", "--json").stdout)["invite"]
    assert parse_invite(invite).addresses == ("outer.org:2", "a.org:1")


def test_an_orchestrator_that_is_still_reading_its_store_gives_an_invite(net):
    def refuse():
        raise Unavailable("it has just started")

    net.server_urls = refuse
    done = dcnr("invite")
    assert parse_invite(done.stdout).addresses == ("f.org:1", "a.org:1")
    assert "the invite lacks it: it has just started" in done.stderr


@pytest.mark.parametrize(
    ("copies", "phrases"),
    [
        ((), [False, False, True]),
        ((m.StandbyState(peer="a" * 40, copy_only=True),), [False, True, True]),
        ((m.StandbyState(peer="a" * 40, copy_only=True, silent_s=1, version=VERSION),), [True, False, False]),
    ],
    ids=["none", "invited", "downloading"],
)
def test_the_status_says_what_the_first_copy_waits_for(net, copies, phrases):
    status = replace(net.status(), standbys=copies, single_copy=m.SingleCopy(since_unix_s=0.0, everything=True))
    [warning] = warnings(status)
    assert [phrase in warning for phrase in ("is making its first", "was invited", "dcnr invite --copy")] == phrases


def test_a_copy_that_never_reports_names_the_command_that_removes_it():
    line = described(m.StandbyState(peer="a" * 40, copy_only=True))
    assert line.endswith(f"dcnr charter propose --remove-standby {'a' * 12}")


def test_a_founder_is_advised_once(tmp_path, capsys):
    for _ in range(2):
        advise_founder(tmp_path / "home")
    assert capsys.readouterr().err.count("dcnr identity backup") == 1


def test_a_standby_is_found_by_the_id_that_the_status_shows():
    keys = "a" * 64, "b" * 64
    charter = Charter(name="club", keys=("c" * 64,), orchestrators=("d" * 64,), standbys=keys)
    assert standby_key(charter, peer_of(bytes.fromhex(keys[1]))[:12]) == keys[1]
    assert [standby_key(charter, name) for name in (keys[0], "")] == [keys[0], ""]
