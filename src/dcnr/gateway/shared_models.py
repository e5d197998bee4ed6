"""The view of a network's models that callers other than the owner have: ``current`` for a personal key, and the one model of
``dcnr serve`` for another account of the gateway's machine."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.errors import UnknownName
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.ports import Listed, TextModels

CACHE_SALT = "other accounts"
"""Keeps the requests of other accounts from the owner's prefix cache, whose hits would confirm guesses of the owner's prompts."""


@dataclass(frozen=True, slots=True)
class SharedModels:
    """Implements :class:`~dcnr.gateway.ports.TextModels` with only the models that have one of ``names``."""

    network: TextModels
    names: frozenset[str]
    refusal: str
    """The beginning of the error for any other name, which says who is restricted."""

    async def models(self) -> Sequence[Listed]:
        return [model for model in await self.network.models() if model.name in self.names]

    async def model(self, name: str) -> TextModel:
        if name not in self.names:
            raise UnknownName(f"{self.refusal} the model {min(self.names)!r}, found {name[:80]!r}")
        return await self.network.model(name)
