"""Computes the token masks of grammar-constrained completions.

A mask depends only on the grammar, the tokenizer, the completion so far and the version of llguidance. So a replica that takes over a
request, and an auditor, compute the same masks.
"""

from __future__ import annotations

import re
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, cast
from weakref import WeakKeyDictionary

from llguidance import LLMatcher, LLParserLimits, LLTokenizer

from dcnr.base.limits import LIMITS
from dcnr.base.platform import machine
from dcnr.base.platform.allocator import return_freed_memory
from dcnr.compute.inference.constraints import constraints_feature
from dcnr.errors import UsageError
from dcnr.model.requests import Ask

_NO_FORCING = '\n%llguidance {"no_forcing": true}\n'
"""The model chooses the tokens also of text that the grammar dictates, so that masks only need the bytes of each token."""
_PARSER_LIMITS = LLParserLimits(max_grammar_size=100_000, verbose_errors=False)
"""llguidance's limits, which bound a grammar's memory and the work for one mask. They count operations, not time."""
_TOKEN_BYTES_MOST = 1000
"""Longer tokens are never allowed, because llguidance's trie cannot hold them."""
_GROWTH_BYTES_PER_S = 2e9
"""Most memory that a thread fills in a second of CPU time. Further growth of the process is that of other threads."""
_DRAFT_GROWTH_BYTES = 4 << 20
"""Growth of a grammar after which its completions get no drafts, so that rejected ones stay far from its limits."""
_DRAFT_CPU_S = 0.1
"""Used part of a grammar's CPU budget, or time to compile it, from which its completions get no drafts."""
_LOCATION = re.compile(r"^at \d+\(\d+\): (failed to compile JSON schema: )?|\n +\d+ \| .*|\n<non-verbose/>", re.DOTALL)
_NO_EXTENSION = "NoExtensionBias"
"""llguidance's error for a text that no token continues."""


class _DeadEnd(UsageError):
    """A grammar allows no next token. Unlike an exceeded limit, that is so on every machine."""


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
    return " ".join(_LOCATION.sub("", message).split()).replace(_NO_EXTENSION, "no text matches it")[:300]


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
    """A compiled grammar and the parsers of its completions. They share a budget of CPU time, for which their batch waits."""

    def __init__(self, vocabulary: Vocabulary, text: str, mask_cpu_s: float = LIMITS.mask_cpu_s) -> None:
        """``mask_cpu_s``: the average time that a token mask may take."""
        self.size = vocabulary.size
        self._mask_cpu_s, self._left_s = mask_cpu_s, LIMITS.grammar_cpu_s
        self.resident_bytes = 0
        """How much the process has grown while it worked on this grammar. llguidance does not report its memory."""
        self.failed = False
        """Whether a completion has failed. If the lexer has reached a limit, all later ones would, too."""
        before, touched_bytes = self.usage(), machine.touched_bytes()
        self._compile = partial(LLMatcher, vocabulary.inner, text + _NO_FORCING, log_level=0, limits=_PARSER_LIMITS)
        self._start: LLMatcher | None = self._compile()
        self._parsers = WeakKeyDictionary[object, LLMatcher]()
        compile_s = self._charge_memory(before)
        self._can_recompile = compile_s < _DRAFT_CPU_S
        if touched_bytes is not None:  # Meanwhile, the KV cache may have grown, or other grammars were compiled.
            self.resident_bytes = min(self.resident_bytes, (machine.touched_bytes() or 0) - touched_bytes)
        self.compiled_bytes = self.resident_bytes

    def parser(self, completion: object, consumed: Sequence[int] = ()) -> LLMatcher:
        """A completion's parser after its ``consumed`` tokens. It is made for the first mask, so that a waiting request takes no memory.
        Raises :class:`UsageError` after :meth:`release`, and as :meth:`charge` does."""
        if self._start is None:
            raise UsageError(
                "the grammar needs more memory than the replica has left for it: remove large bounds such as maxLength from the "
                "schema, or send fewer such requests at once"
            )
        if completion not in self._parsers:
            before = self.usage()
            parser = self._parsers[completion] = self._start.deep_copy()
            self._charge_memory(before)
            for token in consumed:
                before = self.usage()
                parser.consume_token(token)
                self.charge(before, mask=False)
        return self._parsers[completion]

    @property
    def allows_drafts(self) -> bool:
        """Whether the grammar can spare memory and CPU time for masks that may not be needed."""
        grown_bytes, used_s = self.resident_bytes - self.compiled_bytes, LIMITS.grammar_cpu_s - self._left_s
        return self._can_recompile and not self.failed and grown_bytes < _DRAFT_GROWTH_BYTES and used_s < _DRAFT_CPU_S

    def recompile(self) -> None:
        """Replaces a lexer that a draft has taken to a limit, which would fail all completions. They get no more drafts."""
        self._start, self.resident_bytes, self._can_recompile = self._compile(), self.compiled_bytes, False
        self._parsers.clear()
        return_freed_memory()

    def release(self) -> None:
        """Frees the grammar's memory, which ends its completions."""
        self._start, self.resident_bytes, self.failed = None, 0, True
        self._parsers.clear()

    def usage(self) -> tuple[float, int]:
        """The CPU time of this thread, and the resident bytes of the process."""
        return time.thread_time(), machine.resident_bytes()

    def _charge_memory(self, before: tuple[float, int]) -> float:
        """Adds the growth since the :meth:`usage` ``before``, and returns the CPU time."""
        cpu_s, grown_bytes = (now - then for now, then in zip(self.usage(), before, strict=True))
        most_bytes = (cpu_s + machine.CPU_TICK_S) * _GROWTH_BYTES_PER_S
        self.resident_bytes = max(0, self.resident_bytes + int(min(grown_bytes, most_bytes)))
        return cpu_s

    def charge(self, before: tuple[float, int], *, mask: bool) -> None:
        """Accounts for the work since the :meth:`usage` ``before``. Its time is taken from the budget, to which each ``mask`` adds.
        Raises :class:`UsageError` if that is used up."""
        left_s = self._left_s - self._charge_memory(before) + (self._mask_cpu_s if mask else 0.0)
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
        self._consumed = list(ask.prompt[len(ask.prompt) - ask.given : len(ask.prompt) - resample])
        self._mask: bytes | None = None
        self._next_position = len(ask.prompt) - resample
        self._is_audit = resample > 0

    def mask_at(self, token_ids: Sequence[int], position: int) -> bytes:
        """Returns the :meth:`next_mask` for a position of the request's tokens, which is not before that of the previous call."""
        while self._next_position <= position:
            try:
                self.next_mask(token_ids[self._next_position - 1])
            except _DeadEnd:
                if not self._is_audit:
                    raise
                # No honest replica has a token here. Allowing only another one contradicts it, instead of failing the audit.
                other = 0 if token_ids[self._next_position] else 1
                self._mask = bytes([1 << other])
            self._next_position += 1
        return self._mask or b""

    def draft_masks(self, draft: Sequence[int]) -> list[bytes]:
        """Returns the mask after each token of a draft for the newest mask's position, as far as the grammar allows the draft.

        A copy of the parser computes them. It shares the grammar's lexer, which keeps the new states, so the work is charged here.
        """
        if not self._grammar.allows_drafts:
            return []
        masks, before = [self._mask or b""], self._grammar.usage()
        parser = self._grammar.parser(self, self._consumed).deep_copy()
        deadline = time.thread_time() + LIMITS.mask_cpu_s
        with suppress(UsageError):
            for token in draft:
                if not self._continues(masks[-1], token) or time.thread_time() > deadline:
                    break
                parser.consume_token(token)
                masks.append(self._mask_of(parser))
        broken = parser.is_error()
        del parser  # Only the memory that stays is charged.
        if broken:
            self._grammar.recompile()
        else:
            with suppress(UsageError):  # Only a mask that is needed ends the completion.
                self._grammar.charge(before, mask=False)
        return masks[1:]

    def next_mask(self, previous: int) -> bytes:
        """Returns the tokens that may follow, one bit for each id, lowest bit first. Call it once for each position, in order.

        ``previous``: the token before this position. If it was not allowed, as in an audit of a wrong response, the mask is empty from
        then on, which allows everything. Raises :class:`UsageError` if the grammar exceeds a limit or cannot be continued.
        """
        if self._mask is not None and not self._continues(self._mask, previous):
            self._mask = b""
            return b""
        parser = self._grammar.parser(self, self._consumed)
        before = self._grammar.usage()
        if self._mask is not None:
            parser.consume_token(previous)
            self._consumed.append(previous)
        try:
            self._mask = self._mask_of(parser)
        except UsageError:
            self._grammar.failed = True
            raise
        finally:
            self._grammar.charge(before, mask=True)
        return self._mask

    def _continues(self, mask: bytes, token: int) -> bool:
        """Whether ``mask`` allows a token, and the completion goes on after it."""
        return token not in self._stop and token < 8 * len(mask) and bool(mask[token >> 3] >> (token & 7) & 1)

    def _mask_of(self, parser: LLMatcher) -> bytes:
        mask, complete = bytearray(parser.compute_bitmask()), parser.is_accepting()
        for token in (self._grammar.size, *self._stop):
            mask[token >> 3] &= ~(1 << (token & 7))
        for token in self._stop if complete else ():
            mask[token >> 3] |= 1 << (token & 7)
        if parser.is_error() or mask.count(0) == len(mask):
            reason = _reason(parser.get_error()) or "the model has no token that the grammar allows next"
            error = _DeadEnd if parser.get_error().partition("\n")[0] in ("", _NO_EXTENSION) else UsageError
            raise error(f"the completion cannot be constrained: {reason}")
        return bytes(mask)
