"""``dcnr examples``: producers list, search, remove and reopen what people have submitted."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli.connection import open_client
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import moment, print_fields, print_json, print_result, print_table, warn
from dcnr.errors import DCNRError

if TYPE_CHECKING:
    from dcnr.client.blocking import Client

_TITLE_CHARACTERS = 80

app = typer.Typer(help="List, remove and reopen people's examples.", no_args_is_help=True)

SubmissionArgument = Annotated[str, typer.Argument(metavar="NUMBER|ID", help="As `dcnr examples list` shows it.")]
ReasonOption = Annotated[str, typer.Option(help="Why. It is logged, and the author sees that of a removal.")]
_LOG = ("time", "action", "by", "via", "reason")
_DETAILS = {"changed": "pending (passage changed)", "outdated": "outdated (passage gone)"}


def corrections_note(reply: Mapping[str, Any]) -> str:
    """Names the corrections that a request has sent back to review, or left without a passage."""
    named = []
    for correction in reply.get("corrections", ()):
        is_outdated = correction["status"] == "outdated"
        effect = "has lost its passage" if is_outdated else "goes back to review: its passage has changed"
        named.append(f'correction {correction["number"]} ("{correction["question"]}") {effect}')
    if more := reply.get("corrections_total", 0) - len(named):
        named.append(f"`dcnr examples list` shows {more:,} more such corrections")
    return "; ".join(named)


def tell_corrections(net: Client) -> None:
    """Names the paused corrections after a person's documents were withdrawn, if the caller may list examples."""
    with suppress(DCNRError):
        if note := corrections_note(net.paused_corrections()):
            warn(note)


def _status(submission: dict[str, Any]) -> str:
    status: str = submission.get("detail", submission["status"])
    return f"{status} (private)" if submission.get("private") else _DETAILS.get(status, status)


@app.command("list")
def list_examples(
    search: Annotated[str, typer.Option(metavar="TEXT", help="Only those that contain this text.")] = "",
    status: Annotated[
        str,
        typer.Option(
            help="Only pending, approved, rejected, removed, withdrawn, unanswered, outdated or replaced ones."
        ),
    ] = "",
    documents: Annotated[bool, typer.Option("--documents", help="List documents instead of examples.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """List the submitted examples and their authors, newest first."""
    with open_client(network) as net:
        found = list(net.submissions(status=status, text=search, documents=documents))
    if json:
        print_json(*found)
    else:
        rows = (
            (example["number"], _status(example), example["author"], moment(example["unix_s"]), _preview(example))
            for example in found
        )
        print_table(("number", "status", "author", "submitted", "name" if documents else "question"), rows)


def _preview(submission: dict[str, Any]) -> str:
    example, document = submission["example"], submission.get("document")
    if example:
        return str(example["prompt"][-1]["content"])[:_TITLE_CHARACTERS]
    return str(document["name"])[:_TITLE_CHARACTERS] if document else ""


@app.command("show")
def show(submission: SubmissionArgument, network: NetworkOption = None, json: JsonOption = False) -> None:
    """Show an example's text, and the log of who did what."""
    with open_client(network) as net:
        shown = net.submission(submission)
    if json:
        print_json(shown)
        return
    example, history = shown["example"] or {"prompt": (), "rejected": "", "chosen": ""}, shown["history"]
    fields = {name: shown[name] for name in ("number", "id", "status", "author")} | {
        "status": _status(shown),
        "submitted": moment(shown["unix_s"]),
    }
    fields |= {f"{at}. {said['role']}": said["content"] for at, said in enumerate(example["prompt"], 1)}
    fields |= {
        "document": shown.get("document") and _preview(shown),
        "bad": example["rejected"],
        "good": example["chosen"],
    }
    for number, change in enumerate(shown.get("changes", ()), 1):
        fields[f"old passage {number}"] = change["old"]["text"] if change["old"] else "(deleted)"
        fields[f"new passage {number}"] = change["new"]["text"] if change["new"] else "(none)"
    print_fields({name: value for name, value in fields.items() if value})
    log = (
        event | {"time": moment(event["unix_s"]) if event["unix_s"] else "", "by": _actor(event)} for event in history
    )
    print_table(_LOG, ([entry[column] for column in _LOG] for entry in log))


def _actor(event: dict[str, Any]) -> str:
    return event["by"] or ("-" if event["action"] == "rebind" else "local")


@app.command("unanswered")
def unanswered(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List unanswered questions, the most frequent first."""
    import asyncio

    from dcnr.gateway.answers.corrections.paraphrases import Matcher
    from dcnr.gateway.answers.corrections.unanswered import GROUPED_MOST, frequent_questions

    with open_client(network) as net:
        submissions = list(islice(net.submissions(status="unanswered"), GROUPED_MOST))
    found = asyncio.run(frequent_questions(submissions, Matcher()))
    if json:
        print_json(*found)
    else:
        rows = (
            (group["count"], moment(group["unix_s"]), " ".join(map(str, group["numbers"])), group["question"])
            for group in found
        )
        print_table(("people", "last asked", "numbers", "question"), rows)


@app.command("remove")
def remove(
    submission: SubmissionArgument,
    reason: ReasonOption = "",
    delete: Annotated[bool, typer.Option("--delete", help="Also delete the text. That cannot be undone.")] = False,
    private: Annotated[
        bool, typer.Option("--private", help="It has private information: also close the frozen datasets that hold it.")
    ] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Leave an example out of new datasets. Frozen ones that still hold it are named."""
    _moderate(submission, "delete" if delete else "remove", reason, network, json, private=private)


@app.command("reopen")
def reopen(
    submission: SubmissionArgument, reason: ReasonOption = "", network: NetworkOption = None, json: JsonOption = False
) -> None:
    """Send a rejected or removed example to review again."""
    _moderate(submission, "reopen", reason, network, json)


def _moderate(
    submission: str, action: str, reason: str, network: str | None, json: bool, *, private: bool = False
) -> None:
    with open_client(network) as net:
        reply = net.moderate(submission, action, reason=reason, private=private)
        print_result(json, reply, "number {number} is {status}".format_map(reply["submission"]))
        if datasets := ", ".join(reply["datasets"]):
            warn(f"frozen datasets that still hold its text: {datasets}. `dcnr data delete` deletes a dataset")
        if note := corrections_note(reply):
            warn(note)
        tell_mirrored(net, "people")
