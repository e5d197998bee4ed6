"""``dcnr model check`` passes for a correct import, names what a wrong one gets wrong, and converts only parts of large tensors."""

import json
import sys
from dataclasses import replace

import pytest
import torch
from typer.testing import CliRunner

import dcnr.compute.formats
from dcnr.cli.main import app
from dcnr.cli.verification.model_check import lazy_weights
from dcnr.compute.formats.importing import Folder
from dcnr.compute.kernels.formats.grouped import GroupedMatrix
from tests.compute.formats import text_folders
from tests.compute.formats.conftest import transformers  # noqa: F401
from tests.compute.formats.test_transformers import CASES, CONTEXT, _offline, make  # noqa: F401
from tests.compute.formats.tiny_models import TINY, saved

pytestmark = pytest.mark.filterwarnings("ignore")

IN_CI = ("qwen3-moe", "gemma4-e2b")
"""transformers merges the experts of the first when it loads them. The second has a wrapper, stored buffers and a tied norm."""


def checked(folder, *options, tokens=CONTEXT):
    arguments = ["model", "check", str(folder), "--tokens", str(tokens), *options]
    result = CliRunner().invoke(app, arguments, catch_exceptions=False)
    return result.exit_code, json.loads(result.stdout) if "--json" in options else " ".join(result.output.split())


@pytest.mark.trial
def test_a_correct_import_passes_and_the_report_has_no_path(transformers, tmp_path):  # noqa: F811
    folder = text_folders.write(transformers, text_folders.CASES["llama3"], tmp_path / "secret", random=True)
    code, report = checked(folder)
    assert code == 0
    assert "family llama" in report
    assert "tokenizer equal for 8 samples chat_template equal for 4 samples" in report
    assert report.endswith("verdict passed")
    assert "secret" not in report


@pytest.mark.trial
@pytest.mark.parametrize(
    "name", [pytest.param(n, marks=() if n in IN_CI else pytest.mark.trial(long=True)) for n in TINY]
)
def test_the_newer_families_pass_in_their_published_layouts(name, transformers, tmp_path, record_property):  # noqa: F811
    saved(transformers, name, tmp_path)
    code, report = checked(tmp_path, "--json", tokens=300)
    record_property("errors", [report[part]["relative_errors"]["logits"] for part in ("float32", "int8")])
    assert code == 0, report
    assert not report["kernels"].startswith("none")
    assert report["float32"]["max_logit_error"] < 1e-4


@pytest.mark.trial
def test_another_tokenizer_or_template_fails(transformers, tmp_path, monkeypatch):  # noqa: F811
    folder = text_folders.write(transformers, text_folders.CASES["llama3"], tmp_path / "model", random=True)
    read = dcnr.compute.formats.read_pretrained(folder)
    without_bos = json.dumps(json.loads(read.tokenizer) | {"post_processor": None}).encode()
    wrong = replace(read, tokenizer=without_bos, chat_template=read.chat_template.replace("ipython", "python"))
    monkeypatch.setattr(dcnr.compute.formats, "read_pretrained", lambda *_, **__: wrong)
    code, report = checked(folder)
    assert code == 1
    assert "chat_template DIFFERENT for the samples [4]" in report
    assert report.endswith("verdict FAILED: tokenizer, chat_template")


@pytest.mark.parametrize(("vnode", "where"), [("block_1_up_gate", "block 1"), ("head", "logits")])
def test_a_mapping_fault_is_located(vnode, where, make, monkeypatch):  # noqa: F811
    folder, read = make(*CASES["llama"], dtype="bfloat16")[1], Folder.parameters_of

    def with_halves_swapped(model, own):
        parameters = read(model, own)
        half = len(parameters.get("weight", ())) // 2
        return {"weight": parameters["weight"][[*range(-half, half)]]} if own == vnode else parameters

    monkeypatch.setattr(Folder, "parameters_of", with_halves_swapped)
    code, report = checked(folder, "--json")
    assert (code, report["passed"], report["tokenizer"]) == (1, False, None)
    assert report["float32"]["first_deviation"] == where
    assert report["float32"]["relative_errors"]["block 0"] < 1e-5


@pytest.mark.trial
def test_a_fault_of_the_quantized_weights_alone_fails(make, monkeypatch):  # noqa: F811
    store = GroupedMatrix.store
    # The known-answer test has other widths, so the kernels are still used.
    monkeypatch.setattr(
        GroupedMatrix, "store", lambda self, at, rows: store(self, at, -rows if self.width == 40 else rows)
    )
    code, report = checked(folder := make(*CASES["llama"])[1], "--json")
    assert (code, report["float32"]["passed"], report["int8"]["first_deviation"]) == (1, True, "block 0")
    assert "FAILED: int8. The import is right" in checked(folder)[1]


def test_a_large_table_and_head_are_converted_in_parts(make, monkeypatch):  # noqa: F811
    model_type, config = CASES["gpt2"]
    folder, sizes, convert = (
        make(model_type, config | {"vocab_size": 5000}, dtype="bfloat16")[1],
        [],
        torch.Tensor.float,
    )

    def recorded(tensor):
        sizes.append(tensor.numel() * (tensor.dtype == torch.bfloat16))
        return convert(tensor)

    monkeypatch.setattr(torch.Tensor, "float", recorded)
    monkeypatch.setattr(lazy_weights, "_CHUNK_VALUES", 4800)
    assert checked(folder)[0] == 0
    assert max(sizes) == 4800


def test_only_the_errors_of_transformers_are_blamed_on_it(make, transformers, monkeypatch):  # noqa: F811
    def fail(*_, **__):
        raise KeyError("unknown")

    folder = make(*CASES["llama"])[1]
    monkeypatch.setattr(Folder, "parameters_of", fail)
    with pytest.raises(KeyError):
        checked(folder)
    monkeypatch.setattr(transformers.AutoConfig, "from_pretrained", fail)
    assert checked(folder)[1].endswith(" -m pip install --upgrade transformers")


def test_a_gguf_file_is_refused(transformers, tmp_path):  # noqa: F811
    (tmp_path / "model.gguf").write_bytes(b"GGUF")
    code, message = checked(tmp_path / "model.gguf")
    assert code == 2
    assert "is a GGUF model, which cannot be checked: name the safetensors model" in message


def test_without_transformers_it_says_what_to_install(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "transformers", None)
    monkeypatch.delitem(sys.modules, "dcnr.cli.verification.model_check.comparison", raising=False)
    code, message = checked(tmp_path)
    assert code == 1
    assert message.endswith("pip install --upgrade transformers")
