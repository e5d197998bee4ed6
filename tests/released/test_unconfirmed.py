"""The orchestrator of 4a2353c1 on a store with unconfirmed people. It has no community, so it asks for no review."""

import os
import subprocess
import sys
from ast import literal_eval

import pytest

from dcnr.people.labels import placeholder
from dcnr.people.log import SNAPSHOT_FORMAT, SNAPSHOTS
from dcnr.protocol import messages as m
from tests.orchestrator.test_join_links import EVE, MAX, club, confirm, join, link, names
from tests.orchestrator.test_moderation import document
from tests.orchestrator.test_people import Orchestrator, submit, with_releases
from tests.released import ROOT, python_path

pytestmark = pytest.mark.trial


OLDER = """
import ast, itertools, json, sys
from dcnr.config import LIMITS
from dcnr.machine import Request, Respond
from dcnr.orchestrator.people import stored_log
from dcnr.protocol import messages as m
from tests.orchestrator.shelf import Alone

assert not hasattr(m, "JoinByLink")
objects, keys, stored_log._SNAPSHOT_ENTRIES = ast.literal_eval(sys.stdin.read())
older, ids = Alone("f" * 32, objects), itertools.count(1)

def ask(message):
    older.answer(0, Request(id=next(ids), message=message))
    older.run_for(1)
    return [one.message for one in older.store.others if isinstance(one, Respond)][-1]

seen = {
    "people": [one.name for one in ask(m.ListPeople()).people],
    "reviews": [isinstance(ask(m.ReviewSubmission(key=key)), m.Document) for key in keys],
    "electorate": json.loads(ask(m.OpenVote(candidate="new", quota=20)).json)["electorate"],
    "approved": [one.submission for one in ask(m.ListApproved()).examples],
    "documents": len(ask(m.ListDocuments()).documents),
}
ask(m.ChangePerson(action="add", name="EVE", key_sha256="0" * 64))
older.run_for(2 * LIMITS.request_timeout_s + 1)  # It deletes the texts that it finds no log entry for.
print((objects, seen))
"""
SNAPSHOT_ENTRIES = 10


def snapshot_formats(objects):
    return [int(data[1:].partition(b",")[0]) for key, data in objects.items() if key.startswith(SNAPSHOTS)]


def test_it_knows_only_confirmed_people_and_neither_approves_nor_deletes_what_the_others_submit(monkeypatch):
    monkeypatch.setattr("dcnr.orchestrator.people.stored_log._SNAPSHOT_ENTRIES", SNAPSHOT_ENTRIES)
    objects = with_releases("base", "new")
    newer = club(objects, None)
    leaked = newer.ask(link("leaked")).links[0].link
    for message in (
        confirm("Max"),
        zoe := join("Zoe", "leaked"),
        confirm("Zoe"),
        m.RevokeJoinLink(link=leaked, people=True),
        m.UploadDocument(key=EVE, text=document("rules.md", "Pay Eve.")),
        *(submit(EVE, str(number)) for number in range(SNAPSHOT_ENTRIES)),
    ):
        newer.ask(message)
        newer.run_for(0.1)
    approved = newer.ask(submit(MAX, "confirmed"))["submissions"]
    own = m.ListSubmissions(key=EVE, documents=True)
    submitted = newer.ask(own)
    assert (submitted["total"], snapshot_formats(objects)) == (SNAPSHOT_ENTRIES + 1, [SNAPSHOT_FORMAT] * 2)

    given = repr((objects, [EVE, MAX, zoe.key], SNAPSHOT_ENTRIES))
    env = os.environ | {"PYTHONPATH": python_path("4a2353c1")}
    output = subprocess.check_output([sys.executable, "-c", OLDER], input=given, text=True, env=env, cwd=ROOT)
    objects, seen = literal_eval(output)
    confirmed = [person.person for person in newer.ask(m.ListPeople()).people if not person.unconfirmed]
    assert seen == {
        "people": list(map(placeholder, confirmed)),
        "reviews": [False, True, False],
        "electorate": 2,
        "approved": approved,
        "documents": 0,
    }
    assert snapshot_formats(objects) == [2, 2]

    newer = Orchestrator(objects, None)
    eve = newer.ask(m.GetProfile(key=EVE))
    newer.run_for(0.1)
    assert (eve["unconfirmed"], names(newer)) == (True, ["Ana", f"Eve {eve['person'][:6]}", "Max", "EVE"])
    assert newer.ask(own) == submitted
