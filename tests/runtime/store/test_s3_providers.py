"""The S3 store with the ways of other providers, which a server in front of Ceph imitates from their documentation."""

import asyncio
import http.client
import http.server
import math
import threading
import time
from collections import Counter
from contextlib import closing, contextmanager

import pytest

from dcnr.base.limits import LIMITS
from dcnr.compute.datasets.remote.buckets import Buckets
from dcnr.errors import Refused, StoreUnavailable
from dcnr.runtime.store import probe
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.s3 import S3Store
from tests.runtime.store.test_s3_store import answering
from tests.s3_server import keys


class Front(http.server.BaseHTTPRequestHandler):
    """Passes requests on to Ceph, but like Cloudflare R2 only one write a second for each key."""

    def answer(self):
        body, server = self.rfile.read(int(self.headers.get("Content-Length", 0))), self.server
        with server.lock:
            writes, now = self.command in ("PUT", "DELETE"), time.monotonic()
            throttled = writes and now < server.written_at.get(self.path, -math.inf) + 1
            if writes and not throttled:
                server.written_at[self.path] = now
        if throttled:
            self.reply(429, {"Content-Length": "0"}, b"")
            return
        with closing(http.client.HTTPConnection("127.0.0.1", server.target)) as ceph:
            ceph.request(self.command, self.path, body, dict(self.headers))
            response = ceph.getresponse()
            status, data = response.status, response.read()
        headers = {name: value for name, value in response.getheaders() if name != "Transfer-Encoding"}
        if status == 412 and server.ignores_conditions:
            status, headers["ETag"] = 200, '"0"'
        self.reply(status, headers, data)

    def reply(self, status, headers, data):
        self.server.statuses[status] += 1
        self.send_response(status)
        for name, value in (headers | {"Connection": "close"}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_PUT = do_HEAD = do_DELETE = answer  # noqa: N815

    def log_message(self, *_):
        pass


@pytest.fixture(autouse=True)
def _keys(monkeypatch):
    for name, value in keys().items():
        monkeypatch.setenv(name, value)


@pytest.fixture
def bucket(s3):
    return s3.new_bucket()


@contextmanager
def one_write_a_second(s3, *, ignores_conditions=False):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Front) as server:
        server.socket.listen(64)
        server.target, server.ignores_conditions = s3.port, ignores_conditions
        server.lock, server.written_at, server.statuses = threading.Lock(), {}, Counter()
        server.url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()


@pytest.mark.trial
async def test_a_store_opens_and_keeps_its_lease_with_one_write_a_second(s3, bucket, monkeypatch):
    monkeypatch.setattr(probe, "ROUNDS", 1)
    with one_write_a_second(s3) as server:
        store = await open_store(f"s3://{bucket}/p", {"AWS_ENDPOINT_URL": server.url})
        assert server.statuses.pop(429) >= probe.CREATORS - 1
        for renewal in (b"1", b"2", b"3"):
            await store.put_hint("orchestrators/a/beat", renewal)
            assert await store.get("orchestrators/a/beat") == renewal
        assert 429 not in server.statuses


@pytest.mark.trial
async def test_a_limit_of_writes_does_not_pass_for_conditional_writes(s3, bucket):
    refusal = pytest.raises(StoreUnavailable, match=r"has no conditional writes \(it ignores If-None-Match")
    with one_write_a_second(s3, ignores_conditions=True) as server, refusal:
        await open_store(f"s3://{bucket}/p", {"AWS_ENDPOINT_URL": server.url})


def test_a_server_that_refuses_the_condition_is_asked_once():
    """Backblaze B2 is reported to answer so."""
    with answering(501, "<Error><Code>NotImplemented</Code></Error>", then=(200, "")) as port:
        store = S3Store("bucket", None, f"http://127.0.0.1:{port}", LIMITS)
        with pytest.raises(StoreUnavailable, match=r"has no conditional writes \(it refuses .* such as Amazon S3"):
            asyncio.run(store.create("a", b""))


@pytest.mark.parametrize(
    ("status", "body", "region"),
    [
        (301, "<Code>PermanentRedirect</Code>", "the one that the provider shows"),
        (400, "<Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region>", "eu-west-1"),
        (400, "<Code>IllegalLocationConstraintException</Code>", "the one that the provider shows"),
        (400, "<Code>InvalidRegionName</Code>", "the one that the provider shows"),
    ],
)
def test_a_wrong_region_is_named_with_its_remedy(status, body, region):
    with answering(status, f"<Error>{body}</Error>") as port:
        environment = keys() | {"AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}"}
        remedy = f"bucket club is in another region: set AWS_REGION to {region}"
        with pytest.raises(StoreUnavailable, match=remedy):
            asyncio.run(open_store("s3://club/p", environment))
        with pytest.raises(StoreUnavailable, match=remedy):
            asyncio.run(S3Store("club", None, environment["AWS_ENDPOINT_URL"], LIMITS).create("a", b""))
        for uri in ("s3://club/table.csv", "s3://club/tables/"):
            with pytest.raises(Refused, match="another region: set AWS_REGION"):
                Buckets(environment, LIMITS).open(uri)
