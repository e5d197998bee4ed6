"""``dcnr plan``: predicts the placement and step time of a model, and whether data-parallel training would be faster."""

from __future__ import annotations

from contextlib import ExitStack
from dataclasses import asdict, replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import open_client
from dcnr.cli.flags import flag_group, headings, training_flags
from dcnr.cli.options import JsonOption, LoraFlags, MomentumOption, NetworkOption, OptimizerOption, PnodesOption
from dcnr.cli.parsing import make_optimizer, parse_columns
from dcnr.cli.show.output import Verbose, print_json
from dcnr.cli.show.plan import print_pipeline, print_session
from dcnr.client.train_options import TrainOptions
from dcnr.errors import NoCapacity, UsageError
from dcnr.model.lora import implied_lora
from dcnr.model.recipe.options import DATA, FINE_TUNING, LENGTH, OPTIMIZER, PARALLELISM
from dcnr.model.recipe.recipe import DELAY_FROM_SCRATCH, NOT_REPEATABLE

if TYPE_CHECKING:
    from dcnr.client.blocking import Client


@headings(
    {
        DATA: "data column",
        FINE_TUNING: "lora lora_rank lora_alpha lora_targets base_precision",
        LENGTH: "",
        OPTIMIZER: "optimizer momentum",
        PARALLELISM: "",
    }
)
@flag_group("lora")
@training_flags(
    "steps",
    "epochs",
    "batch_size",
    "microbatches",
    "context",
    "parallel",
    "links",
    "gradient_bits",
    "weight_gradients",
    "exact",
    "redundancy",
    "public",
)
def plan(
    model: Annotated[
        str,
        typer.Argument(
            metavar="MODEL",
            help="A model file, a model's name or id, a release, OWNER/NAME on the Hugging Face Hub, or a GGUF model as for "
            "`dcnr model import-gguf`. No weights are downloaded.",
        ),
    ],
    data: Annotated[
        str, typer.Option(metavar="PATH|HANDLE", help="Files, or the name or handle of a dataset. Nothing is uploaded.")
    ] = "",
    column: Annotated[
        list[str] | None,
        typer.Option(
            "--column",
            metavar="NAME=COLUMN,...",
            help="The files' names for the parts of a chat example, as in prompt=Frage.",
        ),
    ] = None,
    *,
    lora: LoraFlags,
    pnodes: PnodesOption = None,
    optimizer: OptimizerOption = "adamw",
    momentum: MomentumOption = None,
    network: NetworkOption = None,
    json: JsonOption = False,
    **options: Any,
) -> None:
    """Predict a model's placement on PNodes and its step time.

    Also shows the bytes that a step sends between pipeline stages, and whether data-parallel training would be faster. With --lora,
    --parallel data, --steps or --epochs: the time, memory and disk space of the whole session, and the machines that it can occupy.
    """
    from dcnr.cli.planning.audience import left_out, planned_standing
    from dcnr.cli.planning.candidates import read_pnodes, readers, unfit_reason, usable
    from dcnr.cli.planning.forecast import data_parallel_forecast
    from dcnr.cli.planning.home_links import NEEDLESS, has_slow_links, home_links_forecast
    from dcnr.cli.planning.inputs import planned_data, planned_model, planned_recipe
    from dcnr.cli.planning.memory import inference_fit
    from dcnr.cli.planning.remarks import mixed_advice
    from dcnr.cli.planning.session import session_forecast
    from dcnr.cli.planning.training import plan_training
    from dcnr.client.base_precision import with_base_precision
    from dcnr.community.membership.names import Names

    redundancy = options.pop("redundancy")
    chosen = TrainOptions(
        model,
        data,
        optimizer=make_optimizer(optimizer, momentum=momentum),
        lora=lora.parsed(),
        columns=parse_columns(column or ()),
        unchosen=("lr",),
        **{name: value for name, value in options.items() if value is not None},
    )
    if chosen.steps is not None and chosen.epochs is not None:
        raise UsageError("give --steps N or --epochs N, not both")
    # Report mistakes in options before a missing network.
    replace(chosen, steps=1, epochs=None, redundancy=redundancy).recipe()
    candidates = None if pnodes is None else read_pnodes(pnodes)
    names, infos, barred = Names(), [], ""
    with ExitStack() as opened:

        @cache
        def connect() -> Client:
            return opened.enter_context(
                open_client(network, name="" if chosen.lora or Path(model).is_file() else model)
            )

        source = planned_model(model, connect, offline=candidates is not None)
        if source.release is not None:
            chosen = replace(chosen, lora=implied_lora(chosen.lora, source.release.rewrites))
        if candidates is None:
            if redundancy > 1:
                connect().charters()  # Networks without a community refuse this, and such sessions.
            infos = [info for info in connect().nodes() if not unfit_reason(info)]
            candidates, names = tuple(usable(infos)), Names(infos, ids=Verbose.on)
        with progress_bar() as progress:
            measured = planned_data(source, chosen, connect, progress)
        if any(info.untrusted for info in infos):
            standing = planned_standing(connect(), source, measured, public=chosen.public)
            barred, infos = left_out(infos, standing), readers(infos, standing.privacy)
            if not infos:
                raise NoCapacity(f"no PNode may take part in the session: {barred}")
            candidates = tuple(usable(infos))
    recipe = replace(planned_recipe(chosen, measured), redundancy=redundancy)
    adapters, why = with_base_precision(recipe, source.written, infos)
    chosen = replace(chosen, lora=adapters)
    if infos and replace(recipe, lora=adapters).int8_base:
        candidates = tuple(usable(infos, source.written.id))
    planned = plan_training(source, measured, chosen, candidates, twins=redundancy > 1)
    recipe, run, serving = planned.recipe, planned.problem.model, planned.inference_bytes
    more: dict[str, Any] = {"inference_bytes": serving, "mixed_speedup": planned.mixed_speedup or None}
    home = None if chosen.against_home_links else home_links_forecast(planned, from_scratch=source.release is None)
    more["home_links"] = home and asdict(home)
    weights = "its GGUF weights" if run.gguf else "int8 weights"
    remarks = {"inference": f"with {weights} {inference_fit(serving, candidates, '')}"} if serving else {}
    if recipe.lora is not None:
        remarks = {"base precision": why or recipe.base_precision} | remarks
    if barred:
        more["left_out"] = remarks["readers"] = barred
    if mixed := NOT_REPEATABLE if recipe.mixed else mixed_advice(planned.mixed_speedup):
        remarks["exactness"] = mixed
    if recipe.suffers_from_delay and source.release is None:
        remarks["links"] = DELAY_FROM_SCRATCH
    elif home is not None and home.pays:
        remarks["links"] = home.advice
    elif recipe.needs_home_links and not has_slow_links(candidates):
        remarks["links"] = NEEDLESS
    if recipe.lora is not None or recipe.gradient_bits or chosen.steps or chosen.epochs:
        if json:
            print_json(session_forecast(planned) | more | {"base_precision": recipe.base_precision or None})
        else:
            print_session(session_forecast(planned), recipe, measured, names, remarks)
        return
    data_parallel = data_parallel_forecast(planned.problem, recipe, planned.placement)
    if json:
        named = {"network": run.id, "name": run.definition.name, "rewrites": list(run.rewrites)}
        print_json(named | {"window": planned.placement.window} | more | planned.pipeline | {"shared": data_parallel})
    else:
        print_pipeline(planned, data_parallel, names, remarks)
