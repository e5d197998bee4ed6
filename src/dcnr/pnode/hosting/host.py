"""The interface and the shared behavior of the two kinds of host: a pipeline stage and a data-parallel updater.

A ticket creates a host, and the next ticket drops it. :mod:`dcnr.pnode.hosting.tickets` chooses the implementation, once.
"""

from __future__ import annotations

from typing import Any

from dcnr.ids import PeerId
from dcnr.pnode.audit.receipts import Receipts
from dcnr.pnode.hosting.assignment import Assignment
from dcnr.pnode.hosting.loading import StateLoader
from dcnr.pnode.hosting.snapshots import SnapshotWriter
from dcnr.pnode.packed_files import packed_base
from dcnr.pnode.pipeline.inputs import InputFetcher
from dcnr.pnode.pipeline.outbox import Outbox
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Downloaded, Handle, Kept, Release, Send, TransferEvent, TransferFailed, Uploaded
from dcnr.protocol.session.memory import evaluation_bytes, hosted_bytes, stored_state_bytes
from dcnr.protocol.session.shards import exchanged_bytes, trained_values

_STATE_COPIES = 4
"""Most copies of a VNode's state in the home: a checkpoint, a peer snapshot, and the successor of each."""


class Host(Assignment):
    """Hosts one session's VNodes on this PNode. Subclasses set ``loading`` and ``snapshots``, and extend the methods."""

    loading: StateLoader
    snapshots: SnapshotWriter
    _transferring: tuple[Any, ...]
    """The host's components that upload or download, to which outcomes are routed. Each has ``owns`` and ``transfer_failed``."""

    def __post_init__(self) -> None:
        super().__post_init__()
        self.accepted = self.fence_written = self.dropped = False
        self.reserved_bytes = self.headroom_bytes = self.tasks_done = self.last_turn = 0
        self.packed = packed_base(self.model, (state.ref for state in self.states.values()))
        """The file of packed weights that ``reserved_bytes`` includes."""
        self.receipts = Receipts(self, self.sign if self.tickets.receipts else None)
        self.outbox = Outbox(self)
        self.own_vnodes = [place.vnode for place in self.tickets.placement if place.peer == self.me]

    def needed_bytes(self) -> int:
        """Estimates the memory that the hosted VNodes need."""
        tickets = self.tickets
        return hosted_bytes(
            self.model,
            self.recipe,
            self.own_vnodes,
            tickets.rows,
            tickets.window,
            training=not self.serving,
            data_parallel=tickets.contributed,
        )

    def open_passes(self) -> int:
        """Returns the most forward passes on an int8 base that wait for their backward pass at once, and so may keep activations."""
        return self.tickets.window * len(self.segments) if self.model.int8_base and not self.serving else 0

    def evaluation_bytes(self) -> int:
        """Estimates the further memory that an evaluation of this host's VNodes would take, if they train on a mapped int8 base."""
        if self.packed is None or self.temporary:
            return 0
        return evaluation_bytes(self.model, self.recipe, self.own_vnodes)

    def disk_bytes(self) -> int:
        """Estimates the most that the host writes to the home: the states of a checkpoint, of a peer snapshot and of their successors, and
        in a community the tensors that it retains for audits."""
        if self.temporary:
            return 0
        states = stored_state_bytes(self.model, self.recipe, self.own_vnodes)
        if self.tickets.contributed:
            return _STATE_COPIES * states + exchanged_bytes(trained_values(self.model))
        retained = self.limits.retained_bytes if self.receipts.wanted else 0
        return _STATE_COPIES * states + retained

    def fit(self, available_bytes: int) -> None:
        """Lets the host adjust ``reserved_bytes`` to the available memory, before the ticket is accepted."""

    def inherit(self, older: Host) -> None:
        """Takes over the snapshots and receipts that others may still need from an older placement on this PNode."""
        self.snapshots.inherit(older.snapshots)
        self.receipts.inherit(older.receipts, self.tickets.base_step)

    def begin(self) -> None:
        """Starts the host, once the PNode has accepted its ticket."""
        self.accepted = True

    def frame_status(self, peer: PeerId, frame: m.TensorFrame) -> tuple[m.FrameStatus, str]:
        """Decides from its header whether an incoming activation or gradient is accepted. Only a pipeline stage accepts any."""
        return m.FrameStatus.REFUSED, f"edge {frame.edge} does not end here"

    def frame(self, frame: m.TensorFrame) -> None:
        """Consumes an accepted activation or gradient from another PNode, and takes over the reference to its tensor."""

    def duplicate_frame(self, peer: PeerId, frame: m.TensorFrame) -> None:
        """Checks that an activation or gradient that arrives a second time has the same bytes as the first time."""

    def obey(self, peer: PeerId, message: m.Message) -> None:
        """Carries out a command of the session's owner."""
        match message:
            case m.Replaced(lost=lost, by=by):
                self.outbox.replaced(lost, by)
                if by == self.me:
                    self.link_up(peer)  # The owner has ignored the reports of a twin.
            case m.SnapshotAt():
                reason = self._plan_snapshot(message)
                answer = m.SnapshotAnswer(
                    session=self.session, epoch=self.epoch, step=message.step, accepted=not reason, reason=reason
                )
                self.out.append(Send(peer=peer, message=answer))
            case m.Settled(step=step):
                self.receipts.settled(step)
                self.snapshots.settled(step)
            case m.Marked(step=step):
                self.snapshots.peer_snapshot_complete(step)
            case m.Committed(step=step):
                self.snapshots.committed(step)
                self.reports.committed(step)
            case m.Abandoned(step=step):
                self.snapshots.abandoned(step)
            case m.OpenMicrobatch() | m.Feed() | m.Compare() | m.StepClose() | m.Gather():
                pass  # A command for the other kind of host.
            case _:
                raise AssertionError(f"{type(message).__name__} is no command")

    def _plan_snapshot(self, message: m.SnapshotAt) -> str:
        return self.snapshots.plan(message)

    def link_up(self, peer: PeerId) -> None:
        """Resends the messages that an earlier connection to ``peer`` may have lost."""
        if peer == self.owner:
            self.reports.repeat()
            self.receipts.repeat()
            self.snapshots.repeat_stored()
        self.outbox.link_up(peer)

    def adopt(self, message: m.Adopt) -> None:
        """Accepts a new owner and sends it the state of this host. A repeated request only repeats the answer."""
        if message.epoch != self.epoch:
            self.epoch, self.owner = message.epoch, message.owner
            self._owner_changed(message)
        self.reports.repeat_losses()
        self.link_up(message.owner)
        self.out.append(Send(peer=message.owner, message=self._adoption_answer()))

    def _owner_changed(self, message: m.Adopt) -> None:
        self.snapshots.adopted()
        self.reports.adopted(batched=message.batched)
        self.loading.adopted(message.token)

    def _adoption_answer(self) -> m.Adopted:
        return m.Adopted(
            session=self.session,
            epoch=self.epoch,
            instance=self.instance,
            versions=tuple((v, s.version) for v, s in self.states.items() if s.updates),
            snapshot_at=self.snapshots.newest_step(),
            kept_from=self.reports.kept_from(),
        )

    def owns(self, id: int) -> bool:
        """Whether this host started the transfer ``id``."""
        return any(part.owns(id) for part in self._transferring)

    def transferred(self, event: TransferEvent) -> None:
        """Routes the outcome of a transfer to the component that started it."""
        part = next(part for part in self._transferring if part.owns(event.id))
        match event:
            case Downloaded():
                part.downloaded(event.id, event.handle, event.local)
            case Kept() if part is self.loading:
                part.kept(event)
            case Kept():
                part.kept(event.id, event.sha256, event.size_bytes)
            case Uploaded():
                part.uploaded(event.id)
            case TransferFailed() if isinstance(part, InputFetcher):
                part.transfer_failed(event.id, event.reason, unreachable=event.unreachable)
            case TransferFailed() if isinstance(part, SnapshotWriter):
                part.transfer_failed(event.id, event.reason, expired=event.reason_code == "token_expired")
            case TransferFailed():
                part.transfer_failed(event.id, event.reason)
            case _:
                part.fetched(event.id, event.tensors)

    def replaced_by(self, ticket: m.Contribute) -> bool:
        """Whether a contributor's ticket shows that another PNode has taken this host's place."""
        return False

    def process_lost(self, process: object, reason: str, reason_code: str) -> None:
        """Called when the data-parallel worker process of this session has ended."""

    def retire(self) -> None:
        """Stops a dropped host from starting new work. Its tensors and states are kept until its running tasks have ended."""
        self.dropped = True
        self.flows.stop()

    def release(self) -> None:
        """Frees all tensors and states of a dropped host. None of its tasks may be running."""
        handles = [s.handle for s in self.states.values() if s.handle is not None] + self._clear()
        self.states = {}
        if handles:
            self.out.append(Release(handles=tuple(handles)))

    def _clear(self) -> list[Handle]:
        return self.loading.clear()
