"""Reads the examples of chat datasets, with their tokens and loss masks."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from functools import partial

from dcnr.client.requests import Requests
from dcnr.compute.inference.detokenizer import decoded
from dcnr.model.recipe.chat import Example, counts, preview
from dcnr.model.recipe.dataset import Manifest, shard_key


async def examples_in(
    client: Requests, manifest: Manifest, split: str, objects: Mapping[str, bytes] | None = None
) -> AsyncGenerator[Example]:
    """Yields the examples of a chat dataset's split, one shard at a time. ``objects``: those of a dataset that was not uploaded."""
    import numpy as np  # Only here, because every command loads the client.

    for shards in zip(*manifest.split(split).shards, strict=True):
        keys = [shard_key(shard.sha256) for shard in shards]
        parts = [await client.data.get_dataset_object(key) if objects is None else objects[key] for key in keys]
        columns = (np.frombuffer(part, "<i8").reshape(-1, manifest.chat_length) for part in parts)
        for tokens, targets in zip(*columns, strict=True):
            yield Example.from_row(tokens.tolist(), targets.tolist())


async def summary(client: Requests, manifest: Manifest) -> dict[str, str]:
    """Returns the counts of a stored chat dataset and its first example, by heading."""
    assert manifest.tokenizer is not None
    tokenizer = await client.tokenizer_of(manifest.tokenizer.sha256)
    async with aclosing(examples_in(client, manifest, "train")) as examples:
        first = await anext(examples, None)
    return counts(manifest) | ({} if first is None else preview(first, partial(decoded, tokenizer)))
