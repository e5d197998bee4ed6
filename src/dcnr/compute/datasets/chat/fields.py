"""Finds the columns or JSON fields that hold the parts of a chat example, by their usual names or by the user's ``--column``."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path

from dcnr.base.platform.shell import quote
from dcnr.errors import InvalidData, UsageError
from dcnr.model.recipe.columns import spelled
from dcnr.model.recipe.dataset import listed

ADVICE = "Examples for a chat model need its chat template: use `dcnr train RELEASE --data FILE`, or `dcnr data add FILE --like RELEASE`"
USUAL = {
    "messages": ("messages conversations conversation",),
    "prompt": (
        "prompt prompts instruction instructions question questions",
        *("query", "input", "user human", "q"),
        "frage fragen pregunta domanda pergunta vraag pytanie вопрос 问题 質問",
    ),
    "completion": (
        "completion completions output answer answers response responses",
        *("reply", "assistant", "a"),
        "antwort antworten réponse reponse respuesta risposta resposta antwoord odpowiedź ответ 答案 回答",
    ),
    "input": ("input", "context"),
    "system": ("system systemprompt systemmessage",),
    "history": ("history",),
    "reasoning": ("reasoningcontent", "reasoning", "thinking"),
    "chosen": ("chosen", "chosenresponse responsechosen preferredoutput"),
    "label": ("ktotag", "label"),
}
"""The usual names of each part of an example, as :func:`plain` spells them. A later group counts only without the earlier ones."""
_USUAL_NAMES = frozenset(name for groups in USUAL.values() for group in groups for name in group.split())
_SYNONYMS = {"question": "prompt", "instruction": "prompt", "answer": "completion", "output": "completion"}
_JSON_FIELD = re.compile(r'"(messages|conversations|role|from|prompt|instruction|question)"\s*:', re.IGNORECASE)


class NoExample(InvalidData):
    """The names of a record's fields, or of a table's columns, do not tell where the example is."""


def plain(name: str) -> str:
    """Returns a name in lower case, without blanks and punctuation: ``System prompt:`` is ``systemprompt``."""
    return "".join(filter(str.isalnum, name.casefold()))


def chosen_names(columns: Mapping[str, str]) -> dict[str, str]:
    """Returns the user's column names by the parts of :data:`USUAL`. Raises :class:`UsageError` for unknown or conflicting parts."""
    chosen: dict[str, str] = {}
    for given, name in columns.items():
        part = _SYNONYMS.get(plain(given), plain(given))
        if part == "completion" and plain(name) == "chosen":  # It may hold the whole conversation.
            part = "chosen"
        if part not in USUAL:
            raise UsageError(
                f"column {given}={name}: a chat example has no {given!r}, expected one of {', '.join(USUAL)}"
            )
        if part in chosen or name in chosen.values():
            raise UsageError(
                f"column {given}={name}: name one column for each of {', '.join(USUAL)}, and each column once"
            )
        chosen[part] = name
    if "messages" in chosen and chosen.keys() & {"prompt", "completion"}:
        raise UsageError("name the column with the messages, or those with prompt and completion, but not both")
    return chosen


def candidates(names: Sequence[str], chosen: Mapping[str, str]) -> dict[str, list[str]]:
    """Returns for each part of an example the names that may hold it. Parts without any are missing."""
    found = {part: [name for name in names if name == spelled(wanted, names)] for part, wanted in chosen.items()}
    spellings = {name: spelling for name in names if (spelling := plain(name)) in _USUAL_NAMES}
    usual = [name for name in names if name in spellings]
    for part, groups in USUAL.items():
        if part not in chosen and not (part == "messages" and chosen.keys() & {"prompt", "completion"}):
            free = [name for name in usual if not any(name in taken for taken in found.values())]
            matches = ([name for name in free if spellings[name] in group.split()] for group in groups)
            found[part] = next(filter(None, matches), [])
    # A column named "chosen" beside an answer is only the preferred answer if there is a rejected one, too.
    beside = found.get("completion") or found.get("messages")
    if "chosen" not in chosen and ("completion" in chosen or (beside and not _has_rejected(names))):
        del found["chosen"]
    return {part: matches for part, matches in found.items() if matches}


def _has_rejected(names: Sequence[str]) -> bool:
    return any("rejected" in name or "nonpreferred" in name for name in map(plain, names))


def has_example(names: Sequence[str], chosen: Mapping[str, str]) -> bool:
    """Whether there are names for messages, for a prompt and a completion, or for a preference. ``chosen``: from :func:`chosen_names`."""
    parts = candidates(names, chosen).keys()
    prefers = "chosen" in parts and ("prompt" in parts or _has_rejected(names))
    return "messages" in parts or ("messages" not in chosen and (prefers or parts >= {"prompt", "completion"}))


def fields_of(names: Sequence[str], chosen: Mapping[str, str]) -> dict[str, str]:
    """Returns the name that holds each part of an example. Raises :class:`NoExample` if one is missing or ambiguous."""
    found = candidates(names, chosen)
    if not has_example(names, chosen):
        for part in ("messages", "prompt", "completion"):
            if part in chosen and part not in found:
                raise NoExample(absent(part, chosen[part], names))
        missing = [part for part in ("prompt", "completion") if part not in found]
        options = " ".join(f"--column {part}=NAME" for part in missing)
        raise NoExample(
            f"found {named(names)}, expected a question and an answer (prompt and completion, instruction and output), or messages. "
            f"Name the {'column' if len(missing) == 1 else 'columns'} with {options}"
            + (", or with --column messages=NAME" if len(missing) > 1 else "")
            + f" (in Python, columns={dict.fromkeys(missing, 'NAME')})"
        )
    for part, matches in found.items():
        if len(matches) > 1 and (part in ("messages", "system") or "messages" not in found):
            remedy = (
                f"Name it with --column {quote(f'{part}={matches[0]}')}"
                if matches[0] != matches[1]
                else "Rename the others"
            )
            raise NoExample(f"found {named(matches)}, expected only one column with the {part}. {remedy}")
    return {part: matches[0] for part, matches in found.items() if len(matches) == 1}


def absent(part: str, name: str, names: Collection[str]) -> str:
    """Returns the message for a column that the user has named, but that is not among ``names``."""
    return f"found {named(names)}, expected {name!r} because of --column {quote(f'{part}={name}')}"


def named(names: Collection[str]) -> str:
    """Lists column names for a message."""
    shown = [repr(name[:60]) for name in names if name]
    return f"the {'column' if len(shown) == 1 else 'columns'} {listed(shown)}" if shown else "no columns"


def has_chat(record: Mapping[str, object]) -> bool:
    """Whether a JSON record has the usual fields of a chat example, or a list of messages in any field."""
    return has_example(list(record), {}) or any(map(is_message_list, record.values()))


def is_message_list(value: object) -> bool:
    """Whether a value is a list that begins with a chat message."""
    first = value[0] if isinstance(value, list) and value else None
    return isinstance(first, dict) and any(plain(key) in ("role", "from") for key in first)


def mentions_chat(json_text: str) -> bool:
    """Whether JSON text, which may be cut off or invalid, has a field that is typical of chat examples."""
    return _JSON_FIELD.search(json_text) is not None


def refuse_as_numbers(path: Path, text_columns: Collection[str]) -> None:
    """Raises :class:`InvalidData` if a table that was to be read as numbers has the columns of chat examples."""
    if has_example(list(text_columns), {}):
        raise InvalidData(f"{path}: found text in {named(text_columns)}, expected numbers. {ADVICE}")
