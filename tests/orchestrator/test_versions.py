"""A new version takes a document's place, and the corrections that rested on the old one go back to review."""

import hashlib
import json
from dataclasses import replace

import pytest

from dcnr.community.people.examples import EXAMPLE_BYTES, RatedExample
from dcnr.community.people.rebinding import Change
from dcnr.community.people.submissions import Submissions
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.model.recipe.dataset import manifest_key
from dcnr.protocol import messages as m
from tests.orchestrator.test_people import Orchestrator, has
from tests.orchestrator.test_set_aside import edition, simulated
from tests.runtime.transport.community import CHARTER

FEES = "Adults pay 60 euros a year. Students pay 25 euros a year. Fees are due on 31 January."
LATER, DEARER = FEES.replace("31 January", "15 February"), FEES.replace("60", "80")
BOATS = "Boats are washed after use."
QUESTION, ANSWER = "How much do students pay?", "Students pay 25 euros a year, with a student card."


def rules(fees=FEES, name="club/rules.md"):
    sections = {"Fees": fees, "Boats": BOATS}
    passages = tuple(Passage(title="Club rules", heading=name, text=text) for name, text in sections.items() if text)
    source = hashlib.sha256(fees.encode()).hexdigest()
    return DocumentText(name=name, title="Club rules", source_sha256=source, passages=passages)


def passage_id(fees):
    return rules(fees).passages[0].id


class Club(Orchestrator):
    """Ana is an organizer, and a producer has added the rules."""

    def __init__(self, approvals=1):
        self.objects, self.charter = {}, replace(CHARTER, approvals=approvals)
        super().__init__(self.objects, self.charter)
        self.add("Ana", "Ben", "Cem", "Dan").ask(m.SetOrganizer(name="Ana", organizer=True))
        self.first = self.produce(FEES)["id"]

    def restart(self):
        super().__init__(self.objects, self.charter)

    def produce(self, fees, **more):
        return self.ask(m.AddDocument(text=rules(fees).to_bytes(), **more))

    def organize(self, request):
        return self.ask(m.AsOrganizer.of("Ana", request))

    def upload(self, key, fees, replaces=None):
        text = rules(fees, "rules.md").to_bytes()
        return self.ask(m.UploadDocument(key=key, text=text, replaces=self.first if replaces is None else replaces))[
            "id"
        ]

    def replace(self, key, fees):
        """Uploads a version, and has Ana approve it."""
        self.review("Ana", id := self.upload(key, fees))
        return id

    def withdraw(self, key, id):
        return self.ask(m.WithdrawExamples(key=key, submissions=(id,)))

    def fees(self):
        """The first passage of each document in use."""
        ids = tuple(info.id for info in self.ask(m.ListDocuments()).documents)
        texts = self.ask(m.ReadDocuments(ids=ids)).texts if ids else ()
        return [DocumentText.from_bytes(text).passages[0].text for text in texts]

    def to_review(self, key):
        return self.ask(m.ReviewSubmission(key=key, documents=True))["next"]

    def correct(self, answer=ANSWER, **fields):
        """Cem corrects an answer that had the sentence about students, and Ana approves."""
        example = {"prompt": [{"role": "user", "content": QUESTION}], "rejected": "60 euros.", "chosen": answer}
        example |= {"passages": [passage_id(FEES)], "excerpts": [{"spans": [[28, 57]]}], "public": True} | fields
        (id,) = self.ask(m.SubmitExamples(key="Cem", examples=(json.dumps(example).encode(),)))["submissions"]
        self.review("Ana", id)
        return id

    def status(self, id):
        (shown,) = self.ask(m.SearchSubmissions(submission=id))["submissions"]
        return shown.get("detail", shown["status"])

    def served(self):
        return [info.passages for info in self.ask(m.ListCorrections()).new]

    def trained(self):
        return [RatedExample.from_bytes(example.text) for example in self.ask(m.ListApproved()).examples]


# --- versions -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("approvals", [0, 1])
def test_an_uploaded_revision_replaces_its_document_on_approval(approvals):
    club = Club(approvals)
    club.ask(m.SetDocumentDate(document=club.first, date="2025"))
    id = club.upload("Ana", DEARER)
    assert (club.fees(), club.to_review("Ben")["replaces"]) == ([FEES], club.first)
    club.review("Ben", id)
    club.restart()
    (info,) = club.ask(m.ListDocuments()).documents
    assert (club.fees(), info.name, info.added_as, info.date) == ([DEARER], "rules.md", "club/rules.md", "")
    assert (club.status(club.first), club.ask(m.ReadDocuments(ids=(club.first,))).texts) == ("replaced", (b"",))


@pytest.mark.parametrize(
    "ending",
    [
        lambda id: m.WithdrawExamples(key="Ben", submissions=(id,)),
        lambda id: m.UndoReview(key="Ana", submission=id),
        lambda id: m.ModerateSubmission(submission=id, action="reopen"),
        lambda id: m.ChangePerson(action="purge", name="Ben"),
    ],
    ids=["withdrawal", "undo", "reopening", "removal of its author"],
)
def test_the_previous_version_comes_back(ending):
    club = Club()
    before = club.ask(m.ListDocuments())
    club.ask(ending(club.replace("Ben", DEARER)))
    after = club.ask(m.ListDocuments())
    assert (after.revision, replace(*after.documents, seen=0)) == (before.revision, replace(*before.documents, seen=0))


def test_no_number_of_versions_lets_a_member_destroy_a_document():
    club = Club()
    ids = [club.replace("Ben", FEES.replace("60", str(fee))) for fee in range(70, 75)]
    assert club.ask(m.UndoReview(key="Ana", submission=ids[0]))["by"] == "submission_replaced"
    club.ask(m.UndoReview(key="Ana", submission=ids[-1]))
    assert club.fees() == [FEES.replace("60", "73")]
    club.ask(m.WithdrawExamples(key="Ben", submissions=(), everything=True))
    assert (club.fees(), has(club.objects, "pay 7")) == ([FEES], False)


def test_the_approval_of_the_only_version_that_is_left_is_not_undone():
    club = Club()
    club.ask(m.ModerateSubmission(submission=club.first, action="delete"))
    club.review("Ana", own := club.upload("Cem", FEES, replaces=""))
    club.review("Ana", id := club.upload("Ben", DEARER, replaces=own))
    club.withdraw("Cem", own)
    assert club.ask(m.UndoReview(key="Ana", submission=id)).reason_code == "last_version"
    assert club.fees() == [DEARER]


def test_a_second_replacement_is_reviewed_anew_against_the_first():
    club = Club(approvals=2)
    dearer, later = club.upload("Ben", DEARER), club.upload("Cem", LATER)
    club.review("Ana", later)
    seen = club.to_review("Ben")
    for key in ("Ana", "Dan"):
        club.review(key, dearer)
    reply = club.ask(m.ReviewSubmission(key="Ben", submission=later, approve=True, seen_at=seen["seen"]))
    assert (reply["by"], reply["next"]["id"], reply["next"]["replaces"]) == ("submission_revised", later, dearer)
    assert (club.review("Dan", later)["waiting"], club.review("Ana", "")["waiting"], club.fees()) == (0, 1, [DEARER])
    club.review("Ana", later)
    assert club.fees() == [LATER]


def test_a_replacement_follows_its_document_when_that_is_replaced_first():
    club = Club()
    id, second = club.upload("Ben", DEARER), club.produce(LATER)["id"]
    assert club.to_review("Ana")["replaces"] == second
    club.review("Ana", id)
    assert club.fees() == [DEARER]


def test_removing_a_document_deletes_its_waiting_and_rejected_versions():
    club = Club()
    waiting, rejected = club.upload("Ben", DEARER), club.upload("Cem", LATER)
    club.review("Ana", rejected, approve=False)
    club.ask(m.ModerateSubmission(submission=club.first, action="remove"))
    assert not has(club.objects, BOATS)
    assert club.ask(m.UploadDocument(key="Cem", text=rules().to_bytes(), replaces=club.first)).reason_code == "removed"
    club.produce(FEES)
    club.review("Ana", waiting)
    assert club.fees() == [FEES]


def test_removing_a_version_that_is_not_in_use_leaves_the_others():
    club = Club()
    club.replace("Ben", DEARER)
    club.ask(m.ModerateSubmission(submission=club.upload("Cem", LATER), action="remove"))
    assert (club.fees(), club.status(club.first), has(club.objects, "February")) == ([DEARER], "replaced", False)


def test_removing_a_document_names_the_datasets_with_a_deleted_version_of_another_name():
    club, dataset = Club(), "d" * 64
    club.objects[manifest_key(dataset)] = b"{}"
    club.ask(
        m.RecordDataset(dataset=dataset, version=1, position=2, held_out=(), questions=(), documents=(club.first,))
    )
    renamed = club.organize(m.AddDocument(text=rules(DEARER, "fees.md").to_bytes(), replaces=club.first))
    removed = club.ask(m.ModerateSubmission(submission=renamed["id"], action="remove"))
    assert removed["datasets"] == renamed["datasets"] == [f"community-v1 ({dataset[:12]})"]


@pytest.mark.parametrize("author", ["a producer", "Ben"])
def test_the_file_of_a_kept_version_replaces_a_version_with_which_it_shares_nothing(author):
    def send(key, price, replaces=""):
        text = DocumentText(
            name="tea.md", title="Tea", source_sha256=price, passages=(Passage(title="Tea", text=price),)
        )
        fields = {"text": text.to_bytes(), "replaces": replaces}
        request = m.AddDocument(**fields) if key == "a producer" else m.UploadDocument(key=key, **fields)
        (id,) = {club.ask(request)["id"] for _ in range(2)}
        club.review("Ana", id)
        return id

    club = Club()
    send(author, "One euro.", send("Cem", "Two euros.", send(author, "One euro.")))
    assert club.fees() == [FEES, "One euro."]


def test_removing_a_document_deletes_its_kept_versions_whenever_the_orchestrator_is_killed():
    for writes in range(20):
        club = Club()
        removal = m.ModerateSubmission(submission=club.replace("Ben", DEARER), action="remove")
        finished = club.killed_during(removal, writes)
        club.restart()
        assert club.fees() in ([DEARER], [])
        club.ask(removal)
        assert (club.fees(), has(club.objects, "Adults pay")) == ([], False)
        if finished:
            return
    pytest.fail("the removal never ended")


def test_a_producers_file_only_replaces_the_upload_that_it_names():
    club = Club()
    id = club.replace("Ben", DEARER)
    for replaces in ("", club.first):
        assert club.produce(LATER, replaces=replaces).reason_code == "newer_version"
    assert [club.produce(LATER, replaces=id)["new"] for _ in range(2)] == [True, False]
    assert (club.fees(), club.status(club.first), club.status(id)) == ([LATER], "replaced", "replaced")


def test_an_organizer_replaces_a_document_at_once_and_is_named_by_id():
    club = Club()
    request = m.AddDocument(text=rules(DEARER, "fees.md").to_bytes(), replaces=club.first)
    (id,) = {club.organize(request)["id"] for _ in range(2)}
    assert (club.fees(), club.status(club.first)) == ([DEARER], "replaced")
    assert club.produce(FEES).reason_code == "newer_version"
    club.organize(m.SetDocumentDate(document=id, date="2026"))
    shown = club.organize(m.ModerateSubmission(submission=id, action="remove"))["submission"]
    assert [(event["action"], event["by"]) for event in shown["history"]] == [
        (action, "Ana") for action in ("add", "date", "delete")
    ]
    assert not has({key: data for key, data in club.objects.items() if key.startswith(Submissions.prefix())}, "Ana")


def test_a_version_keeps_only_passages_and_decisions_that_its_reviewers_see():
    club = Club()
    club.ask(m.KeepAddressing(document=club.first, keep=True))
    unseen = rules("Unseen.").passages
    text = replace(rules(DEARER), former=unseen, changed=unseen).to_bytes()
    club.review("Ana", club.ask(m.UploadDocument(key="Ben", text=text, replaces=club.first))["id"])
    (info,) = club.ask(m.ListDocuments()).documents
    assert (info.uploaded, info.keeps_addressing, has(club.objects, "Unseen")) == (True, False, False)


@pytest.mark.trial
@simulated
async def test_the_versions_that_a_takeover_has_missed_replace_their_document_whatever_their_names(store):
    async def listed():
        return [(info.name, info.uploaded) for info in (await store.call(m.ListDocuments())).documents]

    text = edition(0, 0)["text"].replace("a.md", "first.md").encode()
    first = json.loads((await store.call(m.AddDocument(text=text))).json)["id"]
    official = edition(1, store.site.unix_s() + 1, {"id": first}) | {"by_organizer": store.ids["ida"]}
    await store.deliver(official, {"do": "erase", "id": first})
    assert await listed() == [("a.md", True)]
    await store.deliver(edition(2, store.site.unix_s()) | {"person": store.ids["jan"], "succeeds": official["id"]})
    review = json.loads((await store.call(m.ReviewSubmission(key="kim", documents=True))).json)
    assert review["next"]["replaces"] == (await store.call(m.ListDocuments())).documents[0].id


# --- corrections ----------------------------------------------------------------------------------------------

CHANGES = {
    "a command": lambda club: club.produce(LATER),
    "an organizer": lambda club: club.organize(m.AddDocument(text=rules(LATER).to_bytes(), replaces=club.first)),
    "an approved upload": lambda club: club.review("Ana", club.upload("Ben", LATER)),
}


@pytest.mark.parametrize("change", CHANGES)
def test_a_correction_whose_passage_changes_is_named_reviewed_again_and_bound_to_the_new_one(change):
    club = Club()
    id, (known,) = club.correct(), club.ask(m.ListCorrections()).new
    assert CHANGES[change](club)["corrections"] == [{"number": 2, "status": "pending", "question": QUESTION}]
    club.restart()
    assert (club.status(id), club.statuses("Cem"), club.served(), club.trained()) == ("changed", ["pending"], [], [])
    (shown,) = club.to_review("Ana")["changes"]
    assert (shown["old"]["text"], shown["new"]["text"]) == (FEES, LATER)
    club.review("Ana", id)
    listed, (example,) = club.ask(m.ListCorrections(known=(known.id,))), club.trained()
    assert (listed.ended, [info.passages for info in listed.new]) == ((known.id,), [(passage_id(LATER),)])
    prompt = example.with_passages({passage_id(LATER): rules(LATER).passages[0]}).prompt[-1]["content"]
    assert ["Students pay" in prompt, "15 February" in prompt, "Adults" in prompt] == [True, True, False]
    assert (club.status(id), club.organize(m.SearchSubmissions(summary=True))["corrections"]) == ("approved", [])


def test_a_change_of_another_passage_leaves_a_correction_alone():
    club = Club()
    boats = rules().passages[1].id
    id = club.correct("Wash them [2].", passages=[passage_id(FEES), boats], excerpts=[])
    assert ("corrections" in club.produce(LATER), club.status(id)) == (False, "approved")


def test_a_correction_without_citations_does_without_a_removed_source_but_not_without_a_changed_one():
    club, boats = Club(), rules().passages[1].id
    id = club.correct(passages=[boats, passage_id(FEES)], excerpts=[])
    without_boats = replace(rules(), passages=rules().passages[:1], source_sha256="other")
    assert "corrections" not in club.ask(m.AddDocument(text=without_boats.to_bytes()))
    club.ask(
        m.AddDocument(text=replace(without_boats, passages=rules(LATER).passages[:1], source_sha256="third").to_bytes())
    )
    club.review("Ana", id)
    assert club.served() == [(passage_id(LATER),)]


@pytest.mark.parametrize(("approvals", "public"), [(0, False), (1, False), (1, True)])
def test_a_quoted_list_follows_its_passage_and_always_needs_an_approval(approvals, public):
    club = Club(approvals)
    quotation = {"passages": [{"id": passage_id(FEES), "spans": [[0, 27], [28, 57]]}]}
    id = club.correct("These are the fees [1].", quotation=quotation, public=public)
    club.produce(edited := f"Pay by transfer. {DEARER}")
    assert club.status(id) == "changed"
    club.review("Dan", id)
    quoted = [edited[start:end] for _, (start, end) in club.trained()[0].quotation.sentences]
    assert quoted == ["Pay by transfer.", "Adults pay 80 euros a year.", "Students pay 25 euros a year."]


@pytest.mark.parametrize("merged", [False, True])
def test_quotes_of_several_sections_follow_their_passages(merged):
    club, boats = Club(), rules().passages[1]
    quoted = [{"id": passage_id(FEES), "spans": [[0, 27]]}, {"id": boats.id, "spans": [[0, len(boats.text)]]}]
    id = club.correct("See.", passages=[passage_id(FEES), boats.id], excerpts=[], quotation={"passages": quoted})
    edition = rules(f"{DEARER} {boats.text}" if merged else DEARER)
    passages = edition.passages[:1] if merged else edition.passages
    club.ask(m.AddDocument(text=replace(edition, passages=passages).to_bytes()))
    club.review("Dan", id)
    texts = {passage.id: passage.text for passage in passages}
    shown = [texts[id][start:end] for id, (start, end) in club.trained()[0].quotation.sentences]
    assert " ".join(shown) == f"Adults pay 80 euros a year. {boats.text}"


@pytest.mark.parametrize("answer", ["From the documents:", "From the documents: [1]"])
def test_a_lead_in_alone_is_not_served_as_a_correction(answer):
    club = Club()
    assert (club.status(club.correct(answer)), club.served()) == ("approved", [])


def test_a_correction_is_approved_again_when_its_passage_comes_back():
    club = Club()
    id = club.correct()
    club.ask(m.UndoReview(key="Ana", submission=club.replace("Ben", LATER)))
    assert (club.status(id), club.served()) == ("approved", [(passage_id(FEES),)])


def test_a_withdrawal_names_the_corrections_of_the_withdrawn_version_and_keeps_none_of_its_text():
    club = Club()
    version = club.replace("Ben", LATER)
    id = club.correct(passages=[passage_id(LATER)])
    assert club.withdraw("Ben", version)["corrections"][0]["question"] == QUESTION
    (shown,) = club.to_review("Dan")["changes"]
    assert (shown["old"], shown["new"]["text"], has(club.objects, "February")) == (None, FEES, False)
    club.review("Dan", id)
    assert club.served() == [(passage_id(FEES),)]


def test_the_erasure_of_its_author_brings_the_previous_version_back_and_names_the_corrections():
    club = Club()
    club.replace("Ben", LATER)
    club.correct(passages=[passage_id(LATER)])
    plan = club.ask(m.GetErasurePlan(name="Ben"))
    reply = club.organize(m.ErasePerson(person=plan["person"], confirmed=tuple(plan["documents"])))
    assert plan["returning"] == reply["returning"] == ["club/rules.md"]
    assert club.ask(m.GetErasurePlan(name="Ana"))["returning"] == []
    assert (reply["corrections_total"], club.fees(), has(club.objects, "February")) == (1, [FEES], False)


def test_the_plan_of_an_erasure_tells_documents_from_versions_and_names_what_remains():
    club = Club()
    earlier, in_use = club.replace("Ben", LATER), club.replace("Ben", DEARER)
    club.review("Ana", whole := club.upload("Ben", "Guests pay 5 euros.", replaces=""))
    club.upload("Ben", "Nobody pays.")
    club.upload("Cem", DEARER + " Pay in cash.")
    plan = club.ask(m.GetErasurePlan(name="Ben"))
    assert ({*plan["documents"]}, plan["earlier"], plan["staying"]) == ({earlier, in_use, whole}, [earlier], [in_use])
    assert (plan["uploads"], plan["remains"], plan["subjects"]) == (
        ["rules.md"],
        {"submissions": ["6"]},
        {"6": "rules.md"},
    )
    club.organize(m.ErasePerson(person=plan["person"], confirmed=tuple(plan["documents"]), seen=plan["seen"]))
    assert (club.fees(), has(club.objects, "February"), has(club.objects, "Guests")) == ([FEES], False, False)


def test_a_correction_that_waits_follows_further_changes():
    club = Club(approvals=2)
    id = club.correct()
    club.review("Ben", id)
    club.produce(LATER)
    club.review("Ana", id)
    assert club.produce(DEARER)["corrections_total"] == 1
    (shown,) = club.to_review("Ana")["changes"]
    assert (shown["old"]["text"], shown["new"]["text"]) == (FEES, DEARER)


def test_a_correction_that_was_never_approved_follows_its_passage_unless_that_is_unknown():
    club = Club(approvals=2)
    cited, invented = club.correct(), club.correct(passages=["0" * 32])
    club.produce(LATER)
    assert [club.status(cited), club.status(invented)] == ["changed", "pending"]


def test_a_correction_that_its_new_passage_would_make_too_large_blocks_no_review():
    club = Club()
    id = club.correct(rejected="x" * (EXAMPLE_BYTES - 300))
    club.produce(" ".join(f"Rule {number} holds." for number in range(30)) + f" {LATER}", replaces=club.first)
    assert (club.status(id), club.to_review("Ana")) == ("outdated", None)


def test_a_correction_without_a_passage_is_outdated_until_a_document_has_one():
    club = Club()
    id = club.correct()
    removed = club.ask(m.ModerateSubmission(submission=club.first, action="remove"))
    assert (removed["corrections"][0]["status"], club.statuses("Cem"), club.to_review("Ana")) == (
        "outdated",
        ["removed"],
        None,
    )
    assert "corrections" not in club.produce("")
    assert (club.produce(LATER)["corrections"][0]["status"], club.status(id)) == ("pending", "changed")


def test_each_new_document_is_searched_once_for_an_outdated_correction(monkeypatch):
    club, searched = Club(), []
    club.correct()
    club.ask(m.ModerateSubmission(submission=club.first, action="remove"))
    monkeypatch.setattr(Change, "consider", lambda _, passage, *more: searched.append(passage.text))
    for name in "abc":
        club.ask(m.AddDocument(text=rules(name, f"{name}.md").to_bytes()))
    assert searched == ["a", BOATS, "b", BOATS, "c", BOATS]


def test_no_correction_stays_approved_whenever_the_orchestrator_is_killed():
    for writes in range(20):
        club = Club()
        club.correct()
        finished = club.killed_during(m.AddDocument(text=rules(LATER).to_bytes()), writes)
        club.restart()
        assert (club.statuses("Cem"), club.fees()) in [(["approved"], [FEES]), (["pending"], [LATER])]
        if finished:
            return
    pytest.fail("the request never ended")


def test_the_owner_of_a_network_without_a_community_reviews_their_own_versions():
    network = Orchestrator({}, None)
    first = network.ask(m.AddDocument(text=rules().to_bytes()))["id"]
    id = network.ask(m.UploadDocument(key="", text=rules(LATER).to_bytes(), replaces=first))["id"]
    assert [network.review("", "")["waiting"], network.review("", id)["waiting"]] == [1, 0]
    assert [info.id for info in network.ask(m.ListDocuments()).documents] == [id]
