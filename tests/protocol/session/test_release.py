"""Which releases there are and which are current, from the entries of all orchestrators."""

from __future__ import annotations

import json

import pytest

from dcnr.errors import ProtocolError, UsageError
from dcnr.ids import NetworkId, Sha256, VNodeId
from dcnr.protocol.session.record import InitialCheckpoint
from dcnr.protocol.session.release import CURRENT, Release, Releases, WeightsObject, check_release_name, release_in

RELEASE = Release(
    name="owner/name",
    network=NetworkId("a" * 64),
    network_name="gpt",
    weights={VNodeId("v"): WeightsObject(sha256=Sha256("b" * 64), size_bytes=9)},
    generation={"eos_token_id": [1]},
    origin={"session": "s", "step": 5},
)


def state_after(*entries: str) -> Releases:
    """``entries``: as in ``promote one of gpt``."""
    found = Releases()
    for number, entry in enumerate(entries):
        do, release, *model = entry.split()
        found.take(json.dumps({"do": do, "release": release, "model": "".join(model[1:]), "unix_s": number}).encode())
    return found


def test_the_current_release_is_the_one_that_was_promoted_last() -> None:
    begin = ("add a", "add b", "add c", "promote a of gpt", "promote c of mlp", "promote b of gpt")
    assert state_after(*begin).current == "b"
    assert state_after(*begin, "rollback b of gpt").current == "a"
    assert state_after(*begin, "rollback b of gpt", "rollback a of gpt").current == "c"
    assert state_after(*begin, "promote a of gpt").promoted == {"mlp": ["c"], "gpt": ["b", "a"]}


def test_entries_that_came_too_late_change_nothing() -> None:
    begin = ("add a", "add b", "promote a of gpt", "promote b of gpt")
    late = state_after(*begin, "rollback a of gpt", "delete b", "promote x of gpt", "add a")
    assert (late.promoted, list(late.known), late.known["a"]) == ({"gpt": ["a", "b"]}, ["a", "b"], 0.0)
    late.take(b"from a later version")
    gone = state_after(*begin, "delete a")
    assert (gone.promoted, gone.deleted) == ({"gpt": ["b"]}, {"a"})
    assert state_after(*begin, "delete a", "add a").deleted == set()


def test_a_release_is_its_bytes() -> None:
    assert Release.from_bytes(RELEASE.to_bytes()) == RELEASE
    assert release_in(RELEASE.source) == RELEASE.id
    assert release_in(InitialCheckpoint(session="s", step=1, manifest=Sha256("c"))) == release_in(None) == ""  # type: ignore[arg-type]
    with pytest.raises(ProtocolError, match="canonical"):
        Release.from_bytes(RELEASE.to_bytes() + b" ")
    for name in ("", CURRENT, "a@1", "-a", "a" * 101):
        with pytest.raises(UsageError):
            check_release_name(name)
