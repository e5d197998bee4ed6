"""Models on the hub: what is asked, what is downloaded, and what goes wrong."""

from __future__ import annotations

import itertools
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from huggingface_hub import constants, hf_hub_download

from dcnr.compute.formats import hub as downloads
from dcnr.compute.formats import hub_requests
from dcnr.errors import DCNRError, InvalidData, Refused, Unavailable, UnknownName, UsageError
from tests import hub_server
from tests.hub_server import COMMIT, HANG_UP, Hub

NAME = "somebody/small"
WEIGHTS = bytes(range(256)) * 20
FILES = {
    "config.json": b"{}",
    "tokenizer.json": b"{}",
    "model.safetensors": WEIGHTS,
    "model.fp16.safetensors": b"other",
    "pytorch_model.bin": b"other",
}


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hub]:
    with hub_server.running(tmp_path / "cache", monkeypatch) as running:
        running.models[NAME] = dict(FILES)
        yield running


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("openai-community/gpt2", ("openai-community/gpt2", "")),
        ("https://huggingface.co/openai-community/gpt2", ("openai-community/gpt2", "")),
        ("https://huggingface.co/openai-community/gpt2/", ("openai-community/gpt2", "")),
        ("https://huggingface.co/openai-community/gpt2/tree/main", ("openai-community/gpt2", "main")),
        ("https://huggingface.co/openai-community/gpt2?library=transformers", ("openai-community/gpt2", "")),
        ("huggingface.co/openai-community/gpt2", ("openai-community/gpt2", "")),
        ("hf.co/openai-community/gpt2", ("openai-community/gpt2", "")),
        ("hf.co/openai-community/gpt2/tree/refs%2Fpr%2F1", ("openai-community/gpt2", "refs/pr/1")),
        ("hf.co/openai-community/gpt2/tree/refs/pr/1", ("openai-community/gpt2", "refs/pr/1")),
        ("gpt2", ("", "")),
        ("models/gpt.yaml", ("", "")),
        ("./gpt2", ("", "")),
        ("../other/gpt2", ("", "")),
        ("https://elsewhere.example/openai-community/gpt2", ("", "")),
    ],
)
def test_names_and_addresses(text: str, expected: tuple[str, str]) -> None:
    assert downloads.hub_name(text) == expected


def test_where_a_model_is(tmp_path: Path) -> None:
    address = f"https://huggingface.co/{NAME}/tree/v1"
    assert downloads.located(str(tmp_path)) == tmp_path
    assert downloads.located("gpt2", "v2") == ("gpt2", "v2")
    assert downloads.located(address) == downloads.located(address, "v1") == (NAME, "v1")
    for source, revision, message in (
        (str(tmp_path), "v1", "is a folder"),
        (address, "v2", "the address has another one, v1"),
        ("./gpt2", "", "folder not found"),
        (Path(NAME), "", "folder not found"),
        (" ", "", "folder not found"),
    ):
        with pytest.raises(UsageError, match=message):
            downloads.located(source, revision)


def test_only_files_that_are_needed_are_downloaded(hub: Hub) -> None:
    found = downloads.find(NAME)
    assert (found.name, found.revision, found.licence, found.size_bytes) == (NAME, COMMIT, "mit", len(WEIGHTS))
    assert hub.downloads == []
    assert downloads.left_bytes(found) == len(WEIGHTS)
    told: list[tuple[str, int, int]] = []
    folder = downloads.download(found, lambda *progress: told.append(progress))
    assert sorted(path.name for path in folder.iterdir()) == ["config.json", "model.safetensors", "tokenizer.json"]
    assert (folder / "model.safetensors").read_bytes() == WEIGHTS
    assert told[-1] == ("downloading", len(WEIGHTS), len(WEIGHTS))
    hub.downloads.clear()
    assert downloads.left_bytes(found) == 0
    assert downloads.download(found) == folder
    assert hub.downloads == []


def test_a_download_neither_shows_the_librarys_progress_bars_nor_turns_them_off(
    hub: Hub, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from huggingface_hub.utils import are_progress_bars_disabled, enable_progress_bars

    monkeypatch.setenv("TQDM_POSITION", "-1")  # Bars are shown without a terminal, too.
    enable_progress_bars()
    downloads.download(downloads.find(NAME))
    assert not are_progress_bars_disabled()
    assert not capsys.readouterr().err


def test_a_timeout_of_decades_is_no_error(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(constants, "HF_HUB_ETAG_TIMEOUT", 1_500_000_000)
    assert (downloads.download(downloads.find(NAME)) / "model.safetensors").read_bytes() == WEIGHTS


def test_an_interrupted_download_continues(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(constants, "DOWNLOAD_CHUNK_SIZE", 1000)

    def interrupt(doing: str, done: int, total: int) -> None:
        if done >= 2000:
            raise KeyboardInterrupt

    found = downloads.find(NAME)
    with pytest.raises(KeyboardInterrupt):
        downloads.download(found, interrupt)
    assert downloads.left_bytes(found) == len(WEIGHTS) - 2000
    told: list[int] = []
    folder = downloads.download(found, lambda doing, done, total: told.append(done))
    assert (folder / "model.safetensors").read_bytes() == WEIGHTS
    assert [part for name, part in hub.downloads if name == "model.safetensors"] == ["", "bytes=2000-"]
    assert told[0] == 3000


def test_what_was_damaged_is_not_kept(hub: Hub, tmp_path: Path) -> None:
    found = downloads.find(NAME)
    downloads.describe(found)
    (blobs,) = (tmp_path / "cache").glob("*/blobs")
    partial = blobs / f"{found.weights[0].etag}.incomplete"
    partial.write_bytes(b"something else")
    with pytest.raises(Unavailable, match="damaged"):
        downloads.download(found)
    assert (downloads.download(found) / "model.safetensors").read_bytes() == WEIGHTS


def test_shards_and_other_formats(hub: Hub) -> None:
    shards = {f"model-0000{n}-of-00002.safetensors": bytes([n]) * 10 for n in (1, 2)}
    hub.models[NAME] = {
        "config.json": b"{}",
        "model.safetensors.index.json": b"{}",
        **shards,
        "consolidated.safetensors": b"x",
    }
    found = downloads.find(NAME)
    assert found.size_bytes == 20
    folder = downloads.download(found)
    assert {path.name for path in folder.iterdir()} == {"config.json", "model.safetensors.index.json", *shards}


def test_shards_without_the_language_model_are_not_downloaded(hub: Hub) -> None:
    first, second, third = (f"model.safetensors-0000{n}-of-00003.safetensors" for n in (1, 2, 3))
    files = {
        "model.visual.pos_embed.weight": first,
        "mtp.fc.weight": first,
        "model.visual.merger.norm.weight": second,
        "model.language_model.norm.weight": second,
        "lm_head.weight": third,
    }
    index = {"model.safetensors.index.json": json.dumps({"weight_map": files}).encode()}
    hub.models[NAME] = {"config.json": b"{}", **index, first: b"1" * 100, second: b"2" * 10, third: b"3"}
    found = downloads.find(NAME)
    assert found.size_bytes == downloads.left_bytes(found) == 11
    assert {path.name for path in downloads.download(found).iterdir()} == {"config.json", *index, second, third}


def test_problems_are_one_sentence(hub: Hub, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(kind: type[DCNRError], call: Any, *arguments: Any) -> str:
        with pytest.raises(kind) as caught:
            call(*arguments)
        message = str(caught.value)
        assert "\n" not in message
        return message

    assert "no model some/thing" in refused(UnknownName, downloads.find, "some/thing")
    assert "no revision 'v2'" in refused(UnknownName, downloads.find, NAME, "v2")
    assert "OWNER/NAME" in refused(UsageError, downloads.find, "a name--with spaces")
    hub.models[NAME] = {"config.json": b"{}", "pytorch_model.bin": b"x"}
    assert "found pytorch_model.bin, expected model.safetensors" in refused(InvalidData, downloads.find, NAME)
    hub.models[NAME] = {"model.safetensors": b"x"}
    assert "no config.json" in refused(InvalidData, downloads.describe, downloads.find(NAME))
    hub.models[NAME] = dict(FILES)
    hub.gated.add(NAME)
    assert "hf auth login" in refused(Refused, downloads.find, NAME)
    hub.gated.clear()
    found = downloads.find(NAME)
    free = type("Free", (), {"free": 100})
    with monkeypatch.context() as full:
        full.setattr(downloads.shutil, "disk_usage", lambda path: free)
        assert "0.0 MiB of free space" in refused(Unavailable, downloads.download, found)
    hub.status = 418
    assert "status 418" in refused(Unavailable, downloads.find, NAME)


@pytest.mark.parametrize(
    ("status", "reason", "kind", "message"),
    [
        (401, "Invalid credentials in Authorization header", Refused, "the token is not valid"),
        (402, "egress limit reached", Refused, "quota is used up"),
        (403, "Access to this resource is disabled.", Refused, "access is denied"),
        (403, "", Refused, "status 403: access is denied"),
        (451, "blocked in your region", Unavailable, "status 451"),
        (500, "", Unavailable, "try again later"),
    ],
)
def test_a_refusal_names_its_cause(status: int, reason: str, kind: type[DCNRError], message: str, hub: Hub) -> None:
    found = downloads.find(NAME)
    hub.status, hub.reason = status, reason
    for call in (lambda: downloads.find(NAME), lambda: downloads.download(found)):
        with pytest.raises(kind, match=message) as caught:
            call()
        assert reason in str(caught.value)
        assert ("try again" in str(caught.value)) == (status == 500)


OUTSIDE = "../../../outside"


@pytest.mark.parametrize(
    ("etags", "overrides", "what"),
    [
        ({"model.safetensors": OUTSIDE}, {}, "ETag for model.safetensors"),
        ({"config.json": OUTSIDE}, {}, "ETag for config.json"),
        ({"config.json": ".."}, {}, "ETag for config.json"),
        ({}, {"sha": OUTSIDE}, "commit"),
        ({}, {"id": OUTSIDE}, "name"),
    ],
)
def test_values_from_the_hub_are_no_paths(
    etags: dict[str, str], overrides: dict[str, str], what: str, hub: Hub, tmp_path: Path
) -> None:
    hub.etags, hub.overrides = etags, overrides
    hub.revisions.add(OUTSIDE)
    with pytest.raises(InvalidData, match=f"the hub sent an invalid {what}"):
        downloads.download(downloads.find(NAME))
    assert not list(tmp_path.rglob("*outside*"))


def test_file_names_and_revisions_are_no_paths(hub: Hub, tmp_path: Path) -> None:
    hub.revisions.add(OUTSIDE)
    for source, revision in ((NAME, OUTSIDE), (f"hf.co/{NAME}/tree/..%2F..%2F..%2Foutside", ""), (NAME, "/outside")):
        with pytest.raises(UsageError, match="expected a branch, tag or commit"):
            downloads.find(*downloads.located(source, revision))
    names = [*FILES, f"{OUTSIDE}/config.json", f"{OUTSIDE}/model.safetensors"]
    hub.overrides = {"siblings": [{"rfilename": name} for name in names]}
    downloads.download(downloads.find(NAME))
    assert not list(tmp_path.rglob("*outside*"))


def test_a_mirror_with_etags_of_its_own_and_no_commit(hub: Hub) -> None:
    hub.etags, hub.overrides = {"model.safetensors": "5f3a-1400"}, {"sha": None}
    folder = downloads.download(downloads.find(NAME))
    assert (folder.name, (folder / "model.safetensors").read_bytes()) == (COMMIT, WEIGHTS)


def test_a_file_system_without_links(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError

    monkeypatch.setattr(Path, "symlink_to", refuse)
    assert (downloads.download(downloads.find(NAME)) / "model.safetensors").read_bytes() == WEIGHTS


@pytest.mark.parametrize(
    ("source", "given", "revision"),
    [
        (NAME, "", "main"),
        (NAME, COMMIT, COMMIT),
        (NAME, "refs%2Fpr%2F1", "refs/pr/1"),
        (f"https://huggingface.co/{NAME}/tree/refs%2Fpr%2F1", "", "refs/pr/1"),
    ],
)
def test_a_download_is_found_offline(
    source: str, given: str, revision: str, hub: Hub, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub.revisions.add(revision)
    where = downloads.located(source, given)
    online = downloads.find(*where)
    folder = downloads.download(online)
    hub.status = 500
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    found = downloads.find(*where)
    assert (found.origin, found.size_bytes, downloads.left_bytes(found)) == (online.origin, len(WEIGHTS), 0)
    assert downloads.download(found) == folder
    assert downloads.find(NAME.upper(), revision).origin == online.origin
    # This is how transformers looks for it.
    assert hf_hub_download(NAME, "model.safetensors", revision=revision) == str(folder / "model.safetensors")


@pytest.mark.parametrize("failure", [503, HANG_UP])
def test_every_request_may_fail_once(failure: int, hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("huggingface_hub.file_download.time", Mock())  # The library pauses before it resumes.
    hub.overrides, hub.failures = {"sha": None}, itertools.cycle([failure, 0])
    found = downloads.find(NAME)
    assert downloads.read_range(found, found.weights[0], 3, 4) == WEIGHTS[3:7]
    assert (downloads.download(found) / "model.safetensors").read_bytes() == WEIGHTS


@pytest.mark.parametrize("trouble", ["status", "no connection", "silence", "after its first answer"])
def test_a_download_is_used_while_the_hub_is_away(trouble: str, hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    online = downloads.find(NAME)
    folder = downloads.download(online)
    fates = [503 if trouble == "status" else HANG_UP] * 20
    hub.failures = iter([0, *fates] if trouble == "after its first answer" else fates)
    if trouble == "silence":
        monkeypatch.setattr(hub_requests, "SOON_S", 0.01)
        hub.awake.clear()
    found = downloads.find(NAME)
    assert (found.origin, downloads.describe(found), downloads.download(found)) == (online.origin, folder, folder)
    assert trouble == "after its first answer" or len(list(hub.failures)) >= len(fates) - 1, "nothing is repeated"


def test_a_download_hides_neither_a_newer_revision_nor_a_missing_shard(hub: Hub) -> None:
    shards = {
        "model.norm.weight": "model-00001-of-00002.safetensors",
        "lm_head.weight": "model-00002-of-00002.safetensors",
    }
    index = {"model.safetensors.index.json": json.dumps({"weight_map": shards}).encode()}
    hub.models[NAME] = {"config.json": b"{}", **index, **{name: name.encode() for name in shards.values()}}
    folder = downloads.download(downloads.find(NAME))
    hub.overrides = {"sha": (newer := "b" * 40)}
    hub.revisions.add(newer)
    assert downloads.find(NAME).revision == newer
    hub.status = 503
    assert downloads.find(NAME).revision == COMMIT
    (folder / shards["lm_head.weight"]).unlink()
    with pytest.raises(Unavailable, match="status 503"):
        downloads.find(NAME)


def test_what_is_missing_offline_is_named(hub: Hub, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = downloads.describe(downloads.find(NAME))
    assert not (folder.parent.parent / "refs").exists()
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    for name in (NAME, "somebody/else"):
        with pytest.raises(Unavailable, match=f"has no weights of {name}, and the variable HF_HUB_OFFLINE"):
            downloads.find(name)


def test_the_folder_of_a_model_in_the_cache_means_a_snapshot(hub: Hub) -> None:
    folder = downloads.download(downloads.find(NAME))
    model = folder.parent.parent
    other = shutil.copytree(folder, folder.with_name("a" * 40))
    assert downloads.located(model) == folder
    assert downloads.located(model, "aaaaaaa") == other
    with pytest.raises(UnknownName, match=f"no snapshot of the revision 'v2': choose one of main, {other.name} with"):
        downloads.located(model, "v2")
    shutil.rmtree(model / "refs")  # As after downloads by commit.
    with pytest.raises(UnknownName, match="no snapshot of the revision 'main'"):
        downloads.located(model)
    shutil.rmtree(other)
    assert downloads.located(model) == folder


def test_a_tokenizer_of_another_format_is_refused_before_the_weights(hub: Hub) -> None:
    hub.models[NAME] = {"config.json": b"{}", "model.safetensors": WEIGHTS, "tokenizer.model": b"pieces"}
    with pytest.raises(InvalidData, match=r"found a tokenizer only as tokenizer\.model"):
        downloads.download(downloads.find(NAME))
    assert sorted(name for name, _ in hub.downloads) == ["config.json", "tokenizer.model"]


def test_without_a_connection_the_message_says_what_else_works(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with hub_server.running(tmp_path, monkeypatch):
        pass
    with pytest.raises(Unavailable, match=r"cannot be reached .*: try again, or give the folder"):
        downloads.find(NAME)


def test_named_chat_templates_are_downloaded(hub: Hub) -> None:
    hub.models[NAME] |= {"additional_chat_templates/tool_use.jinja": b"x", "additional_chat_templates/../a.jinja": b"y"}
    folder = downloads.describe(downloads.find(NAME))
    assert [path.relative_to(folder).as_posix() for path in folder.rglob("*.jinja")] == [
        "additional_chat_templates/tool_use.jinja"
    ]
