"""``dcnr train``: create what is missing, create a session, follow it."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Annotated, Any

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import open_client
from dcnr.cli.flags import TRAINING, flag_group, headings, training_flags
from dcnr.cli.hub import with_hub
from dcnr.cli.options import (
    ClassesOption,
    DataFromOption,
    JsonOption,
    LogDirOption,
    LoraFlags,
    MomentumOption,
    NetworkOption,
    OptimizerOption,
    SkipOption,
    YesOption,
)
from dcnr.cli.parsing import make_optimizer, parse_columns, read_model
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import warn
from dcnr.cli.show.session import print_created
from dcnr.cli.vote import open_after_training
from dcnr.client.train_options import TrainOptions
from dcnr.errors import NotInThisVersion, UsageError
from dcnr.model.lora import LoRA, implied_lora
from dcnr.model.recipe.options import DATA, EVALUATION, FINE_TUNING, LENGTH, MODEL, OPTIMIZER, PARALLELISM
from dcnr.model.recipe.recipe import SCHEDULES, Schedule
from dcnr.runtime.home.addresses import parse_names

NO_LENGTH = "give --steps N or --epochs N"


def refuse_idle(options: TrainOptions) -> None:
    """Raises :class:`UsageError` for an invalid option, and for one that has no effect because of another one."""
    recipe, steps, batches = options.recipe(), options.steps, options.eval_batches
    evaluates = options.lora is not None if options.eval_every is None else options.eval_every > 0
    recipe.check_delay()
    schedule = recipe.schedule
    if steps is not None and schedule.warmup > steps:
        raise UsageError(
            f"--warmup {schedule.warmup} is longer than --steps {steps}: the learning rate would never reach --lr"
        )
    if schedule.min_lr and schedule.kind == "constant":
        raise UsageError(f"--min-lr {schedule.min_lr:g} has no effect with --schedule constant, which stays at --lr")
    if recipe.clip_scope != "network" and recipe.clip_norm == 0:
        raise UsageError(f"--clip-scope {recipe.clip_scope} has no effect with --clip-norm 0, which disables clipping")
    if batches is not None and not evaluates:
        raise UsageError(f"--eval-batches {batches} has no effect without --eval-every")
    if (top_k := recipe.eval_top_k) and not evaluates:
        later = f"`dcnr session validate ID --top-k {top_k}`"
        raise UsageError(f"--eval-top-k {top_k} needs --eval-every. To evaluate later, use {later}")


def _refuse_conflicts(precision: str | None, data: str, log_dir: Path | None, *, detach: bool, vote: bool) -> None:
    """Raises :class:`UsageError` for mistakes in the flags that a recipe does not check."""
    from dcnr.client.fitting import is_files
    from dcnr.community.people.submissions import DATASET
    from dcnr.model.node_type import PRECISIONS

    if precision and precision not in PRECISIONS:
        raise UsageError(f"--precision must be one of {', '.join(PRECISIONS)}, found {precision!r}")
    if log_dir is not None and detach:
        raise UsageError(
            "--log-dir cannot be combined with --detach, because the command that follows a session writes the log. "
            "Run `dcnr session follow ID --log-dir DIR` later: it writes all steps"
        )
    if vote and (detach or data != DATASET or is_files(data)):
        reason = "cannot be combined with --detach" if detach else f"needs --data {DATASET}, and no file of that name"
        raise UsageError(f"--vote {reason}. Train without --vote, and then run `dcnr vote open SESSION`")


@headings(
    {
        DATA: "data column classes skip_unreadable data_from",
        FINE_TUNING: "lora lora_rank lora_alpha lora_targets base_precision vote",
        LENGTH: "",
        OPTIMIZER: "lr schedule warmup min_lr optimizer weight_decay betas eps momentum",
        MODEL: "",
        EVALUATION: "",
        PARALLELISM: "",
    }
)
@flag_group("lora")
@training_flags(*TRAINING)
def train(
    model: Annotated[
        str,
        typer.Argument(
            metavar="FILE|NAME|ID",
            help="A model file, the name or id of a registered model, or a release, which begins with its "
            "weights. Also a GGUF model, or OWNER/NAME on the hub.",
        ),
    ],
    data: Annotated[
        str,
        typer.Option(
            metavar="PATH|URI|HANDLE",
            help="A path, glob or URL; a dataset's name or handle; or community: the approved examples.",
        ),
    ],
    *,
    lora: LoraFlags,
    optimizer: OptimizerOption = "adamw",
    lr: Annotated[
        float | None, typer.Option(help="Peak learning rate. Default: 0.0003; with LoRA up to 0.001.")
    ] = None,
    betas: Annotated[
        str | None,
        typer.Option(metavar="B1,B2", help="Decay rates of adamw, adam and muon. Default: 0.9,0.999."),
    ] = None,
    eps: Annotated[float | None, typer.Option(help="Epsilon of adamw, adam and muon. Default: 1e-8.")] = None,
    weight_decay: Annotated[float | None, typer.Option(help="Weight decay. Default: 0.01 for adamw, else 0.")] = None,
    momentum: MomentumOption = None,
    schedule: Annotated[
        str,
        typer.Option(
            help="Learning rate after the warm-up: cosine, linear, wsd (decays in the last fifth of the steps) "
            "or constant.",
            autocompletion=lambda: list(SCHEDULES),
        ),
    ] = Schedule().kind,
    warmup: Annotated[
        int | None, typer.Option(min=0, help="Steps of linear warm-up. Default: 0; with LoRA 5 % of the steps.")
    ] = None,
    min_lr: Annotated[float, typer.Option(help="Learning rate after the last step.")] = Schedule().min_lr,
    column: Annotated[
        list[str] | None,
        typer.Option(
            "--column",
            metavar="NAME=COLUMN,...",
            help="The dataset's column for an input, or for the target of a loss, as in x=input_ids. Several "
            "columns of new data can be one input: x=a,b or the range x=a..d. Repeatable.",
        ),
    ] = None,
    skip_unreadable: SkipOption = False,
    classes: ClassesOption = "",
    data_from: DataFromOption = "",
    log_dir: LogDirOption = None,
    yes: YesOption = False,
    detach: Annotated[bool, typer.Option("--detach", help="Print the session's id and leave it running.")] = False,
    vote: Annotated[bool, typer.Option("--vote", help="Then compare with current, and open the vote.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
    **options: Any,
) -> None:
    """Train a model and show the progress. Ctrl-C detaches; the session continues."""
    from dcnr.cli.planning.remarks import start_remarks
    from dcnr.cli.show.display import follow_or_detach
    from dcnr.cli.show.evaluation import show_learned
    from dcnr.client.fitting import is_files
    from dcnr.client.ports import ReadOptions
    from dcnr.client.wiring import check_reading
    from dcnr.compute.formats.sources import is_published
    from dcnr.protocol.session.record import check_name

    steps = options["steps"]
    if options["exact"] == "strict":
        raise NotInThisVersion("--exact strict is not supported in this version")
    _refuse_conflicts(options["precision"], data, log_dir, detach=detach, vote=vote)
    columns = parse_columns(column or ())
    if steps is not None and options["epochs"] is not None:
        raise UsageError("give --steps N or --epochs N, not both")
    options = {name: value for name, value in options.items() if value is not None} | {
        "optimizer": make_optimizer(
            optimizer, lr=lr, betas=betas, eps=eps, weight_decay=weight_decay, momentum=momentum
        ),
        "schedule": Schedule(kind=schedule, warmup=warmup or 0, min_lr=min_lr),
        "lora": lora.parsed(),
        "unchosen": [name for name, value in (("lr", lr), ("warmup", warmup)) if value is None],
    }
    # Report mistakes in options and files before a missing network.
    check_name(options["name"])
    # Only the network knows whether a release is an adapter, which implies --lora.
    undecided = options["lora"] is None and steps is None and "epochs" not in options
    refuse_idle(TrainOptions(model, data, **(options | {"lora": LoRA()} if undecided else options)))
    written = model if is_published(model) else read_model(model)
    if undecided and not isinstance(written, str):
        raise UsageError(NO_LENGTH)
    from_files = is_files(data)
    if from_files:
        check_reading([data], ReadOptions(tokenizer=options.get("tokenizer") or "bytes", classes=parse_names(classes)))
    if log_dir is not None:  # After all other checks, because this creates the folder.
        from dcnr.cli.show.log_dir import prepare

        prepare(log_dir)
    with open_client(network, data_from, "" if from_files else data) as net:
        if vote:
            net.check_vote()
        if isinstance(written, str):
            if undecided:
                known = net.named_release(options["init_from"] or written)
                if known is None or implied_lora(None, known.release.rewrites) is None:
                    raise UsageError(f"{NO_LENGTH}, or --lora, which chooses them")
            # An adapter in --init-from implies --lora.
            written = with_hub(net, written, yes, full_training=options["lora"] is None and not options["init_from"])
        with progress_bar() as progress:
            run = net.train(
                written,
                data,
                **options,
                columns=columns,
                skip_unreadable=skip_unreadable,
                classes=parse_names(classes),
                told=warn,
                on_progress=progress,
            )
        info = run.info()
        print_created(run.id, start_remarks(net, info, TrainOptions(model, data, **options)), json=json, bare=detach)
        follow = partial(follow_or_detach, run, steps or info.steps, network, json, log_dir, net.nodes)
        if vote:
            open_after_training(net, run, follow, network, json)
        elif not detach and follow():
            if not json:
                show_learned(net, run, network)
            tell_mirrored(net, "work")
