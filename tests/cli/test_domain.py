"""The options, rights and schedule of ``--domain``. ``tests/e2e/test_domain.py`` has those with an authority."""

import re
import subprocess
from types import SimpleNamespace

import pytest

from dcnr.base.platform import processes
from dcnr.cli import domain
from dcnr.cli.service.unit import unit_text
from dcnr.errors import Unavailable, UsageError
from dcnr.gateway.https.schedule import Validity, order_wait_s
from dcnr.gateway.links import invite_addresses
from dcnr.orchestrator.community.domains import Domains
from dcnr.protocol.messages import DomainState
from tests.cli.test_service import defined, tools  # noqa: F401
from tests.cli.test_usage import dcnr
from tests.llama_cpp import program

OPTIONS = "--domain", "chat.club.test", "--acme-directory", "https://authority.test/dir"
DAY_S = 86400


@pytest.fixture
def account(tools, monkeypatch):  # noqa: F811
    """Sets what this account and its machine have."""

    def having(*rights):
        monkeypatch.setattr(processes, "is_root", lambda: "root" in rights)
        monkeypatch.setattr(domain, "_may_bind", lambda: "ports" in rights)
        (tools / "failing").write_text("" if "systemd" in rights else "Version\n")
        (tools / "sudo").write_text(f"#!/bin/sh\nexit {0 if 'sudo' in rights else 1}\n")
        (tools / "sudo").chmod(0o755)

    return having


def test_a_name_is_read_as_a_browser_reads_it():
    assert domain.parse_domain(" HTTPS://Chat.Club.test./ ") == "chat.club.test"
    assert domain.parse_domain("Fußball.test") == domain.parse_domain("xn--fuball-cta.test") == "xn--fuball-cta.test"
    for wrong in ("", "club", "192.0.2.1", "*.a.test", "a.test:443", "a.test/b", "../a.test", "a b.test", "a." * 200):
        with pytest.raises(UsageError, match="expected a domain name"):
            domain.parse_domain(wrong)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("gateway", *OPTIONS), "add --accept-terms"),
        (("service", "install", "standby", *OPTIONS), "add --accept-terms"),
        (("gateway", *OPTIONS, "--tls-cert", "c.pem"), "leave out --tls-cert"),
        (("standby", *OPTIONS, "--public-url", "https://b.test"), "leave out --public-url"),
        (("standby", *OPTIONS, "--http", "0.0.0.0:8443"), "leave out the address 0.0.0.0:8443"),
        (("gateway", *OPTIONS[:-1], "http://authority.test"), "expected an https:// URL"),
    ],
)
def test_wrong_usage_is_refused_with_the_remedy(account, words, message):
    account("ports")
    result = dcnr(*words)
    assert (result.exit_code, message in result.stderr) == (2, True), result.output


def test_the_rights_decide_on_the_kind_of_service_or_the_remedy(account):
    for rights, system in [("systemd sudo", True), ("systemd ports", False), ("sudo ports", False)]:
        account(*rights.split())
        assert domain.needs_system_service() == system
    for rights, remedy in [
        ("systemd", "cannot use sudo.*sysctl"),
        ("sudo", "no systemd.*sysctl"),
        ("root systemd ports", "adduser"),
    ]:
        account(*rights.split())
        with pytest.raises(Unavailable, match=remedy):
            domain.needs_system_service()
    assert "adduser" in dcnr("service", "install", "--system", "gateway", *OPTIONS).stderr


@pytest.mark.parametrize("command", ["gateway", "standby"])
def test_a_system_unit_may_bind_the_ports_and_nothing_else(account, command, tmp_path):
    def rights(service, user):
        return re.findall(r"(?m)^(?:User|\w*Capabilit\w*)=.*", unit_text(service, user))

    account("systemd", "sudo")
    service, unit = defined("--system", command, *OPTIONS, "--accept-terms"), tmp_path / "dcnr.service"
    assert rights(service, 1000) == [
        "User=1000",
        "CapabilityBoundingSet=CAP_NET_BIND_SERVICE",
        "AmbientCapabilities=CAP_NET_BIND_SERVICE",
    ]
    assert rights(service, None) == ["CapabilityBoundingSet="]
    assert rights(defined("--system", command), 1000) == ["User=1000", "CapabilityBoundingSet="]
    unit.write_text(unit_text(service, 1000))
    subprocess.run(
        [program("systemd-analyze"), "security", "--offline=true", "--threshold=25", unit],
        capture_output=True,
        check=True,
    )


@pytest.mark.parametrize("lifetime_s", [90 * DAY_S, 6 * DAY_S])
def test_retries_slow_down_and_all_fit_into_the_limits(lifetime_s):
    validity = Validity(begins=0, expires=lifetime_s)
    now, pause_s, orders = validity.renewal, 0, []
    while now < validity.expires:
        if not order_wait_s(orders, now):
            orders.append(now)
        pause_s = validity.backoff_s(pause_s)
        now += pause_s
    assert [at - lifetime_s * 2 / 3 for at in orders[:4]] == [0, 60, 180, 420]
    assert orders[4] - orders[0] >= 3600
    assert validity.expires - orders[-1] <= 6 * 3600


def test_a_crash_loop_places_twelve_orders_a_day():
    orders = []
    for now in range(0, 2 * DAY_S, 30):
        if not order_wait_s(orders, now):
            orders.append(now)
    assert len(orders) == 24
    assert order_wait_s(orders, -1) == 0  # The clock was set back.


def test_an_orchestrator_keeps_few_reports_and_forgets_gateways_that_have_ended():
    domains = Domains()
    for now in range(100):
        last = domains.report(DomainState(name=f"{now}.test", expires_unix_s=1, problem="x" * 10000), now)
    assert (len(domains.states(100)), len(last.problem)) == (32, 600)
    assert domains.states(218) == (last,)


@pytest.mark.parametrize(
    ("addresses", "added"),
    [
        (["10.0.0.4:7"], ["chat.example.org:7"]),
        (["10.0.0.4:7", "[2001:db8::4]:7"], ["chat.example.org:7"]),
        (["10.0.0.4:7", "203.0.113.4:7"], ["chat.example.org:7"]),
        (["127.0.0.1:7"], []),
    ],
)
def test_an_invite_names_the_domain_and_then_the_addresses(addresses, added):
    domain = DomainState(name="chat.example.org", expires_unix_s=0.0, problem="")
    assert invite_addresses(addresses, SimpleNamespace(domains=[domain], standbys=()), ()) == (*added, *addresses)
