"""``dcnr bench documents`` on a few paragraphs in the format of XQuAD."""

import json

import pytest

from dcnr.devtools.bench import documents, documents_meaning, documents_scale
from tests import small_qwen3
from tests.cli.test_usage import dcnr as command
from tests.retrieval import tiny_encoder
from tests.retrieval.store import CLUB

ASKED = {
    "pool": ["What does a ticket cost?", "Where can I bathe?"],
    "library": ["How long are books lent?"],
    "board": ["Who is the treasurer?", "What does the swimming pool cost?"],
}


@pytest.fixture
def folder(tmp_path):
    paragraphs = [
        {"context": CLUB[name], "qas": [{"question": one, "answers": [{"text": "4 euros"}]} for one in questions]}
        for name, questions in ASKED.items()
    ]
    (tmp_path / "xquad.en.json").write_text(json.dumps({"data": [{"paragraphs": paragraphs}]}), "utf-8")
    return tmp_path


def test_it_counts_both_kinds_of_error(folder):
    result = command("bench", "documents", str(folder), "--only", "search")
    right, nothing, unrelated = map(json.loads, result.stdout.splitlines())
    assert (right["value"], right["holds"], nothing["value"], unrelated["value"]) == (0.6, False, 0.2, 0.3333)


@pytest.mark.parametrize("arguments", [("documents",), ("documents", "--only", "answers"), ("train", ".")])
def test_wrong_arguments_are_refused(arguments):
    assert command("bench", *arguments).exit_code == 2


@pytest.mark.trial(long=True)
def test_it_asks_a_model_and_indexes_at_both_sizes(monkeypatch, folder):
    monkeypatch.setattr(documents, "QUESTIONS", 2)
    for name, value in {"PAGES": 50, "VOCABULARY": 500}.items():
        monkeypatch.setattr(documents_scale, name, value)
    model = str(small_qwen3.write(folder / "model"))
    figures = {one["figure"]: one for one in documents.measure(1, folder, model)}
    searched, plain = (figures[f"answers with the right span, {how} documents"] for how in ("with", "without"))
    assert (searched["value"], searched["unit"], len(plain["samples"])) == (0, "of 2", 2)
    assert figures["declined answers"]["samples"]["gate"] == "off"
    assert figures["500 pages: file"]["value"] > 3 * figures["50 pages: file"]["value"]


@pytest.mark.trial(long=True)
def test_it_measures_search_by_meaning(monkeypatch, folder):
    monkeypatch.setattr(documents, "default_encoder_folder", lambda: tiny_encoder.write_folder(folder / "encoder"))
    monkeypatch.setattr(documents_meaning, "ENCODED_PAGES", (1,))
    monkeypatch.setattr(documents_scale, "PAGES", 50)
    (recall,) = documents.measure(1, folder, only="meaning")
    assert recall["samples"] == {"keywords": 1, "questions": 1}
    figures = {one["figure"] for only in ("vectors", "encoding") for one in documents.measure(1, folder, only=only)}
    assert {"50 pages with vectors: encoder", "encoding 1 pages"} <= figures
