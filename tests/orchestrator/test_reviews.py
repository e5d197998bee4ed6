"""Reviews, withdrawals and moderation say what has happened, and a rejection for private information outranks all approvals."""

import json
from dataclasses import replace
from unittest.mock import patch

import pytest

from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import PREFIX
from dcnr.community.people.submissions import Submissions
from dcnr.devtools.sim.store import Store, StoreQuirks
from dcnr.devtools.sim.store_port import AsyncStore
from dcnr.model.recipe.dataset import manifest_key
from dcnr.orchestrator.people.queued_submissions import QueuedSubmissions
from dcnr.protocol import messages as m
from dcnr.protocol.session.standby import SUBMIT, queue_key
from dcnr.runtime.store.standby.set_aside import entries_for
from tests.orchestrator.test_people import Orchestrator, submit
from tests.orchestrator.test_set_aside import simulated
from tests.orchestrator.test_versions import DEARER, FEES, LATER, Club, passage_id

QUESTION, ANSWER = "How do I reach the treasurer?", "Call Lena on 0171 555 123. She is at home after six."


def example(question=QUESTION, answer=ANSWER):
    return RatedExample(prompt=({"role": "user", "content": question},), chosen=answer, rejected="No.", public=True)


def submitted(club, content, key="Ben", edited=""):
    return club.ask(m.SubmitExamples(key=key, examples=(content.to_bytes(),), edited=edited))["submissions"][0]


def reject_as_private(club, id, key="Ana"):
    return club.ask(m.ReviewSubmission(key=key, submission=id, reason="Private Angaben", private=True))


def outcome(reply):
    return reply.get("by") or reply["outcome"]


def followed(club, key, *ids):
    return club.ask(m.ListSubmissions(key=key, ids=ids))["submissions"]


def freeze(club, documents=()):
    """Returns a function that tells whether machines still get the dataset."""
    page, dataset = club.ask(m.ListApproved()), "d" * 64
    club.objects[manifest_key(dataset)] = b"{}"
    fields = {"version": page.version, "position": page.position, "held_out": (), "documents": documents}
    club.ask(m.RecordDataset(dataset=dataset, **fields))
    return lambda: not club.ask(m.GetAudiences(datasets=(dataset,))).datasets[0].withdrawn


def test_a_review_is_done_or_done_already_or_overtaken():
    club = Club(approvals=2)
    id = submitted(club, example())
    replies = [club.review(key, id, approve) for key, approve in (("Cem", True), ("Cem", True), ("Cem", False))]
    seen = followed(club, "Cem", id)[id]["seen"]
    replies += [club.review(key, id, approve) for key, approve in (("Dan", True), ("Ana", True), ("Ana", False))]
    assert [(outcome(reply), reply["reviewed"]) for reply in replies] == [
        ("done", True),
        ("already", True),
        ("own_review", False),
        ("done", True),
        ("already", False),
        ("submission_approved", False),
    ]
    assert outcome(club.ask(m.UndoReview(key="Cem", submission=id, seen=seen))) == "submission_revised"
    assert [outcome(club.ask(m.UndoReview(key="Dan", submission=id))) for _ in range(2)] == ["done", "already"]


def test_a_rejection_as_private_takes_an_approved_example_out_until_it_is_reopened():
    club = Club()
    club.review("Cem", id := submitted(club, example()))
    is_usable = freeze(club)
    assert (len(club.served()), len(club.trained()), is_usable()) == (1, 1, True)
    assert [outcome(reject_as_private(club, id)) for _ in range(2)] == ["done", "already"]
    club.restart()
    attempts = [club.review("Dan", id), *(club.ask(m.UndoReview(key=key, submission=id)) for key in ("Ana", "Cem"))]
    assert list(map(outcome, attempts)) == ["submission_private"] * 3
    assert (club.served(), club.trained(), is_usable()) == ([], [], False)
    assert [followed(club, key, id)[id]["title"] for key in ("Ben", "Cem")] == [QUESTION, ""]
    club.organize(m.ModerateSubmission(submission=id, action="reopen"))
    club.review("Dan", id)
    assert (len(club.served()), len(club.trained()), is_usable()) == (1, 1, True)


def test_an_organizers_removal_as_private_has_the_same_effect_also_after_a_plain_removal():
    club = Club()
    club.review("Cem", id := submitted(club, example()))
    is_usable = freeze(club)
    removals = [
        m.ModerateSubmission(submission=id, action="remove", private=private) for private in (False, True, True)
    ]
    assert [(outcome(club.organize(removal)), is_usable()) for removal in removals] == [
        ("done", True),
        ("done", False),
        ("already", False),
    ]
    assert outcome(club.review("Cem", submitted(club, example("Who has the keys?")))) == "submission_private"


def test_a_rejection_as_private_takes_out_the_corrections_that_have_a_copy_of_the_conversation():
    club = Club()
    bad_answer = submitted(club, replace(example(), chosen=""))
    correction = submitted(club, replace(example(answer="Ask at the bar."), corrects=bad_answer), key="Cem")
    club.review("Dan", correction)
    is_usable = freeze(club)
    submitted(club, replace(example(answer="Write a letter."), corrects=bad_answer), key="Ana")
    reject_as_private(club, bad_answer)
    assert (club.served(), club.trained(), is_usable(), club.to_review("Dan")) == ([], [], False, None)
    club.organize(m.ModerateSubmission(submission=correction, action="reopen"))
    assert club.to_review("Dan")["id"] == correction


def test_the_text_of_a_reason_makes_no_rejection_private():
    club = Club()
    id = submitted(club, example())
    club.ask(m.ReviewSubmission(key="Ana", submission=id, reason="Private information"))
    assert outcome(club.ask(m.UndoReview(key="Ana", submission=id))) == "done"


def test_a_rejection_as_private_takes_out_a_members_document_but_not_the_clubs():
    club = Club()
    id = club.replace("Ben", LATER)
    club.correct(passages=[passage_id(LATER)])
    is_usable = freeze(club, (id,))
    assert reject_as_private(club, id, "Dan")["corrections_total"] == 1
    assert (club.fees(), is_usable(), club.to_review("Dan")["changes"][0]["old"]) == ([FEES], False, None)
    assert "has no review" in reject_as_private(club, club.first, "Dan").reason
    club.withdraw("Ben", id)
    assert outcome(club.review("Ana", club.upload("Ben", f"{LATER} Thanks."))) == "submission_private"


@pytest.mark.parametrize("is_withdrawn", [False, True])
def test_the_author_cannot_submit_a_private_example_again(is_withdrawn):
    club = Club(approvals=0)
    reject_as_private(club, id := submitted(club, example()))
    if is_withdrawn:
        club.withdraw("Ben", id)
    submitted(club, example())
    submitted(club, example(question="Who has the keys?"))
    submitted(club, example(answer=ANSWER.replace("six", "seven")))
    edit = submitted(club, example("And the cashier?", "Her number is 0171 555 123."), edited=id)
    submitted(club, replace(example("And the cashier?", "Ask at the bar."), corrects=id), key="Cem")
    submitted(club, example("When do we row?", "We row on Mondays."))
    club.organize(m.ModerateSubmission(submission=edit, action="reopen"))
    assert [trained.chosen for trained in club.trained()] == ["Her number is 0171 555 123.", "We row on Mondays."]
    assert not any(b"0171" in data for key, data in club.objects.items() if key.startswith(Submissions.prefix()))


@simulated
async def test_an_edit_of_a_private_example_stays_out_if_a_standby_has_queued_it(store):
    async def ask(message):
        return json.loads((await store.call(message)).json)

    request = m.SubmitExamples(key="ida", examples=(example(answer="answer 1 of ida").to_bytes(),))
    (id,) = (await ask(request))["submissions"]
    await ask(m.ReviewSubmission(key="jan", submission=id, private=True))
    objects = {key: data for key, data in store.objects.items() if key.startswith(PREFIX)}
    with patch("dcnr.orchestrator.primary.StoredSubmissions", QueuedSubmissions):
        edit = submitted(Orchestrator(objects), example("And the cashier?", "answer 2 of ida"), "ida", edited=id)
    await store.call(m.DeliverQueue(entries=(objects[queue_key(SUBMIT, edit)],)))
    assert (await ask(m.ListSubmissions(key="ida", ids=(edit,))))["submissions"][edit].get("private")


@simulated
async def test_a_takeover_repeats_a_rejection_as_private_at_once_and_also_for_its_repeats(store):
    async def ask(message):
        return json.loads((await store.call(message)).json)

    request = m.SubmitExamples(key="ida", examples=(example(answer="answer 1 of ida").to_bytes(),))
    (id,) = (await ask(request))["submissions"]
    await ask(m.ReviewSubmission(key="jan", submission=id, approve=True))
    lost = Club()  # The store that is lost after the next two writes.
    lost.objects.clear()
    lost.objects.update({key: data for key, data in store.objects.items() if key.startswith(PREFIX)})
    lost.restart()
    shared = set(lost.objects)
    reject_as_private(lost, id, "kim")
    edit = submitted(lost, example("And the cashier?", "answer 2 of ida"), "ida", edited=id)
    own = AsyncStore("lost", Store(store.site.world, (1, 2), StoreQuirks()), store.site)
    for key, data in lost.objects.items():
        await own.create(key, data)
    await store.deliver(*await entries_for(own, sorted(lost.objects.keys() - shared)))
    statuses = (await ask(m.ListSubmissions(key="ida", ids=(id, edit))))["submissions"]
    assert [(status["status"], status["private"]) for status in statuses.values()] == [("rejected", True)] * 2
    assert await store.waiting() == []


def test_a_withdrawal_only_takes_what_its_author_has_seen():
    club = Club()
    first, _ = club.ask(submit("Ben", "first", "second"))["submissions"]
    seen = club.ask(m.ListSubmissions(key="Ben"))["seen"]
    club.review("Cem", first)
    single = m.WithdrawExamples(key="Ben", submissions=(first,), seen=seen)
    everything = m.WithdrawExamples(key="Ben", submissions=(), everything=True, seen=seen)
    assert [outcome(club.ask(request)) for request in (single, everything)] == [
        "submission_approved",
        "own_submissions",
    ]
    assert club.statuses("Ben") == ["approved", "pending"]
    seen = club.ask(m.ListSubmissions(key="Ben"))["seen"]
    for request in (single, everything):
        assert [outcome(club.ask(replace(request, seen=seen))) for _ in range(2)] == ["done", "already"]


def test_a_deletion_only_takes_the_versions_that_were_named():
    club = Club()
    id = club.replace("Ben", LATER)

    def shown():
        (found,) = club.organize(m.SearchSubmissions(submission=id))["submissions"]
        deletion = m.ModerateSubmission(submission=id, action="delete", seen=found["seen"])
        return deletion, sorted(version["author"] for version in found["removed_along"])

    deletion, authors = shown()
    club.upload("Cem", DEARER)
    assert (authors, outcome(club.organize(deletion)), club.fees()) == ([""], "submission_versions", [LATER])
    deletion, authors = shown()
    assert (authors, [outcome(club.organize(deletion)) for _ in range(2)]) == (["", "Cem"], ["done", "already"])
    assert (club.fees(), club.statuses("Cem"), club.to_review("Ana")) == ([], [], None)


def test_a_person_follows_only_what_she_has_submitted_or_reviewed():
    club = Club()
    club.review("Cem", id := submitted(club, example()))
    assert [list(followed(club, key, id, "unknown")) for key in ("Ben", "Cem", "Dan")] == [[id], [id], []]
    assert [followed(club, key, id)[id]["approve"] for key in ("Ben", "Cem")] == [None, True]
    club.withdraw("Ben", id)
    assert [followed(club, "Ben", id)[id][field] for field in ("status", "title")] == ["withdrawn", ""]
