"""A host's reports to the session's owner, which are kept for retransmission after a reconnection or a change of the owner."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

from dcnr.base.limits import Limits
from dcnr.ids import Instance, PeerId, SessionId
from dcnr.model.model import Model, Segment
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Effect, Send

_BATCHED = (m.Loss, m.Done, m.StepSummaries, m.Updated)
"""The report types that a ``ReportBatch`` can contain."""


def begins_with_updates(model: Model, segments: Sequence[Segment], recipe: Recipe, limits: Limits) -> bool:
    """Whether a step can compute nothing before the previous step's clipping factor is known.

    That holds if all first segments have trained weights, and the batch is small enough for PNodes to prefetch it.
    """
    example_bytes = sum(column.bytes for column in model.column_specs().values())
    return (
        recipe.clips_globally
        and recipe.batch_size * example_bytes <= limits.rows_ahead_bytes
        and all(any(map(model.uses, segment.states)) for segment in segments if not segment.in_edges)
    )


class ReportingHost(Protocol):
    """The attributes of a host that :class:`ReportSender` reads."""

    session: SessionId
    instance: Instance
    owner: PeerId
    serving: bool
    recipe: Recipe
    tickets: m.Tickets
    out: list[Effect]


class ReportSender:
    """Sends and retransmits a host's reports. Those that nothing waits for are batched, because the owner's cost is per message."""

    def __init__(self, host: ReportingHost, base_step: int) -> None:
        self.newest_step = base_step
        self._host = host
        self._kept: list[tuple[int, m.Message]] = []
        """The host's recent reports to the session's owner, as (step, report), kept for retransmission after a reconnection."""
        self._losses: list[m.Loss | m.Published] = []
        """Loss reports since the newest committed checkpoint, which a new owner needs."""
        self._batched = host.tickets.batched
        self._waiting: list[m.Message] = []
        """The host's reports to the session's owner that are not urgent, and wait to be sent in one batch with the next urgent one."""

    def send(self, step: int, message: m.Message, *, waits: bool = False) -> None:
        """Sends a report, and keeps it for retransmission. The owner's window bounds the number of steps whose reports can be lost.

        ``waits``: the report may be buffered, because another report of this step, or :meth:`flush`, follows.
        """
        self.newest_step = max(self.newest_step, step)
        kept_from = self.kept_from()
        if self._kept and self._kept[0][0] < kept_from:
            self._kept = [r for r in self._kept if r[0] >= kept_from]
        self._kept.append((step, message))
        if isinstance(message, m.Loss) and not self._host.serving:
            self._losses.append(message)
        elif isinstance(message, m.Published):
            # Keep it without the weights, whose objects will be deleted.
            self._losses = [loss for loss in self._losses if loss.step != message.step]
            self._losses.append(replace(message, weights=()))
        self._waiting.append(message)
        if not (waits and self._batched):
            self.flush()

    def flush(self) -> None:
        """Sends the buffered reports."""
        waiting, self._waiting = self._waiting, []
        together = [message for message in waiting if isinstance(message, _BATCHED)]
        alone = [message for message in waiting if not isinstance(message, _BATCHED)]
        for message in (*([self._batch(together)] if len(together) > 1 else together), *alone):
            self._host.out.append(Send(peer=self._host.owner, message=message))

    def _batch(self, reports: Sequence[m.Message]) -> m.ReportBatch:
        return m.ReportBatch(
            session=self._host.session,
            instance=self._host.instance,
            losses=tuple(report for report in reports if isinstance(report, m.Loss)),
            done=tuple(report for report in reports if isinstance(report, m.Done)),
            summaries=tuple(report for report in reports if isinstance(report, m.StepSummaries)),
            updated=tuple(report for report in reports if isinstance(report, m.Updated)),
        )

    def kept_from(self) -> int:
        """Returns the first step for which the host can still retransmit all its reports to the session's owner."""
        # A serving host has one microbatch per step.
        microbatches = 1 if self._host.serving else self._host.recipe.microbatches
        return self.newest_step - self._host.tickets.window // microbatches - 2

    def repeat(self) -> None:
        """Retransmits all kept reports, because a lost connection may have dropped some."""
        self._waiting = []
        for _, message in self._kept:
            self._host.out.append(Send(peer=self._host.owner, message=message))

    def adopted(self, *, batched: bool) -> None:
        """Prepares for a new owner. Failed reads of data and states are not reported again, because they are retried with its token."""
        self._batched = batched
        self._kept = [
            (step, message)
            for step, message in self._kept
            if not (isinstance(message, m.TaskFailed) and message.cause in ("data", "state"))
        ]

    def repeat_losses(self) -> None:
        """Retransmits all losses since the newest committed checkpoint, for a new owner."""
        for loss in self._losses:
            self._host.out.append(Send(peer=self._host.owner, message=loss))

    def committed(self, step: int) -> None:
        """Drops the losses up to ``step``, which the manifest of the committed checkpoint now holds."""
        self._losses = [loss for loss in self._losses if loss.step > step]
