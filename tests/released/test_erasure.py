"""Erasure in a store of version 0.5, which has logged names without labels."""

import json

import pytest

from dcnr.community.people.directory import Directory
from tests.orchestrator.test_erasure import erase, plan_of, stages
from tests.orchestrator.test_people import Orchestrator
from tests.released import FOLDER, unpack

pytestmark = pytest.mark.trial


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
