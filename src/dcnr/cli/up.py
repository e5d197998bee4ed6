"""``dcnr up``: a local network in child processes."""

from __future__ import annotations

import threading
import time
from pathlib import Path
from typing import Annotated, Any

import typer

from dcnr.base.platform import files, processes
from dcnr.base.platform.durable import sync_folder
from dcnr.cli.connection import every_network, up_note
from dcnr.cli.flags import flag_group, headings, pnode_flags, pnode_keywords, spelled
from dcnr.cli.gateway import ACCESS_FLAGS, KEYS, LISTEN, AccessFlags, CommunityKeys, offers, open_keys, parse_origins
from dcnr.cli.metrics import metrics_of_children
from dcnr.cli.options import ORCHESTRATOR, MirrorOption, SplitForSpeedOption, StoreOption, TablesFromOption, UpnpOption
from dcnr.cli.service.down import detach_network
from dcnr.cli.show.output import say, warn
from dcnr.cli.show.standbys import advise_founder
from dcnr.cli.show.up import print_network, report_log, report_start
from dcnr.errors import AddressInUse, Unavailable, UsageError
from dcnr.runtime.home.addresses import PORT_MOST, parse_hosts, parse_listen, parse_ports
from dcnr.runtime.home.ports import is_free
from dcnr.runtime.process.state import state_folder

WATCH_S = 0.2
"""How often `dcnr up` checks whether a process has ended. A check takes microseconds, and a restart waits for it."""
_OF_NETWORK = ("memory", "threads", "gpu", "device", "gpu_memory", "portable", "name")
"""The PNode options that :class:`LocalNetwork` takes itself. Each PNode gets all others as they were typed."""


def parse_pnode_ports(text: str, pnodes: int, listen: str) -> range:
    """Parses ``--pnode-ports``. ``listen``: the address of the orchestrator. Raises :class:`UsageError` if there are
    fewer ports than PNodes, and :class:`AddressInUse` if too few are free."""
    ports = parse_ports(text, "--pnode-ports")
    if "-" not in text:
        ports = range(ports.start, min(ports.start + pnodes, PORT_MOST + 1))
    if len(ports) < pnodes:
        raise UsageError(f"--pnode-ports {text} is too small: {pnodes} PNodes need {pnodes} ports")
    taken = [port for port in ports if listen.endswith(f":{port}") or not is_free(port)]
    if len(ports) - len(taken) < pnodes:
        raise AddressInUse(
            f"--pnode-ports {text}: the orchestrator or another program uses {', '.join(map(str, taken))}, "
            "so too few ports are free for the PNodes: choose other ports or a larger range"
        )
    return ports


class _Gateway:
    """The gateway of `dcnr up`, if its flags ask for one. Raises :class:`DCNRError` for mistakes in them."""

    def __init__(self, http: str | None, access: AccessFlags, home: Path) -> None:
        from dcnr.runtime.local.supervisor import as_arguments

        self._home, self._keys, self._exposure = home, CommunityKeys(home), None
        self._key_file = access.api_key_file and access.api_key_file.absolute()
        passed = {
            "allow_origin": ",".join(parse_origins(access.allow_origin)),
            "public_url": access.public_url,
            "tls_cert": access.tls_cert and access.tls_cert.absolute(),
            "tls_key": access.tls_key and access.tls_key.absolute(),
            "api_key_file": self._key_file,
        }
        if http is not None or access.domain:
            http = LISTEN if http is None else parse_listen(http, "--http")
            self._exposure = access.exposure(http, home)
            self._key_file = self._key_file or (home / KEYS if self._exposure.needs_keys else None)
            passed.update(
                listen=http, api_key_file=self._key_file, domain=access.domain, acme_directory=access.acme_directory
            )
        elif given := [name for name, value in passed.items() if value]:
            raise UsageError(f"{spelled(given[0])} needs --http")
        self.arguments = as_arguments(**{name: value for name, value in passed.items() if value})

    def open_keys(self) -> None:
        if self._exposure is not None:
            open_keys(self._exposure.url(self._exposure.listen), self._key_file)

    def announce(self, address: str = "") -> None:
        """Tells how to reach the running gateway. ``address``: the one that it has reported, if that is known."""
        if self._exposure is not None:
            address = address or self._exposure.listen
            say(offers(self._exposure.url_of_child(address, self._home)))
            if self._key_file is None:
                self._keys.tell_reported(self._exposure.url(address))


@headings(
    {
        "PNodes": "pnodes threads memory gpu device gpu_memory cache_limit name portable low_priority",
        "OpenAI-compatible API and dashboard": f"http {ACCESS_FLAGS}",
        "Connections and community": "listen pnode_ports upnp charter orchestrators",
        "Storage and data": "home store mirror data_from",
        "Inference": "split_for_speed",
        "Monitoring": "metrics",
    }
)
@flag_group("access")
@pnode_flags(
    "up",
    threads={"help": "Threads of each PNode. Default: 1 for training, and all cores for inference.", "default": None},
    memory={
        "help": "Memory for the model on each PNode, such as 2GiB. "
        "Default: all PNodes together offer what is available."
    },
    name={
        "help": "Name of this machine. Its PNodes are called NAME-0, NAME-1 and so on. Default: as for `dcnr pnode`."
    },
    low_priority={
        "negatable": True,
        "default": True,
        "show_default": False,
        "help": "Let the PNodes yield the processor to other programs. Default: on.",
    },
)
def up(
    context: typer.Context,
    access: AccessFlags,
    pnodes: Annotated[int, typer.Option(min=1, help="Number of PNodes.")] = 2,
    home: Annotated[
        Path | None, typer.Option(help="Folder for the data of all processes. Default: ~/.local/state/dcnr/up.")
    ] = None,
    listen: Annotated[
        str,
        typer.Option(
            metavar="ADDR",
            help="Address of the first orchestrator. If other machines reach it, as with 0.0.0.0:50050, "
            "they can join (`dcnr invite`).",
        ),
    ] = ORCHESTRATOR,
    pnode_ports: Annotated[
        str | None,
        typer.Option(
            "--pnode-ports",
            metavar="FIRST[-LAST]",
            help="Ports of the PNodes, on 127.0.0.1. FIRST alone: as many from there as there are PNodes. "
            "Default: the first free ones from 50051.",
        ),
    ] = None,
    orchestrators: Annotated[int, typer.Option(min=1, help="Number of orchestrators, which share a store.")] = 1,
    store: StoreOption = None,
    mirror: MirrorOption = None,
    charter: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE",
            help="A charter that names the orchestrator: founds a community, or continues one whose home or "
            "store was lost.",
        ),
    ] = None,
    cuttable: Annotated[
        bool, typer.Option("--cuttable", help="Relay the PNodes' connections, so that `dcnr chaos` can cut PNodes off.")
    ] = False,
    upnp: UpnpOption = False,
    data_from: TablesFromOption = "",
    split_for_speed: SplitForSpeedOption = True,
    http: Annotated[
        str | None,
        typer.Option(
            metavar="ADDR",
            help="Also serve the API and the dashboard at HOST:PORT, as `dcnr gateway` does. "
            "Without ADDR: 127.0.0.1:8000.",
        ),
    ] = None,
    metrics: Annotated[
        str | None,
        typer.Option(
            metavar="ADDR",
            help="Serve Prometheus metrics from HOST:PORT on, at one port for each process: "
            "first the orchestrators, then the PNodes.",
        ),
    ] = None,
    detach: Annotated[bool, typer.Option("--detach", help="Run in the background, until `dcnr down`.")] = False,
    **flags: Any,
) -> None:
    """Run an orchestrator and PNodes on this machine until Ctrl-C. Processes that die are restarted;
    unfinished sessions continue."""
    from dcnr.community.membership.names import check_machine_name
    from dcnr.pnode.process.gpu import check_serving_device
    from dcnr.runtime.local.restarting import Restarter
    from dcnr.runtime.local.supervisor import (
        LOOPBACK,
        FaultSetup,
        LocalNetwork,
        OrchestratorSetup,
        PNodeSetup,
        as_arguments,
    )
    from dcnr.runtime.process.child import end_with_parent
    from dcnr.runtime.process.lifecycle import supervised

    # The children must not outlive this process when it gets SIGTERM either.
    processes.on_stop(_end, interrupt=False)
    if supervised():  # A benchmark has started this network.
        end_with_parent()
    folder = home or state_folder() / "up"
    _refuse_if_running(folder)
    flags["serving_threads"] = flags["threads"]
    options = pnode_keywords({name: flags.pop(name) for name in _OF_NETWORK})
    check_serving_device(options["device"], gpu=options["gpu"])
    pnode_keywords(flags)  # Reports mistakes before a process starts.
    threads, memory_bytes = options.pop("threads"), options.pop("memory_bytes")
    if options["name"]:
        check_machine_name(f"{options['name']}-{pnodes}")
    listen = parse_listen(listen)
    ports = None if pnode_ports is None else parse_pnode_ports(pnode_ports, pnodes, listen)
    loopback = listen.startswith(LOOPBACK)
    if orchestrators > 1 and (charter is not None or not loopback):
        option = "--charter" if loopback else f"--listen {listen}"
        raise UsageError(
            f"{option}: `dcnr up` starts one orchestrator of a community. Start further ones with "
            "`dcnr orchestrator`, after adding their keys to the charter"
        )
    gateway = _Gateway(http, access, folder / "gateway")
    local = LocalNetwork(
        folder,
        pnodes,
        threads=threads,
        memory_bytes=memory_bytes,
        store=store,
        on_start=report_start,
        gateway=gateway.arguments,
        metrics=metrics_of_children(metrics, folder, orchestrators + pnodes),
        orchestrator_setup=OrchestratorSetup(
            count=orchestrators,
            mirror=mirror,
            charter=charter,
            listen=listen,
            upnp=upnp,
            split_for_speed=split_for_speed,
            data_from=",".join(parse_hosts(data_from)),
        ),
        pnode_setup=PNodeSetup(
            **options,
            arguments=as_arguments(**flags),
            listen=None if ports is None else f"{'127.0.0.1' if loopback else '0.0.0.0'}:{ports[0]}-{ports[-1]}",
        ),
        fault_setup=FaultSetup(cuttable=cuttable),
    )
    files.make_private_folder(folder)
    gateway.open_keys()
    if charter is not None or not loopback:
        advise_founder(folder)
    if detach:
        detach_network(context)
        gateway.announce()
        return
    sync_folder(folder)  # Warns of what the file system lacks. The children only log it.
    with up_note("", folder), local as net, up_note(net.address, folder):
        print_network(net, threads, store)
        if not loopback:
            say("others can join it:  dcnr invite")
        elif charter is not None:
            say(f"PNodes of this machine can join it at {listen}:  dcnr invite")
        for child in net.gateways:
            gateway.announce(child.address)
        say("try:  dcnr nodes   |   dcnr train FILE --data PATH --steps N   |   dcnr chat   |   Ctrl-C stops all")
        restarter = Restarter(net, warn)
        while True:
            threading.Event().wait(WATCH_S)
            for child in (*net.orchestrators, *net.pnodes):
                report_log(child)
            restarter.poll(time.monotonic())


def _refuse_if_running(home: Path) -> None:
    if running := next((note for note in every_network() if note.home == home.resolve()), None):
        place = f"with its network at {running.address}" if running.address else "and is starting its network"
        raise Unavailable(
            f"`dcnr up` already runs on this machine (process {running.pid}), {place}: use that, or start another one "
            "with --home FOLDER --listen 127.0.0.1:PORT"
        )


def _end(number: int) -> None:
    raise typer.Exit(0)  # An orderly stop by a service manager.
