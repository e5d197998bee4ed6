"""``dcnr chaos``: injects real faults into the processes of a running ``dcnr up`` and checks that a session survives them.

``chaos_plan`` draws the faults, ``chaos_run`` injects them and follows the session, and ``chaos_report`` evaluates the result.
"""

from __future__ import annotations

import os
import secrets
import shutil
import tempfile
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.installation import extra_command, require_torch
from dcnr.cli.gateway import has_packages
from dcnr.cli.options import JsonOption
from dcnr.cli.show.output import EXIT_FAILURE, print_json, print_table, say, warn
from dcnr.devtools.faults.chaos_plan import faults, parse_duration, parse_kinds, windows
from dcnr.errors import DCNRError, Unavailable, UsageError

if TYPE_CHECKING:
    from dcnr.devtools.faults.chaos_report import Report

WINDOWS = 2
"""Number of step ranges between two checkpoints that ``dcnr chaos`` recomputes and compares, in addition to the last one."""


def chaos(
    session: Annotated[
        str | None, typer.Option(metavar="ID", help="The session to watch: its id, or the beginning of its id.")
    ] = None,
    lasting: Annotated[
        str | None,
        typer.Option(
            "--for",
            envvar="DCNR_CHAOS_FOR",
            metavar="DURATION",
            help="How long to inject faults, such as 90s or 1h. Default: 5m.",
        ),
    ] = None,
    kill_every: Annotated[
        str | None, typer.Option(metavar="DURATION", help="Average time between faults. Default: 20s.")
    ] = None,
    seed: Annotated[int | None, typer.Option(help="The same seed gives the same faults. Default: random.")] = None,
    kinds: Annotated[
        str | None,
        typer.Option(
            "--faults",
            envvar="DCNR_CHAOS_FAULTS",
            metavar="KIND,...",
            help="Any of kill, stop, restart, partition. Default: all that are possible; partition needs `dcnr up --cuttable`.",
        ),
    ] = None,
    soak: Annotated[
        bool,
        typer.Option(
            "--soak",
            help="Instead of a session, test a temporary community with standbys while people use it. Needs nginx. "
            "The defaults are then --for 2h --kill-every 50s.",
        ),
    ] = False,
    routers: Annotated[
        bool,
        typer.Option(
            "--routers",
            help="With --soak: put each PNode behind a NAT router, whose address changes too. Needs Linux, root, ip and nft.",
        ),
    ] = False,
    json: JsonOption = False,
) -> None:
    """Inject faults into a running network, and check a session.

    Random processes of this machine's `dcnr up` are killed, stopped, restarted and cut off: PNodes, and the orchestrator
    that owns the session. At the end, random ranges of steps are recomputed in one process and compared bit by bit. Exits
    with 0 only if the session continued after every fault, no step was lost, and every bit is equal.
    """
    # Do this before gRPC is loaded, because this process starts others later.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    from dcnr.cli.connection import running_networks, warn_of_several
    from dcnr.cli.verification.session import recompute
    from dcnr.client.wiring import connect
    from dcnr.devtools.faults.chaos_report import COLUMNS
    from dcnr.devtools.faults.chaos_run import ChaosRun, fault_injector, read_processes
    from dcnr.runtime.local.forks import FORK_SERVERS

    if lasting is None:
        lasting = "2h" if soak else "5m"
    if kill_every is None:
        kill_every = "50s" if soak else "20s"
    for_s, every_s = parse_duration("--for", lasting), parse_duration("--kill-every", kill_every)
    seed = secrets.randbelow(1 << 32) if seed is None else seed
    if soak and session is None and kinds is None:
        _soak(for_s, every_s, seed, routers=routers, json=json)
        return
    if routers and not soak:
        raise UsageError("--routers is an option of the soak test: add --soak")
    if soak or session is None:
        raise UsageError("give either --session ID, or --soak without --session and --faults")
    running = running_networks()
    if not running:
        raise Unavailable("`dcnr up` is not running on this machine; chaos only affects processes of that network")
    warn_of_several(running)
    note = running[0]
    processes = read_processes(note.home, note.pid)
    names = [*(pnode.name for pnode in processes.pnodes), "the owner"]
    chosen = parse_kinds(kinds, cuttable=bool(processes.switch))
    planned = faults(seed, for_s=for_s, every_s=every_s, kinds=chosen, victims=len(names))
    if every_s > for_s or not planned:
        raise UsageError(
            f"--kill-every {kill_every} is too long for --for {lasting}: no fault would happen in time (seed {seed}). "
            f"The first fault comes after {0.5 * every_s:g} to {1.5 * every_s:g} s"
        )
    echo = (lambda line: None) if json else say
    owners = " or ".join(orchestrator.name for orchestrator in processes.orchestrators)
    with connect(note.address) as net, fault_injector(note.home, note.pid) as injector:
        run = net.session(session)
        chaos_run = ChaosRun(net, run, injector, planned, echo)
        echo(f"seed {seed}: {len(planned)} faults in {for_s:g} s among {', '.join(names)} of the session ({owners})")
        for fault in planned:
            echo(f"  at {fault.at_s:6.1f} s  {names[fault.victim]}: {fault.what}")
        chaos_run.run(for_s, windows(seed, for_s=for_s, count=WINDOWS))
        report = chaos_run.report
        if not json:  # Print the table first, because recomputing takes long.
            print_table(COLUMNS, report.table())
        with FORK_SERVERS.hold():  # One process loads torch for all ranges.
            for recorded in chaos_run.recorded:
                echo(f"recomputing steps {recorded.base_step + 1} to {recorded.last_step} in one process")
                try:
                    report.verdicts.append(recompute(net.address, recorded))
                except DCNRError as error:
                    report.problems.append(f"steps {recorded.base_step + 1} to {recorded.last_step}: {error}")
    show(report, {"session": run.id, "seed": seed, "plan": [fault.to_json() for fault in planned]}, json)


def _soak(for_s: float, every_s: float, seed: int, *, routers: bool, json: bool) -> None:
    from dcnr.devtools import namespaces
    from dcnr.devtools.faults import soak_report
    from dcnr.devtools.faults.soak import Soak
    from dcnr.devtools.faults.soak_community import Homes, SoakCommunity

    require_torch("the soak test")
    if (nginx := shutil.which("nginx") or shutil.which("/usr/sbin/nginx")) is None or not has_packages():
        raise Unavailable(
            f"--soak needs the proxy nginx on the PATH (`apt install nginx`), and `{extra_command('http')}`"
        )
    if routers and (reason := namespaces.missing()):
        raise Unavailable(f"--routers cannot be used here: {reason}")
    folder = Path(tempfile.mkdtemp(prefix="dcnr-soak-"))
    os.environ["XDG_STATE_HOME"] = str(folder)  # The user's own key stays out of this community.
    warn(f"seed {seed}; the logs, the homes and soak.jsonl are in {folder}, which stays until you delete it")
    with suppress(KeyboardInterrupt, SystemExit), ExitStack() as stack:  # An interrupted run has a report, too.
        homes = None
        if routers:
            homes = Homes(stack.enter_context(namespaces.Internet(namespaces.Host)))
            stack.enter_context(homes.server.entered())
        Soak(SoakCommunity(folder, nginx, homes), seed, every_s).run(for_s)
    report = {"seed": seed} | soak_report.summarize(folder / "soak.jsonl")
    (print_json if json else soak_report.show)(report)
    if not report["passed"]:
        raise typer.Exit(EXIT_FAILURE)


def show(report: Report, head: dict[str, Any], json: bool) -> None:
    """Print the result of ``dcnr chaos``. Raises :class:`typer.Exit` if any check has failed."""
    complaints = list(report.complaints())
    if json:
        print_json(head | report.to_json())
    else:
        for verdict in report.verdicts:
            judged = "equal, bit by bit" if verdict.equal else "DIFFERENT"
            say(f"steps {verdict.base_step + 1} to {verdict.last_step}: {judged} ({verdict.sha256_network[:16]})")
        for complaint in complaints:
            say(f"FAILED: {complaint}")
        if not complaints:
            say(f"step {report.step}: the session continued after every fault, no step was lost, every bit is equal")
    if complaints:
        raise typer.Exit(EXIT_FAILURE)
