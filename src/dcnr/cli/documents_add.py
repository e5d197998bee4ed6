"""``dcnr documents add``: brings a network's documents in step with local files."""

from __future__ import annotations

import hashlib
import os
import shlex
import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from dcnr.base.platform.progress_bar import progress_bar
from dcnr.cli.connection import open_client
from dcnr.cli.documents_encoder import offer_encoder, offer_larger_encoder
from dcnr.cli.examples import corrections_note
from dcnr.cli.options import JsonOption, NetworkOption
from dcnr.cli.show.output import agrees, moment, print_result, warn
from dcnr.errors import InvalidData, UnknownName
from dcnr.runtime.process.state import state_folder

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.documents.content.passages import DocumentText
    from dcnr.documents.readers.origins import Origins
    from dcnr.protocol.messages import DocumentInfo

Read = Callable[[str, bytes], "tuple[DocumentText, str]"]
"""Reads a file, given its name and content. Returns its document, and a note on doubts."""
_WORDS = {"removed": "pruned"}
"""The results that people read under another word than programs do."""


def add(
    paths: Annotated[
        list[Path],
        typer.Argument(
            exists=True, help="Text, Markdown, HTML, PDF, DOCX, ODT, PPTX, EML, CSV, XLSX or ODS, or folders."
        ),
    ],
    prune: Annotated[
        bool, typer.Option("--prune", help="Move the documents whose files have vanished into the history.")
    ] = False,
    yes: Annotated[
        bool, typer.Option("--yes", help="Download the encoder for search by meaning without asking.")
    ] = False,
    overwrite: Annotated[
        bool,
        typer.Option(
            "--overwrite", help="Replace and prune uploaded and restored versions, and add removed documents again."
        ),
    ] = False,
    network: NetworkOption = None,
    json: JsonOption = False,
) -> None:
    """Add files and folders, or what has changed in them. Everybody who uses the model can read them."""
    import asyncio

    from dcnr.documents.readers.reader import Reader

    paths, reader = [Path(os.path.abspath(path)) for path in paths], Reader()
    with open_client(network) as net, asyncio.Runner() as runner, progress_bar(in_bytes=False) as progress:
        run = _Run(net, lambda name, data: runner.run(reader.read(name, data)), overwrite=overwrite, json=json)
        try:
            files = run.named_files(paths)
            for done, (path, name) in enumerate(files.items()):
                progress("Reading", done, len(files))
                run.add(path, name, is_given=path in paths)
            run.report_missing([path for path in paths if path.is_dir()], prune=prune)
        finally:
            run.origins.save()
            runner.run(reader.aclose())
    counts, listed = run.counts, run.listed
    totals = (f"{count:,} {_WORDS.get(result, result)}" for result, count in counts.items())
    warn(", ".join(totals) or "no files were found")
    name_outdated(document for document in listed.documents if document.lineage not in run.handled)
    name_namesakes(listed.documents)
    readable = any(counts[result] for result in ("added", "replaced", "reread", "unchanged", "kept"))
    if readable and not listed.encoder_off:
        with open_client(network) as net:
            if listed.encoder:
                offer_larger_encoder(net, may_ask=not yes)
            else:
                offer_encoder(net, may_ask=not run.by_name and sys.stdin.isatty(), yes=yes)
    if counts["failed"] or not (readable or counts["removed"]):
        raise typer.Exit(1)


class _Run:
    """One run of the command. It reports the result for each file."""

    def __init__(self, net: Client, read: Read, *, overwrite: bool, json: bool) -> None:
        self._net, self._read, self._overwrite, self._json = net, read, overwrite, json
        self.listed = net.document_list()
        self._in_use = {document.lineage: document for document in self.listed.documents}
        self.by_name: dict[str, list[DocumentInfo]] = {}
        """The official documents, the oldest first, by the name under which a file could replace them."""
        for document in self.listed.documents:
            if document.added_as:
                self.by_name.setdefault(document.added_as, []).append(document)
        self.origins = read_origins(net, self.listed.documents)
        self.counts = Counter[str]()
        self.handled: set[str] = set()
        """The lineages of the documents that the report names."""

    def _report(self, name: str, result: str, *notes: str) -> None:
        note = "; ".join(filter(None, notes))
        self.counts[result] += 1
        if self._json or result != "unchanged":
            line = f"{_WORDS.get(result, result):9} {name}{note and ': '}{note}"
            print_result(self._json, {"name": name, "result": result, "note": note}, line)

    def named_files(self, paths: Iterable[Path]) -> dict[Path, str]:
        """Returns the names of the given files, and of those in the given folders. Reports what is left out."""
        from dcnr.documents.readers.folders import files_in

        def left_out(path: Path, error: OSError | None) -> None:
            if error:
                self._report(str(path), "failed", f"it cannot be read: {error.strerror}")
            elif path not in paths:
                self._report(str(path), "skipped", "a link to a folder: give it to the command to add its files")

        names: dict[Path, str] = {}
        for given in paths:
            for path in sorted(files_in(given, left_out)) if given.is_dir() else [given]:
                names[path] = names.get(path) or self.origins.name(path, given)
        return names

    def add(self, path: Path, name: str, *, is_given: bool) -> None:
        from dcnr.documents.readers.reader import ADVICE, FORMATS, read_bytes

        if path.suffix.lower() not in FORMATS and not is_given:
            advice = "not a supported format: save it as PDF, DOCX or XLSX"
            self._report(name, "skipped", ADVICE.get(path.suffix.lower(), advice))
            return
        try:
            self._add(path, name, read_bytes(path))
        except InvalidData as error:
            self._report(name, "failed", str(error))

    def _add(self, path: Path, name: str, data: bytes) -> None:
        from dcnr.documents.readers.origins import Origin
        from dcnr.documents.readers.reader import READER_VERSION

        sha256, origin = hashlib.sha256(data).hexdigest(), self.origins.by_path.get(path)
        equal = (document for document in self.by_name.get(name, ()) if document.source_sha256 == sha256)
        known = self._in_use.get(origin.lineage) if origin else next(equal, None)
        same_file = known is not None and known.source_sha256 == sha256
        if known:
            self.handled.add(known.lineage)
        if known and same_file and known.reader >= READER_VERSION:
            self.origins.remember(path, Origin(name, known.lineage, sha256, known.id))
            self._report(name, "unchanged")
            return
        objection = _uploaded(known)
        if not objection and origin and origin.source_sha256 == sha256:
            objection = "the file is unchanged, and its version has gone into the history"
        if not known and self._was_removed(path, sha256):
            objection = "the file is unchanged, and somebody has removed its document"
        if not same_file and not self._may_overwrite(name, objection, "Put this file in use"):
            return
        document, note = self._read(name, data)
        reply = self._send(document, known.id if known else origin.lineage if origin else "")
        if reply is None:
            return
        self.origins.remember(path, Origin(name, reply["lineage"], sha256, reply["id"]))
        self.handled.add(reply["lineage"])
        if same_file:
            self._report(name, "reread", note, _addressing(document), corrections_note(reply))
        else:
            result = "replaced" if reply["replaced"] else "added"
            self._report(name, result, note, _addressing(document), _namesakes(reply), consequences(reply))

    def _was_removed(self, path: Path, sha256: str) -> bool:
        """Whether somebody else has deleted the document of an unchanged file. One that was pruned and has expired does not count."""
        origin = self.origins.gone.get(path)
        if origin is None or origin.source_sha256 != sha256:
            return False
        try:
            events = self._net.submission(origin.version)["history"]
        except UnknownName:  # The store comes from an older backup.
            return False
        return not events or events[-1]["action"] != "retire"

    def _send(self, document: DocumentText, replaces: str) -> dict[str, Any] | None:
        """Adds a document, and returns the reply; ``None`` = the user keeps the version that has taken this file's place."""
        from dcnr.documents.readers.reader import READER_VERSION

        try:
            return self._net.add_document(document, reader=READER_VERSION, replaces=replaces)
        except InvalidData as error:
            if error.reason_code != "newer_version" or replaces or document.name not in self.by_name:
                raise
        preferred, *others = self.by_name[document.name]
        if others:
            advice = "keep one with `dcnr documents choose`, or rename the file"
            self._report(document.name, "kept", f"one of several documents with its name has taken its place: {advice}")
            return None
        self.handled.add(preferred.lineage)
        objection = _uploaded(preferred) or "another version has been preferred to this file"
        agreed = self._may_overwrite(document.name, objection, "Put this file in use")
        return self._send(document, preferred.id) if agreed else None

    def _may_overwrite(self, name: str, objection: str, action: str) -> bool:
        """Whether there is no objection to an action, or the user overrules it. Reports a document that is kept."""
        if not objection or self._overwrite or (sys.stdin.isatty() and agrees(f"{name}: {objection}. {action}?")):
            return True
        self._report(name, "kept", objection, "--overwrite overrules that")
        return False

    def report_missing(self, folders: Collection[Path], *, prune: bool) -> None:
        """Reports the documents whose files are no longer found in these folders, and prunes those that are deleted."""
        from dcnr.documents.readers.folders import missing
        from dcnr.documents.readers.reader import FORMATS

        by_path = self.origins.by_path
        added = [path for path, origin in by_path.items() if origin.source_sha256 and origin.lineage in self._in_use]
        hiding: dict[Path, Path | None] = {}
        for folder in folders:
            hiding |= missing(folder, [path for path in added if folder in path.parents], FORMATS)
        for folder, count in Counter(filter(None, hiding.values())).items():
            cause = f"it is empty or cannot be read, like a disk that is not mounted, so its documents stay ({count:,})"
            advice = "if you have emptied it yourself, delete the empty folder, and --prune takes them"
            if folder in folders:
                lineages = {by_path[path].lineage for path in hiding if hiding[path] == folder}
                advice = f"if its files are gone for good, `{self._removal(folder, lineages)}` deletes the documents"
            self._report(str(folder), "failed" if prune else "skipped", cause, advice)
        for path in (path for path, folder in hiding.items() if folder is None):
            origin = by_path[path]
            document = self._in_use[origin.lineage]
            self.handled.add(origin.lineage)
            if not prune:
                self._report(origin.name, "vanished", "--prune moves its document into the history")
            elif self._may_overwrite(origin.name, _uploaded(document), "The file is gone. Prune the document"):
                self._prune(path, document)

    def _removal(self, folder: Path, lineages: set[str]) -> str:
        """Returns the command that removes a folder's documents: by its name, unless that means other documents."""
        name = f"{folder.name}/"
        named = {document.lineage for document in self.listed.documents if document.name.startswith(name)}
        numbers = sorted(self._in_use[lineage].number for lineage in lineages)
        return f"dcnr documents remove {shlex.quote(name) if named == lineages else ' '.join(map(str, numbers))}"

    def _prune(self, path: Path, document: DocumentInfo) -> None:
        origin, reply = self.origins.by_path[path], self._net.retire_document(document.id)
        if reply["outcome"] == "overtaken":
            self._report(origin.name, "failed", "its document was replaced or removed meanwhile")
            return
        self.origins.remember(path, origin._replace(source_sha256=""))
        delete_search_index()
        undo = f"`dcnr documents restore {document.number}` brings it back"
        self._report(origin.name, "removed", undo, consequences(reply))


def read_origins(net: Client, documents: Sequence[DocumentInfo]) -> Origins:
    """Returns this machine's record of the files that it has added to a network, which has these ``documents`` in use."""
    from dcnr.documents.readers.origins import Origin, Origins

    status = net.status()
    oldest = {document.added_as: document for document in reversed(documents) if document.added_as}
    return Origins(
        state_folder() / "documents" / f"{status.community or status.descriptor.peer}.json",
        {document.lineage for document in documents} | {version["lineage"] for version in net.document_history()},
        {name: Origin(name, first.lineage, first.source_sha256, first.id) for name, first in oldest.items()},
    )


def _uploaded(document: DocumentInfo | None) -> str:
    """Returns the objection to replacing or pruning a document if that is an upload."""
    if document is None or not document.uploaded:
        return ""
    return f"a newer version was uploaded as {document.name} ({moment(document.unix_s)})"


def _namesakes(reply: dict[str, Any]) -> str:
    others = ", ".join(map(str, reply["namesakes"]))
    choice = f"`dcnr documents choose {reply['number']}` keeps only the new one"
    return f"another document has this name and stays searchable ({others}): {choice}" if others else ""


def _addressing(document: DocumentText) -> str:
    from dcnr.documents.grounding.injection_hints import addressing_quotes

    quotes = addressing_quotes(document.title, ((passage.heading, passage.text) for passage in document.passages))
    quoted = ", ".join(f'"{quote}"' for quote in quotes)
    effect = "it is left out unless you run `dcnr documents keep` (others can be missed)"
    return f"this seems to address the assistant, so {effect}: {quoted}" if quotes else ""


def delete_search_index() -> None:
    """Deletes the index of ``dcnr documents search``, which has the text of every document."""
    from dcnr.gateway.answers.search.index import Index

    Index(state_folder() / "search", "").delete()


def consequences(reply: dict[str, Any]) -> str:
    """Names the datasets and the corrections that have used a replaced or removed document."""
    datasets = ", ".join(reply.get("datasets", ()))
    holding = f"frozen datasets still hold its text: {datasets}" if datasets else ""
    return "; ".join(filter(None, (holding, corrections_note(reply))))


def name_namesakes(documents: Iterable[DocumentInfo]) -> None:
    """Names the documents that share a name, because they may be editions that contradict each other."""
    if names := ", ".join(sorted(filter(None, (document.distinct_name for document in documents)))):
        warn(f"These documents share a name, and answers use all. `dcnr documents choose NUMBER` keeps one: {names}")


def name_outdated(documents: Iterable[DocumentInfo]) -> None:
    """Names the documents that older readers have read, and tells how to have them read again."""
    from dcnr.documents.readers.reader import READER_VERSION

    outdated = [document for document in documents if document.reader < READER_VERSION]
    if added := ", ".join(document.name for document in outdated if not document.uploaded):
        warn(f"Older readers have read these documents. Give their files to `dcnr documents add` again: {added}")
    if uploads := ", ".join(f"{document.number} ({document.name})" for document in outdated if document.uploaded):
        warn(
            "Older readers have read these uploads, whose files are not kept. Remove each with `dcnr documents remove NUMBER`, "
            f"and then upload or add its file again: {uploads}"
        )
