"""Which gateways on loopback need a key, with real commands and a bare nginx."""

import json
import os
import re
import urllib.error
import urllib.request
from contextlib import contextmanager

import pytest

from dcnr.community.trust.charter import Charter
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.home.charter_files import seal, to_file
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests.e2e.forked_command import start_command
from tests.gateway.proxies import BARE, free_port, nginx
from tests.waiting import until

pytestmark = pytest.mark.trial


PRIVATE = ("/v1/models", "/api/v1/releases", "/api/v1/datasets", "/metrics")


def get(address, path, key="", **headers):
    headers |= {"Authorization": f"Bearer {key}"} if key else {}
    try:
        response = urllib.request.urlopen(urllib.request.Request(f"http://{address}{path}", headers=headers))
    except urllib.error.HTTPError as refusal:
        response = refusal
    with response:
        return response.status, response.read().decode()


@contextmanager
def command(tmp_path, *words):
    """Runs a command. Yields a function that waits for a pattern in its output."""
    log, environment = tmp_path / f"{words[0]}.log", os.environ | {"XDG_STATE_HOME": str(tmp_path / "state")}
    log.write_text("")
    with log.open("a") as out, start_command(*words, stdout=out, stderr=out, env=environment) as process:

        def printed(pattern):
            until(lambda: re.search(pattern, log.read_text()) or process.poll() is not None)
            found = re.search(pattern, log.read_text())
            assert found, log.read_text()
            return found[1]

        try:
            yield printed
        finally:
            process.terminate()


def test_a_bare_proxy_opens_nothing_of_a_new_community(tmp_path):
    with LocalNetwork(tmp_path / "network", 0, community=True, gateway=("--listen", "127.0.0.1:0")) as local:
        key, port = (local.gateways[0].home / "api-keys").read_text().strip(), free_port()
        proxy = f"127.0.0.1:{port}"
        with nginx(BARE, tmp_path, port, local.gateways[0].address):
            for path in PRIVATE:
                assert [get(proxy, path, given)[0] for given in ("", "unused", key)] == [401, 401, 200], path
            assert json.loads(get(proxy, "/api/v1/state")[1]).keys() == {"keyed", "totals", "unix_s"}
        assert key not in local.gateways[0].log_text()


def test_a_separate_gateway_follows_its_network_and_opens_nothing_before_it_knows_it(tmp_path):
    listen = f"127.0.0.1:{free_port()}"
    with command(tmp_path, "gateway", "--listen", "127.0.0.1:0", "--network", listen) as printed:
        address = printed(r"dashboard is at http://(\S+)/ ")
        assert [get(address, path)[0] for path in ("/", "/healthz", "/metrics")] == [200, 200, 503]
        with LocalNetwork(tmp_path / "network", 0, orchestrator_setup=OrchestratorSetup(listen=listen)):
            until(lambda: get(address, "/v1/models", "unused")[0] == 200)
            assert get(address, "/api/v1/releases", **{"X-Forwarded-For": "192.0.2.7"})[0] == 401
            assert '"keyed":false' in get(address, "/api/v1/state", Via="1.1 proxy")[1]
        older = "--charter", charter_file(tmp_path, gateway_keys=False), "--home", tmp_path / "orchestrator"
        with command(tmp_path, "orchestrator", "--listen", "127.0.0.1:0", "--commands", listen, *older):
            printed("warning: .* (needs no key)")
        with command(tmp_path, "orchestrator", "--listen", "127.0.0.1:0", "--commands", listen):
            key = printed(r"/#key=(\S+)")
            assert (tmp_path / "state/dcnr/gateway/api-keys").read_text() == f"{key}\n"
            assert [get(address, "/v1/models", given)[0] for given in ("", key)] == [401, 200]


def charter_file(tmp_path, *, gateway_keys):
    """A founding charter for the orchestrator of a network whose home is ``tmp_path``."""
    (tmp_path / "orchestrator").mkdir()
    signer = open_key(tmp_path / "orchestrator" / "key")
    keys = (signer.key.hex(),)
    charter = Charter(name="club", keys=keys, orchestrators=keys, gateway_keys=gateway_keys).to_bytes()
    assert (b"gateway_keys" in charter) == gateway_keys
    (tmp_path / "charter.json").write_bytes(to_file([seal(charter, signer)]))
    return tmp_path / "charter.json"


def test_a_community_of_an_earlier_version_needsno_key_and_is_told_how_to_demand_one(tmp_path):
    with LocalNetwork(
        tmp_path, 0, orchestrator_setup=OrchestratorSetup(charter=charter_file(tmp_path, gateway_keys=False))
    ) as local:
        gateway = ("gateway", "--listen", "127.0.0.1:0", "--network", local.address)
        with command(tmp_path, *gateway) as printed:
            assert get(printed(r"dashboard is at http://(\S+)/ "), "/v1/models", "unused")[0] == 200
            advice = printed(r"warning: .* needs no key.* add (--api-key-file \S+)").split()
        with command(tmp_path, *gateway, *advice) as printed:
            address, key = printed(r"dashboard is at http://(\S+)/ "), printed(r"API key for .*:  (\S+)")
            assert [get(address, "/v1/models", given)[0] for given in ("", key)] == [401, 200]


@pytest.mark.parametrize(
    "opted_in", [False, pytest.param(True, marks=pytest.mark.trial(long=True))], ids=["new community", "--api-key-file"]
)
def test_up_tells_the_key(opted_in, tmp_path):
    options = ["--pnodes", 1, "--listen", "127.0.0.1:0", "--pnode-ports", free_port(), "--http", "127.0.0.1:0"]
    options += (
        ["--api-key-file", tmp_path / "keys"] if opted_in else ["--charter", charter_file(tmp_path, gateway_keys=True)]
    )
    with command(tmp_path, "up", *options, "--home", tmp_path) as printed:
        address, key = printed(r"dashboard is at http://(\S+)/ "), printed(r"API key for .*:  (\S+)")
        assert [get(address, "/v1/models", given)[0] for given in ("", key)] == [401, 200]
