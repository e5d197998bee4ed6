"""The orchestrator of f53f83f5 on a store with versions of documents, and this one on what that has left."""

import os
import subprocess
import sys
from ast import literal_eval

import pytest

from dcnr.protocol import messages as m
from tests.orchestrator.test_versions import DEARER, LATER, Club, passage_id, rules
from tests.released import ROOT, python_path

pytestmark = pytest.mark.trial

OLDER = """
import ast, itertools, sys
from dcnr.machine import Request, Respond
from dcnr.protocol import messages as m
from tests.orchestrator.shelf import Alone

assert not hasattr(m, "AsOrganizer")
ids, results = itertools.count(1), []

def ask(older, message):
    older.answer(0, Request(id=next(ids), message=message))
    older.run_for(1)
    return [effect.message for effect in older.store.others if isinstance(effect, Respond)][-1]

for objects, text in ast.literal_eval(sys.stdin.read()):
    older = Alone("f" * 32, objects)
    if text:
        ask(older, m.AddDocument(text=text))
    names = [info.name for info in ask(older, m.ListDocuments()).documents]
    results.append(({key: data for key, data in objects.items() if key.startswith("people/")}, names))
print(results)
"""


def test_it_keeps_both_versions_deletes_removed_ones_and_its_stopped_corrections_go_back_to_review():
    replaced, removed, edited = Club(), Club(), Club()
    replaced.correct()
    replaced.replace("Ben", DEARER)
    removed.ask(m.ModerateSubmission(submission=removed.replace("Ben", DEARER), action="remove"))
    id = edited.correct()
    steps = (replaced, b""), (removed, b""), (edited, rules(LATER).to_bytes())
    given = [
        ({key: data for key, data in club.objects.items() if key.startswith("people/")}, text) for club, text in steps
    ]
    env = os.environ | {"PYTHONPATH": python_path("f53f83f5")}
    output = subprocess.check_output([sys.executable, "-c", OLDER], input=repr(given), text=True, env=env, cwd=ROOT)
    stores, names = zip(*literal_eval(output), strict=True)
    assert list(map(len, names)) == [2, 0, 1]

    edited.objects = stores[2]
    edited.restart()
    assert (edited.statuses("Cem"), edited.fees()) == (["pending"], [LATER])
    (shown,) = edited.to_review("Dan")["changes"]
    assert (shown["old"], shown["new"]["text"]) == (None, LATER)
    edited.review("Dan", id)
    assert edited.served() == [(passage_id(LATER),)]
