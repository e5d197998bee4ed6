"""HTTPS behind the proxies of the guide, and with a certificate that is renewed."""

import asyncio
import io
import json
import ssl

import aiohttp
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from dcnr.base.limits import LIMITS
from dcnr.gateway.middleware import Access
from dcnr.gateway.web_server import tls_context
from tests.gateway.proxies import caddy, free_port, nginx, recipe, write_certificate
from tests.gateway.serving import Model, served

CHAT = "/v1/chat/completions"
HELLO = {"messages": [{"role": "user", "content": "Hi"}]}
PROXIES = pytest.mark.parametrize(
    ("proxy", "language"), [(nginx, "nginx"), (caddy, "caddyfile")], ids=["nginx", "caddy"]
)


def client(port, certificate):
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=certificate))
    return aiohttp.ClientSession(f"https://localhost:{port}", connector=connector)


@pytest.mark.trial
@PROXIES
async def test_a_recipe_passes_on_keys_streams_and_uploads(proxy, language, tmp_path):
    port, (certificate, _), model = free_port(), write_certificate(tmp_path), Model(go_on=asyncio.Event())
    key = {"Authorization": "Bearer own"}
    async with served(model, Access(keys=("own",), hosts=frozenset())) as address, client(port, certificate) as session:
        with proxy(recipe(language), tmp_path, port, address.removeprefix("http://")):
            async with session.post(CHAT, json=HELLO) as response:
                assert response.status == 401
            # The first token arrives while the model waits, and the work ends when the client goes.
            async with session.post(CHAT, json=HELLO | {"stream": True}, headers=key) as response:
                assert b'"content":"H"' in (await response.content.readline()).replace(b" ", b"")
                response.close()
            await model.computes(0)
            model.go_on.set()
            for size, status in ((LIMITS.http_body_bytes, 200), (LIMITS.http_body_bytes + 1, 413)):
                with (tmp_path / "body").open("w+b") as body:
                    body.write(json.dumps(HELLO).encode().ljust(size))
                    body.seek(0)
                    async with session.post(CHAT, data=body, headers=key) as response:
                        assert response.status == status
            # A document may be larger. This gateway has no people, so it reads the body and finds no route.
            document = io.BytesIO(bytes(LIMITS.document_upload_bytes))
            async with session.post("/api/v1/documents/upload", data=document, headers=key) as response:
                assert response.status == 404


@PROXIES
async def test_a_recipe_does_not_open_a_gateway_without_keys(proxy, language, tmp_path):
    port, (certificate, _) = free_port(), write_certificate(tmp_path)
    async with served(Model(), Access()) as address, client(port, certificate) as session:
        with proxy(recipe(language), tmp_path, port, address.removeprefix("http://")):
            async with session.get("/v1/models") as response:
                assert response.status == 401


@pytest.mark.parametrize("name", ["localhost", ""], ids=["sni", "no sni"])
@pytest.mark.parametrize("first", [0, 1], ids=["certificate first", "key first"])
async def test_a_renewed_certificate_is_served_as_soon_as_both_files_fit(first, name, tmp_path, caplog):
    files = write_certificate(tmp_path / "live")
    renewed = write_certificate(tmp_path / "new", rsa.generate_private_key(65537, 2048) if name else None)
    old, new = (ssl.PEM_cert_to_DER_cert(pair[0].read_text()) for pair in (files, renewed))
    trusting = ssl.create_default_context(cadata=old + new)
    trusting.check_hostname, trusting.verify_mode = False, ssl.CERT_NONE

    async def presented():
        port = int(address.rpartition(":")[2])
        reader, writer = await asyncio.open_connection("127.0.0.1", port, ssl=trusting, server_hostname=name)
        found = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.write(b"GET /healthz HTTP/1.0\r\n\r\n")
        assert b"200 OK" in await reader.read()
        writer.close()
        await writer.wait_closed()
        return found

    async with served(Model(), tls=tls_context(*files)) as address:
        assert await presented() == old
        files[first].unlink()
        assert await presented() == old
        content = renewed[first].read_bytes()
        for written in (b"", content[:200], content):
            files[first].write_bytes(written)
            assert [await presented(), await presented()] == [old, old]
        assert caplog.text.count("still serving the previous certificate") == 4
        renewed[1 - first].replace(files[1 - first])
        assert await presented() == new
