"""A real gateway answers from documents, on trusted PNodes and those of members, and never on a guest's."""

import asyncio
import json
from itertools import pairwise
from urllib.request import Request, urlopen

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests import small_qwen3
from tests.owners import make_members
from tests.waiting import until

POOL = DocumentText(name="pool", title="", source_sha256="", passages=(Passage(title="", text="The pool opens at 7."),))


async def add_document(address):
    async with dcnr.AsyncClient(address) as net:
        await net.add_document(POOL)


@pytest.mark.timeout(200)
def test_questions_and_passages_only_reach_machines_that_may_read_them_and_the_prefix_cache_survives(
    tmp_path, monkeypatch
):
    monkeypatch.setattr(small_qwen3, "POSITIONS", 680)  # With room for the setting.
    options = {"fault_setup": FaultSetup(untrusted={1: "", 2: ""}), "gateway": ("--listen", "127.0.0.1:0")}
    with LocalNetwork(tmp_path / "network", 3, 1, **options) as local, dcnr.connect(local.address) as net:
        trusted, anas, guest = (child.peer for child in local.pnodes)
        ana = make_members(net, [anas], "Ana")
        net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        net.promote("base")
        asyncio.run(add_document(local.address))

        def run(*words):
            done = CliRunner().invoke(app, [*words, "--network", local.address])
            assert done.exit_code == 0, done.output
            return done.stdout

        person = json.loads(run("people", "add", "Ben", "--json"))
        url, ben = person["base_url"].removesuffix("/v1"), person["key"]
        nobody = next(tmp_path.rglob("api-keys")).read_text().strip()  # Unlike a personal key, it has no rate limit.
        messages = [{"role": "user", "content": "Pool?"}]

        def call(key, path, body=None):
            headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
            with urlopen(Request(url + path, body and json.dumps(body).encode(), headers)) as response:
                return json.load(response)

        def ask(key=nobody, model="current+documents", **fields):
            body = {"model": model, "messages": messages, "guess": True, "max_tokens": 2, "truncation": "auto"}
            return call(key, "/v1/chat/completions", body | fields)

        def why_not(key):
            return call(key, "/api/v1/serving")["reason"]

        net.drain(trusted)
        until(lambda: "a guest's machine, which may not read" in why_not(nobody))
        reply = ask(ana)
        assert (reply["uncertified"], len(reply["sources"])) == ([anas], 1)
        assert "may not read" in why_not(ben)
        assert call(ben, "/api/v1/me/questions", {"opened": True})["opened_questions"]
        assert call(ben, "/api/v1/serving")["ready"]
        assert f"{guest[:12]}: a guest's" in json.loads(run("explain", "base", "--json"))["left_out"]
        assert not any(node.servings for node in net.nodes() if node.descriptor.peer == guest)

        run("charter", "propose", "--trusted-documents")
        call(ana, "/api/v1/search", {"query": ""})
        assert "may not read" in why_not(ana)
        net.drain(trusted, on=False)
        assert "uncertified" not in ask(ana)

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
