"""The shipped questions on which the gate is calibrated, and the choice of its threshold from a model's scores."""

from __future__ import annotations

import tomllib
from collections.abc import Sequence
from importlib.resources import files
from itertools import product
from statistics import fmean, pstdev
from typing import Any

from dcnr.documents.content.excerpts import Excerpt
from dcnr.documents.content.passages import Passage
from dcnr.documents.grounding.prompt import GATE_QUESTION, SIMPLE_GATE_QUESTION, Setting, with_excerpts, with_setting
from dcnr.documents.language.sentences import sentences

Case = tuple[list[dict[str, Any]], bool]
"""A conversation that ends with the gate's question, and whether the right reply is Yes."""

_SETTING = Setting(community="", today="2026-01-15")
_LEAST_AUC = 0.7
"""A model can tell if it scores an answerable question above an open one in this share of all pairs."""
_LEAST_SHARE = 1 / 3
"""Least share of the way from the open questions' mean to the other. Very sure replies of Yes would otherwise lower the threshold."""


def calibration_cases() -> list[Case]:
    """Returns the cases of ``GATE_QUESTION``: each question with its evidence and without. Neighbors share their prefixes."""
    cases = []
    for case in _read_cases("cases.toml"):
        for half in (0, 1):
            withheld = [evidence for _, evidence in case["questions"][half::2]]
            excerpts = [_without_lines(title, text, withheld) for title, text in case["excerpts"]]
            for question, evidence in case["questions"]:
                cases.append((_conversation(question, excerpts, GATE_QUESTION), evidence not in withheld))
    return cases


def easy_calibration_cases() -> list[Case]:
    """Returns the cases of ``SIMPLE_GATE_QUESTION``: short excerpts, with questions that they answer or do not touch."""
    cases = []
    for case in _read_cases("easy_cases.toml"):
        excerpts = [_without_lines(title, text, withheld=()) for title, text in case["excerpts"]]
        for question in case["answered"] + case["open"]:
            cases.append((_conversation(question, excerpts, SIMPLE_GATE_QUESTION), question in case["answered"]))
    return cases


def _read_cases(name: str) -> list[dict[str, Any]]:
    return list(tomllib.loads((files(__package__) / name).read_text("utf-8"))["cases"])


def _conversation(question: str, excerpts: Sequence[Excerpt], ending: str) -> list[dict[str, Any]]:
    messages = with_setting([{"role": "user", "content": question}], _SETTING)
    return with_excerpts(messages, excerpts, _SETTING.today, ending)


def _without_lines(title: str, text: str, withheld: Sequence[str]) -> Excerpt:
    lines = [line for line in text.splitlines() if not any(evidence in line for evidence in withheld)]
    passage = Passage(title=title, text="\n".join(lines))
    return Excerpt(passage, tuple(sentences(passage.text)))


def choose_threshold(scores: Sequence[float], answerable: Sequence[bool]) -> float | None:
    """Returns the value of log p(Yes) - log p(No) below which an answer is declined; ``None`` if the model cannot tell."""
    answered = [score for score, label in zip(scores, answerable, strict=True) if label]
    unanswered = [score for score, label in zip(scores, answerable, strict=True) if not label]
    if fmean(yes > no for yes, no in product(answered, unanswered)) < _LEAST_AUC:
        return None
    # The threshold is equally many standard deviations from both means. The best cut of so few scores would be noisy.
    spread = pstdev(answered) + pstdev(unanswered)
    share = max(pstdev(unanswered) / spread, _LEAST_SHARE) if spread else 1 / 2
    return fmean(unanswered) + share * (fmean(answered) - fmean(unanswered))
