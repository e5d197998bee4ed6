"""``dcnr init``: its proposals, its answers, and what it refuses before it founds anything."""

import re
import socket
from unittest.mock import Mock

import pytest

from dcnr.cli.founding import command, questions
from dcnr.cli.founding.record import Record, charter_file, folder
from dcnr.cli.planning.proposal import offered_bytes, pnode_of, propose, why_not_larger
from dcnr.community.trust.store_keys import charter_key
from dcnr.runtime.process.state import state_folder
from tests import small_qwen3
from tests.cli.test_usage import dcnr

GIB = 1 << 30


@pytest.fixture(autouse=True)
def unused_account(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(command, "ORCHESTRATOR_PORT", 0)


@pytest.mark.parametrize(
    ("memory", "gflops", "download", "model"),
    [
        (8, 240, 50, "SmolLM3-3B"),
        (7, 240, 50, "SmolLM2-1.7B"),
        (6, 240, 50, "SmolLM2-360M"),
        (8, 240, 4, "SmolLM2-1.7B"),
        (8, 70, 50, "SmolLM2-1.7B"),
        (8, 10, 50, "SmolLM2-1.7B"),
        (4, 240, 50, "SmolLM2-360M"),
    ],
)
def test_the_proposal_follows_memory_speed_and_disk(memory, gflops, download, model):
    assert model in propose(pnode_of(offered_bytes(memory * GIB), 4, gflops), download * GIB)


@pytest.mark.parametrize(
    ("memory", "gflops", "reason"),
    [(8, 240, "^$"), (8, 70, "SmolLM3-3B, an answer would only begin"), (6, 240, "1.7B-Instruct needs 3,671")],
)
def test_a_larger_model_is_passed_over_with_a_reason(memory, gflops, reason):
    pnode = pnode_of(offered_bytes(memory * GIB), 4, gflops)
    assert re.search(reason, why_not_larger(propose(pnode, 50 * GIB), pnode))


@pytest.mark.parametrize("typed", ["our club", "'our club'", '"our club"', r"our\ club", "~/our club/"])
def test_a_folder_may_be_typed_or_dragged(typed, tmp_path, monkeypatch):
    (tmp_path / "our club").mkdir()
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert questions.parse_documents(typed) == str(tmp_path / "our club")


@pytest.mark.parametrize("typed", ["8", "8 GB", "8gib", "8192M"])
def test_memory_is_read_as_people_write_it(typed):
    assert questions.parse_memory(typed) == 8 * GIB


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--yes", "add --name"),
        ("--name Club --people lan", "add --founder, or --yes"),
        (f"--yes --name {'x' * 300}", "--name: expected 1 to"),
        ("--yes --name Club --founder owner", "--founder: expected a name"),
        ("--yes --name Club --documents nowhere", "nowhere does not exist"),
        ("--yes --name Club --people moon", "expected lan or internet"),
        ("--yes --name Club --people lan --domain club.test", "leave out --people lan"),
        ("--yes --name Club --store folder", "expected s3://bucket/prefix"),
        ("--yes --name Club --second-server two.club.test", "add --store"),
        ("--as-server two.club.test", "add --store"),
        ("--as-server two:8000 --people lan --store s3://club", "without a port"),
        ("--yes --name Club --pnode-cores 0", "--pnode-cores: expected a number"),
        ("--yes --name Club --no-compute --pnode-memory 2", "no recommended model can be served and trained"),
        ("--yes --name Club --no-compute --model ./missing.gguf", "file not found"),
    ],
)
def test_a_wrong_answer_is_named_before_anything_is_founded(options, message):
    done = dcnr("init", *options.split())
    assert (done.exit_code, charter_file().exists()) == (2, False)
    assert message in done.output


def test_download_and_wait_are_shown_before_the_consent(tmp_path):
    options = "--name Club --founder Ana --documents none --people lan --no-compute --pnode-memory 8 --pnode-cores 4"
    done = dcnr("init", *options.split(), "--model", str(small_qwen3.write(tmp_path / "tiny")))
    for text in ("apache-2.0", "0 B now", "offers 5.0 GiB", "expected wait", "too small for documents", "needs --yes"):
        assert text in done.output
    assert "for 100 corrections" in done.output
    assert not charter_file().exists()


def test_the_founders_pnode_keeps_its_machine_awake(monkeypatch):
    plans = []
    monkeypatch.setattr("dcnr.cli.founding.model_choice.choose_model", lambda *arguments: "model")
    monkeypatch.setattr("dcnr.cli.founding.steps.Founding", lambda plan, *others: Mock(run=lambda: plans.append(plan)))
    assert dcnr("init", "--yes", "--name", "Club", "--founder", "Ana", "--no-compute").exit_code == 0
    assert "--keep-serving" in plans[0].pnode_options


@pytest.mark.parametrize("home", ["orchestrator", "up"])
def test_a_community_that_was_founded_by_hand_is_left_alone(home):
    charter = state_folder() / home / "store" / charter_key(1)
    charter.parent.mkdir(parents=True)
    charter.touch()
    done = dcnr("init", "--yes", "--name", "Club")
    assert (done.exit_code, charter_file().exists()) == (1, False)
    assert "never overwritten" in done.output


def test_an_occupied_port_is_named(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as other:
        monkeypatch.setattr(command, "ORCHESTRATOR_PORT", port := other.getsockname()[1])
        assert f"port {port} is in use" in dcnr("init").output


def test_the_record_keeps_the_founders_name_only_until_the_founding_is_finished():
    folder().mkdir(parents=True)
    for finished in (False, True):
        Record(answers={"founder": "Ana"}, finished=finished).save()
        assert Record.load().answers == ({} if finished else {"founder": "Ana"})
