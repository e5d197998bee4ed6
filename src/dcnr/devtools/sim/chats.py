"""A chat dataset for scale simulations, whose examples have given lengths and no meaning."""

from __future__ import annotations

import struct
from collections.abc import Sequence

from dcnr.ids import Sha256, sha256_of
from dcnr.model.recipe.dataset import (
    IGNORED_TARGET,
    ChatCounts,
    Ignored,
    Manifest,
    Shard,
    Split,
    TokenizerRef,
    shard_key,
    token_columns,
)


def chat_dataset(lengths: Sequence[int]) -> tuple[Manifest, dict[str, bytes]]:
    """Returns the manifest and the store objects of a dataset in one shard per column. All tokens count in the loss."""
    longest, count = max(lengths), len(lengths)
    tokens = b"".join(bytes(8 * length) + struct.pack("<q", IGNORED_TARGET) * (longest - length) for length in lengths)
    padding = struct.pack(f"<{count}I", *(longest - length for length in lengths))
    column, ignored = ((Shard(sha256=sha256_of(data), count=count),) for data in (tokens, padding))
    manifest = Manifest(
        name="simulated",
        kind="columns",
        stored=token_columns(longest),
        train=Split(count=count, shards=(column, column)),
        validation=Split(count=0, shards=((), ())),
        tokenizer=TokenizerRef(kind="file", sha256=Sha256(f"{2:064x}"), vocab=8),
        ignored=(Ignored(column="targets", train=ignored, validation=()),),
        chat=ChatCounts(template=f"{3:064x}", conversations=count, tokens=sum(lengths), answer_tokens=sum(lengths)),
    )
    return manifest, {shard_key(sha256_of(data)): data for data in (tokens, padding)}
