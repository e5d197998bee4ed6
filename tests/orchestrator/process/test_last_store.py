"""An empty store does not take the place of a lost one unnoticed."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from dcnr.errors import UsageError
from dcnr.orchestrator.process.last_store import refuse_if_replaced, remember
from dcnr.protocol.session.lineage import Lineage
from dcnr.runtime.home.home import HomeFolder
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.replication import markers
from tests.runtime.store.mirror.stores import add_dataset, pair


async def test_the_home_says_where_to_go_on(tmp_path: Path) -> None:
    store, mirror = await pair(tmp_path)
    with closing(HomeFolder(tmp_path / "home")) as home:
        await remember(home, store, Lineage(stores=await markers.stores_of(store)))
        await refuse_if_replaced(home, store)
        shutil.rmtree(tmp_path / "store")
        empty = await open_store(str(tmp_path / "store"), {})
        with pytest.raises(UsageError, match=f"continue with --store {mirror.url} "):
            await refuse_if_replaced(home, empty)

        await refuse_if_replaced(home, mirror)
        await remember(home, mirror, Lineage(stores=await markers.stores_of(mirror)))
        with pytest.raises(UsageError, match=f"Go on with --store {mirror.url}"):
            await refuse_if_replaced(home, empty)

        used = await open_store(str(tmp_path / "used"), {})
        await add_dataset(used, "rows", b"1234")
        await refuse_if_replaced(home, used)
        await remember(home, used, Lineage(stores=await markers.stores_of(used)))
        await refuse_if_replaced(home, empty)
