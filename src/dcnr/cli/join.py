"""The commands for volunteers: ``dcnr join``, ``dcnr pause`` and ``dcnr leave``."""

from __future__ import annotations

import os
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.limits import LIMITS
from dcnr.base.platform import processes
from dcnr.base.platform.durable import remove
from dcnr.cli.flags import PNODE, headings, pnode_flags, pnode_keywords, spelled
from dcnr.cli.gateway import require_packages
from dcnr.cli.governor_key import fetch_key, say_fetched
from dcnr.cli.metrics import MetricsOption, open_metrics, parse_metrics
from dcnr.cli.misbehave import MisbehaveOption, parse_misbehaviors
from dcnr.cli.options import GroupOption, KeepAwakeOption, KeepServingOption, PNodeHomeOption
from dcnr.cli.parsing import parse_group, read_invite
from dcnr.cli.show.output import say
from dcnr.community.membership.invite import Invite
from dcnr.errors import LOCAL_NETWORK_PRIVACY, Unavailable, UsageError
from dcnr.runtime.home.addresses import host_of, is_local, parse_listen
from dcnr.runtime.home.home_lock import user_of
from dcnr.runtime.process.state import copy_home, joined_home

if TYPE_CHECKING:
    from dcnr.pnode.process.volunteer import DashboardOptions

_SEARCH_S = 3.0
"""Time to search the local network for communities, which answer in less than a second."""


@headings(
    {
        "Resources": "memory threads gpu device gpu_memory cache_limit up down portable low_priority",
        "This machine": "name http metrics keep_awake keep_serving misbehave defaults home",
        "Connections": "lan listen relay http_proxy",
        "Group of machines": "lead group",
    }
)
@pnode_flags(
    "join",
    remembered=True,
    threads={"help": "Threads that compute. Default: half of the cores.", "max": None},
    listen={"help": "Address that others connect to. Default: every address, from port 50051 on."},
    http_proxy={"help": "Proxy for all connections that are opened here, as http://HOST:PORT."},
    low_priority={"help": "Yield the processor to other programs, and rest while they need all of it. Default: on."},
)
def join(
    invite: Annotated[
        str | None,
        typer.Argument(
            help="The invite, as `dcnr invite` prints it, a file that has it, or - for standard input. Only needed the first time."
        ),
    ] = None,
    lan: Annotated[
        bool,
        typer.Option("--lan", help="Join the open community that is found on the local network, without an invite."),
    ] = False,
    group: GroupOption = None,
    http: Annotated[
        str | None,
        typer.Option(
            metavar="ADDR",
            help="Serve a dashboard, where you can pause this machine and change its limits. Without ADDR: 127.0.0.1:8001.",
        ),
    ] = None,
    keep_awake: KeepAwakeOption = None,
    keep_serving: KeepServingOption = None,
    metrics: MetricsOption = None,
    misbehave: MisbehaveOption = None,
    defaults: Annotated[
        bool,
        typer.Option(
            "--defaults",
            help="Forget the options of earlier starts. They apply until others are given, or '' in their place.",
        ),
    ] = False,
    home: PNodeHomeOption = None,
    **flags: Any,
) -> None:
    """Offer this machine to a community until Ctrl-C. Shows what it does, and why it waits.

    It computes VNodes: nodes of a model's graph, such as linear layers. Options that limit what it offers, and its address, are kept
    for later starts. `dcnr limits` sets further limits, also while it runs.
    """
    from dcnr.base.platform.cores import usable_cores
    from dcnr.community.membership.names import check_machine_name
    from dcnr.pnode.process import settings
    from dcnr.pnode.process.group import MEMBER_OPTIONS, run_member
    from dcnr.pnode.process.main import run_pnode
    from dcnr.runtime.home.home import community_of

    folder = home or joined_home()
    if process := user_of(folder):
        raise Unavailable(
            f"this machine already takes part: process {process} is its PNode, with home {folder}. End it before you use another invite. `dcnr pause` pauses it, "
            "`dcnr leave` ends it, and --home with another folder starts a second one"
        )
    kinds = parse_misbehaviors(misbehave)
    if lan and invite:
        raise UsageError("--lan finds a community by itself: leave out the invite")
    if group and (lan or invite):
        raise UsageError("a group machine only speaks to its leader, which joins the community: use --group alone")
    low_priority, lead = flags.pop("low_priority"), flags.pop("lead")
    given = {name: flags[name] for name in PNODE if name in flags} | {  # They are saved and shown in this order.
        "http": http,
        "keep_awake": keep_awake,
        "keep_serving": keep_serving,
        "no_low_priority": None if low_priority is None else not low_priority,
        "metrics": metrics and parse_metrics(metrics),
        "lead": "" if group and not lead else lead,
        "group": "" if invite or lan or (lead and not group) else group,
    }
    kept = settings.load(folder, forget=given if defaults else ())
    chosen = settings.merged(kept if (folder / "boot").exists() else settings.NEW_VOLUNTEER | kept, given)
    settings.parse_limits(chosen)
    check_machine_name(chosen.get("name", ""))
    options: dict[str, Any] = pnode_keywords({name: chosen.get(name) for name in (*flags, "lead")}) | {
        "threads": chosen.get("threads") or max(1, usable_cores() // 2),
        "low_priority": "no_low_priority" not in chosen,
    }
    page_at = _page_address(chosen["http"]) if "http" in chosen else ""
    # The home has the other options, and an invite may have come from standard input.
    restart_with = "join", f"--home={folder}", *(f"--misbehave={kind}" for kind in kinds)
    if "group" in chosen:
        if http:
            raise UsageError("a group machine has no dashboard: use --http at its leader")
        if metrics:
            raise UsageError("a group machine has no metrics: use --metrics at its leader")
        if kinds:
            raise UsageError("a group machine cannot misbehave on its own: use --misbehave at its leader")
        secret, leader = parse_group(chosen["group"], options["lead"])
        settings.save(folder, chosen)
        lent = {name: options[name] for name in MEMBER_OPTIONS}
        run_member(leader=leader, secret=secret, home=folder, tell=_tell, restart_with=restart_with, **lent)
    target = _on_lan() if lan else read_invite(invite) if invite else _joined(folder)
    if invite and not (options["http_proxy"] or community_of(folder)):
        _check_loopback(target)
    settings.save(folder, chosen)
    say(
        f"community {target.community[:12]}: starting this machine's PNode, home {folder}. It measures its speed first, which takes up to a minute"
    )
    if again := [
        _typed(option, value)
        for option, value in kept.items()
        if option in given and chosen.get(option) == value and value
    ]:
        say(f"as before: {' '.join(again)}. Other values replace these, and --defaults forgets them")
    with _page(page_at, restart_with) if page_at else nullcontext() as page:
        run_pnode(
            bootstrap=(),
            invite=target,
            home=folder,
            yields=options["low_priority"],
            serving_threads=options["threads"],
            **options,
            tell=_tell,
            tell_group=_tell,
            joined=partial(_fetch_key, folder, options["http_proxy"]) if invite else lambda: None,
            page=page,
            misbehave=kinds,
            metrics=open_metrics(chosen.get("metrics"), folder),
            restart_with=restart_with,
        )


def _fetch_key(home: Path, http_proxy: str) -> None:
    """Fetches the governor's key for the founder's machine, whose invite also grants a copy of the store."""
    if copy_home(home).exists():
        with suppress(OSError):  # A service may only write its home, so `dcnr service install` fetches the key too.
            say_fetched(fetch_key(home, http_proxy))


def _check_loopback(invite: Invite) -> None:
    """Raises :class:`UsageError` if an invite only has loopback addresses, and no community answers there. The PNode would wait for ever."""
    import ssl

    if not all(map(is_local, invite.addresses)):
        return
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE  # Nothing is sent. Joining authenticates it.
    context.set_alpn_protocols(["h2"])
    for address in invite.addresses:
        place = host_of(address), int(address.rpartition(":")[2])
        try:
            with socket.create_connection(place, LIMITS.dial_timeout_s) as plain, context.wrap_socket(plain):
                return
        except TimeoutError:  # It may be a busy orchestrator.
            return
        except OSError:
            continue
    raise UsageError(
        f"the invite's address {', '.join(invite.addresses)} means this machine, and no community accepts members there. If its "
        "orchestrator belongs here, start it first. Otherwise ask for a new invite, from an orchestrator that was started with "
        "--listen 0.0.0.0:50050, and without a loopback --address"
    )


def _page_address(text: str) -> str:
    """Parses the dashboard's address. Raises :class:`UsageError` unless it is loopback, and :class:`Unavailable` if packages are missing."""
    if not is_local(address := parse_listen(text, "--http")):
        raise UsageError(
            f"--http {text}: whoever reaches this dashboard commands the PNode, so it needs a loopback address"
        )
    require_packages("--http")
    return address


@contextmanager
def _page(address: str, restart_with: tuple[str, ...]) -> Iterator[DashboardOptions]:
    """Opens the socket of the volunteer's dashboard. Raises :class:`~dcnr.errors.AddressInUse`."""
    from dcnr.gateway.web_server import address_of, listening
    from dcnr.pnode.process.volunteer import DashboardOptions

    variables = dict(os.environ)  # The PNode sets some for its number of threads.
    with listening(address) as listener:
        http_at = address_of(address, listener)
        say(f"this machine's dashboard is at http://{http_at}/")

        def restart(threads: int) -> None:
            sys.stdout.flush()
            arguments = *restart_with, f"--threads={threads}", f"--http={http_at}"
            processes.replace([sys.executable, "-P", "-m", "dcnr.cli.main", *arguments], variables)

        yield DashboardOptions(listener=listener, restart=restart)


def _tell(sentence: str) -> None:
    say(f"{time.strftime('%H:%M:%S')}  {sentence}")


def _typed(option: str, value: object) -> str:
    """Formats a saved option as a command-line flag for display, without the URL of a proxy, which may have a password."""
    return spelled(option) if value is True or option == "http_proxy" else f"{spelled(option)} {value}"


def _on_lan() -> Invite:
    """Finds the one community on the local network. Raises :class:`Unavailable` for none, and :class:`UsageError` for several."""
    import asyncio

    from dcnr.runtime.transport.lan import find

    communities = asyncio.run(find(_SEARCH_S))
    if not communities:
        raise Unavailable(
            "no community was found on the local network. Its orchestrator must listen on an address of this network, and needs the "
            "extra `lan`" + (f". {LOCAL_NETWORK_PRIVACY}" if sys.platform == "darwin" else "")
        )
    if len(communities) > 1:
        lines = "\n".join(f"  dcnr join '{each.invite}'    # {each.name}" for each in communities)
        raise UsageError(f"there are {len(communities)} communities on the local network. Choose one:\n{lines}")
    say(f"found {communities[0].name!r}")
    return communities[0].invite


def _joined(folder: Path) -> Invite:
    """The community that this home has joined. Raises :class:`UsageError` if there is none."""
    from dcnr.runtime.home.home import community_of

    known = community_of(folder)
    if known is None:
        raise UsageError(
            f"this machine has not joined a community, according to home folder {folder}. `dcnr join INVITE` joins one"
        )
    return Invite(community=known.community, addresses=known.addresses)


def pause(
    undo: Annotated[bool, typer.Option("--undo", help="Resume work.")] = False,
    home: PNodeHomeOption = None,
) -> None:
    """Pause this machine's PNode. It hands over what it computes and takes nothing new, also after a restart."""
    from dcnr.pnode.limits import rest_reason
    from dcnr.pnode.process import settings
    from dcnr.pnode.process.limiter import conditions_of
    from dcnr.runtime.home import sensors
    from dcnr.runtime.home.totals import Totals

    folder = home or joined_home()
    _joined(folder)
    if undo:
        remove(folder / settings.PAUSED)
    else:
        (folder / settings.PAUSED).touch(0o600)
    if not user_of(folder):
        outlook = (
            "`dcnr join` or `dcnr service restart join` starts it"
            if undo
            else "It starts paused, until `dcnr pause --undo`"
        )
        say(f"this machine's PNode is {'not paused any more, but' if undo else 'paused, and'} does not run. {outlook}")
        return
    current = settings.load(folder)
    if "group" in current:
        say("this is a group machine, which has no PNode: only a pause at its leader stops it")
    elif undo:
        limits = settings.parse_limits(current)
        reason = rest_reason(limits, conditions_of(folder, limits, Totals.load(folder), sensors.unix_s()))
        say(
            f"the pause has ended, but this machine's PNode is still {reason}"
            if reason
            else "this machine's PNode goes on"
        )
    else:
        say("this machine's PNode hands over its work, which may take 20 s, and rests until `dcnr pause --undo`")


def leave(home: PNodeHomeOption = None) -> None:
    """Leave the community. Ends the PNode and deletes the files of its sessions, models and documents; its identity stays in its home folder."""
    from dcnr.cli.service.lifecycle import end_pnode, remove_services_of
    from dcnr.pnode.process.settings import PAUSED
    from dcnr.runtime.home.home_cleanup import clear
    from dcnr.runtime.process.forgetting import forget_documents
    from dcnr.runtime.process.joining import leave as forget

    folder = home or joined_home()
    community = _joined(folder).community
    remove_services_of(folder)
    end_pnode(folder)
    forget_documents(folder)
    forget(folder)
    clear(folder)
    remove(folder / PAUSED)
    say(f"left community {community[:12]}")
    if (copy_home(folder) / "store").exists():
        say(
            f"This machine's copy of the store stays in {copy_home(folder)}, and is no longer updated. Unless the community needs it, "
            "delete that folder, and ask a governor for `dcnr charter propose --remove-standby`"
        )
