"""The labels that a classifier predicts, for sessions whose dataset names its classes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from dcnr.errors import UnknownName

if TYPE_CHECKING:
    from dcnr.client.blocking import Client
    from dcnr.client.forward import Outputs


def predictions(net: Client, outputs: Outputs) -> dict[str, list[str]]:
    """Returns each example's most probable label, by target column. Empty for other models, initial weights, or a deleted dataset."""
    from dcnr.model.recipe.columns import applied
    from dcnr.model.recipe.dataset import Manifest
    from dcnr.protocol.session.record import Record

    if not outputs.session or not outputs.step:
        return {}
    record = Record.from_bytes(net.session(outputs.session).info().record)
    try:
        manifest = Manifest.from_bytes(net.dataset(record.dataset)[1])
    except UnknownName:
        return {}
    labels = {entry.column: entry.labels for entry in manifest.classes}
    if not labels:
        return {}
    definition = applied(net.network(record.network)[1], record.recipe.columns)
    predicted: dict[str, list[str]] = {}
    for cost in definition.costs:
        sources = {edge.source for edge in definition.edges if edge.target == cost.node_id}
        for output in definition.outputs:
            if cost.target in labels and output.node_id in sources and outputs[output.name].ndim == 2:
                names = labels[cost.target]
                # A model may have more classes than the dataset.
                best = outputs[output.name][:, : len(names)].argmax(axis=1)
                predicted[cost.target] = [names[number] for number in best.tolist()]
    return predicted
