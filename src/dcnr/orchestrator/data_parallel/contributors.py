"""The contributors of a data-parallel session: which PNodes are eligible, and their invitation and withdrawal."""

from __future__ import annotations

from dataclasses import dataclass, field

from dcnr.ids import Instance, PeerId
from dcnr.membership.roster import Node
from dcnr.model.graph import canonical_json
from dcnr.orchestrator.data_parallel.load_balancing import Throughput
from dcnr.orchestrator.session.eligibility import EXCLUDED, missing_software
from dcnr.orchestrator.session.views import TrainingView
from dcnr.protocol import messages as m
from dcnr.session.recipe import Recipe


@dataclass(slots=True, kw_only=True)
class Contributor:
    """Per-contributor state that is kept across steps."""

    throughput: Throughput = field(default_factory=Throughput)
    ready: bool = False
    """Whether the contributor has accepted the invitation for the session's newest placement."""
    refusal: str = ""
    """The contributor's reason for refusing the session; '' = it has not refused."""
    retry_scheduled: bool = False
    """Whether a retry of the ``Contribute`` request is scheduled."""
    version: str = ""
    """Version hash of the weights that the contributor has loaded."""
    path: tuple[m.Weights, ...] = ()
    """The weight objects that the contributor was told to fetch to reach the newest version."""
    order_number: int = 0
    """Sequence number of the newest :class:`~dcnr.protocol.messages.Work` that was sent to the contributor."""
    inherited: tuple[m.StepContribution, ...] = ()
    """Gradient sums that the contributor computed for a previous owner. They are used when this owner begins their steps."""

    @property
    def computes(self) -> bool:
        return self.ready and not self.refusal


def obstacle(session: TrainingView, peer: PeerId, node: Node) -> str:
    """The reason why a PNode cannot contribute to a session; '' = it can."""
    offered = node.capabilities
    numeric_class = next(iter(session.state.placement.values())).numeric_class
    if not node.available and peer not in session.state.updaters:  # An updater goes on if nobody can take its place.
        return "it is in quarantine" if node.quarantine else "it takes nothing new at the moment"
    if peer in session.excluded:
        return EXCLUDED
    if not offered.contributing_class:
        return "it cannot compute complete models, or is too old"
    if offered.contributing_class != numeric_class:
        return f"its bits would differ: its numeric class is {offered.contributing_class[:8]}, that of the session {numeric_class[:8]}"
    return missing_software(session, node)


def invitation(session: TrainingView, peer: PeerId) -> m.Contribute:
    """The request to a PNode to contribute. It answers with the weights and sums that it has."""
    state, frozen = session.state, session.commits.frozen()
    token = session.effects.token(f"objects/{session.id}/read") if frozen else ""
    return m.Contribute(
        session=session.id,
        epoch=state.epoch,
        owner=session.effects.author.peer,
        instance=state.instance,
        definition=canonical_json(session.written.definition),
        record=session.extended().to_bytes(),
        updates=peer in state.updaters,
        token=session.peer_snapshots.token,
        authority=state.authority,
        model_name=session.effects.model_name(session.record),
        frozen=tuple(
            m.StateRef(vnode=v, sha256=each.sha256, size_bytes=each.size_bytes, token=token)
            for v, each in frozen.items()
        ),
    )


def withdraw(session: TrainingView, peer: PeerId) -> None:
    """Tell a connected contributor to release the session."""
    state, before = session.state, Instance(session.state.last + 1)
    if session.effects.nodes.usable(peer) is not None:
        message = m.Withdraw(session=session.id, epoch=state.epoch, before=before, authority=state.authority)
        session.effects.send(peer, message)


def is_well_formed(message: m.Contribution, recipe: Recipe) -> bool:
    """Whether an honest contributor could have sent a report."""
    return len(message.steps) <= 1 + recipe.delay and all(_fits(each, recipe.microbatches) for each in message.steps)


def _fits(message: m.StepContribution, count: int) -> bool:
    """Whether a contributor's report about one step is possible with ``count`` microbatches per step."""
    numbers = [each.number for each in message.sums]
    # Each of its sums has another microbatch, and the owner has to be able to number the next one.
    sums = len(set(numbers)) == len(numbers) <= count and all(0 < number < 2**31 for number in numbers)
    return sums and len(message.computed) <= count and all(0 <= each.microbatch < count for each in message.computed)
