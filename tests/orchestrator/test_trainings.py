"""Training requests, promotions and rollbacks of organizers, at orchestrators that share a store."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.community.people.examples import ExcerptReference, RatedExample
from dcnr.community.people.votes import Votes
from dcnr.model.graph import json_bytes
from dcnr.model.recipe.recipe import FEATURES
from dcnr.orchestrator.phase import Phase
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import CURRENT, Release
from dcnr.runtime.store.standby.barrier import feed_for
from tests.chats import talk
from tests.client.test_community_data import POOL
from tests.orchestrator.test_organizers import by
from tests.orchestrator.test_people import Orchestrator, ballot, submit, with_releases

DATASET = "d" * 64
DONE, ALREADY = {"outcome": "done"}, {"outcome": "already"}
OPEN = m.OpenVote(candidate="v1", quota=20, training=1)


class Server(Orchestrator):
    """An orchestrator to which a PNode is connected, whose ``operator`` trusts it; ``None`` = there is no PNode."""

    def __init__(self, objects, operator="operator"):
        super().__init__(objects)
        self.trainings = self._machine._clients.people.trainings
        pnode = SimpleNamespace(
            usable=True,
            leaving=False,
            operator=operator,
            person="",
            invite="",
            descriptor=SimpleNamespace(peer="pnode"),
            capabilities=SimpleNamespace(features=tuple(FEATURES)),
        )
        nodes = {} if operator is None else {"pnode": pnode}
        self.trainings._effects = Connected(self.trainings._effects, nodes)

    def organize(self, request):
        return self.ask(by("Ana", request))

    @property
    def overview(self):
        return self.organize(m.GetTraining(overview=True))

    @property
    def obstacle(self):
        return (self.overview["obstacle"] or {}).get("reason")

    def approve(self, *questions):
        ids = self.ask(submit("Ana", *questions))["submissions"]
        for id in ids:
            self.review("Ben", id)
        return ids

    def release_id(self, name):
        return Release.from_bytes(self.ask(m.ListReleases(name=name)).releases[0].description).id

    def win(self, name):
        vote = self.ask(m.OpenVote(candidate=name, quota=20))["vote"]
        for number in range(10):
            for key in ("Ana", "Ben"):
                self.ask(ballot(key, number, vote))

    def has_sessions(self, **phases):
        """Stands in for sessions of the first request, given by their ids."""
        nonce, sessions = self.trainings._votes.state.trainings[0].nonce, self.trainings._sessions
        record = SimpleNamespace(nonce=nonce, name="training-1")
        owners = {id: SimpleNamespace(id=id, phase=phase, status=phase, record=record) for id, phase in phases.items()}
        self.trainings._sessions = SimpleNamespace(reading=sessions.reading, owners=owners, find=owners.__getitem__)


class Connected:
    def __init__(self, effects, nodes):
        self._effects, self.nodes = effects, nodes

    def __getattr__(self, name):
        return getattr(self._effects, name)


def club(*examples):
    objects = with_releases("base", "v1", "v2")
    server = Server(objects).add("Ana", "Ben")
    server.ask(m.SetOrganizer(name="Ana", organizer=True))
    if examples:
        server.approve(*examples)
    return objects, server


def entries(objects):
    return [json.loads(objects[key])["do"] for key in sorted(objects) if key.startswith(Votes.prefix())]


def promote(name):
    return m.PromoteSession(session="", step=0, release=name)


def overtaken(by):
    return {"outcome": "overtaken", "by": by}


def test_home_links_are_a_recorded_choice():
    objects, server = club("When?")
    request = m.RequestTraining(id="first", home_links=True)
    assert server.organize(request) == DONE
    assert Server(objects).overview["training"]["home_links"] is True


def test_a_request_is_refused_with_the_reason_that_the_page_has_shown():
    objects, server = club()

    def refuses(server, reason):
        return server.obstacle == server.organize(m.RequestTraining(id="new")).reason_code == reason

    assert refuses(server, "none_approved")
    server.approve("When?")
    assert refuses(Server(objects, operator=None), "no_training_machine")
    assert refuses(Server(objects, operator=""), "no_trusted_trainer")
    server.ask(m.OpenVote(candidate="v1", quota=20))
    assert refuses(server, "vote_is_open")
    server.ask(m.CloseVote())
    assert server.organize(m.RequestTraining(id="../x")).kind == "UsageError"
    assert server.ask(by("Ben", m.RequestTraining(id="first"))).reason_code == "not_an_organizer"
    assert server.organize(m.RequestTraining(id="first")) == DONE
    assert Server(objects).obstacle == "training_active"
    assert Server(objects).organize(m.RequestTraining(id="new")) == overtaken("training_started")
    assert Server(objects).organize(m.RequestTraining(id="first")) == ALREADY
    assert entries(objects) == ["open", "close", "training"]


def test_the_same_examples_are_not_trained_twice_on_the_same_model():
    objects, server = club("When?", "Where?")
    page = server.ask(m.ListApproved())
    server.ask(m.RecordDataset(dataset=DATASET, version=1, position=page.position, held_out=()))
    # The candidate has been deleted since.
    assert server.obstacle is None
    base, votes = server.trainings._releases.find(CURRENT), Votes()
    candidate = replace(server.trainings._releases.find("v1"), dataset=DATASET)
    objects[Votes.key(1)] = json_bytes(votes.open(candidate, base, ["Ana"], 20, 0.0))
    server.ask(m.CloseVote())
    assert (server.obstacle, server.overview["examples"]["new"]) == ("no_new_examples", 0)
    added = server.approve("Who?")
    assert (server.obstacle, server.overview["examples"]) == (None, {"approved": 3, "new": 1, "changed": True})
    server.ask(m.WithdrawExamples(key="Ana", submissions=tuple(added)))
    assert server.obstacle == "no_new_examples"
    server.ask(promote("v2"))
    assert (server.obstacle, server.overview["examples"]["new"]) == (None, 2)
    server.ask(promote("base"))
    assert not server.overview["retracted"]
    server.ask(m.WithdrawExamples(key="Ana", submissions=(page.examples[0].submission,)))
    assert (server.obstacle, server.overview["retracted"]) == (None, True)
    assert server.organize(m.GetTraining(measure=True))["mean_characters"] == 125 + len("Where?answer")  # The setting.


@pytest.mark.parametrize(("chats", "answer", "count"), [(0, "", 1), (4, "At 7.", 10), (4, "From the documents:", 6)])
def test_the_forecast_counts_written_answers_and_the_examples_of_the_pointer(chats, answer, count):
    _, server = club("Written?")
    references = {"passages": (POOL.id,), "excerpts": (ExcerptReference(spans=((0, 2),)),)}
    for number in range(chats):
        example = RatedExample(prompt=tuple(talk(f"{number}?")), chosen=answer, **references)
        (id,) = server.ask(m.SubmitExamples(key="Ana", examples=(example.to_bytes(),)))["submissions"]
        server.review("Ben", id)
    reply = server.organize(m.GetTraining(overview=True, measure=True))
    assert reply["examples"]["approved"] + reply["gate_examples"] == count


@pytest.mark.parametrize("writes", [0, 1])
def test_the_vote_opens_once_whichever_request_is_interrupted_and_repeated_elsewhere(writes):
    objects, server = club("When?")
    start, report = by("Ana", m.RequestTraining(id="first")), m.ReportTraining(training=1, session="s1")
    close = by("Ana", m.CancelTraining(training=1))
    for request in (start, report, replace(report, session="s2"), OPEN, close, OPEN, start, report):
        server.killed_during(request, writes)
        server = Server(objects)
        assert isinstance(server.ask(request), dict)
    assert entries(objects) == ["training", "training", "open", "close"]
    training, vote = (server.overview[name] for name in ("training", "vote"))
    assert (training["session"], training["outcome"], training["vote"]) == ("s1", "opened", 1)
    assert vote["closed_by_organizer"]
    assert server.ask(m.GetTally(key="Ben"))["closed_by_organizer"]
    assert not server.trainings.due


def test_a_canceled_request_opens_no_vote_and_a_repeated_closing_ends_no_later_one():
    objects, server = club("When?")
    server.organize(m.RequestTraining(id="first"))
    opening = server.send(OPEN)
    Server(objects).organize(m.CancelTraining(training=1))
    assert server.reply(opening) == {}
    assert entries(objects) == ["training", "training"]
    server.ask(m.OpenVote(candidate="v1", quota=20))
    server.organize(m.CloseVote(vote=1))
    server.ask(m.OpenVote(candidate="v2", quota=20))
    for late in (m.CloseVote(vote=1), m.CancelTraining(training=1)):
        server.organize(late)
    assert server.overview["vote"]["outcome"] == "open"
    assert not server.ask(m.CloseVote())["closed_by_organizer"]


def test_the_server_has_work_only_at_the_beginning_at_the_end_and_for_unwanted_sessions():
    _, server = club("When?")
    trainings = server.trainings
    assert (trainings.due, trainings.is_watched) == (0, False)
    server.organize(m.RequestTraining(id="first"))
    assert (trainings.due, trainings.is_watched) == (1, True)
    server.ask(m.ReportTraining(training=1, session="s1"))
    for phase, due in ((Phase.RUNNING, 0), (Phase.WAITING, 0), (Phase.FAILED, 0), (Phase.FINISHED, 1)):
        server.has_sessions(s1=phase)
        assert trainings.due == due, phase
    server.ask(m.OpenVote(candidate="v2", quota=20))
    assert not trainings.due
    server.has_sessions(s1=Phase.RUNNING, s2=Phase.RUNNING)
    assert trainings.strays == ["s2"]
    server.organize(m.CancelTraining(training=1))
    assert trainings.strays == ["s1", "s2"]
    server.has_sessions(s1=Phase.STOPPED, s2=Phase.STOPPED)
    assert (trainings.due, trainings.is_watched) == (0, False)


def test_a_request_whose_session_is_gone_has_failed_until_an_organizer_has_seen_that():
    objects, server = club("When?")
    server.organize(m.RequestTraining(id="first"))
    server.ask(m.ReportTraining(training=1, session="a" * 32))
    failed = Server(objects).overview
    assert (failed["training"]["reason_code"], failed["training"]["active"]) == ("training_lost", False)
    assert (failed["obstacle"], "does not exist" in failed["training"]["failure"]) == (None, True)
    server.organize(m.CancelTraining(training=1))
    assert not server.overview["training"]["failure"]
    server.organize(m.RequestTraining(id="second"))
    assert server.overview["training"]["name"] == "training-2"


def test_an_organizer_only_promotes_a_winner_against_the_present_model_although_the_charter_demands_no_vote():
    objects, server = club()
    assert server.organize(promote("v1")).reason_code == "not_a_winner"
    assert server.organize(m.PromoteSession(session="s1", step=1, release="new")).reason_code == "not_a_winner"
    server.ask(m.OpenVote(candidate="v1", quota=20))
    assert server.organize(promote("v1")).reason_code == "not_a_winner"
    server.win("v1")
    assert (server.overview["winner"]["name"], server.overview["winner_is_new"]) == ("v1", True)
    promoting = server.send(by("Ana", promote("v1")))
    while not any(getattr(effect, "data", None) for effect in server.out):
        server.store.perform(server.out.pop(0))
    Server(objects).ask(promote("v2"))
    assert server.reply(promoting).reason_code == "not_a_winner"
    assert server.overview["winner"] is None
    server.ask(promote("base"))
    assert [server.organize(promote("v1")) for _ in range(2)] == [DONE, ALREADY]
    assert server.overview["current"]["name"] == "v1"


def test_a_repeated_rollback_goes_back_once_and_never_leaves_no_model():
    objects, server = club()
    for name in ("v1", "v2"):
        server.ask(promote(name))
    for name, previous in (("v2", "v1"), ("v1", "base")):
        assert server.overview["previous"]["name"] == previous
        rollback = m.RollBackModel(model="", release=server.release_id(name))
        assert (server.organize(rollback), Server(objects).organize(rollback)) == (DONE, ALREADY)
        assert server.overview["current"]["name"] == previous
    assert server.overview["previous"] is None
    forced = m.RollBackModel(model="m", release=server.release_id("base"), force=True)
    assert server.organize(forced).kind == "Refused"
    assert server.overview["current"]["name"] == "base"


def test_decisions_wait_for_the_second_copy():
    decisions = m.RequestTraining(id="a"), m.CancelTraining(training=1), m.CloseVote(), promote("v1")
    assert all(feed_for(by("Ana", request)) for request in decisions)
    assert not feed_for(by("Ana", m.GetTraining()))
