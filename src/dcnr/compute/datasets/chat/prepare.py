"""Makes a chat dataset of conversations: spools their examples to disk, holds some out, and pads them into shards."""

from __future__ import annotations

import asyncio
import hashlib
import json
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial

import numpy as np
from numpy.typing import NDArray

from dcnr.compute.completions.sandboxes.chat_templates import ChatTemplates
from dcnr.compute.datasets.chat.chat_format import ChatFormat
from dcnr.compute.datasets.chat.examples import NO_ANSWER, ChatTokenizer, Tokenized
from dcnr.compute.datasets.chat.records import Conversation
from dcnr.compute.datasets.chat.targets import Remark
from dcnr.compute.datasets.preparation import SHARED, SHARED_REMEDY, PreparedDataset, check_split
from dcnr.compute.datasets.text.prepare import Progress
from dcnr.compute.datasets.text.token_files import StoredObjects, TokenFile
from dcnr.compute.datasets.text.tokenizer import load_tokenizer
from dcnr.compute.inference.detokenizer import decoded
from dcnr.errors import InvalidData
from dcnr.ids import Sha256
from dcnr.model.recipe.chat import HELD_OUT_MOST, Example, counts, default_held_out, preview
from dcnr.model.recipe.dataset import (
    IGNORED_TARGET,
    ChatCounts,
    Column,
    Ignored,
    Manifest,
    Shard,
    Split,
    TokenizerRef,
    template_sha256,
    token_columns,
    tokenizer_key,
)
from dcnr.model.recipe.release_metadata import ReleaseMetadata

SHARD_BYTES = 4 << 20
SHOWN_LOCATIONS = 3
"""Number of conversations whose location is named, for each remark."""

Rows = NDArray[np.intp]
"""Indexes of spooled examples."""


@dataclass(slots=True)
class _Locations:
    """The conversations or answers to which one remark applies."""

    count: int = 0
    locations: dict[str, None] = field(default_factory=dict)
    """The locations of the first few conversations to which the remark applies."""
    more: int = 0
    """Number of the remark's occurrences in conversations that ``locations`` does not name."""

    def add(self, where: str) -> None:
        self.count += 1
        if where in self.locations or len(self.locations) < SHOWN_LOCATIONS:
            self.locations[where] = None
        else:
            self.more += 1

    def __str__(self) -> str:
        return "; ".join(self.locations) + (f"; and {self.more:,} more" if self.more else "")


class _Spool:
    """Unpadded examples in temporary files. Memory holds 20 bytes for each."""

    def __init__(self, limit: int) -> None:
        """``limit``: the positions that an example may take."""
        self._limit = limit
        self._files = [TokenFile(Column(name=name, dtype="int64", shape=())) for name in ("tokens", "targets")]
        self.starts = array("q", [0])
        """Position of each example in the files; the last value is their end."""
        self.answer_tokens = array("I")
        self.hashes = array("Q")
        """Hash of each example's conversation."""
        self.conversations = self.needed = self.unanswered = 0
        self.too_long, self.refused = _Locations(), _Locations()
        self.remarks = defaultdict[Remark, _Locations](_Locations)
        self._training: NDArray[np.uint64] | None = None
        """The sorted hashes of the training examples, once validation examples follow."""

    def end_training(self) -> int:
        """Returns the number of examples so far. A later one that repeats one of them is remarked on."""
        self._training = np.unique(np.array(self.hashes))
        return len(self.hashes)

    def add(self, tokenized: Tokenized) -> None:
        conversation = tokenized.conversation
        self.conversations += 1
        self.needed = max(self.needed, tokenized.length)
        if tokenized.refused or tokenized.length > self._limit:
            (self.refused if tokenized.refused else self.too_long).add(conversation.where)
            return
        self.unanswered += not tokenized.examples
        for remark in tokenized.remarks:
            self.remarks[remark].add(conversation.where)
        calls = [call["function"] for message in conversation.messages for call in message.get("tool_calls", ())]
        text = json.dumps([(message["role"], message["content"]) for message in conversation.messages] + calls)
        digest = int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big")
        if self._training is not None and tokenized.examples:
            place = self._training.searchsorted(np.uint64(digest))
            if digest in self._training[place : place + 1].tolist():
                self.remarks[SHARED, SHARED_REMEDY].add(conversation.where)
        for example in tokenized.examples:
            for file, values in zip(self._files, (example.tokens[:-1], example.targets), strict=True):
                file.write(np.array(values))
            self.starts.append(self._files[0].count)
            self.answer_tokens.append(example.mask.count(True))
            self.hashes.append(digest)

    def values(self, column: int, row: int) -> NDArray[np.int64]:
        start, end = self.starts[row : row + 2]
        return np.frombuffer(self._files[column].read(start, end - start), "<i8")

    def padded(self, column: int, length: int, rows: Rows) -> bytes:
        """The shard with these examples of a column."""
        shard = np.full((len(rows), length), IGNORED_TARGET, "<i8")
        for line, row in zip(shard, rows, strict=True):
            values = self.values(column, row)
            line[: len(values)] = values
        return shard.tobytes()


def prepare_chats(
    conversations: Iterable[Conversation],
    *,
    name: str,
    tokenizer_data: bytes,
    release: ReleaseMetadata | None,
    context: int,
    positions: int | None = None,
    split: float | None = None,
    validation: Iterable[Conversation] | None = None,
    notes: Mapping[str, str] | None = None,
    progress: Progress = lambda *_: None,
    strict: bool = True,
) -> PreparedDataset:
    """Makes a dataset with the ``tokenizer.json`` in ``tokenizer_data`` and the chat template of ``release``, or the plain one.

    Conversations without an answer, or with an example of more than ``context`` tokens, are left out; ``positions`` is the highest
    ``context`` that the model allows. ``split``: share of held-out examples if there is no ``validation``; ``None`` = the default. ``notes``:
    for the user. Without ``strict``, conversations that the template refuses are left out too. Raises :class:`InvalidData` if nothing is left.
    """
    check_split(split or 0.0)
    chat = ChatFormat(tokenizer=load_tokenizer(tokenizer_data), release=release)
    spool, dropped = _Spool(context), list[str]()

    async def read() -> int:
        """Fills the spool, and returns the number of examples before those of ``validation``."""
        ends, done = [], 0
        async with ChatTemplates() as templates:
            tokenizer = ChatTokenizer(chat, templates, context, strict=strict)
            for part in (conversations, validation or ()):
                async for tokenized in tokenizer.tokenized(part):
                    spool.add(tokenized)
                    if not (strict or tokenized.examples):
                        dropped.append(tokenized.conversation.where)
                    done += sum(len(message["content"]) for message in tokenized.conversation.messages)
                    progress("tokenizing", done, 0)
                ends.append(spool.end_training())
        return ends[0]

    count = asyncio.run(read())
    left_out = _left_out(spool, context, positions)
    if not count:
        reasons = ". ".join(f"{reason.capitalize()}: {locations}" for reason, locations in left_out.items())
        raise InvalidData(f"dataset {name!r}: no example is left for training. {reasons or 'There are no records'}")
    held = held_out(np.array(spool.hashes), split) if validation is None else np.arange(len(spool.hashes)) >= count
    sides = np.flatnonzero(~held), np.flatnonzero(held)
    lengths, answer_tokens = np.diff(spool.starts), np.array(spool.answer_tokens)
    length = int(lengths.max())
    objects = StoredObjects()

    def shards(rows: Rows, row_bytes: int, content: Callable[[Rows], bytes]) -> tuple[Shard, ...]:
        step, made = max(1, SHARD_BYTES // row_bytes), []
        for start in range(0, len(rows), step):
            progress("writing shards", 0, 0)
            part = rows[start : start + step]
            made.append(objects.add_shard(partial(content, part), len(part)))
        return tuple(made)

    columns = token_columns(length)
    train, held_split = (
        Split(
            count=len(rows),
            shards=tuple(shards(rows, c.row_bytes, partial(spool.padded, n, length)) for n, c in enumerate(columns)),
        )
        for rows in sides
    )
    ignored = (length - answer_tokens).astype("<u4")
    ignored_shards = [shards(rows, ignored.itemsize, lambda part: ignored[part].tobytes()) for rows in sides]
    sha256 = Sha256(hashlib.sha256(tokenizer_data).hexdigest())
    objects.add(tokenizer_key(sha256), tokenizer_data)
    manifest = Manifest(
        name=name,
        kind="columns",
        stored=columns,
        train=train,
        validation=held_split,
        tokenizer=TokenizerRef(kind="file", sha256=sha256, vocab=chat.tokenizer.vocab),
        ignored=(Ignored(column="targets", train=ignored_shards[0], validation=ignored_shards[1]),),
        chat=ChatCounts(
            template=template_sha256(chat.chat_template),
            conversations=spool.conversations,
            tokens=int(lengths[~held].sum()),
            answer_tokens=int(answer_tokens[~held].sum()),
            too_long=spool.too_long.count,
            unanswered=spool.unanswered,
        ),
    )
    first = Example.from_row(*(spool.values(column, int(sides[0][0])).tolist() for column in (0, 1)))
    understood = {
        "kind": "chat",
        **(notes or {}),
        "chat template": f"of release {release.name}"
        if release and release.chat_template
        else "the plain one, because the model has none",
        **counts(manifest),
        **left_out,
        **preview(first, partial(decoded, chat.tokenizer)),
    }
    return PreparedDataset(
        id=manifest.id, manifest=manifest.to_bytes(), objects=objects, understood=understood, left_out=dropped
    )


def held_out(hashes: NDArray[np.uint64], split: float | None) -> NDArray[np.bool_]:
    """Returns the validation mask of examples, given the hashes of their conversations. The lowest hashes are held out, so the turns of one
    conversation and its duplicates stay together. Some example is always left for training."""
    count = len(hashes)
    wanted = default_held_out(count) if split is None else max(round(split * count), split > 0)
    values, sizes = np.unique(hashes, return_counts=True)
    # A conversation that is repeated very often would be most of the validation split.
    most = min(2 * wanted + int(sizes.min()), count - 1, HELD_OUT_MOST if split is None else count)
    chosen, held = np.zeros(len(values), bool), 0
    for number, size in enumerate(sizes.tolist()):
        if held >= wanted:
            break
        if held + size <= most:
            chosen[number], held = True, held + size
    return np.isin(hashes, values[chosen])


def _left_out(spool: _Spool, context: int, positions: int | None) -> dict[str, str]:
    """Names the first conversations that were left out or changed, and the remedy, by reason."""
    notes = {}
    if spool.too_long.count:
        most = "" if positions is None else f" (at most {positions:,})"
        remedy = ", because the model has no more positions" if context == positions else f", or raise --context{most}"
        notes["too long"] = (
            f"{spool.too_long}. The limit is {context:,} tokens, and the longest has at least {spool.needed:,}: shorten them{remedy}"
        )
    for (heading, explanation), locations in spool.remarks.items():
        count = "" if (heading, explanation) == NO_ANSWER else f"{locations.count:,}: "  # The first line counts those.
        notes[heading] = f"{count}{locations}. {explanation}"
    if spool.refused.count:
        notes["refused by the chat template"] = str(spool.refused)
    return notes
