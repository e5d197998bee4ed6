"""Turns one record into chat messages: OpenAI's and ShareGPT's messages, prompt and completion, Alpaca, a question and an answer, or a
preference. Answers that are marked as bad, or that are only context, are :data:`~.marks.MASKED`."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from dcnr.compute.datasets.chat.fields import USUAL, is_message_list, plain
from dcnr.compute.datasets.chat.json_values import DECODER, excerpt
from dcnr.compute.datasets.chat.marks import MASKED, has_mark, is_boolean, is_masked, is_off, mark
from dcnr.compute.datasets.chat.tool_calls import CALL_FIELDS, TOOL_FIELDS, parsed, read_calls, read_tools
from dcnr.compute.datasets.tables.series import composed
from dcnr.compute.inference.chat.output import REASONING_KEYS
from dcnr.errors import InvalidData
from dcnr.model.recipe.chat import HAS_PASSAGES, SETTING_DATE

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
_TEXT_PARTS = ("text", "input_text", "output_text")
_REASONING_PARTS = ("reasoning", "reasoning_text", "thinking")
_PART_KEYS = ("text", "value", "content", "thinking", "reasoning")
"""Keys under which a content part may have its text."""


def messages_of(record: Mapping[str, object], fields: Mapping[str, str]) -> list[Message]:
    """Returns the messages of a record; none if it is empty. ``fields``: the name that holds each part. Raises :class:`InvalidData`."""
    parts = {part: record.get(name) for part, name in fields.items()}
    listing = parts.get("messages")
    # A table that merges several forms has the columns of all.
    has_messages = "messages" in parts and not (_is_empty(listing) and parts.keys() >= {"prompt", "completion"})
    prefers = is_preference(record, fields)
    for name, value in record.items():
        # A column of a spreadsheet can have such a name, too.
        if name not in fields.values() and (has_messages or not isinstance(value, str) or value.startswith(("[", "{"))):
            _refuse_untrainable("field", name, value)
            if plain(name) in CALL_FIELDS and not _is_empty(value):
                raise InvalidData(f"found the field {name[:40]!r}, expected tool calls within a list of messages")
    if has_messages and not (prefers and _is_empty(listing)):
        messages = [] if _is_empty(listing) else list(_listed(listing, fields["messages"]))
        if prefers:
            messages = _preferred(messages, _answers(parts["chosen"], fields["chosen"]))
    else:
        messages = _exchange(parts, fields, "chosen" if prefers or "completion" not in parts else "completion")
    if messages and messages[-1]["role"] == "assistant":
        messages[-1] = _reasoning(_cell(_only_text(parts.get("reasoning")), "")) | messages[-1]
    others = {name: value for name, value in record.items() if name not in fields.values()}
    if has_mark(others) or is_off(parts.get("label")) or (not prefers and is_off(parts.get("chosen"))):
        _mask(messages)
    elif prefers or mark(parts.get("label")):  # The rating is that of the answer to the last question.
        _mask(messages[: max((n for n, one in enumerate(messages) if one["role"] == "user"), default=0)])
    system = _cell(parts.get("system"), fields.get("system", ""))
    if system and messages and messages[0]["role"] != "system":
        messages.insert(0, _message("system", system))
    return messages


def is_preference(record: Mapping[str, object], fields: Mapping[str, str]) -> bool:
    """Whether a record has a preferred answer, which takes the place of any other. Beside one, true or false is a mark instead."""
    value = record.get(fields["chosen"]) if "chosen" in fields else None
    return value not in (None, "", []) and not (is_boolean(value) and fields.keys() & {"completion", "messages"})


def tools_of(record: Mapping[str, object], fields: Mapping[str, str]) -> list[dict[str, Any]]:
    """Returns the tools that a record offers, as chat templates read them. Raises :class:`InvalidData`."""
    for name, value in record.items():
        # A column of a spreadsheet can have such a name, too.
        is_text = isinstance(value, str) and not value.lstrip().startswith(("[", "{"))
        if plain(name) in TOOL_FIELDS and name not in fields.values() and not (is_text or _is_empty(value)):
            return read_tools(value, repr(name))
    return []


def _exchange(parts: Mapping[str, object], fields: Mapping[str, str], answer: str) -> list[Message]:
    """Returns the messages of a record with a prompt and the part ``answer``, each a text or a list of messages."""
    prompt = with_messages(parts.get("prompt"))
    if is_message_list(prompt):
        messages = _mask(list(_listed(prompt, fields["prompt"])))
    else:
        texts = (_cell(parts.get(part), fields.get(part, "")) for part in ("prompt", "input"))
        text = "\n\n".join(filter(None, texts))
        messages = [_message("user", text)] if text else []
    answers = _answers(parts[answer], fields[answer])
    if answer == "chosen" and answers[0]["role"] != "assistant":  # It repeats the prompt.
        return answers
    if "prompt" not in parts:
        raise InvalidData(f"found a text in {fields[answer]!r} and no prompt, expected a prompt or a list of messages")
    if not messages:
        if any(one["content"] or "tool_calls" in one for one in answers):
            raise InvalidData(
                f"{fields['prompt']!r} is empty, but there is an answer: fill it in, or remove the example"
            )
        return []
    return [*_history(parts.get("history"), fields.get("history", "")), *messages, *answers]


def _answers(value: object, name: str) -> list[Message]:
    """Returns the messages of a completion: a text, a message or a list of messages."""
    listing = with_messages(value)
    if is_message_list([listing]):
        listing = [listing]
    return list(_listed(listing, name)) if is_message_list(listing) else [_message("assistant", _cell(value, name))]


def _preferred(messages: list[Message], chosen: list[Message]) -> list[Message]:
    """Returns a conversation with the ``chosen`` answer in place of any last one. ``chosen`` may be the whole conversation."""
    if chosen[0]["role"] != "assistant":
        return chosen
    return [*(messages[:-1] if messages and messages[-1]["role"] == "assistant" else messages), *chosen]


def _mask(messages: list[Message]) -> list[Message]:
    """Excludes the answers among the messages from the loss, in place."""
    for message in messages:
        if message["role"] == "assistant":
            message[MASKED] = True
    return messages


def with_messages(value: object) -> object:
    """Returns the message or the list of messages that a cell holds as JSON, or else the cell."""
    if isinstance(value, str) and value.lstrip().startswith(("[", "{")):
        try:
            decoded = DECODER.decode(value)
        except (ValueError, RecursionError):
            return value
        first = decoded[0] if is_message_list(decoded) else decoded
        if isinstance(first, dict) and first.keys() & {"content", "tool_calls", "value"}:
            # Other JSON is the text of a question or of an answer.
            role = ROLES.get(plain(str(first.get("role") or first.get("from"))))
            if role == "assistant" or (role and first is not decoded):
                return decoded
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
        content = entries.get("value") if entries.get("content") is None else entries["content"]
        if plain(role) == "functioncall":
            calls, content = content, ""
        if ROLES[plain(role)] == "tool":
            yield _tool_result(entries, content, place)
        elif ROLES[plain(role)] == "assistant":
            yield _answer(given, entries, content, place) | ({"tool_calls": read_calls(calls, place)} if calls else {})
        elif calls is None:
            message = _message(ROLES[plain(role)], _content(content, place))
            if message["role"] == "user" and mark(entries.get(plain(HAS_PASSAGES))):
                message[HAS_PASSAGES] = True
            if message["role"] == "system" and (today := entries.get(plain(SETTING_DATE))):
                message[SETTING_DATE] = str(today)[: len("YYYY-MM-DD")]  # Readers of tables make a timestamp of it.
            yield message
        else:
            raise InvalidData(f"{place}: found tool calls with the role {role[:40]!r}, expected assistant")


def _answer(given: Mapping[str, object], entries: Mapping[str, Any], content: object, place: str) -> Message:
    """Returns an answer without its calls. Its reasoning is in a field of its own, or among the parts of its ``content``."""
    reasoning = next(filter(None, (_only_text(entries.get(key)) for key in USUAL["reasoning"])), "")
    if isinstance(content, list):
        thoughts = [part for part in content if isinstance(part, dict) and part.get("type") in _REASONING_PARTS]
        reasoning = reasoning or "\n".join(_part_text(part, place) for part in thoughts)
        content = [part for part in content if part not in thoughts]
    masked = {MASKED: True} if is_masked(given) else {}
    return _message("assistant", _content(content, place)) | _reasoning(reasoning) | masked


def _reasoning(text: str) -> Message:
    return dict.fromkeys(REASONING_KEYS, text) if text else {}


def _only_text(value: object) -> str:
    """Returns a text, and '' for another value: a field with the name of reasoning may also be a switch."""
    return str(value) if isinstance(value, str) and not is_boolean(value) else ""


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
        if kind not in _TEXT_PARTS:
            raise InvalidData(f"{place}: found the part {excerpt(part)}, expected text")
        texts.append(_part_text(part, place) if isinstance(part, dict) else _text(part, place))
    return "\n".join(texts)


def _part_text(part: Mapping[str, object], place: str) -> str:
    if part.keys().isdisjoint(_PART_KEYS):
        raise InvalidData(f"{place}: found the part {excerpt(part)}, expected its text under the key 'text' or 'value'")
    return _text(next((part[key] for key in _PART_KEYS if part.get(key) is not None), None), place)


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
            is_python = "{'" in value[:9] or "['" in value[:9]
            reason = "write it with `json.dumps`, not as Python prints it" if is_python else error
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
