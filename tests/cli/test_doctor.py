"""What the doctor notices."""

from __future__ import annotations

import asyncio
import json
import os
import socket
from pathlib import Path

import pytest

from dcnr.base.sizes import parse_size
from dcnr.cli.connection import up_note
from dcnr.cli.doctor.doctor import (
    MAX_CLOCK_SKEW_S,
    check_cache,
    check_clock,
    check_int8_training,
    check_kernels,
    check_network,
    check_pairs,
    check_port,
    check_proxy,
    check_reachability,
    check_store,
)
from dcnr.errors import UsageError
from dcnr.ids import Incarnation, PeerId
from dcnr.protocol.messages import CannotReach, Capabilities, Descriptor, NodeInfo
from dcnr.runtime.home.addresses import parse_listen
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.store.opening import open_store


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


def test_a_taken_port_names_another() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        check = check_port("port", port)
        assert f"{port} is in use" in check.found
        assert "--listen" in check.fix
        with up_note(f"127.0.0.1:1,127.0.0.1:{port},127.0.0.1:2", Path("home")):
            assert check_port("port", port).fix == ""


def test_a_taken_port_of_a_pnode_is_not_a_problem(monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        monkeypatch.setattr("dcnr.cli.doctor.doctor.PNODE_PORT", port)
        check = check_port("pnode port", port)
        assert (check.found, check.fix) == (f"{port} is in use: a PNode uses the next free one", "")


@pytest.mark.parametrize(
    ("environment", "problem"),
    [
        ({}, False),
        ({"http_proxy": ""}, False),
        ({"http_proxy": "http://dead:1"}, True),
        ({"grpc_proxy": "http://dead:1", "no_proxy": "localhost"}, True),
        ({"https_proxy": "http://dead:1", "no_proxy": "localhost, 127.0.0.1"}, False),
        ({"https_proxy": "http://dead:1", "no_proxy": "*"}, False),
    ],
)
def test_a_proxy_that_catches_loopback_is_noticed(environment: dict[str, str], problem: bool) -> None:
    assert bool(check_proxy(environment).fix) is problem


@pytest.mark.parametrize(
    ("ours_ahead_s", "said"),
    [
        (30 * 86400.0, "30 d 0 h ahead of the orchestrator's"),
        (-30 * 86400.0, "30 d 0 h behind the orchestrator's"),
        (MAX_CLOCK_SKEW_S + 1, "ahead of"),
        (MAX_CLOCK_SKEW_S, ""),
        (-MAX_CLOCK_SKEW_S, ""),
        (0.0, ""),
    ],
)
def test_a_clock_that_is_off_is_named(ours_ahead_s: float, said: str) -> None:
    """The answer may take long: whatever the other clock can have been meanwhile is no skew."""
    theirs, took_s = 1.8e9, 5.0
    before = theirs + ours_ahead_s - (took_s if ours_ahead_s < 0 else 0.0)
    check = check_clock(theirs, before, before + took_s)
    assert said in check.found
    assert bool(check.fix) is bool(said)
    assert not check.fatal


@pytest.mark.parametrize(
    ("value", "found", "fine"),
    [
        ("", "the self-test has passed", True),
        ("Torch", "DCNR_KERNELS is torch", False),
        ("avx3", "found 'avx3'", False),
    ],
)
def test_the_doctor_tests_the_inference_kernels(monkeypatch, value, found, fine):
    monkeypatch.setenv("DCNR_KERNELS", value)
    check = check_kernels()
    assert (found in check.found, not check.fix, check.fatal) == (True, fine, False)


@pytest.mark.parametrize(
    ("value", "found"),
    [
        pytest.param("", "the self-test has passed", marks=pytest.mark.trial),
        ("torch", "is torch"),
        ("avx3", "found 'avx3'"),
    ],
)
def test_the_doctor_says_whether_this_machine_trains_on_int8_weights(monkeypatch, value, found):
    monkeypatch.setenv("DCNR_KERNELS", value)
    check = check_int8_training()
    assert (found in check.found, bool(check.fix), check.fatal) == (True, bool(value), False)


def test_the_doctor_says_how_others_reach_this_machine(tmp_path: Path) -> None:
    assert list(check_reachability()) == []
    home = HomeFolder(tmp_path / "dcnr" / "joined")
    verdict = {"state": "reachable through relay r:1", "reason": "a router", "advice": "forward a port"}
    home.persist_own("reachability.json", json.dumps(verdict).encode())
    (check,) = check_reachability()
    assert (check.found, check.fix) == ("reachable through relay r:1: a router (forward a port)", "")
    home.persist_own("reachability.json", json.dumps(verdict | {"state": "not reachable"}).encode())
    (check,) = check_reachability()
    assert (check.found, check.fix) == ("not reachable: a router", "forward a port")
    home.close()
    assert list(check_reachability()) == [], "the PNode has ended"


def test_pnodes_that_cannot_meet_are_named_with_both_sides() -> None:
    def node(peer: str, **unreachable: str) -> NodeInfo:
        descriptor = Descriptor(
            peer=PeerId(peer), incarnation=Incarnation(boot=1, nonce=""), role="pnode", addresses=(),
            version_min=1, version_max=1,
        )  # fmt: skip
        capabilities = Capabilities(
            cores=1, memory_bytes=1, architecture="", numeric_class="", class_facts=(), gflops=1.0, threads=1
        )
        return NodeInfo(
            descriptor=descriptor, capabilities=capabilities, colour="green", silent_s=0.0, memory_free_bytes=1, vnodes=(),
            unreachable=tuple(CannotReach(peer=PeerId(p), reason=reason) for p, reason in unreachable.items()),
        )  # fmt: skip

    assert list(check_pairs([node("a"), node("b")])) == []
    (both, one) = check_pairs(
        [node("b", a="no answer"), node("a", b="relay r:1: peer b is not connected"), node("c", a="x")]
    )
    assert both.found == "a and b could not meet. a to b: relay r:1: peer b is not connected. b to a: no answer"
    assert one.found == "a and c could not meet. a to c: not tried. c to a: x"


def test_no_network_is_no_trouble_and_one_that_is_named_must_answer() -> None:
    assert list(check_network(None)) == []
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{nobody.getsockname()[1]}"
        (check,) = check_network(address)
    assert check.fatal
    assert address in check.found


def test_a_store_is_checked_but_not_created(tmp_path: Path) -> None:
    new = check_store(str(tmp_path / "new"))
    assert new.found == f"{(tmp_path / 'new').as_uri()} can be used: `dcnr up` would create this folder"
    empty = check_store(str(tmp_path))
    assert empty.found == f"{tmp_path.as_uri()} can be used: `dcnr up` would create a store in this folder"
    assert list(tmp_path.iterdir()) == []
    asyncio.run(open_store(str(tmp_path / "new"), {}))
    assert check_store(str(tmp_path / "new")).found == f"{(tmp_path / 'new').as_uri()} can be used"


def test_a_store_below_a_missing_folder_is_a_typing_error(tmp_path: Path) -> None:
    check = check_store(str(tmp_path / "missing" / "store"))
    assert check.fatal
    assert f"the folder {tmp_path / 'missing'} does not exist" in check.found
    assert list(tmp_path.iterdir()) == []


def test_a_new_store_must_pass_the_same_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Path, "exists", lambda self: False)
    monkeypatch.setattr(os, "link", os.replace)
    check = check_store(str(tmp_path / "store"))
    assert check.fatal
    assert f"store {(tmp_path / 'store').as_uri()} lets two writers create the same name" in check.found


def test_a_file_is_no_store(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    assert str(tmp_path / "file") in check_store(str(tmp_path / "file")).found
    assert check_store(str(tmp_path / "file" / "store")).fatal


@pytest.mark.parametrize(
    ("text", "count"), [("1000", 1000), ("2GiB", 2 << 30), ("512M", 512 << 20), ("1.5 kb", 1536), ("1t", 1 << 40)]
)
def test_sizes(text: str, count: int) -> None:
    assert parse_size(text) == count


@pytest.mark.parametrize("text", ["", "GiB", "1 2", "-3", "5X", "8388608T", "9" * 400])
def test_an_invalid_size_is_refused(text: str) -> None:
    with pytest.raises(UsageError):
        parse_size(text)


def test_addresses() -> None:
    assert parse_listen("50050") == "127.0.0.1:50050"
    assert parse_listen("[::1]:7") == "[::1]:7"
    for wrong in ("host", "host:", "host:70000", ""):
        with pytest.raises(UsageError):
            parse_listen(wrong)


def test_the_cache_is_shown_with_the_command_that_frees_it(tmp_path: Path) -> None:
    environment, cache = {"XDG_CACHE_HOME": str(tmp_path / "my cache")}, tmp_path / "my cache" / "dcnr"
    assert check_cache(environment).found == f"nothing in {cache}"
    for part in ("kernels", "packed/model/version"):
        (cache / part).mkdir(parents=True)
        (cache / part / "file").write_bytes(bytes(3 << 18))
    check = check_cache(environment)
    assert check.found.startswith("1.5 MiB")
    assert check.found.endswith(f"rm -r '{cache}'")
    assert not check.fix
