"""The settings of low-rank adaptation (LoRA; Hu et al., 2021). The command line imports this module, so it must load quickly."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, ClassVar

from dcnr.errors import UsageError

_TRANSFORMER = ("q", "k", "v", "o", "up", "gate", "down")
_LINEAR_ATTENTION = ("qkv", "z", "out")
"""The projections of linear attention. Choosing all of a transformer block includes them, as both have one stored name."""
TARGETS = (*_TRANSFORMER, *_LINEAR_ATTENTION, "decay", "beta", "shared_gate", "per_layer")
"""The matrices that can get an adapter. The last four, which compute gates and per-layer embeddings, only get one if they are named."""
_PEFT_TARGETS = {
    **{f"{name}_proj": (name,) for name in (*_TRANSFORMER, "out")},
    "in_proj_qkv": ("qkv",),
    "in_proj_z": ("z",),
    "in_proj_a": ("decay",),
    "in_proj_b": ("beta",),
    "shared_expert_gate": ("shared_gate",),
    "c_attn": ("q", "k", "v"),
    "c_proj": ("o", "down"),
    "c_fc": ("up",),
    "all-linear": _TRANSFORMER,
}
"""The targets that peft's names of modules stand for."""
_DEFAULT_RANK = 8
RANK_MOST = 1024
ALPHA_MOST = 1e6
SUFFIX = "_lora"
"""What the id of an adapter VNode adds to that of its layer."""
_PREFIX = "lora:"
_UNMERGED = ",unmerged"
"""Ending of the rewrite's name in the orders and evidence of replicas that serve the adapter beside its base."""
INT8, FLOAT32 = BASE_PRECISIONS = "int8", "float32"
"""The precisions in which training reads the frozen weights: the packed ones that serve, with native kernels; or the originals, in torch."""
INT8_BASE = "int8_base"
"""Name of the graph rewrite (:mod:`dcnr.model.int8_base`) of a session with the base precision ``int8``."""


@dataclass(frozen=True, init=False)
class LoRA:
    """Fine-tuning with low-rank adapters: the model's weights are frozen, and each target matrix W acts as W + alpha / rank * B @ A.

    ``rank`` defaults to 8, and ``alpha`` to twice the rank. With ``links="home"``, they default to 2 and to at least 16.
    ``targets``: some of :data:`TARGETS`, or peft's names such as ``q_proj``, as a list or
    separated by commas; by default attention and dense feed-forward layers. ``base_precision``: ``int8`` trains on the quantized weights
    that serve, with equal bits on every CPU; ``float32`` on the original ones; by default the client chooses. Raises
    :class:`~dcnr.errors.UsageError` for other values.
    """

    rank: int
    alpha: float
    targets: tuple[str, ...]
    """The adapted matrices in the order of :data:`TARGETS`; empty = the default ones that the model has."""
    base_precision: str | None
    """One of :data:`BASE_PRECISIONS`; ``None`` = it was not chosen, which in a recipe means ``float32``. It is no property of a release."""
    _given: ClassVar[dict[str, Any]]
    """The constructor's explicit arguments among ``rank``, ``alpha`` and ``targets``. They are per instance, but no dataclass field."""

    def __init__(
        self,
        rank: int | None = None,
        alpha: float | None = None,
        targets: str | Sequence[str] = (),
        base_precision: str | None = None,
    ) -> None:
        arguments = {"rank": rank, "alpha": alpha, "targets": targets or None}
        object.__setattr__(self, "_given", {name: value for name, value in arguments.items() if value is not None})
        rank = _DEFAULT_RANK if rank is None else rank
        if type(rank) is not int or not 1 <= rank <= RANK_MOST:
            raise UsageError(
                f"lora_rank must be an integer from 1 to {RANK_MOST}, found {rank!r:.40}", argument="lora_rank"
            )
        alpha = 2 * rank if alpha is None else alpha
        if type(alpha) not in (int, float) or not 0 < alpha <= ALPHA_MOST:
            raise UsageError(
                f"lora_alpha must be above 0 and at most {ALPHA_MOST:,.0f}, found {alpha!r:.40}", argument="lora_alpha"
            )
        if base_precision not in (None, *BASE_PRECISIONS):
            raise UsageError(
                f"base_precision must be int8 or float32, found {base_precision!r:.40}", argument="base_precision"
            )
        object.__setattr__(self, "base_precision", base_precision)
        object.__setattr__(self, "rank", rank)
        object.__setattr__(self, "alpha", float(alpha))
        object.__setattr__(self, "targets", _targets(targets))

    def __str__(self) -> str:
        return f"rank {self.rank}, alpha {self.alpha:g}, on {', '.join(self.targets) or 'all linear layers'}"

    def adapts(self, target: str) -> bool:
        """Whether the matrices with this target name get adapters."""
        chosen = {*(self.targets or _TRANSFORMER)}
        return target in chosen or (target in _LINEAR_ATTENTION and chosen.issuperset(_TRANSFORMER))

    def on_base(self, base_precision: str | None) -> LoRA:
        """Returns the same adapters with another ``base_precision``."""
        return LoRA(**self._given, base_precision=base_precision)

    def with_defaults(self, **defaults: Any) -> LoRA:
        """Returns these settings with other defaults for those of ``rank``, ``alpha`` and ``targets`` that were not given."""
        return LoRA(**defaults | self._given, base_precision=self.base_precision)

    @property
    def scale(self) -> float:
        """The factor of B @ A."""
        return self.alpha / self.rank

    @property
    def rewrite(self) -> str:
        """The name of the graph rewrite (:mod:`dcnr.model.rewrite`) that inserts these adapters, as records and releases store it."""
        return f"{_PREFIX}rank={self.rank},alpha={self.alpha!r},targets={'+'.join(self.targets) or 'all-linear'}"


Rewrite = str | LoRA
"""A graph rewrite: its stored name, or LoRA settings, which get a name only in :attr:`dcnr.model.model.Model.rewrites`."""


def _targets(given: str | Sequence[str]) -> tuple[str, ...]:
    chosen: set[str] = set()
    for name in given.replace(",", " ").split() if isinstance(given, str) else given:
        word = str(name).lower()
        if word not in TARGETS and word not in _PEFT_TARGETS:
            raise UsageError(
                f"lora_targets: found {name!r:.40}, expected some of {', '.join(TARGETS)}, or peft's names such as q_proj. Experts stay frozen",
                argument="lora_targets",
            )
        chosen.update(_PEFT_TARGETS.get(word, (word,)))
    if chosen.issuperset(_TRANSFORMER):
        chosen.difference_update(_LINEAR_ATTENTION)
    return () if chosen == {*_TRANSFORMER} else tuple(name for name in TARGETS if name in chosen)


def check_base(lora: LoRA | None, source: str, model: str) -> None:
    """Raises :class:`UsageError` for LoRA in a session that has no ``source`` of initial weights."""
    if lora is not None and not source:
        raise UsageError(
            f"lora needs trained weights, but {model!r} is a model without any: name a release, such as a model on the Hugging Face Hub",
            argument="lora",
        )


def implied_lora(asked: LoRA | None, rewrites: Iterable[str]) -> LoRA | None:
    """Returns the settings for training a release with these ``rewrites``. An adapter release implies all that the user has not
    ``asked`` for. Raises :class:`UsageError` as :func:`lora_in` does."""
    own = lora_in(rewrites)
    if own is None:
        return asked
    return (asked or LoRA()).with_defaults(rank=own.rank, alpha=own.alpha, targets=own.targets)


def check_continued(lora: LoRA | None, rewrites: Iterable[str], release: str) -> None:
    """Raises :class:`UsageError` if a release with these ``rewrites`` is an adapter, and ``lora`` are not its settings."""
    if (own := lora_in(rewrites)) is not None and (lora is None or lora.rewrite != own.rewrite):
        raise UsageError(
            f"lora: release {release!r} is an adapter with {own}, which further training must keep. For other settings, train its base, "
            "or merge it (`dcnr model export-hf --merge`) and import the result",
            argument="lora",
        )


def is_lora(rewrite: str) -> bool:
    """Whether the graph rewrite of this name inserts LoRA adapters."""
    return rewrite.startswith(_PREFIX)


def as_unmerged(rewrites: Iterable[str]) -> tuple[str, ...]:
    """Returns ``rewrites`` in the form with which their adapter is served beside its base."""
    return tuple(name + _UNMERGED if is_lora(name) else name for name in rewrites)


def asks_unmerged(rewrites: Iterable[Rewrite]) -> bool:
    """Whether ``rewrites`` have the form of :func:`as_unmerged`."""
    return any(isinstance(name, str) and is_lora(name) and name.endswith(_UNMERGED) for name in rewrites)


def lora_in(rewrites: Iterable[Rewrite]) -> LoRA | None:
    """Returns the LoRA settings among ``rewrites``, if any. Raises :class:`UsageError` if their stored name is malformed."""
    name = next((each for each in rewrites if isinstance(each, LoRA) or is_lora(each)), None)
    if not isinstance(name, str):
        return name
    name = name.removesuffix(_UNMERGED)
    with suppress(ValueError, KeyError):
        values = dict(part.split("=") for part in name.removeprefix(_PREFIX).split(","))
        lora = LoRA(int(values["rank"]), float(values["alpha"]), values["targets"].split("+"))
        if lora.rewrite == name:  # A later version may have further settings.
            return lora
    raise UsageError(f"found the adapter settings {name!r:.100}, which this version of DCNR does not know")
