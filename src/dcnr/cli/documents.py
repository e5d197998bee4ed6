"""``dcnr documents``: the files from which the model answers with citations."""

from __future__ import annotations

import hashlib
import os
import sys
import time
from collections import Counter
from collections.abc import Iterable
from contextlib import aclosing
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.cli.connection import find_network, open_client
from dcnr.cli.documents_encoder import encoder, offer_encoder
from dcnr.cli.examples import corrections_note
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.mirror import tell_mirrored
from dcnr.cli.show.output import agrees, moment, print_json, print_result, print_table, size, warn
from dcnr.cli.show.progress import progress_bar
from dcnr.errors import InvalidData, UnknownName, UsageError
from dcnr.roles.state import state_folder

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.documents.content.passages import DocumentText
    from dcnr.protocol.messages import DocumentInfo

_ENCODING_S = 30.0
"""Time for which `dcnr documents search` computes missing vectors. The next search goes on with the rest."""
_PROGRESS_S = 0.1

app = typer.Typer(help="Manage the documents that the model answers from.", no_args_is_help=True)


@app.command("add")
def add(
    paths: Annotated[
        list[Path],
        typer.Argument(
            exists=True, help="Text, Markdown, HTML, PDF, DOCX, ODT, PPTX, EML, CSV, XLSX or ODS, or folders."
        ),
    ],
    prune: Annotated[bool, typer.Option("--prune", help="Remove the documents whose files have vanished.")] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Download the encoder for search by meaning without asking.")
    ] = False,
    overwrite: Annotated[
        bool, typer.Option("--overwrite", help="Replace and prune newer versions from the pages without asking.")
    ] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Add files and folders, or what has changed in them. Everybody who uses the model can read them."""
    import asyncio

    from dcnr.data.documents.folders import Origins
    from dcnr.data.documents.reader import ADVICE, FORMATS, READER_VERSION, Reader, read_bytes

    paths, reader, counts = [Path(os.path.abspath(path)) for path in paths], Reader(), Counter[str]()

    def report(name: str, result: str, *notes: str) -> None:
        note = "; ".join(filter(None, notes))
        counts[result] += 1
        if json or result != "unchanged":
            line = f"{result:9} {name}{note and ': '}{note}"
            print_result(json, {"name": name, "result": result, "note": note}, line)

    def may_overwrite(name: str, action: str) -> bool:
        """Whether the document with this name is no upload, or the user agrees to the action. Reports one that is kept."""
        if name not in stored or not stored[name].uploaded or overwrite:
            return True
        newer = f"a newer version was uploaded as {stored[name].name} ({moment(stored[name].unix_s)})"
        if sys.stdin.isatty() and agrees(f"{name}: {newer}. {action}?"):
            return True
        report(name, "kept", newer, "--overwrite discards it")
        return False

    with open_client(network) as net, asyncio.Runner() as runner, progress_bar(in_bytes=False) as progress:
        listed = net.document_list()
        # Older orchestrators tell no `added_as`.
        stored = {
            document.added_as or document.name: document
            for document in listed.documents
            if document.added_as or not document.uploaded
        }
        status = net.status()
        origins = Origins(state_folder() / "documents" / f"{status.community or status.descriptor.peer}.json", stored)
        files = {name: file for path in paths for name, file in origins.named(path)}
        origins.save()
        handled = set(files)
        try:
            for done, (name, path) in enumerate(files.items()):
                if progress:
                    progress("Reading", done, len(files))
                try:
                    if path.suffix.lower() not in FORMATS and path not in paths:
                        advice = "not a supported format: save it as PDF, DOCX or XLSX"
                        report(name, "skipped", ADVICE.get(path.suffix.lower(), advice))
                        continue
                    data, known = read_bytes(path), stored.get(name)
                    same_file = known is not None and known.source_sha256 == hashlib.sha256(data).hexdigest()
                    # An orchestrator that tells no reader would delete the passages that corrections cite.
                    if known and same_file and not 0 < known.reader < READER_VERSION:
                        report(name, "unchanged")
                        continue
                    if not same_file and not may_overwrite(name, "Replace it with this file"):
                        continue
                    document, note = runner.run(reader.read(name, data))
                    replaces = known.id if known and known.uploaded else ""
                    reply = net.add_document(document, reader=READER_VERSION, replaces=replaces)
                    if same_file:
                        report(name, "reread", note, _addressing(document), corrections_note(reply))
                    else:
                        result = "replaced" if reply["replaced"] else "added"
                        report(name, result, note, _addressing(document), _consequences(reply))
                except InvalidData as error:
                    report(name, "failed", str(error))
        finally:
            runner.run(reader.aclose())
        for name in dict.fromkeys(name for path in paths if path.is_dir() for name in origins.vanished(path)):
            handled.add(name)
            if not prune:
                report(name, "vanished", "--prune removes its document")
            elif may_overwrite(name, "The file is gone. Remove all versions"):
                report(name, "removed", _consequences(_delete(net, stored[name])))
    warn(", ".join(f"{count:,} {result}" for result, count in counts.items()) or "no files were found")
    handled_ids = {stored[name].id for name in handled if name in stored}
    _name_outdated(document for document in listed.documents if document.id not in handled_ids)
    readable = any(counts[result] for result in ("added", "replaced", "reread", "unchanged", "kept"))
    if readable and not listed.encoder and not listed.encoder_off:
        with open_client(network) as net:
            offer_encoder(net, may_ask=not stored and sys.stdin.isatty(), yes=yes)
    if counts["failed"] or not (readable or counts["removed"]):
        raise typer.Exit(1)


def _name_outdated(documents: Iterable[DocumentInfo]) -> None:
    """Names the documents that older readers have read, and tells how to have them read again."""
    from dcnr.data.documents.reader import READER_VERSION

    outdated = [document for document in documents if 0 < document.reader < READER_VERSION]
    if added := ", ".join(document.name for document in outdated if not document.uploaded):
        warn(f"Older readers have read these documents. Give their files to `dcnr documents add` again: {added}")
    if uploads := ", ".join(f"{document.number} ({document.name})" for document in outdated if document.uploaded):
        warn(
            "Older readers have read these uploads, whose files are not kept. Remove each with `dcnr documents remove NUMBER`, "
            f"and then upload or add its file again: {uploads}"
        )


def _addressing(document: DocumentText) -> str:
    from dcnr.documents.grounding.injection_hints import addressing_quotes

    quotes = addressing_quotes(document.title, ((passage.heading, passage.text) for passage in document.passages))
    quoted = ", ".join(f'"{quote}"' for quote in quotes)
    return (
        f"this seems to address the assistant, so it is left out unless you run `dcnr documents keep` (others can be missed): {quoted}"
        if quotes
        else ""
    )


def _delete(net: Client, document: DocumentInfo) -> dict[str, Any]:
    """Deletes a document with all its versions, and the index of `dcnr documents search`. Returns the reply."""
    from dcnr.answers.search.index import Index

    Index(state_folder() / "search", "").delete()
    return net.moderate(document.id, "delete")


def _consequences(reply: dict[str, Any]) -> str:
    """Names the datasets and the corrections that have used a replaced or removed document."""
    datasets = ", ".join(reply["datasets"])
    holding = f"frozen datasets still hold its text: {datasets}" if datasets else ""
    return "; ".join(filter(None, (holding, corrections_note(reply))))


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
                document.name,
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
        _name_outdated(documents)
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


@app.command("remove")
def remove(
    names: Annotated[list[str], typer.Argument(help="Numbers, names or folders, as `dcnr documents list` shows them.")],
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Delete documents. Names the frozen datasets that still hold some of their text."""
    with open_client(network) as net:
        documents = net.documents()
        for document in dict.fromkeys(document for name in names for document in _meant(name, documents)):
            reply = _delete(net, document)
            note = _consequences(reply)
            fields = {key: reply[key] for key in ("datasets", "corrections") if key in reply}
            print_result(json, {"name": document.name} | fields, f"removed {document.name}{note and ': '}{note}")
        tell_mirrored(net, "people")


def _meant(given: str, documents: tuple[DocumentInfo, ...]) -> list[DocumentInfo]:
    name = Path(given).as_posix()
    numbered = [document for document in documents if given in (str(document.number), document.id)]
    inside = [document for document in documents if document.name.startswith(f"{name}/")]
    named = [document for document in documents if document.name == name] or [
        document for document in documents if document.name.endswith(f"/{name}")
    ]
    meanings = (*numbered, *named, *inside[:1])  # One document stands for its folder.
    if len(meanings) != 1:
        found = ", ".join(f"{document.number} ({document.name})" for document in meanings) or "none"
        raise UnknownName(f"{given}: expected one document or folder of `dcnr documents list`, found {found}")
    return numbered or named or inside


@app.command("search")
def search(
    words: Annotated[list[str], typer.Argument(help="A question, or some words.")],
    limit: Annotated[int, typer.Option("--limit", min=1, help="The most passages to show.")] = 3,
    wait: Annotated[bool, typer.Option("--wait", help="Encode all passages first, however long it takes.")] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Show the passages that the model would get for a question."""
    import asyncio

    from dcnr.answers.library import Library
    from dcnr.roles.client import connect_async
    from dcnr.roles.forgetting import search_folder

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
                    if progress:
                        progress("Encoding", *library.progress)
                    await asyncio.sleep(_PROGRESS_S)
            sources = await library.search(" ".join(words), limit)
            if library.notice:
                warn(f"{library.notice}; --wait completes that" if library.encoding else library.notice)
        for number, source in enumerate(sources, 1):
            passage = source.passage
            page = f"page {passage.page}" if passage.page else ""
            place = ", ".join(filter(None, (source.name, source.date, passage.heading, page)))
            print_result(json, source.to_json() | {"number": number}, f"[{number}] {place}\n{passage.text}\n")
        if not sources:
            warn(f"No passage of the {count:,} documents fits.")

    asyncio.run(show())
