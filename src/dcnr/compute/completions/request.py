"""The request for one completion, as it passes from the gateway or ``dcnr.LLM`` to the inference client or the engine."""

from __future__ import annotations

import secrets
from dataclasses import dataclass, field, replace

from dcnr.base.privacy import Audience, Privacy
from dcnr.compute.inference.chat.output import OutputFormat
from dcnr.compute.inference.validation import fitting_tokens, only_scores
from dcnr.model.requests import CONSTRAINTS, Ask, Constraint, Sampling

_SEEDS = 2**31
_TRUSTED_DATA = Privacy(audience=Audience.TRUSTED)


@dataclass(frozen=True, slots=True, kw_only=True)
class CompletionParams:
    """The prompt and all parameters of one completion."""

    # Which tokens are generated.
    prompt: tuple[int, ...]
    max_tokens: int
    sampling: Sampling
    seed: int | None
    """Replaces the seed of ``sampling``; ``None`` = a random one. Only a user's seed belongs here, because it rules out GPUs."""
    stop_tokens: tuple[int, ...] = ()
    """Tokens that end the completion. :func:`~dcnr.compute.completions.text_stream.complete` adds the model's own, unless ``ignore_eos``."""
    ignore_eos: bool = False
    min_tokens: int = 0
    """Length up to which stop tokens are suppressed."""
    logprobs: int = -1
    """Number of top logprobs beside each token's own; -1 = no logprobs."""
    prompt_logprobs: bool = False
    constraint: Constraint | None = None

    # How they become text.
    stop: tuple[str, ...] = ()
    include_stop: bool = False
    begins: bool = False
    """Whether the completion begins a text instead of continuing one, so that a SentencePiece tokenizer drops its leading space."""
    skip_special: bool = True
    output: OutputFormat = field(default_factory=OutputFormat)
    include_reasoning: bool = True

    # How replicas serve it.
    cache_salt: str = ""
    """Only requests with the same salt share entries of the prefix cache."""
    drafts: bool = True
    """Whether replicas may decode speculatively, which changes no token, but makes the timing depend on the text."""
    privacy: Privacy = _TRUSTED_DATA
    """Decides which machines of a community get the request: as a replica, as one of its stages, after a failover, or as an auditor."""
    patient: bool = False
    """Whether the request waits for a loading replica even if that takes longer than ``client_patience_s`` to show progress."""
    exact: bool = False
    """Whether no GPU may compute the completion, even if nothing else in :attr:`is_exact` says so."""
    follows: str = ""
    """The PNode that has computed an earlier step of the same request. It gets this one too, if it can."""

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to compute."""
        return self.max_tokens == 0 and not self.prompt_logprobs

    @property
    def is_exact(self) -> bool:
        """Whether the tokens must be those that every CPU computes, so that somebody can reproduce or compare them."""
        return self.exact or self.seed is not None or self.prompt_logprobs

    @property
    def has_logprobs(self) -> bool:
        return self.logprobs >= 0 or self.prompt_logprobs

    @property
    def believed(self) -> Privacy:
        """The privacy whose readers are the machines that are believed without an audit: trusted ones, and the asker's own."""
        return replace(self.privacy, audience=Audience.TRUSTED)

    def draw_seed(self) -> int:
        """Returns the request's seed, or a new random one if it has none."""
        return secrets.randbelow(_SEEDS) if self.seed is None else self.seed

    def to_ask(self, context: int) -> Ask:
        """Returns the engine's request, shortened to fit into ``context`` tokens. It names no replica. Raises
        :class:`~dcnr.errors.UsageError` if the prompt does not fit."""
        if only_scores(self.max_tokens, self.prompt_logprobs):
            context += 1
        max_tokens = fitting_tokens(self.prompt, self.max_tokens, context)
        min_tokens = self.min_tokens if self.stop_tokens else 0
        if min_tokens <= self.max_tokens:  # Otherwise the engine refuses it.
            min_tokens = min(min_tokens, max_tokens)
        sampling = replace(self.sampling, seed=self.draw_seed())
        if not sampling.top_p:  # A top_p of 0 keeps one token.
            sampling = replace(sampling, temperature=0.0, top_p=1.0)
        return Ask(
            serving="",
            token="",
            prompt=self.prompt,
            max_tokens=max_tokens,
            sampling=sampling,
            stop=self.stop_tokens,
            logprobs=self.logprobs,
            prompt_logprobs=self.prompt_logprobs,
            min_tokens=min_tokens,
            cache_salt=self.cache_salt,
            constraint=self.constraint and replace(self.constraint, feature=CONSTRAINTS),
            no_drafts=not self.drafts,
            gpu=not self.is_exact,
        )
