"""The weights that a backup may leave out, because a restore can convert them from the Hugging Face Hub again."""

from __future__ import annotations

import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from pathlib import Path

from dcnr.base.platform.durable import Content, pieces
from dcnr.compute.formats import hub, read_pretrained
from dcnr.compute.formats.encoder import pack_encoder
from dcnr.documents.encoder_pieces import DEFAULT_FIRST_PIECE, ENCODERS, SMALL_FIRST_PIECE, piece_key, pieces_of
from dcnr.errors import CorruptObject, DCNRError, NotFound, ProtocolError
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER, SMALL_ENCODER
from dcnr.ids import VNodeId, sha256_of
from dcnr.model.graph import from_canonical_json
from dcnr.model.positions import declared_length
from dcnr.protocol.session.log import definition_key
from dcnr.protocol.session.release import DESCRIPTIONS, Release, weights_key
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.backup.archive import Description


async def model_keys(store: Store) -> set[str]:
    """Returns the keys of the weights of the complete models that were imported from the Hub."""
    return {key for release in await _imported(store) for key in _keys(release)}


async def encoder_keys(store: Store, progress: hub.Progress | None) -> tuple[str, str, set[str]]:
    """Returns the name and the newest revision of the default encoder, or of the small one if the store only has that, and the keys of
    its pieces that the store has. The encoder is downloaded and compared. Raises the errors of :func:`~dcnr.compute.formats.hub.find`."""
    if not (stored := set(await store.list(ENCODERS))):
        return "", "", set()
    is_small = piece_key(SMALL_FIRST_PIECE) in stored and piece_key(DEFAULT_FIRST_PIECE) not in stored
    found = hub.find(SMALL_ENCODER if is_small else DEFAULT_ENCODER)
    keys = {piece_key(sha256_of(piece)) for piece in _encoder_pieces(found, progress)}
    return found.name, found.revision, stored & keys


async def download(store: Store, description: Description, progress: hub.Progress | None) -> AsyncIterator[str]:
    """Adds the weights that a backup has left out to its store. Yields a sentence for each model for which that has failed."""
    missing = set(description.omitted)
    for release in await _imported(store):
        if missing.isdisjoint(_keys(release)):
            continue
        try:
            await _add_model(store, release, missing, progress)
        except DCNRError as error:
            yield f"the release {release.name} cannot be imported again: {error}"
    if description.encoder_revision and any(key.startswith(ENCODERS) for key in missing):
        name = description.encoder or SMALL_ENCODER
        try:
            await _add_encoder(store, hub.find(name, description.encoder_revision), missing, progress)
        except DCNRError as error:
            yield f"the encoder {name} cannot be imported again: {error}"


async def _imported(store: Store) -> list[Release]:
    releases = []
    for key in await store.list(DESCRIPTIONS):
        with suppress(NotFound, ProtocolError):
            release = Release.from_bytes(await store.get(key))
            if release.origin.get("hub") and release.origin.get("revision") and not release.base_id:
                releases.append(release)
    return releases


def _keys(release: Release) -> set[str]:
    return {weights_key(weights.sha256) for weights in release.weights.values()}


async def _add_model(store: Store, release: Release, missing: set[str], progress: hub.Progress | None) -> None:
    async def chunks(data: Content) -> AsyncIterator[bytes]:
        for piece in pieces(data):
            yield piece

    context = declared_length(from_canonical_json(await store.get(definition_key(release.network))))
    for vnode, data in _converted(release, context, progress):
        weights = release.weights.get(vnode)
        if weights is not None and (key := weights_key(weights.sha256)) in missing:
            with suppress(CorruptObject):
                await store.create_from(key, chunks(data), weights.sha256)
                missing.remove(key)
        del data  # The next object may need its memory.
    if different := [vnode for vnode, weights in release.weights.items() if weights_key(weights.sha256) in missing]:
        raise CorruptObject(f"the weights of {different[0]} in {release.origin['hub']} do not have the backup's hash")


def _converted(release: Release, context: int, progress: hub.Progress | None) -> Iterator[tuple[VNodeId, Content]]:
    name, revision = str(release.origin["hub"]), str(release.origin["revision"])
    if "gguf" not in release.origin:
        return read_pretrained(hub.download(hub.find(name, revision), progress), context=context).lazy_weights()
    from dcnr.compute.formats.gguf.sources import on_hub

    source = on_hub(hub.find(f"{name}:{release.origin['file']}", revision))
    from dcnr.compute.formats.gguf.importing import read_gguf  # It needs the package gguf, which is checked by now.

    return read_gguf(source, context=context).fetched(progress).lazy_weights()


async def _add_encoder(store: Store, model: hub.OnHub, missing: set[str], progress: hub.Progress | None) -> None:
    for piece in _encoder_pieces(model, progress):
        if (key := piece_key(sha256_of(piece))) in missing:
            await store.create(key, piece)
            missing.remove(key)
    if any(key.startswith(ENCODERS) for key in missing):
        raise CorruptObject("its weights do not have the backup's hashes")


def _encoder_pieces(model: hub.OnHub, progress: hub.Progress | None) -> Iterator[bytes]:
    with tempfile.TemporaryDirectory() as folder:
        pack_encoder(hub.download(model, progress), packed := Path(folder, "encoder"))
        with packed.open("rb") as file:
            yield from pieces_of(file)
