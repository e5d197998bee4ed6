"""Computes the token masks of grammar-constrained completions.

A mask depends only on the grammar, the tokenizer, the completion so far and the version of llguidance. So a replica that takes over a
request, and an auditor, compute the same masks.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from importlib import metadata
from typing import Any, cast

from llguidance import LLMatcher, LLParserLimits, LLTokenizer

from dcnr.config import LIMITS
from dcnr.errors import UsageError
from dcnr.protocol.inference import CONSTRAINTS, Ask

_NO_FORCING = '\n%llguidance {"no_forcing": true}\n'
"""The model chooses the tokens also of text that the grammar dictates, so that masks only need the bytes of each token."""
_PARSER_LIMITS = LLParserLimits(verbose_errors=False)
"""llguidance's default limits, which bound the work for one mask to milliseconds. They count operations, not time."""
_SLICES = [
    r"[\x20\x0A\x0D\x09]+",
    *(r'[^"\\\x00-\x1F\x7F]' + count for count in ("{1,3}", "{1,5}", "{1,7}", "{1,10}", "{1,30}", "+")),
]
"""Classes of tokens that llguidance allows at once, which changes no mask. More lengths than its default speed up ``maxLength``."""
_TOKEN_BYTES_MOST = 1000
"""Longer tokens are never allowed, because llguidance's trie cannot hold them."""
_LOCATION = re.compile(r"^at \d+\(\d+\): (failed to compile JSON schema: )?|\n +\d+ \| .*|\n<non-verbose/>", re.DOTALL)


@cache
def constraints_feature() -> str:
    """The PNode feature that stands for the installed version of llguidance."""
    return CONSTRAINTS + metadata.version("llguidance")


def compile_error(grammar: str) -> str:
    """Why a Lark grammar cannot be compiled; '' = it can. It may take any time or end the process: see :mod:`~.sandbox`."""
    return _reason(LLMatcher.validate_grammar(grammar + _NO_FORCING, limits=_PARSER_LIMITS))


def start_error(grammar: str) -> str:
    """Like :func:`compile_error`, but also computes the first token mask. The grammar must not have special tokens."""
    matcher = LLMatcher(LLTokenizer("byte", slices=[]), grammar + _NO_FORCING, log_level=0, limits=_PARSER_LIMITS)
    matcher.compute_bitmask()
    return _reason(matcher.get_error())


def _reason(message: str) -> str:
    """An error of llguidance on one line, without its excerpt of the grammar."""
    return " ".join(_LOCATION.sub("", message).split()).replace("NoExtensionBias", "no text matches it")[:300]


class Vocabulary:
    """A tokenizer's tokens in llguidance's trie. Building it takes up to seconds."""

    def __init__(self, tokens: Sequence[bytes], special: Collection[int]) -> None:
        """``tokens``: the bytes of each token that can be sampled. ``special``: the ids of those that are not text."""
        self.size = len(tokens)
        self.inner = LLTokenizer(cast(Any, _TokenTable(tokens, special)), slices=_SLICES)


class _TokenTable:
    """The attributes that llguidance reads from a tokenizer. Without an EOS token it appends one, so each request can have its own."""

    is_tokenizer_wrapper, eos_token_id, bos_token_id = True, None, None

    def __init__(self, tokens: Sequence[bytes], special: Collection[int]) -> None:
        self.tokens, self.special_token_ids = (
            [token * (len(token) <= _TOKEN_BYTES_MOST) for token in tokens],
            list(special),
        )


class GrammarMatcher:
    """The parser state of one completion. The request's stop tokens are allowed exactly when the text so far matches the grammar."""

    def __init__(self, vocabulary: Vocabulary, ask: Ask, resample: int = 0) -> None:
        """Compiles the request's grammar, and parses its given tokens except for the last ``resample``. Raises :class:`UsageError`."""
        assert ask.constraint is not None
        if ask.constraint.feature != constraints_feature():
            raise UsageError(f"the grammar needs {ask.constraint.feature[:40]!r}, found {constraints_feature()}")
        self._size, self._stop = vocabulary.size, [token for token in ask.stop if 0 <= token < vocabulary.size]
        self._inner = LLMatcher(
            vocabulary.inner, ask.constraint.grammar + _NO_FORCING, log_level=0, limits=_PARSER_LIMITS
        )
        self._left_s = LIMITS.grammar_cpu_s
        self._mask: bytes | None = None
        self._check()
        for token in ask.prompt[len(ask.prompt) - ask.given : len(ask.prompt) - resample]:
            with self._step():
                self._inner.consume_token(token)

    def next_mask(self, previous: int) -> bytes:
        """Returns the tokens that may follow, one bit for each id, lowest bit first. Call it once for each position, in order.

        ``previous``: the token before this position. If it was not allowed, as in an audit of a wrong response, the mask is empty from
        then on, which allows everything. Raises :class:`UsageError` if the grammar exceeds a limit or cannot be continued.
        """
        if self._mask is not None:
            allowed = (
                previous < min(self._size, 8 * len(self._mask)) and self._mask[previous >> 3] >> (previous & 7) & 1
            )
            if not allowed or previous in self._stop:
                self._mask = b""
                return b""
        with self._step():
            if self._mask is not None:
                self._inner.consume_token(previous)
            mask = bytearray(self._inner.compute_bitmask())
            complete = self._inner.is_accepting()
        for token in (self._size, *self._stop):
            mask[token >> 3] &= ~(1 << (token & 7))
        for token in self._stop if complete else ():
            mask[token >> 3] |= 1 << (token & 7)
        if mask.count(0) == len(mask):
            raise UsageError(
                "the completion cannot be constrained: the model has no token that the grammar allows next"
            )
        self._mask = bytes(mask)
        return self._mask

    @contextmanager
    def _step(self) -> Iterator[None]:
        """Charges the work for one token to the completion's budget of CPU time."""
        started_s = time.thread_time()
        yield
        self._check()
        self._left_s += LIMITS.mask_cpu_s - (time.thread_time() - started_s)
        self._left_s = min(self._left_s, LIMITS.grammar_cpu_s)
        if self._left_s < 0:
            raise UsageError(
                f"the grammar is too complex: it takes more than {1000 * LIMITS.mask_cpu_s:g} ms per token"
            )

    def _check(self) -> None:
        if self._inner.is_error():
            raise UsageError(f"the completion cannot be constrained: {_reason(self._inner.get_error())}")
