"""A withdrawn submission's text leaves the mirror, and a lost one does not."""

from dcnr.community.people.log import PREFIX, TEXTS, text_key, tombstone_key
from dcnr.runtime.store.mirror import checking
from dcnr.runtime.store.replication.copying import Copier
from tests.runtime.store.mirror.stores import pair, sha256


async def test_only_a_tombstone_deletes_a_text_from_the_mirror(tmp_path):
    store, mirror = await pair(tmp_path)
    # Each orchestrator has a copier, and this one has listed the mirror before the texts were there.
    stale, other = (Copier(store, mirror, (PREFIX,), lambda *_: None) for _ in range(2))
    await stale.round(await stale.listed())
    withdrawn, lost = ids = [sha256(text) for text in (b"1", b"2")]
    for id, text in zip(ids, (b"1", b"2"), strict=True):
        await store.create(text_key(id), text)
    await other.round(await other.listed())
    await store.create(tombstone_key(withdrawn), b"{}")
    for id in ids:
        await store.delete(text_key(id))
    assert [(one.key, one.has_copy) for one in await checking.check(store, mirror)] == [(text_key(lost), True)]
    assert await stale.round(await stale.listed()) == []
    assert await mirror.list(TEXTS) == [text_key(lost)]
