"""How a model reads conversations: its tokenizer, chat template and special tokens. Serving and training share it."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from dcnr.compute.datasets.text.tokenizer import Tokenizer
from dcnr.compute.inference.special_tokens import end_tokens, named_tokens
from dcnr.model.recipe.chat import HAS_PASSAGES, UNMARKED_INSTRUCTION
from dcnr.model.recipe.release_metadata import ReleaseMetadata


@dataclass(frozen=True, kw_only=True)
class ChatFormat:
    """A model's conventions for conversations. A prompt is made by rendering :attr:`chat_template` with the :meth:`escaped` messages and the
    :attr:`named` tokens, and tokenizing the text as a prompt."""

    tokenizer: Tokenizer
    release: ReleaseMetadata | None
    """The release itself, or the one from which a session started; it has the chat template and generation defaults."""

    @property
    def named(self) -> Mapping[str, str]:
        begins = [*self.tokenizer.prefix, self.generation.get("bos_token_id")]
        ids = {"bos_token_id": begins[0], "eos_token_id": list(self.ends)}
        return named_tokens({**self.generation, **ids}, self.tokenizer.added, self.chat_template)

    @cached_property
    def ends(self) -> tuple[int, ...]:
        return end_tokens(self.generation, self.tokenizer.added, self.tokenizer.separator, self.chat_template)

    @property
    def generation(self) -> Mapping[str, Any]:
        return {} if self.release is None else self.release.generation

    @property
    def chat_template(self) -> str:
        return "" if self.release is None else self.release.chat_template

    @property
    def adds_prefix(self) -> bool:
        """Whether the tokenizer adds its prefix, such as BOS, to a rendered conversation. A model's own template writes it itself."""
        return not self.chat_template

    @cached_property
    def _deleted(self) -> frozenset[str]:
        """The commands that the template removes from messages, such as SmolLM3's ``/no_think``."""
        return frozenset(re.findall(r"""replace\(["'](/\w+)["'], *["']{2}\)""", self.chat_template))

    def escaped(self, value: Any) -> Any:
        """Escapes special tokens in all strings of a JSON value, so that a user's text cannot end its message. In a message with
        passages of documents, it escapes the other added tokens too, and removes the message's mark, which a template must not see."""
        match value:
            case str() if UNMARKED_INSTRUCTION in value:
                return self._escaped_passages(value)
            case str():
                return self.tokenizer.escape(value, self._deleted)
            case {"role": "user", "content": str(content)} if value.get(HAS_PASSAGES) is True:
                unmarked = {key: inner for key, inner in value.items() if key != HAS_PASSAGES}
                return self.escaped(unmarked) | {"content": self._escaped_passages(content)}
            case Mapping():
                return {self._escaped_key(key): self.escaped(inner) for key, inner in value.items()}
            case list() | tuple():
                return [self.escaped(inner) for inner in value]
        return value

    def _escaped_passages(self, text: str) -> str:
        return self.tokenizer.escape(self.tokenizer.escape_added(text), self._deleted)

    def _escaped_key(self, key: str) -> str:
        """Qwen's templates write keys within angle brackets, which would complete ``|im_end|``. Plain names keep their sort order."""
        return str(self.escaped(key) if key.isidentifier() else self.escaped(f"<{key}>")[1:-1])
