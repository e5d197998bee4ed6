"""``dcnr bench documents`` on question sets, and on a few paragraphs in the format of XQuAD."""

import json
import re
import runpy
import subprocess
from pathlib import Path

import pytest
from huggingface_hub import constants

import dcnr
from dcnr.client.evaluation.grading import GatewayAnswer
from dcnr.devtools.bench import documents, documents_meaning, documents_scale
from dcnr.devtools.bench.documents_questions import question_sets
from dcnr.gateway.answers.search.encoder import DEFAULT_ENCODER
from tests import hub_server, small_qwen3
from tests.cli.test_usage import dcnr as command
from tests.client.test_grading import quoted
from tests.gateway.answers import tiny_encoder
from tests.gateway.answers.store import CLUB

CLUBS = Path(__file__).parents[3] / "examples" / "clubs"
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
    assert (searched["value"], searched["unit"], len(plain["samples"])) == (1, "of 2", 2)  # A quote needs no model.
    assert figures["declined answers"]["samples"]["search"] == "keywords"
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


@pytest.mark.trial(long=True)
def test_it_measures_the_addition_of_files(monkeypatch, folder):
    monkeypatch.setattr("dcnr.devtools.bench.documents_adding.DOCUMENTS", 20)
    figures = {figure["figure"]: figure["value"] for figure in documents.measure(1, folder, only="adding")}
    assert min(figures[f"20 documents: {name}"] for name in ("command", "orchestrator", "gateway")) > 0


def question_set(folder, *rows):
    (folder / "docs").mkdir()
    for name, text in CLUB.items():
        (folder / "docs" / f"{name}.md").write_text(text, "utf-8")
    (folder / "questions.jsonl").write_text("\n\n".join(map(json.dumps, rows)), "utf-8-sig")
    return folder


MEETING = "All members of our club meet in the old school by the river every {} at seven."
TICKET = {"kind": "fact", "question": "What does a ticket cost?", "needs": [["4 Euros"]], "right": "4", "wrong": "5"}
SAUNA = {"kind": "unanswerable", "question": "Is there a sauna in our pool?", "needs": [], "split": "test"}


@pytest.mark.parametrize(
    ("answer", "answer_type", "results"),
    [
        ("It is **4** euros.", "documents", ["right", "wrong"]),
        ("It is 4 or 5 euros.", "documents", ["wrong", "wrong"]),
        ("The text does not say.", "documents", ["declined", "right"]),
        ("Je n'ai pas trouvé de réponse sûre.", "declined", ["declined", "right"]),
    ],
)
def test_only_an_unanswerable_question_is_rightly_declined(tmp_path, answer, answer_type, results):
    (read,) = question_sets(question_set(tmp_path, TICKET, SAUNA))
    reply = GatewayAnswer(answer=answer, answer_type=answer_type, documents=[], first_token_s=0, total_s=0)
    assert [question.grade(reply) for question in read.questions] == results
    assert question_sets(tmp_path, "test")[0].questions == read.questions[1:]


def test_the_ranges_of_a_community_become_a_set_that_tells_valid_from_outdated(tmp_path, monkeypatch):
    new = "Die <b>Miete</b> für unsere Räume in der alten Schule steigt ab dem nächsten Quartal auf **450 €** im Monat."
    old, clone, source = new.replace("450", "300"), tmp_path / "clone", tmp_path / "source"
    (clone / "2024").mkdir(parents=True)
    (clone / "2024" / "März.md").write_bytes(f"# Größe\r\n\r\n{old}\r\n{new}".encode())
    git = "git", "-C", clone, "-c", "user.name=Ana", "-c", "user.email=ana@club.example", "-c", "core.autocrlf=false"
    for words in ("init", "-q"), ("add", "."), ("commit", "-qm", "Minutes"):
        subprocess.run([*git, *words], check=True)
    (clone / "2024" / "März.md").write_text("A later edit.")
    start = len("# Größe\r\n\r\n")
    ranges = [[{"file": "2024/März.md", "start": at, "end": at + len(new)}] for at in (start + len(old) + 2, start)]
    rent = {"kind": "changed", "question": "Miete?", "evidence": ranges[0], "outdated": ranges[1]}
    sauna = {"kind": "unanswerable", "question": "Sauna?", "evidence": []}
    source.mkdir()
    (source / "source.json").write_text(json.dumps({"repository": "x", "commit": "HEAD", "files": ["2024/März.md"]}))
    (source / "questions.jsonl").write_text(f"{json.dumps(rent)}\n{json.dumps(sauna)}\n")
    monkeypatch.setattr("sys.argv", ["convert", str(source), str(tmp_path / "set"), "--clone", str(clone)])
    runpy.run_path(str(CLUBS.parents[1] / "tools" / "convert_question_sets.py"), run_name="__main__")

    (converted,) = question_sets(tmp_path / "set")
    changed, unanswerable = converted.questions
    assert (changed.needs, changed.outdated, unanswerable.needs) == (((new,),), (old,), ())
    assert (converted.documents / "2024" / "März.md").read_text("utf-8").endswith(new)
    as_read = [re.sub(r"</?b>|\*", "", text) for text in (new, old, new.replace("450", "999"))]
    assert [changed.grade(quoted(text)) for text in as_read] == ["right", "wrong", "related"]


@pytest.mark.parametrize(
    ("new", "old"),
    [
        ("Fee: 20 €", "Fee: 200 €"),
        (MEETING.format("Thursday"), MEETING.format("Monday")),
    ],
)
def test_an_outdated_wording_that_differs_in_one_word_is_wrong(tmp_path, new, old):
    (one,) = question_sets(question_set(tmp_path, TICKET | {"needs": [[new]], "outdated": [old]}))
    assert [one.questions[0].grade(quoted(text)) for text in (new, old)] == ["right", "wrong"]


def test_a_malformed_question_is_named_by_its_line(tmp_path):
    result = command("bench", "documents", str(question_set(tmp_path, TICKET, TICKET | {"right": "("})))
    assert result.exit_code == 2
    assert "line 3" in result.output


@pytest.mark.trial(long=True)
@pytest.mark.timeout(1800)  # The real encoder has the lowest priority, and waits for the other trials.
def test_the_fictional_clubs_get_their_evidence_and_quotes():
    tiny_encoder.downloaded_folder(DEFAULT_ENCODER)  # The benchmark packs it.
    figures = {row["figure"]: row["value"] for row in documents.measure(1, CLUBS)}
    assert figures["rowing, dcnr: whole evidence"] >= 48
    assert figures["garden, dcnr: whole evidence"] >= 27
    assert figures["rowing, search: right"] >= 45
    assert figures["rowing, search: wrong"] == 0


@pytest.mark.trial(long=True)
def test_it_asks_two_versions_and_withholds_the_evidence(tmp_path, monkeypatch):
    folder, model = question_set(tmp_path, TICKET, SAUNA), str(small_qwen3.write(tmp_path / "model"))
    sources = Path(dcnr.__file__).parents[1]
    monkeypatch.setattr("dcnr.base.platform.machine.cache_folder", lambda _: tmp_path / "vectors")
    with hub_server.running(tmp_path / "cache", monkeypatch) as hub:
        hub.add(DEFAULT_ENCODER, tiny_encoder.write_folder(tmp_path / "encoder"))
        monkeypatch.setenv("HF_ENDPOINT", constants.ENDPOINT)  # For the commands that the benchmark runs.
        monkeypatch.setenv("HF_HUB_CACHE", constants.HF_HUB_CACHE)
        rows = list(documents.measure(1, folder, model, baseline=sources))
    figures = {row["figure"].removeprefix(folder.name): row for row in rows}
    assert [figures[f", {side}: whole evidence"]["value"] for side in ("dcnr", "baseline")] == [1, 1]
    assert figures[": time to the whole answer, facts"]["value"] > 0
    assert [figures[f", {side}: right"]["value"] for side in ("search", "dcnr", "baseline")] == [1, 1, 1]
    assert "> " in figures[", dcnr: median time to the whole answer"]["answers"][0]["answer"]
    assert [row["evidence"] for row in figures[", dcnr: unsure without the evidence"]["answers"]] == [False, False]
