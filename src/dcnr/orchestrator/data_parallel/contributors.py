"""The contributors of a data-parallel session: which PNodes are eligible, and their invitation and withdrawal."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from dcnr.base.limits import TORCH_CPU_INDEX
from dcnr.community.membership.roster import Node
from dcnr.ids import Instance, PeerId
from dcnr.model.graph import canonical_json
from dcnr.model.recipe.recipe import Recipe
from dcnr.orchestrator.data_parallel.load_balancing import Throughput
from dcnr.orchestrator.placement.numeric_classes import contributor_class, offered_classes
from dcnr.orchestrator.placement.problem import offer_for
from dcnr.orchestrator.session.eligibility import EXCLUDED, missing_software, other_system
from dcnr.orchestrator.session.views import SessionView, TrainingView
from dcnr.protocol import messages as m
from dcnr.protocol.messages.registration import NO_TORCH
from dcnr.protocol.session.light_pnodes import lacks_torch

_FAILURE_CHARACTERS = 200


@dataclass(slots=True, kw_only=True)
class Contributor:
    """Per-contributor state that is kept across steps."""

    throughput: Throughput = field(default_factory=Throughput)
    """The speed of the contributor's CPU, which also computes its audits."""
    gpu: Throughput | None = None
    """The speed of the contributor's GPU, while that computes its microbatches."""
    last_gpu: Throughput | None = None
    """The newest value of ``gpu`` that was not ``None``. The worker process of a new updater reports no GPU until its self-test."""
    gpu_failure: str = ""
    """Why the contributor's CPU has taken over from its GPU; '' = it has not."""
    numeric_class: str = ""
    """The numeric class in which the contributor was invited to compute."""
    ready: bool = False
    """Whether the contributor has accepted the invitation for the session's newest placement."""
    refusal: str = ""
    """The contributor's reason for refusing the session; '' = it has not refused."""
    missing_bytes: int = 0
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

    @property
    def speed(self) -> Throughput:
        """The speed with which the contributor computes its own microbatches."""
        return self.gpu or self.throughput

    def report_gpu(self, lanes: int, failure: str) -> None:
        """Records how many microbatches in flight keep the contributor's GPU busy; 0 = its CPU computes, after a ``failure`` or not."""
        self.gpu_failure, cpu = failure[:_FAILURE_CHARACTERS], self.throughput
        if lanes <= 0:
            cpu.progress_at, self.gpu = self.speed.progress_at, None
            return
        # Until it is measured, each lane counts as a thread of the CPU. A slower guess would get no microbatch of a small batch.
        gpu = self.last_gpu or Throughput(gpu=True)
        if self.gpu is None:
            gpu.upload_s, gpu.progress_at = cpu.upload_s, cpu.progress_at
        self.gpu = self.last_gpu = gpu
        gpu.threads, gpu.gflops = lanes, cpu.gflops


def class_of(session: TrainingView, node: Node, before: str = "") -> str:
    """The numeric class in which a PNode contributes to a session; '' = it offers none that the session admits. It keeps the class that it
    had ``before`` if it may, because a change ends its worker process."""
    mixed = session.recipe.mixed and node.descriptor.peer not in session.state.updaters
    offered = offer_for(session.model, node.capabilities)
    if mixed and before in offered_classes(offered):
        return before
    return contributor_class(offered, updaters_class(session), mixed=mixed)


def updaters_class(session: SessionView) -> str:
    return next(iter(session.state.placement.values())).numeric_class


def obstacle(session: TrainingView, peer: PeerId, node: Node) -> str:
    """The reason why a PNode cannot contribute to a session; '' = it can."""
    offered = offer_for(session.model, node.capabilities)
    if not session.access.admits(peer):
        return session.access.why_barred(peer) or "it is not known yet whose it is"
    if not node.available and peer not in session.state.updaters:  # An updater goes on if nobody can take its place.
        return "it is in quarantine" if node.quarantine else "it takes nothing new at the moment"
    if peer in session.avoided:
        return EXCLUDED
    if lacks_torch(session.model, node.capabilities):
        return NO_TORCH
    if not offered.contributing_class and not offered.portable_class:
        return "it cannot compute complete models"
    # With an int8 base, another numeric class means that the native kernels are missing.
    if class_of(session, node) or session.model.int8_base:
        return missing_software(session, node)
    return _other_class(session, offered)


def _other_class(session: TrainingView, offered: m.Capabilities) -> str:
    """Tells a volunteer that the PNode has another numeric class than the session, and which libraries may give it the same."""
    numeric_class, nodes = updaters_class(session), session.effects.nodes
    updaters = [nodes[peer].capabilities for peer in session.state.updaters if peer in nodes]
    portable = any(each.portable_class == numeric_class for each in updaters)
    own = (offered.portable_class if portable else "") or offered.contributing_class
    text = f"its bits would differ: its numeric class is {own[:8]}, that of the session {numeric_class[:8]}"
    libraries = updaters[0].libraries[:2] if updaters else ()
    needed = [each for each in libraries if _is_requirement(each) and each not in offered.libraries]
    if system := other_system(session, offered):
        text = system
    elif portable and offered.portable_class and needed:
        # Without the index, pip installs the CUDA build.
        index = {"torch": "" if offered.accelerator else f" --index-url {TORCH_CPU_INDEX}"}
        commands = (f"`pip install {each}{index.get(each.partition('==')[0], '')}`" for each in needed)
        text += f"; install the session's versions with {' and '.join(commands)}"
    return f"{text}; a session with --exact mixed would admit it"


def _is_requirement(text: str) -> bool:
    """Whether another PNode's text is a version of torch or numpy, and so is safe to show in a command."""
    return len(text) < 32 and bool(re.fullmatch(r"(torch|numpy)==[0-9a-zA-Z][0-9a-zA-Z.]*", text))


def invitation(session: TrainingView, peer: PeerId, numeric_class: str) -> m.Contribute:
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
        numeric_class=numeric_class,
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
