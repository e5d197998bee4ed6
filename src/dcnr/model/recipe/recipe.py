"""The recipe of a session: all hyperparameters and other choices that can change a bit of a weight."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, fields, is_dataclass, replace
from itertools import pairwise
from typing import Any

from dcnr.errors import UsageError
from dcnr.model.lora import FLOAT32, INT8, INT8_BASE, LoRA, Rewrite
from dcnr.model.recipe import bounds
from dcnr.model.recipe.bounds import count_from, must_be, not_negative, one_of, shown, wrong
from dcnr.model.recipe.options import EVALUATION, LENGTH, MODEL, OPTIMIZER, PARALLELISM, bounded, option
from dcnr.model.weight_formats import GGUF_FORMAT

IMPLEMENTATIONS = ("fused", "foreach", "for-loop")
CLIP_SCOPES = ("network", "vnode")
MUON_DTYPES = ("float32", "bfloat16")
WEIGHT_GRADIENTS = ("step", "microbatch")
GRADIENT_BITS = (0, 6, 7, 8, 16)
DELTA_BITS = (0, 4)
MAX_QUANTIZED_MICROBATCHES = 1 << 16
"""Maximum microbatches per step with quantized gradients: each needs some of the 32 bits of their sum."""
SAMPLING_SEEDS = -(2**63), 2**63 - 1
"""Range of the seed for sampling text: that of a signed 64-bit integer."""
PORTABLE, MIXED = "portable", "mixed"
EXACT = ("best", PORTABLE, MIXED)
MIXED_GRADIENT_BITS = 8
"""The default ``gradient_bits`` of a mixed session."""
NOT_REPEATABLE = "--exact mixed admits every CPU type and GPUs, so repeating the run gives other bits"
"""What the command line, the dashboard and releases say about a mixed session."""
DELAY_FROM_SCRATCH = (
    "warning: from random weights, a delay as with --links home costs AdamW many more steps for the same loss. "
    "Use --optimizer muon"
)
LORA_INT8 = "lora-int8"
"""The PNode feature of training LoRA on int8 weights, in the numeric class :data:`~dcnr.model.int8_base.INT8_CLASS`."""
_UNIVERSAL_FEATURES = (
    *("mixed", "muon-float32", "weight-gradients-step", "columns", "eval-top-k", "extensions", "gradient-bits"),
    *("delay", "home-links", "lora", "context", "trim-padding", "answers", "releases", "min-tokens", "long-context"),
    *("pipelined-prefill", "signed-tokens", "streamed-audits", "unmerged-adapters", "int8"),
)
"""Features that every PNode has. Nothing here checks them, but peers of 0.6.0 do, so they are announced."""
FEATURES = (PORTABLE, LORA_INT8, GGUF_FORMAT.feature, *_UNIVERSAL_FEATURES)
"""All that a PNode may be able to do. It announces what its machine supports, and only gets work that needs no more."""
_BYTE_BITS = 8
_COSINE_DEGREE = 24
"""Degree of the Taylor polynomial of the cosine schedule. It affects bits."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Optimizer:
    """An optimizer's kind and hyperparameters, and its ``implementation``: fused and foreach kernels differ in bits."""

    kind: str = "adamw"
    lr: float = bounded(3e-4, not_negative)
    betas: tuple[float, float] = bounded((0.9, 0.999), bounds.two_decay_rates)
    eps: float = bounded(1e-8, not_negative)
    weight_decay: float = bounded(0.01, not_negative)
    momentum: float = bounded(0.0, not_negative)
    implementation: str = bounded("fused", one_of(IMPLEMENTATIONS))
    sgd_momentum: float = bounded(0.0, not_negative)
    """Momentum of nodes that choose sgd beside another optimizer. Records without the field use ``momentum``."""
    muon_dtype: str = bounded("float32", one_of(MUON_DTYPES), before="bfloat16")
    """The dtype in which Muon orthogonalizes. Without native bfloat16, that is 25 times slower than float32."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """A learning rate schedule: ``warmup`` linear steps to the peak, then the ``kind`` of :data:`SCHEDULES`."""

    kind: str = "cosine"
    warmup: int = bounded(0, count_from(0))
    min_lr: float = bounded(0.0, not_negative)
    """The learning rate after the last step; unused by ``constant``, which stays at the peak."""
    decay_share: float = bounded(0.2, bounds.fraction)
    """Share of all steps, at the end, in which the learning rate of the ``wsd`` schedule decays."""


def AdamW(
    lr: float = 3e-4, betas: tuple[float, float] = (0.9, 0.999), eps: float = 1e-8, weight_decay: float = 0.01
) -> Optimizer:
    """The AdamW optimizer, with decoupled weight decay (Loshchilov and Hutter, 2019)."""
    return Optimizer(kind="adamw", lr=lr, betas=betas, eps=eps, weight_decay=weight_decay)


def Adam(
    lr: float = 3e-4, betas: tuple[float, float] = (0.9, 0.999), eps: float = 1e-8, weight_decay: float = 0.0
) -> Optimizer:
    """The Adam optimizer (Kingma and Ba, 2015), with weight decay as an L2 term, as in torch."""
    return Optimizer(kind="adam", lr=lr, betas=betas, eps=eps, weight_decay=weight_decay)


def SGD(lr: float = 3e-4, momentum: float = 0.0, weight_decay: float = 0.0) -> Optimizer:
    return Optimizer(kind="sgd", lr=lr, momentum=momentum, weight_decay=weight_decay)


def Muon(
    lr: float = 3e-4,
    momentum: float = 0.95,
    weight_decay: float = 0.0,
    betas: tuple[float, float] = (0.9, 0.999),
    eps: float = 1e-8,
) -> Optimizer:
    """Muon (Jordan et al., 2024): orthogonalized momentum for linear and attention matrices, AdamW for the rest."""
    return Optimizer(kind="muon", lr=lr, momentum=momentum, weight_decay=weight_decay, betas=betas, eps=eps)


OPTIMIZERS: dict[str, Callable[..., Optimizer]] = {"adamw": AdamW, "adam": Adam, "sgd": SGD, "muon": Muon}


def Cosine(warmup: int = 0, min_lr: float = 0.0) -> Schedule:
    return Schedule(kind="cosine", warmup=warmup, min_lr=min_lr)


def Linear(warmup: int = 0, min_lr: float = 0.0) -> Schedule:
    return Schedule(kind="linear", warmup=warmup, min_lr=min_lr)


def WSD(warmup: int = 0, min_lr: float = 0.0, decay_share: float = 0.2) -> Schedule:
    """Warm-up, stable, decay (Hu et al., 2024): the peak, then a line down to ``min_lr`` in the last ``decay_share``
    of all steps. With a fifth, Hägele et al. (2024) find it as good as a cosine over the complete run."""
    return Schedule(kind="wsd", warmup=warmup, min_lr=min_lr, decay_share=decay_share)


def Constant(warmup: int = 0) -> Schedule:
    return Schedule(kind="constant", warmup=warmup)


def _cosine(schedule: Schedule, peak: float, done: int, steps: int) -> float:
    share = (done - schedule.warmup) / max(1, steps - schedule.warmup)
    return schedule.min_lr + 0.5 * (peak - schedule.min_lr) * (1.0 + math.cos(math.pi * share))


def _cosine_by_series(schedule: Schedule, peak: float, done: int, steps: int) -> float:
    """The cosine schedule with equal bits everywhere: (1 + cos x) / 2 is cos(x / 2) squared, by its Taylor series."""
    half = 0.5 * math.pi * (done - schedule.warmup) / max(1, steps - schedule.warmup)
    cosine = 1.0
    for power in range(_COSINE_DEGREE, 0, -2):
        cosine = 1.0 - cosine * half * half / (power * (power - 1))
    return schedule.min_lr + (peak - schedule.min_lr) * cosine * cosine


def _linear(schedule: Schedule, peak: float, done: int, steps: int) -> float:
    return _line(schedule, peak, done, schedule.warmup, steps)


def _wsd(schedule: Schedule, peak: float, done: int, steps: int) -> float:
    first = max(schedule.warmup, steps - math.ceil(schedule.decay_share * steps))
    return peak if done < first else _line(schedule, peak, done, first, steps)


def _constant(schedule: Schedule, peak: float, done: int, steps: int) -> float:
    return peak


def _line(schedule: Schedule, peak: float, done: int, first: int, steps: int) -> float:
    """Interpolates the learning rate linearly, from ``peak`` at step ``first`` to ``min_lr`` at step ``steps``."""
    return peak + (schedule.min_lr - peak) * ((done - first) / max(1, steps - first))


SCHEDULES: dict[str, Callable[[Schedule, float, int, int], float]] = {
    "cosine": _cosine,
    "linear": _linear,
    "wsd": _wsd,
    "constant": _constant,
}
"""Functions of (schedule, peak, steps done, total steps) that give the learning rate after the warm-up, by name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RecipeOptions:
    """The fields of a recipe that users set directly. Each is a flag of ``dcnr train`` and a keyword of
    ``Client.train``. A new one needs ``before``, as does every new field of the recipe or its parts: see
    :func:`~dcnr.model.recipe.options.bounded`."""

    batch_size: int = option(8, LENGTH, "Examples per step.", bound=count_from(1), min=1)
    microbatches: int = option(
        4, LENGTH, "Parallel parts of a step; must divide --batch-size.", bound=count_from(1), min=1
    )
    context: int = option(
        0,
        LENGTH,
        "Tokens per example of text; longer chat examples are left out. Default: as the model declares.",
        bound=count_from(0),
        before=0,
        unset=True,
        min=1,
    )
    """The length of the model's input rows in this session; 0 = as declared. It has no influence on serving."""
    clip_norm: float = option(1.0, OPTIMIZER, "Maximum gradient norm; 0 = none.", bound=not_negative)
    clip_scope: str = option(
        "network",
        OPTIMIZER,
        "Clip the whole gradient (network) or that of each VNode (vnode).",
        bound=one_of(CLIP_SCOPES),
    )
    seed: int = option(0, MODEL, "Seed of initial weights, dropout and data order.", bound=bounds.random_seed)
    checkpoint_every: int = option(
        20,
        EVALUATION,
        "Maximum steps between checkpoints, if the store keeps up; 0 = only the last.",
        bound=count_from(0),
        min=0,
    )
    eval_every: int = option(
        0, EVALUATION, "Evaluate a checkpoint every N steps; 0 = never.", bound=count_from(0), min=0
    )
    eval_batches: int = option(4, EVALUATION, "Batches per evaluation.", bound=count_from(1), min=1)
    eval_top_k: int = option(
        0,
        EVALUATION,
        "Also report top-K accuracy. Default: 5 for more than 10 classes, not for text.",
        bound=count_from(0),
        before=0,
        unset=True,
        min=1,
        metavar="K",
    )
    """The k of the top-k accuracy in evaluations; 0 = the default for the model (:mod:`dcnr.model.metrics`)."""
    gradient_bits: int = option(
        0,
        PARALLELISM,
        "Bits of quantized gradients: 8 or 16, or 0 for a pipeline.",
        bound=one_of(GRADIENT_BITS),
        before=0,
    )
    """Bits per usual value of quantized gradients and weight updates; 0 = no quantization. They are integers with a
    common scale, so their sums do not depend on the order. 6 and 7 are those of ``links="home"``."""
    delay: int = option(
        0, PARALLELISM, "1, with --parallel data: weights lag by one step. Prefer --links home.", bound=count_from(0)
    )
    weight_gradients: str = option(
        "step",
        PARALLELISM,
        "Compute them per step (in pipeline bubbles) or per microbatch (less memory).",
        bound=one_of(WEIGHT_GRADIENTS),
        before="microbatch",
    )
    """When weight gradients are computed: per ``microbatch``, or at the end of the ``step``. The two differ in bits."""
    redundancy: int = option(
        1,
        PARALLELISM,
        "PNodes per pipeline stage; 2 must agree. Only in a community.",
        bound=one_of((1, 2)),
        before=1,
        min=1,
        max=2,
    )
    exact: str = option(
        "best",
        PARALLELISM,
        "Which machines compute together: best (one numeric class, bit-identical), portable (wait for PNodes with "
        "portable kernels) or mixed (every CPU and GPU, data-parallel; a second run gives other bits).",
        bound=one_of(EXACT),
        before="best",
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Recipe(RecipeOptions):
    """The validated hyperparameters of a session, whose steps are numbered from 1 to ``steps``."""

    steps: int = field(metadata={"bound": count_from(1)})
    mode: str = "exact"
    optimizer: Optimizer = field(default_factory=Optimizer)
    schedule: Schedule = field(default_factory=Schedule)
    columns: tuple[tuple[str, str], ...] = bounded((), bounds.name_pairs, before=())
    """Sorted pairs of an input or cost target and its dataset column, where that differs from the model file's.
    Without a pair, an input whose column is missing reads the first one (:mod:`dcnr.model.recipe.columns`)."""
    extensions: tuple[tuple[int, float], ...] = bounded((), None, before=())
    """(former last step, learning rate after it) for each extension. The schedule ends at the first of these steps."""
    lora: LoRA | None = bounded(None, None, before=None)
    """The adapters that are trained while all other weights stay frozen; ``None`` = all weights are trained."""
    trim_padding: bool = bounded(False, bounds.switch, before=False)
    """Whether a microbatch ends with its longest example, as with chat data. Sums of other lengths have other bits."""
    delta_bits: int = bounded(0, one_of(DELTA_BITS), before=0)
    """Bits per usual value of each quantized weight update; 0 = as many as ``gradient_bits``."""
    weight_prediction: bool = bounded(False, bounds.switch, before=False)
    """Whether the weights run one predicted step ahead of the optimizer's, which makes up for most of a ``delay``."""

    def __post_init__(self) -> None:
        _expect_made("optimizer", self.optimizer, Optimizer, tuple(OPTIMIZERS.values()))
        _expect_made("schedule", self.schedule, Schedule, (Cosine, Linear, WSD, Constant))
        if self.lora is not None:
            _expect_made("lora", self.lora, LoRA, (LoRA,))
        bounds.check("optimizer", self.optimizer.kind, one_of(OPTIMIZERS))
        bounds.check("schedule", self.schedule.kind, one_of(SCHEDULES))
        for choices in (self, self.optimizer, self.schedule):
            bounds.check_fields(choices)
        self._check_microbatches()
        self._check_quantization()
        self._check_int8_base()
        self._check_mixed()
        self._check_extensions()
        self._check_rates()

    def _check_microbatches(self) -> None:
        if self.batch_size % self.microbatches:
            raise wrong(
                "batch_size",
                f"{self.batch_size} is not divisible by {self.microbatches} microbatches: choose another number of "
                "microbatches, because each must have the same number of examples",
            )
        if self.gradient_bits and self.microbatches > MAX_QUANTIZED_MICROBATCHES:
            expected = f"at most {MAX_QUANTIZED_MICROBATCHES} with gradient_bits {self.gradient_bits}"
            raise wrong("microbatches", must_be(expected, self.microbatches))

    def _check_quantization(self) -> None:
        if self.delta_bits and not self.gradient_bits:
            raise wrong("delta_bits", f"{self.delta_bits} needs quantized gradients")
        if self.weight_prediction and not self.delay:
            raise wrong("weight_prediction", "needs delay 1, which it makes up for")
        if self.gradient_bits and self.weight_gradients != "step":
            raise wrong("weight_gradients", f"must be step with gradient_bits {self.gradient_bits}, found microbatch")

    def _check_int8_base(self) -> None:
        if not self.int8_base:
            return
        if (self.optimizer.kind, self.optimizer.muon_dtype) == ("muon", "bfloat16"):
            raise wrong("muon_dtype", "must be float32 with base_precision int8, whose bits are equal on every CPU")
        if self.exact in (PORTABLE, MIXED):
            advice = "Leave it out with int8, where every CPU computes the same bits anyway"
            raise wrong("exact", f"{self.exact} needs a float32 base. {advice}")

    def _check_mixed(self) -> None:
        if not self.mixed:
            return
        if self.redundancy > 1:
            raise wrong("redundancy", "2 compares bits, which differ between the machines of a mixed session")
        if not self.gradient_bits:
            raise wrong("exact", "mixed needs gradient_bits 8 or 16, because only quantized gradients add up anywhere")
        if self.gradient_bits < MIXED_GRADIENT_BITS:
            raise wrong("exact", "mixed needs gradient_bits 8 or 16, for which the tolerance of its audits is set")

    def _check_extensions(self) -> None:
        pairs = self.extensions
        if bounds.are_pairs(pairs) and all(
            type(step) is int and bounds.is_finite(rate) and rate >= 0 for step, rate in pairs
        ):
            steps = [0, *(step for step, _ in pairs), self.steps]
            if all(before < after for before, after in pairwise(steps)):
                return
        raise wrong("extensions", must_be(f"pairs of a step below {self.steps}, ascending, and a learning rate", pairs))

    def _check_rates(self) -> None:
        # This is the largest product in the computation of a rate. If it is finite, all rates are.
        if not math.isfinite(float(self.optimizer.lr) * min(self.schedule.warmup, self.steps)):
            raise wrong("lr", must_be(f"smaller with a warmup of {self.schedule.warmup} steps", self.optimizer.lr))

    @property
    def rows(self) -> int:
        """Examples per microbatch."""
        return self.batch_size // self.microbatches

    @property
    def mixed(self) -> bool:
        """Whether contributors of every numeric class, and GPUs, compute microbatches."""
        return self.exact == MIXED

    @property
    def update_bits(self) -> int:
        """Bits per usual value of a quantized weight update; 0 = updates are not quantized."""
        return self.delta_bits or self.gradient_bits

    @property
    def needs_home_links(self) -> bool:
        """Whether the recipe has a setting of ``--links home``: weight prediction, or fewer than 8 bits."""
        return self.weight_prediction or 0 < min(self.gradient_bits, self.update_bits) < _BYTE_BITS

    @property
    def suffers_from_delay(self) -> bool:
        """Whether the delay costs training from random weights many more steps: it does with Adam, hardly with Muon."""
        return self.delay > 0 and self.optimizer.kind in ("adamw", "adam")

    @property
    def int8_base(self) -> bool:
        """Whether LoRA adapters are trained on the int8 weights that serve, with the native kernels."""
        return self.lora is not None and self.lora.base_precision == INT8

    @property
    def base_precision(self) -> str:
        """The precision in which LoRA reads the frozen weights; '' = there are none."""
        return "" if self.lora is None else self.lora.base_precision or FLOAT32

    @property
    def rewrites(self) -> tuple[Rewrite, ...]:
        """The rewrites (:mod:`dcnr.model.rewrite`) that this recipe asks for. A record stores ``Model.rewrites``."""
        asked = (
            self.context and f"context:{self.context}",
            self.lora,
            self.int8_base and INT8_BASE,
            self.trim_padding and "trim_padding",
        )
        return tuple(rewrite for rewrite in asked if rewrite)

    def learning_rate(self, step: int) -> float:
        """Returns the learning rate of a step, counted from 1. Nothing else matters, so resuming changes no rate."""
        for last, rate in reversed(self.extensions):
            if step > last:
                return rate
        done, peak, schedule = step - 1, self.optimizer.lr, self.schedule
        if done < schedule.warmup:
            return peak * (done + 1) / schedule.warmup
        curve = _cosine_by_series if self.int8_base and schedule.kind == "cosine" else SCHEDULES[schedule.kind]
        return curve(schedule, peak, done, self.extensions[0][0] if self.extensions else self.steps)

    @property
    def newest_rate(self) -> float:
        """The learning rate to display: the schedule's peak or, after an extension, that of the steps added last."""
        return self.extensions[-1][1] if self.extensions else self.optimizer.lr

    def extended(self, steps: int, learning_rate: float) -> Recipe:
        """Returns the recipe with a larger total of steps, of which the added ones have this learning rate."""
        return replace(self, steps=steps, extensions=(*self.extensions, (self.steps, learning_rate)))

    @property
    def clips_globally(self) -> bool:
        """Whether gradients are clipped by their global norm, so that each update waits for those of all VNodes."""
        return self.clip_norm > 0 and self.clip_scope == "network"

    @property
    def clips_vnode(self) -> bool:
        """Whether each VNode's gradient is clipped by its own norm."""
        return self.clip_norm > 0 and self.clip_scope == "vnode"

    def forward_version(self, step: int) -> int:
        """Returns the number of updates in the weights that ``step`` computes with: step - 1 - delay, at least 0."""
        return max(step - 1 - self.delay, 0)

    def check_delay(self) -> None:
        """Raises :class:`UsageError` unless sessions can have this delay."""
        if self.delay > 1:
            raise wrong("delay", f"must be 0 or 1, found {self.delay}")
        if self.delay and not self.gradient_bits:
            raise wrong("delay", "1 needs gradient_bits, as with parallel data, because only contributors gain by it")

    def needs(self) -> tuple[str, ...]:
        """Returns the :data:`FEATURES` that a PNode needs for this recipe."""
        needed = {PORTABLE: self.exact == PORTABLE, LORA_INT8: self.int8_base}
        return tuple(feature for feature, is_needed in needed.items() if is_needed)

    def recorded(self, chosen: Collection[str]) -> Recipe:
        """Returns the recipe to store in the record: without ``muon_dtype`` if nothing uses Muon.
        ``chosen``: the optimizers that single nodes choose."""
        if "muon" in {self.optimizer.kind, *chosen}:
            return self
        return replace(self, optimizer=replace(self.optimizer, muon_dtype=_before(Optimizer)["muon_dtype"]))

    def to_json(self) -> dict[str, Any]:
        value = _json(self)
        if self.columns:
            value["columns"] = dict(self.columns)
        if self.lora is not None:
            value["lora"]["targets"] = list(self.lora.targets) or "all-linear"
            if not self.int8_base:  # A stored recipe without the field has a float32 base.
                del value["lora"]["base_precision"]
        return value

    @staticmethod
    def from_json(data: dict[str, Any]) -> Recipe:
        """Parses a stored or requested recipe. Raises :class:`UsageError` for unknown keys or values out of range."""
        values = dict(data)
        try:
            optimizer = dict(values.pop("optimizer", {}))
            optimizer.setdefault("sgd_momentum", optimizer.get("momentum", 0.0))
            if "betas" in optimizer:
                optimizer["betas"] = tuple(optimizer["betas"])
            schedule = _before(Schedule) | values.pop("schedule", {})
            if "columns" in values:
                values["columns"] = tuple(sorted(values["columns"].items()))
            if "extensions" in values:
                values["extensions"] = tuple((step, rate) for step, rate in values["extensions"])
            if "lora" in values:
                values["lora"] = LoRA(**values["lora"])
            return Recipe(
                optimizer=Optimizer(**_before(Optimizer) | optimizer),
                schedule=Schedule(**schedule),
                **_before(Recipe) | values,
            )
        except (TypeError, ValueError, AttributeError) as error:
            raise UsageError(f"malformed recipe: {error}") from error

    @staticmethod
    def from_bytes(data: bytes) -> Recipe:
        try:
            return Recipe.from_json(json.loads(data))
        except (ValueError, TypeError, AttributeError, RecursionError) as error:
            raise UsageError(f"malformed recipe: {error}") from error


def missing_features(needed: Iterable[str], announced: Iterable[str]) -> frozenset[str]:
    """Returns the :data:`FEATURES` that some work needs, and that a PNode has not announced."""
    return frozenset(needed).difference(announced)


def remedy_for(missing: frozenset[str]) -> str:
    """Returns the names of the features that a PNode lacks, and what gives them to it, as the end of a sentence."""
    if missing == {PORTABLE}:
        return "the portable kernels: add --portable to `dcnr pnode` or `dcnr join`"
    if missing <= {LORA_INT8, GGUF_FORMAT.feature}:
        return "the native kernels: see `dcnr doctor` there"
    return f"support for {', '.join(sorted(missing))}: upgrade DCNR"


def _json(choices: Any) -> dict[str, Any]:
    """Serializes a recipe, optimizer or schedule, without the added fields that have their ``before`` value."""
    values = ((part, getattr(choices, part.name)) for part in sorted(fields(choices), key=lambda f: f.name != "steps"))
    return {
        part.name: _json(value) if is_dataclass(value) else value
        for part, value in values
        if not ("before" in part.metadata and value == part.metadata["before"])
    }


def _before(kind: type) -> dict[str, Any]:
    """Returns the values that a stored recipe, optimizer or schedule implies for missing fields."""
    return {part.name: part.metadata["before"] for part in fields(kind) if "before" in part.metadata}


def check_sampling_seed(seed: int) -> None:
    """Raises :class:`UsageError` if a seed for sampling text is out of range."""
    minimum, maximum = SAMPLING_SEEDS
    if not minimum <= seed <= maximum:
        raise wrong("seed", must_be(f"from {minimum} to {maximum}", seed))


def _expect_made(what: str, value: object, kind: type, makers: Sequence[Callable[..., object]]) -> None:
    """Raises :class:`UsageError` unless ``value`` is an optimizer or schedule; for a name, it suggests the call."""
    if isinstance(value, kind):
        return
    from dcnr.base.name_lists import nearest

    names = {maker.__name__.lower(): f"dcnr.{maker.__name__}(...)" for maker in makers}
    word = value if isinstance(value, str) else getattr(value, "__name__", "")
    meant = nearest(word.lower(), tuple(names), "none").strip("'")
    expected = names.get(meant, f"one of {', '.join(names.values())}")
    raise UsageError(f"{what}: found {shown(value)}, expected {expected}")


def grad_scale(grad_squares: list[float], clip_norm: float) -> float:
    """Returns the factor of ``torch.nn.utils.clip_grad_norm_``: min(1, clip / (norm + 1e-6)), or 1.0 if ``clip_norm``
    is 0. ``grad_squares``: squared norms in the order of ``nodes``, or one VNode's own. The left fold in float64
    determines the bits."""
    total = 0.0
    for value in grad_squares:
        total += value
    return 1.0 if clip_norm == 0 else min(1.0, clip_norm / (math.sqrt(total) + 1e-6))


def root_mean_square(squares: Sequence[float], elements: int) -> float:
    """Returns an activation's root mean square. Its microbatches' sums of squares are added in order, in float64."""
    total = 0.0
    for square in squares:
        total += square
    return math.sqrt(total / elements)


def step_loss(losses: Sequence[Sequence[float]], weights: Sequence[float]) -> float:
    """Returns a step's loss from the weights of the costs and the losses of their microbatches. The order determines
    the bits: a left fold in float64 over microbatches, then over the weighted costs in the definition's order."""
    total = 0.0
    for microbatches, weight in zip(losses, weights, strict=True):
        mean = 0.0
        for loss in microbatches:
            mean += loss
        total += weight * mean
    return total
