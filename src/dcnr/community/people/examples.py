"""The content of a submission: a conversation with a good answer, a bad answer or both. Also chooses which examples are held out."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, replace
from typing import Any

from dcnr.documents.content.excerpts import GAP, Excerpt, Span
from dcnr.documents.content.passages import CITATION, PASSAGE_ID, Passage, check_date, message_with_passages
from dcnr.documents.content.quotation import Quotation, read_quotation, read_spans, without_quotation
from dcnr.documents.language.folding import fold_case
from dcnr.errors import InvalidData
from dcnr.ids import is_sha256, sha256_of
from dcnr.model.recipe.chat import SETTING_TASK

EXAMPLE_BYTES = 32 << 10
"""Size limit of one example as JSON: about 8,000 tokens, which is more than a person reviews with care."""
BATCH_EXAMPLES = 1000
"""Most examples in one request. They become one log entry of 70 KB."""
BATCH_BYTES = 3 << 20
"""Size limit of the examples of one request, below that of a gateway's request and of a control frame."""
EXAMPLE_PASSAGES = 8
"""Most passages that an example refers to."""
NONE_EVERY = 4
"""One in so many of the examples that teach the pointer also teaches it to choose no quote. Serving biases it toward that already."""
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
    """The quotes that follow the good answer, or else the bad one. Models do not learn to write them."""

    @property
    def messages(self) -> tuple[Message, ...]:
        """The conversation with the chosen answer."""
        return *self.prompt, {"role": "assistant", "content": self.chosen}

    @property
    def written(self) -> str:
        """The good answer as far as a person or a model has written it; '' if it is only a lead-in."""
        from dcnr.documents.grounding.own_words import is_unsure, without_lead_in  # Its word lists load slowly.

        if is_unsure(self.chosen) and self.setting and not (self.passages or self.rejected or self.corrects):
            return ""  # Search has found nothing, and a person has rated that as good.
        return without_lead_in(self.chosen)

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
        """Removes the quotes from all answers, because an example would keep their text after their document's removal.
        Raises :class:`InvalidData` if answers with words of their own only differ in that."""
        example = self._with_earlier_answers(_unquoted)
        chosen, rejected = _unquoted(self.chosen), _unquoted(self.rejected)
        if chosen == rejected and not self.written:  # Only the better quotes are referred to.
            rejected = ""
        return RatedExample.from_json(example.to_json() | {"chosen": chosen, "rejected": rejected})

    def _with_earlier_answers(self, changed: Callable[[str], str]) -> RatedExample:
        prompt = list(self.prompt)
        for position, turn in enumerate(prompt):
            if turn["role"] == "assistant" and turn["content"]:
                prompt[position] = {**turn, "content": changed(turn["content"])}
        return replace(self, prompt=tuple(prompt))

    def _without_lead_ins(self) -> RatedExample:
        """Leaves a gap for an earlier answer that only had quotes, and no text for a rated one."""
        from dcnr.documents.grounding.own_words import without_lead_in

        example = self._with_earlier_answers(lambda answer: without_lead_in(answer) or GAP)
        return replace(example, chosen=self.written, rejected=without_lead_in(self.rejected))

    def in_setting(self, setting: Mapping[str, str] | None) -> RatedExample:
        """Gives a written or uploaded example the setting that serving would add. One from a chat keeps the prompt that the model got, and
        so does an exported one, whose messages have the setting already."""
        if self.setting or self.passages or SETTING_TASK in self.prompt[0]["content"]:
            return self
        return replace(self, setting=setting)

    def with_passages(self, known: Mapping[str, Passage]) -> RatedExample | None:
        """Returns the example with its setting and its passages in the prompt, as in serving. Passages that are not ``known`` are left
        out, and the others keep their numbers. An answer that is only a lead-in becomes ''. ``None`` = none is left, or the answer cites one that is gone."""
        left = {number: known[id] for number, id in enumerate(self.passages, 1) if id in known}
        gone = {str(number) for number, id in enumerate(self.passages, 1) if id not in known}
        if gone and not (left and gone.isdisjoint(_cited(self.chosen or self.rejected))):
            return None
        example = self._without_lead_ins()
        if self.excerpts or (self.setting and not self.passages):
            example = example._grounded([self.excerpts[number - 1].of(passage) for number, passage in left.items()])
        else:
            example = replace(example, prompt=(*example.prompt[:-1], message_with_passages(self.prompt[-1], left)))
        return replace(
            example, passages=tuple(passage.id for passage in left.values()), excerpts=(), setting=None, quotation=None
        )

    def _grounded(self, excerpts: Sequence[Excerpt]) -> RatedExample:
        """Builds the prompt, and strips the answers of their citations, which code attaches."""
        # The word lists of these modules would slow down every command.
        from dcnr.documents.grounding.own_words import without_citations
        from dcnr.documents.grounding.prompt import Setting, with_excerpts, with_setting

        prompt: Sequence[Message] = self.prompt
        if self.setting:  # No document's text gets into a dataset but that of the example's passages.
            prompt = with_setting(self._with_earlier_answers(without_quotation).prompt, Setting(**self.setting))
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


def _unquoted(answer: str) -> str:
    return answer and (without_quotation(answer) or GAP)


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
    return sha256_of(" ".join(words).rstrip(" ?!.").encode())


def held_out(
    examples: Sequence[Sequence[str]],
    splits: Sequence[str],
    earlier: Iterable[str],
    wanted: int,
    unwritten: Set[int] = frozenset(),
) -> tuple[list[bool], list[str]]:
    """Decides which examples of a new dataset version are held out, aiming at ``wanted``. Also returns the newly held-out questions.

    ``examples``: the :attr:`RatedExample.turns` of each. ``splits``: its split in earlier versions, ``train``, ``validation`` or '' if it is
    new. ``earlier``: the questions that were held out before. Old examples keep their split. A new one is held out if it has a held-out
    question in any turn, because training learns all answers. Some example is always left for training. ``unwritten``: the indices of
    those without a written answer, which give no validation loss. They do not count, and are only held out along with others.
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
    new, counted = [], set(range(len(examples))) - unwritten
    for question in sorted({examples[number][0] for number in counted} - questions):
        if len(held & counted) >= wanted:
            break
        more = containing[question] - held
        fits = len((held | more) & counted) <= min(2 * wanted, len(counted) - 1)
        if fits and not any(splits[number] for number in more):
            held |= more
            new.append(question)
    return [number in held for number in range(len(examples))], new
