"""Sequences and their rows in a step: the data that the scheduler shares with the engine."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple


@dataclass(slots=True, kw_only=True, eq=False)
class Sequence:
    """The tokens of one request: its prompt, and those sampled since, up to ``max_len`` in all."""

    token_ids: list[int]
    prompt_len: int
    """Length of the prompt, without the tokens that another replica had generated before a failover."""
    max_len: int
    stop_token_ids: frozenset[int]
    logits_from: int | None
    """First position of the prompt whose token needs logits too (prompt logprobs, audits). A cached prefix must end before it."""
    cache_salt: str = ""
    """The sequence only uses cached prefixes of sequences with the same salt, and has one share of the batch with them."""
    replica: int = 0
    """The number of the replica whose adapter computes the sequence."""
    num_cached_tokens: int = 0
    """Number of prompt tokens that were found in the prefix cache."""
    appended: bool = False
    """Whether the prompt begins with the whole prompt of the sequence whose slot it has taken over, as after a tool call."""
    last_step: int = 0
    """The newest step that had rows of this sequence."""
    draft: list[int] = field(default_factory=list)
    """The guessed tokens after ``token_ids`` that are in flight."""
    rollbacks: int = 0
    """How often the sequence was cut back. Tokens are only sampled from rows that were scheduled since the last time."""
    num_drafted_tokens: int = 0
    num_accepted_tokens: int = 0
    ended: bool = False

    @property
    def num_needed_tokens(self) -> int:
        """Number of tokens that must be in the KV cache before the next one is sampled. The very last token is never computed."""
        return min(len(self.token_ids), self.max_len - 1)


class LogitsRow(NamedTuple):
    """A row of the batch whose logits are needed: those for the token after ``position`` of ``seq``."""

    row: int
    seq: Sequence
    position: int
    extends: bool
    """Whether the token after the row was unknown when it was scheduled, so that it is sampled and appended."""
    rollbacks: int

    @property
    def valid(self) -> bool:
        """Whether the row's result is still needed, after those of all earlier rows."""
        return not self.seq.ended and (not self.extends or self.rollbacks == self.seq.rollbacks)


class SlotCopy(NamedTuple):
    """An order to the KV cache: slot ``target`` gets the first ``length`` positions of slot ``source``."""

    source: int
    target: int
    length: int
    state: int | None = None
    """The slot whose state per sequence is copied instead of the source's, if a snapshot is taken or used."""

    def encode(self) -> tuple[int, ...]:
        """The form in a batch. It has no fourth entry without ``state``."""
        return self[:3] if self.state is None else (*self[:3], self.state)


@dataclass(slots=True)
class SchedulerOutput:
    """The work of one step, in the order in which it is done."""

    frees: list[int] = field(default_factory=list)
    """Slots whose KV caches are evicted."""
    copies: list[SlotCopy] = field(default_factory=list)
    """Cached prefixes and states to copy."""
    rows: list[tuple[int, int, int]] = field(default_factory=list)
    """Tokens to compute: slot, position, token id."""
    logits: list[LogitsRow] = field(default_factory=list)
    prefill_tokens: int = 0
    draft_tokens: int = 0
