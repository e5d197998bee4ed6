"""What a host reports to the owner of its session. It is kept for as long as a new link or a new owner may need it.

Every message costs the owner much more than its content. So reports for which nothing waits are sent together with the next one.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

from dcnr.config import Limits
from dcnr.ids import Instance, PeerId, SessionId
from dcnr.machine import Effect, Send
from dcnr.model.network import Network, Segment
from dcnr.model.node_type import TensorSpec
from dcnr.protocol import messages as m
from dcnr.session.recipe import Recipe

_BATCHED = (m.Loss, m.Done, m.StepSummaries, m.Updated)
"""What a :class:`~dcnr.protocol.messages.ReportBatch` can contain."""


def begins_with_updates(network: Network, segments: Sequence[Segment], recipe: Recipe, limits: Limits) -> bool:
    """Whether a step has nothing to do before the previous one has its clipping factor: all that take no tensor of others have
    trained weights, and the rows are so few bytes that PNodes read them ahead."""
    definition = network.definition
    columns = {entry.column: TensorSpec(shape=entry.shape, dtype=entry.dtype) for entry in definition.inputs}
    columns |= zip((cost.target for cost in definition.costs), network.cost_targets(), strict=True)
    return (
        recipe.clips_network
        and recipe.batch_size * sum(column.bytes for column in columns.values()) <= limits.rows_ahead_bytes
        and all(any(map(network.uses, segment.states)) for segment in segments if not segment.in_edges)
    )


class ReportingHost(Protocol):
    """The interface of the host."""

    session: SessionId
    instance: Instance
    owner: PeerId
    serving: bool
    recipe: Recipe
    tickets: m.Tickets
    out: list[Effect]


class ReportSender:
    """See the module's docstring."""

    def __init__(self, host: ReportingHost, base_step: int) -> None:
        self.newest_step = base_step
        self._host = host
        self._kept: list[tuple[int, m.Message]] = []
        """With their steps."""
        self._losses: list[m.Loss | m.Published] = []
        """Since the newest commit, which a new owner needs."""
        self._batched = host.tickets.batched
        self._waiting: list[m.Message] = []
        """Those that are sent with the next one."""

    def send(self, step: int, message: m.Message, *, waits: bool = False) -> None:
        """Send a report, and keep it for the next link. The owner's window limits the number of steps that can be lost.

        ``waits``: another report of this step, or :meth:`flush`, follows.
        """
        self.newest_step = max(self.newest_step, step)
        kept_from = self.kept_from()
        if self._kept and self._kept[0][0] < kept_from:
            self._kept = [r for r in self._kept if r[0] >= kept_from]
        self._kept.append((step, message))
        if isinstance(message, m.Loss) and not self._host.serving:
            self._losses.append(message)
        elif isinstance(message, m.Published):
            # Its objects are deleted some time.
            self._losses = [loss for loss in self._losses if loss.step != message.step]
            self._losses.append(replace(message, weights=()))
        self._waiting.append(message)
        if not (waits and self._batched):
            self.flush()

    def flush(self) -> None:
        """Send the reports that wait."""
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
        """Reports of this step and later ones are all kept."""
        # What is served comes in steps of one.
        microbatches = 1 if self._host.serving else self._host.recipe.microbatches
        return self.newest_step - self._host.tickets.window // microbatches - 2

    def repeat(self) -> None:
        """The owner may have missed some, because its link was lost."""
        self._waiting = []
        for _, message in self._kept:
            self._host.out.append(Send(peer=self._host.owner, message=message))

    def adopted(self, *, batched: bool) -> None:
        """The owner has changed, and all reports will be repeated. So will be reads that used the previous owner's token or failed at its
        end: their failures do not count."""
        self._batched = batched
        self._kept = [
            (step, message)
            for step, message in self._kept
            if not (isinstance(message, m.TaskFailed) and message.cause in ("data", "state"))
        ]

    def repeat_losses(self) -> None:
        """A new owner needs all since the newest commit."""
        for loss in self._losses:
            self._host.out.append(Send(peer=self._host.owner, message=loss))

    def committed(self, step: int) -> None:
        """The manifest of the commit has all losses up to this step."""
        self._losses = [loss for loss in self._losses if loss.step > step]
