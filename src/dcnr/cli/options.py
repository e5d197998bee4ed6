"""Options that several commands have."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from dcnr.base.privacy import Audience
from dcnr.model.lora import BASE_PRECISIONS, LoRA
from dcnr.model.recipe.recipe import OPTIMIZERS

# --- of most commands ----------------------------------------------------------------------------------------

JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON instead of a table.")]
NetworkOption = Annotated[
    str | None,
    typer.Option(
        "--network",
        envvar="DCNR_NETWORK",
        metavar="ADDR",
        help="Orchestrators as HOST:PORT,... or a community as dcnr://COMMUNITY@HOST:PORT,... Default: the network that runs on this "
        "machine, or the community that it has joined.",
    ),
]
SessionArgument = Annotated[
    str, typer.Argument(metavar="ID", help="A session's id, its first characters (at least 4), or its name.")
]
PnodesOption = Annotated[
    Path | None,
    typer.Option(
        metavar="FILE",
        help="Plan for the PNodes in a YAML or JSON file: `- {name: laptop, memory: 4GiB, gflops: 50, threads: 4, link: "
        "100M}`, one per line. link is the uplink in bytes per second: 1.25M for a home's 10 Mbit/s, by default a LAN's; numeric_class can replace threads; gpu_gflops and gpu_memory "
        "describe a GPU. Default: the PNodes of the running network.",
    ),
]
AudienceOption = Annotated[
    Audience,
    typer.Option(
        help="The machines of a community that may read the prompt: trusted ones and your own, also those of members, or also those of guests."
    ),
]
YesOption = Annotated[bool, typer.Option("--yes", help="Download a model without asking.")]

# --- of a recipe ---------------------------------------------------------------------------------------------

OptimizerOption = Annotated[
    str, typer.Option("--optimizer", help="adamw, adam, sgd or muon.", autocompletion=lambda: list(OPTIMIZERS))
]
MomentumOption = Annotated[
    float | None, typer.Option("--momentum", help="Momentum of sgd and muon. Default: 0.95 for muon, 0 for sgd.")
]


@dataclass(frozen=True, slots=True, kw_only=True)
class LoraFlags:
    """``--lora`` and its options, each of which implies it."""

    lora: Annotated[bool, typer.Option("--lora", help="Train low-rank adapters on frozen weights.")] = False
    lora_rank: Annotated[int | None, typer.Option(help="Rank. Default: 8; with --links home 2.")] = None
    lora_alpha: Annotated[
        float | None,
        typer.Option(help="Scale is alpha / rank. Default: twice the rank; with --links home at least 16."),
    ] = None
    lora_targets: Annotated[
        str, typer.Option(metavar="NAME,...", help="Such as q,k,v,o,up,gate,down (the default).")
    ] = ""
    base_precision: Annotated[
        str | None,
        typer.Option(
            help="Of the frozen weights: int8 or float32. Default: int8 if possible.",
            autocompletion=lambda: list(BASE_PRECISIONS),
        ),
    ] = None

    def parsed(self) -> LoRA | None:
        """The LoRA settings; ``None`` = no flag was given. Raises :class:`UsageError`."""
        if self == LoraFlags():
            return None
        return LoRA(self.lora_rank, self.lora_alpha, self.lora_targets, self.base_precision)


# --- of data -------------------------------------------------------------------------------------------------

ClassesOption = Annotated[
    str,
    typer.Option(
        "--classes",
        metavar="COLUMN,...",
        help="Encode the labels in these columns of new data as class indices, in sorted order.",
    ),
]
DataFromOption = Annotated[
    str,
    typer.Option(
        "--data-from",
        metavar="HOST,...",
        help="Hosts with private addresses, such as 192.168.1.5:8000, whose http(s) URLs may be read.",
    ),
]
SkipOption = Annotated[
    bool,
    typer.Option("--skip-unreadable", help="Skip and list binary or damaged text files."),
]

# --- of commands that follow a session -----------------------------------------------------------------------

LogDirOption = Annotated[
    Path | None,
    typer.Option(
        "--log-dir",
        metavar="DIR",
        help="Write events to DIR/<session>.jsonl and scalars for TensorBoard. An existing log is continued.",
    ),
]

# --- of processes --------------------------------------------------------------------------------------------

ORCHESTRATOR = "127.0.0.1:50050"
"""Default address of an orchestrator."""
GroupOption = Annotated[
    str | None,
    typer.Option(
        "--group",
        metavar="SECRET@HOST:PORT",
        help="Run as a group machine instead of a PNode: lend memory and threads to the leader of a group, which prints this value.",
    ),
]
InsecureOption = Annotated[
    bool,
    typer.Option(
        "--insecure", help="Allow addresses other than loopback. There is no authentication and no encryption."
    ),
]
PNodeHomeOption = Annotated[
    Path | None,
    typer.Option("--home", help="Folder of the PNode's identity and data. Default: ~/.local/state/dcnr/joined."),
]
KeepAwakeOption = Annotated[
    bool | None,
    typer.Option("--keep-awake/--no-keep-awake", help="Keep this machine from sleeping while it computes."),
]
KeepServingOption = Annotated[
    bool | None,
    typer.Option(
        "--keep-serving/--no-keep-serving",
        help="Keep this machine from sleeping on mains power while it hosts a model, also without requests.",
    ),
]
StoreOption = Annotated[
    str | None,
    typer.Option(
        "--store", metavar="URL", help="A folder or s3://bucket/prefix. Default: a folder in the home folder."
    ),
]
MirrorOption = Annotated[
    str | None,
    typer.Option(
        "--mirror",
        metavar="URL",
        help="Keep a copy of the store in this folder or s3://bucket/prefix. The store remembers it; none ends the copying.",
    ),
]
TablesFromOption = Annotated[
    str,
    typer.Option(
        "--data-from",
        metavar="HOST,...",
        help="Hosts with private addresses, such as 192.168.1.5:8000, and buckets, such as s3://tables, from which the tables of "
        "datasets may be read.",
    ),
]
SplitForSpeedOption = Annotated[
    bool,
    typer.Option(
        "--split-for-speed/--no-split-for-speed",
        help="Also split a model that fits one PNode over idle machines nearby, if they answer sooner.",
    ),
]
UpnpOption = Annotated[
    bool,
    typer.Option(
        "--upnp", help="Ask your router to let others in at the port of --listen, and put its address into invites."
    ),
]
