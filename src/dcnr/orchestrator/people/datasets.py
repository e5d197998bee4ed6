"""Surveys the datasets in the store, for those who delete some."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

from dcnr.errors import InvalidData
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.orchestrator.effects import Effects
from dcnr.orchestrator.people.stored_log import concurrently


async def stored_datasets(effects: Effects) -> tuple[dict[str, Manifest], set[str]]:
    """Returns the readable datasets, and the keys of the shards that no dataset has."""
    keys = await effects.listed("datasets/")
    ids = [key.split("/")[1] for key in keys if key.endswith("/manifest.json")]

    async def read(id: str) -> Manifest | None:
        with suppress(InvalidData):
            return await effects.dataset(id)
        return None

    manifests = zip(ids, await concurrently(effects, read, ids), strict=True)
    datasets = {id: manifest for id, manifest in manifests if manifest is not None}
    if len(datasets) < len(ids):  # An unreadable one may need any shard.
        return datasets, set()
    return datasets, {key for key in keys if key.endswith(".bin")} - shard_keys(datasets.values())


def shard_keys(manifests: Iterable[Manifest]) -> set[str]:
    return {shard_key(sha256) for manifest in manifests for sha256 in manifest.shard_sizes()}
