"""The requests and outputs of the inference engine. :mod:`dcnr.protocol.messages.inference` sends the same classes between peers."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from dcnr.base.message import Message, Signed

STOP, LENGTH = "stop", "length"
"""Finish reasons of a completion: a stop token was sampled, or ``max_tokens`` was reached."""
CONSTRAINTS = "llguidance-1.9.1"
"""The PNode feature of supporting :class:`Constraint`. It names the version of llguidance, because token masks depend on that."""
LOGIT_BIAS_MOST = 100.0
STEPS_PER_STAGE = 2
"""Most steps that a split model has in flight for each pipeline stage: one in the stage, and one on its link."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sampling(Message):
    """Sampling parameters. The random draw for a position depends only on the seed and the position."""

    temperature: float = 1.0
    """Softmax temperature; 0 = greedy decoding."""
    top_k: int = 0
    """Number of most probable tokens to sample from; 0 = all."""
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
    # Outside this range logits could become infinite, which would end the process and all its requests.
    "repetition_penalty": Range(0.01, 100.0),
    "presence_penalty": Range(-100.0, 100.0),
    "frequency_penalty": Range(-100.0, 100.0),
}
"""The allowed range of each field of :class:`Sampling`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Constraint(Message):
    """Restricts or biases the tokens of a completion. The client sets ``tokenizer`` and ``feature``."""

    grammar: str = ""
    """A grammar in llguidance's Lark syntax. Stop tokens are only sampled when the completion matches it; '' = any text."""
    logit_bias: tuple[tuple[int, float], ...] = ()
    """Token ids, each with a value from -100 to 100 that is added to its logit."""
    tokenizer: str = ""
    """The sha256 of the tokenizer's file, which gives each token's bytes."""
    feature: str = ""
    """The client's :data:`CONSTRAINTS`, which a replica and its auditors must have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Ask(Message):
    """An inference request to a replica: a stream of :class:`Answered`. Replicas of one serving class give the same completion, so on
    failover another replica continues from the tokens so far."""

    serving: str
    token: str
    """Access token, from :class:`dcnr.protocol.messages.inference.Replica`."""
    prompt: tuple[int, ...]
    max_tokens: int
    """Maximum length of the completion, the ``given`` tokens included. 0 is only useful with ``prompt_logprobs``."""
    sampling: Sampling
    given: int = 0
    """Number of tokens at the end of ``prompt`` that already belong to the completion, after a failover."""
    stop: tuple[int, ...] = ()
    """Stop tokens. A sampled one is the completion's last token."""
    logprobs: int = -1
    """Number of top alternatives to return with each token's log probability; -1 = no log probabilities."""
    prompt_logprobs: bool = False
    """Whether the log probabilities of the prompt's tokens are returned too."""
    min_tokens: int = 0
    """No token of ``stop`` is drawn before the completion has this length. PNodes without the feature ``min-tokens`` ignore it."""
    cache_salt: str = ""
    """Only requests with the same salt share entries of the prefix cache, whose hits would reveal what others have asked or were told.
    A full replica divides its batch equally among the salts."""
    constraint: Constraint | None = None
    no_drafts: bool = False
    """Turns speculative decoding off, so that the timing does not depend on the text. It changes no token, so receipts omit it."""
    signed: bool = False
    """Asks a replica with the feature ``signed-tokens`` for a :class:`TokenSignature` with all tokens, in place of a receipt at the end."""
    gpu: bool = False
    """Whether a GPU may compute the completion, whose tokens nobody can then reproduce. Such a request gets no receipt."""
    peer: str = ""
    """The PNode for which the request is meant. In a community, a client sends it to no other machine that has one of its addresses."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenLogprobs(Message):
    """A token's log probability, before the settings of :class:`Sampling` apply."""

    token: int
    logprob: float
    top_tokens: tuple[int, ...] = ()
    """The most probable tokens at this position, in descending order."""
    top_logprobs: tuple[float, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenSignature(Message):
    """A PNode's signature of the receipt for a response's tokens so far, with the fields of that receipt that the client does not know."""

    key: bytes = b""
    signature: bytes = b""
    vocabulary: int = 0
    nonce: bytes = b""
    """For a split model, this and the next two fields are those of its :class:`dcnr.community.trust.stages.StageProof`."""
    sample: int = 0
    statements: tuple[Signed, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered(Message):
    """The next tokens of a streamed completion. An empty message is a keepalive during queueing or a long prefill."""

    tokens: tuple[int, ...] = ()
    logprobs: tuple[TokenLogprobs, ...] = ()
    """Log probabilities of ``tokens``, if they were requested."""
    finish: str = ""
    """Finish reason, only in the last message: ``stop`` or ``length``."""
    cached: int = 0
    """Number of prompt tokens that came from the prefix cache, sent with the first tokens."""
    prompt_logprobs: tuple[TokenLogprobs, ...] = ()
    """Log probabilities of the next prompt tokens, starting at the second. All are sent before the completion."""
    receipt: tuple[Signed, ...] = ()
    """The PNode's signed :class:`dcnr.community.trust.responses.ResponseReceipt`, in the last message and only in a community."""
    drafted: int = 0
    """Number of draft tokens that speculative decoding has tried for the whole request, in the last message."""
    accepted: int = 0
    """Number of the ``drafted`` tokens that matched the sampled ones."""
    signature: TokenSignature | None = None
    """The signature that each message with tokens has if :attr:`Ask.signed` is set."""
    queue_place: int = 0
    """In a keepalive, the request's place among those that wait for a slot or for prefill, from 1; 0 = none is known."""
    newly_drafted: int = 0
    newly_accepted: int = 0
    """The growth of ``drafted`` and ``accepted`` since the previous message, for a response that ends before its last one."""
    gpu_class: str = ""
    """The :attr:`GpuState.serving_class` if a GPU has computed ``tokens``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuState(Message):
    """Whether a PNode's GPU serves a replica's requests that need not be exact."""

    status: str = ""
    """How the GPU was found, or why the CPU serves, for people."""
    serving_class: str = ""
    """Names the GPU in fingerprints; '' = it does not serve now. Equal classes do not promise equal tokens."""
    preparing: bool = False
    """Whether the model is on its way to the GPU."""
    tokens_per_s: float = 0.0
    prefill_per_s: float = 0.0
    speedup: float = 0.0
    """How many times as fast as the PNode's CPU the GPU has answered a typical question: 1 if it has failed, and 0 if it is untried."""
    exclusive: bool = False
    """Whether the CPU's weights have left the memory, so that an exact request waits for them, and stops the GPU for a while."""
    faulty: bool = False
    """Whether the logits of a response were wrong, so that the PNode uses its GPU for no model until it is restarted."""

    @property
    def sentence(self) -> str:
        """Says on which device the model is served, and why."""
        if self.serving_class:
            return f"on the GPU: {self.status}"
        return f"on the CPU{' until the GPU is ready' if self.preparing else ', not the GPU'}: {self.status}"
