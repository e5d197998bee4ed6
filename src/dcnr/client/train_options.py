"""The arguments of ``Client.train``. The command line imports this module for its flags, so it must load quickly."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, fields
from typing import TYPE_CHECKING

from dcnr.errors import UsageError
from dcnr.model.lora import LoRA
from dcnr.session.options import DATA, LENGTH, MODEL, option, options_of
from dcnr.session.recipe import Optimizer, Recipe, RecipeOptions, Schedule

if TYPE_CHECKING:
    from dcnr.client.ports import DataSource, Model, Progress
    from dcnr.session.columns import Wanted


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainOptions(RecipeOptions):
    """The arguments of ``train``:

    ``model``: a graph, a model file, a registered model, or a release, whose weights are then the initial ones.
    ``data``: files, a dict of arrays, or the name or handle of a dataset.
    ``columns`` maps inputs, and targets of losses, to columns of the dataset, as in ``{"x": "input_ids"}``. Several columns of new data can
    be one input, see :meth:`add_data`, which also describes ``classes``, ``skip_unreadable`` and ``on_progress``.
    ``told`` is called with a warning about each column that is read although neither the model nor ``columns`` names it, and about what may
    surprise in new data, such as columns that are left out.

    The following are also flags of ``dcnr train``, with dashes for underscores:"""

    model: Model = field(kw_only=False)
    data: DataSource = field(kw_only=False)
    steps: int | None = option(None, LENGTH, "Number of optimizer updates.", min=1)
    epochs: int | None = option(None, LENGTH, "Passes over the data, in place of --steps.", min=1)
    name: str = option("", "", "A name for the session, usable as its id.")
    tokenizer: str | None = option(
        None, DATA, "For text files: bpe:N, bytes or a tokenizer file. Default: bpe of the model's vocabulary."
    )
    optimizer: Optimizer | None = None
    schedule: Schedule | None = None
    lora: LoRA | None = None
    init_from: str = option(
        "",
        MODEL,
        "Start with these weights and a new optimizer state. New files get their tokenizer and class indices; other data must have them.",
        metavar="RELEASE|SESSION[@STEP]",
    )
    precision: str = option(
        "",
        MODEL,
        "float32, float64 or bf16. Default: as in the model file.",
        autocompletion=lambda: ["float32", "float64", "bf16"],
    )
    columns: Wanted | None = None
    classes: str | Sequence[str] = ()
    skip_unreadable: bool = False
    told: Callable[[str], None] = logging.getLogger("dcnr.client.connect").warning
    on_progress: Progress | None = None

    def recipe(self) -> Recipe:
        """Returns the recipe, with 1 step in place of ``epochs`` and no columns, which both depend on the data. Raises :class:`UsageError`."""
        steps, epochs = self.steps, self.epochs
        if (steps is None) == (epochs is None):
            raise UsageError("expected either steps or epochs" + ("" if steps is None else ", found both"))
        if epochs is not None and (type(epochs) is not int or epochs < 1):
            raise UsageError(f"epochs must be an integer of at least 1, found {epochs!r}", argument="epochs")
        return Recipe(
            steps=1 if steps is None else steps,
            optimizer=self.optimizer or Optimizer(),
            schedule=self.schedule or Schedule(),
            lora=self.lora,
            **{one.name: getattr(self, one.name) for one in fields(RecipeOptions)},
        )


_HELP = (f"``{name}``: {one.metadata['help']}" for name, one in options_of(TrainOptions).items())
TrainOptions.__doc__ = "\n".join((inspect.getdoc(TrainOptions) or "", *_HELP))
