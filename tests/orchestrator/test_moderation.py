"""Orchestrators keep documents as submissions, and let reviewers and producers revise decisions."""

import itertools
from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.callers import MEMBER, Caller
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import TEXTS, tombstone_key
from dcnr.documents.content.passages import DocumentText, Passage
from dcnr.errors import Refused
from dcnr.ids import sha256_of
from dcnr.model.recipe.dataset import manifest_key
from dcnr.protocol import messages as m
from dcnr.protocol.messages.documents import NEVER_ANY
from dcnr.runtime.store.replication import layout
from tests.orchestrator.test_people import Orchestrator, following, has, submit
from tests.runtime.transport.community import CHARTER, community


def document(name, *texts):
    passages = tuple(Passage(title="Rules", text=text) for text in texts)
    return DocumentText(
        name=name, title="Rules", source_sha256=sha256_of(str(texts).encode()), passages=passages
    ).to_bytes()


def add(name, *texts, replaces=""):
    return m.AddDocument(text=document(name, *texts), by="producer-key", replaces=replaces)


def moderate(submission, action, reason=""):
    return m.ModerateSubmission(submission=str(submission), action=action, reason=reason, by="producer-key")


def names(orchestrator):
    return [one.name for one in orchestrator.ask(m.ListDocuments()).documents]


def own(orchestrator, key):
    listed = orchestrator.ask(m.ListSubmissions(key=key, documents=True))["submissions"]
    return [(one["status"], *one["reasons"]) for one in reversed(listed)]


def freeze(orchestrator, objects, dataset, documents=()):
    page = orchestrator.ask(m.ListApproved())
    objects[manifest_key(dataset)] = b"{}"
    return orchestrator.ask(
        m.RecordDataset(dataset=dataset, version=page.version, position=page.position, held_out=(), documents=documents)
    )


# --- documents ------------------------------------------------------------------------------------------------


def test_a_producers_document_needs_no_review_and_replaces_the_one_that_it_names():
    objects = {}
    one, other = Orchestrator(objects), Orchestrator(objects)
    first = one.ask(add("rules.md", "old text"))
    assert (first["status"], first["new"], one.ask(add("rules.md", "old text"))["new"]) == ("approved", True, False)
    revision = other.ask(m.ListDocuments()).revision
    assert other.ask(m.ListDocuments(revision=revision)).documents == ()
    second = one.ask(add("rules.md", "new text", replaces=first["id"]))
    assert second["replaced"]
    assert [one.id for one in other.ask(m.ListDocuments(revision=revision)).documents] == [second["id"]]
    gone, text = other.ask(m.ReadDocuments(ids=(first["id"], second["id"]))).texts
    assert (gone, DocumentText.from_bytes(text).passages[0].text) == (b"", "new text")
    assert other.ask(m.ListApproved()).examples == ()


def test_gateways_learn_for_good_that_answers_may_quote_a_document_or_a_correction():
    with_document, with_correction = Orchestrator({}), Orchestrator({}).add("Ana")
    rating = {"prompt": [{"role": "user", "content": "Who is the coach?"}], "chosen": "Cem."}

    def send(example):
        with_correction.ask(m.SubmitExamples(key="Ana", examples=(RatedExample.from_json(example).to_bytes(),)))

    send(rating)
    assert {club.ask(m.ListDocuments()).revision for club in (with_document, with_correction)} == {NEVER_ANY}
    with_document.ask(moderate(with_document.ask(add("rules.md", "text"))["id"], "delete"))
    send(rating | {"rejected": "Ben.", "public": True})
    with_correction.ask(moderate(2, "delete"))
    assert names(with_document) == []
    assert NEVER_ANY not in {club.ask(m.ListDocuments()).revision for club in (with_document, with_correction)}


def test_the_text_of_a_document_is_where_mirrors_verify_and_delete_it_and_older_sweeps_do_not():
    objects = {}
    orchestrator = Orchestrator(objects)
    id = orchestrator.ask(add("rules.md", "confidential"))["id"]
    (key,) = (key for key, data in objects.items() if b"confidential" in data)
    assert (key.startswith(TEXTS), layout.hash_in(key)) == (False, id.removeprefix("document-"))
    orchestrator.ask(moderate(id, "remove"))
    assert not has(objects, "confidential")
    assert (tombstone_key(id) in objects, key in layout.withdrawn_texts(objects)) == (True, True)


def test_an_uploaded_document_is_only_readable_while_it_is_approved():
    orchestrator = Orchestrator({}).add("Ana", "Ben")
    orchestrator.ask(add("notes.md", "official"))
    assert (
        "already, as notes.md" in orchestrator.ask(m.UploadDocument(key="Ana", text=document("a", "official"))).reason
    )
    id = orchestrator.ask(m.UploadDocument(key="Ana", text=document("notes.md", "one", "two")))["id"]
    assert orchestrator.ask(m.ReadDocuments(ids=(id,))).texts == (b"",)
    assert orchestrator.review("Ben", "")["next"] is None  # An older page could not show it.
    shown = orchestrator.ask(m.ReviewSubmission(key="Ben", documents=True))["next"]
    assert [one["text"] for one in shown["document"]["passages"]] == ["one", "two"]
    orchestrator.review("Ben", id)
    assert names(orchestrator) == ["notes.md", "notes.md"]
    orchestrator.ask(m.UndoReview(key="Ben", submission=id))
    assert (names(orchestrator), own(orchestrator, "Ana")) == (["notes.md"], [("pending",)])


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        (b"[]", "malformed"),
        (document("empty.md"), "a name and text"),
        (document("escape.md", "\x1b[2J"), "control characters"),
        (document("large.md", *["x" * 4000] * 800), "at most 3 MiB"),
    ],
    ids=range(4),
)
def test_a_wrong_document_is_refused(text, cause):
    assert cause in Orchestrator({}).ask(m.AddDocument(text=text)).reason


def test_a_reply_has_as_many_documents_as_fit():
    orchestrator = Orchestrator({})
    ids = tuple(orchestrator.ask(add(name, *["x" * 4000] * 300))["id"] for name in "abc")
    assert len(orchestrator.ask(m.ReadDocuments(ids=ids)).texts) == 2


def test_a_replacement_that_is_killed_at_any_write_leaves_no_text_without_an_entry():
    for writes in itertools.count():
        objects = {}
        old = Orchestrator(objects).ask(add("rules.md", "old text"))["id"]
        done = Orchestrator(objects).killed_during(add("rules.md", "new text", replaces=old), writes)
        successor = Orchestrator(objects)
        (info,) = successor.ask(m.ListDocuments()).documents
        successor.run_for(2 * LIMITS.request_timeout_s + 1)
        assert (has(objects, "old text"), has(objects, "new text")) == (True, info.id != old)
        if done:
            break
    assert has(objects, "new text")


def test_concurrent_and_repeated_replacements_make_one_document():
    objects, rule = {}, "The gate is locked at {}"
    orchestrator = Orchestrator(objects)
    requests = [orchestrator.send(add("rules.md", rule.format(hour))) for hour in (8, 9)]
    assert [orchestrator.reply(id)["replaced"] for id in requests] == [False, True]
    orchestrator.killed_during(add("rules.md", rule.format(10)), 2)
    assert Orchestrator(objects).ask(add("rules.md", rule.format(10)))["replaced"]
    assert (names(orchestrator), len(orchestrator.ask(m.ListHistory())["versions"])) == (["rules.md"], 2)


def test_a_later_dataset_of_a_version_that_an_older_client_has_frozen_is_named_too():
    objects = {}
    orchestrator = Orchestrator(objects)
    id = orchestrator.ask(add("rules.md", "text"))["id"]
    assert freeze(orchestrator, objects, "a" * 64) == freeze(orchestrator, objects, "b" * 64, (id,))
    assert "community-v1 (bbbbbbbbbbbb)" in orchestrator.ask(moderate(id, "delete"))["datasets"]


def test_removal_names_the_datasets_that_hold_any_edition_and_still_exist():
    objects = {}
    orchestrator = Orchestrator(objects, None)
    orchestrator.ask(submit("", "question"))
    first, unused = (orchestrator.ask(add(name, name))["id"] for name in ("rules.md", "unused.md"))
    freeze(orchestrator, objects, "a" * 64, (first,))
    second = orchestrator.ask(add("rules.md", "changed", replaces=first))
    assert second["datasets"] == ["community-v1 (aaaaaaaaaaaa)"]
    assert "was replaced or removed while" in freeze(orchestrator, objects, "b" * 64, (first,)).reason
    for dataset in ("c" * 64, "d" * 64):
        assert freeze(orchestrator, objects, dataset, (second["id"],)) == {"version": 2}
    del objects[manifest_key("c" * 64)]
    assert orchestrator.ask(moderate(unused, "delete"))["datasets"] == []
    held = orchestrator.ask(moderate(second["id"], "delete"))["datasets"]
    assert held == ["community-v1 (aaaaaaaaaaaa)", "community-v2 (dddddddddddd)"]


# --- moderation -----------------------------------------------------------------------------------------------


def test_the_author_sees_the_reason_of_a_rejection_until_it_is_undone():
    orchestrator = Orchestrator({}).add("Ana", "Ben", "Cem")
    (id,) = orchestrator.ask(submit("Ana", "question"))["submissions"]
    rejection = m.ReviewSubmission(key="Ben", submission=id, reason="wrong\nday")
    assert "at most 500" in orchestrator.ask(replace(rejection, reason="x" * 501)).reason
    orchestrator.ask(rejection)
    assert orchestrator.ask(m.UndoReview(key="Cem", submission=id))["next"] is None
    assert own(orchestrator, "Ana") == [("rejected", "wrong day")]
    assert orchestrator.review("Cem", "")["waiting"] == 0
    for _ in range(2):
        assert orchestrator.ask(m.UndoReview(key="Ben", submission=id))["next"]["id"] == id
    assert own(orchestrator, "Ana") == [("pending",)]
    assert [orchestrator.review(key, "")["waiting"] for key in ("Ana", "Ben", "Cem")] == [0, 1, 1]
    assert orchestrator.review("Cem", "")["next"]["id"] == id


def test_an_undo_keeps_the_other_reviews():
    orchestrator = Orchestrator({}).add("Ana", "Ben", "Cem")
    orchestrator.ask(following(approvals=2))
    (id,) = orchestrator.ask(submit("Ana", "question"))["submissions"]
    for key in ("Ben", "Cem"):
        orchestrator.review(key, id)
    orchestrator.ask(m.UndoReview(key="Ben", submission=id))
    assert [orchestrator.review(key, "")["waiting"] for key in ("Ben", "Cem")] == [1, 0]
    orchestrator.review("Ben", id)
    assert own(orchestrator, "Ana") == [("approved",)]


def test_a_producer_removes_and_reopens_an_example_and_the_log_shows_who_did():
    objects = {}
    orchestrator = Orchestrator(objects).add("Ana", "Ben")
    (id,) = orchestrator.ask(submit("Ana", "junk"))["submissions"]
    orchestrator.review("Ben", id)
    freeze(orchestrator, objects, "a" * 64)
    assert orchestrator.ask(moderate(1, "remove", "spam"))["datasets"] == ["community-v1 (aaaaaaaaaaaa)"]
    page = orchestrator.ask(m.ListApproved())
    assert (page.examples, page.version, own(orchestrator, "Ana")) == ((), 2, [("removed", "spam")])
    assert orchestrator.ask(m.UndoReview(key="Ben", submission=id))["by"] == "submission_removed"
    for _ in range(2):
        orchestrator.ask(moderate(id, "reopen"))
    orchestrator.review("Ben", id)
    assert [one.split for one in orchestrator.ask(m.ListApproved()).examples] == ["train"]
    orchestrator.ask(moderate(1, "delete"))
    assert not has(objects, "junk")
    assert "its text is gone" in orchestrator.ask(moderate(1, "reopen")).reason
    (shown,) = Orchestrator(objects).ask(m.SearchSubmissions(submission="1"))["submissions"]
    assert [(one["action"], one["by"]) for one in shown["history"]] == [
        ("approve", "Ben"),
        *((action, "producer-key") for action in ("remove", "reopen")),
        ("approve", "Ben"),
        ("delete", "producer-key"),
    ]


def test_a_search_finds_every_match_once_across_its_pages():
    orchestrator = Orchestrator({}, None)
    orchestrator.ask(submit("", *(f"question {n}" + " Große  Straße" * (n < 3 or n > 570) for n in range(600))))
    orchestrator.ask(moderate(2, "remove"))

    def found(**filters):
        page = {}
        while page.get("before") != 0:
            page = orchestrator.ask(m.SearchSubmissions(before=page.get("before", 0), **filters))
            yield from (one["number"] for one in page["submissions"])

    assert list(found(text="GROSSE strasse")) == [*range(600, 571, -1), 3, 2, 1]
    assert list(found(status="removed")) == [2]
    assert list(found(text="chosen")) == []


def test_a_bad_answer_waits_for_a_correction_that_stands():
    orchestrator = Orchestrator({}).add("Ana", "Ben")
    bad = RatedExample(prompt=({"role": "user", "content": "When?"},), rejected="Never.")
    (id,) = orchestrator.ask(m.SubmitExamples(key="Ana", examples=(bad.to_bytes(),)))["submissions"]

    def waiting():
        return [one["id"] for one in orchestrator.ask(m.ListToCorrect(key="Ben"))["submissions"]]

    assert waiting() == [id]
    better = replace(bad, chosen="Monday.", corrects=id).to_bytes()
    (correction,) = orchestrator.ask(m.SubmitExamples(key="Ben", examples=(better,)))["submissions"]
    assert waiting() == []
    orchestrator.review("Ana", correction, approve=False)
    assert waiting() == [id]
    orchestrator.review("Ben", id, approve=False)
    assert waiting() == []


@pytest.mark.parametrize(
    "call",
    [
        "AddDocument",
        "SearchSubmissions",
        "ModerateSubmission",
        "SetDocumentDate",
        "RestoreDocument",
        "RetireDocument",
        "ListHistory",
        "KeepAddressing",
        "AddEncoderPiece",
        "SetEncoder",
    ],
)
def test_a_mere_member_does_not_moderate(call):
    with pytest.raises(Refused):
        community(CHARTER).check_call(Caller(peer="a" * 32, key=bytes(32), roles=frozenset({MEMBER})), call)
