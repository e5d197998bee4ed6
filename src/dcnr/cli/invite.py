"""``dcnr invite``: invites to a community."""

from __future__ import annotations

import shlex
import sys
from json import loads
from pathlib import Path
from typing import TYPE_CHECKING, Annotated
from urllib.parse import urlsplit

import typer

from dcnr.base.platform.shell import quote, quote_powershell
from dcnr.cli.connection import open_client
from dcnr.cli.invite_copy import CONTENTS, CopyGrant, warn_of_lasting_copy
from dcnr.cli.layers import has_subcommand
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.invitations import print_invitations, print_qr_code
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.nodes import node_state
from dcnr.cli.show.output import moment, print_json, print_table, say, warn
from dcnr.cli.show.standbys import reachability_warnings, warn_of
from dcnr.cli.trust import DAY_S, Operator
from dcnr.community.membership.invite import Invite, invite_id, is_invite, parse_invite
from dcnr.community.membership.reachability import is_private
from dcnr.community.trust.expiry import VALID_DAYS
from dcnr.errors import Unavailable, UnknownName, UsageError
from dcnr.gateway.links import invite_addresses
from dcnr.runtime.home.addresses import is_local, parse_listen

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

app = typer.Typer(invoke_without_command=True)


@app.callback()
def invite(
    context: typer.Context,
    uses: Annotated[int, typer.Option(min=1, max=1000, help="Number of machines that can join.")] = 10,
    days: Annotated[float, typer.Option(min=0.001, max=36500.0, help="Days for which the invite is valid.")] = 7.0,
    address: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT,...", help="Public addresses to put in the invite, instead of the orchestrator's own."
        ),
    ] = None,
    trusted: Annotated[
        bool,
        typer.Option(
            "--trusted",
            help="For your own machines, if you are an operator: the community trusts those that join by it, "
            f"for {VALID_DAYS} days or as long as the invite is valid. `dcnr trust issue` renews that.",
        ),
    ] = False,
    copy: Annotated[
        bool,
        typer.Option(
            "--copy",
            help="For one machine, if you are a governor: it also keeps a copy of the whole store. This adds a standby to the charter.",
        ),
    ] = False,
    person: Annotated[
        str,
        typer.Option(
            "--for",
            metavar="NAME",
            help="Propose the machines that join to this person, and credit her with their work. `dcnr people add` comes first.",
        ),
    ] = "",
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Print an invite for `dcnr join`, or manage invites. On a terminal, the invite is also shown as a QR code."""
    if has_subcommand(context):
        return
    given = tuple(parse_listen(part.strip(), "--address") for part in address.split(",")) if address else ()
    if copy:
        source = context.get_parameter_source("uses")
        if uses != 1 and source is not None and source.name == "COMMANDLINE":
            raise UsageError(f"--copy is for one machine, found --uses {uses}: make one such invite for each")
        uses = 1
    with open_client(network) as net:
        operator = Operator(net) if trusted else None
        grant = CopyGrant(net) if copy else None
        created = net.invite(uses, days * DAY_S) if grant is None else grant.invite(days * DAY_S)
        try:
            if person:
                net.tie_invite(person, created.invite)
        except UnknownName as error:
            net.revoke_invite(created.invite, False)
            raise UnknownName(f"{error}. Add the person first:  dcnr people add {quote(person)}") from error
        until_unix_s = 0 if operator is None else operator.certify(created.invite, max(days, VALID_DAYS))
        if grant is not None:
            grant.propose()
        status = net.status()
        addresses = invite_addresses(created.addresses, status, () if given else _server_urls(net), given)
        warn_of(reachability_warnings(status))
    standbys = [address for standby in status.standbys for address in standby.direct]
    issued = Invite(community=created.community, addresses=addresses, join_key=created.join_key)
    text = str(issued)
    if json:
        fields = {"invite": text, "id": created.invite, "uses": uses, "days": days, "trusted": trusted}
        print_json(fields if grant is None else fields | {"standby": grant.standby})
        return
    say(text)
    print_qr_code(text)
    warn(f"For {uses} machine{'s' if uses != 1 else ''}, valid for {days:g} day{'s' if days != 1 else ''}.")
    # Standard error often goes to a log, which must not get the invite's key.
    shown = text if sys.stderr.isatty() else "INVITE"
    if not given and all(map(is_local, issued.addresses)):
        warn(
            f"Its address is a loopback address, so only this machine can use it:  dcnr join '{shown}'\n"
            "For other machines, start the orchestrator with --listen 0.0.0.0:50050."
        )
    elif copy:
        warn(f"The machine that is to keep the copy needs DCNR, and runs:  dcnr service install join '{shown}'")
    else:
        warn("\n".join(volunteer_lines(shown, Path(sys.prefix))))
    if shown != text or given or not all(map(is_local, issued.addresses)):
        warn("INVITE stands for the invite, which begins with dcnr://.")
    if copy:
        warn(f"Whoever uses it first can read {CONTENTS}. A machine that has joined already can use it too.")
    if person:
        warn(f"A machine that joins with it becomes {person}'s once she accepts it under Menu › Lend a computer.")
    elif not trusted and not copy:
        warn(
            "They join as guests, and only help with public data. A member's page has the command for her own machine."
        )
    warn(f"To end it:  dcnr invite revoke {created.invite}")
    if trusted:
        renewal = f"dcnr trust issue {created.invite} --days {max(days, VALID_DAYS):g}"
        warn(f"Trusted until {moment(until_unix_s)}. To renew that:  {renewal}")
    if given and all(map(is_local, given)):
        warn(
            "warning: an orchestrator that listens on 0.0.0.0 keeps its loopback address for local commands, and nobody can join "
            "there. Leave out --address, also for a PNode on this machine"
        )
    elif all(is_private(address) for address in addresses if address not in standbys):
        port = issued.addresses[0].rpartition(":")[2]
        warn(
            f"Only machines in your local network can use it. For others, start the orchestrator with --upnp (its log says why if "
            f"that does not help), or let your router forward port {port} to this machine and give the router's outer address:  dcnr invite --address HOST:{port}"
        )


def _server_urls(net: Client) -> tuple[str, ...]:
    """Returns the URLs of the community's servers. An orchestrator whose start is slow issues invites before it knows them."""
    try:
        return net.server_urls()
    except Unavailable as error:
        warn(f"warning: if the community has a second server that is off, the invite lacks it: {error}")
        return ()


def volunteer_lines(invite: str, environment: Path) -> list[str]:
    """Returns the instructions for a volunteer. They name the installer, and the URL from which DCNR was installed into ``environment``,
    without credentials, or else a wheel."""
    from importlib.metadata import version
    from urllib.request import url2pathname

    package, current = Path(__file__).resolve().parents[1], environment.with_name("current")
    # In a checkout, the package has only links to the installers, and on Windows only their text.
    installer = next(package.parents[1].glob("tools/install"), package / "install")
    if (current / "source").is_file():  # An upgrade deletes the environment, and keeps this link.
        # The installer of 0.3.0 leaves a copy of itself there, so the one in the package may be newer.
        installer = next(current.glob("lib/*/site-packages/dcnr/install"), current / "install")
        environment = current
    origin, files = _origin(environment), f"the file {installer}"
    url = urlsplit(origin)
    kept = next(environment.glob("dcnr-*.whl"), None)
    if url.hostname and "file" not in url.scheme:
        place = url.netloc if "ssh" in url.scheme else url.netloc.rpartition("@")[2]
        source = url._replace(netloc=place, query="").geturl()
    else:
        source = f"dcnr-{version('dcnr')}-py3-none-any.whl"
        local = Path(url2pathname(url.path) if "file" in url.scheme else origin)
        if wheel := next((path for path in (kept, local) if path and path.is_file()), None):
            source, files = wheel.name, f"{files} and the wheel {wheel}"
        elif origin and local.is_dir():
            files += f" and the wheel {source} (`pip wheel --no-deps {quote(str(local))}` makes it)"
        else:
            files += f" and the wheel {source}, from which you have installed DCNR"
    windows_source, windows_files = source, f"{installer}.ps1 instead of install"
    if kept and source.startswith("git+"):  # Windows comes without git.
        windows_source, windows_files = kept.name, f"{windows_files}, and the wheel {kept}"
    return [
        f"Give each volunteer {files}. In the folder with the download, they type:",
        f"  sh install {shlex.quote(source)}",
        f"  ~/.local/bin/dcnr service install join '{invite}'",
        f"For Windows, give them {windows_files}. In PowerShell, they type:",
        f"  powershell -ExecutionPolicy Bypass -File install.ps1 {quote_powershell(windows_source)}",
        rf"""  & "$env:LOCALAPPDATA\dcnr\program\bin\dcnr.exe" service install join '{invite}'""",
        "For other training than LoRA on quantized weights, the installer needs --extras pnode, or -Extras pnode on Windows.\n"
        "Where DCNR is installed, this takes part until Ctrl-C:  dcnr join 'INVITE'",
    ]


def _origin(environment: Path) -> str:
    """Returns the path or URL from which DCNR was installed, as ``tools/install`` or pip (PEP 610) has recorded it; '' = unknown."""
    from importlib.metadata import distribution

    if (environment / "source").is_file():
        return (environment / "source").read_text("utf-8").strip()
    recorded = loads(distribution("dcnr").read_text("direct_url.json") or "{}")
    url: str = recorded.get("url", "")
    git = recorded.get("vcs_info")
    if git and not url.startswith("file:"):
        return f"git+{url}@{git['commit_id']}"
    return url


@app.command("list")
def list_all(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the invites and how many machines have joined with each."""
    with open_client(network) as net:
        known = net.invites()
    print_invitations({one.invite: one for one in known.invites}, known.unix_s, "machines", json)
    if not known.invites and not json:
        warn("There is no invite yet: `dcnr invite` makes one.")


@app.command("show")
def show(
    invite: Annotated[
        str, typer.Argument(help="The id of the invite, or its beginning, as shown by `dcnr invite list`.")
    ],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """List the machines that have joined with an invite."""
    from dcnr.community.membership.names import names_by_id

    with open_client(network) as net:
        (info,) = net.invites(invite).invites
        known = {node.descriptor.peer: node for node in net.nodes()}
    states = {peer: node_state(known[peer]) if peer in known else "not connected" for peer in info.machines}
    names = names_by_id(known.values())
    if json:
        for peer, state in states.items():
            print_json({"peer": peer, "name": names.get(peer), "state": state})
    elif states:
        print_table(
            ("machine", "name", "state"), ((peer, names.get(peer, "-"), state) for peer, state in states.items())
        )
    else:
        warn("No machine has joined by this invite.")


@app.command("revoke")
def revoke(
    invite: Annotated[str, typer.Argument(help="The invite, or its id, which `dcnr invite list` shows.")],
    members: Annotated[bool, typer.Option("--members", help="Also exclude the machines that joined by it.")] = False,
    network: NetworkOption = None,
) -> None:
    """Revoke an invite, so that nobody else can join with it."""
    if is_invite(invite):
        join_key = parse_invite(invite).join_key
        if not join_key:
            raise UsageError("this invite only says where the community is: there is nothing to revoke")
        invite = invite_id(join_key)
    with open_client(network) as net:
        (info,) = net.invites(invite).invites
        invite, joined = info.invite, info.joined
        net.revoke_invite(invite, members)
        say(f"invite {invite} is revoked" + (", and the machines that joined by it are excluded" if members else ""))
        tell_mirrored(net, "community")
        if not members:
            warn_of_lasting_copy(net, info)
    if joined and not members:
        warn(
            f"{joined} machine{'s' if joined != 1 else ''} joined by it and can stay. To exclude them too:  dcnr invite revoke {invite} --members"
        )
