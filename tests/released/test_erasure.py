"""Erasure in a store of f53f83f5, and the orchestrator of f53f83f5 on a store with labels."""

import json
import os
import subprocess
import sys
from ast import literal_eval

import pytest

from dcnr.people.directory import Directory
from dcnr.people.labels import placeholder
from dcnr.people.log import LABELS
from dcnr.people.submissions import Submissions
from dcnr.protocol import messages as m
from tests.orchestrator.test_erasure import CEM, community, erase, plan_of, stages, traces
from tests.orchestrator.test_join_links import names
from tests.orchestrator.test_moderation import document
from tests.orchestrator.test_people import Orchestrator, submit
from tests.released import FOLDER, ROOT, python_path, unpack

pytestmark = pytest.mark.trial

OLDER = """
import ast, sys
from dcnr.config import LIMITS
from dcnr.machine import Request, Respond
from dcnr.protocol import messages as m
from tests.orchestrator.shelf import Alone

assert not hasattr(m, "ErasePerson")
objects, requests = ast.literal_eval(sys.stdin.read())
older, replies = Alone("f" * 32, objects), []
for id, (kind, fields) in enumerate(requests):
    older.answer(0, Request(id=id, message=getattr(m, kind)(**fields)))
    older.run_for(1)
    reply = [effect.message for effect in older.store.others if isinstance(effect, Respond)][-1]
    assert not isinstance(reply, m.Refusal), reply
    replies.append(getattr(reply, "json", None) or [person.name for person in reply.people])
older.run_for(2 * LIMITS.request_timeout_s + 1)  # It deletes the texts that it finds no log entry for.
print(({key: data for key, data in objects.items() if not key.startswith("orchestrators/")}, replies))
"""


def by_older(objects, *requests):
    """Lets the older orchestrator answer requests on a store without a community. Returns its store and its replies."""
    people = {key: data for key, data in objects.items() if key.startswith("people/")}
    given = [(type(request).__name__, fields_of(request)) for request in requests]
    env = os.environ | {"PYTHONPATH": python_path("f53f83f5")}
    output = subprocess.check_output(
        [sys.executable, "-c", OLDER], input=repr((people, given)), text=True, env=env, cwd=ROOT
    )
    return literal_eval(output)


def fields_of(request):
    return {name: value for name in request.__slots__ if (value := getattr(request, name))}


def having(objects, *texts):
    return sorted(key for key, data in objects.items() if any(text.encode() in data for text in texts))


def test_exactly_the_entries_that_are_named_remain_in_its_store(tmp_path):
    unpack(FOLDER / "store-f53f83f5.tar.gz", tmp_path)
    files = (path for path in tmp_path.rglob("*") if path.is_file() and path.parent.parent.name != "orchestrators")
    objects = {path.relative_to(tmp_path).as_posix(): path.read_bytes() for path in files}
    before, orchestrator = dict(objects), Orchestrator(objects, None)
    plan = plan_of(orchestrator, "author")
    texts = [key for key in having(objects, plan["person"]) if key.startswith("people/texts/")]
    written = [json.loads(objects[key])["prompt"][0]["content"] for key in texts]
    assert (plan["submissions"], len(texts), plan["datasets"], plan["obstacles"]) == (2, 2, {}, {})
    named = {"entries": [Directory.key(3), Directory.key(5)]}
    assert plan["remains"] == orchestrator.ask(erase(plan))["remains"] == named
    assert having(objects, ':"author"') == named["entries"]
    assert all(key.startswith("people/unconfirmed/") for key in having(objects, *written))  # The visitor's.
    assert {key for key in before if objects.get(key) != before[key]} == set(texts)
    assert stages(Orchestrator(objects, None)) == {"visitor": ""}


def test_the_reasons_and_file_names_that_it_has_logged_are_named_and_not_shown():
    objects = {}
    Orchestrator(objects, None).add("Ana", "Cemil").ask(submit("Ana", "Who sings?"))
    objects[Submissions.key(2)] = b'{"do":"require","approvals":1,"charter":1}'
    (id,) = Orchestrator(objects, None).ask(submit("Ana", "Who dances?"))["submissions"]
    review = m.ReviewSubmission(key="Cemil", submission=id, reason="That is my neighbour")
    objects, _ = by_older(objects, review, m.UploadDocument(key="Cemil", text=document("cemils-list.md", "flowerpot")))
    orchestrator = Orchestrator(objects, None)
    remains = orchestrator.ask(erase(plan_of(orchestrator)))["remains"]
    assert remains == {"entries": having(objects, "Cemil", "neighbour", "cemils-list", "flowerpot")}
    searches = m.SearchSubmissions(), m.SearchSubmissions(documents=True, status="withdrawn")
    shown = {"shown": json.dumps(list(map(Orchestrator(objects, None).ask, searches))).encode()}
    assert (len(remains["entries"]), traces(shown)) == (2, [])


def test_it_accepts_the_placeholders_keeps_the_labels_and_may_give_a_name_away():
    objects = {}
    people = [person.person for person in community(objects).ask(m.ListPeople()).people]
    adding = m.ChangePerson(action="add", name="CEMIL", key_sha256="0" * 64)
    after, (listed, own, _) = by_older(objects, m.ListPeople(), m.ListSubmissions(key=CEM, documents=True), adding)
    assert (listed, json.loads(own)["total"]) == (list(map(placeholder, people)), 3)
    assert {key for key in objects if key.startswith(LABELS)} <= after.keys()
    assert names(Orchestrator(after, None)) == ["Ana", f"Cemil {people[1][:6]}", "CEMIL"]
