"""What is wrong is told in one clear error, and loses nothing."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import dcnr
from dcnr.errors import InvalidData, NoCapacity
from dcnr.protocol.session.events import CheckpointCommitted, CheckpointDamaged, Finished, Placed, StepDone, Stopped
from dcnr.protocol.session.log import object_key
from dcnr.runtime.local.supervisor import LocalNetwork
from tests.e2e.following import ENDLESS, Following, recorded
from tests.e2e.forked_command import start_command
from tests.e2e.test_exact import assert_equals_oracle, text_like_columns, train
from tests.waiting import until

pytestmark = pytest.mark.trial


STEPS = 6


def test_an_altered_checkpoint_is_passed_over_and_no_bit_changes(tmp_path: Path) -> None:
    """The newest whole one is used, with the reason; what is computed again equals the oracle all the same."""
    columns = text_like_columns()
    with LocalNetwork(tmp_path, 2, 1) as local, dcnr.connect(local.address) as client:
        run = train(client, columns, ENDLESS)
        following = Following(run)
        # The second one: the first is that which remains.
        following.until(CheckpointCommitted)
        following.until(CheckpointCommitted)
        run.stop()
        following.until(Stopped)
        manifest = run.manifest(run.files())
        for number, state in enumerate(manifest.states.values()):
            path = tmp_path / "store" / object_key(run.id, state.sha256)
            data = path.read_bytes()
            path.write_bytes(data[: len(data) // 2] if number % 2 else bytes([data[0] ^ 1]) + data[1:])
        for home in tmp_path.glob("pnode-*"):
            shutil.rmtree(home / "snapshots")

        run.resume()
        following = Following(run)
        following.until(CheckpointCommitted, lambda event: event.step >= manifest.step)
        stored = following.suspend()
        damaged = recorded(client, run, CheckpointDamaged)
        assert [event.step for event in damaged] == [manifest.step]
        assert "hash of its bytes" in damaged[0].reason
        assert min(event.base_step for event in following.all(Placed)) < manifest.step
        assert_equals_oracle(run, columns, stored)


def test_a_network_larger_than_all_pnodes_says_how_much_is_missing(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path, 2, 1, memory_bytes=1 << 20) as local, dcnr.connect(local.address) as client:
        needed = r"the 2 PNodes together have .* MiB are missing \(--weight-gradients microbatch needs .* MiB less\)"
        with pytest.raises(NoCapacity, match=needed):
            train(client, text_like_columns(), STEPS)
        assert client.sessions() == ()


def test_a_dead_proxy_is_not_asked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("http_proxy", "https_proxy", "grpc_proxy", "HTTP_PROXY"):
        monkeypatch.setenv(name, "http://127.0.0.1:9")
    with LocalNetwork(tmp_path, 1, 1) as local, dcnr.connect(local.address) as client:
        run = train(client, text_like_columns(), 2)
        assert [event.step for event in run if isinstance(event, StepDone)] == [1, 2]
        for name, content, said in (
            ("empty.txt", b"", "empty"),
            ("binary.txt", b"\x7fELF\x02\x01\x01\x00\xff\xfe" * 99, "not"),
        ):
            path = tmp_path / name
            path.write_bytes(content)
            with pytest.raises(InvalidData, match=said):
                client.add_data(str(path), tokenizer="bpe:300")


def test_a_store_that_cannot_be_one_ends_the_orchestrator_with_one_line(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("no folder")
    command = [sys.executable, "-m", "dcnr.cli.main", "orchestrator", "--listen", "127.0.0.1:0", "--home"]
    ended = subprocess.run(
        [*command, str(tmp_path / "home"), "--store", str(tmp_path / "file")],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert ended.returncode == 1
    assert "Traceback" not in ended.stderr
    assert str(tmp_path / "file") in ended.stderr
    assert len(ended.stderr.strip().splitlines()) == 1


def pnode(local: LocalNetwork, home: Path) -> subprocess.Popen[str]:
    """``dcnr pnode`` as its owner starts it, by hand."""
    words = ["pnode", "--bootstrap", local.address, "--listen", "127.0.0.1:0"]
    return start_command(*words, "--home", home, stderr=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)


def test_a_second_pnode_in_a_home_ends_with_the_firsts_process_id(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path, 1, 1) as local:
        second = pnode(local, tmp_path / "pnode-0")
        _, said = second.communicate(timeout=60)
        assert second.returncode == 1
        assert f"is in use by process {local.pids[0]}; choose another --home" in " ".join(said.split())
        assert "Traceback" not in said
        assert local.pnodes[0].running


@pytest.mark.timeout(200)
def test_a_copied_home_is_refused_and_both_owners_are_told(tmp_path: Path) -> None:
    """The copy counts one start more than the original, as a restart would; but the original is at work."""
    columns = text_like_columns()
    with LocalNetwork(tmp_path, 1, 1) as local, dcnr.connect(local.address) as client:
        shutil.copytree(tmp_path / "pnode-0", tmp_path / "copy")
        copy = pnode(local, tmp_path / "copy")
        try:
            assert copy.stderr is not None
            refused = next(line for line in copy.stderr if "orchestrator_away" in line)
            assert local.address in refused
            said = (tmp_path / "copy" / "log.jsonl").read_text()
            assert "is running" in said
            assert "this process its own folder with --home" in said
            told = next(event for event in client.events(follow=True) if event.kind == "home_copied")
            assert local.pnodes[0].peer in told.data
            log = tmp_path / "pnode-0" / "log.jsonl"
            until(lambda: "home_copied" in log.read_text())
            run = train(client, columns, STEPS)
            assert isinstance(list(run)[-1], Finished)
            assert_equals_oracle(run, columns, STEPS)
            assert [node.colour for node in client.nodes()] == ["green"]
        finally:
            copy.kill()
            copy.communicate()
