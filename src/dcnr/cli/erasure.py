"""``dcnr people erase``: shows the plan of a person's erasure, asks, and carries it out."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Annotated

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.examples import tell_corrections
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.output import confirm_or_exit, print_json, print_table, say, warn
from dcnr.community.people.directory import BEGUN
from dcnr.errors import Unavailable

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.community.people.erasure import Plan

_ALWAYS_REMAINING = (
    "earlier backups, exported models and downloads, and what was left over from a takeover",
    "what others have written about the person, and conversations in browsers",
    "the times and hashes of submissions, the verdicts of reviews, and ballots, under an id without a name",
)


def erase(
    name: Annotated[
        str,
        typer.Argument(
            help="The name or id of a present or removed person. Without it, list requests and unfinished erasures."
        ),
    ] = "",
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Erase a person's name and texts from the store and its copies.

    It first shows which datasets and approved documents go with them, what must end first, and what remains. With --json and without --yes, it
    only prints that plan. Repeat an interrupted erasure.
    """
    from dcnr.community.people.erasure import PARTS, lagging_copies

    with open_client(network) as net:
        if not name:
            _list_waiting(net, json)
            return
        plan = net.plan_erasure(name)
        if json and not yes:
            print_json(asdict(plan))
            return
        if not json:
            _show(plan)
        plan.check((*plan.documents, *plan.datasets))
        if not yes:
            confirm_or_exit(f"Erase {plan.name}? This cannot be undone.", "an erasure", "nothing was erased")
        done, statuses = net.erase_person(plan), None
        tell_corrections(net)
        with suppress(Unavailable):
            statuses = [net.status(part) for part in PARTS]
    done = replace(done, remains=done.remains | lagging_copies(statuses))
    if json:
        print_json(asdict(done))
    else:
        say(f"{done.name or name} is erased")
        unforeseen = {kind: names for kind, names in done.remains.items() if names != plan.remains.get(kind)}
        _show_list("These remain too:", _described(unforeseen, done.subjects))


def _list_waiting(net: Client, json: bool) -> None:
    waiting = [person for person in net.erasable_people() if person["stage"]]
    if json:
        print_json(*waiting)
    elif waiting:
        rows = ((person["name"], "unfinished" if person["stage"] == BEGUN else "requested") for person in waiting)
        print_table(("name", "erasure"), rows)
    else:
        warn("Nobody has asked for erasure, and none is unfinished.")


def _show(plan: Plan) -> None:
    deleted = [f"the name, the reasons of reviews, and the submissions ({plan.submissions:,})"]
    if plan.answers:
        deleted.append(f"among these, corrections that are served as the community's answers ({plan.answers:,})")
    deleted += [_document(plan, id) for id in plan.documents]
    deleted += [f"the file {name}, which is not approved" for name in plan.uploads]
    deleted += [f"the dataset {name} ({id[:12]})" for id, name in plan.datasets.items()]
    _show_list(f"Erasing {plan.name} deletes:", deleted)
    _show_list("Answers then use these earlier versions again, unless you replace them first:", plan.returning)
    _show_list("These remain:", [*_described(plan.remains, plan.subjects), *_ALWAYS_REMAINING])


def _document(plan: Plan, id: str) -> str:
    if id in plan.earlier:
        return f"the earlier version {plan.documents[id]} in a document's history"
    if id in plan.staying:
        return f"the person's version {plan.documents[id]} of a document that stays"
    return f"the approved document {plan.documents[id]}"


def _described(remains: dict[str, list[str]], subjects: dict[str, str]) -> list[str]:
    from dcnr.community.people.erasure import REMAINS

    if numbers := remains.get("submissions"):
        remains = remains | {"submissions": [f"{number} ({subjects[number]!r})" for number in numbers]}
    return [f"{REMAINS.get(kind, kind)}: {', '.join(names)}" for kind, names in remains.items()]


def _show_list(title: str, lines: list[str]) -> None:
    if lines:
        for line in (title, *(f"  - {line}" for line in lines)):
            say(line)
