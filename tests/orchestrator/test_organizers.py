"""What organizers can do with their personal keys, what stays with producers, and what members see of it."""

from dataclasses import fields, replace

import pytest

from dcnr.community.membership.callers import GOVERNOR, MEMBER, STANDBY, Caller
from dcnr.community.people.directory import key_sha256
from dcnr.errors import Refused
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreCreate
from dcnr.runtime.store.standby.barrier import feed_for
from dcnr.runtime.store.standby.calls import FORWARDED
from tests.orchestrator.test_join_links import EVE, LINK, MAX, club, confirm, join, names
from tests.orchestrator.test_people import Orchestrator, ballot, submit, with_releases
from tests.runtime.transport.community import community

NO_PRODUCER = "ab" * 32
"""The key of a governor who is no producer."""


def organized(objects):
    """Ana is an organizer, and Ben a member. Eve and Max are unconfirmed."""
    orchestrator = club(objects).add("Ben")
    orchestrator.ask(m.SetOrganizer(name="Ana", organizer=True))
    return orchestrator


def by(key, request):
    return m.AsOrganizer.of(key, request)


def renew(name, key, **more):
    return m.ChangePerson(action="renew", name=name, key_sha256=key_sha256(key), **more)


def remove(name, **more):
    return m.ChangePerson(action="remove", name=name, **more)


def changes(orchestrator, key="Ben"):
    listed = orchestrator.ask(m.ListPeopleChanges(key=key))["changes"]
    return [(change["by"], change["action"], change["name"]) for change in reversed(listed)]


def test_members_see_who_has_confirmed_renewed_and_removed_whom():
    objects = {}
    orchestrator = organized(objects)
    for request in (confirm("Eve"), renew("Eve", "new"), renew("Eve", "new"), remove("Eve"), remove("Eve")):
        assert orchestrator.ask(by("Ana", request))["people"][0]["name"] == "Eve"
    assert changes(Orchestrator(objects)) == [
        (None, "add", "Ana"),
        (None, "add", "Ben"),
        (None, "appoint", "Ana"),
        ("Ana", "confirm", "Eve"),
        ("Ana", "renew", "Eve"),
        ("Ana", "remove", "Eve"),
    ]
    assert orchestrator.ask(m.ListPeopleChanges(key=MAX)).reason_code == "unconfirmed"
    assert orchestrator.ask(m.GetProfile(key="Ben"))["organizers"] == ["Ana"]


def test_the_pages_of_changes_have_each_change_once(monkeypatch):
    monkeypatch.setattr("dcnr.orchestrator.people.logbook._PAGE", 2)
    orchestrator = organized({})
    first = orchestrator.ask(m.ListPeopleChanges(key="Ben"))
    second = orchestrator.ask(m.ListPeopleChanges(key="Ben", before=first["changes"][-1]["number"]))
    assert [change["number"] for page in (first, second) for change in page["changes"]] == [3, 2, 1]
    assert (first["more"], second["more"]) == (True, False)


def test_the_orchestrator_refuses_every_key_but_an_organizers():
    objects = {}
    one, other = organized(objects).add("Cem"), Orchestrator(objects)
    one.ask(m.SetOrganizer(name="Cem", organizer=True))
    assert other.ask(by("Cem", m.ListPeople()))["people"]
    one.ask(m.SetOrganizer(name="Cem", organizer=False))
    refusals = [other.ask(by(key, confirm("Max"))) for key in ("Ben", EVE, "Cem", "", "unknown")]
    assert [refusal.reason_code for refusal in refusals] == [*["not_an_organizer"] * 3, "not_a_person", ""]
    assert other.ask(m.GetProfile(key=MAX))["unconfirmed"]
    assert other.ask(m.AsOrganizer(key="Ana")).kind == "NotInThisVersion"


def test_an_organizer_who_is_dismissed_during_a_request_changes_nothing():
    objects = {}
    one, other = organized(objects), Orchestrator(objects)
    request = one.send(by("Ana", remove("Ben")))
    while not isinstance(one.out[0], StoreCreate) or "directory" not in one.out[0].key:
        one.store.perform(one.out.pop(0))
    other.ask(m.SetOrganizer(name="Ana", organizer=False))
    assert one.reply(request).reason_code == "not_an_organizer"
    assert "Ben" in names(other)


def test_only_a_producer_appoints_renews_or_removes_an_organizer():
    orchestrator = organized({})
    assert "confirm" in orchestrator.ask(m.SetOrganizer(name="Eve", organizer=True)).reason
    for request in (confirm("Eve"), m.SetOrganizer(name="Eve", organizer=True)):
        orchestrator.ask(request)
    for name in ("Eve", "Ana"):
        for request in (renew(name, "stolen"), remove(name)):
            assert orchestrator.ask(by("Ana", request)).reason_code == "is_an_organizer"
            assert orchestrator.ask(replace(request, by=NO_PRODUCER)).reason_code == "is_an_organizer"
    for action in ("add", "tie", "purge"):
        assert orchestrator.ask(by("Ana", replace(renew("Ben", "x"), action=action))).kind == "Refused"
    orchestrator.ask(by("Ana", m.RevokeJoinLink(link=LINK, people=True)))
    assert names(orchestrator) == ["Ana", "Eve", "Ben"]
    for request in (renew("Ana", "new"), remove("Eve")):
        orchestrator.ask(request)
    assert orchestrator.ask(m.GetProfile(key="new"))["organizers"] == ["Ana"]


def test_any_gateway_carries_an_organizers_request_but_none_of_the_charter_or_of_trust():
    for role in (MEMBER, STANDBY):
        community().check_call(
            Caller(peer="p", key=b"", roles=frozenset({MEMBER, role}), reader=m.Reader(trusted=True)), "AsOrganizer"
        )
    with pytest.raises(Refused, match="for producers"):
        community().check_call(Caller(peer="p", key=b"", roles=frozenset({MEMBER, GOVERNOR})), "SetOrganizer")
    assert m.AsOrganizer in FORWARDED
    inside = " ".join(field.type for field in fields(m.AsOrganizer))
    assert not [word for word in ("Charter", "Invite", "Certify", "Block", "SetOrganizer") if word in inside]
    assert (bool(feed_for(by("Ana", confirm("Eve")))), feed_for(by("Ana", m.ListPeople()))) == (True, "")


def test_a_key_that_an_organizer_renews_cannot_vote_in_the_open_vote():
    orchestrator = organized(with_releases("base", "new", "newer")).add("Cem")
    orchestrator.ask(by("Ana", renew("Cem", "before")))
    orchestrator.ask(m.OpenVote(candidate="new", quota=20))
    orchestrator.ask(by("Ana", renew("Ben", "during")))
    for request in (m.PrepareBallot(key="during", question="q"), ballot("during", 1)):
        assert orchestrator.ask(request).reason_code == "key_renewed"
    assert orchestrator.ask(m.GetTally(key="during"))["own"]["obstacle_reason"] == "key_renewed"
    assert orchestrator.ask(ballot("before", 1))["tally"]["for_candidate"] == 1
    orchestrator.ask(renew("Ben", "of a producer"))
    assert orchestrator.ask(ballot("of a producer", 1))["tally"]["for_candidate"] == 2
    orchestrator.ask(by("Ana", renew("Ben", "again")))
    for request in (m.CloseVote(), m.OpenVote(candidate="newer", quota=20)):
        orchestrator.ask(request)
    assert orchestrator.ask(ballot("again", 1, vote=2))["tally"]["for_candidate"] == 1


def test_a_leaked_link_is_revoked_with_only_its_unconfirmed_people():
    orchestrator = organized({})
    orchestrator.ask(by("Ana", confirm("Eve")))
    for key in (EVE, MAX):
        orchestrator.ask(submit(key, key))
    orchestrator.ask(by("Ana", m.RevokeJoinLink(link=LINK, people=False, unconfirmed=True)))
    assert (names(orchestrator), orchestrator.statuses(EVE)) == (["Ana", "Eve", "Ben"], ["pending"])
    assert orchestrator.ask(m.ReviewSubmission(key="Ben"))["waiting"] == 1
    assert orchestrator.ask(join("Zoe")).reason_code == "link_revoked"
    assert changes(orchestrator)[-1] == ("Ana", "remove", "Max")


def test_a_page_that_shows_a_removed_person_does_not_change_the_next_one_with_that_name():
    orchestrator = organized({})
    shown = orchestrator.ask(remove("Eve")).people[0].person
    orchestrator.ask(replace(join("Other"), name="Eve"))
    for request in (replace(confirm("Eve"), person=shown), renew("Eve", "x", person=shown)):
        assert orchestrator.ask(by("Ana", request)).kind == "UnknownName"
    orchestrator.ask(by("Ana", remove("Eve", person=shown)))
    assert orchestrator.ask(m.GetProfile(key=join("Other").key))["unconfirmed"]


def test_an_organizer_can_be_dismissed_during_a_vote():
    orchestrator = organized(with_releases("base", "new"))
    orchestrator.ask(m.OpenVote(candidate="new", quota=20))
    assert orchestrator.ask(m.SetOrganizer(name="Ana", organizer=False)).people[0].organizer is False
