"""Tests whether a store has the guarantees that a log needs. Many servers that are called S3-compatible do not.

Every store is tested at the start, with the calls that are used later. Some stores let several writers create the same
name, some ignore the condition of a write without an error, and some show a write only later.
"""

from __future__ import annotations

import asyncio
import secrets

from dcnr.errors import AlreadyExists, NotFound, StoreError, StoreUnavailable
from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.names import without_conditional_writes

CREATORS = 8
ROUNDS = 5
"""Number of races of concurrent creators. A faulty server failed 28 of 40 races, so five rounds miss it once in 400 starts."""


async def probe(store: Store, patient: Store | None = None) -> None:
    """Test a store with temporary objects, which are removed again. Raises :class:`StoreUnavailable` with the problem.

    ``patient``: the same store with longer timeouts, for the races. Some servers make the writers of one key wait for seconds.
    """
    names = [f"probe/{secrets.token_hex(8)}" for _ in range(1 + ROUNDS)]
    try:
        await _objects(store, names[0])
        for name in names[1:]:
            await _race(patient or store, name)
    except NotFound as error:
        raise _unfit(store, f"does not show what was just written ({error})") from error
    finally:
        deleted = await asyncio.gather(*(store.delete(name) for name in names), return_exceptions=True)
    for outcome in deleted:
        if outcome is not None:
            raise outcome
    if left := set(await store.list("probe/")) & set(names):
        raise _unfit(store, f"still lists deleted objects ({', '.join(sorted(left))})")


async def _objects(store: Store, name: str) -> None:
    await store.create(name, b"0123456789")
    if await store.get(name) != b"0123456789" or await store.size(name) != 10:
        raise _unfit(store, "does not return the bytes that were written")
    if await store.get(name, 3, 4) != b"3456":
        raise _unfit(store, "does not return parts of an object")
    if name not in await store.list("probe/"):
        raise _unfit(store, "does not list what was just written")
    try:
        await store.create(name, b"another")
    except AlreadyExists:
        pass
    else:
        if store.url.startswith("s3://"):
            raise without_conditional_writes(store.url, "ignores If-None-Match: *")
        raise _unfit(store, "lets two writers create the same name, one after the other")
    if await store.get(name) != b"0123456789":
        raise _unfit(store, "overwrites an object although it reports a refusal")
    await store.put_hint(name, b"a hint")
    if await store.get(name) != b"a hint":
        raise _unfit(store, "returns the old bytes after an overwrite")
    await store.delete(name)
    try:
        await store.get(name)
    except NotFound:
        return
    raise _unfit(store, "returns a deleted object")


async def _race(store: Store, name: str) -> None:
    outcomes = await asyncio.gather(
        *(store.create(name, f"creator {number}".encode()) for number in range(CREATORS)), return_exceptions=True
    )
    winners = [number for number, outcome in enumerate(outcomes) if outcome is None]
    for outcome in outcomes:
        if outcome is not None and not isinstance(outcome, AlreadyExists):
            raise outcome
    if len(winners) != 1:
        raise _unfit(
            store, f"lets {len(winners)} of {CREATORS} concurrent writers create the same name, expected exactly one"
        )
    if await store.get(name) != f"creator {winners[0]}".encode():
        raise _unfit(store, "stores other bytes than those of the successful writer")


def _unfit(store: Store, what: str) -> StoreError:
    return StoreUnavailable(f"store {store.url} {what}, so it cannot be used for a log: choose another --store")
