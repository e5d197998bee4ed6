"""The record of a small session. Tests replace what matters to them."""

from dcnr.ids import DatasetId, NetworkId
from dcnr.model.recipe.recipe import Recipe
from dcnr.protocol.session.record import Record

RECORD = Record(
    network=NetworkId("n"),
    network_name="net",
    dataset=DatasetId("d"),
    tokenizer="",
    context=0,
    rows_train=9,
    rows_validation=0,
    valid_targets_per_row=0,
    recipe=Recipe(steps=5),
    groups=(),
    catalogue="",
    created_unix_s=0.0,
    nonce="n",
)
