"""Confirming, unconfirming, renewing and removing act on the person as she was seen, and the reply says what happened."""

from dataclasses import replace

from dcnr.community.people.directory import Directory, key_sha256
from dcnr.model.graph import json_bytes
from dcnr.protocol import messages as m
from tests.gateway.answers.test_corrections import QUESTION
from tests.gateway.answers.test_corrections import Club as CorrectingClub
from tests.gateway.test_people import ANA, BEN
from tests.orchestrator.test_admissions import COPY
from tests.orchestrator.test_erasure import erase, plan_of
from tests.orchestrator.test_join_links import EVE, LINK, club, confirm, join, link, names
from tests.orchestrator.test_machines import HER_NEXT, HERS, machine
from tests.orchestrator.test_machines import Club as LendingClub
from tests.orchestrator.test_moderation import document, moderate
from tests.orchestrator.test_people import has, submit
from tests.runtime.transport.community import CHARTER


def seeing(orchestrator, action, name, **more):
    """Returns the request of a page that shows the present state."""
    (info,) = (info for info in orchestrator.ask(m.ListPeople()).people if info.name == name)
    return m.ChangePerson(action=action, name=name, person=info.person, seen=info.seen, **more)


def outcomes(orchestrator, *requests):
    return [reply.by or reply.outcome for reply in map(orchestrator.ask, requests)]


def test_a_late_request_changes_nothing_newer():
    orchestrator = club({})
    confirmation, removal = (seeing(orchestrator, action, "Eve") for action in ("confirm", "remove"))
    assert outcomes(orchestrator, confirmation, confirmation, removal) == ["done", "already", "person_changed"]
    undo = seeing(orchestrator, "unconfirm", "Eve")
    assert outcomes(orchestrator, undo, undo, confirmation) == ["done", "already", "person_changed"]
    assert orchestrator.ask(submit(EVE, "May I?")).reason_code == "unconfirmed"

    first, second = (seeing(orchestrator, "renew", "Ana", key_sha256=key_sha256(key)) for key in ("first", "second"))
    assert outcomes(orchestrator, first, second, first) == ["done", "person_changed", "already"]
    assert orchestrator.ask(m.GetProfile(key="first"))["name"] == "Ana"

    confirmation, removal = (seeing(orchestrator, action, "Max") for action in ("confirm", "remove"))
    assert outcomes(orchestrator, removal, removal, confirmation) == ["done", "already", "person_removed"]


def test_a_revocation_removes_nobody_who_was_not_shown():
    orchestrator = club({})

    def revocation():
        (shown,) = orchestrator.ask(m.ListJoinLinks()).links
        return m.RevokeJoinLink(link=LINK, people=False, unconfirmed=True, seen=shown.seen)

    stale = revocation()
    orchestrator.ask(join("Zoe"))
    assert (outcomes(orchestrator, stale), names(orchestrator)) == (["link_used"], ["Ana", "Eve", "Max", "Zoe"])
    assert outcomes(orchestrator, replace(stale, unconfirmed=False)) == ["done"]
    fresh = revocation()
    assert (outcomes(orchestrator, fresh, fresh), names(orchestrator)) == (["done", "already"], ["Ana"])


def lending_club(charter=CHARTER):
    """Eve has joined, is confirmed, and owns machine 1."""
    orchestrator = LendingClub({}, charter)
    for request in (link(), join("Eve"), confirm("Eve"), m.LendMachine(key=EVE, join_key=HERS)):
        orchestrator.ask(request)
    orchestrator.join(1, HERS)
    return orchestrator


def test_undoing_a_confirmation_ends_the_reading_of_her_machines_and_her_unused_command():
    orchestrator = lending_club()
    lending = m.LendMachine(key=EVE, join_key=HER_NEXT)
    assert (outcomes(orchestrator, lending, lending), orchestrator.owner(1)) == (["done", "already"], "Eve")
    orchestrator.ask(seeing(orchestrator, "unconfirm", "Eve"))
    assert (orchestrator.owner(1), orchestrator.join(2, HER_NEXT).kind) == ("", "NotAdmitted")
    orchestrator.ask(confirm("Eve"))
    assert (outcomes(orchestrator, lending), orchestrator.owner(1)) == (["lending_ended"], "Eve")


def test_undoing_a_confirmation_ends_the_copy_of_the_store_on_her_machine():
    orchestrator = lending_club(replace(CHARTER, standbys=(bytes(32).hex(),)))
    orchestrator.ask(COPY)
    assert orchestrator.join(1, COPY.join_key).copy_secret
    orchestrator.ask(seeing(orchestrator, "unconfirm", "Eve"))
    assert COPY.standby in orchestrator.community.blocked


def test_a_stale_page_neither_declines_an_accepted_machine_nor_replaces_a_proposal():
    orchestrator = lending_club().add("Ben")
    orchestrator.join(2, orchestrator.invite().join_key)
    to_eve, to_ben = (m.ProposeMachine(machine=machine(2), name=name, seen="undecided") for name in ("Eve", "Ben"))
    assert outcomes(orchestrator, to_eve, to_eve, to_ben) == ["done", "already", "machine_decided"]
    seen = orchestrator.ask(m.ListOwnMachines(key=EVE)).machines[-1].seen
    accept, decline = (m.DecideMachine(key=EVE, machine=machine(2), own=own, seen=seen) for own in (True, False))
    assert outcomes(orchestrator, accept, accept, decline) == ["done", "already", "machine_decided"]
    assert orchestrator.owner(2) == "Eve"


def test_approved_corrections_outlive_their_authors_membership_until_the_erasure():
    orchestrator = CorrectingClub()
    bad_answer = orchestrator.correct(reviewer="", chosen="")
    corrections = [orchestrator.correct("Cem", corrects=bad_answer), orchestrator.correct()]
    orchestrator.ask(m.ChangePerson(action="remove", name=ANA))
    assert orchestrator.in_force() == corrections[::-1]
    plan = plan_of(orchestrator, ANA)
    assert (plan["answers"], [*plan["subjects"].values()]) == (1, [QUESTION])
    orchestrator.ask(erase(plan))
    assert orchestrator.in_force() == []


def test_an_erasure_carries_out_the_plan_that_was_seen_or_nothing():
    orchestrator = CorrectingClub()

    def erasure():
        plan = plan_of(orchestrator, ANA)
        return replace(erase(plan), seen=plan["seen"])

    orchestrator.ask(m.RequestErasure(key=ANA, requested=True))
    for change, by in (
        (m.RequestErasure(key=ANA, requested=False), "erasure_taken_back"),
        (m.UploadDocument(key=ANA, text=document("late.md", "Written later.")), "plan_changed"),
    ):
        stale = erasure()
        orchestrator.ask(change)
        before = dict(orchestrator.objects)
        assert (orchestrator.ask(stale)["by"], orchestrator.objects) == (by, before)
    fresh = erasure()
    assert [orchestrator.ask(fresh)["outcome"] for _ in range(2)] == ["done", "already"]


def test_the_corrections_of_somebody_whom_an_older_version_has_removed_stay_ended():
    orchestrator = CorrectingClub()
    orchestrator.correct()
    position = orchestrator.ask(m.ListPersonalKeys()).position
    person = orchestrator.ask(m.GetProfile(key=ANA))["person"]
    orchestrator.objects[Directory.key(position + 1)] = json_bytes({"do": "remove", "person": person})
    assert outcomes(orchestrator, m.ChangePerson(action="remove", name=ANA)) == ["already"]
    assert orchestrator.in_force() == []


def test_a_removed_persons_submissions_leave_the_queues_and_can_be_reopened():
    orchestrator = CorrectingClub()
    spam, _ = orchestrator.ask(submit(ANA, "Buy pills?", "Buy more?"))["submissions"]
    orchestrator.ask(m.UploadDocument(key=ANA, text=document("pills.md", "Cheap pills.")))
    orchestrator.ask(m.SubmitQuestion(key=ANA, question="Who wants pills?"))
    orchestrator.ask(submit("Cem", "Who sings?"))

    def waiting():
        return orchestrator.ask(m.ReviewSubmission(key=BEN, documents=True))["waiting"]

    assert waiting() == 4
    orchestrator.ask(m.ChangePerson(action="remove", name=ANA))
    assert (waiting(), orchestrator.ask(m.SearchSubmissions(status="unanswered"))["submissions"]) == (1, [])
    orchestrator.ask(moderate(spam, "reopen"))
    assert (waiting(), has(orchestrator.objects, "Cheap pills.")) == (2, True)
