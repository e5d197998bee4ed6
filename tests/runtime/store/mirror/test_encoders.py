"""Deleted pieces of an encoder leave the mirror, and lost ones do not."""

from dcnr.documents.encoder_pieces import DELETED_ENCODERS, ENCODERS, piece_key
from dcnr.model.graph import json_bytes
from dcnr.runtime.store.mirror import checking
from dcnr.runtime.store.replication import layout
from dcnr.runtime.store.replication.copying import Copier
from tests.runtime.store.mirror.stores import pair, sha256


async def test_only_a_tombstone_deletes_a_piece_that_the_store_lacks(tmp_path):
    store, mirror = await pair(tmp_path)
    copier = Copier(store, mirror, layout.WORK, lambda *_: None)
    pieces = {piece_key(sha256(data)): data for data in (b"deleted", b"lost", b"added again")}
    for key, data in pieces.items():
        await store.create(key, data)
    await copier.round(await copier.listed())
    deleted, lost, again = pieces
    await store.create(f"{DELETED_ENCODERS}1", json_bytes([deleted, again]))
    for key in (deleted, lost):
        await store.delete(key)
    assert await copier.round(await copier.listed()) == []
    assert set(await mirror.list(ENCODERS)) == {lost, again}
    assert {finding.key for finding in await checking.check(store, mirror)} <= {lost}
