"""The question that an orchestrator's data service asks its state machine before it hands anything out. It never crosses a network."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import PeerId
from dcnr.protocol.messages.base import Message


def rows_key(dataset: str) -> str:
    """Returns the name of a dataset's examples, as the scope of a token and in :class:`CheckRead`."""
    return f"rows/{dataset}"


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckRead(Message):
    """Asks whether a caller may have an object now. The answer is :class:`ReadAllowed`, or a refusal."""

    key: str
    """The object's key in the store, or a :func:`rows_key`."""
    datasets: tuple[str, ...] = ()
    """For a shard or a tokenizer, the ids of the datasets that name it."""
    peer: PeerId
    invite: str
    """Id of the invite with which the caller has joined."""
    has_role: bool
    """Whether the caller is a producer, governor, orchestrator or standby, rather than a PNode."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadAllowed(Message):
    is_public: bool
    """Whether every admitted machine may have the object."""
