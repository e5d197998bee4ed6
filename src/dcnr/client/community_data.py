"""Freezes the community's approved examples as a chat dataset whose held-out examples stay held out in later versions."""

from __future__ import annotations

import datetime
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from itertools import compress
from typing import Any

from dcnr.client.documents import referenced_passages
from dcnr.client.fitting import is_files
from dcnr.client.people import PeopleRequests
from dcnr.client.ports import ChatSplits, Progress, Toolkit
from dcnr.client.train_options import TrainOptions
from dcnr.community.people.examples import RatedExample, held_out
from dcnr.community.people.submissions import DATASET
from dcnr.documents.content.excerpts import GAP
from dcnr.errors import DCNRError, InvalidData, UnknownName
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import max_context
from dcnr.model.positions import declared_length
from dcnr.model.recipe.chat import default_held_out
from dcnr.model.recipe.dataset import tokenizer_key
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol import messages as m
from dcnr.protocol.session.numbering import Learned

_LEARNING_RATE_MOST = 5e-4
"""Chosen with ``dcnr bench learning --split tune``, where higher rates gave more wrong answers and 3e-4 too little of the style. The evidence
is weak: one seed, and the test split shows no difference."""


class _ApprovedExamples(str):
    __slots__ = ()


APPROVED_EXAMPLES = _ApprovedExamples(DATASET)
"""As the ``data`` of ``train``, the approved examples, even if a file or a stored dataset has their name."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshot:
    """The approved examples at one position of their log, divided into splits."""

    splits: ChatSplits
    version: int
    position: int
    newly_held_out: tuple[str, ...]
    """Ids of the submissions that are held out for the first time."""
    new_questions: tuple[str, ...]
    """Hashes of the questions that are held out for the first time."""
    documents: tuple[str, ...]
    """Ids of the documents whose passages the examples have."""
    added: tuple[str, ...]
    """For each example with passages or a setting, the text that they add to its prompt."""
    pointer_prompts: tuple[str, ...]

    async def context(
        self, client: PeopleRequests, toolkit: Toolkit, model: Learned, tell: Callable[[str], None]
    ) -> int:
        """Returns the default limit of an example's tokens: the model's own plus room for the passages, as far as it has positions."""
        declared = declared_length(model.definition)
        tokens = await _token_counts(client, toolkit, model, self.added)
        longest = max(tokens + await _token_counts(client, toolkit, model, self.pointer_prompts))
        context = min(declared + longest, max_context(analyse(model.definition)))
        tell(
            f"passages, date and instructions: they add {sum(tokens):,} tokens to {len(tokens):,} examples, so the length limit is {context:,} tokens "
            f"(without them {declared:,}). Time and memory grow with the length: --context N leaves out longer examples"
        )
        return context

    async def record(self, client: PeopleRequests, dataset: str) -> None:
        """Logs that ``dataset`` was made of these examples. Raises :class:`~dcnr.errors.Unavailable` if others have frozen meanwhile."""
        message = m.RecordDataset(
            dataset=dataset,
            version=self.version,
            position=self.position,
            held_out=self.newly_held_out,
            questions=self.new_questions,
            documents=self.documents,
        )
        try:
            await client.document(message)
        except DCNRError:
            with suppress(DCNRError):  # Nobody should train on a split that later versions do not know.
                await client.delete_data(dataset)
            raise


async def means_community(client: PeopleRequests, data: str) -> bool:
    """Whether ``data`` names the approved examples. A file or a stored dataset of that name takes precedence."""
    if data is APPROVED_EXAMPLES:
        return True
    if data == DATASET and not is_files(data):
        try:
            await client.dataset(data)
        except UnknownName:
            return True
    return False


async def served_setting(
    client: PeopleRequests, toolkit: Toolkit, models: Iterable[Learned]
) -> Mapping[str, str] | None:
    """Returns the setting that a gateway puts before a chat today; ``None`` = it leaves it out, because one of the ``models`` has too
    little context."""
    from dcnr.documents.grounding.prompt import Setting, leaves_room, with_setting  # Its word lists load slowly.

    listed = await client.document_list()
    setting = Setting(listed.community, _utc_day(time.time()), listed.instructions)
    [message] = with_setting([], setting)
    for model in models:
        if model.tokenizer:
            [tokens] = await _token_counts(client, toolkit, model, [message["content"]])
            if not leaves_room(tokens, max_context(analyse(model.definition))):
                return None
    return asdict(setting)


def _in_setting(approved: m.ApprovedExample, setting: Mapping[str, str] | None) -> RatedExample:
    """Parses an example. A written or uploaded one gets ``setting`` with the day of its submission, so that the same examples make the
    same dataset on every day."""
    if setting and approved.unix_s:
        setting = {**setting, "today": _utc_day(approved.unix_s)}
    return RatedExample.from_bytes(approved.text).in_setting(setting)


def _utc_day(unix_s: float) -> str:
    return datetime.datetime.fromtimestamp(unix_s, datetime.UTC).date().isoformat()


def with_learning_rate(options: TrainOptions, recipe: Recipe) -> TrainOptions:
    """Returns the options with a lower learning rate than LoRA's default in ``recipe``, unless the user has chosen one."""
    is_default = recipe.lora is not None and (options.optimizer is None or "lr" in options.unchosen)
    if not is_default:
        return options
    optimizer = replace(recipe.optimizer, lr=min(recipe.optimizer.lr, _LEARNING_RATE_MOST))
    return replace(options, optimizer=optimizer, unchosen=[name for name in options.unchosen if name != "lr"])


async def _token_counts(client: PeopleRequests, toolkit: Toolkit, model: Learned, texts: Sequence[str]) -> list[int]:
    # Not the client's cached tokenizer, which would still take its memory while the examples are tokenized with another.
    tokenizer = toolkit.load_tokenizer(await client.data.get_dataset_object(tokenizer_key(model.tokenizer)))
    return [len(await tokenizer.tokenize(text, begins=False)) for text in texts]


async def snapshot(
    client: PeopleRequests,
    tell: Callable[[str], None],
    on_progress: Progress | None,
    setting: Mapping[str, str] | None = None,
) -> Snapshot:
    """Downloads the approved examples that have a good answer, and adds those of the pointer. Written and uploaded ones get ``setting``, see :func:`served_setting`.
    Raises :class:`InvalidData` if there is none."""
    from dcnr.client.pointer_examples import pointer_examples  # Its word lists would slow down every command.

    found: list[tuple[m.ApprovedExample, RatedExample]] = []
    first, done = None, 0
    async for page in client.approved_examples():
        first = first or page
        parsed = ((approved, _in_setting(approved, setting)) for approved in page.examples)
        found += (pair for pair in parsed if pair[1].chosen)
        done += sum(len(one.text) for one in page.examples)
        if on_progress is not None:
            on_progress("downloading examples", done, 0)
    assert first is not None
    pending = f"; {first.pending:,} waiting for review" if first.pending else ""
    if not found:
        raise InvalidData(
            f"no example is approved yet{pending}. People submit and review them with their personal links"
        )
    turns, splits = [example.turns for _, example in found], [one.split for one, _ in found]
    unwritten = {number for number, (_, example) in enumerate(found) if not example.written}
    wanted = default_held_out(len(found) - len(unwritten))
    held, new_questions = held_out(turns, splits, first.held_out_questions, wanted, unwritten)
    # Examples whose passages are gone get a split too, because the passages may be added again.
    examples = [example for _, example in found]
    passages = await referenced_passages(client, examples)
    completed, documents = passages.added_to(examples, tell)
    trained: dict[str, RatedExample] = {}
    train, validation, added = dict[str, Any](), dict[str, Any](), []
    for (one, plain), example, is_held in zip(found, completed, held, strict=True):
        if example and not is_held:
            trained[f"submission {one.number}"] = plain
        if example and example.chosen:
            (validation if is_held else train)[f"submission {one.number}"] = _with_loss(example)
            if example.passages or plain.setting:
                added.append(_added_text(plain, example))
    pointing = pointer_examples(trained, passages.by_id)
    if unwritten and not (train or pointing):
        raise InvalidData(f"no approved example has a written answer or one clear quote{pending}: correct some answers")
    name = f"{DATASET}-v{first.version}"
    count = len(completed) - completed.count(None)
    tell(f"freezing dataset {name}: {count:,} approved examples, of which {len(validation):,} are held out{pending}")
    if pointing:
        tell(f"the pointer: {len(pointing):,} more examples teach the model which quote answers a question")
    elif setting and await client.documents():
        tell(
            "the pointer: no example shows which quote answers its question, so the adapter may choose quotes worse than its base. "
            "Corrections with a passage are such examples"
        )
    return Snapshot(
        splits=ChatSplits(name=name, train=train | pointing, validation=validation),
        version=first.version,
        position=first.position,
        newly_held_out=tuple(one.submission for one, _ in compress(found, held) if not one.split),
        new_questions=tuple(new_questions),
        documents=documents,
        added=tuple(added),
        pointer_prompts=tuple(messages[-2]["content"] for messages in pointing.values()),
    )


async def held_out_examples(client: PeopleRequests, setting: Mapping[str, str] | None = None) -> ChatSplits:
    """Downloads the approved examples that a frozen dataset holds out, for an evaluation. Only the last answer of each counts, because
    chat templates differ in how many examples they make of several. Raises :class:`InvalidData` if there is none."""
    held = [one async for page in client.approved_examples() for one in page.examples if one.split == "validation"]
    completed, _ = await client.add_passages([_in_setting(approved, setting) for approved in held])
    examples = {f"example {n}": _last_answer_only(one) for n, one in enumerate(completed, 1) if one and one.chosen}
    if not examples:
        raise InvalidData(f"no example is held out yet: `dcnr train --data {DATASET}` holds some out, from about 10 on")
    return ChatSplits(name=DATASET, train=examples, validation={})


def _added_text(plain: RatedExample, completed: RatedExample) -> str:
    """Returns what the passages add to an example's question, and its system message if that has a setting."""
    added: str = completed.prompt[-1]["content"].replace(plain.prompt[-1]["content"], "", 1)
    return f"{completed.prompt[0]['content']}{added}" if plain.setting else added


def _with_loss(example: RatedExample) -> tuple[Mapping[str, Any], ...]:
    """Returns an example's conversation for training. Earlier answers are only context if their passages or quotes are missing."""
    lacks_text = example.passages or any(turn["content"] == GAP for turn in example.prompt)
    return _last_answer_only(example) if lacks_text else example.messages


def _last_answer_only(example: RatedExample) -> tuple[Mapping[str, Any], ...]:
    """Returns an example's conversation without a loss on its earlier answers."""
    return *({**one, "masked": True} for one in example.prompt), example.messages[-1]
