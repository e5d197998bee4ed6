"""Keeps a serving process's compiled grammars, and bounds the memory of all their parsers."""

from __future__ import annotations

import threading
from collections.abc import Callable, Hashable
from concurrent.futures import Executor, Future
from weakref import WeakSet

from dcnr.base.limits import LIMITS
from dcnr.base.platform.allocator import return_freed_memory
from dcnr.compute.inference.constraints.matcher import Grammar

_GROWN_SHARE = 0.25
"""Share of the memory by which a grammar may grow before new requests compile it again. Its completions share a lexer, which only grows."""
_RETURNED_BYTES = 4 << 20
"""Freed memory from which on it is returned to the system. Otherwise other parsers would reuse it without being charged."""


class GrammarCache:
    """The grammars of recent requests. They and those of open requests may take ``memory_bytes`` together."""

    def __init__(self, compiler: Executor, memory_bytes: int) -> None:
        self._compiler, self._memory_bytes = compiler, memory_bytes
        self._recent: dict[Hashable, Future[Grammar]] = {}
        """The cached grammars by their keys, the least recently used first."""
        self._alive, self._lock = WeakSet[Grammar](), threading.Lock()
        self._held_bytes = 0
        """The most that the grammars have taken since memory was returned to the system."""

    def get(self, key: Hashable, compile: Callable[[], Grammar]) -> Future[Grammar]:
        """Returns the grammar with this key. If it is new, or not fit for more completions, ``compile`` runs in a thread."""
        known = self._recent.pop(key, None)
        if known is None or (known.done() and (known.exception() or self._is_spent(known.result()))):
            known = self._compiler.submit(self._tracked, compile)
        self._recent[key] = known
        if len(self._recent) > LIMITS.max_num_seqs:
            del self._recent[next(iter(self._recent))]
        return known

    def _is_spent(self, grammar: Grammar) -> bool:
        return grammar.failed or grammar.resident_bytes - grammar.compiled_bytes > _GROWN_SHARE * self._memory_bytes

    def _tracked(self, compile: Callable[[], Grammar]) -> Grammar:
        grammar = compile()
        with self._lock:
            self._alive.add(grammar)
        return grammar

    def fits(self, memory_bytes: int) -> bool:
        """Whether all grammars together take no more than this."""
        with self._lock:
            return self._total_bytes() <= memory_bytes

    def resize(self, memory_bytes: int) -> None:
        """Sets the memory of the grammars, and holds them to it."""
        self._memory_bytes = memory_bytes
        self.limit_memory()

    def limit_memory(self) -> None:
        """If the grammars take too much memory, drops those without requests, and then ends the requests of the largest ones."""
        with self._lock:
            self._held_bytes = max(self._held_bytes, self._total_bytes())
            if self._total_bytes() > self._memory_bytes:
                self._recent.clear()
            while self._total_bytes() > self._memory_bytes:
                max(self._alive, key=lambda grammar: grammar.resident_bytes).release()
            if self._held_bytes - self._total_bytes() > _RETURNED_BYTES:
                return_freed_memory()
                self._held_bytes = self._total_bytes()

    def _total_bytes(self) -> int:
        return sum(grammar.resident_bytes for grammar in self._alive)
