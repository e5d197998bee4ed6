"""Turns one record into chat messages: OpenAI's and ShareGPT's messages, prompt and completion, Alpaca, or a question and an answer."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from dcnr.data.chat.fields import is_message_list, plain
from dcnr.data.chat.json_values import DECODER, excerpt
from dcnr.data.chat.tool_calls import CALL_FIELDS, TOOL_FIELDS, parsed, read_calls, read_tools
from dcnr.data.tables.series import composed
from dcnr.errors import InvalidData
from dcnr.inference.chat.output import REASONING_KEYS

Message = dict[str, Any]

ROLES = {
    **dict.fromkeys(("system", "developer"), "system"),
    **dict.fromkeys(("user", "human"), "user"),
    **dict.fromkeys(("assistant", "gpt", "chatgpt", "model", "bot", "ai", "functioncall"), "assistant"),
    **dict.fromkeys(("tool", "function", "observation", "ipython"), "tool"),
}
UNTRAINABLE = {
    **dict.fromkeys(("toolcall", "tooluse", "toolresult"), "tool calls other than those of OpenAI and ShareGPT"),
    **dict.fromkeys(("image", "images", "imageurl", "inputimage"), "images"),
    **dict.fromkeys(("audio", "audios", "inputaudio", "video", "videos"), "audio and video"),
}
"""Names of fields, roles and types of content parts that an example must not have, each with its kind for messages."""
_REASONING_FIELDS = ("reasoningcontent", "reasoning", "thinking")
_TEXT_PARTS = ("text", "input_text", "output_text")


def messages_of(record: Mapping[str, object], fields: Mapping[str, str]) -> list[Message]:
    """Returns the messages of a record; none if it is empty. ``fields``: the name that holds each part. Raises :class:`InvalidData`."""
    parts = {part: record.get(name) for part, name in fields.items()}
    listing = parts.get("messages")
    # A table that merges several forms has the columns of all.
    has_messages = "messages" in parts and not (_is_empty(listing) and parts.keys() >= {"prompt", "completion"})
    for name, value in record.items():
        # A column of a spreadsheet can have such a name, too.
        if name not in fields.values() and (has_messages or not isinstance(value, str) or value.startswith(("[", "{"))):
            _refuse_untrainable("field", name, value)
            if plain(name) in CALL_FIELDS and not _is_empty(value):
                raise InvalidData(f"found the field {name[:40]!r}, expected tool calls within a list of messages")
    if has_messages:
        messages = [] if _is_empty(listing) else list(_listed(listing, fields["messages"]))
    else:
        messages = _exchange(parts, fields)
    system = _cell(parts.get("system"), fields.get("system", ""))
    if system and messages and messages[0]["role"] != "system":
        messages.insert(0, _message("system", system))
    return messages


def tools_of(record: Mapping[str, object], fields: Mapping[str, str]) -> list[dict[str, Any]]:
    """Returns the tools that a record offers, as chat templates read them. Raises :class:`InvalidData`."""
    for name, value in record.items():
        # A column of a spreadsheet can have such a name, too.
        is_text = isinstance(value, str) and not value.lstrip().startswith(("[", "{"))
        if plain(name) in TOOL_FIELDS and name not in fields.values() and not (is_text or _is_empty(value)):
            return read_tools(value, repr(name))
    return []


def _exchange(parts: Mapping[str, object], fields: Mapping[str, str]) -> list[Message]:
    """Returns the messages of a record with a prompt and a completion, each a text or a list of messages."""
    prompt, completion = (with_messages(parts[part]) for part in ("prompt", "completion"))
    if is_message_list(prompt):
        messages = list(_listed(prompt, fields["prompt"]))
    else:
        texts = (_cell(parts.get(part), fields.get(part, "")) for part in ("prompt", "input"))
        messages = [_message("user", text)] if (text := "\n\n".join(filter(None, texts))) else []
    if is_message_list(completion):
        answers = list(_listed(completion, fields["completion"]))
    else:
        answers = [_message("assistant", _cell(completion, fields["completion"]))]
    if not messages:
        if any(answer["content"] or "tool_calls" in answer for answer in answers):
            raise InvalidData(
                f"{fields['prompt']!r} is empty, but there is an answer: fill it in, or remove the example"
            )
        return []
    return [*_history(parts.get("history"), fields.get("history", "")), *messages, *answers]


def with_messages(value: object) -> object:
    """Returns the list of messages that a cell holds as JSON, or else the cell."""
    if isinstance(value, str) and value.lstrip().startswith("["):
        try:
            listed = DECODER.decode(value)
        except (ValueError, RecursionError):
            return value
        if is_message_list(listed) and "role" in listed[0] and listed[0].keys() & {"content", "tool_calls"}:
            return listed
    return value


def _history(value: object, name: str) -> Iterator[Message]:
    """Yields the earlier turns of an Alpaca record: pairs of a question and an answer, or messages."""
    turns = [] if _is_empty(value) else _list(value, name, "a list of [question, answer] pairs")
    if is_message_list(turns):
        yield from _listed(turns, name)
        return
    for turn in turns:
        if not isinstance(turn, list) or len(turn) != 2:
            raise InvalidData(f"found {excerpt(turn)} in {name!r}, expected a pair [question, answer]")
        yield _message("user", _cell(turn[0], name))
        yield _message("assistant", _cell(turn[1], name))


def _listed(value: object, name: str) -> Iterator[Message]:
    """Yields the messages of a list in OpenAI's or ShareGPT's form, with their text as it is."""
    for number, given in enumerate(_list(value, name, "a list of messages"), 1):
        place = f"message {number} of {name!r}"
        entries = {plain(key): one for key, one in given.items()} if isinstance(given, dict) else {}
        for key, one in given.items() if entries else ():
            _refuse_untrainable("field", key, one)
        # In parquet, every message has the keys of all.
        role = entries.get("role") or entries.get("from")
        calls = next((entries[key] for key in CALL_FIELDS if not _is_empty(entries.get(key))), None)
        if not isinstance(role, str) or not (calls or entries.keys() & {"content", "value"}):
            raise InvalidData(f"{place}: found {excerpt(given)}, expected role and content, or from and value")
        _refuse_untrainable("role", role)
        if plain(role) not in ROLES:
            raise InvalidData(f"{place}: found the role {role[:40]!r}, expected system, user, assistant or tool")
        if str(entries.get("weight")) in ("0", "0.0", "False") and ROLES[plain(role)] == "assistant":
            raise InvalidData(
                f"{place}: found weight 0, but all answers are trained on: remove the weight, or the example"
            )
        content = entries.get("value") if entries.get("content") is None else entries["content"]
        if plain(role) == "functioncall":
            calls, content = content, ""
        if ROLES[plain(role)] == "tool":
            yield _tool_result(entries, content, place)
        elif ROLES[plain(role)] == "assistant":
            reasoning = next((entries[key] for key in _REASONING_FIELDS if isinstance(entries.get(key), str)), "")
            optional = {**dict.fromkeys(REASONING_KEYS, reasoning), "tool_calls": calls and read_calls(calls, place)}
            yield _message("assistant", _content(content, place)) | {key: one for key, one in optional.items() if one}
        elif calls is None:
            yield _message(ROLES[plain(role)], _content(content, place))
        else:
            raise InvalidData(f"{place}: found tool calls with the role {role[:40]!r}, expected assistant")


def _tool_result(entries: Mapping[str, Any], content: object, place: str) -> Message:
    has_parts = isinstance(content, list) and all(isinstance(part, dict) and "type" in part for part in content)
    is_data = isinstance(content, dict | list) and not (content and has_parts)
    text = json.dumps(parsed(content, place), ensure_ascii=False) if is_data else _content(content, place)
    named = {"name": _text(entries["name"], place)} if entries.get("name") else {}
    return _message("tool", text) | {"tool_call_id": _text(entries.get("toolcallid"), place)} | named


def _content(value: object, place: str) -> str:
    """Returns the text of a message, whose content may be a list of parts. They are joined as the gateway joins them."""
    if not isinstance(value, list):
        return _text(value, place)
    texts = []
    for part in value:
        kind = part.get("type") or "text" if isinstance(part, dict) else "text"
        _refuse_untrainable("content type", str(kind))
        if kind not in _TEXT_PARTS or (isinstance(part, dict) and "text" not in part):
            raise InvalidData(f"{place}: found the part {excerpt(part)}, expected text")
        texts.append(_text(part["text"] if isinstance(part, dict) else part, place))
    return "\n".join(texts)


def _cell(value: object, name: str) -> str:
    """Returns the text of a field without the blanks around it, with Unix line ends and composed accents, so that all kinds of files give the same."""
    text = composed(_text(value, repr(name))).replace("\r\n", "\n").replace("\r", "\n").rstrip()
    # The first of several lines keeps its indentation, as source code needs it.
    return text.lstrip("\n") if "\n" in text.lstrip() else text.lstrip()


def _text(value: object, place: str) -> str:
    if isinstance(value, str):
        return str(value)
    if value is None or value == []:
        return ""
    if isinstance(value, bool | int | float):
        return json.dumps(value)
    by_column = isinstance(value, dict) and "0" in value
    hint = ": save a table of pandas with `to_json(orient='records')`" if by_column else ""
    raise InvalidData(f"{place}: found {excerpt(value)}, expected text{hint}")


def _list(value: object, name: str, expected: str) -> list[Any]:
    """Returns a list, which a table has as JSON in a cell."""
    if isinstance(value, str) and value.lstrip().startswith("["):
        try:
            value = DECODER.decode(value)
        except (ValueError, RecursionError) as error:
            reason = (
                "write it with `json.dumps`, not as Python prints it"
                if "{'" in value[:9] or "['" in value[:9]
                else error
            )
            raise InvalidData(f"found {excerpt(value)} in {name!r}, expected {expected} in JSON: {reason}") from error
    if not isinstance(value, list):
        raise InvalidData(f"found {excerpt(value)} in {name!r}, expected {expected}")
    return value


def _refuse_untrainable(what: str, name: str, value: object = True) -> None:
    if (kind := UNTRAINABLE.get(plain(name))) and not _is_empty(value):
        raise InvalidData(
            f"found the {what} {name[:40]!r}, expected text only: {kind} cannot be trained on. Remove such examples"
        )


def _is_empty(value: object) -> bool:
    return value.strip() in ("", "[]", "null") if isinstance(value, str) else not value


def _message(role: str, content: str) -> Message:
    return {"role": role, "content": content}
