"""The guide's recipes for one name, with the real proxies in front of gateways that die, freeze or answer 503."""

import asyncio
import io
import re
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people.directory import KEY_PREFIX, key_sha256
from dcnr.errors import Unavailable
from dcnr.gateway.middleware import Access
from dcnr.gateway.web_server import tls_context
from dcnr.protocol import messages as m
from tests.gateway.proxies import GUIDE, NAME, failover_recipe, free_port, write_certificate
from tests.gateway.serving import Model, served
from tests.gateway.test_https import CHAT, HELLO, PROXIES, client

KEY = f"{KEY_PREFIX}ada"
ADA = {"Authorization": f"Bearer {KEY}"}
LARGE = HELLO | {"user": "x" * 200_000}
"""A request whose body nginx keeps in a file."""


class Orchestrator:
    """Knows one person, unless it is away."""

    away = False

    async def expect(self, message, kind):
        if self.away:
            raise Unavailable("no orchestrator answers")
        ada = m.PersonInfo(
            person="ada", name="Ada", key_sha256=key_sha256(KEY), added_unix_s=0, named=False, machines=(), flops=0
        )
        return m.PersonList(people=(ada,), url="")

    async def document(self, message):
        raise Unavailable("review waits for the store")


def certified(home):
    """Makes a gateway's certificate with the guide's command, and appends it to those that the proxy trusts."""
    home.mkdir()
    command = re.search(r"openssl req.*?cert\.pem", GUIDE.read_text(), re.DOTALL)[0].replace("\\\n", "")
    subprocess.run(command.split(), cwd=home, check=True, capture_output=True)
    with (home.parent / "gateways.pem").open("ab") as trusted:
        trusted.write((home / "cert.pem").read_bytes())
    return home


@asynccontextmanager
async def gateway(home, model, orchestrator=None):
    access, tls = Access(keys=("own",), public_url=f"https://{NAME}"), tls_context(home / "cert.pem", home / "key.pem")
    async with served(model, access, calls=orchestrator or Orchestrator(), tls=tls) as address:
        yield address.removeprefix("http://")


@asynccontextmanager
async def one_name(proxy, language, folder, founder):
    """Yields a client of the proxy, and the first standby's model and lifetime. That model waits after its first token."""
    port, (certificate, _), model = free_port(), write_certificate(folder), Model(says="first", go_on=asyncio.Event())
    async with AsyncExitStack() as lifetime, gateway(certified(folder / "second"), Model(says="second")) as second:
        first = await lifetime.enter_async_context(gateway(certified(folder / "first"), model))
        with proxy(failover_recipe(language, [founder, first, second], folder / "gateways.pem"), folder, port):
            async with client(port, certificate) as session:
                yield session, model, lifetime


async def answer(session):
    """Returns the answer to a chat, or the status of its refusal."""
    async with session.post(CHAT, json=LARGE, headers=ADA) as response:
        return (await response.json())["choices"][0]["message"]["content"] if response.ok else response.status


@PROXIES
@pytest.mark.trial(long=True)
@pytest.mark.parametrize("fault", ["SIGKILL", "SIGSTOP"])
async def test_a_standby_streams_when_the_founder_is_dead_or_frozen(proxy, language, fault, tmp_path):
    command = [sys.executable, "-m", __name__, certified(tmp_path / "founder")]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=GUIDE.parents[2]) as founder:  # noqa: ASYNC220
        try:
            async with one_name(proxy, language, tmp_path, founder.stdout.readline().strip()) as (
                session,
                model,
                first,
            ):
                assert await answer(session) == "founder"
                founder.send_signal(getattr(signal, fault))
                async with session.post(CHAT, json=LARGE | {"stream": True}, headers=ADA) as response:
                    assert b'"content":"f"' in (await response.content.readline()).replace(b" ", b"")
                model.go_on.set()
                assert [await answer(session), await answer(session)] == ["first", "first"]
                await first.aclose()
                assert await answer(session) == "second"
        finally:
            founder.kill()


@PROXIES
@pytest.mark.trial
async def test_the_proxy_has_the_body_limits_of_the_gateway(proxy, language, tmp_path):
    limits = {CHAT: LIMITS.http_body_bytes, "/api/v1/documents/upload": LIMITS.document_upload_bytes}
    async with one_name(proxy, language, tmp_path, f"127.0.0.1:{free_port()}") as (session, _, _):
        async with session.get("/v1/models") as response:  # It has no Content-Length.
            assert response.status == 401
        for path, limit in limits.items():
            async with session.post(path, data=io.BytesIO(bytes(limit)), headers=ADA) as response:
                assert response.status in (400, 404)
            # Without a key, a gateway would answer 401.
            async with session.post(path, data=io.BytesIO(bytes(limit + 1))) as response:
                assert response.status == 413
            async with session.post(path, data=io.BytesIO(bytes(limit + 100)), chunked=True, headers=ADA) as response:
                assert response.status == 413


@PROXIES
@pytest.mark.trial
async def test_a_gateway_without_an_orchestrator_is_passed_over(proxy, language, tmp_path):
    orchestrator = Orchestrator()
    orchestrator.away = True
    async with (
        gateway(certified(tmp_path / "founder"), Model(says="founder"), orchestrator) as founder,
        one_name(proxy, language, tmp_path, founder) as (session, model, _),
    ):
        model.go_on.set()
        is_checked = language != "caddyfile"
        while not is_checked:  # Caddy asks the founder until its first health check has ended.
            async with session.get("/v1/models", headers=ADA) as response:
                is_checked = response.status != 503
        assert await answer(session) == "first"


@PROXIES
@pytest.mark.trial(long=True)
async def test_a_client_learns_why_every_standby_refuses(proxy, language, tmp_path):
    async with one_name(proxy, language, tmp_path, f"127.0.0.1:{free_port()}") as (session, _, _):
        for _ in range(3):  # After the first request, nginx skips the founder.
            async with session.post("/api/v1/review", json={}, headers=ADA) as response:
                assert (response.status, "review waits" in await response.text()) == (503, True)


async def _founder(home):
    async with gateway(home, Model(says="founder")) as address:
        print(address, flush=True)  # noqa: T201
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(_founder(Path(sys.argv[1])))
