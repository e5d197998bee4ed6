"""Validates grammars in child processes (:mod:`~.compilation`), so that a costly one delays no other request."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import signal
import sys
from collections.abc import Mapping

from dcnr.config import Limits
from dcnr.errors import Unavailable
from dcnr.inference.constraints.schemas import Schema, refusal

_LANES = ((4, 0.1), (1, 1.0))
"""Numbers of processes, each with its share of the CPU time. A grammar that needs more than the first waits in the second, so that
costly ones do not hold up the usual ones."""
_REMEMBERED = 1024
"""Number of grammars whose verdicts are kept. Applications send the same few again and again."""


class GrammarSandbox:
    """Compiles each new grammar in a process of its own, which gets ``cpu_s`` of CPU time."""

    def __init__(self, limits: Limits, cpu_s: float) -> None:
        self._limits, self._cpu_s = limits, cpu_s
        self._lanes = [(asyncio.Semaphore(processes), share * cpu_s) for processes, share in _LANES]
        self._verdicts: dict[bytes, bytes] = {}

    async def check(self, grammar: str, field: str, schemas: Mapping[str, Schema]) -> None:
        """Raises :class:`~dcnr.errors.UsageError` if a Lark grammar cannot be used. The message has the place in one of its ``schemas``,
        which are keyed by their fields in the request, or else ``field``. Raises :class:`Unavailable` if no process replies in time."""
        if len(grammar) > self._limits.grammar_bytes:
            reason = f"the grammar has {len(grammar):,} bytes, expected at most {self._limits.grammar_bytes:,}"
            raise refusal(field, (), reason)
        request = json.dumps({"grammar": grammar, "schemas": schemas}).encode()
        key = hashlib.sha256(request).digest()
        if (verdict := self._verdicts.pop(key, None)) is None:
            try:
                async with asyncio.timeout(self._limits.request_timeout_s + self._cpu_s):
                    verdict = await self._verdict(key, request)
            except (TimeoutError, OSError) as error:
                raise Unavailable(f"{field} could not be compiled now: try again later") from error
        self._verdicts[key] = verdict
        if len(self._verdicts) > _REMEMBERED:
            del self._verdicts[next(iter(self._verdicts))]
        place, path, reason = json.loads(verdict)
        if reason:
            raise refusal(place or field, tuple(path), reason)

    async def _verdict(self, key: bytes, request: bytes) -> bytes:
        for slots, cpu_s in self._lanes:
            async with slots:
                verdict, final = (
                    (self._verdicts[key], True) if key in self._verdicts else await self._compile(request, cpu_s)
                )
            if final:
                break
        return verdict

    async def _compile(self, request: bytes, cpu_s: float) -> tuple[bytes, bool]:
        """Returns the last verdict of a new process, and whether more time would not change it."""
        arguments = map(str, (cpu_s, self._limits.template_memory_bytes))
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "dcnr.inference.constraints.compilation", *arguments),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            process_group=0,  # Ctrl-C is for this process.
        )
        try:
            output, errors = await process.communicate(request)
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()
        lines, timed_out = output.split(b"\n")[:-1], process.returncode == -signal.SIGPROF
        if timed_out and not lines:
            return json.dumps(["", [], f"it could not be compiled in {cpu_s:g} s of CPU time"]).encode(), False
        if not lines:
            why = errors.decode(errors="replace").strip().rpartition("\n")[2]
            raise Unavailable(f"the process that compiles grammars has ended with {process.returncode}: {why}")
        return lines[-1], not timed_out
