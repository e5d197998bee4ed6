"""Which requests are answered, and for how long."""

import asyncio
import json
import socket
from contextlib import ExitStack, closing

import aiohttp
import pytest

from dcnr.base.limits import Limits
from dcnr.cli.gateway import parse_origins
from dcnr.compute.completions.text_stream import TextChunk
from dcnr.errors import UsageError
from dcnr.gateway.middleware import Access, RequestGuard
from dcnr.gateway.monitoring import Metrics
from tests.gateway.serving import Model, asked, events, post, served

CHAT = "/v1/chat/completions"
HELLO = {"messages": [{"role": "user", "content": "Hi"}]}


async def test_a_request_needs_one_of_the_keys():
    async with asked(Model(), Access(keys=("first", "second"))) as session:
        for authorization, expected in (
            (None, 401),
            ("Bearer wrong", 401),
            ("Basic first", 401),
            ("Bearer first", 200),
            ("bearer second ", 200),
        ):
            headers = {} if authorization is None else {"Authorization": authorization}
            async with session.get("/v1/models", headers=headers) as response:
                assert (authorization, response.status) == (authorization, expected)
        async with session.get("/healthz") as response:
            assert await response.json() == {"status": "ok"}


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"Host": "localhost:1"}, 200),
        ({"Host": "[::1]:1"}, 200),
        ({"Host": "host.docker.internal:1"}, 200),
        ({"Host": "example.org"}, 403),
        ({"Host": "example.org:127.0.0.1"}, 403),
        ({"Origin": "http://localhost:3000"}, 200),
        ({"Origin": "https://example.org"}, 403),
        ({"Origin": "http://localhost.example.org"}, 403),
        ({"Origin": "null"}, 403),
    ],
)
async def test_web_pages_of_others_cannot_ask_through_a_browser(headers, status):
    access = Access(hosts=frozenset({"host.docker.internal"}))
    async with asked(Model(), access) as session, session.get("/v1/models", headers=headers) as response:
        assert response.status == status


@pytest.mark.parametrize(
    "header", ["Forwarded", "X-Forwarded-For", "x-forwarded-proto", "X-Real-IP", "Via", "CF-Connecting-IP"]
)
async def test_a_forwarded_request_is_the_owners_only_with_a_key(header):
    for access, key, status in (
        (Access(hosts=frozenset()), "", 401),
        (Access(hosts=frozenset()), "unused", 401),
        (Access(hosts=frozenset(), keys=("own",)), "own", 200),
    ):
        headers = {header: "192.0.2.7"} | ({"Authorization": f"Bearer {key}"} if key else {})
        async with asked(Model(), access) as session, session.get("/v1/models", headers=headers) as response:
            assert response.status == status
            assert status == 200 or "--public-url" in await response.text()


async def test_large_bodies_are_refused_before_they_are_read():
    async def unending():
        while True:
            yield b" " * 1000

    async with asked(Model(), http_body_bytes=5000) as session:
        async with session.post(CHAT, data=b"x" * 5001) as response:
            assert response.status == 413
        # Without a length in the headers.
        async with session.post(CHAT, data=unending()) as response:
            assert response.status == 413
            response.close()


async def test_too_many_requests_are_refused_and_told_to_come_back():
    model = Model(go_on=asyncio.Event())
    async with asked(model, http_requests=2) as session:
        two = [asyncio.create_task(post(session, CHAT, **HELLO)) for _ in range(2)]
        await model.computes(2)
        async with session.post(CHAT, json=HELLO) as response:
            assert (response.status, response.headers["Retry-After"]) == (429, "2")
        model.go_on.set()
        assert [status for status, _ in await asyncio.gather(*two)] == [200, 200]
        assert (await post(session, CHAT, **HELLO))[0] == 200


@pytest.mark.parametrize("stream", [False, True])
async def test_the_work_ends_when_the_client_goes(stream):
    model = Model(go_on=asyncio.Event())
    async with asked(model) as session:
        request = asyncio.create_task(session.post(CHAT, json=HELLO | {"stream": stream, "n": 2}))
        await model.computes(2)
        if stream:
            (await request).close()
        request.cancel()
        await asyncio.wait({request})
        await model.computes(0)


@pytest.mark.trial
async def test_many_streams_at_once():
    model = Model(go_on=asyncio.Event())
    async with (
        served(model) as address,
        aiohttp.ClientSession(address, connector=aiohttp.TCPConnector(limit=0)) as session,
    ):
        streams = [asyncio.create_task(events(session, CHAT, **HELLO)) for _ in range(200)]
        await model.computes(200)
        model.go_on.set()
        assert {(len(found), found[-1]) for found in await asyncio.gather(*streams)} == {(15, "data: [DONE]")}


async def test_comments_keep_a_waiting_stream_open():
    model = Model(says="", go_on=asyncio.Event())
    async with (
        asked(model, http_silence_s=0.01) as session,
        session.post(CHAT, json=HELLO | {"stream": True}) as response,
    ):
        assert await response.content.readline() == b": waiting\n"
        model.go_on.set()
        assert (await response.text()).endswith("data: [DONE]\n\n")


def test_a_keepalive_after_a_choice_has_ended_leaves_its_finish_reason():
    assert TextChunk(text="a", finish="length").merged(TextChunk()).finish == "length"


async def test_what_is_no_request_is_refused():
    async with asked(Model()) as session:
        for data in (b"", b"{", b"[]", b"[" * 100_000, b'{"messages": "\xff"}'):
            async with session.post(CHAT, data=data) as response:
                assert (response.status, (await response.json())["error"]["type"]) == (400, "invalid_request_error")
        async with session.get(CHAT) as response:
            assert response.status == 405
        async with session.get("/v1/nothing") as response:
            assert (response.status, "error" in await response.json()) == (404, True)
        async with session.post("/chat/completions") as response:
            assert (await response.json())["error"]["message"].endswith("begin with /v1")


async def test_figures_for_prometheus():
    async with asked(Model(says="Hi")) as session:
        await post(session, CHAT, **HELLO)
        await events(session, CHAT, **HELLO)
        await post(session, CHAT, messages=[])
        async with session.get("/invented") as response:
            assert response.status == 404
        async with session.get("/metrics") as response:
            lines = (await response.text()).splitlines()
    assert 'dcnr_http_requests_total{path="/v1/chat/completions",status="200"} 2.0' in lines
    assert 'dcnr_http_requests_total{path="/v1/chat/completions",status="400"} 1.0' in lines
    assert 'dcnr_http_requests_total{path="other",status="404"} 1.0' in lines
    assert "dcnr_http_requests_open 1.0" in lines
    assert "dcnr_answer_tokens_total 6.0" in lines
    assert "dcnr_prompt_tokens_cached_total 6.0" in lines
    assert {"dcnr_draft_tokens_total 4.0", "dcnr_draft_tokens_accepted_total 2.0"} <= set(lines)
    assert "dcnr_first_token_seconds_count 2.0" in lines


async def test_a_bug_is_an_error_of_the_server_that_tells_nothing():
    model = Model(fails=AssertionError("a secret"))
    async with served(model) as address, aiohttp.ClientSession(address) as session:
        status, found = await post(session, CHAT, **HELLO)
        async with aiohttp.ClientSession(address) as other, other.get("/metrics") as response:
            counted = [line for line in (await response.text()).splitlines() if line.startswith("dcnr_http_requests_t")]
    assert (status, found["error"]["message"]) == (500, "the gateway has failed, and its log says why")
    assert counted == ['dcnr_http_requests_total{path="/v1/chat/completions",status="500"} 1.0']


async def test_a_client_that_reads_nothing_keeps_no_place():
    ended = []

    async def answer(scope, receive, send):
        try:
            await send({"type": "http.response.start", "status": 200})
        finally:
            ended.append(True)

    async def stall(*_):
        await asyncio.Event().wait()

    messages = [{"type": "http.request", "body": b"{}"}]

    async def receive():
        return messages.pop() if messages else await stall()

    metrics = Metrics(frozenset())
    entrance = RequestGuard(answer, access=Access(), limits=Limits(client_patience_s=0.01), metrics=metrics, routes=())
    async with asyncio.timeout(10):
        await entrance({"type": "http", "path": CHAT, "headers": []}, receive, stall)
    assert (ended, metrics.registry.get_sample_value("dcnr_http_requests_open")) == ([True], 0)


@pytest.mark.parametrize("field", ["chat_template_kwargs", "temperature", "stop", "model", "unknown"])
async def test_deep_nesting_is_refused(field):
    async with asked(Model()) as session:
        for depth in (64, 500, *range(930, 1000, 3)):
            data = json.dumps(HELLO)[:-1] + f', "{field}": {"[" * depth}{"]" * depth}}}'
            async with session.post(CHAT, data=data) as response:
                assert (response.status, "64 levels" in await response.text()) == (400, True)
        assert (await post(session, CHAT, **HELLO, unknown=json.loads("[" * 63 + "]" * 63)))[0] == 200


@pytest.mark.parametrize("variables", [{"extra": "\ud800"}, {"\udfff": 1}, {"a": [{"b": "x\ud800"}]}])
async def test_lone_surrogates_in_template_variables_are_refused(variables):
    async with asked(Model()) as session:
        status, found = await post(session, CHAT, **HELLO, chat_template_kwargs=variables)
    assert (status, found["error"]["param"]) == (400, "chat_template_kwargs")


async def test_streams_are_ascii_and_name_their_charset():
    says = "Grüße\u2028公园\x85"
    async with asked(Model(says=says)) as session, session.post(CHAT, json=HELLO | {"stream": True}) as response:
        assert response.charset == "utf-8"
        lines = (await response.read()).decode("ascii").splitlines()
    chunks = [json.loads(line.removeprefix("data: ")) for line in lines if line and "[DONE]" not in line]
    assert "".join(chunk["choices"][0]["delta"].get("content", "") for chunk in chunks) == says


KEYED = Access(keys=("key",), origins=frozenset({"https://chat.example.org"}))


@pytest.mark.parametrize(
    ("access", "origin", "allowed"),
    [
        (Access(hosts=frozenset()), "http://localhost:3000", True),
        (Access(hosts=frozenset()), "https://chat.example.org", False),
        (Access(hosts=frozenset(), origins=KEYED.origins), "https://chat.example.org", True),
        (Access(hosts=frozenset(), origins=frozenset("*")), "https://example.org", True),
        (KEYED, "https://chat.example.org", True),
        (KEYED, "http://chat.example.org", False),
        (KEYED, "http://localhost:3000", False),
    ],
)
async def test_browsers_call_the_api_from_allowed_origins(access, origin, allowed):
    preflight = {
        "Access-Control-Request-Method": "POST",
        "Access-Control-Request-Headers": "authorization,x-stainless-os",
    }
    async with asked(Model(), access) as session:
        async with session.options(CHAT, headers={"Origin": origin, **preflight}) as response:
            assert response.status == (200 if allowed else 403)
            assert ("--allow-origin" in await response.text()) != allowed
            assert ("authorization" in response.headers.get("Access-Control-Allow-Headers", "")) == allowed
        # Pages must also be able to read errors.
        for key, body in (("key", HELLO), ("key", HELLO | {"stream": True}), ("key", {}), ("wrong", HELLO)):
            async with session.post(
                CHAT, json=body, headers={"Origin": origin, "Authorization": f"Bearer {key}"}
            ) as response:
                assert response.headers.get("Access-Control-Allow-Origin") == (origin if allowed else None)


def test_origins_are_read_as_browsers_send_them():
    given = "HTTPS://Chat.example.org/, http://a:80,https://a:80,http://[::1]:3000,*"
    assert parse_origins(given) == ("https://chat.example.org", "http://a", "https://a:80", "http://[::1]:3000", "*")
    for wrong in ("example.org", "localhost:3000", "https://a/chat", "https://*.a", "http://a:b", "null"):
        with pytest.raises(UsageError, match="SCHEME://HOST"):
            parse_origins(wrong)


class Watched:
    async def states(self, *, keyed):
        yield {}
        await asyncio.Event().wait()


def connect(address):
    return socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])))


async def read(connection):
    connection.setblocking(False)
    try:
        return await asyncio.get_running_loop().sock_recv(connection, 4096)
    except ConnectionResetError:
        return b""


async def test_visitors_that_come_together_keep_their_limit_and_take_no_slot_of_members():
    limits = {"dashboard_viewers": 4, "http_visitor_requests": 8, "http_requests": 2}
    async with served(Model(), KEYED, Watched(), **limits) as address, aiohttp.ClientSession(address) as session:
        with ExitStack() as stack:
            visitors = [stack.enter_context(connect(address)) for _ in range(30)]
            for one in visitors:
                one.sendall(b"GET /api/v1/events HTTP/1.1\r\nHost: x\r\n\r\n")
            assert sorted([(await read(one)).split()[1] for one in visitors]) == [b"200"] * 4 + [b"429"] * 26
            async with session.post(CHAT, json=HELLO, headers={"Authorization": "Bearer key"}) as response:
                assert response.status == 200


@pytest.mark.parametrize(
    "sent",
    [
        b"",
        b"GET /healthz HTTP/1.1\r\n",
        b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\nGET /hea",
        b"POST /tokenize HTTP/1.1\r\nHost: x\r\nContent-Length: 99\r\n\r\n",
    ],
)
async def test_a_connection_without_a_complete_request_is_closed(sent):
    async with served(Model(), KEYED, http_headers_s=0.05) as address:
        with closing(connect(address)) as connection:
            connection.sendall(sent)
            while await read(connection):
                connection.sendall(b"l")  # It cancels uvicorn's own deadline.


async def test_idle_connections_make_room_and_a_slow_answer_has_no_deadline():
    model = Model(go_on=asyncio.Event())
    async with served(model, http_idle_connections=2, http_headers_s=1000) as address:
        with closing(connect(address)) as oldest, closing(connect(address)), closing(connect(address)):
            assert (await read(oldest)).startswith(b"HTTP/1.1 429 ")
            assert await read(oldest) == b""
    async with served(model, http_headers_s=1.0) as address, aiohttp.ClientSession(address) as session:
        request = asyncio.create_task(post(session, CHAT, **HELLO))
        await model.computes(1)
        with closing(connect(address)) as later:
            assert (await read(later)).startswith(b"HTTP/1.1 408 ")
            assert await read(later) == b""
        model.go_on.set()
        assert (await request)[0] == 200
