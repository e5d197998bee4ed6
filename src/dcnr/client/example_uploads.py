"""Reads the examples in a file that a person has uploaded to a gateway.

A small workbook can unpack to gigabytes, so it is read in a sandbox process: ``python -m dcnr.client.example_uploads PATH``.
"""

from __future__ import annotations

import json
import re
import sys
import tempfile
from contextlib import closing
from pathlib import Path, PurePosixPath
from subprocess import DEVNULL

import psutil

from dcnr.base.platform import children, sandbox
from dcnr.community.people.examples import RatedExample, check_batch
from dcnr.compute.datasets.chat.fields import NoExample
from dcnr.compute.datasets.chat.files import WORKBOOKS
from dcnr.compute.datasets.chat.marks import MASKED
from dcnr.compute.datasets.chat.records import read_conversations
from dcnr.compute.datasets.compressed import is_compressed
from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.file_kinds import RECORDS, SEPARATED

WORKBOOK_CPU_S = 20.0
WORKBOOK_MEMORY_BYTES = 512 << 20
_EXTENSIONS = (*SEPARATED, *WORKBOOKS, *RECORDS, ".json", ".txt")
"""The kinds of files that are read. Compressed and parquet files are not: a small one can expand to gigabytes."""
_OPTIONS = re.compile(r"\. (?:(?!\. ).)*(?: --[a-z]|`dcnr ).*", re.DOTALL)
"""Matches the sentences of an error from the first one that names a command or an option, which a person in a browser does not have."""
_NAMES_ADVICE = (
    "Write the names Question and Answer in the first row; in JSON Lines, use messages, or prompt and completion"
)
_LINE = re.compile(r"[,:] line [0-9]|, sheet .*, row [0-9]")

Upload = tuple[list[RatedExample], dict[str, str]]
"""The examples of a file, and by heading how it was read."""


def read_upload(name: str, content: bytes) -> Upload:
    """Reads a file. Raises :class:`InvalidData`."""
    extension = PurePosixPath(name).suffix.lower()
    if extension not in _EXTENSIONS or is_compressed(content):
        raise InvalidData(
            f"{name[:100]}: expected an uncompressed CSV, TSV, XLSX or JSON Lines file. Save a spreadsheet as CSV",
            reason_code="examples_format",
        )
    if not content.strip():
        raise InvalidData(f"{name[:100]} is empty", reason_code="no_examples")
    with tempfile.TemporaryDirectory(prefix="dcnr-upload-", ignore_cleanup_errors=True) as folder:
        (path := Path(folder) / f"upload{extension}").write_bytes(content)
        return _read_in_sandbox(path, name) if extension in WORKBOOKS else _read(path, name)


def _read_in_sandbox(path: Path, name: str) -> Upload:
    child = children.start(__name__, [path], stderr=DEVNULL)
    try:
        child.stdin.write(json.dumps([name, WORKBOOK_CPU_S]).encode() + b"\n")
        child.stdin.flush()
        line = child.stdout.readline()
    finally:
        children.end(child)
    if not line.endswith(b"\n"):
        raise InvalidData(f"{name[:100]} is damaged, or takes too much time or memory", reason_code="file_unreadable")
    reply = json.loads(line)
    if "error" in reply:
        message, reason_code = reply["error"]
        raise InvalidData(message, reason_code=reason_code)
    return list(map(RatedExample.from_json, reply["examples"])), reply["notes"]


def _read(path: Path, name: str) -> Upload:
    examples: list[RatedExample] = []
    notes: dict[str, str] = {}
    size_bytes = unanswered = masked = 0
    try:
        with closing(read_conversations([path], {}, notes=notes)) as conversations:
            for count, conversation in enumerate(conversations, 1):
                check_batch(count)
                if conversation.uses_tools:
                    raise InvalidData(f"{conversation.where}: examples with tools cannot be submitted for review")
                if any(MASKED in one for one in conversation.messages):  # All answers of a submission are trained.
                    masked += 1
                    continue
                *prompt, answer = ({key: one[key] for key in ("role", "content")} for one in conversation.messages)
                if answer["role"] != "assistant" or not answer["content"].strip():
                    unanswered += 1
                    continue
                try:
                    examples.append(RatedExample.from_json({"prompt": prompt, "chosen": answer["content"]}))
                except InvalidData as error:
                    raise InvalidData(f"{conversation.where}: {error}", reason_code=error.reason_code) from error
                size_bytes += len(examples[-1].to_bytes())
                check_batch(len(examples), size_bytes)
    except (InvalidData, UsageError) as error:
        raise _refusal(error, path, name, is_first=not (examples or unanswered or masked)) from error
    if masked and not examples:
        raise InvalidData(
            f"{name[:100]}: every example has an answer that is marked as bad or as context", reason_code="no_examples"
        )
    check_batch(len(examples))
    counts = {"without an answer": unanswered, "with a bad answer, or one that is only context": masked}
    return examples, notes | {heading: f"{count:,} left out" for heading, count in counts.items() if count}


def _refusal(error: InvalidData | UsageError, path: Path, name: str, *, is_first: bool) -> InvalidData:
    """Words a reader's error for the person who uploaded ``name``. ``is_first``: no example came before it."""
    message = str(error)[:2000]
    lacks_names = is_first and isinstance(error.__cause__, NoExample)
    is_of_example = not lacks_names and _LINE.match(message.removeprefix(str(path)))
    message = _OPTIONS.sub(f". {_NAMES_ADVICE}" if lacks_names else "", message).replace(str(path), name[:100])
    reason_code = error.reason_code or ("bad_example" if is_of_example else "examples_format")
    return InvalidData(message, reason_code=reason_code)


def main(path: Path) -> None:
    """The sandbox process. It gets the file's name and its CPU time in a line of JSON, and replies with one."""
    name, cpu_s = json.loads(sys.stdin.buffer.readline())
    # What is mapped already depends on the number of cores, for each of which NumPy has started a thread.
    sandbox.limit_memory(psutil.Process().memory_info().vms + WORKBOOK_MEMORY_BYTES)
    reply: dict[str, object]
    try:
        with sandbox.cpu_time_limit(cpu_s, system_time=True):
            examples, notes = _read(path, name)
        reply = {"examples": [example.to_json() for example in examples], "notes": notes}
    except InvalidData as error:
        reply = {"error": [str(error), error.reason_code]}
    sys.stdout.buffer.write(json.dumps(reply).encode() + b"\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
