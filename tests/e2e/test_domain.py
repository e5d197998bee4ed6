"""``--domain`` against Pebble, a real ACME authority, in network namespaces."""

import http.client
import json
import re
import socket
import ssl
from contextlib import ExitStack, closing, contextmanager

import psutil
import pytest
from prometheus_client.parser import text_string_to_metric_families

from dcnr.gateway.https.domain import Domain
from tests import small_qwen3
from tests.e2e.machines import Machine
from tests.e2e.namespaces import Internet, require_namespaces
from tests.e2e.pebble import ACME_PORT, Pebble
from tests.orchestrator.process.metrics.scraping import scrape, values
from tests.waiting import until

NAME, STANDBY = "chat.club.test", "standby.club.test"
READY = f"the dashboard is at https://{NAME}/"
FAILING, EXPIRY = "dcnr_certificate_renewal_failing", "dcnr_certificate_expiry_timestamp_seconds"
SHORT_S = 12
NO_CHECK_TIME = 0x200000
"""OpenSSL's flag. A short-lived certificate may expire while a test keeps its renewal from succeeding."""


class World:
    """A server, another machine, a server behind a NAT, and an authority."""

    def __init__(self, internet, folder):
        self.internet, self.folder = internet, folder
        self.outside = internet.host("authority")
        self.router, [inner] = internet.home("cloud", "inner")
        hosts = internet.host("server"), internet.host("other"), inner
        self.server, self.other, self.inner = self.machines = [Machine(host, folder / host.name) for host in hosts]
        self.point(self.server.host.ipv4, self.server.host.ipv6)

    def point(self, *addresses):
        self.internet.resolve({NAME: addresses, STANDBY: [self.other.host.ipv4]})

    def start_authority(self, **options):
        self.pebble = Pebble(self.outside, self.folder / "pebble", **options)
        variables = {
            f"DCNR_{command}_ACME_DIRECTORY": self.pebble.directory for command in ("GATEWAY", "UP", "STANDBY")
        }
        for machine in self.machines:
            machine.variables |= self.pebble.variables | variables
        return self.pebble

    def gateway(self, machine=None, options="--accept-terms", before=""):
        return (machine or self.server).start(
            f"dcnr {before} gateway --network 127.0.0.1:50050 --domain {NAME} {options}"
        )

    def connect(self, address, name=NAME):
        """An HTTPS connection from outside that trusts only the authority's root."""
        context = ssl.create_default_context(cafile=self.pebble.issuing_root)
        context.verify_flags |= NO_CHECK_TIME
        connection = http.client.HTTPConnection(name)
        with self.outside.entered():
            connection.sock = context.wrap_socket(socket.create_connection((address, 443)), server_hostname=name)
        return closing(connection)

    def serial(self, address, name=NAME):
        with self.connect(address, name) as connection:
            return connection.sock.getpeercert()["serialNumber"]


@pytest.fixture
def world(tmp_path):
    require_namespaces()
    with Internet() as internet:
        made = World(internet, tmp_path)
        yield made
    for machine in made.machines:
        machine.close()


@contextmanager
def rejecting(host, rule):
    chain = f"type filter hook input priority filter; {rule} reject with tcp reset;"
    host.run("nft", "-f", "-", stdin=f"table inet closed {{ chain incoming {{ {chain} }}\n}}")
    yield
    host.run("nft", "delete", "table", "inet", "closed")


@pytest.mark.trial
def test_a_certificate_is_obtained_after_consent_and_outlasts_restarts_and_the_authority(world):
    pebble, host = world.start_authority(reuse=True), world.server.host
    declined = world.gateway(options="").shows("Do you accept")
    declined.type("\n")
    assert "Do%20what%20thou%20wilt" in declined.finish(1).screen
    assert "POST" not in pebble.log
    gateway = world.gateway(options="")
    gateway.type("y\n")
    gateway.shows(READY)
    assert world.serial(host.ipv4) == world.serial(host.ipv6)
    with world.outside.entered(), closing(http.client.HTTPConnection(host.ipv4)) as plain:
        plain.request("GET", "/a%20b?c=d", headers={"Host": "elsewhere.test"})
        with plain.getresponse() as response:
            assert (response.status, response.headers["Location"]) == (308, f"https://{NAME}/a%20b?c=d")
    with world.connect(host.ipv4) as connection:
        connection.request("GET", "/v1/models")
        with connection.getresponse() as response:
            assert response.status == 401
    world.server.start(f"from dcnr.cli.domain import check_domain; check_domain({NAME!r})", python=True).finish()
    gateway.interrupt()

    domain = Domain(name=NAME, directory=pebble.directory, home=world.server.state / "dcnr" / "gateway")
    assert [file.stat().st_mode & 0o077 for file in (domain.account_file, domain.certificate_file)] == [0, 0]
    domain.certificate_file.write_text("damaged")
    gateway = world.gateway(options="").shows(READY)
    serial = world.serial(host.ipv4)
    assert (pebble.orders, pebble.log.count("accounts in memory")) == (2, 1)
    gateway.interrupt()
    pebble.stop()
    world.gateway(options="").shows(READY)
    assert world.serial(host.ipv4) == serial


@pytest.mark.trial
def test_wrong_records_and_ports_are_named_before_the_authority_is_asked(world):
    pebble, host, other = world.start_authority(), world.server.host, world.other.host

    def refusal(machine=None):
        return world.gateway(machine).finish(1).screen

    for port in (80, 443):
        with rejecting(host, f"ip daddr {host.ipv4} tcp dport {port}"):
            assert f"port {port} of {NAME} ({host.ipv4}) is closed" in refusal()
        with host.entered():
            occupant = socket.create_server(("0.0.0.0", port))
        with occupant:
            assert f":{port}: Address already in use" in refusal()
    for addresses, machine, cause in [
        ((), world.server, f"no DNS record was found for {NAME}"),
        ((other.ipv4,), world.server, f"A record of {NAME} is {other.ipv4}, but this machine has {host.ipv4}"),
        (
            (host.ipv4, other.ipv6),
            world.server,
            f"AAAA record of {NAME} is {other.ipv6}, but this machine has {host.ipv6}",
        ),
        ((other.ipv6,), world.inner, "no public IPv6 address: delete the record"),
    ]:
        world.point(*addresses)
        assert cause in refusal(machine)
    world.other.start("python -u -m http.server 80").shows("Serving")
    world.point(other.ipv4)
    assert "where another web server answers" in refusal(world.inner)
    check = world.other.start(f"from dcnr.cli.domain import check_domain; check_domain({NAME!r})", python=True)
    assert "another program uses port 80" in check.finish(1).screen
    without_right = f"setpriv --bounding-set -net_bind_service dcnr gateway --domain {NAME}"
    assert "dcnr service install --system" in world.server.start(without_right).finish(1).screen
    assert "/dir ->" not in pebble.log


@pytest.mark.trial(long=True)
def test_a_server_behind_a_nat_that_does_not_reach_its_own_address_gets_a_certificate(world):
    world.point(world.router.ipv4)
    world.start_authority()
    for port in (80, 443):
        world.router.forward(port, world.inner.host)
    world.gateway(world.inner).shows(READY).shows("cannot confirm from behind its NAT")
    assert world.serial(world.router.ipv4)


@pytest.mark.trial
def test_a_firewall_that_only_the_authority_meets_is_named_and_restarts_stay_within_its_limits(world):
    pebble = world.start_authority()
    with rejecting(world.server.host, 'iifname "eth0" tcp dport 80'):
        screens = [world.gateway().finish(1).screen for _ in range(5)]
    assert all("Port 80 is closed from outside" in screen for screen in screens)
    assert f"the next order for {NAME} is allowed in" in screens[-1]
    assert pebble.orders == 4


@pytest.mark.trial(long=True)
def test_a_service_is_only_installed_with_its_certificate(world, tmp_path):
    world.start_authority()
    server = world.server
    server.variables["PATH"] = str(tmp_path)  # Without systemctl, the service is a detached process in the namespace.
    with rejecting(server.host, 'iifname "eth0" tcp dport 80'):
        failed = world.gateway(options="", before="service install")
        failed.type("y\n")
        assert "Port 80 is closed from outside" in failed.finish(1).screen
    assert not server.run("dcnr service status").output
    world.gateway(options="", before="service install").finish()
    assert list(server.state.rglob(f"{NAME}.pem"))
    assert world.serial(server.host.ipv4)


@pytest.mark.plain_processes
@pytest.mark.trial
@pytest.mark.timeout(300)
def test_failed_renewals_are_reported_and_retried_also_at_a_standby_and_an_answer_streams_on(world):
    world.start_authority(lifetime_s=SHORT_S)
    server, other, address = world.server, world.other, world.server.host.ipv4
    up = server.start(
        f"dcnr up --pnodes 1 --threads 1 --listen 0.0.0.0:50050 --metrics 9470 --domain {NAME} --accept-terms"
    )
    key = re.search(r"api-keys:  (\S+)", up.shows(READY).screen)[1]
    authorization = {"Authorization": f"Bearer {key}"}
    invite = json.loads(server.run("dcnr invite --json").output)["invite"]
    standby = other.start(f"dcnr standby {invite} --domain {STANDBY} --accept-terms")
    config = small_qwen3.write(server.folder / "model") / "config.json"
    config.write_text(json.dumps(json.loads(config.read_text()) | {"max_position_embeddings": 4096}))
    server.run("dcnr model import-hf ./model --name base")
    server.run("dcnr model promote base")
    server.run(re.search("dcnr charter propose .*", standby.shows("--add-standby").screen)[0])
    standby.shows(f"https://{STANDBY}/v1")

    def failing():
        with server.host.entered():
            metrics = scrape("127.0.0.1:9470")
        return [metrics.get((FAILING, name)) for name in (NAME, STANDBY)]

    def gateway_metrics():
        with world.connect(address) as connection:
            connection.request("GET", "/metrics", headers=authorization)
            return values(text_string_to_metric_families(connection.getresponse().read().decode()))

    def status():
        """As on the founder's laptop, which has the founder's key."""
        world.inner.variables["XDG_STATE_HOME"] = str(server.state)
        return world.inner.run(f"dcnr status --network {invite}").screen

    request = {"model": "base", "prompt": "a", "max_tokens": 3000, "ignore_eos": True, "stream": True}
    with ExitStack() as stack:
        with rejecting(world.outside, f"tcp dport {ACME_PORT}"):
            until(lambda: failing() == [1, 1])
            warned = re.findall(r"warning: the certificate of (\S+) .* is retried: .* does not answer", status())
            assert warned == [NAME, STANDBY]
            before, serials = gateway_metrics(), {world.serial(address), world.serial(other.host.ipv4, STANDBY)}
            assert before[FAILING, NAME] == 1
            connection = stack.enter_context(world.connect(address))
            pnode = psutil.Process(int(re.search(r"starting (?!orchestrator|gateway).*process (\d+)", up.screen)[1]))
            connection.request("POST", "/v1/completions", json.dumps(request), authorization)
            answer = connection.getresponse()
            until(lambda: b'"text"' in answer.readline())
            workers = pnode.children(recursive=True)
            for worker in workers:  # A tiny model would finish before the renewal.
                worker.suspend()
        until(lambda: world.serial(address) not in serials)
        assert gateway_metrics()["dcnr_http_requests_open"] == before["dcnr_http_requests_open"] + 1
        for worker in workers:
            worker.resume()
        *_, last, done = answer.read().strip().split(b"\n\n")
    assert (json.loads(last.removeprefix(b"data: "))["choices"][0]["finish_reason"], done) == (
        "length",
        b"data: [DONE]",
    )
    until(lambda: failing() == [0, 0])
    assert world.serial(other.host.ipv4, STANDBY) not in serials
    assert gateway_metrics()[EXPIRY, NAME] > before[EXPIRY, NAME]
    assert re.findall("certificate (until|of)", status()) == ["until", "until"]


@pytest.mark.trial(long=True)
def test_a_renewal_names_the_certificate_that_it_replaces_and_survives_a_lost_account(world):
    pebble, address = world.start_authority(lifetime_s=SHORT_S), world.server.host.ipv4
    if not pebble.has_renewal_information:
        pytest.skip("this Pebble is too old for RFC 9773")
    world.gateway().shows(READY)
    first = world.serial(address)
    until(lambda: world.serial(address) != first)
    assert (pebble.orders, pebble.replacements) == (2, 1)
    second = world.serial(address)
    Domain(name=NAME, directory=pebble.directory, home=world.server.state / "dcnr" / "gateway").account_file.unlink()
    until(lambda: world.serial(address) != second)
    assert (pebble.orders, pebble.replacements) == (3, 1)
