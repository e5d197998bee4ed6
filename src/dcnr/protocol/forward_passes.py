"""Client requests that run a checkpoint forward on the training hosts' code: evaluation, forward passes, generation without a KV cache."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import DatasetId, SessionId
from dcnr.protocol.base import Message
from dcnr.protocol.references import InlineTensor


@dataclass(frozen=True, slots=True, kw_only=True)
class ValidateSession(Message):
    """Computes the loss of the newest commit on all held-out rows. It is a streaming call, because it may take long."""

    session: str
    top_k: int = 0
    """The k of the top-k accuracy; 0 = as in the session's own evaluations."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Validated(Message):
    """``rows``: number of held-out rows, of which older orchestrators leave out the last ones if they do not fill a microbatch;
    ``loss``: mean over their valid targets."""

    session: SessionId
    step: int
    loss: float
    rows: int
    top_k: int = 0
    """0 = the accuracy is unknown; 1 = only ``accuracy`` is known."""
    accuracy: float = 0.0
    top_k_accuracy: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward(Message):
    """One batch of explicit tensors through a network: stream of :class:`Forwarded`.

    ``target`` is a session, or a network: then its newest session with a commit, else its newest session, else none
    (initial weights of seed 0). Further batches of a request must name the checkpoint of the first answer.
    """

    target: str
    inputs: tuple[InlineTensor, ...]
    """``column`` is the input's name. Shapes begin with the rows."""
    rows: int
    """Largest number of rows in any batch of the request."""
    step: int = -1
    """Step of the checkpoint that answered an earlier batch, 0 = initial weights; -1 = the newest."""
    last: bool = True
    """No further batch follows, so reserved memory can be released."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Forwarded(Message):
    """A piece of an output. Outputs are sent one after the other, each in order. The first record has an empty ``output`` and
    only contains session and step."""

    session: SessionId
    step: int
    output: str = ""
    shape: tuple[int, ...] = ()
    """Shape of the complete output, rows first."""
    dtype: str = ""
    data: bytes = b""
    """Little endian, row-major."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Generate(Message):
    """Stream of :class:`Generated`. ``target`` is a session, or a network (then its newest session with a commit)."""

    target: str
    prompt: tuple[int, ...]
    max_tokens: int
    temperature: float
    top_p: float
    seed: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Generated(Message):
    """One token; the first record has ``token = -1`` and names the session, step and dataset (for its tokenizer)."""

    token: int
    session: SessionId
    step: int
    dataset: DatasetId
