"""PNodes at home, behind routers that let nobody in, train together: through a relay, and through another one when it dies."""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dcnr.base.platform.children import ChildProcess
from dcnr.runtime.local.forks import ORCHESTRATOR, PNODE
from tests.e2e.namespaces import Host, Internet, require_namespaces
from tests.sources import ROOT
from tests.waiting import until

pytestmark = pytest.mark.trial


PORT = 50050
MEMORY = "13M"
"""For VNodes on each PNode: less than the model needs, so that both take part."""

NAMED = "11.0.0.1"
"""What the router says of its outer address. It would serve nobody with its real one, which is for documentation. Nobody connects to
this one."""
UPNPD = f"""
ext_ifname=wan
listening_ip=lan
http_port=5000
secure_mode=yes
uuid=7d030ae1-35f4-4fea-a418-dd8d7766824f
upnp_table_name=upnp
upnp_nat_table_name=upnp
upnp_forward_chain=forwarded
upnp_nat_chain=incoming
upnp_nat_postrouting_chain=outgoing
allow 1024-65535 192.168.7.0/24 1024-65535
ext_ip={NAMED}
"""
UPNP_CHAINS = """
table inet upnp {
  chain forwarded { }
  chain incoming { type nat hook prerouting priority dstnat; }
  chain outgoing { }
}
"""


@pytest.fixture
def internet(monkeypatch: pytest.MonkeyPatch) -> Iterator[Internet]:
    require_namespaces()
    monkeypatch.chdir(ROOT)  # From there, the processes import this package.
    with Internet() as made:
        yield made


def start(host: Host, folder: Path, module: str, *arguments: str) -> ChildProcess:
    """``python -m MODULE ARGUMENTS`` on a host, until this process ends. What belongs to it is below ``folder``."""
    loaded = PNODE if "join" in arguments or module == "tests.e2e.outside" else ORCHESTRATOR
    with (folder / f"{host.name}.log").open("ab") as log:
        environment = os.environ | {"XDG_STATE_HOME": str(folder), "DCNR_LIFELINE": "1"}
        return host.fork(loaded, environment, log, module, *arguments)


def lines(process: ChildProcess) -> Iterator[Any]:
    """What a process says, in JSON."""
    assert process.stdout is not None
    return (json.loads(line) for line in process.stdout if line.startswith(b"{"))


def go_on(process: ChildProcess) -> None:
    """Send it a line."""
    process.stdin.write(b"\n")
    process.stdin.flush()


def reachability(home: Path) -> str:
    """What `dcnr doctor` reads."""
    path = home / "reachability.json"
    state: str = json.loads(path.read_bytes())["state"] if path.exists() else ""
    return state


def test_training_goes_on_when_a_relay_dies(internet: Internet, tmp_path: Path) -> None:
    orchestrator, relay = internet.host("orchestrator"), internet.host("relay")
    at_orchestrator, at_relay = f"{orchestrator.ipv4}:{PORT}", f"{relay.ipv4}:50051"
    served = start(orchestrator, tmp_path, "dcnr.cli.main", "orchestrator", "--listen", f"0.0.0.0:{PORT}")
    assert next(lines(served))["ready"]
    client = start(orchestrator, tmp_path, "tests.e2e.outside", at_orchestrator)
    facts = lines(client)
    invite = next(facts)["invite"]

    def join(host: Host, *more: str) -> ChildProcess:
        home = str(tmp_path / host.name)
        return start(host, tmp_path, "dcnr.cli.main", "join", invite, "--threads", "1", "--home", home, *more)

    volunteer = join(relay, "--relay", "--memory", "1K")  # It has no room for VNodes.
    assert next(facts) == {"registered": True}
    pnodes = [internet.home(f"router{number}", f"pnode{number}")[1][0] for number in (1, 2)]
    for pnode in pnodes:
        join(pnode, "--memory", MEMORY)

    def wait_for(known: str) -> None:
        for pnode in pnodes:
            until(lambda home=tmp_path / pnode.name: reachability(home) == known)

    wait_for(f"reachable through relays {at_relay} and {at_orchestrator}")
    before = relay.received_bytes()
    go_on(client)
    while next(facts) != {"step": 3}:
        pass
    assert relay.received_bytes() - before > 2 << 20, "the tensors of three steps"
    volunteer.kill()
    volunteer.wait()
    go_on(client)
    # The weights of all VNodes, their optimizers' states and every loss, compared with those of one process.
    assert list(facts)[-1] == {"equal": True, "recoveries": 0, "hosts": 2}
    wait_for(f"reachable through relay {at_orchestrator}")


def watch(host: Host, folder: Path, listen: str, *orchestrators: str) -> Iterator[Any]:
    """What a peer finds out about how others reach it."""
    return lines(start(host, folder, "tests.e2e.lone_peer", listen, *orchestrators))


def home_with_upnp(internet: Internet, folder: Path) -> tuple[Host, Host]:
    """A router that opens ports for its network, and a host behind it."""
    router, (inside,) = internet.home("router", "inside")
    start_upnp(router, folder)
    return router, inside


def start_upnp(router: Host, folder: Path) -> None:
    if shutil.which("miniupnpd") is None:
        pytest.skip("miniupnpd is not installed (apt-get install miniupnpd)")
    router.run("nft", "-f", "-", stdin=UPNP_CHAINS)
    (folder / "upnpd.conf").write_text(UPNPD)
    with (folder / "upnpd.log").open("wb") as log:
        arguments = ["miniupnpd", "-d", "-f", str(folder / "upnpd.conf"), "-P", str(folder / "upnpd.pid")]
        router.start(arguments, stdout=log, stderr=log)


def test_a_router_with_upnp_lets_others_in(internet: Internet, tmp_path: Path) -> None:
    outside = internet.host("outside")
    router, inside = home_with_upnp(internet, tmp_path)
    next(watch(outside, tmp_path, "0.0.0.0:50050"))
    assert next(watch(inside, tmp_path, "0.0.0.0:50051", f"{outside.ipv4}:50050")) == {
        "state": "reachable",
        "addresses": [f"near/{router.ipv4}/{inside.ipv4}:50051", f"{router.ipv4}:50051"],
    }


def test_an_orchestrator_at_home_invites_everybody(internet: Internet, tmp_path: Path) -> None:
    outside = internet.host("outside")
    router, inside = home_with_upnp(internet, tmp_path)
    arguments = ("dcnr.cli.main", "orchestrator", "--upnp", "--listen", f"0.0.0.0:{PORT}")
    assert next(lines(start(inside, tmp_path, *arguments)))["ready"]
    network = f"127.0.0.1:{PORT}"
    invite = next(lines(start(inside, tmp_path, "dcnr.cli.main", "invite", "--json", "--network", network)))["invite"]
    assert f"@{inside.ipv4}:{PORT},{NAMED}:{PORT}#" in invite
    outside.run(sys.executable, "-c", f"import socket; socket.create_connection(('{router.ipv4}', {PORT}), 10)")


@pytest.mark.timeout(300)
def test_invites_and_links_follow_a_new_address_and_a_router_that_starts_late(
    internet: Internet, tmp_path: Path
) -> None:
    """As after a power cut."""
    router, (inside,) = internet.home("router", "inside")
    network, moved = ("--network", f"127.0.0.1:{PORT}"), "192.168.7.77"

    def command(*arguments: str) -> Any:
        return next(lines(start(inside, tmp_path, "tests.e2e.frequent_looks", *arguments)))

    assert command("orchestrator", "--upnp", "--listen", f"0.0.0.0:{PORT}")["ready"]
    assert command("gateway", "--listen", "0.0.0.0:8000", "--home", str(tmp_path / "gateway"), *network)["ready"]
    inside.run("ip", "address", "delete", f"{inside.ipv4}/24", "dev", "eth0")
    inside.run("ip", "address", "add", f"{moved}/24", "dev", "eth0")
    inside.run("ip", "route", "replace", "default", "via", "192.168.7.1")
    start_upnp(router, tmp_path)
    until(lambda: f"@{moved}:{PORT},{NAMED}:{PORT}#" in command("invite", "--json", *network)["invite"], 3.0)
    assert command("people", "link", "--json", *network)["link"].startswith(f"https://{moved}:8000/")


def test_ipv6_works_like_ipv4(internet: Internet, tmp_path: Path) -> None:
    outside, other = internet.host("outside"), internet.host("other")
    _, (inside,) = internet.home("router", "inside")
    at_outside = f"[{outside.ipv6}]:50050"
    next(watch(outside, tmp_path, "[::]:50050"))
    assert next(watch(other, tmp_path, "[::]:50051", at_outside)) == {
        "state": "reachable",
        "addresses": [f"[{other.ipv6}]:50051"],
    }
    found = next(watch(inside, tmp_path, "[::]:50051", at_outside))
    assert found["state"] == f"reachable through relay {at_outside}"
