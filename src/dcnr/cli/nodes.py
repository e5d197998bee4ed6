"""``dcnr nodes``: the PNodes of a network."""

from __future__ import annotations

import json as json_module
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli import pnode_argument
from dcnr.cli.connection import open_client
from dcnr.cli.layers import has_subcommand
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.guests import owners_of, standing, with_owner
from dcnr.cli.show.health import print_disks
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.nodes import gpu_of, group_of, node_state, serving_gpu_of, upload_speed
from dcnr.cli.show.output import Verbose, moment, print_json, print_table, printable, say, size, warn
from dcnr.cli.trust import find_subject, is_operator
from dcnr.errors import UsageError

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.protocol.messages import NodeInfo

app = typer.Typer(invoke_without_command=True)

PeerArgument = Annotated[str, typer.Argument(help=f"{pnode_argument.HELP}.")]


@app.callback()
def nodes(
    context: typer.Context,
    credit: Annotated[
        bool,
        typer.Option(
            "--credit", help="Show credit instead: the validated work of every PNode that has ever taken part."
        ),
    ] = False,
    export: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="With --credit: also write the signed ledger entries, so that others can check it."
        ),
    ] = None,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """List the PNodes, or drain, propose or block one. It shows their states, versions and disks; --verbose adds their addresses and resources.

    States: green (responds), yellow (silent for a moment), unreachable (connected, but clients cannot reach it), gone (lost or ended), leaving (hands over its VNodes), paused (by its
    volunteer or their limits), distrusted (gets no inference requests, because a trusted PNode has contradicted it), quarantined (gets no
    work, because its results were wrong), excluded (by `dcnr nodes block` or `dcnr invite revoke --members`).
    In a community, also shows whether they are trusted (`dcnr trust`), and otherwise a member's or a guest's.
    Producers and governors see the names of their owners.
    """
    if has_subcommand(context):
        return
    if export is not None and not credit:
        raise UsageError("--export writes the credit of the PNodes: add --credit")
    from dcnr.community.membership.health import UNREACHABLE_ADVICE
    from dcnr.community.membership.names import Names, name_of
    from dcnr.community.membership.reachability import in_words
    from dcnr.protocol.messages.heartbeats import describe_replica

    with open_client(network) as net:
        if credit:
            _credit(net, export, json=json)
            return
        infos = net.nodes()
        owners = owners_of(net, infos)
        present = [info for info in infos if info.colour != "gone" and not info.excluded]
        none_trusted = bool(present) and all(info.untrusted for info in present) and not json
        may_certify = none_trusted and is_operator(net)
        slower = [] if json else _slower_sessions(net, infos)
    if json:
        for info in infos:
            print_json(
                {
                    "peer": info.descriptor.peer,
                    "name": name_of(info),
                    "addresses": info.descriptor.addresses,
                    "colour": info.colour,
                    "route_problem": info.route_problem,
                    "leaving": info.leaving,
                    "paused": info.paused,
                    "quarantine": info.quarantine,
                    "quarantine_s": info.quarantine_s,
                    "distrust": info.distrust,
                    "distrust_s": info.distrust_s,
                    "silent_s": info.silent_s,
                    "cores": info.capabilities.cores,
                    "threads": info.capabilities.threads,
                    "memory_bytes": info.capabilities.memory_bytes,
                    "member_bytes": info.capabilities.member_bytes,
                    "member_threads": info.capabilities.member_threads,
                    "memory_free_bytes": info.memory_free_bytes,
                    "gflops": info.capabilities.gflops,
                    "kernel_gflops": info.capabilities.kernel_gflops or None,
                    "upload_bytes_per_s": info.upload_bytes_per_s or None,
                    "upload_source": info.upload_source,
                    "numeric_class": info.capabilities.numeric_class,
                    "class_facts": info.capabilities.class_facts,
                    "portable_class": info.capabilities.portable_class or None,
                    "gpu": info.capabilities.accelerator or None,
                    "gpu_gflops": info.capabilities.accelerator_gflops,
                    "gpu_memory_bytes": info.capabilities.accelerator_bytes,
                    "vnodes": info.vnodes,
                    "tasks_done": info.tasks_done,
                    "servings": [asdict(serving) for serving in info.servings if not serving.is_auditor],
                    "auditing": [asdict(serving) for serving in info.servings if serving.is_auditor],
                    "responses_reported": info.responses_reported,
                    "responses_checked": info.responses_checked,
                    "responses_wrong": info.responses_wrong,
                    "contributions": [asdict(contribution) for contribution in info.contributions],
                    "trusted": not info.untrusted,
                    "standing": standing(info),
                    "owner": owners.get(info.descriptor.peer),
                    "excluded": info.excluded,
                    "operator": info.operator,
                    "version": info.capabilities.version or None,
                    "disk": None if info.disk is None else asdict(info.disk),
                }
            )
        return
    if not infos:
        warn("No PNode is connected. `dcnr up`, `dcnr pnode` and `dcnr join` start some.")
    community = any(info.untrusted or info.operator for info in infos)
    names = Names(infos, ids=Verbose.on)
    print_table(
        (
            *("pnode", "name", "state", "vnodes"),
            *(("whose",) if community else ()),
            *("address", "threads", "memory free", "GFLOP/s", "class", "tasks"),
        ),
        (
            (
                info.descriptor.peer,
                name_of(info),
                node_state(info),
                len(info.vnodes),
                *((with_owner(standing(info), owners.get(info.descriptor.peer, "")),) if community else ()),
                in_words(info.descriptor.addresses),
                info.capabilities.threads,
                size(info.memory_free_bytes),
                f"{info.capabilities.int8_gflops:.0f}",
                info.capabilities.numeric_class[:8],
                info.tasks_done,
            )
            for info in infos
        ),
        brief=5 if community else 4,
    )
    print_disks(present, names)
    if none_trusted:
        if absent := [name_of(info) for info in infos if not (info.untrusted or info.excluded)]:
            advice = f"Switch on {printable(' or '.join(absent))}."
        elif may_certify:
            advice = "Certify a PNode of your own:  dcnr trust issue PNODE"
        else:
            advice = "An operator of the community can certify one."
        warn(f"No PNode is trusted and connected, so nothing trains, and machines only answer their owners. {advice}")

    def remark(text: str) -> None:
        say(printable(names.in_text(text)))

    computing = Counter(part.session for info in infos for part in info.contributions if part.computes)
    for session, count in computing.items():
        say(f"{count} PNode{'s compute' if count > 1 else ' computes'} microbatches of session {session[:8]}")
        if updaters := [i.descriptor.peer for i in infos if any(entry.startswith(session) for entry in i.vnodes)]:
            how = "each update its weights" if len(updaters) > 1 else "updates its weights alone"
            remark(f"  {' and '.join(f'PNode {peer}' for peer in updaters)} {how}")
        for part in (part for info in infos for part in info.contributions if part.session == session):
            if part.second_updater:
                remark(f"  {part.second_updater}")
    for advice in slower:
        say(advice)
    for info in present:
        if gpu := gpu_of(info):
            remark(f"PNode {info.descriptor.peer} has a GPU for sessions with --exact mixed: {gpu}")
        if gpu := serving_gpu_of(info):
            remark(f"PNode {info.descriptor.peer} has a GPU for serving: {gpu}")
        if info.upload_source and Verbose.on:
            remark(f"PNode {info.descriptor.peer} sends {upload_speed(info)}")
    for info in infos:
        if group := group_of(info):
            remark(f"PNode {info.descriptor.peer} is {group}")
        if info.route_problem:
            remark(f"Clients cannot reach PNode {info.descriptor.peer}: {info.route_problem}. {UNREACHABLE_ADVICE}")
        for serving in info.servings:
            if serving.is_auditor or serving.state != "ready" or not info.route_problem:
                remark(f"PNode {info.descriptor.peer} is {describe_replica(serving)}")
        if info.responses_reported:
            checked = f"{info.responses_checked:,} of {info.responses_reported:,}"
            wrong = f", which found {info.responses_wrong:,} wrong" if info.responses_wrong else ""
            remark(f"PNode {info.descriptor.peer}: {checked} responses were checked by an audit{wrong}")
        for part in info.contributions:
            if not part.computes:
                remark(
                    f"PNode {info.descriptor.peer} computes no microbatches of session {part.session[:8]}: {part.state}"
                )
        if info.quarantine and not info.excluded:
            until = moment(time.time() + info.quarantine_s)
            remark(f"PNode {info.descriptor.peer} gets no work until {until}: {info.quarantine}")
        elif info.distrust and not info.excluded:
            until = moment(time.time() + info.distrust_s)
            remark(f"PNode {info.descriptor.peer} gets no inference requests until {until}: {info.distrust}")
            remark(
                f"Evidence against PNode {info.descriptor.peer} needs a second auditor with free memory, and for a ballot also the end of its vote"
            )


def _slower_sessions(net: Client, infos: Sequence[NodeInfo]) -> list[str]:
    """Returns the advice for each running session that would be faster with ``--exact mixed``."""
    from dcnr.cli.planning.candidates import usable
    from dcnr.cli.planning.remarks import mixed_remark
    from dcnr.orchestrator.placement.numeric_classes import are_alike

    if are_alike(usable(infos)):
        return []
    running = (run for run in net.sessions() if run.state == "running")
    return [advice for run in running if (advice := mixed_remark(net, run))]


def _credit(net: Client, export: Path | None, *, json: bool) -> None:
    from dcnr.cli.show.credit import print_credits
    from dcnr.community.membership.names import names_by_id

    ledger, names = net.credit(entries=export is not None), names_by_id(net.nodes())
    if export is not None:
        content = {
            "community": ledger.community,
            "charters": [json_module.loads(charter) for charter in ledger.charters],
            "ledger": [json_module.loads(entry) for entry in ledger.entries],
        }
        export.write_bytes((json_module.dumps(content, indent=1, ensure_ascii=False) + "\n").encode())
        warn(f"wrote {export}")
    if json:
        print_json(*(asdict(one) | {"name": names.get(one.peer)} for one in ledger.credits))
        return
    if not ledger.credits:
        warn("Nothing has been credited yet: a PNode gets credit for steps that are settled, which takes a minute.")
    print_credits(ledger.credits, names)


@app.command("drain")
def drain(
    peer: PeerArgument,
    undo: Annotated[bool, typer.Option("--undo", help="Make the PNode available again.")] = False,
    network: NetworkOption = None,
) -> None:
    """Move the VNodes of a PNode to others after the current step. It gets no new ones until it restarts, or until
    --undo."""
    from dcnr.community.membership.names import Names

    with open_client(network) as net:
        before = {info.descriptor.peer: info for info in net.nodes()}
        peer_id = net.drain(pnode_argument.named_id(peer, list(before.values())), not undo)
    name = Names(before.values(), ids=True).of(peer_id[:12])
    say(_drained(before.get(peer_id), name, undo=undo))


@app.command("propose")
def propose(
    peer: PeerArgument,
    person: Annotated[str, typer.Argument(metavar="NAME", help="The confirmed person who may own the machine.")],
    network: NetworkOption = None,
) -> None:
    """Ask a person whether a machine is hers. Once she accepts it on her page, it reads what she may, and helps with the community's data."""
    from dcnr.community.membership.names import Names

    with open_client(network) as net:
        infos = net.nodes()
        peer_id = find_subject(peer, infos)
        net.propose_machine(peer_id, person)
    name = Names(infos, ids=True).of(peer_id[:12])
    say(f"PNode {name} is proposed to {person}, who accepts it under Menu › Lend a computer")


@app.command("block")
def block(
    peer: PeerArgument,
    undo: Annotated[bool, typer.Option("--undo", help="Admit the PNode again.")] = False,
    network: NetworkOption = None,
) -> None:
    """Exclude a PNode from the community. Its connections end, no member accepts it any more, and its invite admits nobody else."""
    from dcnr.community.membership.names import Names

    with open_client(network) as net:
        infos = net.nodes()
        peer_id = net.block(pnode_argument.named_id(peer, infos), not undo)
        name = Names(infos, ids=True).of(peer_id[:12])
        say(f"PNode {name} is {'admitted again' if undo else 'excluded: its VNodes are placed elsewhere'}")
        if not undo:
            warn("Its invite admits no further machine. Other volunteers need a new one:  dcnr invite")
        tell_mirrored(net, "community")


def _drained(before: NodeInfo | None, name: str, *, undo: bool) -> str:
    """Returns the message of ``dcnr nodes drain``, given the PNode's state ``before`` the command."""
    leaving, held = (before.leaving, len(before.vnodes)) if before is not None else (False, 0)
    if undo:
        return f"PNode {name} is available again" if leaving else f"PNode {name} was not drained: it is available"
    if not leaving:
        return f"draining PNode {name}: its VNodes move if other PNodes have room for them (see `dcnr nodes`)"
    if not held:
        return f"PNode {name} is already drained: it hosts nothing"
    return f"PNode {name} is already being drained: it hosts {held} VNodes until other PNodes have room for them"
