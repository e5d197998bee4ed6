"""``dcnr vote``: blind votes between a candidate and the current release."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.base.platform.shell import quote
from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import moment, print_fields, print_json, say, warn
from dcnr.community.people.votes import QUOTA
from dcnr.errors import Refused

if TYPE_CHECKING:
    from dcnr.client.blocking import Client, Run

app = typer.Typer(help="Hold a blind vote on whether a candidate replaces the model.", no_args_is_help=True)
_WAITS = {"vote": "for the end of the open vote", "suspended": "for `dcnr session resume`"}


@app.command("open")
def open_vote(
    candidate: Annotated[
        str,
        typer.Argument(
            metavar="SESSION[@STEP]|RELEASE", help="A session, whose checkpoint is frozen as a release; or a release."
        ),
    ],
    name: Annotated[str, typer.Option(help="Name of the new release. Default: SESSION-step-N.")] = "",
    ballots: Annotated[int, typer.Option(help="Number of ballots that each person can cast.")] = QUOTA,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Open a vote between a candidate and `current`. The people who are confirmed now can take part. A candidate gets one vote."""
    with open_client(network) as net:
        with progress_bar() as progress:
            tally = net.open_vote(candidate, name=name, ballots=ballots, on_progress=progress)
        _print(tally, json)
        if turns := net.memory_fit(model=tally["candidate"]).turns:
            warn(f"warning: {turns}")
        if count := sum(one.unconfirmed for one in net.people()):
            warn(f"warning: unconfirmed people cannot take part in this vote; `dcnr people list` shows {count}")
        tell_mirrored(net, "people")


@app.command("show")
def show(
    vote: Annotated[
        int,
        typer.Argument(min=0, metavar="[NUMBER]", help="Number of the vote. Default: the newest.", show_default=False),
    ] = 0,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show the tally of a vote. With --json it has every ballot, so that anybody can repeat the count."""
    with open_client(network) as net:
        _print(net.tally(vote), json)


@app.command("close")
def close(network: NetworkOption = None, json: JsonOption = False) -> None:
    """End the open vote. Its candidate has then not won, and gets no second vote."""
    with open_client(network) as net:
        _print(net.close_vote(), json)


@app.command("training")
def training(
    cancel: Annotated[bool, typer.Option("--cancel", help="End it, and stop its session.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show the newest training that an organizer has requested."""
    with open_client(network) as net:
        request = net.training_request()
        if cancel:
            if request is None or not request["active"]:
                raise Refused("no training request is active. `dcnr vote close` ends an open vote")
            request = net.cancel_training(request["number"])
    if json:
        print_json({"training": request})
    elif request is None:
        say("no organizer has requested a training")
    else:
        fields = {
            "training": f"{request['name']}, requested {moment(request['unix_s'])}",
            "state": f"vote {request['vote']} was opened"
            if request["vote"]
            else request.get("phase", request["outcome"]),
            "session": request["session"],
            "links": "home" if request.get("home_links") else "",
            "step": f"{request['step']:,} of {request['steps']:,}" if "step" in request else "",
            "waits": _WAITS.get(request.get("waits", ""), request.get("waits_reason", "")),
            "failure": request["failure"],
        }
        print_fields({name: value for name, value in fields.items() if value})


def open_after_training(net: Client, run: Run, follow: Callable[[], bool], network: str | None, json: bool) -> None:
    """Follows a session, compares its result with ``current``, and opens the vote. If it ends before that, it names the commands that are
    left. ``follow`` shows the session, and returns False if the user has detached."""
    from dcnr.cli.show.evaluation import compare_with_current, free_release_name
    from dcnr.model.graph import json_bytes
    from dcnr.protocol.session.record import Record

    info, session, where = run.info(), run.id[:12], f" --network {quote(network)}" if network else ""
    recipe = json_bytes(Record.from_bytes(info.record).recipe.to_json()).decode()
    same = {"base": info.init_release, "step": info.steps, "recipe": recipe}
    for known in (one.release for one in net.releases() if one.release.dataset == info.dataset):
        if same.items() <= known.origin.items() and net.provenance(known.id)["vote"]:
            run.stop()
            raise Refused(f"this would repeat {known.name!r}, which has had its vote: add examples, or change --seed")
    name = free_release_name(net, info.name or session)
    left = [f"eval current {session} --data community", f"vote open {session} --name {quote(name)}"]
    try:
        if not follow():
            return
        info = run.info()
        if info.state != "finished":
            raise Refused(f"session {session} is {info.state} at step {info.step:,} of {info.steps:,}")
        compare_with_current(net, run, json)
        del left[0]
        with progress_bar() as progress:
            _print(net.open_vote(session, name=name, on_progress=progress), json)
        left.clear()
    finally:
        for number, command in enumerate(left):
            warn(f"{'then' if number else 'no vote was opened. When the session has finished'}: dcnr {command}{where}")
    tell_mirrored(net, "people")


def _print(tally: dict[str, Any], json: bool) -> None:
    if json:
        print_json(tally)
        return
    low, high = tally["interval"]
    fields = {
        "vote": f"{tally['vote']}, opened {moment(tally['opened_unix_s'])}",
        "candidate": tally["candidate"],
        "against": tally["current"] + (", which is not current any more" if tally["outdated"] else ""),
        "outcome": tally["outcome"] + (" by an organizer" if tally.get("closed_by_organizer") else ""),
        "ballots": f"{tally['for_candidate']} for the candidate, {tally['for_current']} against, {tally['ties']} tied; "
        f"{tally['quota']} per person",
        "voters": f"{tally['voters']} of {tally['electorate']}; the quorum is {tally['quorum']}",
    }
    if tally["share"] is not None:
        fields["share"] = f"{tally['share']:.0%} for the candidate, interval {low:.1%} to {high:.1%}"
    if tally["outcome"] == "open":
        fields["needed"] = (
            f"at least {tally['needed']} more ballots for a win, of {tally['ballots_left']} that are left"
        )
    print_fields(fields)
    if tally["outcome"] == "open":
        warn("People vote on the page Vote of their personal link. `dcnr vote show` shows the tally.")
    elif tally["outcome"] == "won" and not (tally["promoted"] or tally["outdated"]):
        warn(f"next: dcnr model promote {quote(tally['candidate'])}")
