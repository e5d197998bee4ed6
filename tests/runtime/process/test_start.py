import asyncio
import contextlib
import json
import os
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.community.membership.invite import Invite
from dcnr.errors import AddressInUse, Unavailable, UsageError
from dcnr.orchestrator.process.main import run_orchestrator
from dcnr.orchestrator.process.own_addresses import OwnAddresses
from dcnr.pnode.process import main as app
from dcnr.runtime.driver.driver import Driver
from dcnr.runtime.driver.tensors import CountedTable, NumpyBackend
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.process.lifecycle import listen_on


@pytest.mark.parametrize("listen", ["0.0.0.0:50050", "192.168.1.5:50050", "example.org:50050", "[::]:50050"])
def test_without_a_community_listening_beyond_loopback_needs_the_owners_word(listen: str, tmp_path: Path) -> None:
    home = tmp_path / "home"
    with pytest.raises(UsageError, match=r"dcnr join INVITE(.|\n)*--insecure"):
        app.run_pnode(bootstrap=(), listen=listen, home=home)
    assert not home.exists(), "nothing was begun"
    app._check_listen(listen, insecure=True)


@pytest.mark.parametrize("listen", ["127.0.0.1:50050", "127.9.9.9:1", "localhost:50050", "[::1]:50050"])
def test_loopback_is_open_to_all(listen: str) -> None:
    app._check_listen(listen, insecure=False)


@pytest.mark.parametrize("listen", ["127.0.0.1", "127.0.0.1:99999", ":50050", "127.0.0.1:x"])
def test_an_invalid_address_is_refused(listen: str) -> None:
    with pytest.raises(UsageError, match="invalid address"):
        app._check_listen(listen, insecure=False)


def test_a_home_in_use_stops_a_second_process(tmp_path: Path) -> None:
    home = HomeFolder(tmp_path)
    with pytest.raises(Unavailable, match="in use by process"):
        run_orchestrator(listen="127.0.0.1:0", home=tmp_path)
    home.close()


def test_the_first_free_candidate_is_taken(tmp_path: Path) -> None:
    async def addresses(candidates: list[str]) -> tuple[str, ...]:
        hub = await listen_on(candidates, home, "pnode", Driver(CountedTable(NumpyBackend()), LIMITS), None, None)
        await hub.stop()
        return hub.descriptor.addresses

    home = HomeFolder(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as server:
        taken = f"127.0.0.1:{server.getsockname()[1]}"
        (found,) = asyncio.run(addresses([taken, "127.0.0.1:0"]))
        assert found not in (taken, "127.0.0.1:0")
        with pytest.raises(AddressInUse, match=f"{taken}(.|\n)*--listen"):
            asyncio.run(addresses([taken]))
    home.close()


@pytest.mark.trial
@pytest.mark.parametrize("verbosity", [None, "ERROR"])
def test_a_taken_port_is_told_once(tmp_path: Path, verbosity: str | None) -> None:
    """gRPC would write a line of its own beside ours."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        listen = f"127.0.0.1:{server.getsockname()[1]}"
        environment = {name: value for name, value in os.environ.items() if not name.startswith("GRPC_")}
        ended = subprocess.run(
            [sys.executable, "-m", "dcnr.cli.main", "orchestrator", "--listen", listen, "--home", str(tmp_path)],
            env=environment | ({} if verbosity is None else {"GRPC_VERBOSITY": verbosity}),
            capture_output=True,
            text=True,
            check=False,
        )
    assert ended.returncode != 0
    assert f"cannot listen on {listen}" in " ".join(ended.stderr.split())
    assert len(ended.stderr.splitlines()) == 1, ended.stderr


def test_graphs_have_their_adapters(tmp_path: Path) -> None:
    graph = dcnr.templates.mlp(4, [8], 2)
    path = tmp_path / "network.yaml"
    path.write_text(graph.to_yaml())
    assert dcnr.load(path).definition() == graph.definition()
    module = graph.to_torch(seed=3)
    assert sum(p.numel() for p in module.parameters()) == 4 * 8 + 8 + 8 * 2 + 2


def test_a_home_that_has_joined_a_community_speaks_to_other_machines_as_a_member(tmp_path: Path) -> None:
    assert app._joined(tmp_path, ("192.168.1.10:50050",)) is None
    community = "0123456789abcdef" * 4
    (tmp_path / "community.json").write_text(json.dumps({"community": community, "addresses": [], "charters": []}))
    assert app._joined(tmp_path, ("192.168.1.10:50050",)) == Invite(
        community=community, addresses=("192.168.1.10:50050",)
    )
    assert app._joined(tmp_path, ("127.0.0.1:50050",)) is None


def test_only_open_communities_ask_for_the_library_that_announces_them(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("importlib.util.find_spec", lambda _name: None)
    hub: Any = SimpleNamespace(listen="0.0.0.0:1", descriptor=SimpleNamespace(addresses=()))

    def quiet(*, open: bool) -> bool:
        charter = SimpleNamespace(open=open, name="people")
        security: Any = SimpleNamespace(community=SimpleNamespace(id="c" * 64, charter=charter))
        return isinstance(OwnAddresses(hub, security, upnp=False)._announced_on_lan(), contextlib.nullcontext)

    assert quiet(open=False)
    assert not quiet(open=True)
