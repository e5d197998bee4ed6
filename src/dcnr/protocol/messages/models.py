"""Client requests that register and look up models. In these names, "network" means a model."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import NetworkId
from dcnr.protocol.messages.base import Message


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateNetwork(Message):
    definition: bytes
    """Canonical JSON of the model (``dcnr.model.graph.canonical_json``)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkCreated(Message):
    network: NetworkId


@dataclass(frozen=True, slots=True, kw_only=True)
class ListNetworks(Message):
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkInfo(Message):
    network: NetworkId
    name: str
    parameters: int
    vnodes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkList(Message):
    networks: tuple[NetworkInfo, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class GetNetwork(Message):
    network: str
    """The model's id, a unique prefix of it, or its name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkDefinition(Message):
    network: NetworkId
    definition: bytes
