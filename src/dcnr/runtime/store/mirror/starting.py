"""The mirror handling at an orchestrator's start, before its first write: fences a replaced store, promotes a mirror, starts replication."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace

from dcnr.base.limits import Limits
from dcnr.errors import Refused, StoreError
from dcnr.ids import PeerId
from dcnr.protocol.machine import Event
from dcnr.protocol.session.lineage import SUPERSEDED, Lineage, refusal, takeover_reason
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.mirror.continuing import lineage_of
from dcnr.runtime.store.mirror.mirror import Mirror, OpenStore
from dcnr.runtime.store.replication import markers
from dcnr.runtime.store.replication.objects import first, read


async def refuse_if_continued(store: Store, open: OpenStore, limits: Limits) -> bool:
    """Raises :class:`Refused` if the store's mirror was promoted in its place. Returns whether it is certain that it was not."""
    url, stores = await markers.mirror_of(store), await markers.stores_of(store)
    if (note := await read(store, SUPERSEDED)) is not None:
        raise Refused(takeover_reason(note) or refusal(store.url, url))
    if not url:
        return True
    try:
        with suppress(StoreError, TimeoutError):
            async with asyncio.timeout(limits.store_open_s):
                return await markers.is_copy(await open(url, False), stores)
    except markers.ContinuedElsewhere:
        raise await _superseded(store, url) from None
    return False


async def _superseded(store: Store, url: str) -> Refused:
    with suppress(StoreError):
        await first(store, SUPERSEDED, b"{}")
    return Refused(refusal(store.url, url))


async def begin(
    store: Store,
    requested: str | None,
    *,
    sure: bool,
    peer: PeerId,
    open: OpenStore,
    limits: Limits,
    post: Callable[[Event], None],
    unix_s: Callable[[], float],
    tell: Callable[[str], None],
    was_standby: bool = False,
    has_standbys: bool = False,
) -> tuple[Lineage, Mirror | None]:
    """Promote the store if it is a mirror, and prepare its own mirror. ``requested``: a URL, '' = none, ``None`` = the recorded one. ``sure``:
    from :func:`refuse_if_continued`. ``tell`` gets messages for the user. Raises what :meth:`Mirror.reach` does."""
    known = await markers.mirror_of(store)
    url, mirror = known if requested is None else requested, None
    if url:
        source = markers.PrimaryStore(url=store.url, stores=await markers.stores_of(store))
        mirror = Mirror(
            store=store, source=source, url=url, open=open, limits=limits, post=post, unix_s=unix_s, tell=tell
        )
        try:
            await mirror.reach(create=requested is not None)
        except markers.ContinuedElsewhere:
            raise await _superseded(store, url) from None
    lineage = await lineage_of(store, peer, tell)
    if lineage.continued and requested is None and not (url or was_standby or has_standbys):
        tell("this store was a mirror, and has none itself: give one with --mirror")
    await markers.remember(store, url)
    return replace(lineage, mirror=url or known, unsure=not sure), mirror
