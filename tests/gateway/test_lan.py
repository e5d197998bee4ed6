"""HTTPS with a community's own certificate, and what its port tells other machines in clear text."""

import asyncio
import ssl
from contextlib import asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import aiohttp
import pytest
from cryptography import x509

from dcnr.base.limits import Limits
from dcnr.errors import Unavailable
from dcnr.gateway import plain_port
from dcnr.gateway.https import lan, own_authority
from dcnr.gateway.https.lan import LanHttps
from dcnr.gateway.metrics_endpoint import MetricsEndpoint
from dcnr.gateway.web_server import listening, with_https
from tests.gateway.serving import Model, served
from tests.gateway.test_people import Watched
from tests.gateway.test_siblings import EXPOSED, FIRST, two_servers

KEY = {"Authorization": "Bearer operator"}
HOME, MOVED = "192.168.1.5", "192.168.178.20"


@pytest.fixture
def from_afar(monkeypatch):
    """The clients of this process count as other machines."""
    monkeypatch.setattr(plain_port, "_is_from_loopback", lambda scope: False)


def handshake(context, root, host):
    """Returns the certificate that a server shows to a client which trusts only ``root``. Raises ``SSLCertVerificationError``."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = ssl.create_default_context(cadata=root).wrap_bio(down, up, server_hostname=host)
    for end in 2 * (client, context.wrap_bio(up, down, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return x509.load_der_x509_certificate(client.getpeercert(binary_form=True))


def shown(home, address, root, host=None):
    """The certificate of a server that has just started."""
    return handshake(LanHttps(home, names=["club.lan"], community=True).context_at(address), root, host or address)


def test_a_certificate_outlasts_restarts_and_other_addresses_and_meets_apples_rules(tmp_path):
    own = LanHttps(tmp_path, names=["club.lan"], community=True)
    root, root_of_name = own.root("", HOME), own.root("club.lan", HOME)
    first, named = shown(tmp_path, HOME, root), shown(tmp_path, HOME, root_of_name, "club.lan")
    assert shown(tmp_path, MOVED, root) != first
    assert shown(tmp_path, MOVED, root_of_name, "club.lan") == named
    assert shown(tmp_path, f"::ffff:{HOME}", root, HOME) == first
    assert first.not_valid_after_utc - first.not_valid_before_utc <= timedelta(days=825)
    assert [*first.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value] == [x509.OID_SERVER_AUTH]


def test_an_expiring_or_damaged_certificate_is_replaced_under_the_same_root(tmp_path, monkeypatch):
    own = LanHttps(tmp_path, community=True)
    with monkeypatch.context() as past:
        past.setattr(lan, "datetime", SimpleNamespace(now=lambda zone: datetime.now(zone) - timedelta(days=900)))
        root = own.root("", HOME)
    renewed = handshake(own.context_at(HOME), root, HOME)
    (tmp_path / "https" / f"server-{HOME}.pem").write_text("damaged")
    assert shown(tmp_path, HOME, root) != renewed


@pytest.mark.parametrize(
    ("host", "other"),
    [(HOME, "example.org"), (HOME, "10.0.0.1"), (HOME, "2001:db8::1"), ("dev", "bank.dev"), ("dev", "192.168.1.1")],
)
def test_a_stolen_key_vouches_for_no_other_site(tmp_path, host, other):
    authority = own_authority.new_authority(own_authority.scope_of(host))
    (tmp_path / "other.pem").write_bytes(own_authority.issue(authority, other, datetime.now(UTC)))
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tmp_path / "other.pem")
    with pytest.raises(ssl.SSLCertVerificationError, match="subtree violation"):
        handshake(context, own_authority.root_of(authority).decode(), other)
    # Some phones ignore the constraints of a root, so the only stored key is that of a constrained intermediate.
    intermediate, root = x509.load_pem_x509_certificates(authority)
    assert authority.count(b"BEGIN PRIVATE KEY") == 1
    assert intermediate.public_key() != root.public_key()
    assert intermediate.extensions.get_extension_for_class(x509.NameConstraints).critical


@asynccontextmanager
async def gateway(own, **limits):
    async with served(Model(), EXPOSED, Watched(), own=own, **limits) as url, aiohttp.ClientSession() as session:
        yield url, session


async def status_of(session, url):
    async with session.get(url, headers=KEY) as response:
        return response.status


async def follow_refusal(session, url):
    """Returns the text that a client gets by the advice of the plain port."""
    async with session.get(url, headers=KEY, allow_redirects=False) as response:
        error = (await response.json())["error"]
    assert (response.status, error["code"]) == (403, "https_required")
    assert error["url"] in error["message"]
    async with session.get(error["message"].partition("save ")[2].split()[0]) as response:
        assert await response.text() == error["certificate"]
    trust = ssl.create_default_context(cadata=error["certificate"])
    async with session.get(error["url"], headers=KEY, ssl=trust, raise_for_status=True) as response:
        return await response.text()


async def test_a_program_on_the_plain_port_gets_the_new_url_and_the_certificate(tmp_path, from_afar):
    async with gateway(LanHttps(tmp_path, community=True)) as (url, session):
        assert "owner/small" in await follow_refusal(session, f"{url}/v1/models")
        assert "dcnr_http_requests" in await follow_refusal(session, f"{url}/metrics")
        for method, path, headers in (
            ("POST", "/v1/completions", KEY),
            ("POST", "/api/v1/cookie/key", {"Origin": url}),
            ("POST", "/", {"Host": "a:b:/"}),
            ("GET", "/", {"X-Forwarded-For": HOME}),
        ):
            async with session.request(method, url + path, headers=headers) as response:
                assert (await response.json())["error"]["code"] == "https_required", path
        async with session.get(url) as response:
            assert "certificate.js" in await response.text()


async def test_this_machine_keeps_plain_http(tmp_path):
    async with gateway(LanHttps(tmp_path, community=True)) as (url, session):
        assert await status_of(session, f"{url}/v1/models") == 200


async def test_plain_http_is_only_served_while_the_network_is_known_to_be_no_community(
    tmp_path, from_afar, monkeypatch
):
    monkeypatch.setattr(lan, "LIMITS", Limits(http_silence_s=0.01))
    monkeypatch.setattr(lan, "_RETRY_S", 0)
    monkeypatch.setattr(lan, "_RECHECK_S", 0)
    own, replies = LanHttps(tmp_path), asyncio.Queue()

    async def status():
        community = await replies.get()
        replies.task_done()
        if community is None:
            raise Unavailable("no orchestrator answers")
        return SimpleNamespace(community=community)

    async with own.following(SimpleNamespace(status=status)), gateway(own) as (url, session):
        for community, expected in ((None, 503), ("", 200), ("c", 403)):
            assert not (tmp_path / "https").exists()
            replies.put_nowait(community)
            await replies.join()
            assert await status_of(session, f"{url}/v1/models") == expected
    assert await LanHttps(tmp_path).is_required(), "the next start needs no orchestrator"


async def test_failed_and_stalled_handshakes_leave_no_connection(tmp_path, caplog):
    async with gateway(LanHttps(tmp_path, community=True), http_headers_s=0.1) as (url, session):
        with pytest.raises(aiohttp.ClientConnectorCertificateError):
            await session.get(url.replace("http:", "https:"))
        reader, writer = await asyncio.open_connection("127.0.0.1", int(url.rpartition(":")[2]))
        writer.write(b"\x16\x03")
        assert b"408" in await reader.read()
        writer.close()
    assert "graceful shutdown exceeded" not in caplog.text, "the server has waited for a connection that has ended"


async def test_a_communitys_metrics_need_https_beyond_loopback(tmp_path, from_afar):
    async def collect():
        return []

    with listening("127.0.0.1:0") as listener:
        endpoint = MetricsEndpoint(listener=listener, keys=("operator",), home=tmp_path)
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/metrics"
        async with endpoint.duplicate().serving(collect, community=True), aiohttp.ClientSession() as session:
            await follow_refusal(session, url)
        async with endpoint.serving(collect, community=False), aiohttp.ClientSession() as session:
            assert await status_of(session, url) == 200


@pytest.mark.parametrize(
    ("url", "port", "expected"),
    [
        ("http://two:8000", 8000, "https://two:8000"),
        ("http://[fd07::1]", 80, "https://[fd07::1]:80"),
        ("http://proxy.lan", 8000, "http://proxy.lan"),
        ("", 8000, ""),
    ],
)
def test_a_public_url_becomes_https_if_it_leads_to_the_gateways_port(url, port, expected):
    assert with_https(url, f"0.0.0.0:{port}") == expected


@pytest.mark.parametrize(("headers", "is_in_lan"), [({}, True), ({"X-Forwarded-For": "203.0.113.9"}, False)])
async def test_the_visitors_of_a_proxy_do_not_learn_the_addresses_in_its_lan(tmp_path, headers, is_in_lan):
    own, calls = LanHttps(tmp_path, community=True), two_servers(FIRST, f"https://{HOME}:8000")
    trust = ssl.create_default_context(cadata=own.root("", "127.0.0.1"))
    async with (
        served(Model(), EXPOSED, Watched(), calls, own=own) as url,
        aiohttp.ClientSession() as session,
        session.get(url.replace("http:", "https:"), headers=headers, ssl=trust) as response,
    ):
        page = await response.text()
    assert (HOME in page, "data-own-certificate" in page) == (is_in_lan, is_in_lan)
