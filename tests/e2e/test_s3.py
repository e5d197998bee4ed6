"""A whole network whose store is a bucket of a real S3 server."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import psutil
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.errors import Unavailable
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import ENDLESS, Following
from tests.s3_server import S3Server

pytestmark = pytest.mark.trial


KILL_AT = 4


def command(*words: str):
    return CliRunner().invoke(app, words)


@pytest.fixture
def url(s3: S3Server, monkeypatch: pytest.MonkeyPatch) -> str:
    for name, value in s3.environment.items():
        monkeypatch.setenv(name, value)
    return f"s3://{s3.new_bucket()}/network"


@pytest.mark.timeout(400)
def test_a_session_in_a_bucket_survives_its_orchestrator_and_verifies(url: str, tmp_path: Path) -> None:
    book = tmp_path / "book.txt"
    book.write_text("".join(f"{n} green bottles hanging on the wall\n" for n in range(400)))
    model = dcnr.templates.gpt(layers=1, dim=16, heads=2, vocab=300, context=8)
    with LocalNetwork(tmp_path / "network", 2, 1, store=url) as local, dcnr.connect(local.address) as client:
        for pid in local.pids:
            assert not [name for name in psutil.Process(pid).environ() if name.startswith("AWS_")]
        run = client.train(
            model,
            data=str(book),
            tokenizer="bpe:300",
            steps=ENDLESS,
            batch_size=4,
            microbatches=2,
            checkpoint_every=3,
        )
        following = Following(run)
        following.until_step(KILL_AT)
        local.kill_orchestrator()
        local.start_orchestrator()
        following.until_further_step()
        following.suspend()
        verified = command("session", "verify", run.id, "--network", local.address, "--json")
        assert verified.exit_code == 0, verified.output
    assert not (tmp_path / "network" / "store").exists()
    listed: Any = json.loads(command("doctor", "--store", url, "--json").stdout.splitlines()[-1])
    assert (listed["check"], listed["ok"]) == ("store", True)


def test_a_store_that_cannot_be_used_ends_the_orchestrator_with_the_reason(
    url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "another")
    with pytest.raises(Unavailable, match="exit code 1") as caught, LocalNetwork(tmp_path, 1, 1, store=url):
        pass
    assert f"store {url} at http://127.0.0.1:" in str(caught.value)
    assert "AWS_SECRET_ACCESS_KEY does not match" in str(caught.value)
    assert "Traceback" not in str(caught.value)
    ended = command("doctor", "--store", "s3://not-there-at-all/x")
    assert ended.exit_code == 1
    assert "AWS_SECRET_ACCESS_KEY" in ended.stdout
