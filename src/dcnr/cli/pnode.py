"""``dcnr pnode``: one PNode."""

from __future__ import annotations

import math
import re
from pathlib import Path
from typing import Annotated

import typer

from dcnr.cli.connection import state_folder
from dcnr.cli.flags import headings
from dcnr.cli.metrics import MetricsKeyFileOption, MetricsOption, open_metrics
from dcnr.cli.misbehave import MisbehaveOption, parse_misbehaviors
from dcnr.cli.options import (
    MACHINE_NAME,
    ORCHESTRATOR,
    RELAY,
    CacheLimitOption,
    DeviceOption,
    GpuMemoryOption,
    GroupOption,
    InsecureOption,
    LeadOption,
    MemoryOption,
    PortableOption,
)
from dcnr.cli.parsing import parse_cache_limit, parse_gpu, parse_group, parse_memory, parse_size, typed_invite
from dcnr.cli.show.output import command, say
from dcnr.config import LIMITS
from dcnr.errors import UsageError
from dcnr.membership.invite import is_invite
from dcnr.system.addresses import parse_hosts, parse_listen, parse_ports, parse_proxy


@headings(
    {
        "Connections": "bootstrap listen insecure relay http_proxy",
        "Resources": "memory threads device gpu_memory cache_limit upload_limit low_priority portable",
        "This machine": "name home store data_from",
        "Group of machines": "lead group",
        "Monitoring": "metrics metrics_key_file",
    }
)
@command
def pnode(
    bootstrap: Annotated[
        str,
        typer.Option(
            metavar="ADDR,...",
            envvar=["DCNR_PNODE_BOOTSTRAP", "DCNR_NETWORK"],
            help="Address of an orchestrator, or several, as HOST:PORT, or an invite.",
        ),
    ] = ORCHESTRATOR,
    listen: Annotated[
        str | None,
        typer.Option(
            metavar="ADDR",
            help="Address that other PNodes connect to, as HOST:PORT, or as HOST:FIRST-LAST for the first free port of a "
            "range. Default: 127.0.0.1:50051-51050.",
        ),
    ] = None,
    memory: MemoryOption = None,
    threads: Annotated[int, typer.Option(min=1, max=LIMITS.threads, help="Threads that compute.")] = 1,
    portable: PortableOption = False,
    device: DeviceOption = None,
    gpu_memory: GpuMemoryOption = None,
    home: Annotated[
        Path | None,
        typer.Option(help="Folder for the identity, log and data of this process. Default: ~/.local/state/dcnr/pnode."),
    ] = None,
    insecure: InsecureOption = False,
    name: Annotated[str, typer.Option(help=MACHINE_NAME)] = "",
    low_priority: Annotated[
        bool, typer.Option("--low-priority", help="Only use the time in which the machine has nothing else to compute.")
    ] = False,
    relay: Annotated[bool, typer.Option("--relay", help=RELAY)] = False,
    http_proxy: Annotated[
        str, typer.Option(metavar="URL", help="Proxy for all connections that this PNode opens, as http://HOST:PORT.")
    ] = "",
    upload_limit: Annotated[
        str | None,
        typer.Option(
            metavar="SIZE",
            help="Bytes per second for sending states, weights and summed gradients, such as 2M. Default: unlimited.",
        ),
    ] = None,
    cache_limit: CacheLimitOption = None,
    data_from: Annotated[
        str,
        typer.Option(
            "--data-from",
            metavar="HOST,...",
            help="Web servers from which this PNode may read tables itself. All other data come from the orchestrator.",
        ),
    ] = "",
    store: Annotated[
        str | None,
        typer.Option(
            metavar="FOLDER",
            help="The folder of the network's store, if it is on this machine. States are then copied there directly, instead of "
            "through an orchestrator.",
        ),
    ] = None,
    misbehave: MisbehaveOption = None,
    lead: LeadOption = None,
    group: GroupOption = None,
    metrics: MetricsOption = None,
    metrics_key_file: MetricsKeyFileOption = None,
) -> None:
    """Run a PNode, which offers this machine to a network."""
    kinds = parse_misbehaviors(misbehave)
    given, gpu = parse_memory(memory), parse_gpu(device, gpu_memory)
    if group:
        from dcnr.roles.group import run_member

        if metrics:
            raise UsageError("a group machine has no metrics: use --metrics at its leader")
        secret, leader = parse_group(group, lead)
        run_member(
            leader=leader,
            secret=secret,
            home=home or state_folder() / "member",
            memory_bytes=given,
            threads=threads,
            portable=portable,
            low_priority=low_priority,
            tell=say,
        )
    invite = typed_invite(bootstrap) if is_invite(bootstrap) else None
    addresses = tuple(part.strip() for part in bootstrap.split(",") if part.strip())
    for address in addresses if invite is None else ():
        parse_listen(address, "--bootstrap")
    limit = math.inf if upload_limit is None else parse_size(upload_limit, "--upload-limit")
    if limit < 1:
        raise UsageError(f"--upload-limit {upload_limit}: a PNode must be able to upload its states")
    if data_from and http_proxy:
        raise UsageError(
            "--data-from cannot be combined with --http-proxy: the address of a web server could not be checked"
        )
    last_port = 0
    if listen is not None:
        host, colon, ports = listen.rpartition(":")
        if re.fullmatch(r"\d+-\d+", ports):
            tried = parse_ports(ports, "--listen")
            listen, last_port = f"{host}{colon}{tried[0]}", tried[-1]
        listen = parse_listen(listen)
    from dcnr.roles.pnode import run_pnode

    run_pnode(
        bootstrap=addresses,
        invite=invite,
        listen=listen,
        last_port=last_port,
        memory_bytes=given,
        threads=threads,
        portable=portable,
        **gpu,
        home=home or state_folder() / "pnode",
        insecure=insecure,
        low_priority=low_priority,
        name=name,
        relay=relay,
        http_proxy=parse_proxy(http_proxy),
        upload_bytes_per_s=limit,
        cache_limit_bytes=parse_cache_limit(cache_limit),
        data_from=parse_hosts(data_from),
        misbehave=kinds,
        store=store,
        lead=parse_listen(lead, "--lead") if lead else "",
        tell_group=say,
        metrics=open_metrics(metrics, home or state_folder() / "pnode", metrics_key_file),
    )
