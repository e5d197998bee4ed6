"""The interface of a language model, wherever it runs."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from dcnr.compute.completions.outputs import TokenChunk
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.inference import detokenizer
from dcnr.compute.inference.chat.tools import CallFormat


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


class LanguageModel(Protocol):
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

    async def call_format(self) -> CallFormat | None:
        """The format in which the model calls tools; ``None`` = its chat template has no tools, or an unsupported format."""
        ...

    async def conversation(self, messages: Sequence[Mapping[str, Any]], variables: Mapping[str, Any]) -> Prompt:
        """Renders and tokenizes a conversation. ``variables``: further inputs of the chat template. Raises
        :class:`~dcnr.errors.UsageError`."""
        ...

    def stream(self, params: CompletionParams) -> AsyncGenerator[TokenChunk]:
        """Streams a completion's tokens; closing the generator aborts it. Raises as :meth:`dcnr.client.inference.Answers.generate` does."""
        ...
