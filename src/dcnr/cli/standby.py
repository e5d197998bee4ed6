"""``dcnr standby``, and the commands of its operator: ``dcnr store take-over`` and ``dcnr people block``."""

from __future__ import annotations

import itertools
import math
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli.charter import write_new
from dcnr.cli.connection import leave_note, standby_address
from dcnr.cli.flags import flag_group, headings
from dcnr.cli.founding.questions import parse_yes, prompt
from dcnr.cli.gateway import ACCESS_FLAGS, KEYS, STANDBY_LISTEN, AccessFlags, offers, open_keys, parse_origins
from dcnr.cli.identity import open_identity
from dcnr.cli.metrics import MetricsOption, open_metrics
from dcnr.cli.options import SplitForSpeedOption
from dcnr.cli.parsing import read_invite
from dcnr.cli.show.charter import print_changes, say_next
from dcnr.cli.show.output import duration, printable, say, warn
from dcnr.cli.show.standbys import advise_on_replaced
from dcnr.errors import AlreadyExists, DCNRError, NotFound, Refused, Unavailable, UnknownName, UsageError
from dcnr.runtime.home.addresses import parse_listen
from dcnr.runtime.process.state import joined_home, standby_home

if TYPE_CHECKING:
    from dcnr.protocol.messages import Message, StandbyState

_POLL_S = 0.5
_NOTABLE_LAG_S = 60
"""Time by which a standby's copy of sessions and datasets may be older than that of the charter before a takeover warns of it."""
HomeOption = Annotated[
    Path | None,
    typer.Option(help="Folder for the standby's key, log and mirror. Default: ~/.local/state/dcnr/standby."),
]
_CATCH_UP_S = 86400.0
"""Deadline of a takeover, which may first copy from another standby, and then copies each session's checkpoints."""


@headings(
    {
        "Resources": "disk up down pnode_home home",
        "Connections": "listen metrics",
        "OpenAI-compatible API and pages": f"http {ACCESS_FLAGS}",
        "After a takeover": "split_for_speed",
    }
)
@flag_group("access")
def standby(
    access: AccessFlags,
    invite: Annotated[
        str | None,
        typer.Argument(help="An invite of the community, or a file that has it. Only needed the first time."),
    ] = None,
    listen: Annotated[str, typer.Option(metavar="ADDR", help="Address for PNodes, as HOST:PORT.")] = "0.0.0.0:50050",
    http: Annotated[str, typer.Option(metavar="ADDR", help="Address of the gateway, as HOST:PORT.")] = STANDBY_LISTEN,
    disk: Annotated[str, typer.Option(metavar="SIZE", help="Limit for the mirror, such as 20G. Default: none.")] = "",
    up: Annotated[
        str, typer.Option(metavar="RATE", help="Bytes per second to send, for weights and relaying, such as 600K.")
    ] = "",
    down: Annotated[
        str, typer.Option(metavar="RATE", help="Bytes per second to receive, for the mirror and relaying.")
    ] = "",
    pnode_home: Annotated[
        Path | None, typer.Option(help="Home of a PNode whose cached weights are used. Default: that of `dcnr join`.")
    ] = None,
    split_for_speed: SplitForSpeedOption = True,
    metrics: MetricsOption = None,
    home: HomeOption = None,
) -> None:
    """Keep a community's model answering without its store. Copies the store, and runs a gateway and a relay until Ctrl-C.

    It sees everything that the store has, so it starts when the charter names it. While the store is away, it places replicas and queues
    submissions. `dcnr store take-over` makes it the store.
    """
    from dcnr.pnode.process.settings import parse_limits

    folder, listen = home or standby_home(), parse_listen(listen)
    limits = parse_limits({name: value for name, value in {"disk": disk, "up": up, "down": down}.items() if value})
    target = read_invite(invite) if invite else None
    exposure = access.exposure(parse_listen(http, "--http"), folder)
    keys = open_keys(exposure.url(exposure.listen), access.api_key_file or folder / KEYS)
    from dcnr.cli.planning.community_training import forecast
    from dcnr.gateway.process import GatewayOptions
    from dcnr.orchestrator.process.standby import StandbyOptions
    from dcnr.orchestrator.process.standby_main import run_standby

    def tell(sentence: str) -> None:
        warn(f"{time.strftime('%H:%M:%S')}  {printable(sentence)}")

    gateway = GatewayOptions(
        network="",
        listen=exposure.listen,
        home=folder,
        keys=keys,
        origins=parse_origins(access.allow_origin),
        public_url=exposure.public_url,
        tls=exposure.tls,
        certificate=exposure.managed_certificate(),
        ready=lambda url: tell(offers(url)),
        forecast_training=forecast,
    )
    options = StandbyOptions(
        invite=target,
        listen=listen,
        home=folder,
        gateway=gateway,
        pnode_home=pnode_home or joined_home(),
        disk_bytes=limits.disk or math.inf,
        up_bytes_per_s=limits.up or math.inf,
        down_bytes_per_s=limits.down or math.inf,
        split_for_speed=split_for_speed,
        metrics=open_metrics(metrics, folder),
        tell=tell,
        became_store=lambda address: leave_note(address, folder),
    )
    run_standby(options)


def _call(address: str, message: Message) -> Any:
    import asyncio

    from dcnr.runtime.transport.grpc.client import OrchestratorClient

    async def call() -> Any:
        async with OrchestratorClient(address) as client:
            return await client.call(message, _CATCH_UP_S)

    return asyncio.run(call())


def take_over(
    file: Annotated[
        Path | None, typer.Argument(help="The charter file of this takeover, when other governors have signed it.")
    ] = None,
    key: Annotated[
        Path | None, typer.Option(metavar="FILE", help="A governor's key, from `dcnr identity backup`. Default: yours.")
    ] = None,
    catch_up: Annotated[bool, typer.Option("--catch-up", help="First copy from a standby that is fresher.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before going on without silent standbys.")] = False,
    home: HomeOption = None,
) -> None:
    """Make this machine's standby the store, for good. It is for a store that will not come back, and needs the governors' signatures.

    Changes that it has not copied only return with another standby or the old store. The command refuses while the store answers, or if a standby that answers is fresher.
    """
    from dcnr.cli.charter_drafts import read_files, signed_draft, standby_key
    from dcnr.community.trust.takeover import takeover_charter
    from dcnr.protocol import messages as m
    from dcnr.runtime.home.charter_files import read_draft, seal

    folder = home or standby_home()
    if key is not None and not key.is_file():
        raise UsageError(f"--key: file not found: {key}")
    if not (address := standby_address(folder)):
        raise Unavailable(f"no standby runs with home folder {folder}: start `dcnr standby` first, or give its --home")
    if not _call(address, m.GetStatus()).is_standby:
        raise Refused("this machine has taken over already")
    copy: m.StandbyCopy = _call(address, m.TakeOver(catch_up=catch_up))
    _warn_of_missing(copy.state)
    for peer in copy.unanswered:
        warn(f"Standby {peer[:12]} has not answered. It may have a fresher copy, or have taken over.")
    if not copy.state.direct:
        warn("Other machines may not reach this one: forward the port of its --listen in the router's settings.")
    if file is None:
        charters = read_draft(copy.charters).charters
        own = standby_key(charters.current, copy.state.peer)
        draft = signed_draft(takeover_charter(charters, own, time.time()), charters.envelopes, open_identity(key))
    else:
        draft = read_files([file])
    print_changes(draft)
    if draft.proposal is not None:
        if key is not None and file is None and draft.envelopes[-1] == seal(draft.newest.charter.to_bytes()):
            warn(f"{key} is not the key of a governor.")
        file = file or write_new(_free_charter_file(draft.newest.charter.version), draft)
        say_next(draft, file)
        raise Refused(f"nothing has changed yet: give a governor's --key FILE, or {file} with all signatures")
    if copy.unanswered and not yes and sys.stdin.isatty():
        warn("What only a silent standby has is missing until it returns. To avoid that, start it, and add --catch-up.")
        if not prompt("Take over without the silent standbys?", parse_yes, "no")[1]:
            raise Refused("nothing has changed")
    _call(address, m.TakeOver(charters=draft.charters.envelopes, catch_up=catch_up))
    _await_store(folder, address)
    say("This machine has the community's store. PNodes and the other standbys follow it; `dcnr status` shows them.")
    advise_on_replaced(read_draft(copy.charters).charters.current.orchestrators)
    warn(
        "Give people the address of this gateway, and new members a new invite: older ones may only name the former store."
    )


def _warn_of_missing(state: StandbyState) -> None:
    """Says what a standby's copy may lack as the store."""
    if state.age_s < 0:
        warn(
            "This standby has not finished copying the store since the last takeover or restore. Changes from after that, and sessions "
            "that were running, may be missing. Run `dcnr store accept` afterwards: decisions that it has set aside wait there, and "
            "the current model may be unusable until you accept its promotion."
        )
        return
    warn(
        f"This standby's copy of the charter, members, people and current model is {duration(state.age_s)} old. Later changes "
        "are missing, except those that it has confirmed. Unless another standby or the old store delivers them, repeat removals "
        "of people and machines, key renewals, withdrawals and rollbacks."
    )
    if state.behind_s < 0 or state.behind_s > state.age_s + _NOTABLE_LAG_S:
        warn("Its sessions, datasets and other releases may be older.")


def _free_charter_file(version: int) -> Path:
    """Returns the first of charter-VERSION.json, charter-VERSION-2.json and so on that does not exist."""
    path, copies = Path(f"charter-{version}.json"), itertools.count(2)
    while path.exists():
        path = Path(f"charter-{version}-{next(copies)}.json")
    return path


def _await_store(folder: Path, address: str) -> None:
    """Waits until the former standby answers as the store. Raises :class:`Unavailable` if its process ends."""
    from dcnr.protocol.messages import GetStatus, ListReleases

    while standby_address(folder):
        with suppress(DCNRError):
            if not _call(address, GetStatus()).is_standby and _call(address, ListReleases()):
                return
        threading.Event().wait(_POLL_S)
    raise Unavailable(
        "the standby has ended during its takeover: its output says why. Unless another standby has taken over, its next start continues"
    )


def block(
    name: Annotated[
        str | None, typer.Argument(help="The person's name, or the key. Without it, people are listed.")
    ] = None,
    undo: Annotated[bool, typer.Option("--undo", help="Accept the key again.")] = False,
    home: HomeOption = None,
) -> None:
    """Refuse a person's key at this machine's standby. It needs no store, and holds until the key is renewed or this machine takes over."""
    from dcnr.community.people.directory import Directory, key_sha256
    from dcnr.community.people.labels import text_of
    from dcnr.community.people.log import text_key
    from dcnr.protocol.session.standby import BLOCKED
    from dcnr.runtime.store.folder import FolderStore
    from dcnr.runtime.store.replication.markers import BEGUN, SOURCE

    root = (home or standby_home()).absolute() / "store"
    if not (root / SOURCE).exists() or (root / BEGUN).exists():
        raise UsageError(f"{root.parent} has no standby's copy: give its --home, or use `dcnr people remove`")
    mirror, directory = FolderStore(root), Directory()
    for entry in mirror.list_now(Directory.key(0).rstrip("0")):
        directory.take(mirror.get_now(entry))
    names = {}
    for id, label in directory.unread.items():
        with suppress(NotFound):  # The person keeps the placeholder.
            names[id] = text_of(label, mirror.get_now(text_key(label)))
    directory.reveal({id: text for id, text in names.items() if text})
    people = {f"{BLOCKED}{person.key_sha256}": person for person in directory.people.values()}
    if name is None:
        blocked = mirror.list_now(BLOCKED)
        for key, person in people.items():
            say(printable(person.name) + ("  (blocked)" if key in blocked else ""))
        return
    if (found := people.get(f"{BLOCKED}{key_sha256(name.strip())}") or directory.by_name(name)) is None:
        raise UnknownName("this standby knows nobody with that name or key: `dcnr people block` lists its people")
    if undo:
        mirror.delete_now(f"{BLOCKED}{found.key_sha256}")
    else:
        with suppress(AlreadyExists):
            mirror.create_now(f"{BLOCKED}{found.key_sha256}", b"")
    outcome = "accepted again" if undo else "refused"
    say(
        f"the key of {printable(found.name)} is {outcome} at this standby, within seconds. Other gateways are not affected"
    )
