"""The content of a submission: a conversation with a good answer, a bad answer or both. Also chooses which examples are held out."""

from __future__ import annotations

import hashlib
import json
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from dcnr.documents.content.excerpts import Excerpt, Span
from dcnr.documents.content.passages import CITATION, PASSAGE_ID, Passage, check_date, message_with_passages
from dcnr.documents.content.quotation import Quotation, read_quotation, read_spans, without_quotation
from dcnr.documents.language.folding import fold_case
from dcnr.errors import InvalidData
from dcnr.ids import is_sha256
from dcnr.training.chat import SETTING_TASK

EXAMPLE_BYTES = 32 << 10
"""Size limit of one example as JSON: about 8,000 tokens, which is more than a person reviews with care."""
BATCH_EXAMPLES = 1000
"""Most examples in one request. They become one log entry of 70 KB."""
BATCH_BYTES = 3 << 20
"""Size limit of the examples of one request, below that of a gateway's request and of a control frame."""
EXAMPLE_PASSAGES = 8
"""Most passages that an example refers to."""
GATE_PAIRS_MOST = 32
"""Most examples of a dataset from which two more are derived, which ask the gate with their evidence and without."""
_LAST_DAY = "9999-12-31"
"""The date of an example without a setting: no decision is marked as a future one."""
_ROLES = ("system", "user", "assistant")

Message = Mapping[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class ExcerptReference:
    """The parts of a passage that a model got. It has none of their text, which is deleted with the document."""

    spans: tuple[Span, ...]
    date: str = ""
    """The date that the document had then."""

    def of(self, passage: Passage) -> Excerpt:
        """Returns the excerpt. Without any span inside the passage, that is the whole passage."""
        length = len(passage.text)
        spans = tuple((start, end) for start, end in self.spans if start < end <= length)
        return Excerpt(passage, spans or ((0, length),), self.date)


@dataclass(frozen=True, slots=True, kw_only=True)
class RatedExample:
    """A prompt with an answer to learn (``chosen``), one to avoid (``rejected``), or both; '' = there is none."""

    prompt: tuple[Message, ...]
    """The conversation before the answer. It ends with a message of the user."""
    chosen: str = ""
    rejected: str = ""
    passages: tuple[str, ...] = ()
    """Ids of the passages that came with the last question, in the order of their citation numbers."""
    corrects: str = ""
    """Id of the submission whose bad answer this one corrects."""
    excerpts: tuple[ExcerptReference, ...] = ()
    """One for each of ``passages``; empty = the model got them whole, with their citation numbers."""
    setting: Mapping[str, str] | None = None
    """The fields of the :class:`~.grounding.Setting` that the model got."""
    public: bool = False
    """Whether the author was told that everybody may see the example."""
    quotation: Quotation | None = None
    """The list that follows the answer. Models do not learn it."""

    @property
    def messages(self) -> tuple[Message, ...]:
        """The conversation with the chosen answer."""
        return *self.prompt, {"role": "assistant", "content": self.chosen}

    @property
    def turns(self) -> list[str]:
        """The :func:`question_sha256` of each message of the user."""
        return [question_sha256(one["content"]) for one in self.prompt if one["role"] == "user"]

    def check_citations(self) -> None:
        """Raises :class:`InvalidData` if the good answer cites a passage that it does not have. A year in brackets is no citation."""
        count = len(self.passages)
        if count and (wrong := [number for number in _cited(self.chosen) if len(number) == 1 and int(number) > count]):
            raise InvalidData(
                f"the answer cites [{wrong[0]}], but its last passage is [{count}]: correct the number",
                reason_code="wrong_citation",
            )

    @property
    def cited(self) -> set[str]:
        """The ids of the passages that the good answer cites or quotes."""
        numbers = _cited(self.chosen)
        ids = {id for number, id in enumerate(self.passages, 1) if str(number) in numbers}
        return ids | set(self.quotation.spans if self.quotation else ())

    def with_references(self, references: Mapping[str, Any] | None) -> RatedExample:
        """Returns the example with other ``passages``, ``excerpts`` and ``quotation``, which are given as in its JSON."""
        if references is None:
            return self
        passages = tuple(references["passages"])
        excerpts = read_excerpts(references["excerpts"], len(passages))
        quotation = read_quotation(references["quotation"], passages)
        return replace(self, passages=passages, excerpts=excerpts, quotation=quotation)

    def without_quoted_text(self) -> RatedExample:
        """Removes the quoted lists from all answers, because an example would keep their text after their document's removal.
        Raises :class:`InvalidData` if the answers only differ in that."""
        prompt = []
        for turn in self.prompt:
            is_answer = turn["role"] == "assistant"
            prompt.append({**turn, "content": without_quotation(turn["content"])} if is_answer else turn)
        chosen, rejected = without_quotation(self.chosen), without_quotation(self.rejected)
        return RatedExample.from_json(self.to_json() | {"prompt": prompt, "chosen": chosen, "rejected": rejected})

    def in_setting(self, setting: Mapping[str, str] | None) -> RatedExample:
        """Gives a written or uploaded example the setting that serving would add. One from a chat keeps the prompt that the model got, and
        so does an exported one, whose messages have the setting already."""
        if self.setting or self.passages or SETTING_TASK in self.prompt[0]["content"]:
            return self
        return replace(self, setting=setting)

    def with_passages(self, known: Mapping[str, Passage]) -> RatedExample | None:
        """Returns the example with its setting and its passages in the prompt, as in serving. Passages that are not ``known`` are left
        out, and the others keep their numbers. ``None`` = none is left, or the answer cites one that is gone."""
        left = {number: known[id] for number, id in enumerate(self.passages, 1) if id in known}
        gone = {str(number) for number, id in enumerate(self.passages, 1) if id not in known}
        if gone and not (left and gone.isdisjoint(_cited(self.chosen or self.rejected))):
            return None
        if self.excerpts or (self.setting and not self.passages):
            example = self._grounded([self.excerpts[number - 1].of(passage) for number, passage in left.items()])
        else:
            example = replace(self, prompt=(*self.prompt[:-1], message_with_passages(self.prompt[-1], left)))
        return replace(
            example, passages=tuple(passage.id for passage in left.values()), excerpts=(), setting=None, quotation=None
        )

    def _grounded(self, excerpts: Sequence[Excerpt]) -> RatedExample:
        """Builds the prompt, and strips the answers of their citations, which code attaches."""
        # The word lists of these modules would slow down every command.
        from dcnr.documents.grounding.own_words import without_citations
        from dcnr.documents.grounding.prompt import Setting, with_excerpts, with_setting

        prompt = with_setting(self.prompt, Setting(**self.setting)) if self.setting else self.prompt
        if not excerpts:
            return replace(self, prompt=tuple(prompt))
        prompt = with_excerpts(prompt, excerpts, self.setting["today"] if self.setting else _LAST_DAY)
        chosen, rejected = without_citations(self.chosen), without_citations(self.rejected)
        return replace(self, prompt=tuple(prompt), chosen=chosen, rejected="" if rejected == chosen else rejected)

    def to_json(self) -> dict[str, Any]:
        value = {"prompt": [dict(one) for one in self.prompt], "chosen": self.chosen, "rejected": self.rejected}
        # Empty references are left out, because the id of an example is the hash of this JSON.
        references = {
            "passages": list(self.passages),
            "corrects": self.corrects,
            "excerpts": [{"spans": list(map(list, one.spans)), "date": one.date} for one in self.excerpts],
            "setting": self.setting,
            "public": self.public,
            "quotation": self.quotation and self.quotation.to_json(),
        }
        return value | {name: reference for name, reference in references.items() if reference}

    def to_bytes(self, **more: str | int) -> bytes:
        """Returns the canonical JSON, with further fields."""
        return json.dumps(self.to_json() | more, ensure_ascii=False, sort_keys=True, separators=(",", ":")).encode()

    @staticmethod
    def from_bytes(data: bytes) -> RatedExample:
        """Parses a stored or sent example. Raises :class:`InvalidData`."""
        try:
            return RatedExample.from_json(json.loads(data))
        except (ValueError, RecursionError) as error:
            raise InvalidData(f"the example is not JSON: {error}") from error

    @staticmethod
    def from_json(value: Any) -> RatedExample:
        """Checks and converts an example. Raises :class:`InvalidData`."""
        if not isinstance(value, dict) or not isinstance(value.get("prompt"), list):
            raise InvalidData('expected {"prompt": [messages], "chosen": "a good answer", "rejected": "a bad answer"}')
        prompt = tuple(map(_message, value["prompt"]))
        if not prompt or prompt[-1]["role"] != "user" or not prompt[-1]["content"].strip():
            raise InvalidData("expected a question of the user before the answer")
        if any(one["role"] == "system" for one in prompt[1:]):
            raise InvalidData("only the first message can be a system prompt")
        chosen, rejected = (_text(value.get(name, "")).strip() for name in ("chosen", "rejected"))
        if chosen == rejected:
            raise InvalidData(
                "the better answer is the same as the model's" if chosen else "the answer is empty",
                reason_code="no_new_answer",
            )
        if (corrects := _text(value.get("corrects") or "")) and not (chosen and is_sha256(corrects)):
            raise InvalidData("expected the id of a submission in corrects, together with a good answer")
        passages = _passages(value.get("passages") or [])
        example = RatedExample(
            prompt=prompt,
            chosen=chosen,
            rejected=rejected,
            passages=passages,
            corrects=corrects,
            excerpts=read_excerpts(value.get("excerpts") or [], len(passages)),
            setting=_setting(value.get("setting")),
            public=value.get("public") is True,
            quotation=read_quotation(value.get("quotation"), passages),
        )
        try:
            size = len(example.to_bytes())
        except UnicodeEncodeError as error:
            raise InvalidData("expected text without lone surrogates (halves of characters)") from error
        if size > EXAMPLE_BYTES:
            raise InvalidData(
                f"an example has at most {EXAMPLE_BYTES:,} bytes, found {size:,}: shorten it",
                reason_code="example_too_long",
            )
        return example


def _message(value: Any) -> Message:
    if not isinstance(value, dict) or value.get("role") not in _ROLES:
        raise InvalidData(f"expected messages with a content and one of the roles {', '.join(_ROLES)}")
    return {"role": value["role"], "content": _text(value.get("content"))}


def _cited(answer: str) -> list[str]:
    return [number.strip() for citation in CITATION.findall(answer) for number in citation.split(",")]


def _passages(value: Any) -> tuple[str, ...]:
    if (
        not isinstance(value, list)
        or len(value) > EXAMPLE_PASSAGES
        or not all(map(PASSAGE_ID.fullmatch, map(_text, value)))
    ):
        raise InvalidData(f"expected a list of up to {EXAMPLE_PASSAGES} passage ids in passages")
    return tuple(value)


def read_excerpts(value: Any, passages: int) -> tuple[ExcerptReference, ...]:
    """Checks and converts the ``excerpts`` of an example with so many passages. Raises :class:`InvalidData`."""
    if not isinstance(value, list) or len(value) not in (0, passages):
        raise InvalidData("expected a list with one entry for each passage in excerpts")
    return tuple(map(_excerpt, value))


def _excerpt(value: Any) -> ExcerptReference:
    try:
        spans = read_spans(value["spans"])
    except (TypeError, ValueError, KeyError) as error:
        raise InvalidData('expected excerpts such as {"spans": [[0, 80]], "date": "2025-07-31"}') from error
    date = _text(value.get("date", ""))
    check_date(date)
    return ExcerptReference(spans=spans, date=date)


def _setting(value: Any) -> Mapping[str, str] | None:
    if value is None:
        return None
    if not isinstance(value, dict) or len(_text(value.get("today", ""))) != len("YYYY-MM-DD"):
        raise InvalidData('expected a setting such as {"community": "", "today": "2025-07-31", "instructions": ""}')
    check_date(value["today"])
    return {name: _text(value.get(name, "")) for name in ("community", "today", "instructions")}


def _text(value: Any) -> str:
    if not isinstance(value, str):
        raise InvalidData(f"expected text, found {json.dumps(value)[:40]}")
    return value


def check_batch(count: int, size_bytes: int = 0) -> None:
    """Raises :class:`InvalidData` unless so many examples of this total size can be submitted at once."""
    if not count:
        raise InvalidData("found no example", reason_code="no_examples")
    if count > BATCH_EXAMPLES or size_bytes > BATCH_BYTES:
        raise InvalidData(
            f"at most {BATCH_EXAMPLES:,} examples and {BATCH_BYTES >> 20} MiB can be submitted at once: divide them",
            reason_code="too_many_examples",
        )


def checked_ids(ids: Sequence[Any]) -> tuple[str, ...]:
    """Returns the ids of one batch of examples. Raises :class:`InvalidData`."""
    if len(ids) > BATCH_EXAMPLES or not all(map(is_sha256, ids)):
        raise InvalidData(f"expected at most {BATCH_EXAMPLES:,} ids of examples, each of 64 hexadecimal digits")
    return tuple(ids)


def question_sha256(text: str) -> str:
    """The hash of a question, whatever its letter case, spacing and final punctuation."""
    words = fold_case(text).split()
    return hashlib.sha256(" ".join(words).rstrip(" ?!.").encode()).hexdigest()


def held_out(
    examples: Sequence[Sequence[str]], splits: Sequence[str], earlier: Iterable[str], wanted: int
) -> tuple[list[bool], list[str]]:
    """Decides which examples of a new dataset version are held out, aiming at ``wanted``. Also returns the newly held-out questions.

    ``examples``: the :attr:`RatedExample.turns` of each. ``splits``: its split in earlier versions, ``train``, ``validation`` or '' if it is
    new. ``earlier``: the questions that were held out before. Old examples keep their split. A new one is held out if it has a held-out
    question in any turn, because training learns all answers. Some example is always left for training.
    """
    questions, containing = set(earlier), defaultdict[str, set[int]](set)
    for number, turns in enumerate(examples):
        for turn in turns:
            containing[turn].add(number)
    held = {
        number
        for number, (turns, split) in enumerate(zip(examples, splits, strict=True))
        if split == "validation" or (not split and not questions.isdisjoint(turns))
    }
    new = []
    for question in sorted({turns[0] for turns in examples} - questions):
        if len(held) >= wanted:
            break
        more = containing[question] - held
        if len(held) + len(more) <= min(2 * wanted, len(examples) - 1) and not any(splits[number] for number in more):
            held |= more
            new.append(question)
    return [number in held for number in range(len(examples))], new
