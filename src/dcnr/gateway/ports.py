"""The interfaces through which the gateway uses a network and its models."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from dcnr.community.people.examples import RatedExample
from dcnr.gateway.answers.ports import TextModel
from dcnr.protocol.messages.base import Message

ReadExamples = Callable[[str, bytes], tuple[list[RatedExample], dict[str, str]]]
"""Reads an uploaded file, given its name and content. Returns its examples, and by heading how it was read. It blocks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Listed:
    """An entry of ``/v1/models``."""

    name: str
    created_unix_s: float
    context: int
    """Maximum length of prompt and completion together, in tokens."""


class LiveState(Protocol):
    """The source of a dashboard's state, which consists of JSON values other than null."""

    def states(self, *, keyed: bool) -> AsyncGenerator[Mapping[str, Any]]:
        """Yields an immutable state now, and whenever it may have changed. Without an API key (``keyed``), it only has totals."""
        ...


class NetworkState(LiveState, Protocol):
    """The data of a network's dashboard. All methods may raise :class:`~dcnr.errors.UnknownName` and :class:`~dcnr.errors.Unavailable`."""

    async def model(self, session: str) -> Mapping[str, Any]:
        """Returns a session's model with its VNodes, as JSON for the dashboard."""
        ...

    async def datasets(self) -> Sequence[Mapping[str, Any]]: ...

    async def samples(self, dataset: str) -> Mapping[str, Any]: ...


class PeopleCalls(Protocol):
    """A client for the requests of :mod:`dcnr.protocol.messages.people`. Both methods raise the orchestrator's refusal."""

    async def expect[Reply: Message](self, message: Message, kind: type[Reply]) -> Reply: ...

    async def document(self, message: Message) -> dict[str, Any]: ...


class TextModels(Protocol):
    async def models(self) -> Sequence[Listed]:
        """Lists all model names. Prefixes of ids work too, but are not listed."""
        ...

    async def model(self, name: str) -> TextModel:
        """Resolves a model name. Raises :class:`~dcnr.errors.UnknownName` and :class:`~dcnr.errors.Unavailable`."""
        ...
