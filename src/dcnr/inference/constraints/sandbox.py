"""Validates grammars in child processes (:mod:`~.compilation`), so that a costly one delays no other request."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import sys
from collections.abc import Mapping

from dcnr.config import Limits
from dcnr.errors import Unavailable
from dcnr.inference.constraints.schemas import Schema, refusal

_PROCESSES = 4
_REMEMBERED = 1024
"""Number of grammars whose verdicts are kept. Applications send the same few again and again."""


class GrammarSandbox:
    """Compiles each new grammar in a process of its own, which gets ``cpu_s`` of CPU time."""

    def __init__(self, limits: Limits, cpu_s: float) -> None:
        self._limits, self._cpu_s = limits, cpu_s
        self._slots = asyncio.Semaphore(_PROCESSES)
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
                async with asyncio.timeout(self._limits.request_timeout_s + self._cpu_s), self._slots:
                    verdict = self._verdicts.get(key) or await self._compile(request)
            except (TimeoutError, OSError) as error:
                raise Unavailable(f"{field} could not be compiled now: try again later") from error
        self._verdicts[key] = verdict
        if len(self._verdicts) > _REMEMBERED:
            del self._verdicts[next(iter(self._verdicts))]
        place, path, reason = json.loads(verdict)
        if reason:
            raise refusal(place or field, tuple(path), reason)

    async def _compile(self, request: bytes) -> bytes:
        """Returns the last verdict of a new process."""
        arguments = map(str, (self._cpu_s, self._limits.template_memory_bytes))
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
        if not (lines := output.split(b"\n")[:-1]):
            why = errors.decode(errors="replace").strip().rpartition("\n")[2]
            raise Unavailable(f"the process that compiles grammars has ended with {process.returncode}: {why}")
        return lines[-1]
