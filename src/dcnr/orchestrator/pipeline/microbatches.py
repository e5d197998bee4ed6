"""The open microbatches of a session. Hosts receive references to their rows, not the rows themselves."""

from __future__ import annotations

from dcnr.ids import PeerId, SessionId, VNodeId
from dcnr.model.metrics import predicts_tokens
from dcnr.model.network import Network
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.steps.targets import Targets
from dcnr.protocol import messages as m
from dcnr.session.log import SessionState
from dcnr.session.record import Record
from dcnr.session.rows import microbatch_rows

Key = tuple[int, int]
"""(step, microbatch)."""


class Opens:
    """The messages to the hosts of sources and costs, which are repeated on a new link, unless the host has accepted them.

    Only hosts of older versions say that they have accepted one.
    """

    def __init__(self, *, effects: Effects, id: SessionId, network: Network, record: Record, targets: Targets) -> None:
        self.targets = targets
        self.rows_per_step = None if predicts_tokens(network) else record.recipe.batch_size
        """``None`` if the speed of the session is counted in tokens instead."""
        self._effects = effects
        self._id = id
        self._network = network
        self._record = record
        self._columns = _needed_columns(network)
        self._valid_targets: tuple[m.CostTargets, ...] = ()
        """Those of every step, if they do not depend on its rows."""
        self._opened: dict[Key, dict[PeerId, m.OpenMicrobatch]] = {}
        self._waiting: dict[Key, set[PeerId]] = {}

    def open(self, state: SessionState, step: int, microbatch: int, *, done_step: int) -> None:
        """Send references to the rows of a microbatch to the hosts in ``state``'s placement."""
        messages = self.messages(state, step, microbatch, done_step=done_step)
        self._opened[(step, microbatch)] = messages
        self._waiting[(step, microbatch)] = set(messages)
        for peer, message in messages.items():
            self._effects.send(peer, message)

    def messages(
        self, state: SessionState, step: int, microbatch: int, *, done_step: int = 0
    ) -> dict[PeerId, m.OpenMicrobatch]:
        """What opens a microbatch at each host that needs its rows."""
        record = self._record
        token = self._effects.token(f"rows/{record.dataset}")
        by_peer: dict[PeerId, dict[str, None]] = {}
        for vnode, columns in self._columns.items():
            by_peer.setdefault(state.placement[vnode].peer, {}).update(dict.fromkeys(columns))
        for host, twin in state.twins.items():
            if host in by_peer:
                by_peer[twin.peer] = by_peer[host]
        rows, valid = self._rows(step, microbatch, record.recipe.rows), self.valid_targets(step)
        return {
            peer: m.OpenMicrobatch(
                session=self._id,
                epoch=state.epoch,
                instance=state.instance,
                step=step,
                microbatch=microbatch,
                rows=(
                    m.RowsRef(
                        dataset=record.dataset,
                        split="train",
                        context=record.context,
                        rows=rows,
                        columns=tuple(columns),
                        token=token,
                    ),
                ),
                valid_targets=valid,
                done_step=done_step,
                accepted_silently=True,
            )
            for peer, columns in by_peer.items()
        }

    def valid_targets(self, step: int) -> tuple[m.CostTargets, ...]:
        """For each cost: the valid targets of the complete step."""
        batch_size = self._record.recipe.batch_size
        if self._record.valid_targets_per_row < 0:
            return self.targets.of(self._network, "train", self._rows(step, 0, batch_size))
        if not self._valid_targets:  # All rows have the same number.
            self._valid_targets = self.targets.of(self._network, "train", range(batch_size))
        return self._valid_targets

    def _rows(self, step: int, microbatch: int, rows: int) -> tuple[int, ...]:
        recipe = self._record.recipe
        return microbatch_rows(
            step=step,
            microbatch=microbatch,
            batch_size=recipe.batch_size,
            rows=rows,
            total=self._record.rows_train,
            seed=recipe.seed,
        )

    def answered(self, peer: PeerId, answer: m.TaskAnswer) -> None:
        waiting = self._waiting.get((answer.step, answer.microbatch))
        if waiting is None:
            return
        if answer.accepted:
            waiting.discard(peer)
        else:
            self._effects.emit("task_refused", self._id, {"peer": peer, "reason": answer.reason})

    def done(self, step: int, microbatch: int) -> None:
        self._opened.pop((step, microbatch), None)
        self._waiting.pop((step, microbatch), None)

    def repeat_to(self, peer: PeerId) -> None:
        """A link was opened: repeat the messages without an answer."""
        for key, messages in self._opened.items():
            if peer in messages and peer in self._waiting[key]:
                self._effects.send(peer, messages[peer])

    def clear(self) -> None:
        """Forget everything, because the placement has changed or ended."""
        self._opened = {}
        self._waiting = {}


def _needed_columns(network: Network) -> dict[VNodeId, tuple[str, ...]]:
    """Columns of the dataset that the inputs and costs of each VNode read."""
    found: dict[VNodeId, tuple[str, ...]] = {}
    for entry in network.definition.inputs:
        found[entry.node_id] = (*found.get(entry.node_id, ()), entry.column)
    for cost in network.definition.costs:
        found[cost.node_id] = (*found.get(cost.node_id, ()), cost.target)
    return found
