"""A real gateway answers from documents, on a trusted and an untrusted PNode."""

import asyncio
import json
from http import HTTPStatus
from itertools import pairwise
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.huggingface import read_pretrained
from dcnr.runtime.supervisor import LocalNetwork
from tests import small_qwen3
from tests.waiting import until

POOL = DocumentText(name="pool", title="", source_sha256="", passages=(Passage(title="", text="The pool opens at 7."),))


async def add_document(address):
    async with dcnr.AsyncClient(address) as net:
        await net.add_document(POOL)


@pytest.mark.timeout(200)
def test_the_charter_keeps_passages_from_an_untrusted_pnode_and_the_prefix_cache_survives(tmp_path, monkeypatch):
    monkeypatch.setattr(small_qwen3, "POSITIONS", 680)  # With room for the setting.
    options = {"untrusted": {1: ""}, "gateway": ("--listen", "127.0.0.1:0")}
    with LocalNetwork(tmp_path / "network", 2, 1, **options) as local, dcnr.connect(local.address) as net:
        trusted, untrusted = (child.peer for child in local.pnodes)
        net.drain(trusted)
        net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        net.promote("base")
        asyncio.run(add_document(local.address))

        def run(*words):
            done = CliRunner().invoke(app, [*words, "--network", local.address])
            assert done.exit_code == 0, done.output
            return done.stdout

        person = json.loads(run("people", "add", "Ana", "--json"))
        key = next(tmp_path.rglob("api-keys")).read_text().strip()  # Unlike a personal key, it has no rate limit.
        headers = {"Authorization": f"Bearer {key}"}
        messages = [{"role": "user", "content": "Pool?"}]

        def ask(model="current+documents"):
            body = {"model": model, "messages": messages, "max_tokens": 2, "truncation": "auto"}
            request = Request(f"{person['base_url']}/chat/completions", json.dumps(body).encode(), headers)
            try:
                response = urlopen(request)
            except HTTPError as error:
                if error.code != HTTPStatus.SERVICE_UNAVAILABLE:
                    raise
                response = error
            with response:
                return json.load(response)

        reply = ask()
        assert (reply["uncertified"], len(reply["sources"])) == ([untrusted], 1)
        run("charter", "propose", "--trusted-documents")
        assert "only untrusted PNodes serve 'current'" in ask()["error"]["message"]
        assert ask("current")["uncertified"] == [untrusted]
        net.drain(trusted, on=False)
        until(lambda: "error" not in ask())

        replies = []
        for number in range(30):
            replies.append(ask())
            messages += [{"role": "assistant", "content": str(number)}, messages[0]]
    assert all(reply["sources"] and "uncertified" not in reply for reply in replies)
    kept = []
    for earlier, later in pairwise(replies[1:]):
        if earlier["omitted_messages"] == later["omitted_messages"]:
            kept.append((earlier["usage"], later["usage"]))
    assert 23 <= len(kept) < 28
    last_message = replies[0]["usage"]["prompt_tokens"]  # With its passage.
    for earlier, later in kept:
        assert later["prompt_tokens_details"]["cached_tokens"] >= earlier["prompt_tokens"] - last_message > 0
