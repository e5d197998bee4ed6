"""The arguments of ``Client.train``. The command line imports this module for its flags, so it must load quickly."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from dcnr.model.recipe.hyperparameters import Hyperparameters
from dcnr.model.recipe.options import DATA, MODEL, option, options_of

if TYPE_CHECKING:
    from dcnr.client.ports import DataSource, ModelLike, Progress
    from dcnr.model.recipe.columns import Wanted


@dataclass(frozen=True, slots=True, kw_only=True)
class TrainOptions(Hyperparameters):
    """The arguments of ``train``:

    ``model``: a graph, a model file, a registered model, or a release, whose weights are then the initial ones.
    ``data``: files, a dict of arrays, or the name or handle of a dataset.
    ``lora``: train adapters (``dcnr.LoRA``) on the frozen weights of a release. Steps, batches, learning rate, warm-up and evaluation then
    have defaults that follow from the data. ``unchosen`` (``lr``, ``warmup``) keeps these two defaults although ``optimizer`` or
    ``schedule`` is given. A release that is an adapter is trained further with its own settings. Without a ``base_precision``, the client
    chooses one, and tells why.
    ``columns`` maps inputs, and targets of losses, to columns of the dataset, as in ``{"x": "input_ids"}``. Several columns of new data can
    be one input, see :meth:`add_data`, which also describes ``classes``, ``skip_unreadable`` and ``on_progress``.
    ``told`` is called with a warning about each column that is read although neither the model nor ``columns`` names it, and about what may
    surprise in new data, such as columns that are left out.
    ``nonce``: if a session was created with the same one, that session is returned.

    The following are also flags of ``dcnr train``, with dashes for underscores:"""

    model: ModelLike = field(kw_only=False)
    data: DataSource = field(kw_only=False)
    name: str = option("", "", "A name for the session, usable as its id.")
    tokenizer: str | None = option(
        None, DATA, "For text files: bpe:N, bytes or a tokenizer file. Default: bpe of the model's vocabulary."
    )
    public: bool = option(False, DATA, "Let guests' machines read the dataset, and train.")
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
    nonce: str = ""
    told: Callable[[str], None] = logging.getLogger("dcnr.client.connect").warning
    on_progress: Progress | None = None


_HELP = (f"``{name}``: {one.metadata['help']}" for name, one in options_of(TrainOptions).items())
TrainOptions.__doc__ = "\n".join((inspect.getdoc(TrainOptions) or "", *_HELP))
