"""Computes the token masks of grammar-constrained completions.

A mask depends only on the grammar, the tokenizer, the completion so far and the version of llguidance. So a replica that takes over a
request, and an auditor, compute the same masks.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Sequence
from functools import cache, cached_property
from importlib import metadata
from typing import Any, cast

from llguidance import LLMatcher, LLParserLimits, LLTokenizer

from dcnr.config import LIMITS
from dcnr.errors import UsageError
from dcnr.protocol.inference import Ask

_NO_FORCING = '\n%llguidance {"no_forcing": true}\n'
"""The model chooses the tokens also of text that the grammar dictates, so that masks only need the bytes of each token."""
_PARSER_LIMITS = LLParserLimits(max_grammar_size=100_000, verbose_errors=False)
"""llguidance's limits, which bound a grammar's memory and the work for one mask. They count operations, not time."""
_TOKEN_BYTES_MOST = 1000
"""Longer tokens are never allowed, because llguidance's trie cannot hold them."""
_LOCATION = re.compile(r"^at \d+\(\d+\): (failed to compile JSON schema: )?|\n +\d+ \| .*|\n<non-verbose/>", re.DOTALL)


@cache
def constraints_feature() -> str:
    """The PNode feature that stands for the installed version of llguidance. Clients ask for :data:`~dcnr.protocol.inference.CONSTRAINTS`."""
    return f"llguidance-{metadata.version('llguidance')}"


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
        self.inner = LLTokenizer(cast(Any, _TokenTable(tokens, special)))


class _TokenTable:
    """The attributes that llguidance reads from a tokenizer. Without an EOS token it appends one, so each request can have its own."""

    is_tokenizer_wrapper, eos_token_id, bos_token_id = True, None, None

    def __init__(self, tokens: Sequence[bytes], special: Collection[int]) -> None:
        self.tokens = [token if len(token) <= _TOKEN_BYTES_MOST else b"" for token in tokens]
        self.special_token_ids = list(special)


class Grammar:
    """A compiled grammar. All its completions share it, and its budget of CPU time, for which their batch waits."""

    def __init__(self, vocabulary: Vocabulary, text: str, mask_cpu_s: float = LIMITS.mask_cpu_s) -> None:
        """``mask_cpu_s``: the average time that a token mask may take."""
        self.size = vocabulary.size
        self.start = LLMatcher(vocabulary.inner, text + _NO_FORCING, log_level=0, limits=_PARSER_LIMITS)
        self._mask_cpu_s, self._left_s = mask_cpu_s, LIMITS.grammar_cpu_s

    def charge(self, cpu_s: float, *, mask: bool) -> None:
        """Takes the time of some work from the budget, to which each ``mask`` adds. Raises :class:`UsageError` if that is used up."""
        left_s = self._left_s - cpu_s + (self._mask_cpu_s if mask else 0.0)
        self._left_s = min(max(left_s, 0.0), LIMITS.grammar_cpu_s)
        if left_s < 0:
            raise UsageError(
                f"the grammar is too complex: it takes more than {1000 * self._mask_cpu_s:.0f} ms per token"
            )


class GrammarMatcher:
    """The parser state of one completion. The request's stop tokens are allowed exactly when the text so far matches the grammar."""

    def __init__(self, grammar: Grammar, ask: Ask, resample: int = 0) -> None:
        """The completion continues after its given tokens, except for the last ``resample``. Raises :class:`UsageError`."""
        assert ask.constraint is not None
        if ask.constraint.feature != constraints_feature():
            raise UsageError(f"the grammar needs {ask.constraint.feature[:40]!r}, found {constraints_feature()}")
        self._grammar, self._stop = grammar, [token for token in ask.stop if 0 <= token < grammar.size]
        self._given = ask.prompt[len(ask.prompt) - ask.given : len(ask.prompt) - resample]
        self._mask: bytes | None = None

    @cached_property
    def _parser(self) -> LLMatcher:
        """It is made for the first mask, so that a waiting request takes no memory."""
        return self._grammar.start.deep_copy()

    def next_mask(self, previous: int) -> bytes:
        """Returns the tokens that may follow, one bit for each id, lowest bit first. Call it once for each position, in order.

        ``previous``: the token before this position. If it was not allowed, as in an audit of a wrong response, the mask is empty from
        then on, which allows everything. Raises :class:`UsageError` if the grammar exceeds a limit or cannot be continued.
        """
        if self._mask is None:
            for token in self._given:
                started_s = time.thread_time()
                self._parser.consume_token(token)
                self._grammar.charge(time.thread_time() - started_s, mask=False)
        elif previous in self._stop or not (
            previous < 8 * len(self._mask) and self._mask[previous >> 3] >> (previous & 7) & 1
        ):
            self._mask = b""
            return b""
        started_s = time.thread_time()
        if self._mask is not None:
            self._parser.consume_token(previous)
        mask, complete = bytearray(self._parser.compute_bitmask()), self._parser.is_accepting()
        self._grammar.charge(time.thread_time() - started_s, mask=True)
        for token in (self._grammar.size, *self._stop):
            mask[token >> 3] &= ~(1 << (token & 7))
        for token in self._stop if complete else ():
            mask[token >> 3] |= 1 << (token & 7)
        if self._parser.is_error() or mask.count(0) == len(mask):
            reason = _reason(self._parser.get_error()) or "the model has no token that the grammar allows next"
            raise UsageError(f"the completion cannot be constrained: {reason}")
        self._mask = bytes(mask)
        return self._mask
