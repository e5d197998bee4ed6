"""Orchestrators that share a store answer requests about people, and may be killed after any store operation."""

import itertools
import json
import weakref
from dataclasses import replace

import pytest

from dcnr.base.limits import LIMITS
from dcnr.community.membership.callers import MEMBER, Caller
from dcnr.community.people.directory import key_sha256
from dcnr.community.people.examples import RatedExample
from dcnr.community.people.log import TEXTS, tombstone_key
from dcnr.community.trust.charter import id_of
from dcnr.community.trust.ledger import LedgerEntry, SettledWork
from dcnr.community.trust.store_keys import charter_key
from dcnr.errors import Refused
from dcnr.ids import Incarnation
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.dataset import TokenizerRef
from dcnr.orchestrator.community.admissions import member_key
from dcnr.orchestrator.community.ledger import entry_key as ledger_key
from dcnr.orchestrator.community.ledger import seal as seal_entry
from dcnr.orchestrator.orchestrator import OrchestratorMachine
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Request, Respond, StoreCreate, StoreDelete, Tick
from dcnr.protocol.session.release import CURRENT, Release, description_key, entry_key
from dcnr.runtime.home.charter_files import seal
from tests.community.people.test_votes import release
from tests.orchestrator.shelf import Alone, Shelf
from tests.runtime.transport.community import CHARTER, GOVERNOR, ORCHESTRATOR, community

NUMBERS = itertools.count(1)


class Orchestrator(Alone):
    """``charter``: ``None`` = it has no community."""

    def __init__(self, objects, charter=CHARTER):
        self.out, self.now, self.store = [], 0.0, Shelf(self, objects)
        if charter is not None:
            objects.setdefault(charter_key(1), seal(charter.to_bytes(), GOVERNOR))
        self.community = charter and community(charter)
        self._machine = OrchestratorMachine(
            peer=f"{next(NUMBERS):032x}",
            incarnation=Incarnation(boot=1, nonce=str(next(NUMBERS))),
            addresses=("alone:1",),
            secret=bytes(32),
            limits=LIMITS,
            seed=1,
            community=self.community,
            signer=charter and ORCHESTRATOR,
        )
        weakref.finalize(self, self._machine.close)
        self.answer(0, Tick())
        self.store.settle()

    def send(self, message):
        self.answer(0, Request(id=(id := next(NUMBERS)), message=message))
        return id

    def reply(self, id):
        self.store.settle()
        replies = [one.message for one in self.store.others if isinstance(one, Respond) and one.id == id]
        return json.loads(replies[-1].json) if isinstance(replies[-1], m.Document) else replies[-1]

    def ask(self, message):
        return self.reply(self.send(message))

    def add(self, *names):
        """Each person's key is the name."""
        for name in names:
            self.ask(m.ChangePerson(action="add", name=name, key_sha256=key_sha256(name)))
        return self

    def review(self, key, submission, approve=True):
        return self.ask(m.ReviewSubmission(key=key, submission=submission, approve=approve))

    def statuses(self, key):
        return [one["status"] for one in reversed(self.ask(m.ListSubmissions(key=key))["submissions"])]

    def killed_during(self, message, writes):
        """Handles a request up to so many writes and deletions. Returns whether that was all of it."""
        self.send(message)
        while self.out and writes:
            writes -= isinstance(self.out[0], StoreCreate | StoreDelete)
            self.store.perform(self.out.pop(0))
        return not self.out


def submit(key, *questions):
    examples = (RatedExample(prompt=({"role": "user", "content": text},), chosen="answer") for text in questions)
    return m.SubmitExamples(key=key, examples=tuple(example.to_bytes() for example in examples))


def has(objects, text):
    return any(text.encode() in data for data in objects.values())


def with_releases(*names):
    """A store in which the first release is the current one, and from which the others were trained."""
    objects, tokenizer = {}, TokenizerRef(kind="file", sha256="0" * 64, vocab=9)
    made = [replace(release(name), tokenizer=tokenizer, origin={"base": names[0]}) for name in names]
    entries = [{"do": "add", "release": one.id, "unix_s": 0} for one in made]
    for number, entry in enumerate([*entries, {"do": "promote", "release": made[0].id, "model": "m"}], 1):
        objects[entry_key(number)] = json_bytes(entry)
    return objects | {description_key(one.id): one.to_bytes() for one in made}


def ballot(key, number, vote=1):
    return m.CastBallot(
        key=key, vote=vote, receipt=f"{key}{vote}{number}", question=str(number), pick="b", candidate="b"
    )


def following(**changes):
    later = replace(CHARTER, version=2, previous=(id_of(CHARTER.to_bytes()),), **changes)
    return m.PublishCharter(charters=tuple(seal(one.to_bytes(), GOVERNOR) for one in (CHARTER, later)))


# --- people ---------------------------------------------------------------------------------------------------


def test_a_key_works_at_every_orchestrator_until_it_is_replaced_or_removed():
    objects = {}
    one, other = Orchestrator(objects).add("Ana"), Orchestrator(objects)
    assert other.ask(m.GetProfile(key="Ana"))["name"] == "Ana"
    assert "already" in one.ask(m.ChangePerson(action="add", name=" ANA", key_sha256=key_sha256("x"))).reason
    assert "printable" in one.ask(m.ChangePerson(action="add", name="a\x1b[2J", key_sha256=key_sha256("x"))).reason
    one.ask(m.ChangePerson(action="renew", name="ana", key_sha256=key_sha256("new")))
    assert other.ask(m.GetProfile(key="Ana")).kind == "NotAdmitted"
    other.ask(submit("new", "private"))
    assert [person.name for person in other.ask(m.ListPersonalKeys()).people] == [""]
    one.ask(m.ChangePerson(action="remove", name="Ana"))
    assert other.ask(m.GetProfile(key="new")).kind == "NotAdmitted"
    assert has(objects, "private")
    one.killed_during(m.ChangePerson(action="purge", name="Ana"), 1)
    other.ask(m.ChangePerson(action="purge", name="Ana"))
    assert not has(objects, "private")
    assert "needs a personal key" in other.ask(m.GetProfile(key="")).reason


def test_a_person_has_the_validated_work_of_the_machines_of_their_invites():
    works = tuple(
        SettledWork(peer=peer * 32, session="s", instance=1, first=1, last=1, flops=7, result="passed")
        for peer in "abc"
    )
    entry = LedgerEntry(community=community(CHARTER).id, number=1, unix_s=0, works=works)
    objects = {member_key(peer * 32): f"key {invite}".encode() for peer, invite in zip("abc", "xxy", strict=True)}
    orchestrator = Orchestrator(objects | {ledger_key(1): seal_entry(entry, ORCHESTRATOR)}).add("Ana", "Ben")
    orchestrator.ask(m.ChangePerson(action="tie", name="Ana", invite="x"))
    assert [(one.machines, one.flops) for one in orchestrator.ask(m.ListPeople()).people] == [(2, 14), (0, 0)]


@pytest.mark.parametrize(
    "call",
    [
        "ChangePerson",
        "ListPeople",
        "CreateJoinLink",
        "ListJoinLinks",
        "RevokeJoinLink",
        "AnnounceGateway",
        "ListApproved",
        "OpenVote",
        "PrepareBallot",
        "CastBallot",
    ],
)
def test_a_mere_member_neither_manages_people_nor_takes_ballots(call):
    member = Caller(peer="a" * 32, key=bytes(32), roles=frozenset({MEMBER}), reader=m.Reader(person="ana"))
    community(CHARTER).check_call(member, "SubmitExamples")
    with pytest.raises(Refused):
        community(CHARTER).check_call(member, call)


# --- submissions ----------------------------------------------------------------------------------------------


def test_the_charter_says_how_many_others_must_approve():
    orchestrator = Orchestrator({}).add("Ana", "Ben", "Cem")
    orchestrator.ask(following(approvals=2))
    good, bad, disputed = orchestrator.ask(submit("Ana", "good", "bad", "disputed"))["submissions"]
    assert "their own" in orchestrator.review("Ana", good).reason
    for _ in range(2):
        assert orchestrator.review("Ben", good)["next"]["id"] == bad
    assert orchestrator.statuses("Ana") == ["pending"] * 3
    for key, id, approve in [("Cem", good, True), ("Ben", bad, False), ("Cem", bad, False), ("Ben", disputed, True)]:
        orchestrator.review(key, id, approve)
    assert orchestrator.statuses("Ana") == ["approved", "rejected", "pending"]
    assert [orchestrator.review(key, "")["waiting"] for key in ("Ana", "Ben", "Cem")] == [0, 0, 1]
    assert [one.submission for one in orchestrator.ask(m.ListApproved()).examples] == [good]


def test_without_a_community_the_owner_needs_no_approval_and_votes_alone():
    orchestrator = Orchestrator(with_releases("old", "new"), None)
    orchestrator.ask(submit("", "question"))
    assert orchestrator.statuses("") == ["approved"]
    assert orchestrator.ask(m.OpenVote(candidate="new", quota=20))["electorate"] == 1
    tallies = [orchestrator.ask(ballot("", number))["tally"] for number in range(8)]
    assert [tally["outcome"] for tally in tallies] == ["open"] * 7 + ["won"]


def test_submissions_beyond_the_limits_are_refused_before_anything_is_stored():
    objects = {}
    orchestrator = Orchestrator(objects).add("Ana", "Ben")
    assert "at most 1,000" in orchestrator.ask(submit("Ana", *map(str, range(1001)))).reason
    for batch in "ab":
        assert orchestrator.ask(submit("Ana", *(f"{batch}{n}" for n in range(1000))))["new"] == 1000
    assert "2,000 examples a day" in orchestrator.ask(submit("Ana", "too many")).reason
    assert not has(objects, "too many")
    assert orchestrator.ask(submit("Ben", "a0"))["new"] == 1


def test_a_request_that_is_repeated_after_a_crash_at_any_write_counts_once():
    for writes in itertools.count():
        objects = with_releases("old", "new")
        Orchestrator(objects).add("Ana", "Ben").ask(m.OpenVote(candidate="new", quota=20))
        done = [Orchestrator(objects).killed_during(one, writes) for one in (submit("Ana", "x", "y"), ballot("Ana", 0))]
        successor = Orchestrator(objects)
        successor.ask(submit("Ana", "x", "y"))
        assert (successor.statuses("Ana"), len(successor.ask(ballot("Ana", 0))["tally"]["own"]["ballots"])) == (
            ["pending"] * 2,
            1,
        )
        if all(done):
            break
    assert writes > 3


def test_orchestrators_that_race_lose_no_ballot_and_keep_the_quota():
    objects = with_releases("old", "new")
    both = Orchestrator(objects).add("Ana", "Ben", "Cem"), Orchestrator(objects)
    both[0].ask(m.OpenVote(candidate="new", quota=5))
    requests = [(both[number % 2], both[number % 2].send(ballot("Ana", number))) for number in range(8)]
    while any(one.out for one in both):
        for one in both:
            if one.out:
                one.store.perform(one.out.pop(0))
    counted = {f"Ana1{number}" for number, (one, id) in enumerate(requests) if isinstance(one.reply(id), dict)}
    assert len(counted) == 5
    assert {one["receipt"] for one in Orchestrator(objects).ask(m.GetTally(ballots=True))["ballots"]} == counted


def test_withdrawal_leaves_only_hashes_and_the_example_can_be_submitted_again():
    objects = {}
    orchestrator = Orchestrator(objects).add("Ana", "Ben")
    (id,) = orchestrator.ask(submit("Ana", "private"))["submissions"]
    assert not has({key: data for key, data in objects.items() if not key.startswith(TEXTS)}, "private")
    assert "no such submission" in orchestrator.ask(m.WithdrawExamples(key="Ben", submissions=(id,))).reason
    orchestrator.ask(m.WithdrawExamples(key="Ana", submissions=(id,)))
    assert (has(objects, "private"), tombstone_key(id) in objects) == (False, True)
    assert orchestrator.review("Ben", id) == {"next": None, "waiting": 0, "approvals": 1, "reviewed": False} | {
        "outcome": "overtaken",
        "by": "submission_withdrawn",
    }
    assert orchestrator.ask(submit("Ana", "private"))["submissions"] != [id]


def test_texts_that_a_crash_has_left_behind_are_deleted():
    objects = {}
    first = Orchestrator(objects).add("Ana")
    withdrawn, _ = first.ask(submit("Ana", "half withdrawn", "kept"))["submissions"]
    Orchestrator(objects).killed_during(m.WithdrawExamples(key="Ana", submissions=(withdrawn,)), 1)
    Orchestrator(objects).killed_during(submit("Ana", "never logged"), 1)
    texts = ("half withdrawn", "never logged", "kept")
    assert all(has(objects, text) for text in texts)
    successor = Orchestrator(objects)
    assert successor.statuses("Ana") == ["pending"]
    successor.run_for(2 * LIMITS.request_timeout_s + 1)
    assert [has(objects, text) for text in texts] == [False, False, True]


def test_a_version_changes_with_the_examples_and_only_one_of_two_freezes_counts():
    orchestrator = Orchestrator({}, None)
    ids = orchestrator.ask(submit("", "a", "b"))["submissions"]

    def freeze(dataset, page, held_out=()):
        return orchestrator.ask(
            m.RecordDataset(dataset=dataset, version=page.version, position=page.position, held_out=held_out)
        )

    page = orchestrator.ask(m.ListApproved())
    assert freeze("one", page, (ids[0],)) == {"version": 1}
    assert "at the same time" in freeze("rival", page, (ids[1],)).reason
    assert freeze("other tokenizer", orchestrator.ask(m.ListApproved())) == {"version": 1}
    orchestrator.ask(submit("", "c"))
    page = orchestrator.ask(m.ListApproved())
    assert (page.version, [one.split for one in page.examples]) == (2, ["validation", "train", ""])


# --- promotion ------------------------------------------------------------------------------------------------


def promote(orchestrator, name):
    return getattr(orchestrator.ask(m.PromoteSession(session="", step=0, release=name)), "reason", "")


def test_only_a_win_against_the_present_release_or_an_earlier_one_becomes_current():
    objects = with_releases("old", "x", "y")
    one, other = Orchestrator(objects).add("Ana"), Orchestrator(objects)
    one.ask(following(vote=True))
    assert "has had none" in promote(other, "x")  # It has not polled the charter since.
    for vote, name in enumerate("xy", 1):
        one.ask(m.OpenVote(candidate=name, quota=20))
        assert f"has not won vote {vote} yet" in promote(other, name)
        for number in range(8):
            one.ask(ballot("Ana", number, vote))
    assert promote(other, "x") == ""
    assert "not the current one any more" in promote(one, "y")
    assert [promote(one, name) for name in ("old", "y", "x")] == ["", "", ""]


def test_a_rollback_is_no_way_around_the_vote():
    objects = with_releases("base", "tuned", "other")
    tuned = json.loads(objects[entry_key(2)])["release"]
    objects[entry_key(4)] = json_bytes({"do": "promote", "release": tuned, "model": "m"})
    orchestrator = Orchestrator(objects, replace(CHARTER, vote=True))
    assert "demands a vote" in orchestrator.ask(m.RollBackModel(model="m", release=tuned)).reason
    orchestrator.ask(m.RollBackModel(model="m", release=tuned, force=True))
    assert "demands a vote" in promote(orchestrator, "other")
    assert promote(orchestrator, "tuned") == ""


def test_a_vote_without_a_candidate_is_only_checked():
    objects, check = with_releases("old", "x"), m.OpenVote(candidate="", quota=20)
    orchestrator = Orchestrator(objects)
    assert "nobody could vote" in orchestrator.ask(check).reason
    assert orchestrator.add("Ana").ask(check) == {}
    assert orchestrator.ask(m.OpenVote(candidate="x", quota=20))["vote"] == 1
    assert "still open" in orchestrator.ask(check).reason


def with_promotions(promoted, winner):
    """The letter of a release is its model, and those with the number 0 are the bases. The model ``m`` reads no text."""
    tokenizer = TokenizerRef(kind="file", sha256="0" * 64, vocab=9)
    made = {
        name: replace(
            release(name),
            network_name=name[0],
            tokenizer=None if name[0] == "m" else tokenizer,
            origin={"base": f"{name[0]}0"},
        )
        for name in ("a0", "a1", "a2", "b0", "b1", "m1")
    }
    objects = {description_key(one.id): one.to_bytes() for one in made.values()}
    for number, one in enumerate(made.values(), 1):
        objects[entry_key(number)] = json_bytes({"do": "add", "release": one.id, "unix_s": 0})
    orchestrator = Orchestrator(objects).add("Ana")
    for name in promoted.split():
        if name == winner:
            orchestrator.ask(m.OpenVote(candidate=name, quota=20))
        assert promote(orchestrator, name) == ""
    return objects, orchestrator, made


@pytest.mark.parametrize("meanwhile", ["", "a2"])
def test_a_rollback_across_models_takes_effect_with_its_first_write(meanwhile):
    objects, orchestrator, made = with_promotions("b0 a1 b1", "b1")
    other = Orchestrator(objects)
    assert not orchestrator.killed_during(m.RollBackModel(model="b", release=made["b1"].id), 1)

    def current():
        (entry,) = (one for one in other.ask(m.ListReleases(name="")).releases if one.current)
        return Release.from_bytes(entry.description).name

    assert current() == "a1"
    if meanwhile:
        promote(other, meanwhile)
    orchestrator.store.settle()
    assert current() == (meanwhile or "a1")


@pytest.mark.parametrize(
    ("promoted", "winner", "rollbacks", "currents"),
    [
        ("a1 b1", "", "current", "a1"),
        ("a1 b1 a2", "", "current current", "a1 b1"),
        ("b0 a1 b1", "b1", "current", "a1"),
        ("m1 b1", "", "current", "b0"),
        ("a1 b1", "", "b", "b0"),
        ("a1 b1", "b1", "b", "a1"),
        ("a1 a2 b1", "", "a", "a1"),
        ("a1 a2 b1", "b1", "a a current", "b1 b1 a0"),
    ],
)
def test_a_rollback_of_current_or_of_a_winner_crosses_models_and_no_other_displaces_a_winner(
    promoted, winner, rollbacks, currents
):
    _, orchestrator, made = with_promotions(promoted, winner)

    def current_of(model):
        entries = orchestrator.ask(m.ListReleases(name="")).releases
        named = {Release.from_bytes(one.description).name: one for one in entries}
        return next(
            n for n, one in named.items() if (one.promoted and n[0] == model) or (one.current and model == CURRENT)
        )

    for model, expected in zip(rollbacks.split(), currents.split(), strict=True):
        name = current_of(model)
        request = m.RollBackModel(model=name[0], release=made[name].id, across_models=model == CURRENT)
        reply = orchestrator.ask(request)
        assert orchestrator.ask(request) == reply, "a repeated request changes nothing"
        assert (current_of(CURRENT), len(reply.releases)) == (expected, 1)


def test_persons_only_see_the_provenance_of_promoted_releases():
    orchestrator = Orchestrator(with_releases("old", "new"))
    listed = orchestrator.ask(m.GetProvenance(release="", promoted_only=True))["releases"]
    assert [one["name"] for one in listed] == ["old"]
    assert orchestrator.ask(m.GetProvenance(release="new", promoted_only=True)).kind == "UnknownName"
    assert orchestrator.ask(m.GetProvenance(release="new"))["origin"] == {"base": "old"}
