"""``dcnr invite revoke`` and ``dcnr invite list``."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.community.membership.invite import Invite, invite_id
from dcnr.errors import UnknownName
from dcnr.ids import PeerId
from dcnr.protocol import messages as m
from tests.cli.test_nodes import node
from tests.cli.test_usage import dcnr

INVITE = Invite(community="a" * 64, addresses=("h:1",), join_key="secret")


def test_an_invite_is_revoked_by_itself_or_by_its_id(monkeypatch: pytest.MonkeyPatch) -> None:
    revoked: list[tuple[str, bool]] = []
    known = m.InviteInfo(invite=invite_id("secret"), until_unix_s=0, uses=5, joined=2, revoked=False)

    @contextmanager
    def client(*_arguments: Any) -> Iterator[Any]:
        yield SimpleNamespace(
            revoke_invite=lambda invite, members: revoked.append((invite, members)),
            invites=lambda _invite: m.InviteList(unix_s=0.0, invites=(known,)),
            status=lambda _part: SimpleNamespace(mirror=(mirror,) if mirror else (), standbys=()),
        )

    monkeypatch.setattr("dcnr.cli.invite.open_client", client)
    mirror = None
    assert "2 machines joined by it and can stay" in dcnr("invite", "revoke", str(INVITE)).stderr
    assert dcnr("invite", "revoke", invite_id("secret")[:4], "--members").stderr == ""
    assert revoked == [(invite_id("secret"), False), (invite_id("secret"), True)]
    for behind_s, said in ((0.0, "the mirror has it\n"), (90.0, "the mirror does not have it yet, and is at most ")):
        mirror = m.MirrorState(url="file:///copy", behind_s=behind_s, problem="", copied_bytes=0)
        assert dcnr("invite", "revoke", str(INVITE), "--members").stderr.startswith(said)
    assert "nothing to revoke" in dcnr("invite", "revoke", str(INVITE.place)).stderr
    assert len(revoked) == 4


def test_an_invite_for_an_unknown_person_says_what_comes_first(monkeypatch: pytest.MonkeyPatch) -> None:
    def tie(name: str, _invite: str) -> None:
        raise UnknownName(f"there is no person {name!r}")

    revoked: list[str] = []
    client = SimpleNamespace(
        invite=lambda *_: SimpleNamespace(invite="new"), tie_invite=tie, revoke_invite=lambda id, _: revoked.append(id)
    )
    monkeypatch.setattr("dcnr.cli.invite.open_client", lambda _: nullcontext(client))
    assert "Add the person first:  dcnr people add 'Ben Li'" in dcnr("invite", "--for", "Ben Li").stderr
    assert revoked == ["new"]


def test_invites_that_are_valid_come_first_and_the_others_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 1_000_000.0

    def info(invite: str, *, until_s: int = 60, joined: int = 0, revoked: bool = False) -> m.InviteInfo:
        return m.InviteInfo(invite=invite, until_unix_s=int(now) + until_s, uses=2, joined=joined, revoked=revoked)

    found = [info("old", until_s=-60), info("full", joined=2), info("gone", revoked=True), info("good", joined=1)]

    @contextmanager
    def client(*_arguments: Any) -> Iterator[Any]:
        yield SimpleNamespace(invites=lambda: m.InviteList(unix_s=now, invites=tuple(found)))

    monkeypatch.setattr("dcnr.cli.invite.open_client", client)
    rows = dcnr("invite", "list").stdout.splitlines()[1:]
    assert [row.split()[0] for row in rows] == ["good", "old", "full", "gone"]
    for row, words in zip(rows, ("until", "no: ended", "no: used up", "no: revoked"), strict=True):
        assert words in row
    listed = [json.loads(line) for line in dcnr("invite", "list", "--json").stdout.splitlines()]
    assert [(one["id"], one["valid"]) for one in listed] == [
        ("good", True), ("old", False), ("full", False), ("gone", False),
    ]  # fmt: skip
    found.clear()
    assert "no invite yet" in dcnr("invite", "list").stderr


def test_the_machines_that_joined_by_an_invite_are_shown_with_their_state(monkeypatch: pytest.MonkeyPatch) -> None:
    machines = [PeerId("a" * 40), PeerId("b" * 40)]
    here = node("a" * 40, "laptop", untrusted=True)

    @contextmanager
    def client(*_arguments: Any) -> Iterator[Any]:
        info = m.InviteInfo(
            invite="i", until_unix_s=0, uses=5, joined=len(machines), revoked=False, machines=tuple(machines)
        )
        yield SimpleNamespace(invites=lambda _invite: m.InviteList(unix_s=0.0, invites=(info,)), nodes=lambda: [here])

    monkeypatch.setattr("dcnr.cli.invite.open_client", client)
    rows = [row.split(maxsplit=2) for row in dcnr("invite", "show", "i").stdout.splitlines()[1:]]
    assert rows == [["a" * 40, "laptop", "green"], ["b" * 40, "-", "not connected"]]
    assert json.loads(dcnr("invite", "show", "i", "--json").stdout.splitlines()[1])["state"] == "not connected"
    machines.clear()
    assert "No machine has joined" in dcnr("invite", "show", "i").stderr


def test_an_invite_for_a_copy_is_for_one_machine():
    done = dcnr("invite", "--copy", "--uses", "2")
    assert (done.exit_code, "--copy is for one machine" in done.output) == (2, True)
