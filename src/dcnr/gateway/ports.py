"""The interfaces through which the gateway uses a network and its models."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from dcnr.inference import detokenizer
from dcnr.inference.chat.tools import CallFormat
from dcnr.inference.outputs import TokenChunk
from dcnr.inference_types import Constraint, Sampling
from dcnr.people.examples import RatedExample
from dcnr.protocol.base import Message

Reply = TypeVar("Reply", bound=Message)
ReadExamples = Callable[[str, bytes], tuple[list[RatedExample], dict[str, str]]]
"""Reads an uploaded file, given its name and content. Returns its examples, and by heading how it was read. It blocks."""


class Tokenizer(detokenizer.Tokenizer, Protocol):
    longest: int
    """Bytes of the longest token."""

    def raw(self, ids: Iterable[int], begins: bool = True) -> bytes:
        """Decodes token ids to bytes. Raises :class:`~dcnr.errors.InvalidData` for a token that does not exist."""
        ...

    def encode_prompts(self, texts: Sequence[str], *, begins: bool) -> list[list[int]]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Prompt:
    """A conversation after the chat template and the tokenizer."""

    tokens: tuple[int, ...]
    stop: tuple[str, ...] = ()
    """Stop strings that keep the model from writing the user's next message."""
    continued: bool = False
    """Whether the completion continues the last message instead of beginning a new one."""
    thinking: bool = True
    """False if the request has turned thinking off with the chat template's switch."""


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


class TextModel(Protocol):
    """A language model with its current weights."""

    @property
    def context(self) -> int:
        """Maximum length of prompt and completion together, in tokens."""
        ...

    @property
    def tokenizer(self) -> Tokenizer: ...

    @property
    def chat_template(self) -> str:
        """The model's Jinja chat template; '' = it has none."""
        ...

    @property
    def origin(self) -> Mapping[str, str | int]:
        """Where the model's release is from; empty without a release."""
        ...

    @property
    def generation(self) -> Mapping[str, Any]:
        """The model's generation defaults, under the names of Hugging Face's ``generation_config.json``."""
        ...

    @property
    def named(self) -> Mapping[str, str]:
        """``bos_token``, ``eos_token`` and other named tokens."""
        ...

    @property
    def begin(self) -> int | None:
        """The token that begins a text (BOS)."""
        ...

    @property
    def ends(self) -> tuple[int, ...]:
        """The tokens that end a text or a message."""
        ...

    @property
    def serving(self) -> ServingState: ...

    def on_trusted_pnodes(self) -> TextModel:
        """The same model, whose requests never reach an untrusted PNode. Raises :class:`~dcnr.errors.Refused` if it cannot ensure that."""
        ...

    async def call_format(self) -> CallFormat | None:
        """The format in which the model calls tools; ``None`` = its chat template has no tools, or an unsupported format."""
        ...

    async def conversation(self, messages: Sequence[Mapping[str, Any]], variables: Mapping[str, Any]) -> Prompt:
        """Renders and tokenizes a conversation. ``variables``: further inputs of the chat template. Raises
        :class:`~dcnr.errors.UsageError`."""
        ...

    def stream(
        self,
        prompt: Sequence[int],
        *,
        max_tokens: int,
        sampling: Sampling,
        seed: int | None,
        stop: Sequence[int],
        logprobs: int,
        prompt_logprobs: bool,
        min_tokens: int,
        cache_salt: str = "",
        constraint: Constraint | None = None,
    ) -> AsyncGenerator[TokenChunk]:
        """Streams a completion; closing the generator aborts it. Raises the errors of :meth:`dcnr.client.inference.Answers.stream`."""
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
