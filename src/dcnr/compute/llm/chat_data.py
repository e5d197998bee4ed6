"""Reads chat examples for :meth:`dcnr.LLM.finetune` into the dataset that a client would upload."""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache, partial
from pathlib import Path
from typing import Any

import numpy as np

from dcnr.compute.datasets.chat.prepare import prepare_chats
from dcnr.compute.datasets.chat.record_lists import as_paths, with_row_indices
from dcnr.compute.datasets.chat.records import read_conversations
from dcnr.compute.datasets.remote.opening import open_sources
from dcnr.compute.datasets.text.files import data_files, default_name
from dcnr.compute.datasets.text.prepare import Progress
from dcnr.compute.kernels.binding import NDArray
from dcnr.compute.llm.model_files import ModelFiles
from dcnr.model.positions import declared_length, positions
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.model.recipe.fit import sized

logger = logging.getLogger(__name__)

_CACHED_SHARDS = 16


@dataclass(frozen=True, slots=True)
class ChatData:
    """A tokenized chat dataset, whose shards are in temporary files."""

    manifest: Manifest
    objects: Mapping[str, bytes]


class ChatRows:
    """The examples of one split of a chat dataset, as a :class:`dcnr.compute.oracle.RowSource`."""

    def __init__(self, data: ChatData, split: str) -> None:
        manifest = data.manifest
        self.total = manifest.split(split).count
        self._length = manifest.chat_length
        self._shards = dict(zip((column.name for column in manifest.stored), manifest.split(split).shards, strict=True))
        self._read = lru_cache(_CACHED_SHARDS)(data.objects.__getitem__)

    def take(self, column: str, rows: Sequence[int]) -> NDArray:
        shards, taken = self._shards[column], []
        for row in rows:
            number, index = divmod(row, shards[0].count)  # All shards but the last are equally long.
            values = np.frombuffer(self._read(shard_key(shards[number].sha256)), "<i8")
            taken.append(values.reshape(-1, self._length)[index])
        return np.stack(taken)


def read_chat_data(
    source: str | Path | Iterable[Any],
    files: ModelFiles,
    columns: Mapping[str, str],
    context: int,
    split: float | None,
    progress: Progress,
) -> ChatData:
    """Tokenizes files, records or tables, and logs how they were read. Raises :class:`~dcnr.errors.InvalidData` with the place of a fault."""
    model, notes = sized(files.model, context), dict[str, str]()
    read = partial(read_conversations, columns=columns, notes=notes)
    with as_paths(source) as given, open_sources(()).as_files(given, progress) as paths:
        prepared = prepare_chats(
            read(data_files(paths.train)),
            validation=read(data_files(paths.validation)) if paths.validation else None,
            name=paths.name or default_name(given[0]),
            tokenizer_data=files.tokenizer,
            release=files,
            context=declared_length(model.definition),
            positions=positions(model),
            split=split,
            notes=notes,
            progress=progress,
        )
    obvious = ("kind", "chat template") if files.chat_template else ("kind",)
    for heading, text in prepared.understood.items():
        if heading not in obvious:
            logger.warning("%s: %s", heading, with_row_indices(text, source, given))
    return ChatData(Manifest.from_bytes(prepared.manifest), prepared.objects)
