"""``dcnr nodes``: the PNodes of a network."""

from __future__ import annotations

import json as json_module
from collections.abc import Iterable, Sequence
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli import pnode_argument
from dcnr.cli.connection import open_client
from dcnr.cli.layers import has_subcommand
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.guests import owners_of
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.nodes import lacks_trusted, node_facts, print_nodes
from dcnr.cli.show.output import print_json, say, warn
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
    """List the PNodes, or drain, propose or block one. It shows their states, versions and disks; --verbose adds their
    addresses and resources.

    States: green (responds), yellow (silent for a moment), unreachable (connected, but clients cannot reach it), gone
    (lost or ended), leaving (hands over its VNodes), paused (by its volunteer or their limits), distrusted (gets no
    inference requests, because a trusted PNode has contradicted it), quarantined (gets no work, because its results
    were wrong), excluded (by `dcnr nodes block` or `dcnr invite revoke --members`). In a community, also shows whether
    they are trusted (`dcnr trust`), and otherwise a member's or a guest's. Producers and governors see the names of
    their owners.
    """
    if has_subcommand(context):
        return
    if export is not None and not credit:
        raise UsageError("--export writes the credit of the PNodes: add --credit")
    with open_client(network) as net:
        if credit:
            _credit(net, export, json=json)
            return
        infos = net.nodes()
        owners = owners_of(net, infos)
        if json:
            print_json(*(node_facts(info, owners.get(info.descriptor.peer)) for info in infos))
            return
        may_certify = lacks_trusted(infos) and is_operator(net)
        slower = _slower_sessions(net, infos)
    print_nodes(infos, owners, slower, may_certify)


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
        print_json(*(asdict(credit) | {"name": names.get(credit.peer)} for credit in ledger.credits))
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
    with open_client(network) as net:
        before = {info.descriptor.peer: info for info in net.nodes()}
        peer_id = net.drain(pnode_argument.named_id(peer, list(before.values())), not undo)
    say(_drained(before.get(peer_id), _named(peer_id, before.values()), undo=undo))


@app.command("propose")
def propose(
    peer: PeerArgument,
    person: Annotated[str, typer.Argument(metavar="NAME", help="The confirmed person who may own the machine.")],
    network: NetworkOption = None,
) -> None:
    """Ask a person whether a machine is hers. Once she accepts it on her page, it reads what she may, and
    helps with the community's data."""
    with open_client(network) as net:
        infos = net.nodes()
        peer_id = find_subject(peer, infos)
        net.propose_machine(peer_id, person)
    say(f"PNode {_named(peer_id, infos)} is proposed to {person}, who accepts it under Menu › Lend a computer")


@app.command("block")
def block(
    peer: PeerArgument,
    undo: Annotated[bool, typer.Option("--undo", help="Admit the PNode again.")] = False,
    network: NetworkOption = None,
) -> None:
    """Exclude a PNode from the community. Its connections end, no member accepts it any more, and its invite
    admits nobody else."""
    with open_client(network) as net:
        infos = net.nodes()
        peer_id = net.block(pnode_argument.named_id(peer, infos), not undo)
        outcome = "admitted again" if undo else "excluded: its VNodes are placed elsewhere"
        say(f"PNode {_named(peer_id, infos)} is {outcome}")
        if not undo:
            warn("Its invite admits no further machine. Other volunteers need a new one:  dcnr invite")
        tell_mirrored(net, "community")


def _named(peer: str, infos: Iterable[NodeInfo]) -> str:
    from dcnr.community.membership.names import Names

    return Names(infos, ids=True).of(peer[:12])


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
