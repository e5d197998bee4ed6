"""The details that the dashboard loads on demand: the VNodes of a model, datasets, and samples of them."""

from __future__ import annotations

import asyncio
from typing import Any

import numpy as np

from dcnr.client.requests import Requests
from dcnr.compute.inference.detokenizer import decoded
from dcnr.model.analysis import analyse
from dcnr.model.graph import Definition
from dcnr.model.recipe.dataset import IGNORED_TARGET, Column, Manifest, Shard, shard_key
from dcnr.protocol.session.record import Record

SAMPLES, SAMPLE_TOKENS, SAMPLE_COLUMNS, SAMPLE_VALUES = 4, 120, 8, 6


def vnodes(definition: Definition, record: Record) -> dict[str, Any]:
    """Returns the dashboard's table of a model's VNodes, as the session computes them and in their order."""
    model = record.computed(analyse(definition))
    rows = [
        {
            "id": vnode,
            "type": info.node.type,
            "parameters": sum(spec.elements for spec in info.parameters),
            "flops": info.flops_per_row,
            "shape": list(info.outputs[0].shape) if info.outputs else [],
            "sources": [model.definition.edges[edge].source for edge in info.in_edges if edge is not None],
        }
        for vnode in model.order
        if (info := model.vnodes[vnode])
    ]
    return {"name": definition.name, "precision": definition.shown_precision, "vnodes": rows}


def dataset(id: str, manifest: Manifest) -> dict[str, Any]:
    return {
        "id": id,
        "name": manifest.name,
        "unit": "tokens" if manifest.kind == "text" else "rows",
        "train": manifest.train.count,
        "validation": manifest.validation.count,
        "bytes": sum(manifest.shard_sizes().values()),
        "form": f"{manifest.tokenizer.kind}, {manifest.tokenizer.vocab:,} different tokens"
        if manifest.tokenizer
        else f"{len(manifest.stored):,} columns",
    }


async def samples(client: Requests, manifest: Manifest) -> dict[str, Any]:
    """Returns sample texts or rows, evenly spread over a dataset's first shard. Remote tables have no samples."""
    if manifest.origin is not None or not manifest.train.count:
        return {"columns": [], "rows": []}
    kept = manifest.kept
    stored = zip(manifest.stored, manifest.train.shards, strict=True)
    firsts = [(column, shards[0]) for column, shards in stored if column.name not in kept]
    # Targets are usually last.
    firsts = firsts if len(firsts) <= SAMPLE_COLUMNS else [*firsts[: SAMPLE_COLUMNS - 1], firsts[-1]]
    count = min(shard.count for _, shard in firsts)
    places = sorted({number * count // SAMPLES for number in range(SAMPLES)})
    if manifest.tokenizer is not None:
        tokenizer, tokens = await client.tokenizer_of(manifest.tokenizer.sha256), await _read(client, *firsts[0])

        def text(place: int) -> list[str]:
            shown = tokens[place] if manifest.chat else tokens[place : place + SAMPLE_TOKENS, 0]
            return [decoded(tokenizer, shown[shown != IGNORED_TARGET][:SAMPLE_TOKENS].tolist())]

        return {"columns": ["text"], "rows": await asyncio.to_thread(lambda: list(map(text, places)))}
    cells = []
    for column, shard in firsts:
        labels, values = manifest.labels_in(column.name).get("", ()), await _read(client, column, shard)
        cells.append([_cell(values[place], labels) for place in places])
    return {"columns": [column.name for column, _ in firsts], "rows": list(zip(*cells, strict=True))}


async def _read(client: Requests, column: Column, shard: Shard) -> np.ndarray[Any, Any]:
    data = await client.data.get_dataset_object(shard_key(shard.sha256))
    return np.frombuffer(data, np.dtype(column.dtype).newbyteorder("<")).reshape(shard.count, -1)


def _cell(values: np.ndarray[Any, Any], labels: tuple[str, ...]) -> str:
    def shown(value: float) -> str:
        if 0 <= value < len(labels):
            return labels[int(value)]
        return str(value) if isinstance(value, int) else f"{value:.4g}"

    text = ", ".join(map(shown, values[:SAMPLE_VALUES].tolist()))
    if len(values) > SAMPLE_VALUES:
        text += f", and {len(values) - SAMPLE_VALUES:,} more"
    return text
