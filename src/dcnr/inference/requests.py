"""Builds the engine's requests from a caller's settings, for a replica and for a model in the same process alike."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import replace

from dcnr.inference.validation import fitting_tokens, only_scores
from dcnr.inference_types import CONSTRAINTS, Ask, Constraint, Sampling

_SEEDS = 2**31


def new_request(
    prompt: Sequence[int],
    context: int,
    *,
    max_tokens: int,
    sampling: Sampling,
    seed: int | None,
    stop: Sequence[int],
    logprobs: int,
    prompt_logprobs: bool,
    min_tokens: int,
    cache_salt: str = "",
    constraint: Constraint | None = None,
    drafts: bool = True,
) -> Ask:
    """Returns a request that names no replica, shortened to fit into ``context`` tokens. ``seed`` replaces that of ``sampling``; ``None`` =
    a random one. Raises :class:`~dcnr.errors.UsageError` if the prompt does not fit."""
    allowed = fitting_tokens(prompt, max_tokens, context + only_scores(max_tokens, prompt_logprobs))
    if min_tokens <= max_tokens:  # Otherwise the engine refuses it.
        min_tokens = min(min_tokens, allowed)
    if not sampling.top_p:  # A top_p of 0 keeps one token. Older PNodes refuse 0.
        sampling = replace(sampling, temperature=0.0, top_p=1.0)
    return Ask(
        serving="",
        token="",
        prompt=tuple(prompt),
        max_tokens=allowed,
        sampling=replace(sampling, seed=secrets.randbelow(_SEEDS) if seed is None else seed),
        stop=tuple(stop),
        logprobs=logprobs,
        prompt_logprobs=prompt_logprobs,
        min_tokens=min_tokens if stop else 0,
        cache_salt=cache_salt,
        constraint=constraint and replace(constraint, feature=CONSTRAINTS),
        no_drafts=not drafts,
    )
