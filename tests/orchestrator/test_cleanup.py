"""What a cleanup shows, deletes and keeps, also in a full store and when it is interrupted."""

import json
from dataclasses import replace
from functools import cache
from unittest import mock

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.people.trainings import NONCE_PREFIX
from dcnr.community.people.votes import Votes
from dcnr.devtools.sim.releases import a_release, weights
from dcnr.devtools.sim.run import dataset
from dcnr.documents.encoder_pieces import DELETED_ENCODERS, ENCODERS, piece_key
from dcnr.ids import sha256_of
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.dataset import manifest_key, shard_key
from dcnr.orchestrator.requests.creation import Creation
from dcnr.protocol import messages as m
from dcnr.protocol.machine import (
    Respond,
    StoreChecked,
    StoreCopy,
    StoreCreate,
    StoreDelete,
    StoreDeleteDataset,
    StoreFailed,
    Tick,
)
from dcnr.protocol.session.release import WEIGHTS, description_key, entry_key, weights_key
from tests.orchestrator.shelf import Shelf
from tests.orchestrator.test_people import Orchestrator
from tests.orchestrator.test_releases import RECIPE, the_network
from tests.scenarios.stage import Stage

DATA = dataset(0)
LATER_S = LIMITS.request_timeout_s + 2


@cache
def finished():
    """A store with one finished session, that session's id, and the VNodes with weights."""
    stage = Stage(pnodes=1, recipe=RECIPE)
    stage.run_to_end()
    stage.run_for(1.0)
    objects = {key: data for key, data in stage.world.store.objects.items() if not key.startswith("orchestrators/")}
    objects |= {shard_key(sha256): b"rows" for sha256 in DATA.shard_sizes()}
    return objects, stage.session, tuple(weights(stage.checkers.oracle, 0))


class Disk(Shelf):
    """A store that creates nothing while it holds ``capacity_bytes``."""

    capacity_bytes = float("inf")

    def perform(self, effect):
        if isinstance(effect, StoreCreate) and sum(map(len, self.objects.values())) >= self.capacity_bytes:
            self.effects.answer(effect.id, StoreFailed(id=effect.id, reason="it is full", is_full=True))
        elif isinstance(effect, StoreCopy):
            self.objects |= {target: self.objects[source] for source, target in effect.pairs}
            self.effects.answer(effect.id, StoreChecked(id=effect.id, damaged={}))
        else:
            super().perform(effect)


class Club:
    """The release `base` is current, and the finished session has become the candidate `lost`, whose vote was closed."""

    def __init__(self):
        objects, self.session, self.vnodes = finished()
        self.objects, self.releases = dict(objects), {}
        self.promote(self.add("base"))
        self.vote(self.add("lost", dataset=DATA.id, origin={"session": self.session, "step": RECIPE.steps}))
        self.restart()

    def restart(self):
        self.orchestrator = Orchestrator(self.objects, None)
        self.orchestrator.store = Disk(self.orchestrator, self.objects)

    def log(self, key, **entry):
        self.objects[next(name for name in map(key, range(1, 99)) if name not in self.objects)] = json_bytes(entry)

    def add(self, name, adapts=None, **fields):
        contents = {vnode: f"{name} {vnode}".encode() for vnode in self.vnodes}
        release = self.releases[name] = replace(a_release(name, the_network(), contents), **fields)
        self.objects |= {weights_key(sha256_of(data)): data for data in contents.values()}
        self.objects[description_key(release.id)] = release.to_bytes()
        self.log(entry_key, do="add", release=release.id, unix_s=0, base=adapts and adapts.id)
        return release

    def promote(self, release):
        self.log(entry_key, do="promote", release=release.id, model="m")

    def vote(self, release, picks="", close=True):
        entry = Votes().open(release, self.releases["base"], ["ana"], 20, 0.0)
        self.log(Votes.key, **entry)
        number = sum(b'"open"' in data for key, data in self.objects.items() if key.startswith("people/votes/"))
        for at, pick in enumerate(picks):
            ballot = {"id": str(at), "person": "ana", "question": str(at), "pick": pick, "candidate": "a"}
            self.log(Votes.key, do="ballot", vote=number, ballot=ballot)
        if close:
            self.log(Votes.key, do="close", vote=number)

    def ask(self, message):
        id = self.orchestrator.send(message)
        self.orchestrator.store.settle()
        while not any(isinstance(reply, Respond) and reply.id == id for reply in self.orchestrator.store.others):
            assert self.orchestrator.now < 1000, "it never answers"
            self.orchestrator.run_for(0.5)
        return self.orchestrator.reply(id)

    def train(self, name, init_from="", nonce="", then=""):
        recipe = json_bytes(RECIPE.to_json())
        request = m.CreateSession(
            network=the_network().id,
            dataset=DATA.id,
            recipe=recipe,
            nonce=nonce or name,
            name=name,
            init_from=init_from,
        )
        with mock.patch.object(Creation, "_check_room"):  # There is no PNode.
            assert isinstance(created := self.ask(request), m.SessionCreated), created
        if then:
            self.ask(m.ControlSession(session=name, action=then))

    def plan(self, unreleased=False):
        return self.ask(m.PlanCleanup(unreleased=unreleased))["items"]

    def shown(self, unreleased=False):
        names = {self.session[:12]: "trained"}
        return {
            (names.get(item["name"], item["name"]) or item["kind"]): item["reason"] for item in self.plan(unreleased)
        }

    def clean(self, items):
        return self.ask(m.CleanUp(items=tuple(item["id"] for item in items)))

    def large_bytes(self):
        return sum(len(data) for key, data in self.objects.items() if key.endswith((".safetensors", ".bin")))


ALL = {"trained": "released", "simulated": "released", "lost": "closed"}


def test_the_plan_changes_nothing_and_the_cleanup_frees_what_it_has_shown():
    club = Club()
    club.objects |= {weights_key("0" * 64): b"half a model", shard_key("f" * 64): b"half a dataset"}
    before, before_bytes = dict(club.objects), club.large_bytes()
    assert club.shown() == ALL | {"uploads": "unused"}
    items = club.plan()
    assert club.objects == before
    assert sorted(club.clean(items)["deleted"]) == sorted(item["id"] for item in items)
    assert club.ask(m.PlanCleanup())["waiting_bytes"] == items[2]["size_bytes"] > 0
    club.orchestrator.run_for(LATER_S)
    club.clean(club.plan())  # The shelf leaves the shards of a deleted dataset, as an interrupted deletion does.
    assert before_bytes - club.large_bytes() == sum(item["size_bytes"] for item in items)
    base = {weights_key(stored.sha256) for stored in club.releases["base"].weights.values()}
    assert {key for key in club.objects if key.endswith((".safetensors", ".bin"))} == base
    assert (club.plan(unreleased=True), club.clean(items)) == ([], {"deleted": [], "kept": [], "outcome": "already"})
    assert club.ask(m.GetTally(key=""))["candidate"] == "lost"


def test_only_rejected_candidates_go_and_only_if_nothing_descends_from_them():
    club = Club()
    club.add("imported")
    club.vote(club.add("defeated"), "b" * 20, close=False)
    club.vote(club.add("winner"), "a" * 20, close=False)
    for name in ("adapted", "continued", "begun with", "promoted anyway"):
        club.vote(club.add(name))
    club.add("adapter", adapts=club.releases["adapted"])
    club.add("child", origin={"base": "continued"})
    club.promote(club.releases["promoted anyway"])
    club.promote(club.releases["base"])
    club.vote(club.add("open"), close=False)
    club.train("running", init_from="begun with")
    assert club.shown(unreleased=True) == {"trained": "released", "lost": "closed", "defeated": "lost"}


@pytest.mark.parametrize("state", ["", "suspend"])
def test_what_has_become_needed_since_the_plan_stays(state):
    club = Club()
    items = club.plan()
    club.train("new", init_from=club.session, then=state)
    club.promote(club.releases["lost"])
    before_bytes = club.large_bytes()
    assert (club.clean(items)["deleted"], club.large_bytes()) == ([], before_bytes)


def test_a_suspended_session_and_its_dataset_stay():
    club = Club()
    club.train("paused", then="suspend")
    assert club.shown(unreleased=True) == {"trained": "released", "lost": "closed"}


def test_sessions_stay_while_only_they_tell_an_erasure_on_what_a_release_was_trained():
    club = Club()
    club.train("continued", init_from=club.session, then="stop")
    assert {"trained", "continued"} < set(club.shown())
    (continued,) = (info.session for info in club.ask(m.SessionQuery()).sessions if info.session != club.session)
    club.add("grandchild", dataset="d" * 64, origin={"session": continued, "step": 0})
    assert club.shown(unreleased=True) == {"lost": "closed"}


@pytest.mark.parametrize(("parent", "left"), [("lost", {"trained": "released"}), ("", {"lost": "closed"})])
def test_what_a_session_needs_stays_if_this_orchestrator_has_not_read_it(parent, left):
    club = Club()
    unaware = club.orchestrator
    club.restart()
    club.train("elsewhere", init_from=parent or club.session, then="suspend")
    club.orchestrator = unaware
    assert club.shown(unreleased=True) == left


def test_a_session_stays_if_it_has_trained_on_since_the_plan():
    stage = Stage(pnodes=1, recipe=RECIPE)
    stage.run_to_end()
    shown = json.loads(stage.ask(m.PlanCleanup(unreleased=True), for_s=3)[0].json)["items"][0]
    stage.world.checker.sessions.clear()  # It knows only the steps of the recipe.
    stage.ask(m.ControlSession(session=shown["name"], action="extend", steps=8, learning_rate=0.1), for_s=10)
    assert stage.ask(m.SessionQuery())[0].sessions[0].state == "finished"
    reply = json.loads(stage.ask(m.CleanUp(items=(shown["id"],)))[0].json)
    assert reply == {"deleted": [], "kept": [shown["id"]], "outcome": "overtaken", "by": "needed_again"}


def test_nothing_goes_that_was_not_shown_nor_what_that_needs():
    club = Club()
    club.objects[weights_key("0" * 64)] = b"the first object of an upload"
    items = club.plan()
    club.train("later", init_from="lost", then="stop")
    club.objects[weights_key("1" * 64)] = b"its second object"
    assert club.clean(items) == {
        "deleted": [items[0]["id"]],
        "kept": [item["id"] for item in items[1:]],
        "outcome": "done",
    }
    assert club.shown() == {"later": "empty", "simulated": "released", "lost": "closed", "uploads": "unused"}


def test_results_that_are_no_release_are_only_included_on_request():
    club = Club()
    club.log(entry_key, do="delete", release=club.releases["lost"].id)
    other = replace(DATA, name="fresh")
    club.objects[manifest_key(other.id)] = other.to_bytes()
    assert (club.shown(), club.ask(m.PlanCleanup())["unreleased"]) == ({"uploads": "unused"}, 3)
    expected = dict.fromkeys(("trained", "simulated", "fresh"), "unreleased") | {"uploads": "unused"}
    assert club.shown(unreleased=True) == expected


def test_a_training_request_and_an_open_vote_keep_their_sessions_and_data():
    club = Club()
    request = {"number": 1, "id": "r", "name": "v1", "base": club.releases["lost"].id, "organizer": "", "unix_s": 0}
    club.log(Votes.key, do="training", **request)
    club.objects[shard_key("f" * 64)] = b"the examples that it is freezing"
    assert club.shown(unreleased=True) == {"trained": "released"}
    club.train("its session", nonce=f"{NONCE_PREFIX}r-1", then="stop")
    assert club.shown(unreleased=True) == {"trained": "released", "uploads": "unused"}
    club = Club()
    club.vote(club.add("open", origin={"session": club.session, "step": 1}), close=False)
    assert club.shown(unreleased=True) == {"lost": "closed"}


def test_a_session_stays_while_only_it_can_verify_the_steps_of_a_release():
    club = Club()
    checkpoint = {"session": club.session, "step": 6, "manifest": "m", "index": 99, "parent": ""}
    steps = [{"session": club.session, "manifest": "m", "first": 1, "last": 6}]
    club.log(entry_key, do="audited", weights=club.releases["lost"].id, checkpoint=checkpoint, unchecked=steps)
    assert club.shown() == ALL
    club.log(entry_key, do="audited", weights=club.releases["base"].id, checkpoint=checkpoint, unchecked=steps)
    assert club.shown() == {"lost": "closed"}


def test_the_weights_of_a_running_import_stay():
    club = Club()
    club.objects[weights_key("0" * 64)] = b"uploaded"
    items = club.plan()[-1:]
    club.ask(m.PrepareRelease(name="new", network=the_network().id))
    assert (club.clean(items)["deleted"], club.ask(m.PlanCleanup())["waiting_bytes"]) == ([], len(b"uploaded"))


def test_only_the_pieces_of_the_chosen_encoder_stay():
    club, manifests = Club(), {}
    for name in (b"old", b"new"):
        manifests[name] = "\n".join(map(sha256_of, (b"shared", name))).encode()
        club.objects |= {piece_key(sha256_of(data)): data for data in (b"shared", name, manifests[name])}
        club.ask(m.SetEncoder(encoder=sha256_of(manifests[name])))
    club.clean([item for item in club.plan() if item["kind"] == "encoder"])
    assert {data for key, data in club.objects.items() if key.startswith(ENCODERS)} == {
        b"shared",
        b"new",
        manifests[b"new"],
    }
    [tombstone] = [data for key, data in club.objects.items() if key.startswith(DELETED_ENCODERS)]
    assert piece_key(sha256_of(b"old")) in json.loads(tombstone)


@pytest.mark.parametrize("kinds", [("session", "dataset", "release"), ("release",)])
def test_a_full_store_is_cleaned(kinds):
    club = Club()
    items = [item for item in club.plan() if item["kind"] in kinds]
    club.objects[weights_key(next(iter(club.releases["lost"].weights.values())).sha256)] = bytes(1 << 20)
    club.objects[next(key for key in club.objects if "/objects/" in key)] = bytes(1 << 20)
    club.orchestrator.store.capacity_bytes = 2 << 20
    assert club.clean(items)["deleted"] == [item["id"] for item in items]


def test_a_store_that_stays_full_says_so():
    club = Club()
    club.orchestrator.store.capacity_bytes = 0
    assert club.clean(club.plan()).reason_code == "still_full"


@pytest.mark.trial
def test_a_cleanup_that_is_killed_after_any_write_is_completed_by_the_next():
    base, is_over, writes = Club().releases["base"], False, 0
    while not is_over:
        club, writes = Club(), writes + 1
        orchestrator, left = club.orchestrator, writes
        id = orchestrator.send(m.CleanUp(items=tuple(item["id"] for item in club.plan())))
        while left and not (is_over := any(getattr(reply, "id", 0) == id for reply in orchestrator.store.others)):
            if not orchestrator.out:
                orchestrator.now = orchestrator._machine.deadline()
                orchestrator.answer(0, Tick())
                continue
            left -= isinstance(orchestrator.out[0], StoreCreate | StoreDelete | StoreDeleteDataset)
            orchestrator.store.perform(orchestrator.out.pop(0))
        club.restart()
        club.clean(club.plan())
        club.orchestrator.run_for(LATER_S)
        club.clean(club.plan())
        assert club.large_bytes() == base.size_bytes, writes
        assert sum(key.startswith(WEIGHTS) for key in club.objects) == len(base.weights)
    assert writes > 5
