"""Chats in JSON Lines, whose records have a list of messages in place of a text: says so, and how to make text of them."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from pathlib import Path

_MESSAGES = (("role", "content"), ("from", "value"))
"""The fields of a message with its speaker and its text: those of most chat models, and those of ShareGPT."""
_UNPACKED = {".gz": "gzip -dc", ".bz2": "bzip2 -dc", ".xz": "xz -dc", ".zst": "zstd -dc"}


def chat_advice(path: Path, record: Mapping[str, object], field: str, is_array: bool = False) -> str:
    """What a record of the file is, with a command for the shell, if it has a chat, in ``field`` or another one; else ''.

    ``is_array``: the file has one JSON array, not a record on each line.
    """
    for name, messages in {field: record.get(field), **record}.items():
        if not isinstance(messages, list) or not messages:
            continue
        for speaker, text in _MESSAGES:
            # A message that only calls a tool may have no text.
            if all(isinstance(one, dict) and speaker in one for one in messages) and any(
                text in one for one in messages
            ):
                command, result = _conversion(path, name, speaker, text, is_array)
                return (
                    f"chat messages in the field {name!r}, not a text. This command writes each chat as one text; then add {result}:"
                    f"\n{command}"
                )
    return ""


def _conversion(path: Path, field: str, speaker: str, text: str, is_array: bool) -> tuple[str, str]:
    """The command, and the file that it writes into the current folder."""
    plain = path.with_suffix("") if path.suffix.lower() in _UNPACKED else path
    result = shlex.quote(f"{plain.stem}-text.jsonl")
    records = "json.load(sys.stdin.buffer)" if is_array else "map(json.loads, filter(bytes.strip, sys.stdin.buffer))"
    # A text may be missing, null, or a list of parts, of which only some have a text, as images have none.
    program = (
        'import json, sys; text = lambda given: given if isinstance(given, str) else text(given.get("text")) '
        'if isinstance(given, dict) else "".join(map(text, given or [])); '
        f'[print(json.dumps({{"text": "\\n".join(m["{speaker}"] + ": " + text(m.get("{text}")) '
        f"for m in record[{json.dumps(field, ensure_ascii=False)}])}})) for record in {records}]"
    )
    command = f"python3 -c {shlex.quote(program)}"
    file = shlex.quote(str(path))
    if plain != path:
        return f"{_UNPACKED[path.suffix.lower()]} {file} | {command} > {result}", result
    return f"{command} < {file} > {result}", result
