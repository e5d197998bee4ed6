"""``dcnr store clean``: shows what no release or rollback needs, and deletes it."""

from __future__ import annotations

import sys
from typing import Annotated, Any

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.output import agrees, print_json, print_table, say, size, warn
from dcnr.errors import Refused

_REASONS = {
    ("session", "released"): "its last checkpoint is a release",
    ("session", "empty"): "it has ended without a checkpoint",
    ("session", "unreleased"): "it has ended, and ITS LAST CHECKPOINT IS NO RELEASE",
    ("dataset", "released"): "its training has ended",
    ("dataset", "unreleased"): "no session reads it, and NO RELEASE WAS TRAINED ON IT",
    ("release", "lost"): "it has lost its vote",
    ("release", "closed"): "its vote was closed",
    ("uploads", "unused"): "left by interrupted uploads and deletions",
    ("encoder", "unused"): "the search does not use it",
}


def clean(
    unreleased: Annotated[
        bool, typer.Option("--unreleased", help="Include ended sessions and datasets of which no release was made.")
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask. Without it, --json only shows.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show what no release or rollback needs, and delete it. That is ended sessions, their datasets, rejected candidates and leftovers.

    It also works when the disk is full. Copies follow the deletion.
    """
    with open_client(network) as net:
        plan = net.plan_cleanup(unreleased=unreleased)
        items = plan["items"]
        if not json:
            _show(plan, unreleased=unreleased)
            if items and not yes:
                _confirm(items)
        deleted = net.clean_up([item["id"] for item in items]) if items and (yes or not json) else []
    if json:
        print_json(plan | {"deleted": deleted})
    elif items:
        gone = [item for item in items if item["id"] in deleted]
        is_delayed = any(item["kind"] == "release" for item in gone)
        say(f"deleted {_total(gone)}" + (". The weights of releases go within ten minutes" if is_delayed else ""))
        if len(gone) < len(items):
            warn(f"{len(items) - len(gone)} of these had changed or come into use, and stayed. Repeat this to see them")


def _total(items: list[dict[str, Any]]) -> str:
    return size(sum(item["size_bytes"] for item in items))


def _show(plan: dict[str, Any], *, unreleased: bool) -> None:
    rows = [
        (item["kind"], item["name"] or "-", size(item["size_bytes"]), _REASONS.get((item["kind"], item["reason"]), ""))
        for item in plan["items"]
    ]
    if rows:
        print_table(("kind", "name", "size", "why it is not needed"), rows)
    else:
        say("nothing can be deleted")
    if plan["unreleased"] and not unreleased:
        warn(
            f"Ended sessions and datasets of which no release was made stay ({plan['unreleased']}). --unreleased includes them"
        )
    if plan["waiting_bytes"]:
        warn(
            f"{size(plan['waiting_bytes'])} of weights stay until no release has been added or deleted for some minutes"
        )


def _confirm(items: list[dict[str, Any]]) -> None:
    if not sys.stdin.isatty():
        raise Refused("nothing was deleted: add --yes to delete these")
    if not agrees(f"Delete these {_total(items)}?"):
        raise Refused("nothing was deleted")
