"""``dcnr bench``: benchmarks as JSON lines, with raw samples and those of the baseline."""

from __future__ import annotations

import importlib
import os
from pathlib import Path
from typing import Annotated

import typer

from dcnr.cli.flags import headings
from dcnr.cli.show.output import print_json
from dcnr.errors import UsageError

BENCHMARKS = {
    "train": ("dcnr.devtools.bench.train", "pipeline-parallel throughput and memory, against PyTorch"),
    "finetune": ("dcnr.devtools.bench.finetune", "fine-tuning throughput, against transformers or peft"),
    "gradients": ("dcnr.devtools.bench.gradients", "validation loss with quantized gradients"),
    "convergence": ("dcnr.devtools.bench.convergence", "extra steps that --links home needs for equal loss"),
    "scale": ("dcnr.devtools.bench.scale", "data-parallel speedup: 2 real PNodes, up to 1,000 simulated"),
    "group": ("dcnr.devtools.bench.group", "throughput and memory of a group of two, against one PNode"),
    "head": ("dcnr.devtools.bench.head", "memory of the fused output layer and loss"),
    "portable": ("dcnr.devtools.bench.portable", "speed of portable kernels"),
    "overhead": ("dcnr.devtools.bench.overhead", "CPU use of the orchestrator and a client"),
    "idle": ("dcnr.devtools.bench.idle", "cost of a volunteer's PNode to other programs; its CPU limit"),
    "placement": ("dcnr.devtools.bench.placement", "time to place 2,000 VNodes on 1,000 PNodes"),
    "link": ("dcnr.devtools.bench.link", "bandwidth use and heartbeat delay on a slow connection"),
    "tls": ("dcnr.devtools.bench.tls", "cost of encryption"),
    "mirror": ("dcnr.devtools.bench.mirror", "cost of a store mirror"),
    "backup": ("dcnr.devtools.bench.backup", "time and memory of a backup and a restore"),
    "recovery": ("dcnr.devtools.bench.recovery", "time until training continues after a process is killed"),
    "membership": (
        "dcnr.devtools.bench.membership",
        "failure detection time and traffic, up to 10,000 simulated peers",
    ),
    "tolerance": ("dcnr.devtools.bench.tolerance", "rounding across numeric classes; smallest detected error"),
    "mixed": ("dcnr.devtools.bench.mixed", "audits of mixed sessions: false accusations, detected errors"),
    "trust": ("dcnr.devtools.bench.trust", "detection time and cost of audits"),
    "serve": ("dcnr.devtools.bench.serve", "inference speed and quality against llama.cpp; latency"),
    "structured": ("dcnr.devtools.bench.structured", "speed of structured output, against free text"),
    "data": ("dcnr.devtools.bench.data", "speed and memory of reading tables and text"),
    "chat-data": ("dcnr.devtools.bench.chat_data", "CPU time and memory of adding a million chat examples"),
    "encoder": ("dcnr.devtools.bench.encoder", "speed and memory of the text encoder, against transformers"),
    "people": ("dcnr.devtools.bench.people", "time of review and freezing with 100,000 submissions"),
    "documents": ("dcnr.devtools.bench.documents", "quality of search and answers; speed of the index"),
    "learning": ("dcnr.devtools.bench.learning", "answers after a week's training, against the base model"),
}
"""Each benchmark's module, which has a function ``measure``, and its description for the help text."""
WITH_LORA = {
    "finetune": "dcnr.devtools.bench.finetune_lora",
    "gradients": "dcnr.devtools.bench.dates",
    "scale": "dcnr.devtools.bench.scale_lora",
}
"""The modules that ``--lora`` runs instead."""


@headings({"Models": "model gguf llama_bench lora", "Documents and learning": "split home links"})
def bench(
    name: Annotated[str, typer.Argument(metavar="[NAME]", help="One of the benchmarks above.")] = "train",
    folder: Annotated[
        Path | None,
        typer.Argument(
            help="For documents and serve --only gpu-question: question sets, such as examples/clubs, or XQuAD. "
            "For learning: a week, such as examples/week."
        ),
    ] = None,
    rounds: Annotated[int, typer.Option(min=1, help="Number of repetitions of each measurement.")] = 3,
    full: Annotated[
        bool, typer.Option("--full", help="For recovery: train for ten minutes under kills, instead of one and a half.")
    ] = False,
    store: Annotated[
        str | None,
        typer.Option(
            metavar="URL", help="For recovery: the store to use, which keeps the data. Default: a new folder."
        ),
    ] = None,
    steps: Annotated[
        int | None,
        typer.Option(min=2, help="For gradients, convergence, learning and finetune --lora: steps of each training."),
    ] = None,
    rate: Annotated[
        str | None,
        typer.Option(
            metavar="BITS",
            help="For link: bandwidth of the simulated connection in bits per second, from 10k to 1G. Default: 1M.",
        ),
    ] = None,
    requests: Annotated[
        int | None,
        typer.Option(min=100, help="For serve: only measure memory growth over this many requests, and then failover."),
    ] = None,
    only: Annotated[
        str | None,
        typer.Option(
            metavar="PART",
            help="For serve: only one part: network, quality, adapters, cores, arm, llama-server, sampling, gpu-question, agreement, "
            "gpt2, or smollm2- with 135m, 360m or 1.7b; or some of prefill, drafts, "
            "overhead, stages, turns, up, signing and validation. For finetune --lora: some of equal, "
            "unequal, checkpointing, float32 and quality, separated by commas. For serve --gguf: some of llama.cpp, int8, adapter, memory, "
            "quality, audit, drafts, overhead and answer. For documents: evidence, answers or gate; "
            "with XQuAD search, meaning, answers, scale, adding, vectors or encoding. For scale: some of laptops, community and gpt, with --links home. "
            "For convergence: some of dates, club and gpt.",
        ),
    ] = None,
    model: Annotated[
        str | None,
        typer.Option(
            metavar="OWNER/NAME|DIR",
            help="A chat model, for documents, learning and finetune --lora (SmolLM2-135M-Instruct).",
        ),
    ] = None,
    gguf: Annotated[
        Path | None,
        typer.Option(
            exists=True,
            dir_okay=False,
            help="For serve: measure this GGUF file. For finetune --lora: compare it with --model in int8, instead of with peft.",
        ),
    ] = None,
    llama_bench: Annotated[
        Path | None,
        typer.Option(
            exists=True, dir_okay=False, help="For serve --gguf: also alternate with this build of llama-batched-bench."
        ),
    ] = None,
    baseline: Annotated[
        Path | None,
        typer.Option(
            metavar="DIR", help="For documents and serve --only up or cores: the folder src of another version."
        ),
    ] = None,
    split: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help="For documents and learning: only the questions of this split, such as test."
        ),
    ] = None,
    home: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="For learning: keep the community here, and continue an interrupted run."),
    ] = None,
    links: Annotated[
        str | None, typer.Option(metavar="fast|home", help="For learning: as in `dcnr train`. Default: fast.")
    ] = None,
    seed: Annotated[int | None, typer.Option(min=0, help="For finetune --lora: the seed of the first round.")] = None,
    pnodes: Annotated[
        int | None,
        typer.Option(
            min=0,
            max=1000,
            help="For scale: only simulate, with up to this many PNodes, or with 0 only run real ones. Default: both, with up to 100.",
        ),
    ] = None,
    lora: Annotated[bool, typer.Option("--lora", help=f"For {', '.join(WITH_LORA)}: train LoRA adapters.")] = False,
) -> None:
    """Run a benchmark on this machine. Prints one JSON line per figure, with raw samples. Takes minutes; end other programs first."""
    if name not in BENCHMARKS:
        raise UsageError(f"unknown benchmark {name!r}: {', '.join(BENCHMARKS)}")
    options = {
        "full": (["recovery"], full or None),
        "store": (["recovery"], store),
        "steps": (["gradients", "convergence", "finetune --lora", "learning"], steps),
        "rate": (["link"], rate),
        "requests": (["serve"], requests),
        "only": (["serve", "finetune --lora", "documents", "convergence", "scale"], only),
        "gguf": (["serve", "finetune --lora"], gguf),
        "llama_bench": (["serve --gguf"], llama_bench),
        "baseline": (["serve", "documents"], baseline),
        "split": (["documents", "learning"], split),
        "home": (["learning"], home),
        "links": (["learning"], links),
        "model": (["finetune --lora", "documents", "convergence", "learning"], model),
        "seed": (["finetune --lora"], seed),
        "pnodes": (["scale"], pnodes),
    }
    chosen = {option: value for option, (_, value) in options.items() if value is not None}
    variants = {name}
    if lora:
        variants.add(f"{name} --lora")
    if gguf:
        variants.add(f"{name} --gguf")
    for option in chosen:
        takers, _ = options[option]
        if variants.isdisjoint(takers):
            raise UsageError(
                f"--{option.replace('_', '-')} applies to the benchmark {' or '.join(takers)}, not to {name}"
            )
    if folder and name not in ("documents", "learning") and (name, only, gguf) != ("serve", "gpu-question", None):
        raise UsageError(f"a folder applies to the benchmarks documents and learning, not to {name}")
    chosen |= {"folder": folder} if folder else {}
    if gguf and (requests or baseline):
        raise UsageError(f"give --gguf or --{'requests' if requests else 'baseline'}, not both")
    if lora and name not in WITH_LORA:
        raise UsageError(f"--lora applies to the benchmarks {', '.join(WITH_LORA)}, not to {name}")
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"  # Do this before gRPC is loaded, because processes are started later.
    module, _ = BENCHMARKS[name]
    if lora:
        module = WITH_LORA[name]
    elif gguf:
        module = "dcnr.devtools.bench.serve_gguf"
    benchmark = importlib.import_module(module)
    for figure in benchmark.measure(rounds, **chosen):
        print_json({"bench": name} | figure)


# "\b" keeps the lines of a paragraph from being wrapped.
bench.__doc__ = f"{bench.__doc__}\n\n\b\n" + "\n".join(f"{name:11} {about}" for name, (_, about) in BENCHMARKS.items())
