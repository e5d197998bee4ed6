"""The names of GGUF models: files, split files, the hub and Ollama."""

import hashlib
import importlib.util
import json
import shutil

import numpy as np
import pytest
from huggingface_hub import constants

import dcnr
from dcnr.cli.planning.inputs import planned_model
from dcnr.compute.formats import hub as hub_client
from dcnr.compute.formats.gguf import reader as gguf_reader
from dcnr.compute.formats.gguf.variants import choose
from dcnr.compute.formats.sources import locate, resolved
from dcnr.errors import InvalidData, InvalidNetwork, Unavailable, UnknownName, UsageError
from tests import hub_server, llama_cpp
from tests.compute.formats.gguf_files import add_blob, add_to_ollama, exported, rewritten, split

REPO = "somebody/Tiny-GGUF"


@pytest.fixture(scope="module")
def file(tmp_path_factory):
    return exported(tmp_path_factory.mktemp("file"), rope_scaling={"rope_type": "llama3", "factor": 8.0})


@pytest.fixture(autouse=True)
def ollama_models(tmp_path, monkeypatch):
    monkeypatch.setenv("OLLAMA_MODELS", str(tmp_path / "ollama"))
    return tmp_path / "ollama"


@pytest.fixture
def hub(file, tmp_path, monkeypatch):
    monkeypatch.setattr(gguf_reader, "_READ_AHEAD_BYTES", 8192)
    with hub_server.running(tmp_path / "cache", monkeypatch) as running:
        running.models[REPO] = {"Tiny-Q4_K_M.gguf": file.read_bytes(), "Tiny-F16.gguf": b"other", "config.json": b"{}"}
        yield running


def same(model, file):
    return list(model.weights()) == list(dcnr.pretrained(file).weights())


def only_headers(hub):
    """Whether a few small ranges are all that was downloaded."""
    return 0 < len(hub.downloads) < 10 and all(part and not part.endswith("-") for _, part in hub.downloads)


def no_network():
    raise UsageError("no network")


FILES = [
    *("mmproj-F16.gguf", "imatrix_unsloth.gguf", "README.md", "m-BF16.gguf", "m-F16.gguf", "m.q4_k_m.gguf"),
    *("m-Q4_0_4_4.gguf", "m-Q4_0.gguf", "m-UD-Q4_K_XL.gguf", "m-IQ4_XS-imat.gguf", "m-Q2_K.gguf", "m-Q2_K_L.gguf"),
    *("Q8_0/m-Q8_0-00002-of-00002.gguf", "Q8_0/m-Q8_0-00001-of-00002.gguf", "m-Q6_K-00001-of-00002.gguf"),
]


@pytest.mark.parametrize(
    ("tag", "expected"),
    [
        ("latest", ["m.q4_k_m.gguf"]),
        ("Q4_K_M", ["m.q4_k_m.gguf"]),
        ("f16", ["m-F16.gguf"]),
        ("Q4_0", ["m-Q4_0.gguf"]),
        ("Q2_K", ["m-Q2_K.gguf"]),
        ("Q4_K_XL", ["m-UD-Q4_K_XL.gguf"]),
        ("ud-q4_k_xl", ["m-UD-Q4_K_XL.gguf"]),
        ("IQ4_XS", ["m-IQ4_XS-imat.gguf"]),
        ("M-bf16.gguf", ["m-BF16.gguf"]),
        ("q8_0", ["Q8_0/m-Q8_0-00001-of-00002.gguf", "Q8_0/m-Q8_0-00002-of-00002.gguf"]),
    ],
)
def test_a_tag_chooses_the_file(tag, expected):
    assert choose(REPO, FILES, tag) == expected


@pytest.mark.parametrize(
    "other",
    [
        *("mtp-m.gguf", "MTP-m-Q4_K_M.gguf", "m-mtp-Q4_K_M.gguf", "MTP/m-Q4_K_M-MTP.gguf", "eagle3-m-Q4_K_M.gguf"),
        *("dflash-m-Q4_K_M.gguf", "dspark-m-Q4_K_M.gguf", "m.mmproj-Q4_K_M.gguf", "m.imatrix.gguf"),
    ],
)
def test_a_companion_file_is_never_the_model(other):
    assert choose(REPO, [other, "long-name-of-a-model.gguf"]) == ["long-name-of-a-model.gguf"]
    for tag in ("Q4_K_M", "latest"):
        with pytest.raises(UnknownName, match=f"such as {other}, whose name means a draft model"):
            choose(REPO, [other], tag)


def test_the_default_is_the_nearest_variant_that_can_be_imported():
    variants = "MTP-Q4_K_M UD-Q4_K_XL Q4_K_S IQ4_NL Q4_0-imatrix UD-Q5_K_XL Q6_K Q8_0 UD-Q8_K_XL BF16 F32 unnamed Q3_K_M UD-Q2_K_XL"
    files = [f"m-{variant}.gguf" for variant in variants.split()]
    for first, file in enumerate(files):
        assert choose(REPO, sorted(files[first:])) == [file]
    assert choose(REPO, ["m-UD-Q4_K_M.gguf", "Q4_K_M/m-Q4_K_M.gguf"]) == ["Q4_K_M/m-Q4_K_M.gguf"]


@pytest.mark.trial
def test_the_variant_that_is_taken_is_named(hub, file, tmp_path):
    files = {"Tiny-UD-Q4_K_XL.gguf": file.read_bytes(), "Tiny-Q8_0.gguf": b"other", "mtp-Tiny-Q4_K_M.gguf": b"draft"}
    hub.models[REPO] = files
    (folder := tmp_path / "folder").mkdir()
    for name, data in files.items():
        (folder / name).write_bytes(data)
    for source in (REPO, folder):
        assert dcnr.pretrained(source).remarks == (
            f"{source} has no variant Q4_K_M, so the nearest one is taken: UD-Q4_K_XL",
        )
    assert dcnr.pretrained(f"{REPO}:Q4_K_XL").remarks == ()
    with pytest.raises(InvalidNetwork, match="not of a draft model"):
        dcnr.pretrained(rewritten(file, tmp_path / "a.gguf", {"general.architecture": "gemma4-assistant"}))


def test_a_tag_without_a_complete_file_is_refused():
    assert choose(REPO, ["mmproj.gguf", "long-name.gguf"]) == ["long-name.gguf"]
    with pytest.raises(UnknownName, match="no GGUF file Q4_K, but these variants: BF16, F16, IQ4_XS, Q2_K, "):
        choose(REPO, FILES, "Q4_K")
    with pytest.raises(InvalidData, match=r"found no m-Q6_K-00002-of-00002\.gguf"):
        choose(REPO, FILES, "Q6_K")


def test_any_part_of_a_split_file_or_its_folder_is_the_whole_model(file, tmp_path):
    parts = split(file, tmp_path / "parts", "tiny")
    for source in (*parts, tmp_path / "parts"):
        model = dcnr.pretrained(str(source))
        assert same(model, file)
        assert (model.origin["gguf"], model.origin["file"]) == ("tiny", "tiny-00001-of-00003.gguf")
    with pytest.raises(InvalidData, match=r"split\.count 3, expected 0 and 1"):
        dcnr.pretrained(shutil.copy(parts[0], tmp_path / "renamed.gguf"))
    shutil.copy(parts[2], parts[1])
    with pytest.raises(InvalidData, match=r"found split\.no 2"):
        dcnr.pretrained(parts[0])
    parts[1].unlink()
    with pytest.raises(InvalidData, match=r"file not found: .*tiny-00002-of-00003\.gguf\. All 3 parts .* one folder"):
        dcnr.pretrained(parts[0])


def test_a_truncated_file_is_told_its_whole_size(file, tmp_path):
    data = file.read_bytes()
    (tmp_path / "cut.gguf").write_bytes(data[: len(data) // 2])
    with pytest.raises(InvalidData, match=f"expected at least {len(data):,}"):
        dcnr.pretrained(tmp_path / "cut.gguf")


@pytest.mark.parametrize("name", ["tiny.gguf", "models/tiny.gguf", "./a/b/tiny.GGUF"])
def test_a_missing_file_is_not_looked_up_on_the_hub(name, hub):
    with pytest.raises(UsageError, match=f"file not found: {name}"):
        dcnr.pretrained(name)


def test_the_missing_package_is_named(file, monkeypatch):
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None)
    with pytest.raises(UsageError, match=r"pip install .*gguf>="):
        dcnr.pretrained(file)


# --- the hub -----------------------------------------------------------------------------------------------


@pytest.mark.trial
@pytest.mark.parametrize(
    "name",
    [
        REPO,
        f"{REPO}:q4_k_m",
        f"hf.co/{REPO}:Q4_K_M",
        f"https://huggingface.co/{REPO}/blob/main/Tiny-Q4_K_M.gguf",
        f"https://huggingface.co/{REPO}/resolve/main/Tiny-Q4_K_M.gguf?download=true",
    ],
)
def test_a_model_of_the_hub_is_downloaded_once(name, hub, file, monkeypatch):
    model = dcnr.pretrained(name)
    assert same(model, file)
    assert model.origin == {
        "gguf": f"{REPO}:Q4_K_M",
        "hub": REPO,
        "revision": hub_server.COMMIT,
        "file": "Tiny-Q4_K_M.gguf",
        "quantization": "Q8_0",
        "digest": hashlib.sha256(file.read_bytes()).hexdigest(),
    }
    assert [download for download in hub.downloads if not download[1]] == [("Tiny-Q4_K_M.gguf", "")]
    hub.downloads.clear()
    assert dcnr.pretrained(name).origin == model.origin
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    assert dcnr.pretrained(name).origin == model.origin
    assert not hub.downloads


@pytest.mark.parametrize("ranges", [True, False])
def test_a_file_above_the_limit_of_one_response_is_downloaded(ranges, hub, file, monkeypatch):
    monkeypatch.setattr(constants, "MAX_HTTP_DOWNLOAD_SIZE", limit := file.stat().st_size // 3 + 1)
    hub.ranges, hub.response_bytes_most = ranges, limit if ranges else 3 * limit
    assert (hub_client.download(hub_client.find(REPO)) / "Tiny-Q4_K_M.gguf").read_bytes() == file.read_bytes()
    assert len(hub.downloads) == (3 if ranges else 1)


def test_a_large_download_resumes_and_a_refused_one_names_the_remedy(hub, file, monkeypatch):
    monkeypatch.setattr(constants, "MAX_HTTP_DOWNLOAD_SIZE", 50_000)

    def refuse_the_rest(*_):
        hub.response_bytes_most = 0

    with pytest.raises(Unavailable, match=f"`hf download {REPO} Tiny-Q4_K_M.gguf --revision {hub_server.COMMIT}`"):
        hub_client.download(hub_client.find(REPO), refuse_the_rest)
    hub.response_bytes_most = 50_000
    hub.downloads.clear()
    assert (hub_client.download(hub_client.find(REPO)) / "Tiny-Q4_K_M.gguf").read_bytes() == file.read_bytes()
    assert hub.downloads[0][1] == "bytes=50000-99999"


def test_a_split_file_in_a_subfolder_of_the_hub(hub, file, tmp_path):
    parts = split(file, tmp_path / "parts", "Tiny-Q8_0")
    hub.models[REPO] |= {f"Q8_0/{part.name}": part.read_bytes() for part in parts}
    model = dcnr.pretrained(f"{REPO}:Q8_0")
    assert same(model, file)
    assert model.origin["digest"] == dcnr.pretrained(parts[0]).origin["digest"]


def test_safetensors_come_first_unless_gguf_is_asked_for(hub):
    hub.models[REPO]["model.safetensors"] = b"weights"
    assert not resolved(locate(REPO)).is_gguf
    assert resolved(locate(REPO, only_gguf=True)).name == f"{REPO}:Q4_K_M"


@pytest.mark.parametrize(
    ("metadata", "tensors", "message"),
    [
        ({}, {"output.weight": (np.zeros((448, 84), "u1"), "Q2_K")}, f"type Q2_K, .*: fetch {REPO}:Q4_K_M instead"),
        ({"general.architecture": "mamba"}, {}, 'found "mamba"'),
        ({"tokenizer.ggml.pre": "chameleon"}, {}, "pre-tokenizer 'chameleon'"),
    ],
)
def test_what_is_not_supported_is_refused_before_its_download(metadata, tensors, message, hub, file, tmp_path):
    hub.models[REPO]["Tiny-Q2_K.gguf"] = rewritten(file, tmp_path / "a.gguf", metadata, tensors).read_bytes()
    with pytest.raises((InvalidData, InvalidNetwork), match=f"^{REPO}/Tiny-Q2_K.gguf: .*{message}"):
        dcnr.pretrained(f"{REPO}:Q2_K")
    assert only_headers(hub)
    assert not (tmp_path / "cache").exists() or not list((tmp_path / "cache").glob("models--*"))


def test_a_file_name_of_the_hub_cannot_leave_the_cache(hub, file):
    hub.models[REPO] = {"../../../Tiny-Q4_K_M.gguf": file.read_bytes()}
    with pytest.raises(InvalidData, match="the hub sent an invalid file name"):
        dcnr.pretrained(REPO)


def test_a_plan_downloads_no_weights(hub, file):
    planned = planned_model(f"{REPO}:Q4_K_M", no_network, offline=True)
    assert only_headers(hub)
    assert planned.written.gguf
    assert 0.9 < planned.weights_bytes / file.stat().st_size < 1
    assert planned_model(str(file), no_network, offline=True).written.id == planned.written.id


# --- Ollama ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("stored", "given", "name"),
    [
        ("registry.ollama.ai/library/tiny/latest", "tiny", "tiny:latest"),
        ("registry.ollama.ai/library/tiny3.2/1b-q4_K_M", "Tiny3.2:1b-q4_k_m", "tiny3.2:1b-q4_K_M"),
        ("registry.ollama.ai/somebody/tiny/latest", "somebody/tiny:latest", "somebody/tiny:latest"),
        (f"hf.co/{REPO}/Q4_K_M", f"hf.co/{REPO}:Q4_K_M", f"hf.co/{REPO}:Q4_K_M"),
    ],
)
def test_a_model_of_ollama_is_found_by_its_name(stored, given, name, file, ollama_models, hub):
    add_to_ollama(ollama_models, stored, file, "template")
    model = dcnr.pretrained(given)
    assert same(model, file)
    assert (model.origin["gguf"], model.origin["ollama"], model.remarks, hub.downloads) == (name, name, (), [])


@pytest.mark.parametrize(
    ("stored", "given", "name"),
    [
        ("ollama.com/library/tiny/latest", "tiny", "tiny:latest"),
        ("ollama.com/library/tiny/latest", "registry.ollama.ai/library/tiny:latest", "tiny:latest"),
        ("ollama.com/somebody/tiny/1b", "somebody/tiny:1b", "somebody/tiny:1b"),
        ("localhost%3A5000/club/tiny/1b", "localhost:5000/club/tiny:1b", "localhost:5000/club/tiny:1b"),
    ],
)
def test_a_link_in_manifests_v2_comes_before_an_older_manifest(stored, given, name, file, ollama_models):
    add_to_ollama(ollama_models, stored.replace("ollama.com", "registry.ollama.ai"), file, "adapter")
    manifest = add_to_ollama(ollama_models, stored, file, layout="manifests-v2")
    blob = add_blob(ollama_models, manifest.read_bytes()).replace(":", "-")
    manifest.unlink()
    manifest.symlink_to(f"../../../../blobs/{blob}")
    assert dcnr.pretrained(given).origin["ollama"] == name


def test_of_a_list_of_manifests_the_gguf_file_that_ollama_runs_is_taken(file, ollama_models, tmp_path):
    files = {"ggml": file, "llamacpp": rewritten(file, tmp_path / "migrated.gguf", {"general.name": "migrated"})}
    children = [{"runner": "mlx", "format": "safetensors", "digest": add_blob(ollama_models, b'{"layers": []}')}]
    for runner, one in files.items():
        manifest = add_to_ollama(ollama_models, "ollama.com/library/tiny/latest", one, layout="manifests-v2")
        children.append({"runner": runner, "format": "gguf", "digest": add_blob(ollama_models, manifest.read_bytes())})
    manifest.write_text(json.dumps({"manifests": children}))
    for runner in ("llamacpp", "ggml"):
        assert dcnr.pretrained("tiny").origin["digest"] == hashlib.sha256(files[runner].read_bytes()).hexdigest()
        (ollama_models / "blobs" / children.pop()["digest"].replace(":", "-")).unlink()
    with pytest.raises(InvalidData, match="found no GGUF file, as for a cloud or MLX model"):
        dcnr.pretrained("tiny")


def test_what_ollama_lacks_or_adds_is_named(file, ollama_models):
    with pytest.raises(UnknownName, match=f"Ollama has no model tiny:1b .* in {ollama_models}: .* run `ollama pull"):
        dcnr.pretrained("tiny:1b")
    manifest = add_to_ollama(ollama_models, "registry.ollama.ai/library/tiny/1b", file, "adapter")
    with pytest.raises(InvalidData, match="found a LoRA adapter"):
        dcnr.pretrained("tiny:1b")
    for text in ('{"layers": null}', '{"layers": [1, {"mediaType": "model", "digest": "../../a"}]}'):
        manifest.write_text(text)
        with pytest.raises(InvalidData, match="found no GGUF file"):
            dcnr.pretrained("tiny:1b")


def test_a_model_that_the_real_ollama_has_stored_is_found_in_the_home_folder(file, tmp_path, monkeypatch):
    (tmp_path / "Modelfile").write_text(f'FROM "{file}"\nSYSTEM Be brief.\n')
    with llama_cpp.ollama(tmp_path) as server:
        server.create("tiny:v1", tmp_path / "Modelfile")
    monkeypatch.delenv("OLLAMA_MODELS")
    monkeypatch.setenv("HOME", str(tmp_path))
    model = dcnr.pretrained("tiny:v1")
    assert same(model, file)
    assert "not the system prompt" in model.remarks[0]
