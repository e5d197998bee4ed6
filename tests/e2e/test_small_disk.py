"""A volunteer whose disk limit has room for a model as downloaded and packed, and for nothing else."""

import json

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.cli.main import app
from dcnr.model.analysis import analyse
from dcnr.model.kv_cache_support import serving_bytes
from dcnr.model.rewrite import SERVING, rewritten
from dcnr.runtime.home.home_cleanup import DISK_WARNING
from tests.e2e.following import ENDLESS, Following
from tests.e2e.test_frozen import BASE, assert_bits_of_the_oracle, audits
from tests.e2e.test_int8_base import start_orchestrator, start_pnode, train
from tests.e2e.test_misbehaving import found_community, processes
from tests.e2e.test_releases import Half
from tests.waiting import until

__all__ = ["processes"]

MODEL = dcnr.templates.llama(layers=3, dim=1024, heads=8, vocab=257, context=48, tied=True).definition()
OTHER_FILES_BYTES = 200_000


def command(*words):
    result = CliRunner().invoke(app, list(map(str, words)))
    assert result.exit_code == 0, result.output


@pytest.mark.trial
@pytest.mark.timeout(200)
def test_it_is_warned_of_less_and_then_serves_and_contributes_without_a_second_download(
    processes, tmp_path, idling_steps
):
    address, invite = found_community(processes)
    with dcnr.connect(address) as client:
        release = client.add_release(Half(MODEL, BASE.tokenizer, chat_template=BASE.chat_template)).release
        command("model", "promote", release.name, "--network", address)
        both_bytes = release.size_bytes + serving_bytes(rewritten(analyse(MODEL), SERVING), "int8")[0]

        def start_volunteer(room_bytes):
            home = processes.folder / "volunteer"
            (home / DISK_WARNING).unlink(missing_ok=True)
            command("limits", "--home", home, "--disk", round(room_bytes / LIMITS.disk_high_water_share))
            pnode = start_pnode(processes, "volunteer", invite)
            until((home / DISK_WARNING).exists)
            return pnode, (home / DISK_WARNING).read_text()

        start_pnode(processes, "volunteer", invite).kill()
        volunteer, warning = start_volunteer(release.size_bytes)
        assert "is too small for the community's model" in warning
        volunteer.kill()
        volunteer, warning = start_volunteer(both_bytes + OTHER_FILES_BYTES)
        assert not warning
        command("trust", "issue", volunteer.peer, "--network", address)  # No other PNode could validate its response.
        assert list(client.generate(release.name, "1 x", max_tokens=4))
        command("trust", "revoke", volunteer.peer, "--network", address)
        cache = volunteer.home / "serving"
        (packed,) = cache.glob("*.packed")
        assert len(list(cache.glob("*.safetensors"))) == len({one.sha256 for one in release.weights.values()})

        trusted = start_pnode(processes, "trusted", invite)
        command("trust", "issue", trusted.peer, "--network", address)
        until(lambda: any(node.operator for node in client.nodes()))
        chats = ({"prompt": f"{number} x", "completion": "y"} for number in range(200))
        (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
        options = {"steps": ENDLESS, "schedule": dcnr.Constant(), "eval_every": 0, "checkpoint_every": ENDLESS}
        lora = dcnr.LoRA(rank=8, base_precision="int8")
        run = client.train(
            release.name, str(tmp_path / "chats.jsonl"), lora=lora, public=True, **options, **idling_steps
        )

        def refusals():
            return [event.data for event in client.events() if event.kind == "contribution_refused"]

        def is_smaller():
            return sum(file.stat().st_size for file in cache.glob("*.safetensors")) < release.size_bytes

        until(lambda: refusals() or (audits(client, volunteer.peer, "passed") and is_smaller()))
        assert not refusals()

        # A new download would replace these files, or bring back those that are gone.
        volunteer.kill()
        before, passed = {file.stat().st_ino for file in cache.iterdir()}, len(audits(client, volunteer.peer, "passed"))
        volunteer, warning = start_volunteer(both_bytes - release.size_bytes // 4)
        until(lambda: refusals() or len(audits(client, volunteer.peer, "passed")) > passed)
        assert (warning, refusals(), packed.exists()) == ("", [], True)
        assert {file.stat().st_ino for file in cache.iterdir()} <= before
        run.suspend()


@pytest.mark.trial(long=True)
@pytest.mark.timeout(400)
def test_an_updater_trains_from_packed_weights_alone_and_downloads_again_if_they_are_damaged(processes, tmp_path):
    address = start_orchestrator(processes)
    options = "--memory", "1G", "--cache-limit", str(sum(len(data) for _, data in BASE.weights()))
    pnode = start_pnode(processes, "pnode", address, *options)
    with dcnr.connect(address) as client:
        run = train(client, tmp_path, gradient_bits=8)
        Following(run).until_further_step()
        (packed,) = pnode.home.glob("serving/*.packed")
        until(lambda: len(list(pnode.home.glob("serving/*.safetensors"))) < len(BASE.arrays))
        inode = packed.stat().st_ino
        for damaged in (False, True):
            pnode.kill()
            if damaged:
                packed.write_bytes(packed.read_bytes()[:-100])
            pnode = start_pnode(processes, "pnode", address, *options)
            until(lambda: any(node.vnodes for node in client.nodes()))
            Following(run).until_further_step()
            assert damaged or packed.stat().st_ino == inode
        run.suspend()
        assert_bits_of_the_oracle(client, run)
