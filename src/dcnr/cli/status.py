"""``dcnr status``: the state of the orchestrator, and why sessions wait."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict

from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import lag
from dcnr.cli.show.output import Verbose, duration, print_fields, print_json, size
from dcnr.errors import Unavailable


def status(network: NetworkOption = None, json: JsonOption = False) -> None:
    """Show the orchestrator's state, and why sessions wait.

    Also shows the addresses of the other orchestrators on its store.
    """
    from dcnr.client.requests import ENDED_STATES
    from dcnr.membership.names import Names

    with open_client(network) as net:
        now = net.status()
        problems: dict[str, str] = {}
        with suppress(Unavailable):  # It has just started and does not know its sessions yet.
            problems = {s.session: s.reason for s in net.sessions() if s.reason and s.state not in ENDED_STATES}
        names = Names(net.nodes() if problems and not json else (), ids=Verbose.on)
    fields = {
        "orchestrator": now.descriptor.peer,
        "addresses": now.descriptor.addresses,
        "uptime_s": round(now.uptime_s, 1),
        "pnodes": now.nodes,
        "sessions_running": now.sessions_running,
        "sessions": now.sessions,
        "store": now.store,
        "mirror": asdict(now.mirror[0]) if now.mirror else None,
        "resident_bytes": now.resident_bytes,
        "others": now.others,
        "problems": problems,
    }
    if json:
        print_json(fields)
    else:
        print_fields(
            {
                "orchestrator": now.descriptor.peer[:12],
                "addresses": " ".join(now.descriptor.addresses),
                "up for": duration(now.uptime_s),
                "pnodes": now.nodes,
                "sessions": f"{now.sessions}, {now.sessions_running} running",
                "store": now.store,
                "memory": size(now.resident_bytes),
            }
            | ({"mirror": f"{now.mirror[0].url}, {lag(now.mirror[0])}"} if now.mirror else {})
            | ({"others": " ".join(now.others)} if now.others else {})
            | {f"session {session[:8]}": names.in_text(reason) for session, reason in problems.items()}
        )
