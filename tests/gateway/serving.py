"""A gateway in front of a model that says what a test wants."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import aiohttp
import tokenizers
import uvicorn.server

from dcnr.base.limits import Limits
from dcnr.client.example_uploads import read_upload
from dcnr.community.trust.readers import TRUSTED_DATA, Privacy
from dcnr.compute.completions.ports import Prompt
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.datasets.text import byte_tokenizer, load_tokenizer
from dcnr.compute.inference.chat.templates import PLAIN_STOPS
from dcnr.documents.readers import reader
from dcnr.errors import UnknownName
from dcnr.gateway.answers.library import Library
from dcnr.gateway.answers.ports import ServingState
from dcnr.gateway.application import application
from dcnr.gateway.middleware import Access
from dcnr.gateway.personal_models import People
from dcnr.gateway.ports import Listed
from dcnr.gateway.web_server import server_of
from dcnr.model.requests import LENGTH, STOP, Answered, TokenLogprobs
from tests.tool_templates import call_format

BEGIN, END = "<|begin|>", "<|end|>"
LOCAL = Access(hosts=frozenset())
WITHOUT_PAUSES = SimpleNamespace(**vars(asyncio) | {"sleep": lambda _: asyncio.sleep(0)})
"""``asyncio`` for a server that ends: uvicorn's pauses would cost each of hundreds of tests 0.2 s."""


@cache
def tokenizer() -> Any:
    """One token for each byte, and two special ones: 256 and 257."""
    inner = tokenizers.Tokenizer.from_str(byte_tokenizer().to_json().decode())
    inner.add_special_tokens([BEGIN, END])
    return load_tokenizer(inner.to_str().encode())


@dataclass(frozen=True, kw_only=True)
class Piece(Answered):
    fingerprint: str = "weights-class"
    peer: str = ""
    untrusted_peer: str = ""
    later_stages: tuple[str, ...] = ()


def logprobs_of(token: int, top: int) -> TokenLogprobs:
    """Of a model that takes the most probable token if that is even."""
    best = (token, token + 1) if token % 2 == 0 else (token - 1, token)
    numbers = {one: -0.25 - 0.5 * place for place, one in enumerate(best)}
    return TokenLogprobs(
        token=token, logprob=numbers[token], top_tokens=best[:top], top_logprobs=tuple(numbers.values())[:top]
    )


@dataclass
class WithPrivacy:
    """A model for requests of one privacy."""

    model: Model
    privacy: Privacy

    def __getattr__(self, name: str) -> Any:
        return getattr(self.model, name)

    def stream(self, params: CompletionParams) -> AsyncGenerator[Piece]:
        self.model.privacies.append(self.privacy)
        return self.model.stream(params)


@dataclass(kw_only=True)
class Model:
    """Says ``says`` and then ends, whatever it is asked."""

    says: str | Sequence[int] = "Hello, world!"
    points: str = ""
    """The pointer's letters in the order of its preference: "XB" takes X, or B if X is not offered. '' = it cannot point."""
    context: int = 256
    chat_template: str = ""
    generation: Mapping[str, Any] = field(default_factory=dict)
    serving: ServingState = field(default_factory=ServingState)
    peer: str = ""
    untrusted_peer: str = ""
    piece_tokens: int = 1
    """Tokens in one message."""
    fails: Exception | None = None
    """After what it has said."""
    go_on: asyncio.Event | None = None
    """It waits for this after its first token, or before it if it says nothing."""
    asked: list[dict[str, Any]] = field(default_factory=list)
    pointed: list[str] = field(default_factory=list)
    """The prompts of the pointer, which are not in ``asked``."""
    privacies: list[Privacy] = field(default_factory=list)
    """The privacy of each request that was made through :meth:`with_privacy`."""
    open: int = 0
    """Answers that are being computed."""
    _news: asyncio.Event = field(default_factory=asyncio.Event)

    tokenizer = tokenizer()
    begin, end = 256, 257
    ends = (257,)
    named = {"bos_token": BEGIN, "eos_token": END}  # noqa: RUF012

    def __post_init__(self) -> None:
        if self.points:
            self.serving = replace(self.serving, constraints=True)

    async def computes(self, answers: int) -> None:
        """Wait until it computes so many."""
        while self.open != answers:
            self._news.clear()
            await self._news.wait()

    privacy = TRUSTED_DATA

    def with_privacy(self, privacy: Privacy) -> WithPrivacy:
        return WithPrivacy(self, privacy)

    async def call_format(self):
        return call_format(self.chat_template)

    async def conversation(self, messages: Sequence[Mapping[str, Any]], variables: Mapping[str, Any]) -> Prompt:
        text = "".join(f"{one['role']}: {one['content']}\n" for one in messages)
        return Prompt(tokens=tuple(self.tokenizer.encode(text)), stop=PLAIN_STOPS)

    async def stream(self, params: CompletionParams) -> AsyncGenerator[Piece]:
        prompt, max_tokens = params.prompt, params.max_tokens
        said = self.says.encode() if isinstance(self.says, str) else self.says
        if self.points and params.constraint and bytes(prompt).endswith(b"Passage "):
            self.pointed.append(bytes(prompt).decode())
            allowed = dict(params.constraint.logit_bias)
            said = [letter for letter in f"{self.points}A".encode() if letter in allowed]
        else:
            salt = {"cache_salt": params.cache_salt} if params.cache_salt else {}
            self.asked.append(
                {"prompt": prompt, "max_tokens": max_tokens, "sampling": params.sampling, "seed": params.seed, **salt}
            )
        self.open += 1
        self._news.set()
        try:
            top = params.logprobs
            if params.prompt_logprobs:
                yield Piece(prompt_logprobs=tuple(logprobs_of(token, top) for token in prompt[1:]))
            tokens = [*said, self.end][:max_tokens]
            if self.go_on is not None and not said:
                await self.go_on.wait()
            for start in range(0, len(tokens), self.piece_tokens):
                some = tuple(tokens[start : start + self.piece_tokens])
                last = start + self.piece_tokens >= len(tokens) and self.fails is None
                yield Piece(
                    tokens=some,
                    logprobs=tuple(logprobs_of(token, top) for token in some) if top >= 0 else (),
                    finish="" if not last else STOP if some[-1] == self.end else LENGTH,
                    cached=3 if start == 0 else 0,
                    newly_drafted=2 if last else 0,
                    newly_accepted=1 if last else 0,
                    untrusted_peer=self.untrusted_peer,
                )
                if self.go_on is not None:
                    await self.go_on.wait()
            if self.fails is not None:
                raise self.fails
            if not tokens:
                yield Piece(finish=LENGTH)
        finally:
            self.open -= 1
            self._news.set()


@dataclass(frozen=True)
class Network:
    """Has one model, which is the current one."""

    answers: Model

    async def models(self) -> Sequence[Listed]:
        return [Listed(name=name, created_unix_s=1.5, context=200) for name in ("current", "owner/small")]

    async def model(self, name: str) -> Model:
        if name not in ("current", "owner/small"):
            raise UnknownName(f"there is no model {name!r}")
        return self.answers


@asynccontextmanager
async def served(
    model: Model,
    access: Access = LOCAL,
    watched: Any = None,
    calls: Any = None,
    tls: Any = None,
    port: int = 0,
    own: Any = None,
    **limits: Any,
) -> AsyncIterator[str]:
    """The address of a gateway in this process. ``calls``: the orchestrator for people."""
    changed = replace(Limits(), **limits)
    home = TemporaryDirectory(ignore_cleanup_errors=True)
    people = calls and People(calls, read_upload, changed, Library(calls, Path(home.name)))
    app = application(Network(model), access, changed, watched, people, read_document=reader.read_upload, own=own)
    server = server_of(app, changed, tls, own)
    done = asyncio.Event()
    server.main_loop = done.wait  # uvicorn's own polls for the end.
    with home, socket.create_server(("127.0.0.1", port), backlog=1024) as listener:
        serving = asyncio.create_task(server.serve([listener]))
        try:
            yield f"http://127.0.0.1:{listener.getsockname()[1]}"
        finally:
            done.set()
            with patch.object(uvicorn.server, "asyncio", WITHOUT_PAUSES):
                await serving


@asynccontextmanager
async def asked(model: Model, access: Access = LOCAL, **limits: Any) -> AsyncIterator[aiohttp.ClientSession]:
    """A client of such a gateway."""
    async with served(model, access, **limits) as address, aiohttp.ClientSession(address) as session:
        yield session


async def post(session: aiohttp.ClientSession, path: str, **body: Any) -> tuple[int, Any]:
    """Status and body."""
    async with session.post(path, json=body) as response:
        return response.status, await response.json()


async def events(session: aiohttp.ClientSession, path: str, **body: Any) -> list[str]:
    """The data of all events, and comments, in a stream."""
    async with session.post(path, json=body | {"stream": True}) as response:
        assert response.status == 200, await response.text()
        assert response.headers["Content-Type"].startswith("text/event-stream")
        return (await response.text()).removesuffix("\n\n").split("\n\n")
