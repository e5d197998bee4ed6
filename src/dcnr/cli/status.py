"""``dcnr status``: the state of the orchestrator, and why sessions wait."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from typing import TYPE_CHECKING

from dcnr.cli import governor_key
from dcnr.cli.connection import open_client
from dcnr.cli.documents_encoder import offer_larger_encoder
from dcnr.cli.identity import own_key
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show import guests, health, standbys
from dcnr.cli.show.invitations import organizer_warnings, unconfirmed_warnings
from dcnr.cli.show.mirror import lag
from dcnr.cli.show.output import Verbose, duration, moment, print_fields, print_json, printable, size, warn
from dcnr.errors import Unavailable, Unreachable

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.community.trust.charter import Charter
    from dcnr.protocol.messages import StandbyState


def status(network: NetworkOption = None, json: JsonOption = False) -> None:
    """Show the orchestrator's state, and why sessions wait.

    Also shows its version and disk, the addresses of the other orchestrators on its store, the state of each standby, and the guests' machines.
    """
    from dcnr.client.requests import ENDED_STATES
    from dcnr.community.membership.health import domains as domains_of
    from dcnr.community.membership.health import is_alone_on_bucket
    from dcnr.community.membership.names import Names

    with _advising_on_loss(network), open_client(network) as net:
        now = net.status(people=True)
        problems: dict[str, str] = {}
        with suppress(Unavailable):  # Its start is slow, and it does not know its sessions yet.
            ongoing = (info for info in net.sessions() if info.state not in ENDED_STATES)
            problems = {info.session: problem for info in ongoing if (problem := info.reason or info.left_out)}
        nodes = net.nodes()
        servers = len(_charter(net).orchestrators) if is_alone_on_bucket(now) else 1
        is_governor = now.keeps_governor_key and own_key() in _charter(net).keys
        if not (json or now.is_standby):
            offer_larger_encoder(net, may_ask=False)
    names = Names(nodes, ids=Verbose.on)
    domains = domains_of(now)
    warnings = [
        *health.warnings(now, nodes, servers),
        *unconfirmed_warnings(now.unconfirmed_people),
        *organizer_warnings(now),
        *governor_key.warnings(now, nodes, is_governor=is_governor),
    ]
    warnings += [printable(names.in_text(warning)) for warning in (*now.serving_warnings, *now.expiry_warnings)]
    warnings += map(printable, now.training_warnings)
    auditors = [
        info.descriptor.peer
        for info in nodes
        if any(replica.is_auditor and replica.state == "ready" for replica in info.servings)
    ]
    guest_peers, member_peers = guests.guests_among(nodes), guests.members_among(nodes)
    members = f"{', '.join(map(names.of, member_peers))}: {guests.MEMBERS_NOTE}"
    fields = {
        "orchestrator": now.descriptor.peer,
        "addresses": now.descriptor.addresses,
        "uptime_s": round(now.uptime_s, 1),
        "pnodes": now.nodes,
        "sessions_running": now.sessions_running,
        "sessions": now.sessions,
        "store": now.store,
        "version": now.version or None,
        "disk": None if now.disk is None else asdict(now.disk),
        "mirror": asdict(now.mirror[0]) if now.mirror else None,
        "resident_bytes": now.resident_bytes,
        "others": now.others,
        "problems": problems,
        "is_standby": now.is_standby,
        "waits_for": now.waits_for,
        "standbys": [
            {name: value for name, value in asdict(standby).items() if name != "confirmed"} | {"direct": standby.direct}
            for standby in now.standbys
        ],
        "single_copy": None if now.single_copy is None else asdict(now.single_copy),
        "set_aside": now.set_aside,
        "domains": [asdict(domain) for domain in domains],
        "auditors": auditors,
        "members_machines": member_peers,
        "guests": guest_peers,
        "unaudited": [asdict(model) for model in now.unaudited],
        "warnings": warnings,
    }
    if json:
        print_json(fields)
    else:
        print_fields(
            {
                "orchestrator": now.descriptor.peer[:12] + (", a standby" if now.is_standby else ""),
                "version": printable(now.version or health.UNKNOWN),
                "addresses": " ".join(now.descriptor.addresses),
                "up for": duration(now.uptime_s),
                "pnodes": now.nodes,
                "sessions": "at the store" if now.is_standby else f"{now.sessions}, {now.sessions_running} running",
                "store": now.store or "not shown to a guest's machine",
                "memory": size(now.resident_bytes),
            }
            | ({"disk": health.described_disk(now.disk)} if now.store and not now.store.startswith("s3:") else {})
            | ({"mirror": f"{now.mirror[0].url}, {lag(now.mirror[0])}"} if now.mirror else {})
            | ({"auditors": ", ".join(map(names.of, auditors))} if auditors else {})
            | ({"members' machines": members} if member_peers else {})
            | ({"guests": ", ".join(map(names.of, guest_peers))} if guest_peers else {})
            | ({"others": " ".join(now.others)} if now.others else {})
            | ({"waits for": now.waits_for} if now.waits_for else {})
            | {f"standby {standby.peer[:12]}": _described(standby) for standby in now.standbys}
            | {printable(domain.name): f"certificate until {moment(domain.expires_unix_s)}" for domain in domains}
            | {f"session {session[:8]}": names.in_text(reason) for session, reason in problems.items()}
        )
        if guest_peers:
            warn(guests.ADVICE)
        standbys.warn_of(warnings)


def _described(standby: StandbyState) -> str:
    if standby.version:
        return f"{standbys.described(standby)}, version {printable(standby.version)}, disk {health.described_disk(standby.disk)}"
    return standbys.described(standby)


@contextmanager
def _advising_on_loss(network: str | None) -> Iterator[None]:
    """Points to this machine's copy of the community if the server does not answer."""
    from dcnr.runtime.process.state import copy_home, joined_home

    try:
        yield
    except Unreachable:
        if network is None and copy_home(joined_home()).exists():
            warn("This machine has a copy of the community. If the server is lost, begin with:  dcnr backup FILE")
        raise


def _charter(net: Client) -> Charter:
    from dcnr.runtime.home.charter_files import read_draft

    return read_draft(net.charters()).charters.current
