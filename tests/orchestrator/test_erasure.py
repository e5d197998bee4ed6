"""An erasure deletes what its plan says, whenever it is interrupted and whatever races with it."""

import itertools
import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people.directory import Directory, key_sha256
from dcnr.community.people.erasure import lagging_copies
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.labels import concealed
from dcnr.community.people.log import LABELS, SNAPSHOTS, TOMBSTONES, text_key
from dcnr.community.people.set_aside import SetAside
from dcnr.community.trust.evidence import description_key as evidence_key
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.dataset import Column, Manifest, Shard, Split, TokenizerRef, manifest_key, shard_key
from dcnr.orchestrator.people import stored_log
from dcnr.protocol import messages as m
from dcnr.protocol.machine import StoreCreate
from dcnr.protocol.session.release import description_key, entry_key
from dcnr.runtime.store.replication import layout
from tests.community.people.test_votes import release
from tests.orchestrator.test_join_links import confirm, join, link, names
from tests.orchestrator.test_moderation import document, moderate, own
from tests.orchestrator.test_organizers import by, changes
from tests.orchestrator.test_people import Orchestrator, has, submit, with_releases
from tests.orchestrator.test_trainings import club as training_club

CEM = join("Cemil").key
TRACES = "Cemil", "0171-555", "cemils-list", "flowerpot", "my neighbour", "has a number"


def dataset(objects, name):
    rows = Split(count=1, shards=((Shard(sha256=sha256_of(name.encode()), count=1),),))
    column = Column(name="tokens", dtype="int64", shape=(1,))
    manifest = Manifest(name=name, kind="columns", stored=(column,), train=rows, validation=rows)
    objects[manifest_key(manifest.id)] = manifest.to_bytes()
    return manifest.id


def freezing(orchestrator):
    """Begins a freeze, and returns the request that ends it."""
    page = orchestrator.ask(m.ListApproved())
    id = dataset(orchestrator.store.objects, f"community-v{page.version}")
    return m.RecordDataset(dataset=id, version=page.version, position=page.position, held_out=())


def community(objects):
    """Cemil has an approved example and document, a rejected example, and a reason in a review. The organizer Ana has an example."""
    orchestrator = Orchestrator(objects).add("Ana")
    for request in (m.SetOrganizer(name="Ana", organizer=True), link(), join("Cemil"), confirm("Cemil")):
        orchestrator.ask(request)
    good, bad = orchestrator.ask(submit(CEM, "Call 0171-555?", "Or 0171-555-2?"))["submissions"]
    upload = orchestrator.ask(m.UploadDocument(key=CEM, text=document("cemils-list.md", "Under the flowerpot.")))
    (anas,) = orchestrator.ask(submit("Ana", "Who sings?"))["submissions"]
    for id in (good, upload["id"]):
        orchestrator.review("Ana", id)
    orchestrator.ask(m.ReviewSubmission(key="Ana", submission=bad, reason="It has a number"))
    orchestrator.ask(m.ReviewSubmission(key=CEM, submission=anas, reason="That is my neighbour"))
    orchestrator.ask(freezing(orchestrator))
    return orchestrator


def plan_of(orchestrator, name="Cemil"):
    return orchestrator.ask(m.GetErasurePlan(name=name))


def erase(plan):
    return m.ErasePerson(person=plan["person"], confirmed=(*plan["documents"], *plan["datasets"]))


def traces(objects):
    return [text for text in TRACES if has(objects, text)]


def stages(orchestrator):
    return {person["name"]: person["stage"] for person in orchestrator.ask(m.ListErasable())["people"]}


def logs(objects):
    return {key: data for key, data in objects.items() if key.startswith("people/") and key[-20:].isdecimal()}


def test_an_erasure_deletes_name_and_texts_and_rewrites_no_log():
    objects = {}
    orchestrator, other = community(objects), Orchestrator(objects)
    assert (names(other), own(other, "Ana")) == (["Ana", "Cemil"], [("rejected", "That is my neighbour")])
    before, plan = dict(objects), plan_of(orchestrator)
    assert (traces(objects), traces(logs(objects))) == (list(TRACES), [])
    assert (plan["submissions"], [*plan["documents"].values()], [*plan["datasets"].values()]) == (
        3,
        ["cemils-list.md"],
        ["community-v1"],
    )
    for _ in range(2):
        assert orchestrator.ask(by("Ana", erase(plan)))["remains"] == {}
    assert (traces(objects), logs(before).items() <= objects.items()) == ([], True)
    deleted = before.keys() - objects.keys()
    assert deleted - layout.withdrawn_texts(objects) == set(map(manifest_key, plan["datasets"]))
    for each in (other, Orchestrator(objects)):
        assert (stages(each), own(each, "Ana")) == ({"Ana": ""}, [("rejected",)])
        assert changes(each, "Ana")[-2:] == [(None, "confirm", ""), ("Ana", "erase", "")]
        assert "cemil" not in json.dumps(each.ask(m.SearchSubmissions(status="withdrawn", documents=True)))
        assert each.ask(m.GetProfile(key=CEM)).kind == "NotAdmitted"
    assert orchestrator.ask(join("Cemil"))["name"] == "Cemil"


@pytest.mark.trial
def test_an_interrupted_erasure_is_shown_and_completed_by_a_repetition():
    start = {}
    plan = plan_of(community(start))
    for writes in itertools.count(1):
        objects = dict(start)
        if Orchestrator(objects).killed_during(erase(plan), writes):
            break
        restarted = Orchestrator(objects)
        ((name, stage),) = (stages(restarted).items() - {("Ana", "")}) or [("", "")]
        assert (stage, name == "Cemil") == ("begun", True) or not traces(objects), writes
        if name:
            assert restarted.ask(erase(plan_of(restarted, name)))["stage"] == "erased"
        assert (traces(objects), stages(restarted)) == ([], {"Ana": ""})
        assert not objects.keys() & map(manifest_key, plan["datasets"])
    assert writes > 20


def test_a_plan_that_has_grown_is_refused_and_nothing_is_deleted():
    objects = {}
    orchestrator = community(objects)
    plan = plan_of(orchestrator)
    upload = orchestrator.ask(m.UploadDocument(key=CEM, text=document("more.md", "More.")))
    orchestrator.review("Ana", upload["id"])
    before = dict(objects)
    refusal = orchestrator.ask(erase(plan))
    assert (refusal.reason_code, "more.md" in refusal.reason, objects) == ("erasure_changed", True, before)


def test_a_freeze_that_races_with_an_erasure_does_not_keep_the_text():
    objects = {}
    orchestrator = community(objects)
    dataset(objects, "shakespeare")
    repeated = freezing(orchestrator)
    orchestrator.review(CEM, orchestrator.ask(submit("Ana", "More?"))["submissions"][0])
    unrecorded = freezing(orchestrator)
    plan = plan_of(orchestrator)
    assert sorted(plan["datasets"].values()) == ["community-v1", "community-v2"]
    orchestrator.ask(erase(plan))
    assert ["erased" in orchestrator.ask(late).reason for late in (repeated, unrecorded)] == [True, True]
    assert orchestrator.ask(freezing(orchestrator)) == {"version": 2}


def test_a_dataset_that_is_frozen_during_an_erasure_needs_another_confirmation():
    objects = {}
    orchestrator = community(objects)
    request = orchestrator.send(erase(plan_of(orchestrator)))
    while not isinstance(orchestrator.out[0], StoreCreate):
        orchestrator.store.perform(orchestrator.out.pop(0))
    late = dataset(objects, "community-v2")
    assert (orchestrator.reply(request).reason_code, stages(orchestrator)["Cemil"]) == ("erasure_changed", "begun")
    orchestrator.ask(erase(plan_of(orchestrator)))
    assert (manifest_key(late) in objects, traces(objects)) == (False, [])


def test_a_review_that_another_orchestrator_has_authenticated_before_the_erasure_is_not_logged():
    objects = {}
    orchestrator, other = community(objects), Orchestrator(objects)
    (id,) = orchestrator.ask(submit("Ana", "More?"))["submissions"]
    request = other.send(m.ReviewSubmission(key=CEM, submission=id, reason="Ask my neighbour"))
    while not isinstance(other.out[0], StoreCreate):
        other.store.perform(other.out.pop(0))
    orchestrator.ask(erase(plan_of(orchestrator)))
    assert (other.reply(request).reason_code, traces(objects)) == ("removed", [])


def test_what_others_have_copied_is_named():
    orchestrator = community({})
    question = ({"role": "user", "content": "Is it 0171-555?"},)
    rated = m.SubmitExamples(key=CEM, examples=(RatedExample(prompt=question, rejected="No").to_bytes(),))
    correction = RatedExample(prompt=question, chosen="Yes", corrects=orchestrator.ask(rated)["submissions"][0])
    orchestrator.ask(m.SubmitExamples(key="Ana", examples=(correction.to_bytes(),)))
    assert orchestrator.ask(erase(plan_of(orchestrator)))["remains"] == {"submissions": ["6"]}


def test_versions_of_a_document_are_asked_for_and_those_of_others_are_named():
    objects = {}
    orchestrator = community(objects)
    (first,) = plan_of(orchestrator)["documents"]
    later = orchestrator.ask(m.UploadDocument(key="Ana", text=document("keys.md", "In the shed."), replaces=first))
    orchestrator.review(CEM, later["id"])
    orchestrator.ask(by("Ana", m.AddDocument(text=document("fees.md", "40 euros."))))
    orchestrator.ask(by("Ana", moderate(2, "remove", "Ana says so")))
    plan = plan_of(orchestrator)
    assert ([*plan["documents"]], plan["remains"]) == ([first], {"submissions": [str(later["number"])]})
    assert orchestrator.ask(erase(plan_of(orchestrator, "Ana")))["remains"] == {"documents": ["fees.md"]}
    assert not has(objects, "Ana")


def test_descendants_of_a_trained_release_remain_and_a_vote_on_one_or_a_training_must_end_first():
    objects = with_releases("base", "other")
    orchestrator = community(objects)
    (trained_on,) = plan_of(orchestrator)["datasets"]
    tokenizer = TokenizerRef(kind="file", sha256="0" * 64, vocab=9)
    first = replace(release("v1"), tokenizer=tokenizer, dataset=trained_on)
    for number, made in enumerate((first, replace(release("v2"), tokenizer=tokenizer, origin={"base": "v1"})), 4):
        objects[description_key(made.id)] = made.to_bytes()
        objects[entry_key(number)] = json_bytes({"do": "add", "release": made.id, "unix_s": 0})
    for candidate, obstacles in (("other", {}), ("v2", {"votes": ["2"]})):
        orchestrator.ask(m.CloseVote())
        orchestrator.ask(m.OpenVote(candidate=candidate, quota=20))
        plan = plan_of(orchestrator)
        assert (plan["obstacles"], plan["remains"]) == (obstacles, {"releases": ["v1", "v2"]})
    assert (orchestrator.ask(erase(plan)).reason_code, traces(objects)) == ("erasure_waits", list(TRACES))

    _, server = training_club("When?")
    server.organize(m.RequestTraining(id="first"))
    assert [[*plan_of(server, name)["obstacles"]] for name in ("Ana", "Ben")] == [["training"], []]


def test_evidence_and_the_shards_of_a_killed_freeze_are_named():
    objects = {shard_key(sha256_of(b"community-v1")): b"in a dataset", shard_key("a" * 64): b"in none"}
    objects[evidence_key("e" * 64)] = b"{}"
    orchestrator = community(objects)
    assert orchestrator.ask(erase(plan_of(orchestrator)))["remains"] == {"shards": ["1"], "evidence": ["e" * 12]}


def test_a_name_that_several_have_had_does_not_choose_whom_to_erase():
    orchestrator = community({})
    removed = plan_of(orchestrator)["person"]
    orchestrator.ask(m.ChangePerson(action="remove", name="Cemil"))
    assert f"(present), {removed} (removed)" in plan_of(orchestrator.add("Cemil")).reason
    orchestrator.ask(erase(plan_of(orchestrator, removed)))
    assert names(orchestrator) == ["Ana", "Cemil"]


def test_copies_that_lag_are_named():
    current = m.StandbyState(peer="a" * 40, confirmed=True, silent_s=0.0)
    standbys = current, replace(current, peer="b" * 40, confirmed=False)
    mirror = m.MirrorState(url="mirror", behind_s=3.0, problem="", copied_bytes=0)
    status = replace(Orchestrator({}).ask(m.GetStatus()), standbys=standbys, mirror=(mirror,))
    assert lagging_copies([status]) == {"copies": ["b" * 12, "mirror"]}


def test_only_a_producer_erases_an_organizer():
    objects = {}
    orchestrator = community(objects)
    ana, cemil = erase(plan_of(orchestrator, "Ana")), erase(plan_of(orchestrator))
    assert orchestrator.ask(by("Ana", ana)).reason_code == "is_an_organizer"
    assert orchestrator.ask(by(CEM, cemil)).reason_code == "not_an_organizer"
    assert (orchestrator.ask(ana)["stage"], has(objects, "Ana")) == ("erased", False)


def test_a_member_downloads_the_own_data_and_asks_for_erasure(monkeypatch):
    monkeypatch.setattr("dcnr.orchestrator.people.own_data._PAGE", 1)
    orchestrator = community({})
    pages = [orchestrator.ask(m.GetOwnData(key=CEM))]
    while pages[-1]["after"]:
        pages.append(orchestrator.ask(m.GetOwnData(key=CEM, after=pages[-1]["after"])))
    assert [text for text in (*TRACES, "Who sings", "Ana") if text in json.dumps(pages)] == list(TRACES[:5])
    unconfirmed = join("Eve")
    orchestrator.ask(unconfirmed)
    assert orchestrator.ask(m.GetOwnData(key=unconfirmed.key))["profile"]["name"] == "Eve"
    for requested, stage in ((True, "requested"), (True, "requested"), (False, "")):
        assert orchestrator.ask(m.RequestErasure(key=unconfirmed.key, requested=requested))["erasure"] == stage
        assert stages(orchestrator) == {"Ana": "", "Cemil": "", "Eve": stage}


# --- labels -------------------------------------------------------------------------------------------------


def adding(name, key):
    return m.ChangePerson(action="add", name=name, key_sha256=key_sha256(key))


@pytest.mark.parametrize("reads_meanwhile", [False, True])
def test_two_orchestrators_give_a_name_once_and_the_loser_deletes_its_label(reads_meanwhile):
    objects = {}
    loser, winner = Orchestrator(objects), Orchestrator(objects)
    request = loser.send(adding("cemil", "first"))
    while not isinstance(loser.out[0], StoreCreate):
        loser.store.perform(loser.out.pop(0))
    label = loser.out.pop(0)
    winner.ask(adding("Cemil", "second"))
    if reads_meanwhile:
        assert names(loser) == ["Cemil"]
    loser.store.perform(label)
    assert (loser.reply(request).kind, names(loser), has(objects, "cemil")) == ("UsageError", ["Cemil"], False)
    assert label.key in layout.withdrawn_texts(objects)


def test_a_name_that_a_crash_has_left_without_an_entry_is_erased_with_its_person():
    objects = {}
    for name in ("Cemil", "Ida"):
        Orchestrator(objects).killed_during(adding(name, "lost"), 1)
    orchestrator = Orchestrator(objects).add("Cemil")
    orchestrator.ask(erase(plan_of(orchestrator)))
    assert (has(objects, "Cemil"), has(objects, "Ida")) == (False, True)


@pytest.mark.parametrize("is_logged", [False, True])
def test_an_erasure_spares_the_name_of_a_namesake_who_is_being_added(is_logged):
    objects = {}
    orchestrator, other = Orchestrator(objects).add("Cemil"), Orchestrator(objects)
    erasure = erase(plan_of(orchestrator))
    orchestrator.ask(m.ChangePerson(action="remove", name="Cemil"))
    erasing = orchestrator.send(erasure)
    while getattr(orchestrator.out[0], "prefix", "") != LABELS:
        orchestrator.store.perform(orchestrator.out.pop(0))
    addition = other.send(adding("Cemil", "new"))
    while not (isinstance(other.out[0], StoreCreate) and other.out[0].key.startswith(Directory.prefix())):
        other.store.perform(other.out.pop(0))
    while not is_logged and not getattr(orchestrator.out[0], "key", "").startswith(TOMBSTONES):
        orchestrator.store.perform(orchestrator.out.pop(0))
    other.store.settle()
    assert orchestrator.reply(erasing)["stage"] == "erased"
    assert (other.reply(addition).people[0].name, names(Orchestrator(objects))) == ("Cemil", ["Cemil"])


def test_the_name_of_a_namesake_who_waits_for_a_governor_stays_and_is_named():
    entry, label = concealed(Directory().add("Cemil", "0" * 64, 1.0), "salt")
    offer = SetAside().offer([entry | {"log": "directory"}], "standby")
    objects = {SetAside.key(1): json_bytes(offer), text_key(entry["label"]): label}
    orchestrator = Orchestrator(objects).add("Cemil")
    assert orchestrator.ask(erase(plan_of(orchestrator)))["remains"] == {"namesakes": [entry["person"]]}
    assert text_key(entry["label"]) in objects


def test_a_store_that_an_older_version_has_copied_loses_the_erased_labels_and_no_other():
    objects = {}
    orchestrator = community(objects)
    kept = {key: data for key, data in objects.items() if key.startswith(LABELS)}
    orchestrator.ask(erase(plan_of(orchestrator)))
    successor = Orchestrator(copy := objects | kept)
    names(successor)
    successor.run_for(2 * LIMITS.request_timeout_s + 1)
    assert (traces(copy), names(Orchestrator(copy))) == ([], ["Ana"])


def test_a_name_that_arrives_after_its_entry_replaces_the_placeholder():
    objects = {}
    Orchestrator(objects).add("Cemil")
    (label,) = (key for key in objects if key.startswith(LABELS))
    data, orchestrator = objects.pop(label), Orchestrator(objects)
    assert orchestrator.ask(m.GetProfile(key="Cemil"))["name"].startswith("person ")
    objects[label] = data
    assert (names(orchestrator), layout.hash_in(label)) == (["Cemil"], sha256_of(data))
    assert not any(key.startswith(TOMBSTONES) for key in objects)


def test_snapshots_have_no_label_and_lose_a_name_of_an_older_entry(monkeypatch):
    monkeypatch.setattr(stored_log, "_SNAPSHOT_ENTRIES", 12)
    objects = {Directory.key(1): json_bytes(Directory().add("Olga", key_sha256("Olga"), 0.0))}
    orchestrator = community(objects)
    for number in range(8):
        orchestrator.add(str(number)).ask(submit("Ana", str(number)))
        orchestrator.run_for(0.01)

    def snapshots():
        return {key: data for key, data in objects.items() if key.startswith(SNAPSHOTS)}

    assert (len(snapshots()), traces(snapshots()), has(snapshots(), "Olga")) == (2, [], True)
    restarted = Orchestrator(objects)
    for request in (m.GetErasurePlan(name="Cemil"), m.GetErasurePlan(name="Olga")):
        asked = restarted.send(request)
        restarted.store.settle()
        restarted.run_for(0.1)
        plan = restarted.reply(asked)
        assert plan["name"] == "Olga" or [*plan["documents"].values()] == ["cemils-list.md"]
    assert restarted.ask(erase(plan))["remains"] == {"entries": [Directory.key(1)]}
    restarted.run_for(0.1)
    assert [key for key, data in objects.items() if b"Olga" in data] == [Directory.key(1)]


def test_a_training_request_is_named_in_place_of_its_session():
    _, server = training_club("When?")
    frozen = freezing(server)
    for request in (frozen, m.RequestTraining(id="first")):
        server.ask(request)
    plans = server._machine._clients.people.erasure.plans
    sessions = [
        SimpleNamespace(status="running", record=SimpleNamespace(dataset=frozen.dataset, nonce=nonce, name=name))
        for name, nonce in (("requested", plans.votes.state.training.nonce), ("typed", "other"))
    ]
    plans._trained_on = lambda datasets: (sessions, {})
    assert plan_of(server, "Ana")["obstacles"] == {"training": ["training-1"], "sessions": ["typed"]}
