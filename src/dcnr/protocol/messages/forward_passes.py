"""Client requests that the orchestrator runs through a pipeline: evaluation, forward passes, and generation without a KV cache."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import DatasetId, SessionId
from dcnr.protocol.messages.base import CallerReader, Message
from dcnr.protocol.messages.references import InlineTensor


@dataclass(frozen=True, slots=True, kw_only=True)
class ValidateSession(Message):
    """Evaluates a session's newest commit on the whole validation split. A streaming call, because it may take long."""

    session: str
    top_k: int = 0
    """The k of the top-k accuracy; 0 = as in the session's own evaluations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Validated(Message):
    """Result of an evaluation: ``loss`` is the mean over the valid targets of ``rows`` validation examples."""

    session: SessionId
    step: int
    loss: float
    rows: int
    top_k: int = 0
    """The k of ``top_k_accuracy``; 0 = no accuracy is known; 1 = only ``accuracy`` is known."""
    accuracy: float = 0.0
    top_k_accuracy: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward(Message):
    """Runs a forward pass on one batch of explicit tensors: a stream of :class:`Forwarded`.

    ``target`` is a session, a release, or a model: its newest session with a commit, else its newest one, else the initial weights of seed
    0. Further batches of a request must name the checkpoint of the first response.
    """

    target: str
    inputs: tuple[InlineTensor, ...]
    """One tensor per model input, batch dimension first. ``column`` is the input's name."""
    rows: int
    """Largest batch size of the request."""
    step: int = -1
    """Step of the checkpoint that answered an earlier batch, 0 = initial weights; -1 = the newest."""
    last: bool = True
    """Whether this is the request's last batch, so that reserved memory can be released."""
    reader: CallerReader = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Forwarded(Message):
    """A chunk of a forward pass's output, sent in order. The first record has an empty ``output`` and only names session and step."""

    session: SessionId
    step: int
    output: str = ""
    shape: tuple[int, ...] = ()
    """Shape of the complete output, batch dimension first."""
    dtype: str = ""
    data: bytes = b""
    """The chunk's bytes: little endian, row-major."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Generate(Message):
    """Generates text without a KV cache, as a :class:`Generated` stream. ``target``: a session, a release, or a model's newest trained one."""

    target: str
    prompt: tuple[int, ...]
    max_tokens: int
    temperature: float
    top_p: float
    seed: int
    reader: CallerReader = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Generated(Message):
    """One generated token. The first record has ``token = -1`` and names the session, step and dataset (for its tokenizer)."""

    token: int
    session: SessionId
    step: int
    dataset: DatasetId
