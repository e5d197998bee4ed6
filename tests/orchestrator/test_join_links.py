"""Join links, and what unconfirmed people can and cannot do, at orchestrators that share a store."""

import itertools
import math
from contextlib import contextmanager
from dataclasses import MISSING, fields, replace
from typing import get_args, get_type_hints
from unittest.mock import patch

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people import joining
from dcnr.community.people.directory import KEY_PREFIX, key_sha256
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import UNCONFIRMED_TEXTS, text_key
from dcnr.orchestrator.people.requests import People
from dcnr.protocol import messages as m
from dcnr.runtime.store.replication import layout
from tests.orchestrator.test_moderation import document
from tests.orchestrator.test_people import Orchestrator, ballot, following, has, submit, with_releases
from tests.runtime.transport.community import CHARTER

SECRET = "c0ffee" * 5
LINK = joining.link_id(key_sha256(SECRET))
EVE, MAX = f"{KEY_PREFIX}Eve", f"{KEY_PREFIX}Max"
NO_REVIEW = replace(CHARTER, approvals=0)


def link(secret=SECRET, uses=5, valid_s=60.0):
    return m.CreateJoinLink(secret_sha256=key_sha256(secret), uses=uses, valid_s=valid_s)


def join(name, secret=SECRET):
    return m.JoinByLink(secret=secret, key=KEY_PREFIX + name, name=name)


def confirm(name):
    return m.ChangePerson(action="confirm", name=name)


def rated(key, question, **more):
    example = RatedExample(prompt=({"role": "user", "content": question},), rejected="Wrong.", **more)
    return m.SubmitExamples(key=key, examples=(example.to_bytes(),))


def club(objects, charter=CHARTER):
    """Ana was added, and Eve and Max have joined."""
    orchestrator = Orchestrator(objects, charter).add("Ana")
    for message in (link(), join("Eve"), join("Max")):
        orchestrator.ask(message)
    return orchestrator


def names(orchestrator):
    return [one.name for one in orchestrator.ask(m.ListPeople()).people]


def test_only_a_new_person_uses_a_place_and_two_orchestrators_give_the_last_one_once():
    objects = {}
    one, other = Orchestrator(objects), Orchestrator(objects)
    assert one.ask(link(uses=2)).links == other.ask(link(uses=2)).links
    assert one.ask(replace(join("Eve"), check_only=True)) == {"name": ""}
    one.killed_during(join("Eve"), 2)  # The name, and the entry.
    assert other.ask(replace(join("Eve"), name="Another")) == {"name": "Eve", "outcome": "already"}
    racing = {each: each.send(join(name)) for each, name in ((one, "Max"), (other, "Zoe"))}
    while one.out and other.out:
        for each in racing:
            each.store.perform(each.out.pop(0))
    assert {getattr(each.reply(id), "reason_code", "") for each, id in racing.items()} == {"", "link_used_up"}
    assert one.ask(join("Eve")) == {"name": "Eve", "outcome": "already"}
    one.ask(m.ChangePerson(action="remove", name="Eve"))
    assert one.ask(join("Eve")).reason_code == "link_used_up"
    assert (has(objects, SECRET), has(objects, EVE), bool(one.told("person_joined"))) == (False, False, True)


def test_a_link_says_why_it_admits_nobody(monkeypatch):
    orchestrator = club({})
    assert orchestrator.ask(join("Zoe", key_sha256(SECRET))).reason_code == "link_unknown"
    monkeypatch.setattr(joining, "PEOPLE_MOST", 3)
    assert orchestrator.ask(join("Zoe")).reason_code == "community_full"
    orchestrator.run_for(61)
    assert orchestrator.ask(join("Zoe")).reason_code == "link_expired"
    assert orchestrator.ask(m.RevokeJoinLink(link="", people=True)).kind == "UnknownName"
    orchestrator.ask(m.RevokeJoinLink(link=LINK[:4], people=False))
    assert orchestrator.ask(join("Zoe")).reason_code == "link_revoked"
    assert names(orchestrator) == ["Ana", "Eve", "Max"]
    for wrong in (link("a", uses=0), link("a", 1, math.nan), link("a", 1, math.inf)):
        assert orchestrator.ask(wrong).kind == "UsageError"


def test_a_name_that_imitates_another_is_refused():
    orchestrator = club({}).add("Zoë Li")
    invisible = [f"Ana{blank}" for blank in "\u3164\ufe0f\u034f"]
    for name in (
        "ANA",
        " a na",
        "\uff21na",
        "\u0410n\u0430",
        "Zoe\u0308\u00a0 Li",
        "eve",
        "Own er",
        "0wner",
        "Zoë-L1",
        *invisible,
    ):
        assert orchestrator.ask(join(name)).reason_code == "name_taken", name
    for name in (
        "",
        " ",
        "\u3164",
        "Ana\u200b",
        "\u202eanA",
        "a\x1b[2J",
        "--help",
        "Ana\u2800",
        "Bo $(id)",
        "<b>Bo</b>",
        "x" * 61,
    ):
        assert orchestrator.ask(join(name)).reason_code == "name_invalid", name
    assert [orchestrator.ask(join(name))["name"] for name in (" Ana  B.", "Анна", "李")] == ["Ana B.", "Анна", "李"]


@pytest.mark.parametrize("name", ["アナ・リー", "ג׳ני", "བསོད་ནམས"])
def test_a_name_may_have_the_punctuation_of_its_script(name):
    assert club({}).ask(join(name))["name"] == name


def test_unconfirmed_people_only_reach_their_own_data_and_do_not_count_for_the_quorum():
    orchestrator = club(with_releases("base", "new", "newer"))
    orchestrator.ask(m.SetOrganizer(name="Ana", organizer=True))
    (id,) = orchestrator.ask(rated("Ana", "private"))["submissions"]
    tally = orchestrator.ask(m.OpenVote(candidate="new", quota=20))
    assert (tally["electorate"], tally["quorum"]) == (1, 1)
    own = m.GetProfile, m.GetOwnData, m.RequestErasure, m.ListSubmissions, m.WithdrawExamples
    keyed = {kind for kind in get_args(m.PeopleRequest) if "key" in get_type_hints(kind)}
    assert {m.GetTally, m.LendMachine, m.UploadDocument, *own} < keyed
    for kind in keyed - {m.JoinByLink, m.AsOrganizer}:
        required = (field.name for field in fields(kind) if field.default is MISSING)
        reply = orchestrator.ask(kind(**dict.fromkeys(required, "") | {"key": EVE}))
        assert getattr(reply, "reason_code", None) == (None if kind in own else "unconfirmed"), kind
        assert not any(text in str(reply) for text in ("Ana", "private")), kind
    assert [orchestrator.ask(m.GetProfile(key=key))["newcomers"] for key in ("Ana", EVE)] == [2, 0]

    orchestrator.ask(confirm("eve"))
    orchestrator.review(EVE, id)
    assert orchestrator.statuses("Ana") == ["approved"]
    assert orchestrator.ask(ballot(EVE, 1)).kind == "Refused"
    orchestrator.ask(m.CloseVote())
    assert orchestrator.ask(m.OpenVote(candidate="newer", quota=20))["electorate"] == 2
    assert orchestrator.ask(ballot(EVE, 1, vote=2))["tally"]["voters"] == 1


def test_a_personal_link_confirms():
    orchestrator = club({})
    orchestrator.ask(m.ChangePerson(action="renew", name="Max", key_sha256=key_sha256("renewed")))
    assert orchestrator.ask(submit("renewed", "Hi"))["new"] == 1
    assert orchestrator.ask(m.GetProfile(key=MAX)).kind == "NotAdmitted"


def test_removing_an_organizer_ends_the_links_that_she_has_made_for_others():
    orchestrator = club(objects := {}).add("Ida", "Uli")
    orchestrator.ask(m.SetOrganizer(name="Ana", organizer=True))
    for name in ("Ida", "Uli"):
        renewal = m.ChangePerson(action="renew", name=name, key_sha256=key_sha256(f"seen {name}"))
        orchestrator.ask(m.AsOrganizer.of("Ana", renewal))
    orchestrator.ask(m.ChangePerson(action="renew", name="Uli", key_sha256=key_sha256("unseen")))
    orchestrator.ask(m.ChangePerson(action="remove", name="Ana"))
    for each in (orchestrator, Orchestrator(objects)):
        assert each.ask(m.GetProfile(key="seen Ida")).kind == "NotAdmitted"
        assert each.ask(m.GetProfile(key="unseen"))["name"] == "Uli"
    orchestrator.ask(m.ChangePerson(action="renew", name="Ida", key_sha256=key_sha256("new")))
    assert orchestrator.ask(m.GetProfile(key="new"))["name"] == "Ida"


def test_every_request_about_people_has_a_row_that_says_who_may_send_it():
    routed = set(Orchestrator({})._machine._clients.people._routes)
    assert set(get_args(m.PeopleRequest)) - routed == {m.AsOrganizer, m.FreezeCandidate}, "these wrap other requests"


@contextmanager
def stored_by_the_last_release():
    """Lets unconfirmed people submit, as they could when the stores of 0.6.0 were written."""
    with patch.object(People, "_confirmed", People._anybody):
        yield


@pytest.mark.parametrize("charter", [NO_REVIEW, None])
def test_their_stored_submissions_need_review_where_no_others_do(charter):
    orchestrator = club({}, charter)
    (bad,) = orchestrator.ask(rated("Ana", "Who?"))["submissions"]
    with stored_by_the_last_release():
        reply = orchestrator.ask(rated(EVE, "Who?", chosen="Me.", corrects=bad))
        (public,) = orchestrator.ask(rated(EVE, "When?", chosen="Never.", public=True))["submissions"]
        upload = orchestrator.ask(m.UploadDocument(key=EVE, text=document("rules.md", "Pay Eve.")))

    def in_use():
        return (
            len(orchestrator.ask(m.ListApproved()).examples),
            len(orchestrator.ask(m.ListCorrections(known=())).new),
            len(orchestrator.ask(m.ListDocuments()).documents),
            orchestrator.ask(m.ListToCorrect(key="Ana"))["total"],
        )

    assert in_use() == (1, 0, 0, 1)
    for id in (*reply["submissions"], public, upload["id"]):
        orchestrator.review("Ana", id)
    assert in_use() == (3, 1, 1, 0)
    assert b"Pay Eve." in orchestrator.ask(m.ReadDocuments(ids=(upload["id"],))).texts[0]
    orchestrator.ask(m.UndoReview(key="Ana", submission=public))
    orchestrator.ask(m.ModerateSubmission(submission=upload["id"], action="reopen"))
    assert in_use() == (2, 0, 0, 0)


def test_neither_a_new_charter_nor_a_confirmation_approves_what_waits():
    orchestrator = club({})
    with stored_by_the_last_release():
        orchestrator.ask(submit(EVE, "before"))
    for message in (following(approvals=0), confirm("Eve"), submit(EVE, "after")):
        orchestrator.ask(message)
    assert orchestrator.statuses(EVE) == ["pending", "approved"]


def test_a_link_is_revoked_with_its_people_and_their_unapproved_submissions_wherever_that_is_interrupted():
    before = {}
    orchestrator = club(before)
    with stored_by_the_last_release():
        good, spam = orchestrator.ask(submit(EVE, "useful", "spam"))["submissions"]
        orchestrator.ask(m.UploadDocument(key=EVE, text=document("a.md", "spam")))
    orchestrator.review("Ana", good)
    for message in (confirm("Max"), submit(MAX, "spam"), link("other"), join("Zoe", "other")):
        orchestrator.ask(message)
    assert [bool(layout.hash_in(key)) for key in before if key.startswith(UNCONFIRMED_TEXTS)] == [True] * 3
    revoke = m.RevokeJoinLink(link=LINK, people=True)
    for writes in itertools.count(1):
        objects = dict(before)
        completed = Orchestrator(objects).killed_during(revoke, writes)
        other = Orchestrator(objects)
        assert other.ask(m.GetProfile(key=EVE)).kind == "NotAdmitted"
        assert other.ask(revoke).links[0].joined == 2
        if not completed:
            other.run_for(2 * LIMITS.request_timeout_s + 1)
        assert (names(other), has(objects, "useful"), has(objects, "spam")) == (["Ana", "Zoe"], True, False)
        assert text_key(spam, unconfirmed=True) in layout.withdrawn_texts(objects)
        if completed:
            break
