"""What the gateway needs of a network."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from dcnr.inference import detokenizer
from dcnr.inference.outputs import TokenChunk
from dcnr.protocol.inference import Sampling


class Tokenizer(detokenizer.Tokenizer, Protocol):
    longest: int
    """Bytes of the longest token."""

    def raw(self, ids: Iterable[int], begins: bool = True) -> bytes:
        """Raises :class:`~dcnr.errors.InvalidData` for a token that does not exist."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Prompt:
    """What a conversation looks like to the model."""

    tokens: tuple[int, ...]
    stop: tuple[str, ...] = ()
    """Texts at which the answer ends, because the model would go on with the user's next message."""
    continued: bool = False
    """Whether the completion continues the last message instead of beginning a new one."""


class Model(Protocol):
    """A model with the weights that it has now."""

    @property
    def context(self) -> int:
        """Longest text in tokens, the answer included."""
        ...

    @property
    def tokenizer(self) -> Tokenizer: ...

    @property
    def chat_template(self) -> str:
        """'' = it has none."""
        ...

    @property
    def generation(self) -> Mapping[str, Any]:
        """Its defaults, with the names of Hugging Face's ``generation_config.json``."""
        ...

    @property
    def named(self) -> Mapping[str, str]:
        """``bos_token``, ``eos_token`` and other named tokens."""
        ...

    @property
    def begin(self) -> int | None:
        """The token before the first one of a text."""
        ...

    @property
    def ends(self) -> tuple[int, ...]:
        """The tokens that end a text or a message."""
        ...

    async def conversation(self, messages: Sequence[Mapping[str, Any]], variables: Mapping[str, Any]) -> Prompt:
        """The prompt of a conversation. ``variables``: what its chat template reads besides. Raises :class:`~dcnr.errors.UsageError`."""
        ...

    def answer(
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
    ) -> AsyncGenerator[TokenChunk]:
        """Continue a text. To close the generator ends the work.

        Raises :class:`~dcnr.errors.UsageError`, :class:`~dcnr.errors.NoCapacity` if too many others wait, and
        :class:`~dcnr.errors.Unavailable` with the reason if nobody can answer.
        """
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Listed:
    """A model that can be asked."""

    name: str
    created_unix_s: float


class LiveState(Protocol):
    """What a page shows. It has the members of JSON, except for null."""

    def states(self, *, keyed: bool) -> AsyncGenerator[Mapping[str, Any]]:
        """The state, and then again whenever it may have changed. None is changed afterwards. Unless ``keyed``, it only has totals."""
        ...


class NetworkState(LiveState, Protocol):
    """The same for a network. All may raise :class:`~dcnr.errors.UnknownName` and :class:`~dcnr.errors.Unavailable`."""

    async def model(self, session: str) -> Mapping[str, Any]:
        """The VNodes of a session."""
        ...

    async def datasets(self) -> Sequence[Mapping[str, Any]]: ...

    async def samples(self, dataset: str) -> Mapping[str, Any]: ...


class Network(Protocol):
    async def models(self) -> Sequence[Listed]:
        """All names, without the beginnings of ids that also work."""
        ...

    async def model(self, name: str) -> Model:
        """Raises :class:`~dcnr.errors.UnknownName`, and :class:`~dcnr.errors.Unavailable`."""
        ...
