"""``dcnr plan``: predicts the placement and step time of a model, and whether data-parallel training would be faster."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.flags import headings, training_flags
from dcnr.cli.options import (
    JsonOption,
    LoraAlphaOption,
    LoraOption,
    LoraRankOption,
    LoraTargetsOption,
    MomentumOption,
    NetworkOption,
    OptimizerOption,
)
from dcnr.cli.parsing import make_lora, make_optimizer, parse_columns, parse_size
from dcnr.cli.plan_inputs import planned_data, planned_model, planned_recipe
from dcnr.cli.show.output import Verbose, command, duration, number, print_fields, print_json, print_table, say, size
from dcnr.client.train_options import TrainOptions
from dcnr.errors import NoCapacity, UsageError
from dcnr.model.lora import implied_lora
from dcnr.session.options import DATA, FINE_TUNING, LENGTH, OPTIMIZER, PARALLELISM
from dcnr.session.recipe import NOT_REPEATABLE

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.ids import PeerId, VNodeId
    from dcnr.model.network import Network
    from dcnr.orchestrator.placement.problem import Candidate, Problem, StageTime
    from dcnr.protocol.messages import NodeInfo
    from dcnr.session.recipe import Recipe

CAUTION = "a step takes longer, because the PNodes compute for less than 5 ms at a time, and what messages cost is not counted"
NOT_WITH_TWINS = (
    "not with --redundancy 2, which computes the stages of a pipeline twice; without it, gradient sums are audited"
)
PNODES_KEYS = ("name", "memory", "gflops", "threads", "numeric_class", "link", "gpu_gflops", "gpu_memory")
USABLE = ("green", "yellow")
DELAY_GAIN = 1.25
"""Minimum speedup for which ``--delay 1`` is suggested; a smaller one is not worth the higher loss."""
GRADIENT_BITS = 8
"""Bits per quantized gradient that the forecast of data-parallel training assumes."""
SMALL_S = 5e-3
"""Stage time per microbatch below which the prediction is too optimistic. It omits the processor time of messages: 1.3 ms at each end of a
frame (measured), and each microbatch has at least two."""


def read_pnodes(file: Path) -> tuple[Candidate, ...]:
    """Read the hypothetical PNodes of ``dcnr plan --pnodes``: YAML entries with :data:`PNODES_KEYS`. Raises :class:`UsageError`."""
    from dcnr.model.file_encoding import decoded
    from dcnr.model.invisible import cleaned

    try:
        text = decoded(file.read_bytes())
    except (OSError, UnicodeDecodeError) as error:
        raise UsageError(f"{file}: {error}") from error
    try:
        return _parse_pnodes(file, text)
    except UsageError as error:
        visible, invisibles = cleaned(text)
        if not invisibles:
            raise
        _parse_pnodes(file, visible)  # Its errors have another cause.
        raise UsageError("\n".join(one.message(file) for one in invisibles)) from error


def _parse_pnodes(file: Path, text: str) -> tuple[Candidate, ...]:
    import yaml

    from dcnr.ids import PeerId
    from dcnr.orchestrator.placement.problem import LINK_BYTES_PER_S, Candidate

    try:
        entries = yaml.safe_load(text)
    except (ValueError, RecursionError, yaml.YAMLError) as error:
        raise UsageError(f"{file}: {' '.join(str(error).split())}") from error
    if not isinstance(entries, list) or not entries:
        raise UsageError(f"{file}: expected a list of {{name, memory, gflops}}")
    candidates: dict[str, Candidate] = {}
    for place, entry in enumerate(entries, start=1):
        where = f"{file}: PNode {place}"
        if not isinstance(entry, dict):
            raise UsageError(f"{where}: found {entry!r}, expected {{name, memory, gflops}}")
        for key in entry:
            if key not in PNODES_KEYS:
                raise UsageError(f"{where}: unknown key {key!r}, expected one of {', '.join(PNODES_KEYS)}")
        name, gflops = str(entry.get("name", f"pnode-{place}")), entry.get("gflops")
        if "memory" not in entry or not isinstance(gflops, int | float) or not 0 < gflops < float("inf"):
            raise UsageError(f"{where}: found {entry}, expected a memory (2GiB) and gflops above 0")
        threads = entry.get("threads", 1)
        if type(threads) is not int or threads < 1:
            raise UsageError(f"{where}: found threads {threads!r}, expected an integer above 0")
        link = parse_size(str(entry["link"])) if "link" in entry else LINK_BYTES_PER_S
        if link < 1:
            raise UsageError(f"{where}: found link {entry['link']!r}, expected bytes per second (100M) above 0")
        gpu_gflops = entry.get("gpu_gflops", 0)
        if not isinstance(gpu_gflops, int | float) or not 0 <= gpu_gflops < float("inf"):
            raise UsageError(f"{where}: found gpu_gflops {gpu_gflops!r}, expected a number above 0")
        if bool(gpu_gflops) != ("gpu_memory" in entry):
            raise UsageError(f"{where}: a GPU needs both gpu_gflops and gpu_memory (8GiB)")
        if name in candidates:
            raise UsageError(f"{where}: the name {name!r} is used twice")
        candidates[name] = Candidate(
            peer=PeerId(name),
            # The number of threads changes the order of sums, and thereby the bits.
            numeric_class=str(entry.get("numeric_class", f"{threads} thr")),
            # A data-parallel contributor computes each microbatch with one thread.
            contributing_class=str(entry.get("numeric_class", "1 thr")),
            gflops=float(gflops),
            threads=threads,
            memory_bytes=parse_size(str(entry["memory"])),
            link_bytes_per_s=link,
            gpu_gflops=float(gpu_gflops),
            gpu_bytes=parse_size(str(entry.get("gpu_memory", 0))),
        )
    return tuple(candidates.values())


def as_candidate(info: NodeInfo) -> Candidate:
    from dcnr.orchestrator.placement.problem import candidate

    found = candidate(
        info.descriptor.peer,
        info.capabilities,
        info.memory_free_bytes,
        trusted=not info.untrusted,
        upload_bytes_per_s=info.upload_bytes_per_s,
    )
    return replace(found, operator=info.operator)


def mixed_advice(speedup: float) -> str:
    """Describes the predicted ``speedup`` of ``--exact mixed``; '' if that is 0."""
    text = f"about {speedup:.1f} times as fast with --exact mixed, which uses every CPU type and GPU at its full speed"
    return f"{text}; repeating such a run gives other bits" if speedup else ""


def placement_problem(written: Network, run: Network, recipe: Recipe, candidates: Iterable[Candidate]) -> Problem:
    """Builds the placement problem for training ``run``, the rewritten form of the model ``written``, which PNodes also have to read."""
    from dcnr.config import LIMITS
    from dcnr.model.compatibility import recorded, required
    from dcnr.orchestrator.placement.problem import training_problem

    return training_problem(
        run,
        recipe,
        sorted(candidates, key=lambda candidate: candidate.peer),
        window_extra=LIMITS.window_extra,
        node_types=required((written, run), *recorded((written, run))),
    )


def inference_bytes(written: Network) -> int | None:
    """The least memory of a replica of the model with int8 weights; ``None`` = it has no replicas, because it cannot use a KV cache."""
    from dcnr.config import LIMITS
    from dcnr.model.inference_memory import memory
    from dcnr.model.kv_cache_support import why_no_kv_cache
    from dcnr.model.rewrite import SERVING, rewritten

    network = rewritten(written, SERVING)
    if why_no_kv_cache(network):
        return None
    need = memory(network, "int8", LIMITS)
    return need.fixed + need.least


def inference_fit(need_bytes: int, candidates: Iterable[Candidate], adjective: str = "connected ") -> str:
    """Describes the memory of a replica, and whether the PNodes have it."""
    free = [candidate.memory_bytes for candidate in candidates]
    if need_bytes <= max(free, default=0):
        return f"{size(need_bytes)}; a {adjective}PNode has that"
    if need_bytes <= sum(free):
        return f"{size(need_bytes)}; the {adjective}PNodes have that together, which is slower"
    return f"{size(need_bytes)}; no: the {adjective}PNodes have {size(sum(free))}"


@headings(
    {
        DATA: "data column",
        FINE_TUNING: "lora lora_rank lora_alpha lora_targets",
        LENGTH: "",
        OPTIMIZER: "optimizer momentum",
        PARALLELISM: "",
    }
)
@training_flags(
    "steps",
    "epochs",
    "batch_size",
    "microbatches",
    "context",
    "gradient_bits",
    "weight_gradients",
    "exact",
    "redundancy",
)
@command
def plan(
    model: Annotated[
        str,
        typer.Argument(
            metavar="MODEL",
            help="A model file, a model's name or id, a release, or OWNER/NAME on the Hugging Face Hub, whose weights are not downloaded.",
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
    lora: LoraOption = False,
    lora_rank: LoraRankOption = None,
    lora_alpha: LoraAlphaOption = None,
    lora_targets: LoraTargetsOption = "",
    pnodes: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="Plan for the PNodes in a YAML or JSON file: `- {name: laptop, memory: 4GiB, gflops: 50, threads: 4, link: "
            "100M}`, one per line. link is in bytes per second; numeric_class can replace threads; gpu_gflops and gpu_memory "
            "describe a GPU. Default: the PNodes of the running network.",
        ),
    ] = None,
    optimizer: OptimizerOption = "adamw",
    momentum: MomentumOption = None,
    network: NetworkOption = None,
    json: JsonOption = False,
    **options: Any,
) -> None:
    """Predict a model's placement on PNodes and its step time.

    Also shows the bytes that a step sends between pipeline stages, and whether data-parallel training would be faster. With --lora,
    --gradient-bits, --steps or --epochs: the time, memory and disk space of the whole session, and the machines that it can occupy.
    """
    from dcnr.membership.names import Names
    from dcnr.model.metrics import predicts_tokens
    from dcnr.model.rewrite import TRAINING, rewritten
    from dcnr.orchestrator.audit.pipeline.twins import paired
    from dcnr.orchestrator.placement.data_parallel import mixed_speedup
    from dcnr.orchestrator.placement.problem import fill_of
    from dcnr.orchestrator.placement.search import solve
    from dcnr.session.fit import context_of
    from dcnr.trust.tolerance import why_not_mixed

    redundancy = options.pop("redundancy")
    chosen = TrainOptions(
        model,
        data,
        optimizer=make_optimizer(optimizer, momentum=momentum),
        lora=make_lora(lora, lora_rank, lora_alpha, lora_targets),
        columns=parse_columns(column or ()),
        unchosen=("lr",),
        **{name: value for name, value in options.items() if value is not None},
    )
    if chosen.steps is not None and chosen.epochs is not None:
        raise UsageError("give --steps N or --epochs N, not both")
    replace(chosen, steps=1, epochs=None).recipe()  # Report mistakes in options before a missing network.
    candidates = None if pnodes is None else read_pnodes(pnodes)
    operators: dict[PeerId, str] = {}
    names = Names()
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
            candidates = tuple(map(as_candidate, infos))
            operators = {info.descriptor.peer: info.operator for info in infos}
            names = Names(infos, ids=Verbose.on)
        measured = planned_data(source, chosen, connect)
    recipe = planned_recipe(chosen, measured)
    if measured.manifest is not None and measured.manifest.tokenizer is not None:
        context_of(source.written, measured.manifest, recipe)
    run = rewritten(source.written, (*TRAINING, *recipe.rewrites))
    if recipe.mixed and (reason := why_not_mixed(run)):
        raise UsageError(f"--exact mixed: {reason}")
    problem = replace(
        placement_problem(source.written, run, recipe, candidates), fill=fill_of(measured.manifest, recipe)
    )
    if redundancy > 1:
        problem = paired(problem, operators, {})
    solution, serving = solve(problem), inference_bytes(source.written)
    fit = serving and inference_fit(serving, candidates, "")
    inference = {"inference": f"with int8 weights {fit}"} if fit else {}
    if isinstance(solution, str):
        raise NoCapacity(f"{solution}. That is for training; inference needs {fit}" if fit else solution)
    prediction = forecast(run, recipe, solution.spots, solution.stages)
    speedup = mixed_speedup(problem, recipe.microbatches, 0.0 if solution.data_parallel else prediction["step_s"])
    mixed = NOT_REPEATABLE if recipe.mixed else mixed_advice(speedup)
    remarks = inference | ({"exactness": mixed} if mixed else {})
    more = {"inference_bytes": serving, "mixed_speedup": speedup or None}
    if recipe.lora is not None or recipe.gradient_bits or chosen.steps or chosen.epochs:
        from dcnr.cli.plan_session import print_session, session_forecast

        found = session_forecast(source, measured, recipe, problem, solution, prediction["step_s"])
        if json:
            print_json(found | more)
        else:
            print_session(found, recipe, measured, names, remarks)
        return
    unit, key = ("tokens", "tokens_per_s") if predicts_tokens(run) else ("examples", "rows_per_s")
    for stage in prediction["stages"]:
        stage["why"] = solution.why[stage["vnodes"][0]]
        if stage["pnode"] in problem.twins:
            stage["twin"] = problem.twins[stage["pnode"]]
    data_parallel = _data_parallel_forecast(problem, recipe, max(stage.seconds for stage in solution.stages.values()))
    if json:
        prediction["shared"] = data_parallel
        named = {"network": run.id, "name": run.definition.name, "rewrites": list(run.rewrites)}
        print_json(named | {"window": solution.window} | more | prediction)
        return
    print_fields(
        {
            "model": f"{run.definition.name}, {run.id[:12]}",
            "step": f"{prediction['step_s'] * 1e3:.1f} ms predicted, {number(prediction[key])} {unit}/s",
            "bubble": f"{prediction['bubble']:.0%} of the slowest PNode's time, with {recipe.microbatches} microbatches",
            "window": f"{solution.window} microbatch{'es' * (solution.window > 1)} in flight",
            "data-parallel": NOT_WITH_TWINS if problem.twins else _advice(data_parallel, prediction, recipe),
            **remarks,
            **({"caution": CAUTION} if prediction["underestimated"] else {}),
        }
    )
    say("")
    order = {vnode: place for place, vnode in enumerate(run.order)}
    print_table(
        ("pnode", "vnodes", "ms/microbatch", "on links", "idle", "why"),
        (
            (
                " and ".join(names.of(peer[:16]) for peer in (stage["pnode"], stage.get("twin", "")) if peer),
                _span(stage["vnodes"], order),
                f"{stage['seconds'] * 1e3:.2f}",
                f"{stage['links_s'] * 1e3:.2f}",
                f"{stage['idle']:.0%}",
                stage["why"],
            )
            for stage in prediction["stages"]
        ),
        brief=5,
    )
    if prediction["links"]:
        say("")
        links = prediction["links"]
        rows = ((names.of(one["from"][:16]), names.of(one["to"][:16]), size(one["bytes_per_step"])) for one in links)
        print_table(("from", "to", "bytes/step"), rows)


def forecast(
    network: Network, recipe: Recipe, spots: Mapping[VNodeId, PeerId], stages: Mapping[PeerId, StageTime]
) -> dict[str, Any]:
    """Predicts step time, throughput, bubble and traffic of a pipeline placement. Stage times include transfers; placement minimizes them."""
    from dcnr.model.memory import edge_bytes
    from dcnr.model.statistics import tokens_per_row

    times = [stage.seconds for stage in stages.values()]
    slowest, count = max(times), recipe.microbatches
    # In a pipeline the slowest stage works on all microbatches; filling and draining it takes the others' time once.
    step_s = slowest * count + sum(times) - slowest
    links: dict[tuple[PeerId, PeerId], int] = {}
    for index, edge in enumerate(network.definition.edges):
        ends = spots[edge.source], spots[edge.target]
        if ends[0] != ends[1]:
            sent = edge_bytes(network, index) * recipe.batch_size
            links[ends] = links.get(ends, 0) + sent
            if index in network.gradient_edges:
                links[ends[::-1]] = links.get(ends[::-1], 0) + sent
    hosted: dict[PeerId, list[VNodeId]] = {}
    for vnode in network.order:
        hosted.setdefault(spots[vnode], []).append(vnode)
    return {
        "step_s": step_s,
        "tokens_per_s": recipe.batch_size * tokens_per_row(network) / step_s,
        "rows_per_s": recipe.batch_size / step_s,
        "bubble": max(0.0, 1.0 - slowest * count / step_s),
        "underestimated": slowest < SMALL_S,
        "stages": [
            {
                "pnode": peer,
                "vnodes": vnodes,
                "seconds": stages[peer].seconds,
                "links_s": stages[peer].links_s,
                "idle": 1.0 - stages[peer].seconds * count / step_s,
            }
            for peer, vnodes in hosted.items()
        ],
        "links": [{"from": a, "to": b, "bytes_per_step": sent} for (a, b), sent in sorted(links.items())],
    }


def _data_parallel_forecast(problem: Problem, recipe: Recipe, alone_s: float) -> dict[str, Any] | None:
    """Predicts data-parallel step times; ``None`` with twins, or if no PNode fits the model. ``alone_s``: pipeline time per microbatch."""
    from dcnr.orchestrator.placement.data_parallel import step_estimator

    if problem.twins or (sharing := step_estimator(problem, GRADIENT_BITS)) is None:
        return None
    step = sharing.step(recipe.microbatches)
    return {
        "gradient_bits": GRADIENT_BITS,
        "microbatches": step.microbatches,
        "step_s": step.step_s,
        "step_s_with_delay": step.delayed_s,
        "exchange_s": step.exchange_s,
        "bytes_per_pnode_and_step": step.sent_bytes,
        "faster_from_microbatches": sharing.worthwhile(alone_s, recipe.microbatches),
    }


def _advice(data_parallel: Mapping[str, Any] | None, pipeline: Mapping[str, Any], recipe: Recipe) -> str:
    """Returns the speed of data-parallel training relative to the pipeline, and the batch from which it pays if this one is too small."""
    if data_parallel is None:
        return "impossible: no trusted PNode has room for the whole model. Nearby machines can hold it as a group (dcnr join --lead)"
    count, best = data_parallel["faster_from_microbatches"], len(data_parallel["microbatches"])
    gain, delayed = (pipeline["step_s"] / data_parallel[key] for key in ("step_s", "step_s_with_delay"))
    speed = f"{gain:.2f} times as fast on {best} PNode{'s' * (best > 1)} with --gradient-bits {GRADIENT_BITS}"
    if not count:
        return f"{speed}; never clearly faster than a pipeline without bubbles"
    if count > recipe.microbatches:
        return f"{speed}; clearly faster than a pipeline without bubbles from --microbatches {count} --batch-size {count * recipe.rows} on"
    return (
        f"{speed}{f', {delayed:.2f} times with --delay 1' if delayed > DELAY_GAIN * gain else ''}; "
        f"each sends {size(data_parallel['bytes_per_pnode_and_step'])} in a step"
    )


def _span(vnodes: list[VNodeId], order: Mapping[VNodeId, int]) -> str:
    """Formats VNodes as ``3: embedder, head to loss``: their count, then their names, with consecutive ones as a range."""
    spans: list[list[VNodeId]] = []
    for vnode in vnodes:
        if spans and order[spans[-1][-1]] + 1 == order[vnode]:
            spans[-1].append(vnode)
        else:
            spans.append([vnode])
    shown = ", ".join(span[0] if len(span) == 1 else f"{span[0]} to {span[-1]}" for span in spans)
    return shown if len(vnodes) == 1 else f"{len(vnodes)}: {shown}"


def unfit_reason(info: NodeInfo) -> str:
    """Returns the reason why no session can place anything new on a PNode, or '' if it is usable."""
    if info.quarantine:
        return f"it is quarantined for {duration(info.quarantine_s)}: {info.quarantine}"
    if info.excluded:
        return "it is excluded from the community"
    if info.colour not in USABLE:
        return f"it is {info.colour}: nothing is placed on it"
    return "it is paused, drained or about to end: nothing is placed on it" if info.leaving else ""
