"""The view of a network's models that another account of the gateway's machine has without a key: the one model of ``dcnr serve``."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from dcnr.errors import UnknownName
from dcnr.gateway.answers.ports import TextModel
from dcnr.gateway.ports import Listed, TextModels

CACHE_SALT = "other accounts"
"""Keeps these requests from the owner's prefix cache, whose hits would confirm guesses of the owner's prompts."""


@dataclass(frozen=True, slots=True)
class SharedModels:
    """Implements :class:`~dcnr.gateway.ports.TextModels` with only the models that have one of ``names``."""

    network: TextModels
    names: frozenset[str]

    async def models(self) -> Sequence[Listed]:
        return [model for model in await self.network.models() if model.name in self.names]

    async def model(self, name: str) -> TextModel:
        if name not in self.names:
            raise UnknownName(f"other accounts only reach the model {min(self.names)!r}, found {name[:80]!r}")
        return await self.network.model(name)
