"""``dcnr.LLM.finetune``, and the use of its adapters."""

import errno
import os
import shutil
import sys
import tempfile

import pytest

import dcnr
from dcnr.compute.datasets.chat import prepare
from dcnr.compute.formats import adapters
from dcnr.compute.llm import finetuning
from dcnr.errors import AdapterNotSaved, InvalidData, UsageError
from tests.chats import talk

pytestmark = [pytest.mark.trial, pytest.mark.portable]

EXAMPLES = [{"prompt": f"day {number}?", "completion": "Friday"} for number in range(24)]
TRAINING = {"steps": 20, "batch_size": 4, "optimizer": dcnr.AdamW(lr=0.03)}
GREEDY = dcnr.SamplingParams(temperature=0, max_tokens=10)


def answer(llm, adapter=None):
    return llm.chat(talk("day 31?"), GREEDY, lora_request=adapter)[0].outputs[0].text


@pytest.fixture(scope="module")
def trained(llm, tmp_path_factory):
    return llm.finetune(EXAMPLES, tmp_path_factory.mktemp("adapter"), **TRAINING)


def test_an_adapter_learns_and_leaves_its_base_alone(llm, trained):
    assert trained.validation_loss < trained.losses[0] / 4
    for adapter in (trained, str(trained.path), dcnr.LoRARequest("days", 1, trained.path)):
        assert answer(llm, adapter) == "Friday"
    assert answer(llm) != "Friday"
    assert "release" not in (trained.path / "README.md").read_text()


def test_an_adapter_is_a_model_that_can_be_trained_further(trained, tmp_path):
    with dcnr.LLM(trained.path) as adapted:
        assert answer(adapted) == "Friday"
        assert adapted.finetune(EXAMPLES, tmp_path, steps=1).losses[0] < trained.losses[0] / 4


def test_an_adapter_whose_folder_has_changed_is_loaded_again(llm, trained, tmp_path):
    llm.finetune(EXAMPLES, tmp_path, steps=1)
    assert answer(llm, tmp_path) != "Friday"
    shutil.copytree(trained.path, tmp_path, dirs_exist_ok=True)
    assert answer(llm, tmp_path) == "Friday"


def test_a_spreadsheet_in_many_shards_gives_the_same_training(llm, trained, tmp_path, monkeypatch):
    monkeypatch.setattr(prepare, "SHARD_BYTES", 1500)
    lines = ["Eins;Zwei", *(f"{one['prompt']};{one['completion']}" for one in EXAMPLES), ";"]
    (tmp_path / "days.csv").write_text("\n".join(lines), encoding="utf-16")
    columns = {"prompt": "Eins", "completion": "Zwei"}
    assert llm.finetune(tmp_path / "days.csv", tmp_path / "out", columns=columns, **TRAINING).losses == trained.losses


def test_a_terminal_shows_the_progress(llm, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)
    result = llm.finetune(EXAMPLES, tmp_path, steps=2)
    assert f"step 2 of 2  loss {result.losses[-1]:.4f}" in capsys.readouterr().err


def test_what_cannot_work_is_refused_before_the_training(llm, trained, tmp_path):
    endless = 10**6
    with pytest.raises(UsageError, match="expected a folder without a model"):
        llm.finetune(EXAMPLES, trained.path, steps=endless)
    with pytest.raises(UsageError, match="cannot be written"):
        llm.finetune(EXAMPLES, trained.path / "README.md", steps=endless)
    with pytest.raises(UsageError, match=r"no argument 'lr'.*dcnr\.AdamW"):
        llm.finetune(EXAMPLES, tmp_path, lr=0.1)
    with pytest.raises(UsageError, match="float32 needs torch"):
        llm.finetune(EXAMPLES, tmp_path, lora=dcnr.LoRA(base_precision="float32"))
    with pytest.raises(InvalidData, match="fewer than a batch"):
        llm.finetune(EXAMPLES, tmp_path, batch_size=64)


def full_disk(*_):
    raise OSError(errno.ENOSPC, "No space left on device")


def test_room_for_the_adapter_is_taken_before_the_training(llm, tmp_path, monkeypatch):
    reserved_bytes, large = [], dcnr.LoRA(rank=32)
    monkeypatch.setattr(finetuning, "PIECE_BYTES", 1024)
    monkeypatch.setattr(finetuning, "_SMALL_FILES_BYTES", 16_384)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", lambda descriptor: full_disk(reserved_bytes.append(os.fstat(descriptor).st_size)))
        patch.delattr(finetuning, "Trainer")
        with pytest.raises(UsageError, match=r"No space left.*room for \d+ MiB") as refused:
            llm.finetune(EXAMPLES, tmp_path, lora=large)
    assert str(tmp_path) in str(refused.value)
    assert not list(tmp_path.iterdir())
    llm.finetune(EXAMPLES, tmp_path, lora=large, steps=1)
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) <= reserved_bytes[0]


@pytest.fixture
def disks(tmp_path_factory, monkeypatch):
    """The parent of the folders ``home`` and ``temporary``, which replace the user's."""
    parent = tmp_path_factory.mktemp("disks")
    for name in ("home", "temporary"):
        (parent / name).mkdir()
    for variable in ("HOME", "USERPROFILE"):
        monkeypatch.setenv(variable, str(parent / "home"))
    monkeypatch.setattr(tempfile, "tempdir", str(parent / "temporary"))
    return parent


@pytest.mark.parametrize("with_room", ["home", "temporary"])
def test_an_adapter_outlasts_a_script_that_ends_on_a_full_disk(llm, disks, with_room, tmp_path, monkeypatch):
    def write_tokenizer(folder, *_):
        if not folder.is_relative_to(disks / with_room):
            full_disk()

    monkeypatch.setattr(adapters, "write_tokenizer", write_tokenizer)
    with pytest.raises(OSError, match="No space left") as failed:
        llm.finetune(EXAMPLES, tmp_path, steps=1)
    (rescued,) = disks.glob("*/dcnr-adapter-*")
    assert failed.value.errno == errno.ENOSPC
    assert f"It is in {rescued} instead" in str(failed.value)
    adapters.read_adapter(rescued)


def test_an_adapter_that_cannot_be_written_leaves_no_file_and_can_be_saved_later(llm, disks, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(adapters, "write_tokenizer", full_disk)
        with pytest.raises(AdapterNotSaved, match="No space left") as failed:
            llm.finetune(EXAMPLES, tmp_path, steps=1)
    assert not list(tmp_path.iterdir())
    assert not list(disks.glob("*/dcnr-adapter-*"))
    failed.value.save(str(tmp_path))
    trained = llm.finetune(EXAMPLES, tmp_path / "direct", steps=1)
    weights = "adapter_model.safetensors"
    assert (tmp_path / weights).read_bytes() == (trained.path / weights).read_bytes()
