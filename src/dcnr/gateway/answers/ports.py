"""The interface of a language model that a network serves."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from dcnr.base.privacy import Privacy
from dcnr.compute.completions.ports import LanguageModel


@dataclass(frozen=True, slots=True, kw_only=True)
class ServingState:
    """Whether PNodes are ready to serve a model."""

    name: str = ""
    """Name of the release; '' = the weights are a session's."""
    replicas: int = 1
    """Number of replicas that are ready."""
    progress: float = 0.0
    """Share of the weights that the fastest loading replica has."""
    reason: str = ""
    """Why no replica is ready or loading."""
    reason_code: str = "no_machine"
    """The code with which a request would fail for that reason."""
    queued: bool = False
    """Whether the model waits for its turn on PNodes whose memory other work has."""
    constraints: bool = False
    """Whether a ready or loading replica supports a logit bias."""
    unaudited: str = ""
    """Why nothing can audit the untrusted replicas, and what would help; '' = something can, or there are none."""


class TextModel(LanguageModel, Protocol):
    """A language model that PNodes serve."""

    @property
    def serving(self) -> ServingState: ...

    @property
    def privacy(self) -> Privacy:
        """The privacy of all its requests. It decides which replicas they reach, and which ones :attr:`serving` describes."""
        ...

    def with_privacy(self, privacy: Privacy) -> TextModel:
        """The same model for requests of another privacy. Machines that may read those begin to load it."""
        ...
