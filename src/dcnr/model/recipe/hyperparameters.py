"""Turns the hyperparameters that a user has chosen into a recipe, for a session and for :meth:`dcnr.LLM.finetune` alike."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, fields, replace

from dcnr.errors import UsageError
from dcnr.model.lora import INT8, LoRA
from dcnr.model.recipe import defaults
from dcnr.model.recipe.defaults import DataSize
from dcnr.model.recipe.options import LENGTH, PARALLELISM, derived, option, options_of
from dcnr.model.recipe.recipe import MIXED, MIXED_GRADIENT_BITS, Optimizer, Recipe, RecipeOptions, Schedule

_INHERITED = options_of(RecipeOptions)
DATA_PARALLEL, PIPELINE = "data", "pipeline"
"""The values of the option ``parallel``."""
_DATA_PARALLEL_GRADIENT_BITS, _OFFERED_BITS = 8, (0, 8, 16)
FAST, HOME = "fast", "home"
"""The values of the option ``links``."""
_HOME_LORA_BITS, _HOME_FULL_BITS = 6, 7
"""Bits of gradients for home links. With 6, a GPT that is trained from scratch needs over a quarter more steps."""
_HOME_DELTA_BITS, _HOME_RANK = 4, 2


def with_home_links(recipe: Recipe) -> Recipe:
    """Returns a recipe as ``links="home"`` changes it: data-parallel, with an exchange of fewer bytes that overlaps the next step."""
    bits = _HOME_FULL_BITS if recipe.lora is None else _HOME_LORA_BITS
    return replace(
        recipe,
        gradient_bits=recipe.gradient_bits if recipe.mixed else bits,
        delta_bits=_HOME_DELTA_BITS,
        delay=1,
        weight_prediction=True,
        weight_gradients="step",
        lora=recipe.lora and recipe.lora.with_defaults(rank=_HOME_RANK, alpha=max(recipe.lora.alpha, LoRA().alpha)),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class Hyperparameters(RecipeOptions):
    """The choices of a user, from which a recipe follows once the size of the dataset is known. ``None`` = a default."""

    steps: int | None = option(None, LENGTH, "Number of optimizer updates.", min=1)
    epochs: int | None = option(None, LENGTH, "Passes over the data; or --steps.", min=1)
    parallel: str | None = option(
        None,
        PARALLELISM,
        "data: PNodes hold the whole model, if one can. pipeline: they split it. Default: data with LoRA, or if an option needs it.",
        metavar="data|pipeline",
        autocompletion=lambda: [DATA_PARALLEL, PIPELINE],
    )
    links: str = option(
        FAST,
        PARALLELISM,
        "home: for slow uplinks; `dcnr plan` says when it pays.",
        metavar="fast|home",
        autocompletion=lambda: [FAST, HOME],
    )
    batch_size: int | None = derived(_INHERITED["batch_size"], "8; with LoRA up to 64")  # type: ignore[assignment]
    microbatches: int | None = derived(_INHERITED["microbatches"], "by the batch size")  # type: ignore[assignment]
    gradient_bits: int | None = derived(_INHERITED["gradient_bits"], "8 if data-parallel")  # type: ignore[assignment]
    eval_every: int | None = derived(_INHERITED["eval_every"], "0; with LoRA up to five times")  # type: ignore[assignment]
    eval_batches: int | None = derived(_INHERITED["eval_batches"], "4; with LoRA 64 examples")  # type: ignore[assignment]
    optimizer: Optimizer | None = None
    schedule: Schedule | None = None
    lora: LoRA | None = None
    unchosen: Collection[str] = ()

    def recipe(self, data: DataSize | None = None) -> Recipe:
        """Returns the recipe, without columns, with the defaults (:mod:`dcnr.model.recipe.defaults`) for a dataset of this size. Without
        ``data`` it only serves for checks, and has 1 step in place of ``epochs``. Raises :class:`UsageError`."""
        steps, epochs, lora = self.steps, self.epochs, self.lora is not None
        if (steps is None) == (epochs is None) and (steps is not None or not lora):
            raise UsageError("expected either steps or epochs" + ("" if steps is None else ", found both"))
        if epochs is not None and (type(epochs) is not int or epochs < 1):
            raise UsageError(f"epochs must be an integer of at least 1, found {epochs!r}", argument="epochs")
        chosen = {one.name: value for one in fields(RecipeOptions) if (value := getattr(self, one.name)) is not None}
        int8_base = self.lora is not None and self.lora.base_precision == INT8
        batch, microbatches = defaults.batches(self.batch_size, self.microbatches, data, lora=lora, int8_base=int8_base)
        chosen.update(batch_size=batch, microbatches=microbatches)
        self._check_links()
        self._check_parallel()
        chosen.setdefault("gradient_bits", self._default_gradient_bits())
        recipe = Recipe(
            steps=1 if steps is None else steps,
            optimizer=self.optimizer or Optimizer(),
            schedule=self.schedule or Schedule(),
            lora=self.lora,
            **chosen,
        )
        if self.links == HOME:
            recipe = with_home_links(recipe)
        if data is None:
            return recipe
        if steps is None:
            epochs = epochs or defaults.lora_epochs(data, batch)
            recipe = replace(recipe, steps=max(-(-epochs * data.train // batch), 1))
            if (warmup := recipe.schedule.warmup) > recipe.steps:
                raise UsageError(
                    f"warmup {warmup} is longer than the {recipe.steps} steps of epochs {epochs}", argument="warmup"
                )
        return self._for_lora(recipe, data) if lora else recipe

    def _check_links(self) -> None:
        """Raises :class:`UsageError` if ``links`` is unknown, or if another option contradicts it."""
        if self.links not in (FAST, HOME):
            raise UsageError(f"links must be fast or home, found {self.links!r}", argument="links")
        if self.links == HOME and (name := self.against_home_links):
            raise UsageError(
                f"{name} {getattr(self, name)} contradicts links home, which is data-parallel and chooses the bits and the delay: "
                "give only one of the two options",
                argument=name,
            )
        if self.gradient_bits not in (None, *_OFFERED_BITS):
            raise UsageError(
                f"gradient_bits must be 0, 8 or 16, found {self.gradient_bits!r:.40}", argument="gradient_bits"
            )

    @property
    def against_home_links(self) -> str:
        """The name of an option whose value excludes ``links="home"``; '' = none does."""
        conflicts = {
            "parallel": self.parallel == PIPELINE,
            "gradient_bits": self.gradient_bits is not None,
            "weight_gradients": self.weight_gradients == "microbatch",
            "redundancy": self.redundancy == 2,
            "delay": self.delay not in (0, 1),
        }
        return next((name for name, conflicting in conflicts.items() if conflicting), "")

    def _check_parallel(self) -> None:
        """Raises :class:`UsageError` if ``parallel`` is unknown, or if another option needs the other strategy."""
        if self.parallel is None:
            return
        if self.parallel == DATA_PARALLEL:
            other = PIPELINE
            conflicts = {
                "gradient_bits": self.gradient_bits == 0,
                "weight_gradients": self.weight_gradients == "microbatch",
                "redundancy": self.redundancy == 2,
            }
        elif self.parallel == PIPELINE:
            other = DATA_PARALLEL
            conflicts = {
                "gradient_bits": bool(self.gradient_bits),
                "exact": self.exact == MIXED,
                "delay": self.delay == 1,
            }
        else:
            raise UsageError(f"parallel must be data or pipeline, found {self.parallel!r}", argument="parallel")
        for name, conflicting in conflicts.items():
            if conflicting:
                raise UsageError(
                    f"{name} {getattr(self, name)} is for {other}-parallel training, and contradicts parallel {self.parallel}: "
                    "leave out one of them",
                    argument=name,
                )

    def _default_gradient_bits(self) -> int:
        if self.parallel == PIPELINE:
            return 0
        if self.exact == MIXED:
            return MIXED_GRADIENT_BITS
        if self.parallel == DATA_PARALLEL or (self.lora is not None and self.weight_gradients == "step"):
            return _DATA_PARALLEL_GRADIENT_BITS
        return 0

    def _for_lora(self, recipe: Recipe, data: DataSize) -> Recipe:
        """Returns the recipe with LoRA's learning rate, warm-up and evaluation, where none was chosen."""
        steps, optimizer, schedule = recipe.steps, recipe.optimizer, recipe.schedule
        if self.optimizer is None or "lr" in self.unchosen:
            optimizer = replace(optimizer, lr=defaults.lora_learning_rate(steps))
        if self.schedule is None or "warmup" in self.unchosen:
            schedule = replace(schedule, warmup=defaults.lora_warmup(steps))
        every = defaults.lora_eval_every(data, steps, recipe.checkpoint_every)
        return replace(
            recipe,
            optimizer=optimizer,
            schedule=schedule,
            eval_every=every if self.eval_every is None else self.eval_every,
            eval_batches=self.eval_batches or defaults.lora_eval_batches(recipe.batch_size),
        )
