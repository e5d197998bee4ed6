"""Turns a dataset made from downloaded tables into one that refers to the remote files instead of storing their rows."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import chain
from pathlib import Path

import numpy as np

from dcnr.base.limits import LIMITS
from dcnr.compute.datasets.preparation import PreparedDataset
from dcnr.compute.datasets.remote.blocks import BlockCache
from dcnr.compute.datasets.remote.files import Files
from dcnr.compute.datasets.remote.tables import ShardMaker, runs
from dcnr.errors import InvalidData
from dcnr.ids import Sha256, sha256_of
from dcnr.model.recipe.dataset import Manifest, shard_key
from dcnr.model.recipe.origin import BLOCK_BYTES, Origin, OriginFile


def in_place(prepared: PreparedDataset, files: Files) -> PreparedDataset | None:
    """Returns a variant of the dataset ``prepared`` that refers to the URIs of its downloaded ``files`` instead of storing their rows.

    ``None`` unless all files are parquet, on servers with range requests, without a query in the URI, and no value was converted.
    """
    copies = [Path(path) for path in (*files.train, *files.validation)]
    if not copies or not all(path.suffix.lower() == ".parquet" and str(path) in files.uris for path in copies):
        return None
    held_out = prepared.held_out
    bits = b"" if held_out is None or not held_out.any() else np.packbits(held_out, bitorder="little").tobytes()
    if len(bits) > LIMITS.shard_bytes:
        return None
    sides = [tuple(_described(Path(p), files.uris[str(p)]) for p in side) for side in (files.train, files.validation)]
    origin = Origin(
        block_bytes=BLOCK_BYTES,
        train=sides[0],
        validation=sides[1],
        held_out=sha256_of(bits) if bits else "",
    )
    try:
        manifest = replace(Manifest.from_bytes(prepared.manifest), origin=origin)
        local = {files.uris[str(path)]: path for path in copies}
        if len(manifest.to_bytes()) > LIMITS.control_bytes or not _reproduced(manifest, local, bits):
            return None
    except InvalidData:
        return None
    objects = {shard_key(sha256): prepared.objects.get(shard_key(sha256), bits) for sha256 in manifest.shard_sizes()}
    return replace(prepared, id=manifest.id, manifest=manifest.to_bytes(), objects=objects)


def _described(copy: Path, uri: str) -> OriginFile:
    from pyarrow import parquet

    blocks: list[Sha256] = []
    with copy.open("rb") as file:
        while block := file.read(BLOCK_BYTES):
            blocks.append(sha256_of(block))
        size = file.tell()
    return OriginFile(uri=uri, size=size, rows=parquet.read_metadata(copy).num_rows, blocks=tuple(blocks))


def _reproduced(manifest: Manifest, copies: Mapping[str, Path], bits: bytes) -> bool:
    """Whether building the dataset's shards from the parquet files, as the data service will, gives the hashes in the manifest."""

    def read(uri: str, _: int, start: int, length: int) -> bytes:
        with copies[uri].open("rb") as file:
            file.seek(start)
            return file.read(length)

    assert manifest.origin is not None
    blocks = BlockCache(read, LIMITS.shard_cache_bytes)
    maker = ShardMaker(blocks, manifest.origin, bits, LIMITS)
    made: set[Sha256] = set()
    for run in runs(manifest):
        for at, place in enumerate(run):
            if place.sha256 in made:
                continue
            made.add(place.sha256)
            for each, data in chain([(place, maker.make(place))], maker.neighbours(run, at, made.__contains__)):
                if sha256_of(data) != each.sha256:
                    return False
                made.add(each.sha256)
    return True
