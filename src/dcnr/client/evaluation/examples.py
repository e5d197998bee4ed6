"""The examples of an evaluation, as one model reads them: of files, or of the validation split of a stored dataset."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping, Sequence
from dataclasses import dataclass

from dcnr.client import numbering
from dcnr.client.chat_examples import examples_in
from dcnr.client.fitting import is_files, prepare
from dcnr.client.ports import DataSource, ReadOptions, Toolkit
from dcnr.client.requests import Requests
from dcnr.errors import InvalidData, UnknownName, UsageError
from dcnr.model.analysis import analyse
from dcnr.model.inference_memory import max_context
from dcnr.model.recipe.chat import Example
from dcnr.model.recipe.columns import Choice, Wanted
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.protocol.session.numbering import Learned


@dataclass(frozen=True, slots=True, kw_only=True)
class EvalData:
    """Tokenized data. Its examples are read one shard at a time."""

    manifest: Manifest
    objects: Mapping[str, bytes] | None
    """The shards of files, all of whose examples count; ``None`` = it is a stored dataset, of which the validation split counts."""
    row_length: int
    """Number of tokens in each row of a plain text."""
    dropped: Sequence[str] = ()
    """Names of the community's conversations that are too long for the model, or that its chat template refuses."""

    @property
    def _splits(self) -> tuple[str, ...]:
        return ("validation",) if self.objects is None else ("train", "validation")

    @property
    def count(self) -> int:
        """Number of examples."""
        if self.manifest.chat is not None:
            return sum(self.manifest.split(name).count for name in self._splits)
        # The last, shorter row of a file counts too. That of a dataset does not, as in the validation of its sessions.
        rest = 0 if self.objects is None else self.row_length - 1
        return sum(max(0, self.manifest.split(name).count - 1 + rest) // self.row_length for name in self._splits)

    @property
    def left_out(self) -> tuple[int, int]:
        """Numbers of the conversations of files that are too long for the model, and that have no answer."""
        chat = self.manifest.chat
        return (0, 0) if chat is None or self.objects is None else (chat.too_long, chat.unanswered)

    async def examples(self, client: Requests) -> AsyncGenerator[Example]:
        for split in self._splits:
            if self.manifest.chat is None:
                examples = self._rows(client, split)
            else:
                examples = examples_in(client, self.manifest, split, self.objects)
            async for example in examples:
                yield example

    async def _rows(self, client: Requests, split: str) -> AsyncGenerator[Example]:
        """Cuts a text into rows as training does: the last target of one is the first input of the next."""
        import numpy as np  # Only here, because every command loads the client.

        def row(tokens: list[int]) -> Example:
            return Example(tokens=tuple(tokens), mask=(False, *[True] * (len(tokens) - 1)))

        dtype = np.dtype(self.manifest.stored[0].dtype).newbyteorder("<")
        rest = np.empty(0, dtype)
        for shard in self.manifest.split(split).shards[0]:
            key = shard_key(shard.sha256)
            data = await client.data.get_dataset_object(key) if self.objects is None else self.objects[key]
            rest = np.concatenate([rest, np.frombuffer(data, dtype)])
            while len(rest) > self.row_length:
                yield row(rest[: self.row_length + 1].tolist())
                rest = rest[self.row_length :]
        if len(rest) > 1 and self.objects is not None:
            yield row(rest.tolist())


async def read_data(
    client: Requests,
    toolkit: Toolkit,
    data: DataSource,
    model: Learned,
    *,
    columns: Wanted,
    row_length: int,
) -> EvalData:
    """Tokenizes files with a model's tokenizer and chat template, or checks that a stored dataset has those. Nothing is uploaded.

    Raises :class:`InvalidData` for data that are neither chat examples nor text, or that have no example to evaluate.
    """
    objects, dropped = None, list[str]()
    if isinstance(data, str) and not is_files(data):
        try:
            manifest = Manifest.from_bytes((await client.dataset(data))[1])
        except UnknownName:
            raise UnknownName(f"{data!r} is neither a file, nor a glob that matches files, nor a dataset") from None
        if columns:
            raise UsageError("columns only apply to files, and this is a stored dataset")
    else:
        longest = max_context(analyse(model.definition))
        reading = ReadOptions(split=0.0, chat_columns=columns, context=longest, positions=longest)
        prepared = await prepare(toolkit, data, await numbering.numbered(client, model, reading, {}), None)
        manifest, objects, dropped = Manifest.from_bytes(prepared.manifest), prepared.objects, list(prepared.left_out)
    if manifest.tokenizer is None:
        raise InvalidData(
            f"{manifest.name!r}: found columns of numbers, expected chat examples or text. If a table has questions and answers, name "
            "their columns with --column prompt=NAME,completion=NAME"
        )
    if objects is None:
        try:
            numbering.checked(model, model.definition, Choice(columns=(), remarks=()), manifest)
        except InvalidData as error:
            raise InvalidData(
                f"dataset {manifest.name!r} has another tokenizer or chat template than {model}: evaluate on its files instead"
            ) from error
    found = EvalData(manifest=manifest, objects=objects, row_length=row_length, dropped=dropped)
    if not found.count:
        what = "held-out examples: evaluate on a file instead" if objects is None else "text to predict"
        raise InvalidData(f"{manifest.name!r} has no {what}")
    return found
