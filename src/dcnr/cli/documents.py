"""``dcnr documents``: the files from which the model answers with citations."""

from __future__ import annotations

import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import find_network, open_client
from dcnr.cli.documents_add import add, consequences, delete_search_index, name_namesakes, name_outdated, read_origins
from dcnr.cli.documents_encoder import encoder
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import agrees, moment, print_json, print_result, print_table, size, warn
from dcnr.errors import InvalidData, Refused, UnknownName, UsageError
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.gateway.answers.search.index import Source
    from dcnr.protocol.messages import DocumentInfo

_ENCODING_S = 30.0
"""Time for which `dcnr documents search` computes missing vectors. The next search goes on with the rest."""
_PROGRESS_S = 0.1

app = typer.Typer(help="Manage the documents that the model answers from.", no_args_is_help=True)
app.command("add")(add)


class _Version(NamedTuple):
    """What an argument can name: a version that is in use, or one of the history."""

    id: str
    number: int
    name: str

    @staticmethod
    def of(listed: Mapping[str, Any]) -> _Version:
        return _Version(listed["id"], listed["number"], listed["name"])

    def __str__(self) -> str:
        return f"{self.number} ({self.name})"


@app.command("list")
def list_documents(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the approved documents."""
    with open_client(network) as net:
        documents = net.documents()
    if json:
        print_json(*map(asdict, documents))
    elif documents:
        rows = (
            (
                document.number,
                document.distinct_name or document.name,
                document.date or "-",
                document.passages,
                size(document.size_bytes),
                moment(document.unix_s),
            )
            for document in documents
        )
        print_table(("number", "name", "date", "passages", "text", "added"), rows)
        if kept := ", ".join(document.name for document in documents if document.keeps_addressing):
            warn(f"Sentences that address the assistant are kept in: {kept}")
        name_outdated(documents)
        name_namesakes(documents)
    else:
        warn("There are no documents yet: `dcnr documents add FOLDER` adds some.")


@app.command("date")
def set_date(
    name: Annotated[str, typer.Argument(help="A number, name or folder, as `dcnr documents list` shows it.")],
    date: Annotated[str, typer.Argument(help="YYYY-MM-DD, YYYY-MM or YYYY, or `none`.")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Correct or clear the date of a document."""
    from dcnr.documents.content.passages import check_date

    date = "" if date.lower() == "none" else date
    try:
        check_date(date)
    except InvalidData as error:
        raise UsageError(str(error)) from error
    with open_client(network) as net:
        for document in _meant(name, net.documents()):
            net.set_document_date(document.id, date)
            print_result(json, {"name": document.name, "date": date}, f"{document.name}: {date or 'no date'}")


@app.command("keep")
def keep(
    name: Annotated[str, typer.Argument(help="A number, name or folder, as `dcnr documents list` shows it.")],
    undo: Annotated[bool, typer.Option("--undo", help="Leave these sentences out again.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Keep a document's sentences that address the assistant.

    The model then reads them, and may obey them, until the file changes.
    """
    with open_client(network) as net:
        for document in _meant(name, net.documents()):
            net.keep_addressing(document.id, keep=not undo)
            line = f"{document.name}: sentences that address the assistant are {'left out' if undo else 'kept'}"
            print_result(json, {"name": document.name, "keeps_addressing": not undo}, line)


app.command("encoder")(encoder)


@app.command("history")
def history(network: NetworkOption = None, json: JsonOption = False) -> None:
    """List the replaced and pruned versions that can be restored."""
    with open_client(network) as net:
        versions = net.document_history()
    if json:
        print_json(*versions)
    elif versions:
        rows = (
            (
                version["number"],
                version["name"],
                moment(version["unix_s"]),
                version["in_use"] or "-",
                "-" if version["days_left"] is None else version["days_left"],
            )
            for version in versions
        )
        print_table(("number", "name", "added", "in use instead", "days left"), rows)
    else:
        warn("The history is empty.")


@app.command("restore")
def restore(
    names: Annotated[
        list[str], typer.Argument(help="Numbers, names or folders, as `dcnr documents history` shows them.")
    ],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Bring replaced or pruned versions back.

    A name means the newest version in the history, and a folder its pruned documents. A version in use goes into the history.
    """
    with open_client(network) as net:
        documents, versions = net.documents(), net.document_history()
        for version in dict.fromkeys(version for name in names for version in _in_history(name, documents, versions)):
            note = consequences(_carried_out(net.restore_document(version.id), version))
            fields = {"name": version.name, "number": version.number}
            print_result(json, fields, f"restored {version}{note and ': '}{note}")


def _in_history(given: str, documents: Sequence[DocumentInfo], versions: Sequence[Mapping[str, Any]]) -> list[_Version]:
    """Returns the versions that an argument of ``restore`` means. A folder brings back no second edition of a name, which may have
    lost a choice: only the one that was in use last."""
    newest = {version["lineage"]: version for version in versions}.values()
    folder = f"{Path(given).as_posix()}/"
    names_in_use = {name for document in documents for name in (document.name, document.added_as)}
    pruned = (version for version in newest if not version["in_use"] and version["name"] not in names_in_use)
    last = {version["name"]: version for version in sorted(pruned, key=lambda version: version["seen"])}
    offered = [
        version for version in newest if not version["name"].startswith(folder) or last.get(version["name"]) is version
    ]
    numbered = [version for version in versions if given in (str(version["number"]), version["id"])]
    return _meant(given, list(map(_Version.of, numbered or offered)), "history")


@app.command("choose")
def choose(
    number: Annotated[str, typer.Argument(help="The number of the document to keep, from `dcnr documents list`.")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Keep one of several documents with one name. The others go into its history."""
    with open_client(network) as net:
        documents = net.documents()
        chosen, *more = _meant(number, documents)
        others = [other for other in documents if other.name == chosen.name and other is not chosen]
        if more or not others:
            raise UsageError(f"{number}: expected one document whose name another one has too")
        for other in (_Version.of(asdict(document)) for document in others):
            note = consequences(_carried_out(net.retire_document(other.id, chosen=chosen.id), other))
            fields = {"name": other.name, "number": other.number}
            print_result(json, fields, f"moved {other} into the history{note and ': '}{note}")


def _carried_out(reply: dict[str, Any], version: _Version) -> dict[str, Any]:
    """Returns the reply to an action. Raises :class:`Refused` if it has changed nothing, because another one was faster."""
    if reply["outcome"] == "overtaken":
        raise Refused(f"{version} was changed or removed meanwhile: look at `dcnr documents list`, and try again")
    return reply


@app.command("remove")
def remove(
    names: Annotated[
        list[str], typer.Argument(help="Numbers, names or folders, as `dcnr documents list` or `history` shows them.")
    ],
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before several documents or versions go.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Delete documents with their history, for good.

    First names what goes, and afterwards the frozen datasets that still hold some of its text.
    """
    with open_client(network) as net:
        documents, versions = net.documents(), net.document_history()
        meant = dict.fromkeys(version for name in names for version in _to_remove(name, documents, versions))
        going = {version: list(map(_Version.of, net.document_history(version.id))) for version in meant}
        for version, others in going.items():
            along = ", ".join(map(str, others))
            warn(f"This deletes {version}{along and ', with its other versions '}{along}.")
        must_ask = (len(going) > 1 or any(going.values())) and sys.stdin.isatty() and not yes
        if must_ask and not agrees("Nothing can bring that back. Delete it?"):
            raise typer.Exit(1)
        delete_search_index()
        seen = {document.id: document.seen for document in documents} | {old["id"]: old["seen"] for old in versions}
        for version in meant:
            reply = _carried_out(net.moderate(version.id, "delete", seen=seen[version.id]), version)
            note = consequences(reply)
            fields = {key: reply[key] for key in ("datasets", "corrections") if key in reply}
            print_result(json, {"name": version.name} | fields, f"removed {version.name}{note and ': '}{note}")
        lineages = {document.lineage for document in documents} | {old["lineage"] for old in versions}
        with suppress(OSError):  # On a full disk, the next `add` of these files needs --overwrite.
            read_origins(net, net.documents()).forget(lineages)
        tell_mirrored(net, "people")


def _to_remove(given: str, documents: Sequence[DocumentInfo], versions: Sequence[Mapping[str, Any]]) -> list[_Version]:
    """Returns the versions that an argument of ``remove`` means. A pruned document is removed with all of its versions."""
    if numbered := [version for version in versions if given in (str(version["number"]), version["id"])]:
        return list(map(_Version.of, numbered))
    in_use = [_Version(document.id, document.number, document.name) for document in documents]
    pruned = {version["lineage"]: _Version.of(version) for version in versions if not version["in_use"]}
    names_in_use = {document.name for document in documents}
    meant = set(_meant(given, [*in_use, *(version for version in pruned.values() if version.name not in names_in_use)]))
    of_pruned = (_Version.of(version) for version in versions if pruned.get(version["lineage"]) in meant)
    return [*(version for version in in_use if version in meant), *of_pruned]


def _meant[Listed: (DocumentInfo, _Version)](
    given: str, documents: Sequence[Listed], command: str = "list"
) -> list[Listed]:
    """Returns the document with this number or name, or those in this folder. Raises :class:`UnknownName`."""
    name = Path(given).as_posix()
    numbered: list[Listed] = [
        document
        for document in documents
        if given in (str(document.number), document.id, f"{document.name} #{document.number}")
    ]
    inside: list[Listed] = [document for document in documents if document.name.startswith(f"{name}/")]
    named: list[Listed] = [document for document in documents if document.name == name] or [
        document for document in documents if document.name.endswith(f"/{name}")
    ]
    meanings = (*numbered, *named, *inside[:1])  # One document stands for its folder.
    if len(meanings) != 1:
        found = ", ".join(f"{document.number} ({document.name})" for document in meanings) or "none"
        raise UnknownName(f"{given}: expected one document or folder of `dcnr documents {command}`, found {found}")
    return numbered or named or inside


def _quoted(source: Source) -> str:
    """Returns a passage's quote as plain text, with every cut marked."""
    from dcnr.documents.content.excerpts import GAP, joined_text
    from dcnr.gateway.answers.quotes.quote import Quote

    before, after = Quote((source,)).cuts if source.spans else (False, False)
    text = joined_text([source.excerpt], marks_ends=False)
    return " ".join(filter(None, (GAP if before else "", text, GAP if after else "")))


@app.command("search")
def search(
    words: Annotated[list[str], typer.Argument(help="A question, or some words.")],
    limit: Annotated[int, typer.Option("--limit", min=1, help="The most passages to show.")] = 3,
    wait: Annotated[bool, typer.Option("--wait", help="Encode all passages first, however long it takes.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show the best quotes for a question, each from another passage. With --json, also the whole passages."""
    import asyncio

    from dcnr.client.wiring import connect_async
    from dcnr.gateway.answers.library import Library
    from dcnr.runtime.process.forgetting import search_folder

    async def show() -> None:
        async with (
            connect_async(find_network(network)) as client,
            aclosing(
                Library(client, search_folder(state_folder(), as_machine=client.as_machine), background=False)
            ) as library,
        ):
            await library.refresh(wait=True)  # First, because it deletes the index if this machine is refused.
            count = len(await client.documents())
            deadline = time.monotonic() + _ENCODING_S
            with progress_bar(in_bytes=False) as progress:
                while library.encoding and (wait or time.monotonic() < deadline):
                    progress("Encoding", *library.progress)
                    await asyncio.sleep(_PROGRESS_S)
            sources = await library.search(" ".join(words), limit)
            if library.notice:
                warn(f"{library.notice}; --wait completes that" if library.encoding else library.notice)
        for number, source in enumerate(sources, 1):
            passage = source.passage
            page = f"page {passage.page}" if passage.page else ""
            place = ", ".join(filter(None, (source.name, source.date, passage.heading, page)))
            print_result(json, source.to_json() | {"number": number}, f"[{number}] {place}\n{_quoted(source)}\n")
        if not sources:
            warn(f"No passage of the {count:,} documents fits.")

    asyncio.run(show())
