"""The pointer on the real engine, and answers after the only PNode is killed."""

import asyncio
import socket
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from functools import partial

import aiohttp
import pytest
from tokenizers import Tokenizer

import dcnr
from dcnr.community.people.examples import RatedExample
from dcnr.compute.formats import read_pretrained
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.gateway.process import GatewayOptions, serve_gateway
from dcnr.gateway.text_models import TextModel
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import LocalNetwork
from tests import small_qwen3
from tests.gateway.member import user
from tests.waiting import until

QUESTION, SEARCHED = "When does the pool open at our club?", "The search found this text:"
POOL = Passage(title="", text=f"The pool opens at 7.{small_qwen3.END}")


@asynccontextmanager
async def gateway(address, home):
    """A client of a gateway in this process."""
    options, stopping = GatewayOptions(network=address, listen="127.0.0.1:0", home=home, keys=("k",)), asyncio.Event()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        async with (
            asyncio.TaskGroup() as tasks,
            aiohttp.ClientSession(url, headers={"Authorization": "Bearer k"}) as session,
        ):
            tasks.create_task(serve_gateway(options, listener, dcnr.AsyncClient(address), stopping, asyncio.Event()))
            try:
                yield session
            finally:
                stopping.set()


async def ask(session, question=QUESTION):
    body = {"model": "current+documents", "messages": user(question)}
    return await (await session.post("/v1/chat/completions", json=body)).json()


def is_pointing(session, loop):
    """Asks from another thread. Nothing but these questions makes the PNode load the model."""
    return asyncio.run_coroutine_threadsafe(ask(session), loop).result()["lead_in"] != SEARCHED


async def correct(net, question, answer):
    ana, ben = [(await net.add_person(name)).key for name in ("Ana", "Ben")]
    example = RatedExample(prompt=tuple(user(question)), chosen=answer, rejected="Nobody.", public=True)
    [id] = (await net.document(m.SubmitExamples(key=ana, examples=(example.to_bytes(),))))["submissions"]
    await net.document(m.ReviewSubmission(key=ben, submission=id, approve=True))


@pytest.fixture
def pointed(monkeypatch):
    """The prompt and the number of its cached tokens for each finished request to a model."""
    requests, stream = [], TextModel.stream

    async def recorded(self, params):
        async with aclosing(stream(self, params)) as chunks:
            async for chunk in chunks:
                if chunk.tokens:
                    requests.append((params.prompt, chunk.cached))
                yield chunk

    monkeypatch.setattr(TextModel, "stream", recorded)
    return requests


@pytest.mark.trial
async def test_a_ready_replica_points_and_quotes_and_corrections_outlast_it(tmp_path, monkeypatch, pointed):
    monkeypatch.setattr("dcnr.gateway.answers.library._PATIENCE_S", 60)
    monkeypatch.setattr("dcnr.gateway.answers.plan._NONE_BIAS", 40.0)  # The weights are random.
    monkeypatch.setattr(small_qwen3, "POSITIONS", 2048)
    with LocalNetwork(tmp_path / "network", 1, 1, community=True) as local:
        async with dcnr.AsyncClient(local.address) as net:
            await net.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
            await net.promote("base")
            added = await net.add_document(DocumentText(name="pool", title="", source_sha256="", passages=(POOL,)))
            await net.keep_addressing(added["id"])  # It has a chat template's marker.
            async with AsyncExitStack() as gateways:
                # The replica only stays ready while a gateway follows it.
                first = await gateways.enter_async_context(gateway(local.address, tmp_path / "first"))
                await asyncio.to_thread(until, partial(is_pointing, first, asyncio.get_running_loop()))
                session = await gateways.enter_async_context(gateway(local.address, tmp_path / "gateway"))
                with_replica = await ask(session)
                monkeypatch.setattr("dcnr.gateway.answers.plan._NONE_BIAS", -40.0)
                assert (await ask(session))["answer_type"] == "documents"
                await correct(net, "Who is the coach?", "Cem is.")
                local.kill(0)
                quoted, corrected = await ask(session), await ask(session, "Who is the coach?")
            async with gateway(local.address, tmp_path / "gateway") as session:
                restarted = await ask(session)
    assert (with_replica["answer_type"], bool(with_replica["system_fingerprint"])) == ("declined", True)
    assert with_replica["quotes"][0]["text"].startswith("The pool opens at 7.")
    for reply in (quoted, restarted):
        assert (reply["lead_in"], reply["quotes"]) == (SEARCHED, with_replica["quotes"])
    assert corrected["choices"][0]["message"]["content"] == "Cem is."
    *_, (prompt, _), (_, cached) = pointed
    assert cached > len(prompt) / 2, "a second token continues from the prefix cache"
    tokenizer = Tokenizer.from_file(str(tmp_path / "model" / "tokenizer.json"))
    assert POOL.text in tokenizer.decode(prompt)
    assert prompt.count(tokenizer.token_to_id(small_qwen3.END)) == 2, "the document's marker ends no message"
