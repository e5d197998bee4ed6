"""The microbatches in flight in a pipeline. Hosts receive references to their examples, not the examples themselves."""

from __future__ import annotations

from collections.abc import Collection

from dcnr.ids import PeerId, SessionId, VNodeId
from dcnr.model.model import Model
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.steps.batches import Batches
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import SessionState

Key = tuple[int, int]
"""Key of a microbatch: (step, microbatch)."""


class OpenMicrobatches:
    """Sends ``OpenMicrobatch`` to the hosts of inputs and losses, and resends it on a new link until the microbatch is done."""

    def __init__(self, effects: Effects, id: SessionId, batches: Batches) -> None:
        self._effects, self._id, self._batches = effects, id, batches
        self._columns = _needed_columns(batches.model)
        self._opened: dict[Key, dict[PeerId, m.OpenMicrobatch]] = {}

    def open(self, state: SessionState, step: int, microbatch: int, *, done_step: int) -> None:
        """Start a microbatch in the pipeline: send references to its examples to the hosts of the model's inputs and losses."""
        messages = self.messages(state, step, microbatch, done_step=done_step)
        self._opened[(step, microbatch)] = messages
        for peer, message in messages.items():
            self._effects.send(peer, message)

    def messages(
        self, state: SessionState, step: int, microbatch: int, *, done_step: int = 0
    ) -> dict[PeerId, m.OpenMicrobatch]:
        """The ``OpenMicrobatch`` message for each host or twin that needs the microbatch's examples."""
        record = self._batches.record
        token = self._effects.token(f"rows/{record.dataset}")
        by_peer: dict[PeerId, dict[str, None]] = {}
        for vnode, columns in self._columns.items():
            by_peer.setdefault(state.placement[vnode].peer, {}).update(dict.fromkeys(columns))
        for host, twin in state.twins.items():
            if host in by_peer:
                by_peer[twin.peer] = by_peer[host]
        rows, valid = record.examples(step, microbatch, record.recipe.rows), self._batches.valid_targets(step)
        return {
            peer: m.OpenMicrobatch(
                session=self._id,
                epoch=state.epoch,
                instance=state.instance,
                step=step,
                microbatch=microbatch,
                rows=(record.reference("train", rows, columns, token),),
                valid_targets=valid,
                done_step=done_step,
                accepted_silently=True,
            )
            for peer, columns in by_peer.items()
        }

    def answered(self, peer: PeerId, answer: m.TaskAnswer) -> None:
        if not answer.accepted and (answer.step, answer.microbatch) in self._opened:
            self._effects.emit("task_refused", self._id, {"peer": peer, "reason": answer.reason})

    def keep_only(self, still_open: Collection[tuple[int, int]]) -> None:
        """Forget the finished microbatches. A host that got one again would take it for a new one, which never ends."""
        for key in self._opened.keys() - still_open:
            del self._opened[key]

    def repeat_to(self, peer: PeerId) -> None:
        """Resend the open microbatches on a host's new link."""
        for messages in self._opened.values():
            if peer in messages:
                self._effects.send(peer, messages[peer])

    def clear(self) -> None:
        """Forget all open microbatches, because the placement has changed or ended."""
        self._opened = {}


def _needed_columns(model: Model) -> dict[VNodeId, tuple[str, ...]]:
    """Per VNode, the dataset columns that it reads as model inputs or as targets of a loss."""
    columns: dict[VNodeId, tuple[str, ...]] = {}
    for entry in model.definition.inputs:
        columns[entry.node_id] = (*columns.get(entry.node_id, ()), entry.column)
    for cost in model.definition.costs:
        columns[cost.node_id] = (*columns.get(cost.node_id, ()), cost.target)
    return columns
