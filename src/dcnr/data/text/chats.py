"""Detects JSON records that hold chat messages instead of text, and suggests a shell command that converts them."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping
from pathlib import Path

_MESSAGES = (("role", "content"), ("from", "value"))
"""Field names of a chat message's speaker and text: as most chat models have them, and as in ShareGPT."""
_UNPACKED = {".gz": "gzip -dc", ".bz2": "bzip2 -dc", ".xz": "xz -dc", ".zst": "zstd -dc"}


def chat_advice(path: Path, record: Mapping[str, object], field: str, is_array: bool = False) -> str:
    """Returns a message with a conversion command if any field of the record holds a chat, else ''. ``is_array``: not JSON Lines."""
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
    """Returns the shell command that converts chats to text, and the file that it writes into the current folder."""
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
