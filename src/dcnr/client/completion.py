"""The client's state of one completion, which survives a failover."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field, replace

from dcnr.client.rejections import Rejection
from dcnr.client.replicas import reads
from dcnr.compute.completions.outputs import TokenChunk
from dcnr.compute.completions.request import CompletionParams
from dcnr.compute.inference.validation import only_scores
from dcnr.errors import DCNRError
from dcnr.ids import PeerId
from dcnr.model.requests import LENGTH, STOP
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import FINGERPRINT_DIGITS

KEEPALIVE = TokenChunk(fingerprint="")


@dataclass(slots=True, kw_only=True)
class Completion:
    """The state of one request and its completion so far, which survives a failover."""

    params: CompletionParams
    request: m.Ask
    """The request of ``params``, fitted to the model's context."""
    tokenizer: str
    """The sha256 of the tokenizer that the request's token ids belong to."""
    unchecked: dict[tuple[PeerId, str], str] = field(default_factory=dict)
    """For each replica whose tokens could not be validated, the reason."""
    rejection: Rejection | None = None
    heard_at: float = field(default_factory=lambda: asyncio.get_running_loop().time())
    """Event loop time at which this inference request last received a chunk, or began; its timeout counts from there."""
    given: list[int] = field(default_factory=list)
    """The tokens so far."""
    finish: str = ""
    serving_class: str = ""
    """Serving class of the replica that last served this request. Failover prefers it, to get the same tokens."""
    lost: DCNRError | None = None
    """The error with which a replica last failed this request, causing a failover; ``None`` = none has."""
    attempts: int = 0
    """Number of replicas in a row that failed this request without producing anything; too many end the request."""
    origin: TokenChunk = KEEPALIVE
    """Template for the chunks that the caller gets: it has no tokens, but names the PNode and weights that serve the request."""
    scored: int = 0
    """Number of the prompt's tokens whose logprobs have arrived."""
    _scored_by_replica: int = 0
    """Number of prompt logprobs that the current replica has sent, duplicates included."""
    _may_use_gpu: bool = False
    """Whether the current replica has been allowed its GPU."""
    _gpu_class: str = ""
    """The class of the GPU that has computed some of the tokens. It stays in the fingerprint, because all later tokens depend on those."""

    def room(self, replica: m.Replica) -> int:
        """The most tokens that this request's prompt and completion may have on a replica."""
        scores = only_scores(self.request.max_tokens, self.request.prompt_logprobs)
        return replica.context + 1 if scores else replica.context

    def remaining(self) -> m.Ask:
        """The request whose prompt includes the tokens so far."""
        return replace(self.request, prompt=(*self.request.prompt, *self.given), given=len(self.given))

    def ask(self, replica: m.Replica) -> m.Ask:
        """Switches to a replica, and returns the request for it."""
        self.serving_class, self._scored_by_replica = replica.serving_class, 0
        self._may_use_gpu = self.request.gpu and replica.gpu is not None and not replica.audited
        # The stages of a split model may differ in their classes.
        classes = [self._gpu_class] if self._gpu_class else replica.serving_class.split("+")
        fingerprint = "-".join(id[:FINGERPRINT_DIGITS] for id in (replica.serving, *classes))
        self.origin = TokenChunk(
            fingerprint=fingerprint, peer=replica.peer, later_stages=replica.later_stages, certified=not replica.audited
        )
        max_tokens = min(self.request.max_tokens, self.room(replica) - len(self.request.prompt))
        min_tokens = self.request.min_tokens
        if max_tokens < self.request.max_tokens:
            min_tokens = min(min_tokens, max_tokens)
        return replace(
            self.remaining(),
            max_tokens=max_tokens,
            min_tokens=min_tokens,
            serving=replica.serving,
            token=replica.token,
            peer=replica.peer,
            signed=replica.audited,
            gpu=self._may_use_gpu,
            prompt_logprobs=self.request.prompt_logprobs and self.scored < len(self.request.prompt) - 1,
        )

    def needs_validation(self, replica: m.Replica) -> bool:
        """Whether a replica has an untrusted PNode that is not the asker's own."""
        return not reads(replica, self.params.believed)

    def ended(self) -> str:
        """The finish reason that follows from the tokens so far; '' = the completion is unfinished."""
        if self.given and self.given[-1] in self.request.stop:
            return STOP
        return LENGTH if len(self.given) >= self.request.max_tokens > 0 else ""

    def append(self, part: m.Answered) -> TokenChunk:
        """Records a replica's chunk, and returns it without the prompt logprobs that an earlier replica has sent."""
        if part.tokens or part.prompt_logprobs:
            self.attempts = 0
        if self._may_use_gpu and part.gpu_class and part.gpu_class != self._gpu_class:
            self._gpu_class, weights = part.gpu_class, self.origin.fingerprint.partition("-")[0]
            self.origin = replace(self.origin, fingerprint=f"{weights}-{part.gpu_class[:FINGERPRINT_DIGITS]}")
        self.given += part.tokens
        self.finish = part.finish
        first, last = self.scored - self._scored_by_replica, len(self.request.prompt) - 1 - self._scored_by_replica
        scores = part.prompt_logprobs[max(first, 0) : max(last, 0)]
        self._scored_by_replica += len(part.prompt_logprobs)
        self.scored += len(scores)
        return replace(
            self.origin,
            tokens=part.tokens,
            gpu_class=part.gpu_class,
            logprobs=part.logprobs,
            prompt_logprobs=scores,
            queue_place=part.queue_place,
            finish=part.finish,
            cached=part.cached,
            drafted=part.drafted,
            accepted=part.accepted,
            newly_drafted=part.newly_drafted,
            newly_accepted=part.newly_accepted,
        )
