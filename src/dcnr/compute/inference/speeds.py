"""The measured speeds of an engine, and the prefill chunks that follow from them."""

from __future__ import annotations

from dcnr.base.limits import Limits
from dcnr.compute.inference.drafts import RowCosts
from dcnr.compute.inference.sequences import SchedulerOutput
from dcnr.model.pipelined_prefill import CHUNK_MULTIPLE, FIXED_SHARE, chunk_tokens

_MIN_CHUNK_TOKENS = 8
"""Smallest prefill chunk, however slow the machines are or may be. Shorter steps say little about the prefill speed."""
_DECODE_SMOOTHING = 0.1
"""Weight of the newest step in the moving average of the decode speed."""
_PREFILL_DECAY = 0.6
"""Weight that earlier prefill steps keep with each new one. A pipeline's results may arrive together, so one step does not suffice."""


class Speeds:
    """Measures steps from their scheduling to their result, which in a pipeline includes all stages and the links between them."""

    def __init__(self, stages: int, limits: Limits) -> None:
        self._stages, self._limits = stages, limits
        self.decode_per_s = 0.0
        """Decode steps per second, without drafts; 0 = unknown."""
        self.row_costs = RowCosts(limits.max_num_seqs)
        self._prefill_tokens = self._prefill_s = self._first_stage_s = 0.0
        self._peak_backlog, self._overdue = 0, False
        self.finished_at = float("-inf")
        """The time of the newest step's result."""

    @property
    def prefill_per_s(self) -> float:
        """Prefill tokens per second; 0 = unknown."""
        return self._prefill_tokens / self._prefill_s if self._prefill_s else 0.0

    def calibrate(self, decode_s: float, chunk_s: float, tokens: int) -> None:
        """Takes the first stage's time for a decode step and for a chunk of ``tokens``. Later stages may be much slower."""
        self._first_stage_s = decode_s
        if self._stages == 1:
            self.decode_per_s, self._prefill_tokens, self._prefill_s = 1 / decode_s, tokens, chunk_s

    def record(self, step: SchedulerOutput, started_at: float, now: float) -> None:
        """Takes a step whose result has arrived."""
        alone = started_at >= self.finished_at
        busy_s, self.finished_at = now - max(started_at, self.finished_at), now
        was_overdue, self._overdue = self._overdue, busy_s > self._limits.engine_step_s
        if self._overdue and not was_overdue:
            return  # Probably a suspension. Clients would avoid a replica that seems so slow, so it would never measure again.
        if step.prefill_tokens >= _MIN_CHUNK_TOKENS:
            if alone:  # In a full pipeline, the other stages would have computed other chunks meanwhile.
                busy_s /= self._stages
            self._prefill_tokens = _PREFILL_DECAY * self._prefill_tokens + len(step.rows)
            self._prefill_s = _PREFILL_DECAY * self._prefill_s + busy_s
        elif not step.prefill_tokens and step.draft_tokens < len(step.rows) and started_at < now:
            self.row_costs.record(len(step.rows), now - started_at)
            if not step.draft_tokens:
                weight = _DECODE_SMOOTHING if self.decode_per_s else 1.0
                self.decode_per_s += weight * (1 / (now - started_at) - self.decode_per_s)

    def chunk_tokens(self, backlog: int) -> int:
        """The size of the chunks for ``backlog`` prompt tokens. A chunk passes all stages within about ``prefill_step_s``."""
        # The largest chunk decides how long the pipeline takes to fill, so the chunks do not shrink with the backlog.
        self._peak_backlog = max(self._peak_backlog, backlog) if backlog else 0
        tokens = int(self._limits.prefill_step_s * self.prefill_per_s / self._stages)
        if self._stages > 1 and tokens >= CHUNK_MULTIPLE:
            step_s = 1 / self.decode_per_s / self._stages if self.decode_per_s else self._first_stage_s
            fastest = chunk_tokens(self._peak_backlog, self._stages, FIXED_SHARE * step_s, 1 / self.prefill_per_s)
            tokens = min(tokens - tokens % CHUNK_MULTIPLE, fastest)
        return max(tokens, _MIN_CHUNK_TOKENS)
