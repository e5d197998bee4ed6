"""The settings of low-rank adaptation (LoRA; Hu et al., 2021). The command line imports this module, so it must load quickly."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from dcnr.errors import UsageError

TARGETS = ("q", "k", "v", "o", "up", "gate", "down")
"""The matrices of a transformer block that can get an adapter."""
_PEFT_TARGETS = {
    **{f"{name}_proj": (name,) for name in TARGETS},
    "c_attn": ("q", "k", "v"),
    "c_proj": ("o", "down"),
    "c_fc": ("up",),
    "all-linear": TARGETS,
}
"""The targets that peft's names of modules stand for."""
RANK_MOST = 1024
ALPHA_MOST = 1e6
SUFFIX = "_lora"
"""What the id of an adapter VNode adds to that of its layer."""
_PREFIX = "lora:"
INT8, FLOAT32 = BASE_PRECISIONS = "int8", "float32"
"""The precisions in which training reads the frozen weights: the packed ones that serve, with native kernels; or the originals, in torch."""
INT8_BASE = "int8_base"
"""Name of the graph rewrite (:mod:`dcnr.model.int8_base`) of a session with the base precision ``int8``."""


@dataclass(frozen=True, slots=True, init=False)
class LoRA:
    """Fine-tuning with low-rank adapters: the model's weights are frozen, and each target matrix W acts as W + alpha / rank * B @ A.

    ``alpha`` defaults to twice the rank. ``targets``: some of q, k, v, o, up, gate and down, or peft's names such as ``q_proj``, as a list
    or separated by commas; by default all linear layers but the output head. ``base_precision``: ``int8`` trains on the quantized weights
    that serve, with equal bits on every CPU; ``float32`` on the original ones; by default the client chooses. Raises
    :class:`~dcnr.errors.UsageError` for other values.
    """

    rank: int
    alpha: float
    targets: tuple[str, ...]
    """The adapted matrices in the order of :data:`TARGETS`; empty = all that the model has."""
    base_precision: str | None
    """One of :data:`BASE_PRECISIONS`; ``None`` = it was not chosen, which in a recipe means ``float32``. It is no property of a release."""

    def __init__(
        self,
        rank: int = 8,
        alpha: float | None = None,
        targets: str | Sequence[str] = (),
        base_precision: str | None = None,
    ) -> None:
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

    def on_base(self, base_precision: str | None) -> LoRA:
        """Returns the same adapters with another ``base_precision``."""
        return LoRA(self.rank, self.alpha, self.targets, base_precision)

    @property
    def scale(self) -> float:
        """The factor of B @ A."""
        return self.alpha / self.rank

    @property
    def rewrite(self) -> str:
        """The name of the graph rewrite (:mod:`dcnr.model.rewrite`) that inserts these adapters, as records and releases store it."""
        return f"{_PREFIX}rank={self.rank},alpha={self.alpha!r},targets={'+'.join(self.targets) or 'all-linear'}"


Rewrite = str | LoRA
"""A graph rewrite: its stored name, or LoRA settings, which get a name only in :attr:`dcnr.model.network.Network.rewrites`."""


def _targets(given: str | Sequence[str]) -> tuple[str, ...]:
    chosen: set[str] = set()
    for name in given.replace(",", " ").split() if isinstance(given, str) else given:
        word = str(name).lower()
        if word not in TARGETS and word not in _PEFT_TARGETS:
            raise UsageError(
                f"lora_targets: found {name!r:.40}, expected some of {', '.join(TARGETS)}, or peft's names such as q_proj",
                argument="lora_targets",
            )
        chosen.update(_PEFT_TARGETS.get(word, (word,)))
    return () if len(chosen) == len(TARGETS) else tuple(name for name in TARGETS if name in chosen)


def check_base(lora: LoRA | None, source: str, model: str) -> None:
    """Raises :class:`UsageError` for LoRA in a session that has no ``source`` of initial weights."""
    if lora is not None and not source:
        raise UsageError(
            f"lora needs trained weights, but {model!r} is a model without any: name a release, such as a model on the Hugging Face Hub",
            argument="lora",
        )


def implied_lora(asked: LoRA | None, rewrites: Iterable[str]) -> LoRA | None:
    """Returns the settings for training a release with these ``rewrites``. An adapter release implies its own, unless the user has
    ``asked`` for others than the defaults. Raises :class:`UsageError` as :func:`lora_in` does."""
    own = lora_in(rewrites)
    if own is None or (asked is not None and asked.rewrite != LoRA().rewrite):
        return asked
    return own.on_base(None if asked is None else asked.base_precision)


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


def lora_in(rewrites: Iterable[Rewrite]) -> LoRA | None:
    """Returns the LoRA settings among ``rewrites``, if any. Raises :class:`UsageError` if their stored name is malformed."""
    name = next((each for each in rewrites if isinstance(each, LoRA) or is_lora(each)), None)
    if not isinstance(name, str):
        return name
    with suppress(ValueError, KeyError):
        values = dict(part.split("=") for part in name.removeprefix(_PREFIX).split(","))
        lora = LoRA(int(values["rank"]), float(values["alpha"]), values["targets"].split("+"))
        if lora.rewrite == name:  # A later version may have further settings.
            return lora
    raise UsageError(f"found the adapter settings {name!r:.100}, which this version of DCNR does not know")
