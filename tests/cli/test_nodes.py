"""What is said of the network as it is."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.base.limits import VERSION
from dcnr.cli.explain import _explain_pnode
from dcnr.cli.nodes import _credit, _drained, nodes
from dcnr.cli.show.health import warnings
from dcnr.cli.show.nodes import node_state
from dcnr.client.blocking import Client
from dcnr.community.membership.names import invented
from dcnr.errors import Refused
from dcnr.ids import Incarnation, PeerId, SessionId
from dcnr.protocol import messages as m
from dcnr.protocol.messages import Capabilities, ContributorState, Credit, CreditList, Descriptor, NodeInfo, Status
from tests.cli.test_usage import dcnr
from tests.client.fake import FakeNetwork


def node(peer: str = "p", name: str = "", **changed: Any) -> NodeInfo:
    return NodeInfo(
        descriptor=Descriptor(
            peer=PeerId(peer),
            incarnation=Incarnation(boot=1, nonce="n"),
            role="pnode",
            addresses=(),
            version_min=1,
            version_max=1,
        ),
        capabilities=Capabilities(
            version=VERSION,
            cores=1,
            memory_bytes=1,
            architecture="x",
            numeric_class="c",
            class_facts=(),
            gflops=1.0,
            threads=1,
            name=name,
        ),
        colour="green",
        silent_s=0.0,
        memory_free_bytes=1,
        **({"vnodes": (), "tasks_done": 0, "leaving": False} | changed),
    )


@pytest.mark.parametrize(
    ("before", "undo", "said"),
    [
        (node(vnodes=("s/a",)), False, "its VNodes move if other PNodes have room"),
        (None, False, "its VNodes move if other PNodes have room"),
        (node(leaving=True, vnodes=("s/a", "s/b")), False, "is already being drained: it hosts 2"),
        (node(leaving=True), False, "is already drained: it hosts nothing"),
        (node(leaving=True), True, "is available again"),
        (node(), True, "was not drained"),
    ],
)
def test_draining_twice_is_not_told_as_if_it_were_new(before: NodeInfo | None, undo: bool, said: str) -> None:
    assert said in _drained(before, "p", undo=undo)


def test_who_computes_nothing_of_a_session_says_why(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def state(text: str, *, computes: bool) -> tuple[ContributorState, ...]:
        second = "a second updater needs more" * computes
        return (ContributorState(session=SessionId("s" * 32), state=text, computes=computes, second_updater=second),)

    found = [
        node(
            "a" * 40,
            "big",
            vnodes=(f"{'s' * 32}/head",),
            contributions=state("it waits for the next step", computes=True),
        ),
        node("b" * 40, "old", contributions=state("its bits would differ", computes=False)),
    ]

    @contextmanager
    def client(*_arguments: Any) -> Iterator[Any]:
        yield SimpleNamespace(nodes=lambda: found)

    monkeypatch.setattr("dcnr.cli.nodes.open_client", client)
    nodes(SimpleNamespace(invoked_subcommand=None), credit=False, export=None, network=None, json=False)
    *_, counted, updater, second, reason = capsys.readouterr().out.splitlines()
    assert counted == "1 PNode computes microbatches of session ssssssss"
    assert updater == "  PNode big updates its weights alone"
    assert second == "  a second updater needs more"
    assert reason == "PNode old computes no microbatches of session ssssssss: its bits would differ"


def test_the_state_says_why_a_pnode_gets_no_work() -> None:
    assert node_state(node()) == "green"
    assert node_state(node(leaving=True, quarantine="wrong")) == "leaving, quarantined"
    assert node_state(replace(node(), distrust="differs")) == "distrusted"
    assert node_state(replace(node(quarantine="wrong"), distrust="differs")) == "quarantined"
    assert node_state(replace(node(leaving=True, quarantine="wrong"), colour="gone")) == "gone, quarantined"
    assert node_state(replace(node(), colour="gone", excluded=True)) == "gone, excluded"
    assert node_state(replace(node(leaving=True), colour="gone", paused=True)) == "paused"


def test_explain_shows_the_same_state(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dcnr.cli.planning.explanations.explain_pnode", lambda net, info: {})
    for info in (node(distrust="differs"), node(quarantine="wrong"), node(excluded=True)):
        assert _explain_pnode(None, info)["state"] == f"{node_state(info)}, heard 0.0 s ago"


def test_status_warns_of_distrusted_and_quarantined_pnodes() -> None:
    settled = [node(), node(quarantine="wrong", excluded=True)]
    counts = dict.fromkeys(("uptime_s", "nodes", "sessions_running", "sessions", "resident_bytes"), 0)
    status = Status(descriptor=node().descriptor, store="", is_standby=True, version=VERSION, **counts)
    assert warnings(status, settled) == []
    (warning,) = warnings(status, [*settled, node(distrust="differs"), node(quarantine="wrong")])
    assert warning.startswith("2 PNodes are distrusted or quarantined")


def test_the_list_fits_a_terminal_with_whole_ids(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    found = [node("a" * 40, "my laptop", untrusted=True, leaving=True, vnodes=("s/a",)), node("b" * 40, operator="key")]

    @contextmanager
    def client(*_arguments: Any) -> Iterator[Any]:
        yield SimpleNamespace(nodes=lambda: found)

    monkeypatch.setattr("dcnr.cli.nodes.open_client", client)
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("TERM", "dumb")  # It has 80 columns and no bold letters.
    context: Any = SimpleNamespace(invoked_subcommand=None)
    nodes(context)
    assert [line.split() for line in capsys.readouterr().out.splitlines()] == [
        ["pnode", "name", "state", "vnodes", "whose"],
        ["a" * 40, "my", "laptop", "green,", "1", "guest"],
        ["leaving"],
        ["b" * 40, invented("b" * 40), "green", "0", "trusted"],
        [],
        ["name", "version", "disk", "home"],
        ["my", "laptop", VERSION, "unknown", "unknown"],
        [invented("b" * 40), VERSION, "unknown", "unknown"],
    ]


def test_credit_is_listed_and_exported(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    credits = (Credit(peer=PeerId("p" * 40), flops=1.23e18, passed=7, quarantines=1),)
    asked = []

    def credit(*, entries: bool) -> CreditList:
        asked.append(entries)
        return CreditList(community="c", credits=credits, charters=(b'{"a":1}',), entries=(b'["b"]',))

    net: Any = SimpleNamespace(credit=credit, nodes=tuple)
    _credit(net, None, json=False)
    row = capsys.readouterr().out.splitlines()[1]
    assert row.split() == ["p" * 12, "-", "1.23", "E", "7", "1"]
    _credit(net, tmp_path / "credit.json", json=True)
    told = json.loads(capsys.readouterr().out)
    assert told == {"peer": "p" * 40, "name": None, "flops": 1.23e18, "passed": 7, "quarantines": 1}
    assert json.loads((tmp_path / "credit.json").read_text()) == {
        "community": "c",
        "charters": [{"a": 1}],
        "ledger": [["b"]],
    }
    assert asked == [False, True]


@pytest.mark.parametrize("command", ["drain", "block"])
def test_a_pnode_is_found_by_its_name_unless_another_one_has_it(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    found, asked = [node("a" * 40, "ana"), node("b" * 40, "ben"), node("c" * 40, "ben")], []

    def act(peer: str, on: bool) -> str:
        asked.append(peer)
        return peer

    net = SimpleNamespace(nodes=lambda: found, drain=act, block=act)
    monkeypatch.setattr("dcnr.cli.nodes.open_client", lambda _: nullcontext(net))
    monkeypatch.setattr("dcnr.cli.nodes.tell_mirrored", lambda *_: None)
    assert f"PNode ana ({'a' * 12})" in dcnr("nodes", command, "ana", "--undo").stdout
    assert "2 PNodes have the name 'ben'" in dcnr("nodes", command, "ben").stderr
    assert asked == ["a" * 40]


@pytest.mark.parametrize("is_administrator", [True, False])
def test_only_an_administrator_sees_whose_a_machine_is(is_administrator: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    network = FakeNetwork()
    network.answers[m.ListNodes] = m.NodeList(nodes=(node("p", untrusted=True, person="her id"),))
    hers = m.MachineInfo(machine="p", name="", connected=True, trusted=False, owner="Ana")
    network.answers[m.ListMachines] = m.MachineList(machines=(hers,)) if is_administrator else Refused("no producer")
    toolkit = replace(network.toolkit(), open_calls=lambda _: network)
    monkeypatch.setattr("dcnr.cli.nodes.open_client", lambda _: Client("here:1", toolkit))
    listed = json.loads(dcnr("nodes", "--json").stdout)
    assert (listed["standing"], listed["owner"]) == ("member", "Ana" if is_administrator else None)
