"""A replaced or pruned document can be brought back for 30 days, and an equal name alone replaces nothing."""

import itertools
import json
from dataclasses import replace

import pytest

from dcnr.community.people import frozen, versions
from dcnr.community.people.submissions import Submissions
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Tick
from tests.orchestrator.test_people import Orchestrator, has
from tests.orchestrator.test_versions import DEARER, FEES, LATER, Club, passage_id, rules

KILN, PARTY = "We decided to buy a kiln for 900 euros.", "The summer party is on the lawn behind the hall."
MONTH_HOURS = 30 * 24


def history(club, document=""):
    return club.ask(m.ListHistory(document=document))["versions"]


def ids(versions):
    return [version["id"] for version in versions]


def replayed(club):
    state = Submissions()
    while (entry := club.objects.get(state.key(state.position + 1))) is not None:
        state.take(entry)
    return state


def pass_hours(club, hours):
    state = replayed(club)
    for _ in range(hours):
        if entry := state.history.count_to(state.history.hour + 1):
            state.take(data := json.dumps(entry).encode())
            club.objects[state.key(state.position)] = data


def freeze(club, document):
    request = m.RecordDataset(dataset="d" * 64, version=1, position=1, held_out=(), questions=(), documents=(document,))
    return club.ask(request)


def test_a_replaced_version_is_in_no_list_text_or_new_dataset_until_it_is_restored():
    club = Club()
    correction = club.correct()
    club.ask(m.SetDocumentDate(document=club.first, date="2025"))
    reply = club.organize(m.AddDocument(text=rules(DEARER).to_bytes(), replaces=club.first))
    assert (reply["previous"], club.ask(m.ReadDocuments(ids=(club.first,))).texts) == (club.first, (b"",))
    assert "replaced or removed" in freeze(club, club.first).reason
    assert [(version["id"], version["days_left"]) for version in history(club)] == [(club.first, 30)]
    undo = m.RestoreDocument(document=reply["previous"], seen=reply["seen"])
    assert [club.organize(undo)["outcome"] for _ in range(2)] == ["done", "already"]
    club.restart()
    (info,) = club.ask(m.ListDocuments()).documents
    assert (info.id, info.date, ids(history(club))) == (club.first, "2025", [reply["id"]])
    assert (club.status(correction), club.served()) == ("approved", [(passage_id(FEES),)])
    assert club.ask(m.AsOrganizer.of("Ben", undo)).kind == "Refused"


def test_a_pruned_document_is_restored_or_continued_by_its_file():
    club = Club()
    upload = club.replace("Ben", DEARER)
    assert [club.ask(m.RetireDocument(document=upload))["outcome"] for _ in range(2)] == ["done", "already"]
    club.withdraw("Ben", upload)
    assert (club.fees(), ids(history(club))) == ([], [club.first])
    club.ask(m.RestoreDocument(document=club.first))
    assert club.fees() == [FEES]
    club.ask(m.RetireDocument(document=club.first))
    assert (club.produce(FEES, replaces=club.first)["lineage"], club.fees()) == (club.first, [FEES])


def test_a_pruned_upload_is_restored_with_the_version_that_its_withdrawal_brings_back():
    club = Club()
    upload = club.replace("Ben", DEARER)
    club.ask(m.RetireDocument(document=upload))
    club.ask(m.RestoreDocument(document=upload))
    pass_hours(club, MONTH_HOURS + 1)
    club.withdraw("Ben", upload)
    assert club.fees() == [FEES]


@pytest.mark.parametrize("decision", ["upload", "restoring", "choice"])
def test_a_file_that_somebody_has_decided_against_does_not_come_back_by_itself(decision):
    club, overruled = Club(), FEES
    if decision == "upload":
        club.replace("Ben", PARTY)
    elif decision == "restoring":
        club.produce(overruled := DEARER)
        club.ask(m.RestoreDocument(document=club.first))
    else:
        chosen = club.organize(m.AddDocument(text=rules(DEARER).to_bytes()))["id"]
        club.ask(m.RetireDocument(document=club.first, chosen=chosen))
    pass_hours(club, MONTH_HOURS + 1)
    assert club.produce(overruled).reason_code == "newer_version"
    (info,) = club.ask(m.ListDocuments()).documents
    club.produce(overruled, replaces=info.id)
    assert (club.produce(overruled)["outcome"], club.fees()) == ("already", [overruled])


def test_a_version_expires_after_30_days_unless_a_withdrawal_would_bring_it_back():
    club = Club()
    freeze(club, club.first)
    second = club.produce(LATER)["id"]
    upload = club.replace("Ben", DEARER)
    pass_hours(club, MONTH_HOURS)
    assert [version["days_left"] for version in history(club)] == [0, None]
    pass_hours(club, 1)
    assert club.ask(m.RestoreDocument(document=club.first))["by"] == "document_removed"
    assert not frozen.has_withdrawn_text(replayed(club), "d" * 64)
    position = replayed(club).position
    pass_hours(club, MONTH_HOURS)
    assert (ids(history(club)), replayed(club).position) == ([second], position)
    newest = club.produce(FEES, replaces=upload)["id"]
    assert [version["days_left"] for version in history(club)] == [30, 30]
    club.ask(m.RestoreDocument(document=upload))
    club.withdraw("Ben", upload)
    assert (club.fees(), ids(history(club))) == ([LATER], [newest])


def test_deleting_a_version_of_the_history_closes_the_datasets_that_have_it():
    club = Club()
    freeze(club, club.first)
    club.produce(LATER)
    assert not frozen.has_withdrawn_text(replayed(club), "d" * 64)
    club.ask(m.ModerateSubmission(submission=club.first, action="delete"))
    assert (frozen.has_withdrawn_text(replayed(club), "d" * 64), club.fees()) == (True, [LATER])


@pytest.mark.parametrize("clock", [[0.0], [4e9], [1.8e9, 4e9, 0.0]], ids=["behind", "ahead", "jumping"])
def test_no_wall_clock_and_no_second_orchestrator_shortens_the_history(clock, monkeypatch):
    hour_s, readings = 0.01, itertools.cycle(clock)
    monkeypatch.setattr("dcnr.orchestrator.people.submissions.HOUR_S", hour_s)
    monkeypatch.setattr("dcnr.community.people.history._KEPT_HOURS", 20)
    club = Club()
    monkeypatch.setattr("dcnr.orchestrator.effects.Effects.unix_s", lambda _: next(readings))
    other = Orchestrator(club.objects, club.charter)
    other.ask(m.ListDocuments())
    for fees in (LATER, DEARER):
        club.produce(fees)

    def run(hours):
        for _, orchestrator in itertools.product(range(2 * hours), (club, other)):
            orchestrator.now += hour_s / 2
            orchestrator.answer(0, Tick())
            orchestrator.store.settle()

    run(19)
    assert (club.fees(), has(club.objects, "pay 60")) == ([DEARER], True)
    run(19)
    assert (club.fees(), has(club.objects, "pay 60")) == ([DEARER], False)


def test_a_server_that_is_restarted_every_half_hour_counts_its_time(monkeypatch):
    hour_s = 0.01
    monkeypatch.setattr("dcnr.orchestrator.people.submissions.HOUR_S", hour_s)
    club = Club()
    club.produce(LATER)
    for _ in range(4):
        club.restart()
        club.ask(m.ListDocuments())
        for _ in range(32):
            club.now += hour_s / 64
            club.answer(0, Tick())
            club.store.settle()
    assert 1 / 2 < replayed(club).history.hour <= 2


def test_an_equal_name_replaces_only_if_most_of_the_text_is_shared():
    club = Club()
    january = club.ask(m.AddDocument(text=rules(KILN, "minutes.md").to_bytes()))
    february = club.ask(m.AddDocument(text=rules(PARTY, "minutes.md").to_bytes()))
    assert (february["replaced"], february["namesakes"]) == (False, [january["number"]])
    edited = club.ask(m.AddDocument(text=rules(KILN.replace("900", "950"), "minutes.md").to_bytes()))
    assert (edited["previous"], club.fees()) == (january["id"], [FEES, PARTY, KILN.replace("900", "950")])
    names = [info.distinct_name for info in club.ask(m.ListDocuments()).documents]
    assert names == ["", "minutes.md #3", "minutes.md #4"]
    assert club.organize(m.SearchSubmissions(summary=True))["namesakes"] == 1
    excerpt = replace(rules(), passages=rules().passages[1:], source_sha256="excerpt")
    assert not club.ask(m.AddDocument(text=excerpt.to_bytes()))["replaced"]
    assert club.produce(KILN, replaces=club.first)["previous"] == club.first


def test_one_of_two_documents_is_chosen_and_its_removal_takes_the_other_along():
    club = Club()
    (second,) = {club.organize(m.AddDocument(text=rules(DEARER).to_bytes()))["id"] for _ in range(2)}
    choice = m.RetireDocument(document=club.first, chosen=second)
    assert (club.fees(), club.organize(choice)["outcome"], club.fees()) == ([FEES, DEARER], "done", [DEARER])
    assert club.ask(m.RetireDocument(document=second, chosen=club.first))["by"] == "document_retired"
    club.ask(m.RestoreDocument(document=club.first))
    assert (club.fees(), history(club, second)) == ([FEES, DEARER], [])
    club.ask(choice)
    assert ids(history(club, second)) == [club.first]
    third = club.organize(m.AddDocument(text=rules(LATER).to_bytes()))["id"]
    club.ask(m.RetireDocument(document=second, chosen=third))
    club.ask(m.ModerateSubmission(submission=third, action="delete"))
    assert not has(club.objects, "Adults pay")


def test_a_withdrawal_takes_only_its_authors_part_of_the_history_along():
    club = Club()
    earlier, _ = club.replace("Ben", FEES.replace("60", "70")), club.replace("Cem", LATER)
    newest = club.replace("Ben", DEARER)
    own = club.ask(m.ListSubmissions(key="Ben", documents=True))["submissions"]
    assert [ids(version["withdrawn_along"]) for version in own] == [[earlier], []]
    club.withdraw("Ben", newest)
    assert (club.fees(), has(club.objects, "pay 70"), ids(history(club))) == ([LATER], False, [club.first])


def test_an_action_on_a_document_that_has_changed_since_it_was_seen_changes_nothing():
    club = Club()
    (info,) = club.ask(m.ListDocuments()).documents
    dating = m.SetDocumentDate(document=info.id, date="2025", seen=info.seen)
    assert [club.organize(dating)["outcome"] for _ in range(2)] == ["done", "already"]
    assert club.organize(replace(dating, date="2024"))["by"] == "document_changed"
    replacing = m.AddDocument(text=rules(DEARER).to_bytes(), replaces=info.id, seen=info.seen)
    first, again = (club.organize(replacing) for _ in range(2))
    assert (first["outcome"], again["outcome"], again["previous"]) == ("done", "already", info.id)
    late = {"text": rules(LATER).to_bytes(), "replaces": info.id, "seen": info.seen}
    for request in (m.AddDocument(**late), dating, m.KeepAddressing(document=info.id, keep=True, seen=info.seen)):
        assert club.organize(request)["by"] == "document_replaced"
    assert club.ask(m.UploadDocument(key="Ben", **late))["by"] == "document_replaced"
    third = club.produce(LATER, replaces=first["id"])["id"]
    assert club.organize(m.RestoreDocument(document=info.id, seen=first["seen"]))["by"] == "document_changed"
    assert (
        club.organize(m.ModerateSubmission(submission=first["id"], action="delete", seen=first["seen"]))["outcome"]
        == "overtaken"
    )
    assert (club.fees(), len(history(club))) == ([LATER], 2)
    club.ask(m.ModerateSubmission(submission=third, action="delete"))
    assert club.organize(replacing)["by"] == "document_removed"


def test_a_date_far_in_the_future_is_refused_even_by_a_clock_that_is_behind():
    club = Club()
    assert club.ask(m.SetDocumentDate(document=club.first, date="2205-01")).reason_code == "far_date"
    assert club.ask(m.SetDocumentDate(document=club.first, date="2028-01"))["outcome"] == "done"


def test_an_entry_of_an_earlier_version_still_deletes_and_passes_a_corrected_date_on():
    state, who = Submissions(), {"unix_s": 1}
    first, second = (f"document-{digit * 64}" for digit in "12")
    for entry in (
        versions.add(state, first, "", {"name": "a.md", "source_sha256": "1"}, who) | {"replaces": []},
        {"do": "details", "id": first, "corrected_date": "2025"},
        versions.add(state, second, "", {"name": "a.md", "source_sha256": "2"}, who) | {"replaces": [first]},
    ):
        assert state.take(json.dumps(entry).encode())
    assert (state.withdrawn, state.details[second].date) == ({first}, "2025")


def test_the_summary_counts_only_what_its_organizer_can_review():
    club = Club()
    for key, fees, reviewable in (("Ana", DEARER, 0), ("Ben", LATER, 1)):
        club.upload(key, fees)
        assert club.organize(m.SearchSubmissions(summary=True))["reviewable"] == reviewable
