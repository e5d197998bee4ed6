"""Input and output of the placement search: :class:`Problem` and :class:`Placement`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace

from dcnr.base.limits import LIMITS
from dcnr.ids import PeerId, VNodeId
from dcnr.model.compatibility import announced
from dcnr.model.group_partition import Capacity, VNodes, cut
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.memory import contributor_bytes
from dcnr.model.model import Model
from dcnr.model.recipe.dataset import Manifest
from dcnr.model.recipe.recipe import LORA_INT8, Recipe
from dcnr.protocol.messages import Capabilities, ServingGpu
from dcnr.protocol.session.light_pnodes import is_light
from dcnr.protocol.session.memory import hosted_bytes

LINK_BYTES_PER_S = 8e8
"""Bandwidth assumed for a connection that is not known to be slower (measured on loopback with TLS)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """A PNode that placement may use. ``memory_bytes`` is its free memory for this model."""

    peer: PeerId
    numeric_class: str
    gflops: float
    memory_bytes: int
    threads: int = 1
    """Number of the PNode's compute threads, which share ``gflops``. In data-parallel training without an int8 base, each computes a
    microbatch of its own."""
    link_bytes_per_s: float = LINK_BYTES_PER_S
    node_types: frozenset[str] = frozenset()
    """Compatibility tags of the PNode's node types (:mod:`dcnr.model.compatibility`); empty = not compared."""
    features: frozenset[str] | None = None
    """Entries of ``dcnr.model.recipe.recipe.FEATURES`` that the PNode supports; ``None`` = not compared."""
    trusted: bool = True
    contributing_class: str = ""
    """The PNode's numeric class as a contributor or updater in data-parallel training; '' = it cannot take part."""
    operator: str = ""
    """Key of the operator who certifies the PNode; '' = nobody, or it does not matter."""
    hostname: str = ""
    """Host name of the PNode's machine; '' = it does not matter."""
    member_bytes: tuple[int, ...] = ()
    """Memory of each group machine that the PNode leads, usable only in data-parallel training."""
    portable_class: str = ""
    """The second numeric class that the PNode offers for data-parallel training; '' = none."""
    portable_gflops: float = 0.0
    kernel_gflops: float = 0.0
    gpu_gflops: float = 0.0
    """Speed of the PNode's GPU, which only mixed sessions use; 0 = it has none."""
    gpu_bytes: int = 0
    serving_gpu: ServingGpu | None = None
    often_away: bool = False
    """Whether the PNode pauses often, so that it only gets a pipeline stage or an updater role that no other one can take."""
    has_torch: bool = True

    @property
    def int8_gflops(self) -> float:
        """As :attr:`Capabilities.int8_gflops`."""
        return self.kernel_gflops or self.gflops

    @property
    def group_bytes(self) -> int:
        return self.memory_bytes + sum(self.member_bytes)

    def holds(self, model: Model, need: Callable[[VNodes], int], whole_bytes: int) -> bool:
        """Whether the whole model (``whole_bytes``) fits on the PNode, alone or with its group. ``need`` gives the bytes of some VNodes."""
        if not self.memory_bytes < whole_bytes <= self.group_bytes:
            return whole_bytes <= self.memory_bytes
        rooms = [Capacity(memory_bytes=each) for each in (self.memory_bytes, *self.member_bytes)]
        return cut(model, rooms, lambda vnodes, threads: need(vnodes)) is not None


def candidate(
    peer: PeerId, offered: Capabilities, memory_bytes: int, *, trusted: bool = True, upload_bytes_per_s: float = 0.0
) -> Candidate:
    """Builds a candidate from a PNode's capabilities. ``upload_bytes_per_s``: see :class:`dcnr.community.membership.roster.UploadSpeed`."""
    return Candidate(
        peer=peer,
        numeric_class=offered.numeric_class,
        gflops=offered.gflops,
        kernel_gflops=offered.kernel_gflops,
        memory_bytes=memory_bytes,
        threads=max(offered.threads, 1),
        link_bytes_per_s=min(upload_bytes_per_s or LINK_BYTES_PER_S, LINK_BYTES_PER_S),
        node_types=announced(offered.catalogue, offered.node_types),
        features=frozenset(offered.features),
        trusted=trusted,
        contributing_class=offered.contributing_class,
        member_bytes=offered.member_bytes[: LIMITS.group_members],
        portable_class=offered.portable_class,
        serving_gpu=offered.serving_gpu,
        portable_gflops=offered.portable_gflops,
        gpu_gflops=offered.accelerator_gflops if 0 < offered.accelerator_gflops < math.inf else 0.0,
        gpu_bytes=offered.accelerator_bytes,
        often_away=offered.often_away,
        has_torch=not is_light(offered),
    )


def offer_for[Offer: (Candidate, Capabilities)](model: Model, pnode: Offer) -> Offer:
    """Returns what a PNode offers to a session that computes ``model``. With an int8 base, every PNode that has the feature computes in
    one numeric class, in every role and at the speed of its native kernels."""
    if not model.int8_base or (pnode.features is not None and LORA_INT8 not in pnode.features):
        return pnode
    return replace(
        pnode, numeric_class=INT8_CLASS, contributing_class=INT8_CLASS, portable_class="", gflops=pnode.int8_gflops
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Fill:
    """The mean fractions of a row's positions that are computed when padding is trimmed. They save time; memory is needed for full rows."""

    tokens: float = 1.0
    targets: float = 1.0
    """Fraction of the positions that have a target. Only these are computed by a loss, and by an output head that is fused with it."""
    longest: float = 1.0
    """With an int8 base, the tokens of a step's longest microbatch as a multiple of the mean."""


def fill_of(manifest: Manifest | None, recipe: Recipe) -> Fill:
    """Estimates how much of a dataset's rows the microbatches of ``recipe`` compute."""
    if manifest is None or manifest.chat is None or not recipe.trim_padding:
        return Fill()
    examples = manifest.rows("train", 0)
    positions = max(examples * manifest.chat_length, 1)
    mean = manifest.chat.tokens / positions
    targets = manifest.chat.answer_tokens / positions

    def longest_of(count: int) -> float:
        # With an exponential tail of lengths, the longest example grows with the logarithm of their number.
        return mean + (1 - mean) * min(math.log(count) / math.log(max(examples, 2)), 1.0)

    if recipe.int8_base and recipe.gradient_bits:  # The kernels do not pad the microbatches of a whole model.
        longest = 1 + (longest_of(recipe.batch_size) / mean - 1) / recipe.rows if mean else 1.0
        return Fill(tokens=mean, targets=targets, longest=longest)
    return Fill(tokens=longest_of(recipe.rows), targets=targets)


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    model: Model
    candidates: tuple[Candidate, ...]
    rows: int
    training: bool
    optimizer: str
    momentum: float
    delay: int
    prefer_class: str
    """The numeric class on which the session has run so far, which placement prefers to keep its bits; empty = none yet."""
    window_extra: int
    only: frozenset[VNodeId] | None = None
    current: Mapping[VNodeId, PeerId] = field(default_factory=dict)
    """The current placement, lost PNodes included; empty = there is none."""
    node_types: frozenset[str] = frozenset()
    """Compatibility tags of the node types that a PNode must have."""
    features: tuple[str, ...] = ()
    """Entries of ``dcnr.model.recipe.recipe.FEATURES`` that a PNode must support."""
    weight_gradients: str = "microbatch"
    gradient_bits: int = 0
    delta_bits: int = 0
    weight_prediction: bool = False
    twins: Mapping[PeerId, PeerId] = field(default_factory=dict)
    """The redundant twin of each candidate; empty = no redundancy."""
    unpaired: int = 0
    """Number of PNodes that are not candidates because no two of them may be twins."""
    readers: frozenset[PeerId] = frozenset()
    """PNodes that can read the session's data themselves; the others get it from an orchestrator."""
    fill: Fill = Fill()
    mixed: bool = False
    """Whether PNodes of every numeric class, and GPUs, may contribute."""

    def contributing_bytes(self, vnodes: VNodes, threads: int = 1, *, updates: bool = False) -> int:
        """Memory that a contributor needs for these VNodes; with ``updates``, in addition to what it needs as their host."""
        return contributor_bytes(self.model, vnodes, rows=self.rows, threads=threads, delay=self.delay, updates=updates)

    def has_room(self, placement: Placement, needs: Mapping[PeerId, int]) -> bool:
        """Whether the candidates have the memory that a placement ``needs``. An updater can use that of its whole group."""
        if placement.data_parallel:
            room = {c.peer: c.group_bytes for c in self.candidates}
            return all(size <= room.get(peer, 0) for peer, size in needs.items())
        room = {c.peer: c.memory_bytes for c in self.candidates}  # A host and its twin are one candidate.
        return all(needs[peer] <= room.get(peer, 0) for peer in placement.spots.values())


def own_optimizers(model: Model) -> frozenset[str]:
    """Names of the optimizers that single nodes of the model choose in place of the recipe's."""
    return frozenset(own for info in model.vnodes.values() if isinstance(own := info.settings["optimizer"], str))


def training_problem(
    model: Model,
    recipe: Recipe,
    candidates: Iterable[Candidate],
    *,
    window_extra: int,
    node_types: frozenset[str] = frozenset(),
) -> Problem:
    """The problem of training ``model`` with ``recipe``, without a current placement."""
    return Problem(
        model=model,
        candidates=tuple(offer_for(model, one) for one in candidates),
        rows=recipe.rows,
        training=True,
        optimizer=recipe.optimizer.kind,
        momentum=recipe.optimizer.momentum,
        weight_gradients=recipe.weight_gradients,
        gradient_bits=recipe.gradient_bits,
        delta_bits=recipe.delta_bits,
        weight_prediction=recipe.weight_prediction,
        delay=recipe.delay,
        prefer_class="",
        window_extra=window_extra,
        node_types=node_types,
        features=recipe.needs(),
        mixed=recipe.mixed,
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class StageTime:
    """Predicted seconds of a PNode per microbatch, forward and backward."""

    compute_s: float
    links_s: float

    @property
    def seconds(self) -> float:
        return self.compute_s + self.links_s


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """Result of the search. ``spots``: the host of every VNode, in the file's order. ``why``: the reason for each VNode's host."""

    spots: Mapping[VNodeId, PeerId]
    window: int
    why: Mapping[VNodeId, str]
    stages: Mapping[PeerId, StageTime]
    """Predicted times of the PNodes that host something, in the problem's order."""
    standbys: Mapping[PeerId, PeerId] = field(default_factory=dict)
    """Per host, the PNode that can take its place without a rollback: its twin or the second updater."""
    data_parallel: bool = False
    """Whether the host is only an updater, so that other PNodes may compute microbatches."""
    numeric_class: str = ""
    """The numeric class of the updaters; '' in a pipeline, whose hosts each have only one."""

    @property
    def second_updater(self) -> PeerId | None:
        return next(iter(self.standbys.values()), None) if self.data_parallel else None

    @property
    def reasons(self) -> dict[PeerId, str]:
        """Why each PNode hosts its VNodes, as the log stores it."""
        return {peer: self.why[vnode] for vnode, peer in self.spots.items()}


def bytes_needed(
    model: Model,
    recipe: Recipe,
    window: int,
    spots: Mapping[VNodeId, PeerId],
    standbys: Mapping[PeerId, PeerId],
    *,
    data_parallel: bool = False,
) -> dict[PeerId, int]:
    """Bytes that a placement needs on each PNode. A ``data_parallel`` host needs room for microbatches too: it may be the only PNode."""
    needs = {
        peer: hosted_bytes(
            model,
            recipe,
            [v for v in spots if spots[v] == peer],
            recipe.rows,
            window,
            training=True,
            data_parallel=data_parallel,
        )
        for peer in dict.fromkeys(spots.values())
    }
    if data_parallel:
        more = contributor_bytes(model, rows=recipe.rows, threads=1, delay=recipe.delay, updates=True)
        needs = {peer: size + more for peer, size in needs.items()}
    return needs | {standby: needs[host] for host, standby in standbys.items()}
