"""When a gateway renews its certificate. A local server gives the renewal information (RFC 9773) and the refusals that Pebble 2.4 lacks."""

import asyncio
import json
import threading
import time
from datetime import UTC, datetime, timedelta, timezone
from email.utils import format_datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import Mock

import josepy
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from dcnr.errors import Unavailable
from dcnr.gateway.https import authority, certificate, schedule
from dcnr.gateway.https.domain import Domain
from dcnr.gateway.https.schedule import RenewalSchedule, Validity

HOUR_S, DAY_S = 3600, 86400
# The example of the RFC's section 4.1.
KEY_IDENTIFIER, SERIAL = bytes.fromhex("69885B6B87464041E1B37B847BA0AE2CDE01C8D4"), 0x87654321
CERTIFICATE_ID = "aYhba4dGQEHhs3uEe6CuLN4ByNQ.AIdlQyE"
INFO_PATH = f"/info/{CERTIFICATE_ID}"


def in_days(days):
    return datetime.now(UTC) + timedelta(days=days)


def window(start_days, end_days):
    return {"suggestedWindow": {"start": in_days(start_days).isoformat(), "end": in_days(end_days).isoformat()}}


def validity(days_left):
    return Validity(begins=in_days(days_left - 90).timestamp(), expires=in_days(days_left).timestamp())


class Pages(BaseHTTPRequestHandler):
    def do_GET(self):
        page = self.server.pages.get(self.path)
        self.send_response(503 if page is None else 200)
        self.send_header("Retry-After", str(HOUR_S))
        self.end_headers()
        self.wfile.write(json.dumps(page).encode())

    def do_HEAD(self):
        self.reply(200, {}, None)

    def do_POST(self):
        """Creates an account, or refuses an order with the next of ``server.refusals``."""
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/account":
            self.reply(201, {"Location": f"{self.server.url}/account/1"}, {"status": "valid"})
            return
        self.server.orders.append(json.loads(josepy.decode_b64jose(message["payload"])))
        status, code, headers = self.server.refusals.pop(0)
        self.reply(status, headers, {"type": f"urn:ietf:params:acme:error:{code}", "detail": code})

    def reply(self, status, headers, body):
        self.send_response(status)
        for name, value in (headers | {"Replay-Nonce": "bm9uY2U"}).items():
            self.send_header(name, value)
        self.end_headers()
        if body:
            self.wfile.write(json.dumps(body).encode())


@pytest.fixture
def server():
    with HTTPServer(("127.0.0.1", 0), Pages) as server:
        server.url = f"http://127.0.0.1:{server.server_port}"
        server.pages = {"/dir": {"renewalInfo": f"{server.url}/info"}}
        server.pages["/dir"] |= {f"new{name}": f"{server.url}/{name.lower()}" for name in ("Nonce", "Account", "Order")}
        server.orders, server.refusals = [], []
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def managed(server, tmp_path, monkeypatch):
    """A certificate with 80 of its 90 days left, whose self-check fails and whose orders succeed."""
    domain = Domain(name="club.test", directory=f"{server.url}/dir", home=tmp_path)
    key_pem, name = authority.new_key(), x509.Name.from_rfc4514_string("CN=club.test")
    key = serialization.load_pem_private_key(key_pem, None)
    builder = x509.CertificateBuilder().issuer_name(name).subject_name(name).public_key(key.public_key())
    builder = builder.serial_number(SERIAL).not_valid_before(in_days(-10)).not_valid_after(in_days(80))
    builder = builder.add_extension(x509.AuthorityKeyIdentifier(KEY_IDENTIFIER, None, None), critical=False)
    chain = builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    domain.folder.mkdir(parents=True)
    domain.certificate_file.write_bytes(key_pem + chain)
    monkeypatch.setattr(certificate, "self_check", Mock(side_effect=Unavailable("false alarm")))
    managed = certificate.ManagedCertificate(domain, [].append)
    managed._schedule, managed._order = RenewalSchedule(managed._load()), Mock(return_value=validity(90))
    return managed


async def problems(managed, attempts):
    """Runs the renewals, and returns the problem that is reported after each attempt."""
    renewals, reported = asyncio.create_task(managed._keep_renewed()), []
    for _ in range(attempts):
        await managed.changed.wait()
        managed.changed.clear()
        reported.append(managed.state.problem)
    assert renewals.cancel()
    await asyncio.wait([renewals])
    return reported


@pytest.mark.parametrize(("days_left", "problem"), [(20, "false alarm"), (10, "")])
async def test_the_self_check_delays_a_renewal_only_at_first(managed, days_left, problem):
    managed._schedule = RenewalSchedule(validity(days_left))
    assert await problems(managed, 1) == [problem]


async def test_an_unexpected_error_is_reported_and_retried(managed, monkeypatch):
    monkeypatch.setattr(schedule, "_RETRY_FIRST_S", 0.001)
    managed._schedule = RenewalSchedule(validity(10))
    managed._order.side_effect = RuntimeError("a bug of the library"), validity(90)
    first, second = await problems(managed, 2)
    assert "a bug of the library" in first
    assert not second


async def test_a_revoked_certificate_is_renewed_at_once_but_not_in_a_loop(managed, server):
    server.pages[INFO_PATH] = window(-2, -1)
    assert await problems(managed, 1) == [""]
    assert managed.state.expires_unix_s == managed._order.return_value.expires
    await managed._ask_for_advice()
    assert round((managed._schedule.order_at - time.time()) / HOUR_S) == 6


@pytest.mark.parametrize(
    ("pages", "order_in_days", "ask_in_hours"),
    [
        pytest.param({INFO_PATH: window(5, 5.1)}, 5, 1, id="early"),
        pytest.param({INFO_PATH: window(55, 55.1)}, 55, 1, id="late"),
        pytest.param({INFO_PATH: window(100, 101)}, 65, 1, id="after the expiry"),
        pytest.param({INFO_PATH: {"suggestedWindow": []}}, 50, 0, id="malformed"),
        pytest.param({}, 50, 1, id="server error"),
        pytest.param({"/dir": {}}, 50, 6, id="no ARI"),
    ],
)
async def test_the_authority_says_when_to_renew_and_to_ask_again(managed, server, pages, order_in_days, ask_in_hours):
    server.pages |= pages
    await managed._ask_for_advice()
    assert round((managed._schedule.order_at - time.time()) / DAY_S) == order_in_days
    assert round((managed._schedule.ask_at - time.time()) / HOUR_S) == ask_in_hours
    assert not managed.state.problem


def started_again(managed):
    """The same certificate in a new process, which places real orders and is due for an urgent renewal."""
    again = certificate.ManagedCertificate(managed.domain, [].append)
    again._schedule = RenewalSchedule(validity(10))
    return again


@pytest.mark.parametrize(
    ("has_ari", "refusal", "replaces"),
    [
        (True, (409, "alreadyReplaced", {}), [CERTIFICATE_ID, None]),
        (True, (403, "unauthorized", {}), [CERTIFICATE_ID, None]),
        (True, (429, "rateLimited", {"Retry-After": "60"}), [CERTIFICATE_ID]),
        (False, (403, "unauthorized", {}), [None]),
    ],
)
async def test_an_order_names_the_certificate_unless_that_is_refused(managed, server, has_ari, refusal, replaces):
    if not has_ari:
        del server.pages["/dir"]["renewalInfo"]
    server.refusals = [refusal, (403, "caa", {})]
    await started_again(managed)._renew()
    assert [order.get("replaces") for order in server.orders] == replaces
    assert all(order["identifiers"] == [{"type": "dns", "value": "club.test"}] for order in server.orders)


@pytest.mark.parametrize(("form", "hours", "obeyed_hours"), [("seconds", 3, 3), ("date", 9, 9), ("seconds", 900, 24)])
async def test_no_order_comes_before_the_time_that_a_refusal_names(managed, server, form, hours, obeyed_hours):
    date = format_datetime(in_days(hours / 24).astimezone(timezone(timedelta(hours=2))))
    server.refusals = [(429, "rateLimited", {"Retry-After": date if form == "date" else str(hours * HOUR_S)})]
    for process in (started_again(managed), started_again(managed)):
        await process._renew()
        assert round((process._schedule.order_at - time.time()) / HOUR_S) == obeyed_hours
        assert "rateLimited" in process.state.problem
    assert len(server.orders) == 1


def test_advice_overrides_neither_the_backoff_nor_the_bounds_of_polling():
    plan, now = RenewalSchedule(Validity(begins=0, expires=90 * DAY_S)), DAY_S
    plan.order_failed(now)
    for ask_again, pause_s in ((0, 60), (30 * DAY_S, DAY_S)):
        plan.advised(0, ask_again, now)
        assert (plan.order_at, plan.ask_at) == (now + 60, now + pause_s)
    for minutes in (1, 2, 4, 8, 16, 32, 64, 128, 256, 360, 360):
        plan.ask_failed(now)
        assert plan.ask_at == now + 60 * minutes
