"""Generated text: what clients ask PNodes, and how they find those that answer."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from dcnr.ids import NetworkId, PeerId, SessionId, Sha256, VNodeId
from dcnr.protocol.base import Message, Signed
from dcnr.protocol.references import Neighbour, StateRef

STOP, LENGTH = "stop", "length"
"""Why an answer is complete: a stop token was drawn, or it has the tokens that were asked for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sampling(Message):
    """How tokens are drawn. The draw for a position depends on the seed and the position alone."""

    temperature: float = 1.0
    """0 = always the most probable token."""
    top_k: int = 0
    """0 = all."""
    top_p: float = 1.0
    min_p: float = 0.0
    repetition_penalty: float = 1.0
    presence_penalty: float = 0.0
    frequency_penalty: float = 0.0
    seed: int = 0


class Range(NamedTuple):
    least: float
    most: float


RANGES: Final[Mapping[str, Range]] = {
    "temperature": Range(0.0, 100.0),
    "top_k": Range(0, 2**31 - 1),
    "top_p": Range(0.0, 1.0),
    "min_p": Range(0.0, 1.0),
    # With others, logits could become infinite, which ends the process and the answers of everybody.
    "repetition_penalty": Range(0.01, 100.0),
    "presence_penalty": Range(-100.0, 100.0),
    "frequency_penalty": Range(-100.0, 100.0),
}
"""The possible values of :class:`Sampling`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ask(Message):
    """Asks a PNode to continue a text: a stream of :class:`Answered`. The same question has the same answer wherever the serving class
    is equal, so after a loss another PNode continues with the tokens so far."""

    serving: str
    token: str
    """The permission, from :class:`Replica`."""
    prompt: tuple[int, ...]
    max_tokens: int
    """Of the whole answer, the given ones included. 0 is only of use with ``prompt_logprobs``."""
    sampling: Sampling
    given: int = 0
    """So many tokens at the end of the prompt are the beginning of the answer."""
    stop: tuple[int, ...] = ()
    """Tokens that end the answer. The one that was drawn is its last token."""
    logprobs: int = -1
    """-1 = none, else of each token and of so many most probable ones."""
    prompt_logprobs: bool = False
    """Also those of the prompt's tokens."""
    min_tokens: int = 0
    """No token of ``stop`` is drawn before the completion has this length. PNodes without the feature ``min-tokens`` ignore it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenLogprobs(Message):
    """The logarithm of a token's probability, before the settings of :class:`Sampling` apply."""

    token: int
    logprob: float
    top_tokens: tuple[int, ...] = ()
    """The most probable ones, in descending order."""
    top_logprobs: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered(Message):
    """The next tokens of an answer. An empty one is a sign of life while it waits, or a long prompt is computed."""

    tokens: tuple[int, ...] = ()
    logprobs: tuple[TokenLogprobs, ...] = ()
    """One for each of ``tokens``, if they were asked for."""
    finish: str = ""
    """``stop`` or ``length`` in the last message."""
    cached: int = 0
    """With the first tokens: how many of the prompt's had been computed for an earlier question."""
    prompt_logprobs: tuple[TokenLogprobs, ...] = ()
    """Of the prompt's next tokens, from its second one on. They come before the answer."""
    receipt: tuple[Signed, ...] = ()
    """In a community, with the end: what the PNode signs about the answer (:class:`dcnr.trust.responses.ResponseReceipt`)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportAnswer(Message):
    """Passes on to an orchestrator what a PNode has signed that no operator certifies, so that others can compute the answer again.
    Answered by :class:`AnswerReported`."""

    receipt: Signed


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerReported(Message):
    """Whether the answer is computed again is not said."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditAnswer(Message):
    """Asks a PNode which tokens it would have drawn in place of those in an answer, each after the ones before it."""

    receipt: bytes
    """What the other PNode has signed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerAudited(Message):
    answer: Sha256
    """Of the bytes in :class:`AuditAnswer`."""
    receipt: tuple[Signed, ...] = ()
    """The same with the PNode's own tokens; none if there is a reason."""
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowReplicas(Message):
    """Asks an orchestrator who answers for a model: a stream of :class:`Replicas`, which begins with what is known. PNodes load the model for as
    long as somebody follows."""

    target: str
    """A release, ``current``, a session or a model."""
    precision: str = ""
    """Of the weights: ``fp16`` or ``float32``; '' = fp16."""
    avoid: tuple[PeerId, ...] = ()
    """PNodes that have not answered this client, although the orchestrator may reach them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Replica(Message):
    """A PNode that answers for a model, or will when it has loaded it."""

    serving: str
    peer: PeerId
    addresses: tuple[str, ...]
    token: str
    serving_class: str
    """Replicas of the same one give the same tokens."""
    state: str
    """As in :class:`~dcnr.protocol.heartbeats.ServingState`, as are the next ones."""
    progress: float
    tokens_per_s: float
    open: int
    waiting: int
    latency_s: float
    """Of a round trip between the orchestrator and the PNode."""
    audited: bool = False
    """No operator of the community certifies it. So it signs its answers, which clients report (:class:`ReportAnswer`)."""
    features: tuple[str, ...] = ()
    """Those of :data:`dcnr.session.recipe.FEATURES` that all PNodes of the replica have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Replicas(Message):
    """Who answers for a model, and what is needed to ask and to read the answers."""

    target: str
    release: str
    """Its id, if the weights are those of a release."""
    session: SessionId
    """Else the session whose checkpoint they are."""
    step: int
    network: NetworkId
    tokenizer: str
    """The sha256 of its file; '' = there is none."""
    context: int
    """Longest text in tokens."""
    definition: bytes
    """Canonical JSON of the network. Empty, as is the next one, if the weights are those of the message before."""
    description: bytes
    """The :class:`~dcnr.session.release.Release` with these weights, or with which their session began; empty without one."""
    replicas: tuple[Replica, ...]
    reason: str = ""
    """Why there is none, and what is done about it."""
    distrusted: tuple[PeerId, ...] = ()
    """PNodes whose results were wrong lately. Clients end what these are answering, and go on elsewhere."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelPart(Message):
    """A part of a model that is split over several PNodes: these VNodes of the form that is served."""

    host: Neighbour
    vnodes: tuple[VNodeId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServeModel(Message):
    """Orders a PNode to answer questions to a model, as its heartbeats report (:class:`ServingState`). Repeated while it is wanted: a PNode
    ends what no orchestrator has asked for within ``time_to_live_s``, when the running answers are finished."""

    serving: str
    """Digest of what is served. It is the same at all orchestrators, so that they share one process, and its caches."""
    token: str
    """The permission that an :class:`Ask` needs. Those of several orchestrators are valid at the same time, and of each the last two."""
    definition: bytes
    """Canonical JSON of the network."""
    rewrites: tuple[str, ...]
    """With which it was trained: ``states`` are those of its VNodes after them."""
    session: SessionId
    """Whose objects they are."""
    states: tuple[StateRef, ...]
    precision: str
    """Of the weights: ``fp16`` or ``float32``."""
    time_to_live_s: float
    vocabulary: int = 0
    """Number of tokens that the tokenizer has. Others are never drawn. 0 = all that the model has."""
    name: str = ""
    """Of the model, for people."""
    parts: tuple[ModelPart, ...] = ()
    """All of them in their order, if the model is split. The PNode of the first one is asked. Each gets the states that its part needs."""
    positions: int = 0
    """Number of positions that each part caches; 0 = as many as there is memory for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndServing(Message):
    """This orchestrator does not need a model there any more. If no other one does, running answers finish, and new ones are refused."""

    serving: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PartData(Message):
    """What the process with a part of a model tells that with another one, number ``part``. Only they read it."""

    serving: str
    part: int
    data: bytes
