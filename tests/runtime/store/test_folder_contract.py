"""The folder store keeps the contract of a store, on this system's file system."""

import asyncio
from pathlib import Path

import pytest

from dcnr.runtime.driver.ports import Store
from dcnr.runtime.store.opening import open_store
from tests.contracts.store_contract import StoreContract

pytestmark = pytest.mark.portable


class TestFolderStore(StoreContract):
    @pytest.fixture
    def store(self, tmp_path: Path) -> Store:
        return asyncio.run(open_store((tmp_path / "store").as_uri(), {}))

    def test_it_has_no_addresses_to_sign(self, store: Store) -> None:
        assert asyncio.run(store.signed_get("a", 60.0)) is None
