"""Turns texts into vectors, in a child process (:mod:`dcnr.gateway.answers.search.encoder_process`) that holds the model and its machine code."""

from __future__ import annotations

import asyncio
import json
from asyncio.subprocess import DEVNULL
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

from dcnr.base.platform import children, processes
from dcnr.base.platform.cores import physical_cores
from dcnr.errors import Unavailable
from dcnr.runtime.driver import frames

DEFAULT_ENCODER: Final = "ibm-granite/granite-embedding-311m-multilingual-r2"
SMALL_ENCODER: Final = "ibm-granite/granite-embedding-97m-multilingual-r2"
"""The earlier default, which communities and their backups still have."""
_MODULE: Final = "dcnr.gateway.answers.search.encoder_process"
_MOST_THREADS: Final = 4
_TEXT_CHARACTERS: Final = 16_384
"""Length at which a text is cut before it is tokenized, far beyond the tokens that the model reads."""
_REQUEST_CHARACTERS, _REQUEST_TEXTS = 4096, 64
"""Sizes at which a request is full. Callers take turns, and a cancellation takes effect, between requests."""
_TIMEOUT_S, _BACKGROUND_TIMEOUT_S = 60.0, 900.0
"""Time for a request, with the start of the process. On a busy machine, a background process gets a hundredth of a core."""

Vectors = NDArray[np.float32]


class Encoder:
    """The encoder in a file of :func:`dcnr.compute.formats.encoder.pack_encoder`. Several tasks may use it at once.

    With ``background``, its process has the lowest priority, and by default one thread, because several spin while they wait for each other.
    """

    def __init__(self, file: Path, *, background: bool = False, threads: int | None = None) -> None:
        self.timeout_s = _BACKGROUND_TIMEOUT_S if background else _TIMEOUT_S
        self._file, self._background, self._threads = file, background, threads
        self._process: children.AsyncChild | None = None
        self._turn = asyncio.Lock()
        self._exchange: asyncio.Task[Vectors | str] | None = None
        """The latest request. It outlives a cancelled caller, so that the process need not start again."""
        self._closings = 0

    async def encode(self, texts: Sequence[str]) -> Vectors:
        """Returns unit vectors [texts, dim]. Starts the process if none runs, also for no texts. Raises :class:`Unavailable`."""
        parts, closings = [], self._closings
        for request in _requests(texts):
            async with self._turn:
                await self._settled()
                if closings == self._closings:
                    self._exchange = asyncio.create_task(self._ask(request))
                    await self._settled()
                if closings != self._closings or self._exchange is None:
                    raise Unavailable("the encoder was closed")
                reply = self._exchange.result()
            if isinstance(reply, str):
                raise Unavailable(f"the encoder {self._file} cannot be used: {reply}")
            parts.append(reply)
        return np.concatenate(parts)

    async def aclose(self) -> None:
        """Ends the process. Calls of :meth:`encode` in progress raise :class:`Unavailable`, and a later one starts a new process."""
        self._closings += 1
        if self._exchange is not None:
            self._exchange.cancel()
        async with self._turn:
            await self._settled()
            await self._end_process()

    async def _settled(self) -> None:
        if self._exchange is not None and not self._exchange.done():
            await asyncio.wait([self._exchange])

    async def _ask(self, texts: list[str]) -> Vectors | str:
        """Returns the vectors, or ends the process and returns the reason for the failure."""
        was_running = self._process is not None
        try:
            process = self._process = self._process or await self._start_process()
            async with asyncio.timeout(self.timeout_s):
                process.stdin.write(frames.pack(frames.DATA, 0, json.dumps(texts).encode()))
                kind, dim, size = frames.unpack(await process.stdout.readexactly(frames.HEAD_BYTES))
                data = await process.stdout.readexactly(size)
            if kind == frames.DATA:
                return np.frombuffer(data, np.float32).reshape(len(texts), dim)
            reason = data.decode()
        except asyncio.CancelledError:
            await self._end_process()  # Its next reply would be taken for that of another request.
            raise
        except asyncio.IncompleteReadError:
            await self._end_process()
            if was_running:  # It may have been killed long ago.
                return await self._ask(texts)
            reason = f"its process has ended ({processes.exit_reason(await process.wait())})"
        except TimeoutError:
            reason = f"its process has not answered in {self.timeout_s:g} s"
        except OSError as error:
            reason = f"its process cannot run: {error.strerror}"
        await self._end_process()
        return reason

    async def _start_process(self) -> children.AsyncChild:
        if self._background:
            threads, priority = 1, "background"
        else:
            threads, priority = min(await asyncio.to_thread(physical_cores), _MOST_THREADS), "normal"
        return await children.start_async(_MODULE, [self._file, self._threads or threads, priority], stderr=DEVNULL)

    async def _end_process(self) -> None:
        if (process := self._process) is not None:
            self._process = None
            await children.end_async(process)


def _requests(texts: Sequence[str]) -> Iterator[list[str]]:
    request: list[str] = []
    for text in texts:
        if len(request) == _REQUEST_TEXTS or sum(map(len, request)) >= _REQUEST_CHARACTERS:
            yield request
            request = []
        request.append(text[:_TEXT_CHARACTERS])
    yield request
