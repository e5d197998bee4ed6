"""What ``dcnr init`` checks of a bucket on a real S3 server, and how the second server's key passes through it."""

import asyncio
import os
from dataclasses import replace

import pytest

from dcnr.cli.founding import bucket, command
from dcnr.cli.founding.record import charter_file
from dcnr.community.trust.store_keys import charter_key
from dcnr.errors import NotFound, Refused
from dcnr.protocol import messages as m
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.home.charter_files import seal
from dcnr.runtime.process.state import state_folder
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.opening import open_store
from dcnr.runtime.store.replication.layout import HANDOVER
from dcnr.runtime.store.standby.source import Source
from tests.cli.test_usage import dcnr
from tests.runtime.transport.community import CHARTER, GOVERNOR

FOUND = "--yes --name Club --second-server two"
SERVE = "--as-server two --people lan"


@pytest.fixture
def url(s3, tmp_path, monkeypatch):
    for name, value in (s3.environment | {"XDG_STATE_HOME": str(tmp_path / "first")}).items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(command, "ORCHESTRATOR_PORT", 0)
    return f"s3://{s3.new_bucket()}/club"


async def write_charter(url, charter):
    await (await open_store(url, os.environ)).create(charter_key(1), seal(charter.to_bytes(), GOVERNOR))


@pytest.mark.trial
def test_an_unfit_bucket_is_refused_before_anything_is_founded(url, monkeypatch):
    def refusal(options, store=url):
        done = dcnr("init", "--store", store, *options.split())
        assert done.exit_code
        assert not charter_file().exists()
        return " ".join(done.output.split())

    assert "add --second-server" in refusal("--yes --name Club")
    assert "has no community" in refusal(SERVE)
    assert "no-such-bucket" in refusal(FOUND, "s3://no-such-bucket")
    asyncio.run(write_charter(url, CHARTER))
    assert "has a network already" in refusal(FOUND)
    assert "dcnr charter propose --add-orchestrator" in refusal(SERVE)
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "another")
    assert "AWS_SECRET_ACCESS_KEY does not match" in refusal(FOUND)


@pytest.mark.trial
def test_only_one_machine_gets_the_waiting_key_and_the_first_server_leaves_it(url, tmp_path, monkeypatch):
    def key_of(machine):
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / machine))
        asyncio.run(bucket.take_key(url))
        return open_key(state_folder() / "orchestrator" / "key").key.hex()

    keys = bucket.orchestrator_keys(url)
    assert bucket.orchestrator_keys(url) == keys
    asyncio.run(write_charter(url, replace(CHARTER, orchestrators=keys)))
    assert (key_of("first"), key_of("second"), key_of("second")) == (*keys, keys[1])
    with pytest.raises(Refused, match="no key waits"):
        key_of("third")


@pytest.mark.parametrize(("key", "ahead"), [(HANDOVER, ()), (charter_key(1), (HANDOVER,))])
async def test_no_standby_or_backup_reads_the_waiting_key(tmp_path, key, ahead):
    store = FolderStore(tmp_path)
    for name in (HANDOVER, charter_key(1)):
        await store.create(name, bytes(32))
    with pytest.raises(NotFound):
        await Source(store, "id").answer(m.ReadStore(store="id", key=key, start=0, length=1000, ahead=ahead))
