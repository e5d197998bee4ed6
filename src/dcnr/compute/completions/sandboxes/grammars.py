"""Validates grammars in child processes (:mod:`~.compilation`), so that a costly one delays no other request."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import re
from asyncio.subprocess import STDOUT
from collections.abc import Iterator, Mapping

from dcnr.base.limits import Limits
from dcnr.base.platform import children, sandbox
from dcnr.compute.inference.constraints.schemas import Schema, refusal
from dcnr.errors import NoCapacity, Unavailable

_QUICK_PROCESSES = 4
"""Number of grammars that are compiled at once."""
_QUICK_SHARE = 0.1
"""Share of its CPU time limit that a grammar gets at first. One that needs more is costly, and starts again in a queue of its own, so
that it does not hold up the usual ones."""
_COSTLY_MOST = 2
"""Most costly grammars in their queue, including the one that is being compiled. Further ones are turned away at once."""
_REMEMBERED = 1024
"""Number of grammars whose verdicts are kept. Applications send the same few again and again."""
_VERDICT = re.compile(rb'\[".*"\]\n')
"""A line of a sandbox process that is a verdict, and not a part of an error message."""


class GrammarSandbox:
    """Compiles each new grammar in a process of its own, which gets ``cpu_s`` of CPU time."""

    def __init__(self, limits: Limits, cpu_s: float) -> None:
        self._limits, self._cpu_s = limits, cpu_s
        self._quick, self._slow = asyncio.Semaphore(_QUICK_PROCESSES), asyncio.Lock()
        self._open: list[bytes] = []
        """The keys of the checks that wait or run."""
        self._costly: list[bytes] = []
        self._idle: list[children.AsyncChild] = []
        """Processes that are kept while checks are open, because starting one takes longer than a quick check."""
        self._verdicts: dict[bytes, bytes] = {}

    async def check(self, grammar: str, field: str, schemas: Mapping[str, Schema]) -> None:
        """Raises :class:`~dcnr.errors.UsageError` if a Lark grammar cannot be used. The message has the place in one of its ``schemas``,
        which are keyed by their fields in the request, or else ``field``. Raises :class:`NoCapacity` if it is costly and others wait, and
        :class:`Unavailable` if no process replies in time."""
        if len(grammar) > self._limits.grammar_bytes:
            reason = f"the grammar has {len(grammar):,} bytes, expected at most {self._limits.grammar_bytes:,}"
            raise refusal(field, (), reason)
        request = json.dumps({"grammar": grammar, "schemas": schemas}).encode()
        key = hashlib.sha256(request).digest()
        if (verdict := self._verdicts.pop(key, None)) is None:
            try:
                async with asyncio.timeout(self._limits.request_timeout_s + self._cpu_s):
                    verdict = await self._verdict(key, request, field)
            except (TimeoutError, OSError) as error:
                raise Unavailable(f"{field} could not be compiled now: try again later") from error
            finally:
                if not self._open:
                    idle, self._idle = self._idle, []
                    await asyncio.gather(*map(children.end_async, idle))
        self._verdicts[key] = verdict
        if len(self._verdicts) > _REMEMBERED:
            del self._verdicts[next(iter(self._verdicts))]
        place, path, reason = json.loads(verdict)
        if reason:
            raise refusal(place or field, tuple(path), reason)

    async def _verdict(self, key: bytes, request: bytes, field: str) -> bytes:
        with _listed(key, self._open):
            async with self._quick:
                verdict, final = await self._compile(key, request, _QUICK_SHARE * self._cpu_s)
            if final:
                return verdict
            if len({key, *self._costly}) > _COSTLY_MOST:
                raise NoCapacity(
                    f"{field} is costly to compile, and other costly schemas wait: simplify it, or try again later"
                )
            with _listed(key, self._costly):
                async with self._slow:
                    self._verdicts[key] = (await self._compile(key, request, self._cpu_s))[0]
            return self._verdicts[key]

    async def _compile(self, key: bytes, request: bytes, cpu_s: float) -> tuple[bytes, bool]:
        """Returns the last verdict of a new fork, and whether more time would not change it."""
        if key in self._verdicts:
            return self._verdicts[key], True
        process = self._idle.pop() if self._idle else await self._start()
        verdict = message = b""
        try:
            process.stdin.write(b"%g %b\n" % (cpu_s, request))
            while (line := await process.stdout.readline()) and not line.startswith(b"ended "):
                if _VERDICT.fullmatch(line):
                    verdict = line
                elif line.strip():
                    message = line.strip()
            code = int(line.split()[1]) if line else await process.wait()
            timed_out = sandbox.timed_out(code)
            if not ((line or sandbox.ended_by_work(code)) and (verdict or timed_out)):
                raise Unavailable(f"the process that compiles grammars has ended: {message.decode(errors='replace')}")
        except BaseException:
            await children.end_async(process)
            raise
        if line:
            self._idle.append(process)
        else:
            await children.end_async(process)
        unfinished = json.dumps(["", [], f"it could not be compiled in {cpu_s:g} s of CPU time"]).encode()
        return verdict or unfinished, not timed_out

    async def _start(self) -> children.AsyncChild:
        module, limits = "dcnr.compute.completions.sandboxes.compilation", self._limits
        line_bytes = 2 * limits.grammar_bytes + (64 << 10)  # A verdict has keys of its schema.
        return await children.start_async(module, [limits.template_memory_bytes], stderr=STDOUT, limit=line_bytes)


@contextlib.contextmanager
def _listed(key: bytes, keys: list[bytes]) -> Iterator[None]:
    keys.append(key)
    try:
        yield
    finally:
        keys.remove(key)
