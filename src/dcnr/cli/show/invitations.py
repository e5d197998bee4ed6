"""The output that invites for machines and links for people share: QR codes, validity, and who waits for confirmation."""

from __future__ import annotations

import io
import sys
from collections.abc import Mapping
from typing import TYPE_CHECKING

from dcnr.cli.show.output import moment, out, print_json, print_table

if TYPE_CHECKING:
    from dcnr.protocol.messages import InviteInfo, JoinLinkInfo, Status


def print_qr_code(text: str) -> None:
    """Prints a QR code if standard output is a terminal."""
    if sys.stdout.isatty():
        import segno

        rows = io.StringIO()
        segno.make_qr(text, error="l").terminal(out=rows, compact=True)
        # Its characters are the light modules, so a terminal with dark text would invert the code.
        out().print(rows.getvalue(), style="bright_white on black", end="", soft_wrap=True)


def print_invitations(
    by_id: Mapping[str, InviteInfo | JoinLinkInfo], now_unix_s: float, users: str, json: bool
) -> None:
    """Lists invites or join links, the valid ones first. ``users``: the heading for those who have joined."""
    ended = {id: _why_ended(one, now_unix_s) for id, one in by_id.items()}
    rows = []
    for id in sorted(by_id, key=lambda id: (bool(ended[id]), by_id[id].until_unix_s, id)):
        one = by_id[id]
        if json:
            fields = {"id": id, "joined": one.joined, "uses": one.uses, "until_unix_s": one.until_unix_s}
            print_json(fields | {"valid": not ended[id], "revoked": one.revoked})
        else:
            rows.append((id, f"{one.joined} of {one.uses}", ended[id] or f"until {moment(one.until_unix_s)}"))
    if rows:
        print_table(("id", users, "valid"), rows)


def _why_ended(info: InviteInfo | JoinLinkInfo, now_unix_s: float) -> str:
    """Returns why an invite or link can no longer be used, or '' if it is valid."""
    if info.revoked:
        return "no: revoked"
    if info.until_unix_s < now_unix_s:
        return f"no: ended {moment(info.until_unix_s)}"
    return "no: used up" if info.joined >= info.uses else ""


def unconfirmed_warnings(count: int) -> list[str]:
    """Returns a warning if people wait for confirmation."""
    if not count:
        return []
    subject = "1 person has" if count == 1 else f"{count} people have"
    return [
        f"{subject} joined by a link, and cannot use the community yet. `dcnr people list` shows who. "
        "Confirm those whom you know on the organizers' page, or with:  dcnr people confirm NAME..."
    ]


def organizer_warnings(status: Status) -> list[str]:
    """Returns the advice for a community whose people have no organizer, as after an upgrade."""
    if not status.lacks_organizer:
        return []
    return [
        "nobody can run this community from a browser. To give somebody the organizers' page:  dcnr people organizer NAME"
    ]
