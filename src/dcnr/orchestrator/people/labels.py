"""Reads, writes and deletes the objects of :mod:`dcnr.community.people.labels`."""

from __future__ import annotations

from dcnr.community.people import labels
from dcnr.community.people.log import TOMBSTONE, Entry, text_key, tombstone_key
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import StoreDelete


async def read_label(effects: Effects, label: str) -> str:
    """Returns a label's text; '' = it is deleted, lost, or not yet in this copy of the store."""
    return labels.text_of(label, await effects.read(text_key(label))) if labels.owner_of(label) else ""


async def revealed(effects: Effects, entry: Entry) -> Entry:
    """Returns a log entry with the text of its label, if it has one."""
    return labels.with_text(entry, await read_label(effects, entry["label"])) if "label" in entry else entry


async def store_label(effects: Effects, entry: Entry) -> Entry:
    """Stores the personal text of an entry, and returns the entry as it is logged."""
    logged, data = labels.concealed(entry, effects.draw_key())
    await effects.write(text_key(logged["label"]), data)
    return logged


async def discard_label(effects: Effects, label: str) -> None:
    """Deletes a label that no entry will name, after a tombstone for the copies of the store."""
    await effects.write(tombstone_key(label), TOMBSTONE)
    effects.out.append(StoreDelete(keys=(text_key(label),)))
