"""Audits a growing response piece by piece: an auditor only resamples the tokens that follow those which it has confirmed itself."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from itertools import takewhile
from typing import Any

from dcnr.community.trust.responses import ResponseReceipt
from dcnr.ids import Sha256

_RESPONSES_KEPT = 64
"""Number of responses whose tokens are remembered: more than an orchestrator has an auditor compute at once."""

Resample = Callable[[ResponseReceipt], Awaitable[list[Any]]]
"""Returns the auditor's token for each one of a receipt, followed by the digests of its cuts."""


@dataclass(slots=True)
class _Confirmed:
    """The first tokens of a response, as this auditor has sampled them. A piece waits for the one before it, whose KV cache it continues."""

    tokens: tuple[int, ...] = ()
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)


class Resampler:
    """One auditor's memory of its newest responses."""

    def __init__(self) -> None:
        self._confirmed: dict[tuple[Sha256, str], _Confirmed] = {}

    async def results(self, response: ResponseReceipt, cache_salt: str, resample: Resample) -> list[Any]:
        """Returns what ``resample`` would for the whole response. For one without tokens, it prefills the prompt, and returns nothing."""
        if response.stages:  # The digests of the cuts cover all positions.
            return await resample(response)
        key = response.opening.id, cache_salt
        confirmed = self._confirmed[key] = self._confirmed.pop(key, _Confirmed())
        if len(self._confirmed) > _RESPONSES_KEPT:
            del self._confirmed[next(iter(self._confirmed))]
        async with confirmed.lock:
            if not response.tokens:
                await self._prefill(response, confirmed, resample)
                return []
            known = _common_start(confirmed.tokens, response.tokens)
            if known == response.tokens:
                return list(known)
            results = [*known, *await resample(response.after(len(known)))]
            confirmed.tokens = _common_start(tuple(results), response.tokens)
            return results

    @staticmethod
    async def _prefill(opening: ResponseReceipt, confirmed: _Confirmed, resample: Resample) -> None:
        """Samples the first token too, which does not depend on the claimed one. Only at a grammar's dead end it does."""
        if not confirmed.tokens:
            first = await resample(replace(opening, tokens=(0,)))
            confirmed.tokens = () if opening.tokenizer else tuple(first)


def _common_start(first: tuple[int, ...], second: tuple[int, ...]) -> tuple[int, ...]:
    return tuple(token for token, _ in takewhile(lambda pair: pair[0] == pair[1], zip(first, second, strict=False)))
