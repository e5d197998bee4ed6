"""Inference: clients' requests to replicas, the discovery of replicas, audits of completions, and the orchestrator's commands."""

from __future__ import annotations

from dataclasses import dataclass

from dcnr.ids import AUDIT, NetworkId, PeerId, SessionId, Sha256, VNodeId
from dcnr.model.requests import CONSTRAINTS as CONSTRAINTS
from dcnr.model.requests import LENGTH as LENGTH
from dcnr.model.requests import LOGIT_BIAS_MOST as LOGIT_BIAS_MOST
from dcnr.model.requests import RANGES as RANGES
from dcnr.model.requests import STOP as STOP
from dcnr.model.requests import Answered as Answered
from dcnr.model.requests import Ask as Ask
from dcnr.model.requests import Constraint as Constraint
from dcnr.model.requests import GpuState as GpuState
from dcnr.model.requests import Range as Range
from dcnr.model.requests import Sampling as Sampling
from dcnr.model.requests import TokenLogprobs as TokenLogprobs
from dcnr.model.requests import TokenSignature as TokenSignature
from dcnr.protocol.messages.base import CallerReader, ForwardedPeer, Message, Privacy, Reader, Signed
from dcnr.protocol.messages.references import Neighbour, StateRef

FINGERPRINT_DIGITS = 12
"""Leading digits of a replica's id and of its serving class that make up the fingerprint of its responses."""
NOT_SERVING = "this PNode does not serve this model, or not yet"
"""Start of the error with which a PNode refuses a request before its engine has seen it. All versions send this text."""
UNTRUSTED_SPLIT_GAIN = 1.5
"""Measured speedup over trusted replicas with which a split with untrusted stages is kept, and gets requests."""

CHECKED = "checked"
"""Verdict on a response that a trusted PNode has recomputed with the same result, or that only trusted PNodes have computed."""
WRONG = "wrong"
"""Verdict on a response that a trusted auditor has contradicted. The PNode at fault is already distrusted."""
UNCHECKED = "unchecked"
"""Verdict on a response whose audit was not possible."""
PENDING = "pending"
"""Reply to a long poll that has ended before the verdict. The client sends the same :class:`ReportAnswer` again."""
VERDICT_POLL_S = 5.0
"""Longest time for which an orchestrator holds a :class:`ReportAnswer` that waits for its verdict."""


def auditor_id(model: str) -> str:
    """The id under which a PNode reports its streaming auditor of the model with this served id."""
    return AUDIT + model


def callers_salt(caller: str, cache_salt: str) -> str:
    """The salt under which a PNode caches a text for the client with this peer id, and for no other."""
    return f"{caller} {cache_salt}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportAnswer(Message):
    """Forwards an untrusted PNode's receipt for a completion so far to an orchestrator, for an audit. Answered by :class:`AnswerReported`."""

    receipt: Signed
    """Without tokens it needs no signature, and only has an auditor prefill the prompt."""
    wait: bool = False
    """Whether this is an idempotent long poll for the verdict, of up to :data:`VERDICT_POLL_S`."""
    reporter: ForwardedPeer = ""
    """The member that reports. Each member's reports are audited separately."""
    cache_salt: str = ""
    privacy: Privacy | None = None
    """The privacy of the request, and so of its second auditors and its evidence; ``None`` = only trusted PNodes may read it."""
    continues: bool = False
    """Whether an earlier piece of the completion was reported, so that this one does not count as a response."""
    reader: CallerReader = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerReported(Message):
    """Acknowledges :class:`ReportAnswer`."""

    result: str = ""
    """The verdict, such as :data:`CHECKED`, or :data:`PENDING`; '' = the report did not wait for it."""
    reason: str = ""
    """Why the completion is wrong or unchecked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditAnswer(Message):
    """Asks an auditor which token it would have sampled at each position of a completion, given the tokens before it."""

    receipt: bytes
    """Body of the audited PNode's receipt. Without tokens, it only has the auditor prefill the prompt, which one of 0.6.0 refuses."""
    urgent: bool = False
    """Whether a PNode of 0.6.0 computes the audit at once, beside other requests. Later ones always do."""
    cache_salt: str = ""
    """The :attr:`Ask.cache_salt` under which the auditor caches the text, for the next piece and the next turn."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AnswerAudited(Message):
    answer: Sha256
    """Hash of the receipt in :class:`AuditAnswer`."""
    receipt: tuple[Signed, ...] = ()
    """The auditor's receipt for the same request, with its own tokens; empty if ``reason`` is set, and after a mere prefill."""
    reason: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowReplicas(Message):
    """Subscribes to a model's replicas: a stream of :class:`Replicas`, current state first. PNodes keep it loaded for subscribers."""

    target: str
    """Name of the weights to serve: a release, ``current``, a session, ``SESSION@STEP`` or a model."""
    precision: str = ""
    """The weight format; '' = the default."""
    avoid: tuple[PeerId, ...] = ()
    """PNodes that have not answered this client, although the orchestrator may reach them."""
    replicas: int = 0
    """For a batch job such as an evaluation: the number of PNodes that are to load the model at once, as far as they have memory. They
    unload it as soon as the job has ended. 0 = the number of replicas follows the load."""
    preemptible: bool = False
    """Whether the subscriber only keeps the model loaded. Without other subscribers, replicas then yield their memory to training and to
    other models."""
    unreachable: tuple[PeerId, ...] = ()
    """Those of ``avoid`` to which the connection has failed, or that were silent."""
    reporter: ForwardedPeer = ""
    """Who reports ``unreachable``, ``load`` and ``replicas``. Only the community's own gateways and producers are believed."""
    load: int = 0
    """Number of requests that the client has for the model, including those that it keeps in a queue of its own; 0 = only the replicas
    tell. It counts for as long as the subscription lasts."""
    privacies: tuple[Privacy, ...] = ()
    """The privacies of the client's requests, for each of which it needs a replica. A client that names none only gets trusted replicas."""
    reader: CallerReader = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Replica(Message):
    """An inference replica: a PNode that serves a model or is loading it."""

    serving: str
    peer: PeerId
    addresses: tuple[str, ...]
    token: str
    serving_class: str
    """Replicas of the same serving class generate identical tokens."""
    state: str
    """Status of the replica, such as ``loading`` or ``ready``. This and the next four fields are copied from its ``ServingState``."""
    progress: float
    tokens_per_s: float
    open: int
    waiting: int
    latency_s: float
    """Round-trip time between the orchestrator and the PNode."""
    audited: bool = False
    """Whether a PNode of the replica is untrusted. It then signs its completions, and clients report them (:class:`ReportAnswer`)."""
    features: tuple[str, ...] = ()
    """Entries of :data:`dcnr.model.recipe.recipe.FEATURES` that all PNodes of the replica support."""
    context: int = 0
    """Longest sequence that the replica serves, in tokens; 0 = :attr:`Replicas.context`."""
    prefill_per_s: float = 0.0
    """Prefill speed in tokens per second; 0 = unknown."""
    prefill_tokens: int = 0
    """Number of prompt tokens that the replica's requests still have to compute."""
    later_stages: tuple[PeerId, ...] = ()
    """The PNodes of the pipeline stages after the first. Replicas on the same PNode compete for its cores."""
    pipeline: bytes = b""
    """The :attr:`ServeModel.pipeline` of a split replica with an untrusted stage."""
    unaudited: str = ""
    """Why nothing can audit this untrusted replica, and what would help; '' = something can."""
    gpu: GpuState | None = None
    """The state of the GPU for this trusted replica's requests with :attr:`Ask.gpu`; ``None`` = it has none."""
    readers: tuple[Reader, ...] = ()
    """The standing of ``peer`` and of each of ``later_stages``; () = they are guests if the replica is ``audited``, and trusted otherwise."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ChangedStanding(Message):
    """The present standing of a PNode whose trust or owner has recently changed."""

    peer: PeerId
    reader: Reader


@dataclass(frozen=True, slots=True, kw_only=True)
class Replicas(Message):
    """The current replicas of a model, with the metadata that a client needs to encode prompts and decode completions."""

    target: str
    release: str
    """Id of the release, if the weights are those of a release."""
    session: SessionId
    """The session whose checkpoint is served, if the weights are not those of a release."""
    step: int
    network: NetworkId
    tokenizer: str
    """The sha256 of the tokenizer's file; '' = there is none."""
    context: int
    """The model's declared input length in tokens. For the context length, see :attr:`Replica.context`."""
    definition: bytes
    """Canonical JSON of the model. Empty, as is ``description``, if the weights are those of the previous message."""
    description: bytes
    """The serialized release that has the served weights, or from which their session was initialized; empty without one."""
    replicas: tuple[Replica, ...]
    reason: str = ""
    """Why there is no replica, and what is being done about it."""
    distrusted: tuple[PeerId, ...] = ()
    """PNodes whose results were recently wrong. Clients cancel their requests there and fail over."""
    unaudited: str = ""
    """Why nothing can audit the model's untrusted replicas, and what would help; '' = they are audited, or there are none."""
    queued: bool = False
    """Whether the model waits for its turn on PNodes whose memory other work has. Requests wait with it."""
    too_large: bool = False
    """Whether the model fits on none of the PNodes, nor on all together. Requests then fail at once with ``reason``."""
    unserved: str = ""
    """Why some requests have no replica that may read them, although there are ``replicas``."""
    reason_code: str = ""
    """Code of ``reason`` or ``unserved``. ``left_out``: some PNodes may not read the requests; ``members_left_out``: a wider audience
    would give them a replica."""
    person: str = ""
    """Id of the person who owns the subscriber's machine; '' = nobody does."""
    changed: tuple[ChangedStanding, ...] = ()
    """Clients cancel the requests that they have sent to these PNodes under another standing, and fail over."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ModelPart(Message):
    """One pipeline stage of a replica that is split over several PNodes: its host, and its VNodes in the served form of the model."""

    host: Neighbour
    vnodes: tuple[VNodeId, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ServeModel(Message):
    """Orders a PNode to run an inference replica, whose status its heartbeats report. It is a lease, renewed by repetition: a replica that
    no orchestrator has asked for within ``time_to_live_s`` ends after its running requests."""

    serving: str
    """Digest of the served model. It is the same at all orchestrators, so that they share one process and its caches."""
    token: str
    """Access token that an :class:`Ask` needs. The last two tokens of each orchestrator are valid."""
    definition: bytes
    """Canonical JSON of the model."""
    rewrites: tuple[str, ...]
    """Graph rewrites with which the model was trained. ``states`` refer to the rewritten VNodes."""
    session: SessionId
    """Session under which the objects of ``states`` are stored."""
    states: tuple[StateRef, ...]
    precision: str
    """The weight format."""
    time_to_live_s: float
    vocabulary: int = 0
    """Vocabulary size of the tokenizer. Higher token ids are never sampled; 0 = the model's whole vocabulary."""
    name: str = ""
    """Display name of the model."""
    parts: tuple[ModelPart, ...] = ()
    """All pipeline stages in order, if the model is split. Requests go to the first. Each PNode gets only the states of its stage."""
    positions: int = 0
    """KV cache capacity of each stage in tokens; 0 = as many as fit in memory."""
    context: int = 0
    """Longest sequence to serve, as far as memory allows; 0 = the model's declared input length."""
    threads: int = 0
    """Most threads for the replica; 0 = as the PNode chooses, which may be all cores of its machine."""
    tokenizer: str = ""
    """The sha256 of the tokenizer's file, which the PNode downloads for the first request with a grammar; '' = there is none."""
    preemptible: bool = False
    """Whether the PNode ends the replica if another one needs its memory, as for the stages of a split for speed."""
    pipeline: bytes = b""
    """The serialized :class:`dcnr.community.trust.stages.Pipeline` whose id is ``serving``, if the stages are to sign their work."""
    audits: str = ""
    """Id of the model whose responses this lease is to audit, by streaming its weights from disk. It then serves no requests, and
    ``serving`` is :func:`auditor_id` of it. Only for PNodes with the feature ``streamed-audits``."""
    current: bool = False
    """Whether clients use the model as ``current``, which comes first in the PNode's memory budget."""
    gpu: bool = False
    """Whether the PNode may use its GPU for the requests that allow it. Nothing audits those, so only a trusted one may."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EndServing(Message):
    """Gives up this orchestrator's lease on a replica. Without another lease, running requests finish and new ones are refused."""

    serving: str


@dataclass(frozen=True, slots=True, kw_only=True)
class PartData(Message):
    """An opaque message from the process of one pipeline stage of a replica to that of stage number ``part``."""

    serving: str
    part: int
    data: bytes
