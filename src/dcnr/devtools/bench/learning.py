"""``dcnr bench learning FOLDER``: whether a week's training makes a community's answers better. ``examples/week`` has such a week.

The adapter is compared with its base, and with the base that the charter's instructions tell the house style. All three are asked after
some trained facts have changed in the documents: for their own words, which show the style, and for quotes, which show the pointer.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from dcnr.base.platform.durable import replace_whole
from dcnr.client.evaluation.documents import Questioner
from dcnr.client.evaluation.grading import DECLINED, RIGHT, WRONG
from dcnr.devtools.bench.documents_questions import UNANSWERABLE, Question, question_sets
from dcnr.devtools.bench.harness import Figure, Testbed, figure, progress
from dcnr.devtools.bench.learning_week import ADAPTER, BASE, Community, running_community
from dcnr.errors import UsageError
from dcnr.model.recipe.hyperparameters import FAST, Hyperparameters

_CLUB_FILE = "club.json"
_INSTRUCTED = "base with instructions"
_SURE = "surely quoted"
"""The result of a default answer that is right, and whose pointer is sure."""
_ANSWER_TOKENS = 200
_STYLE_SHARE = 0.8
_COUNTS = (
    ("documents", "result", RIGHT, "at_least"),
    ("documents", "result", WRONG, "at_most"),
    ("changed", "result", RIGHT, "at_least"),
    ("changed", "result", WRONG, "at_most"),
    ("general", "result", RIGHT, "at_least"),
    ("documents", "pointer", _SURE, "at_least"),
    (UNANSWERABLE, "pointer", DECLINED, "at_least"),
)
"""What is counted: the kind of question, a field of the answer with its value, and how the adapter's count must compare with the base's."""

Answer = dict[str, Any]


def measure(
    rounds: int,
    folder: Path = Path(),
    model: str = "",
    split: str = "test",
    home: Path | None = None,
    steps: int | None = None,
    links: str = FAST,
) -> Iterator[Figure]:
    """Yields the figures of the base, the adapter and the base with instructions. The week is played once, whatever ``rounds`` is."""
    Hyperparameters(steps=1, links=links).recipe()  # Refuses an unknown value before the chats.
    sets = question_sets(folder, split) if (folder / _CLUB_FILE).is_file() else []
    if not sets or not model:
        raise UsageError(f"give a --model, and a FOLDER such as examples/week with questions of the split {split}")
    club = json.loads((folder / _CLUB_FILE).read_bytes())
    with Testbed() as bed:
        home = (home or bed.folder).absolute()
        _claim(home, {"folder": str(folder.resolve()), "model": model, "steps": steps, "links": links})
        community = bed.enter_context(running_community(home, club["name"]))
        community.import_base(model)
        community.submit(folder)
        community.train(steps, links)
        community.add_documents(folder / "changed")
        answers = {}
        for side, release in (BASE, BASE), (ADAPTER, ADAPTER), (_INSTRUCTED, BASE):
            community.instruct(club["instructions"] if side == _INSTRUCTED else "")
            answers[side] = _answers(community, side, release, sets[0].questions)
            yield from figures(side, answers, club["style"])


def _claim(home: Path, options: Mapping[str, Any]) -> None:
    """Records the options of the run in ``home``. Raises :class:`UsageError` if the folder has anything else, which would be reported."""
    home.mkdir(parents=True, exist_ok=True)
    file = home / "options.json"
    if not any(home.iterdir()):
        replace_whole(file, json.dumps(options).encode())
    if not file.exists() or json.loads(file.read_bytes()) != options:
        raise UsageError(
            f"--home {home}: expected a new folder, or that of a run with the same FOLDER, --model, --steps and --links"
        )


def _answers(community: Community, side: str, release: str, questions: Sequence[Question]) -> list[Answer]:
    """Returns a release's graded answers. Each is stored at once, and not asked for again."""
    file = community.home / f"{side}.json"
    stored: dict[str, Answer] = json.loads(file.read_bytes()) if file.exists() else {}
    missing = [question for question in questions if question.text not in stored]
    questioner = community.questioner(release)
    if missing:
        questioner.prepare()
    for number in progress(len(missing), f"{side}: question {{}}"):
        stored[missing[number].text] = _graded(questioner, missing[number])
        replace_whole(file, json.dumps(stored).encode())
    return [stored[question.text] for question in questions]


def _graded(questioner: Questioner, question: Question) -> Answer:
    """Asks for the model's own words if the question has an answer, and for quotes if it is about the community."""
    graded = {"question": question.text, "kind": question.kind}
    if question.kind != UNANSWERABLE:
        own = questioner.ask(question.text, guess=True, max_tokens=_ANSWER_TOKENS)
        graded |= {"answer": own.answer, "result": question.grade(own)}
    if question.kind in ("documents", UNANSWERABLE):
        quoted = questioner.ask(question.text)
        result = DECLINED if quoted.unsure else question.grade(quoted)
        graded["pointer"] = _SURE if result == RIGHT else result
    return graded


def figures(side: str, answers: Mapping[str, Sequence[Answer]], style: Mapping[str, str]) -> Iterator[Figure]:
    """Yields the figures of one side of ``answers``. ``style``: the pattern of each rule of the house style."""
    has_goals = side == ADAPTER
    written = [answer["answer"] for answer in answers[side] if answer["kind"] != UNANSWERABLE]
    broken_rules = [[rule for rule, pattern in style.items() if not re.search(pattern, text)] for text in written]
    share = broken_rules.count([]) / max(len(written), 1)
    goal = _STYLE_SHARE if has_goals else None
    yield figure(f"{side}: house style", share, f"share of {len(written)}", None, broken_rules, at_least=goal)
    for kind, field, value, comparison in _COUNTS:
        counts = {}
        for counted in side, BASE:
            counts[counted] = sum(answer["kind"] == kind and answer[field] == value for answer in answers[counted])
        asked = [answer for answer in answers[side] if answer["kind"] == kind]
        can_fail = comparison == "at_most" or counts[BASE] > 0
        goals = {comparison: counts[BASE]} if has_goals and can_fail else {}
        yield figure(f"{side}: {kind}, {value}", counts[side], f"of {len(asked)}", None, asked, **goals)
