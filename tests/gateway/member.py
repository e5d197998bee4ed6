"""A person at a gateway with documents, with a plain HTTP client."""

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

import aiohttp
import pytest

from dcnr.protocol import messages as m
from tests.gateway.answers.store import CLUB, Store
from tests.gateway.serving import served
from tests.gateway.test_people import ANA, KEYED, Orchestrator

QUESTION = "When does the swimming pool open?"


@dataclass
class WithDocuments(Orchestrator):
    held_out: tuple = ()
    """Ids of the passages of the held-out example."""

    async def expect(self, message, kind):
        reply = await super().expect(message, kind)
        if isinstance(message, m.PrepareBallot) and not message.question:
            return replace(reply, prompt=json.dumps(user(QUESTION)).encode(), passages=self.held_out)
        return reply


class Refused(Exception):
    """An error response. The message has its status and body."""


@dataclass
class Member:
    url: str
    session: aiohttp.ClientSession

    async def call(self, path, **body):
        """Returns the JSON of a response, or of a stream's only event. A request without a body is a GET."""
        async with self.session.request("POST" if body else "GET", path, json=body or None) as response:
            text = await response.text()
        if not response.ok:
            raise Refused(f"{response.status} {text}")
        return json.loads(text.removeprefix("data: "))

    def official(self):
        """Returns OpenAI's client with the same key, or skips the test."""
        return pytest.importorskip("openai").AsyncOpenAI(base_url=f"{self.url}/v1", api_key=ANA, max_retries=0)


@asynccontextmanager
async def member(model, store=None, limits=None, **more):
    async with (
        served(model, KEYED, calls=WithDocuments(store=store or Store(**CLUB), **more), **limits or {}) as url,
        aiohttp.ClientSession(url, headers={"Authorization": f"Bearer {ANA}"}) as session,
    ):
        yield Member(url, session)


def user(text):
    return [{"role": "user", "content": text}]


async def ask(client, messages, model="current+documents", **fields):
    return await client.call("/v1/chat/completions", model=model, messages=messages, **fields)


async def events(client, path, **body):
    """The events of a stream from the documents."""
    body |= {"model": "current+documents", "stream": True}
    async with client.session.post(path, json=body, headers={"Host": "elsewhere.example.org"}) as response:
        lines = (await response.text()).splitlines()
    return [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: {")]


async def pair(client, **body):
    return await client.call("/api/v1/vote/pair", **body)


def read(model):
    """The prompts that a scripted model has received."""
    return [bytes(request["prompt"]).decode() for request in model.asked]
