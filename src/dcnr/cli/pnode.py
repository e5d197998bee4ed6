"""``dcnr pnode``: one PNode."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Annotated, Any

import typer

from dcnr.cli.flags import headings, pnode_flags, pnode_keywords
from dcnr.cli.metrics import MetricsKeyFileOption, MetricsOption, open_metrics
from dcnr.cli.misbehave import MisbehaveOption, parse_misbehaviors
from dcnr.cli.options import ORCHESTRATOR, GroupOption, InsecureOption
from dcnr.cli.parsing import parse_group, typed_invite
from dcnr.cli.show.output import say
from dcnr.community.membership.invite import is_invite
from dcnr.errors import UsageError
from dcnr.runtime.home.addresses import parse_listen, parse_names, parse_ports
from dcnr.runtime.process.state import state_folder


@headings(
    {
        "Connections": "bootstrap listen insecure relay http_proxy",
        "Resources": "memory threads serving_threads gpu device gpu_memory cache_limit upload_limit low_priority portable",
        "This machine": "name home store data_from",
        "Group of machines": "lead group",
        "Monitoring": "metrics metrics_key_file",
    }
)
@pnode_flags(
    "pnode",
    low_priority={
        "negatable": True,
        "show_default": False,
        "help": "Only use the time in which the machine has nothing else to compute. Default: only as a service.",
    },
)
def pnode(
    bootstrap: Annotated[
        str,
        typer.Option(
            metavar="ADDR,...",
            envvar=["DCNR_PNODE_BOOTSTRAP", "DCNR_NETWORK"],
            help="Address of an orchestrator, or several, as HOST:PORT, or an invite.",
        ),
    ] = ORCHESTRATOR,
    home: Annotated[
        Path | None,
        typer.Option(help="Folder for the identity, log and data of this process. Default: ~/.local/state/dcnr/pnode."),
    ] = None,
    insecure: InsecureOption = False,
    misbehave: MisbehaveOption = None,
    group: GroupOption = None,
    metrics: MetricsOption = None,
    metrics_key_file: MetricsKeyFileOption = None,
    **flags: Any,
) -> None:
    """Run a PNode, which offers this machine to a network."""
    kinds, last_port = parse_misbehaviors(misbehave), 0
    host, colon, ports = (flags["listen"] or "").rpartition(":")
    if re.fullmatch(r"\d+-\d+", ports):
        tried = parse_ports(ports, "--listen")
        flags["listen"], last_port = f"{host}{colon}{tried[0]}", tried[-1]
    options = pnode_keywords(flags)
    if group:
        if metrics:
            raise UsageError("a group machine has no metrics: use --metrics at its leader")
        from dcnr.pnode.process.group import MEMBER_OPTIONS, run_member

        secret, leader = parse_group(group, options["lead"])
        lent = {name: options[name] for name in MEMBER_OPTIONS}
        run_member(leader=leader, secret=secret, home=home or state_folder() / "member", tell=say, **lent)
    invite = typed_invite(bootstrap) if is_invite(bootstrap) else None
    for address in parse_names(bootstrap) if invite is None else ():
        parse_listen(address, "--bootstrap")
    if flags["data_from"] and flags["http_proxy"]:
        raise UsageError(
            "--data-from cannot be combined with --http-proxy: the address of a web server could not be checked"
        )
    from dcnr.pnode.process.main import run_pnode

    home = home or state_folder() / "pnode"
    run_pnode(
        bootstrap=parse_names(bootstrap),
        invite=invite,
        home=home,
        last_port=last_port,
        insecure=insecure,
        misbehave=kinds,
        tell_group=say,
        metrics=open_metrics(metrics, home, metrics_key_file),
        **options,
    )
