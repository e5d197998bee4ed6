"""``dcnr bench learning``: its week, its figures, and a run with a tiny model that is killed and continued."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path
from unittest.mock import patch

import pytest

from dcnr.base.platform.children import command as python_command
from dcnr.client.evaluation.documents import Questioner
from dcnr.community.people.examples import question_sha256
from dcnr.devtools.bench import learning
from dcnr.devtools.bench.documents_questions import question_sets
from dcnr.devtools.bench.learning_week import read_rows
from tests import small_qwen3
from tests.cli.test_usage import dcnr as command
from tests.without_torch import without_torch

WEEK = Path(__file__).parents[3] / "examples" / "week"
STYLE = json.loads((WEEK / "club.json").read_bytes())["style"]
TAUGHT = read_rows(WEEK / "corrections.jsonl") + read_rows(WEEK / "examples.jsonl")


def answer(text, kind="documents", result="right", pointer="surely quoted"):
    return {"answer": text, "kind": kind, "result": result, "pointer": pointer}


def adapter_figures(base, adapter):
    figures = learning.figures("adapter", {"base": base, "adapter": adapter}, STYLE)
    return {row["figure"].removeprefix("adapter: "): (row["value"], row["holds"]) for row in figures}


def texts_in(*folders):
    """The text of the documents, where a file replaces that of an earlier folder."""
    files = {file.name: file for folder in folders for file in (WEEK / folder).iterdir()}
    return "\n".join(file.read_text("utf-8") for file in files.values())


def test_the_questions_are_new_and_only_the_changed_documents_answer_those_of_that_kind():
    (week,) = question_sets(WEEK)
    asked = [question.text for question in week.questions] + [row["question"] for row in TAUGHT]
    assert len(set(map(question_sha256, asked))) == len(asked)
    before, after = texts_in("docs"), texts_in("docs", "changed")
    for question in week.questions:
        if question.needs:
            assert (question.has_evidence(before), question.has_evidence(after)) == (question.kind != "changed", True)
            assert not question.has_evidence("\n".join(row["answer"] for row in TAUGHT))


def test_all_taught_answers_have_the_style():
    assert adapter_figures([], [answer(row["answer"]) for row in TAUGHT])["house style"] == (1, True)


@pytest.mark.parametrize(
    "text", ["It is EUR 4. Climb safe!", "Hi climber! It is EUR 4.", "Hi climber! It is 4 euros. Climb safe!"]
)
def test_the_style_needs_all_rules_and_an_unanswerable_question_does_not_count(text):
    answers = [answer(text), answer("Hi climber! EUR 4. Climb safe!"), answer("Not found.", "unanswerable")]
    assert adapter_figures([], answers)["house style"] == (0.5, False)


def test_the_adapter_must_keep_what_its_base_can_do():
    base = [answer(""), answer("", "changed", "wrong"), answer("", "unanswerable", pointer="declined")]
    adapter = [answer("", result="wrong"), answer("", "changed", "wrong"), answer("I do not know.", "unanswerable")]
    figures = adapter_figures(base, adapter)
    assert (figures["documents, wrong"], figures["changed, wrong"]) == ((1, False), (1, True))
    assert (figures["unanswerable, declined"], figures["general, right"]) == ((0, False), (0, None))


def test_an_adapter_that_declines_everything_misses_the_goal():
    figures = adapter_figures([answer("")], [answer("Not found.", result="declined", pointer="declined")])
    assert (figures["documents, wrong"], figures["documents, right"]) == ((0, True), (0, False))
    assert figures["documents, surely quoted"] == (0, False)


@pytest.mark.parametrize(
    ("answer_type", "quote", "pointer"),
    [
        ("documents", "A reminder costs 4 euros.", "surely quoted"),
        ("documents", "Chalk is free.", "related"),
        ("declined", "A reminder costs 4 euros.", "declined"),
    ],
)
def test_the_style_is_read_from_own_words_and_the_pointer_from_the_default_answer(answer_type, quote, pointer):
    def chunks(questioner, question, guess=False, **fields):
        if guess:
            yield {"choices": [{"delta": {"content": "Hi climber! EUR 4. [1]"}}], "answer_type": "guess"}
        else:
            quotes = [{"text": quote, "relation": ""}]
            yield {"choices": [], "answer_type": answer_type, "generated": False, "quotes": quotes}

    [question] = (question for question in question_sets(WEEK)[0].questions if "a reminder cost" in question.text)
    with patch.object(Questioner, "chunks", chunks):
        graded = learning._graded(Questioner("", "adapter"), question)
    assert (graded["answer"], graded["result"], graded["pointer"]) == ("Hi climber! EUR 4.", "right", pointer)


@pytest.mark.parametrize("file", ["notes.txt", "options.json"])
def test_a_home_with_other_content_is_refused(tmp_path, file):
    (tmp_path / file).write_text('{"model": "another", "steps": null}')
    result = command("bench", "learning", str(WEEK), "--model", "some/model", "--home", str(tmp_path))
    assert (result.exit_code, os.listdir(tmp_path)) == (2, [file])


def test_unknown_links_are_refused_before_the_week_begins(tmp_path):
    result = command("bench", "learning", str(WEEK), "--model", "a/b", "--home", str(tmp_path), "--links", "slow")
    assert (result.exit_code, os.listdir(tmp_path)) == (2, [])


@pytest.mark.trial
@pytest.mark.timeout(600)
def test_a_killed_run_continues_and_asks_about_the_changed_documents(tmp_path):
    week, home, steps = shutil.copytree(WEEK, tmp_path / "week"), tmp_path / "home", 40
    for name, word in (
        ("corrections.jsonl", "adults"),
        ("examples.jsonl", "treasurer"),
        ("questions.jsonl", "treasurer"),
    ):
        lines = [line for line in (week / name).read_text().splitlines() if word in line]
        (week / name).write_text("\n".join(lines))
    model = small_qwen3.write(tmp_path / "model")
    arguments = "bench", "learning", week, "--model", model, "--home", home, "--steps", steps
    # The week needs no torch, which each start of the PNode would load twice.
    with without_torch(tmp_path / "installation"):
        # Without the encoder, documents are searched by keywords.
        environment = os.environ | {"HF_HUB_OFFLINE": "1", "HF_HUB_CACHE": str(tmp_path / "hub")}
        options = {"args": python_command("dcnr.cli.main", *arguments), "env": environment, "text": True}

    with subprocess.Popen(**options, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as killed:
        assert any(line.startswith("step 8,") for line in killed.stderr)
        killed.kill()
        killed.stderr.read()  # The network has ended when it has closed the pipe too.
    continued = subprocess.run(**options, capture_output=True, check=False)
    assert continued.returncode == 0, continued.stderr
    assert f"step {steps}," in continued.stderr
    assert not re.search("chat 1 of|freezing", continued.stderr)
    assert "4 replaced" in continued.stderr
    figures = {row["figure"]: row for row in map(json.loads, continued.stdout.splitlines())}
    sides = "base", "adapter", "base with instructions"
    answers = {figures[f"{side}: changed, wrong"]["samples"][0]["answer"] for side in sides}
    assert len(answers) == len(sides)
