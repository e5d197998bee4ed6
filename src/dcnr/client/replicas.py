"""What a client knows of the PNodes that answer for a model, as the orchestrator tells it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Protocol

from dcnr.client.orchestrators import Reply
from dcnr.client.ports import DataCalls
from dcnr.config import Limits
from dcnr.errors import DCNRError, Unavailable
from dcnr.ids import NetworkId, PeerId
from dcnr.model.graph import Definition, from_canonical_json
from dcnr.protocol import messages as m
from dcnr.session.release import Release


class OrchestratorClient(Protocol):
    """The part of :class:`~dcnr.client.requests.Requests` that inference needs."""

    limits: Limits

    @property
    def data(self) -> DataCalls: ...

    async def expect(self, message: m.Message, kind: type[Reply]) -> Reply: ...

    def stream(self, message: m.Message, watched: bool = False) -> AsyncGenerator[m.Message]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Model:
    """What answers are computed with. It changes when a release is promoted, and when a session goes on."""

    name: str
    """As it was asked for."""
    network: NetworkId
    definition: Definition
    context: int
    """Longest text in tokens, the answer included."""
    tokenizer: str
    """The sha256 of its file, for :meth:`~dcnr.client.requests.Requests.tokenizer_of`; '' = there is none."""
    release: Release | None
    """The one with these weights, or with which their session began. It has the chat template and the defaults for generated text."""
    session: str
    """Whose checkpoint it is; '' = the weights are those of the release."""
    step: int


class Replicas:
    """Follows the replicas of one model while somebody uses them."""

    def __init__(self, client: OrchestratorClient, target: str, precision: str) -> None:
        self.ready: tuple[m.Replica, ...] = ()
        """Those that answer now."""
        self.distrusted: frozenset[PeerId] = frozenset()
        """PNodes whose results were wrong lately."""
        self.reason = ""
        """Why there is none, and none is loading the model."""
        self.moved_at = 0.0
        """When something has changed there, in seconds of the loop."""
        self._client = client
        self._wanted = m.FollowReplicas(target=target, precision=precision)
        self._model: Model | None = None
        self._error: DCNRError | None = None
        self._news = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._users = 0
        self._rest: asyncio.TimerHandle | None = None

    @contextlib.contextmanager
    def used(self) -> Iterator[None]:
        """Follow them meanwhile, and for a while after that."""
        if self._rest is not None:
            self._rest.cancel()
            self._rest = None
        if self._task is None or self._task.done():
            self._start()
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            if not self._users:
                self._rest = asyncio.get_running_loop().call_later(self._client.limits.serving_ttl_s, self._stop)

    async def close(self) -> None:
        if self._rest is not None:
            self._rest.cancel()
        task = self._task
        self._stop()
        if task is not None:
            await asyncio.wait({task})

    async def model(self) -> Model:
        """Raises :class:`Unavailable` if nobody tells it within ``client_patience_s``, and the orchestrator's refusal."""
        end = asyncio.get_running_loop().time() + self._client.limits.client_patience_s
        while self._model is None:
            left_s = end - asyncio.get_running_loop().time()
            if left_s <= 0:
                raise Unavailable(f"no orchestrator tells who answers for {self._wanted.target!r}")
            await self.changed(left_s)
        return self._model

    async def changed(self, within_s: float) -> None:
        """Wait for news. Raises the orchestrator's refusal."""
        if self._error is not None:
            raise self._error
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await self._news.wait()

    def avoid(self, peer: PeerId) -> None:
        """Tell the orchestrator that this client gets no answers from a PNode, so that another one is found. It remembers that for a while
        only."""
        self._wanted = replace(self._wanted, avoid=tuple(dict.fromkeys((*self._wanted.avoid, peer))))
        if self._task is not None:
            self._task.cancel()
        self._start()

    def _start(self) -> None:
        self._error = None
        self._task = asyncio.create_task(self._follow(), name=f"replicas of {self._wanted.target}")

    def _stop(self) -> None:
        """What is known now will soon be wrong."""
        if self._task is not None:
            self._task.cancel()
        self._task = self._model = None
        self.ready, self._wanted = (), replace(self._wanted, avoid=())

    async def _follow(self) -> None:
        limits = self._client.limits
        pause_s = limits.redial_first_s
        while True:
            try:
                async with aclosing(self._client.stream(self._wanted, watched=True)) as stream:
                    async for news in stream:
                        assert isinstance(news, m.Replicas)
                        pause_s = limits.redial_first_s
                        self._take(news)
            except Unavailable:
                pass  # PNodes go on answering without an orchestrator.
            except DCNRError as error:
                self._error = error
                self._tell()
                return
            await asyncio.sleep(pause_s)
            pause_s = min(2 * pause_s, limits.redial_most_s)

    def _take(self, news: m.Replicas) -> None:
        if news.definition:  # It is only sent with other weights.
            self._model = Model(
                name=news.target,
                network=news.network,
                definition=from_canonical_json(news.definition),
                context=news.context,
                tokenizer=news.tokenizer,
                release=Release.from_bytes(news.description) if news.description else None,
                session=news.session,
                step=news.step,
            )
        self.ready = tuple(replica for replica in news.replicas if replica.state == "ready")
        self.reason = news.reason
        self.distrusted = frozenset(news.distrusted)
        self.moved_at = asyncio.get_running_loop().time()
        self._tell()

    def _tell(self) -> None:
        self._news.set()
        self._news = asyncio.Event()
