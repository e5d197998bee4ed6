"""The interfaces through which the gateway uses a network and its models."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from dcnr.completions.ports import LanguageModel
from dcnr.people.examples import RatedExample
from dcnr.protocol.base import Message

Reply = TypeVar("Reply", bound=Message)
ReadExamples = Callable[[str, bytes], tuple[list[RatedExample], dict[str, str]]]
"""Reads an uploaded file, given its name and content. Returns its examples, and by heading how it was read. It blocks."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServingState:
    """Whether PNodes are ready to serve a model."""

    name: str = ""
    """Name of the release; '' = the weights are a session's."""
    replicas: int = 1
    """Number of replicas that are ready."""
    progress: float = 0.0
    """Share of the weights that the fastest loading replica has."""
    reason: str = ""
    """Why no replica is ready or loading."""
    queued: bool = False
    """Whether the model waits for its turn on PNodes whose memory other work has."""
    weights: str = ""
    """Id of the replicas' weights with adapter and precision, with which fingerprints begin; '' = there is no replica."""
    constraints: bool = False
    """Whether a ready or loading replica supports a logit bias."""
    trusted: bool = False
    """Whether a ready or loading replica is on trusted PNodes."""
    busy: bool = False
    """Whether a replica is computing a request of this process."""
    unaudited: str = ""
    """Why nothing can audit the untrusted replicas, and what would help; '' = something can, or there are none."""
    validates: bool = False
    """Whether there is an untrusted replica whose responses the charter holds back until their audit."""


class TextModel(LanguageModel, Protocol):
    """A language model that PNodes serve."""

    @property
    def serving(self) -> ServingState: ...

    def on_trusted_pnodes(self) -> TextModel:
        """The same model, whose requests never reach an untrusted PNode. Raises :class:`~dcnr.errors.Refused` if it cannot ensure that."""
        ...

    def patient(self) -> TextModel:
        """The same model, whose requests wait for a replica that loads slowly, as over a home connection."""
        ...

    def validated(self, ballot: str = "") -> TextModel:
        """The same model, which releases untrusted tokens only after their audit. ``ballot``: the vote that its responses are for."""
        ...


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
    """A client for the requests of :mod:`dcnr.protocol.people`. Both methods raise the orchestrator's refusal."""

    async def expect(self, message: Message, kind: type[Reply]) -> Reply: ...

    async def document(self, message: Message) -> dict[str, Any]: ...


class TextModels(Protocol):
    async def models(self) -> Sequence[Listed]:
        """Lists all model names. Prefixes of ids work too, but are not listed."""
        ...

    async def model(self, name: str) -> TextModel:
        """Resolves a model name. Raises :class:`~dcnr.errors.UnknownName` and :class:`~dcnr.errors.Unavailable`."""
        ...
