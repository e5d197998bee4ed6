"""Reads the examples in a file that a person has uploaded to a gateway."""

from __future__ import annotations

import re
import tempfile
from contextlib import closing
from pathlib import Path, PurePosixPath

from dcnr.data.chat.fields import NoExample
from dcnr.data.chat.marks import MASKED
from dcnr.data.chat.records import read_conversations
from dcnr.data.compressed import is_compressed
from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.file_kinds import RECORDS, SEPARATED
from dcnr.people.examples import RatedExample, check_batch

_EXTENSIONS = (*SEPARATED, *RECORDS, ".json", ".txt")
"""The kinds of files that are read. Compressed and parquet files are not: a small one can expand to gigabytes."""
_OPTIONS = re.compile(r"\. (?:(?!\. ).)*(?: --[a-z]|`dcnr ).*", re.DOTALL)
"""Matches the sentences of an error from the first one that names a command or an option, which a person in a browser does not have."""
_NAMES_ADVICE = (
    "Write the names Question and Answer in the first row; in JSON Lines, use messages, or prompt and completion"
)
_LINE = re.compile(r"[,:] line [0-9]")


def read_upload(name: str, content: bytes) -> tuple[list[RatedExample], dict[str, str]]:
    """Returns the examples of a file, and by heading how it was read. Raises :class:`InvalidData`."""
    extension = PurePosixPath(name).suffix.lower()
    if extension not in _EXTENSIONS or is_compressed(content):
        raise InvalidData(
            f"{name[:100]}: expected an uncompressed CSV, TSV or JSON Lines file. Save a spreadsheet as CSV",
            reason_code="examples_format",
        )
    if not content.strip():
        raise InvalidData(f"{name[:100]} is empty", reason_code="no_examples")
    examples: list[RatedExample] = []
    notes: dict[str, str] = {}
    size_bytes = unanswered = masked = 0
    with tempfile.TemporaryDirectory(prefix="dcnr-upload-", ignore_cleanup_errors=True) as folder:
        (path := Path(folder) / f"upload{extension}").write_bytes(content)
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
