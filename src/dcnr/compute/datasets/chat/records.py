"""Reads the examples for a chat model from files, as a stream of conversations, and tells such files from plain text and numbers."""

from __future__ import annotations

import re
from collections.abc import Generator, Mapping, MutableMapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import lru_cache, partial
from itertools import islice
from pathlib import Path
from typing import Any

from dcnr.base.decoding import undecodable
from dcnr.compute.datasets.chat.fields import (
    NoExample,
    absent,
    chosen_names,
    fields_of,
    has_example,
    is_message_list,
    mentions_chat,
    named,
    plain,
)
from dcnr.compute.datasets.chat.files import WORKBOOKS, RecordFile, extension
from dcnr.compute.datasets.chat.forms import Message, is_preference, messages_of, tools_of
from dcnr.compute.datasets.chat.marks import RECORD_MARKS, is_boolean, is_off
from dcnr.compute.datasets.chat.resemblance import has_sentences, resemble_examples
from dcnr.compute.datasets.chat.tool_calls import TOOL_FIELDS, link_calls
from dcnr.compute.datasets.remote.splits import is_note
from dcnr.compute.datasets.text_files import INVALID_BYTE
from dcnr.compute.inference.chat.output import REASONING_KEYS
from dcnr.errors import InvalidData, UsageError
from dcnr.model.io.file_kinds import PARQUET, RECORDS, SEPARATED
from dcnr.model.recipe.columns import spelled
from dcnr.model.recipe.dataset import listed

GLANCED_RECORDS = 20
"""Number of records from which :func:`is_chat` decides."""
NAMES_MOST = 1000
"""Number of different field names that are remembered for the notes."""
_EXTENSIONS = (*RECORDS, ".json", *SEPARATED, *WORKBOOKS, *PARQUET)
_TEXTS = ("content", *REASONING_KEYS)
_SURROGATES = re.compile("[\ud800-\udfff]+")


@dataclass(frozen=True, slots=True)
class Conversation:
    """One example for a chat model."""

    messages: tuple[Message, ...]
    """Each has a ``role`` (system, user, assistant or tool) and a ``content``, which may be empty. An answer may have reasoning and
    ``tool_calls``, and may be :data:`~.marks.MASKED`. A question may have :data:`~dcnr.model.recipe.chat.HAS_PASSAGES`."""
    where: str
    """The file and the line or row of the example, for messages."""
    tools: Sequence[Mapping[str, Any]] = ()

    @property
    def uses_tools(self) -> bool:
        return bool(self.tools) or any(one["role"] == "tool" or "tool_calls" in one for one in self.messages)


def read_conversations(
    paths: Sequence[Path],
    columns: Mapping[str, str],
    *,
    invalid_utf8: str = "refuse",
    notes: MutableMapping[str, str] | None = None,
) -> Generator[Conversation]:
    """Yields the examples of files in order, also those without an answer. Only one record, of at most 16 MiB, is in memory.

    ``columns`` maps parts of an example, such as ``messages``, ``prompt`` and ``completion``, to the files' names for them.
    ``invalid_utf8``: refuse or replace. After the last example, ``notes`` has by heading what the user should know about how the
    files were read. Raises :class:`InvalidData` with the file and the line of a bad record, and :class:`UsageError`.
    """
    chosen = chosen_names(columns)
    fields_by_names = lru_cache(maxsize=64)(partial(fields_of, chosen=chosen))
    files = _without_notes(paths)
    remarks: dict[str, None] = {}
    used: dict[str, str] = {}
    seen: dict[str, None] = {}
    replaced = preferences = zeros = 0
    for path in files:
        file = RecordFile(path, chosen, only_unicode=invalid_utf8 == "replace")
        with closing(file.records()) as records:
            for place, record in records:
                if all(value in (None, "") for value in record.values()):
                    continue
                try:
                    names = tuple(file.names or record)
                    fields = fields_by_names(names)
                    label = fields.get("label", "")
                    if "label" not in chosen and _is_category(record, label):
                        zeros += is_off(record.get(label))
                        fields = {part: name for part, name in fields.items() if part != "label"}
                    preferences += is_preference(record, fields)
                    messages, tools = messages_of(record, fields), tools_of(record, fields)
                    link_calls(messages, tools)
                    replaced += sum(_repair(one, key, invalid_utf8) for one in messages for key in _TEXTS if key in one)
                except InvalidData as error:
                    hint = _hint(record) if isinstance(error, NoExample) and not (used or chosen) else ""
                    raise InvalidData(f"{path}, {place}: {error}{hint}") from error
                if len(seen) < NAMES_MOST:
                    seen.update(dict.fromkeys(names))
                    used.update({name: part for part, name in fields.items() if _counts(part, fields, record)})
                    used.update({name: "tools" for name in names if tools and plain(name) in TOOL_FIELDS})
                    used.update({name: "a mark" for name in names if plain(name) in RECORD_MARKS and name not in used})
                if messages:
                    yield Conversation(tuple(messages), f"{path}, {place}", tools)
        remarks.update(dict.fromkeys(file.remarks))
    for part, name in chosen.items():
        if seen and spelled(name, seen) not in seen:
            raise InvalidData(f"{files[0]}: {absent(part, name, seen)}")
    if notes is not None:
        columns_read = [f"{part} from {name[:60]!r}" for name, part in used.items()]
        unused = [name for name in seen if name and name not in used]
        left_out = [named(unused)] if unused else []
        left_out += [path.name for path in paths if len(files) < len(paths) and is_note(path.name)]
        found = {
            "read as": listed([*columns_read, *remarks]),
            "left out": listed(left_out),
            "preferences": f"{preferences:,}; the chosen answers are trained, and the rejected ones are not used"
            if preferences
            else "",
            "label": f"read as a category, so answers with 0 or 'no' are trained ({zeros:,}). If those are bad, add --column label=label"
            if zeros
            else "",
            "replaced": f"{replaced:,} invalid {'sequence' if replaced == 1 else 'sequences'} by U+FFFD"
            if replaced
            else "",
        }
        notes.update({heading: note for heading, note in found.items() if note})


def _is_category(record: Mapping[str, object], name: str) -> bool:
    """Whether a record's field ``name`` is a ``label`` other than true or false. With 0 and 1, it is as likely a class as a rating."""
    return plain(name) == "label" and not is_boolean(record.get(name))


def _counts(part: str, fields: Mapping[str, str], record: Mapping[str, object]) -> bool:
    """Whether a part of a record is used: messages take the place of a prompt and a completion, and so does a preferred answer."""
    if part == "completion" and is_preference(record, fields):
        return False
    return part not in ("prompt", "completion", "input", "history") or not record.get(fields.get("messages", ""))


def _hint(record: Mapping[str, object]) -> str:
    """Returns further advice for a JSON record without the fields of an example."""
    if is_message_list([record]):
        return '. This is a single message: write each conversation as {"messages": [...]}'
    return "" if has_example(list(record), {}) else ". For plain text, name its field with `dcnr data add --text-field`"


def _repair(message: Message, key: str, invalid_utf8: str) -> int:
    """Replaces the lone surrogates of a message's text, which stand for invalid bytes or come from JSON escapes, and returns their number."""
    if message[key].isascii() or not (found := _SURROGATES.search(message[key])):
        return 0
    if invalid_utf8 != "replace":
        is_byte = INVALID_BYTE.match(found[0])
        problem = (
            undecodable(ord(found[0][0]) & 0xFF) if is_byte else f"found {found[0][0]!a}, half of a pair of surrogates"
        )
        raise InvalidData(f"{problem}. Where text is damaged, `dcnr data add --invalid-utf8 replace` puts U+FFFD there")
    message[key], count = _SURROGATES.subn("\ufffd", message[key])
    return count


def _without_notes(paths: Sequence[Path]) -> Sequence[Path]:
    """Leaves out the README and the licence of a folder of examples."""
    return [path for path in paths if not is_note(path.name)] or paths


def is_chat(paths: Sequence[Path], columns: Mapping[str, str], *, for_chat_model: bool = False) -> bool:
    """Whether files hold examples for a chat model, not plain text or numbers. Only the beginning of the first file is read.

    It is also true for columns of text with unknown names, for which :func:`read_conversations` says how to name them.
    ``for_chat_model``: so it is for every csv file with sentences, which such a model could not use as classes.
    """
    files = _without_notes(paths)
    if not files or not all(extension(path) in (*_EXTENSIONS, ".txt") for path in files):
        return False
    try:
        chosen = chosen_names(columns)
    except UsageError:
        chosen = {}  # They may be a model's inputs. Otherwise, reading the examples reports them.
    if for_chat_model and extension(files[0]) in WORKBOOKS:  # Only examples are read from them.
        return True
    file = RecordFile(files[0], chosen, glance=True)
    records: list[Mapping[str, object]] = []
    with suppress(InvalidData, UsageError), closing(file.records()) as stream:  # The reader reports it.
        records.extend(record for _, record in islice(stream, GLANCED_RECORDS))
    if not records:
        return has_example(file.names, chosen) or (extension(files[0]) != ".txt" and mentions_chat(file.beginning))
    if for_chat_model and extension(files[0]) in SEPARATED and has_sentences(records):
        return True
    return resemble_examples(records, chosen, is_table=bool(file.names), only_known=extension(files[0]) == ".txt")
