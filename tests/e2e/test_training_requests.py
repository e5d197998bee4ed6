"""An organizer's training request with real processes and a tiny model: one session and one vote, whenever the server is killed."""

import asyncio
import json
from contextlib import ExitStack, contextmanager, suppress

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.compute.formats import read_pretrained
from dcnr.errors import Unavailable
from dcnr.protocol import messages as m
from dcnr.protocol.session.record import Record
from dcnr.runtime.local.supervisor import LocalNetwork, OrchestratorSetup
from tests import small_qwen3
from tests.e2e.test_people import call
from tests.e2e.test_standby_pages import Standby
from tests.fork_server import MICROBATCH_DELAY
from tests.orchestrator.test_people import submit
from tests.waiting import until


class Club:
    """A community with a current model, in which Ben has approved the examples of the organizer Ana."""

    def __init__(self, local, net):
        self.local, self.net = local, net
        self.ana, self.ben = (net.add_person(name).key for name in ("Ana", "Ben"))
        net.set_organizer("Ana")

    def send(self, message, server=0):
        """Returns the reply as soon as the server answers."""
        replies = []

        def is_answered():
            with suppress(Unavailable), dcnr.connect(self.local.address.split(",")[server]) as net:
                replies.append(net._loop.run(net._wrapped.document(message)))
            return replies

        until(is_answered)
        return replies[0]

    def organize(self, request, server=0):
        return self.send(m.AsOrganizer.of(self.ana, request), server)

    def approve(self, *questions):
        for id in self.send(submit(self.ana, *questions))["submissions"]:
            self.send(m.ReviewSubmission(key=self.ben, submission=id, approve=True))

    @property
    def training(self):
        return self.organize(m.GetTraining())["training"]

    def wait_for(self, condition):
        until(lambda: condition(training := self.training) or not training["active"])
        assert condition(self.training), self.training

    def entries(self):
        return [json.loads(path.read_text()) for path in sorted((self.local.home / "store/people/votes").iterdir())]

    def restart(self):
        self.local.start_again(self.local.orchestrators[0])

    def command(self, *words):
        return CliRunner().invoke(app, [*words, "--network", self.local.address]).stdout


@contextmanager
def club_in(folder, **options):
    with LocalNetwork(folder / "network", 1, **options) as local, dcnr.connect(local.address) as net:
        net.promote(net.add_release(read_pretrained(small_qwen3.write(folder / "model")), name="base").id)
        club = Club(local, net)
        club.approve("When?", "Where?", "Who?")
        yield club


@pytest.mark.trial(long=True)
def test_a_request_survives_its_server_and_opens_one_vote(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "community").write_text("A file with the name of the examples, in the server's folder.")
    with club_in(tmp_path, community=True) as club:
        club.organize(m.RequestTraining(id="first"))
        club.restart()
        # Nobody asks the new orchestrator about the request.
        until(lambda: club.entries()[-1]["do"] == "open" or club.entries()[-1].get("failure"))
        assert "vote 1 was opened" in club.command("vote", "training")
        assert [(session.name, session.state) for session in club.net.sessions()] == [
            ("training-1-session", "finished")
        ]
        tally = club.net.tally()
        assert (tally["candidate"], tally["current"], tally["outcome"]) == ("training-1", "base", "open")
        assert club.net.provenance("training-1")["origin"]["data"] == "community-v1"


@pytest.mark.trial(long=True)
def test_kills_in_every_phase_give_one_session_and_one_vote_which_stays_closed(tmp_path, monkeypatch):
    monkeypatch.setenv(MICROBATCH_DELAY, "0.2")
    with club_in(tmp_path, community=True) as club:
        store = club.local.home / "store"
        club.organize(m.RequestTraining(id="first"))
        for has_happened in (
            lambda: list(store.glob("datasets/**/manifest.json")),
            lambda: list(store.glob("sessions/*/*")),
            lambda: club.training.get("step", 1),
            lambda: club.training.get("phase") != "training",
            lambda: len(list(store.glob("releases/log/*"))) > 3,
        ):
            until(has_happened)
            club.restart()
        club.wait_for(lambda training: training["vote"] == 1)
        club.organize(m.CancelTraining(training=1))
        club.restart()
        club.organize(m.RequestTraining(id="first"))
        assert [entry["do"] for entry in club.entries()] == ["training", "training", "open", "close"]
        assert len(club.net.sessions()) == 1
        assert "closed by an organizer" in club.command("vote", "show")


@pytest.mark.trial(long=True)
def test_two_servers_train_once_and_either_cancels(tmp_path, monkeypatch):
    monkeypatch.setenv(MICROBATCH_DELAY, "0.2")
    with club_in(tmp_path, orchestrator_setup=OrchestratorSetup(count=2)) as club:
        for number, id in enumerate(("first", "second", "third"), 1):
            for server in (0, 1):
                club.organize(m.RequestTraining(id=id), server)
            if number == 1:  # While the examples are frozen.
                assert "canceled" in club.command("vote", "training", "--cancel")
            elif number == 2:
                club.wait_for(lambda training: training.get("phase") == "training")
                club.organize(m.CancelTraining(training=2), server=1)
                assert club.training["outcome"] == "canceled"  # By itself, that server reads it within seconds.
                until(lambda: {session.state for session in club.net.sessions()} == {"stopped"})
        club.wait_for(lambda training: training["vote"] == 1)
        assert [session.name for session in club.net.sessions() if session.state != "stopped"] == ["training-3-session"]
        assert sum(entry["do"] == "open" for entry in club.entries()) == 1


@pytest.mark.trial(long=True)
def test_the_next_request_continues_the_adapter_with_the_recipe_of_the_command(tmp_path):
    with club_in(tmp_path, community=True) as club:
        club.organize(m.RequestTraining(id="first", home_links=True))
        club.wait_for(lambda training: training["vote"] == 1)
        club.net.close_vote()
        club.net.promote("training-1")
        club.approve("Why?")
        club.command("train", "current", "--data", "community", "--lora", "--detach")
        club.organize(m.RequestTraining(id="second"))
        club.net.roll_back("current")
        club.wait_for(lambda training: training["vote"] == 2)
        first, by_command, requested = (Record.from_bytes(session.record) for session in club.net.sessions())
        assert [(one.recipe.needs_home_links, one.recipe.lora.rank) for one in (first, requested)] == [
            (True, 2),
            (False, 2),
        ]
        assert (requested.recipe, requested.dataset, requested.init) == (
            by_command.recipe,
            by_command.dataset,
            by_command.init,
        )
        assert club.net.tally()["current"] == "base"


@pytest.mark.trial(long=True)
def test_a_standbys_gateway_takes_a_request_which_the_standby_finishes_after_its_takeover(tmp_path):
    with club_in(tmp_path, community=True) as club, ExitStack() as stack:
        key = CliRunner().invoke(app, ["identity", "show", "--home", str(tmp_path / "standby")]).stdout.split()[0]
        club.command("charter", "propose", "--add-standby", key)
        standby = Standby(stack, tmp_path / "standby", json.loads(club.command("invite", "--json"))["invite"])
        until(lambda: [state for state in club.net.status("work").standbys if state.confirmed and state.age_s >= 0])

        def on_page(path, **body):
            ana = {"base_url": f"http://{standby.http}/v1", "key": club.ana}
            return asyncio.run(call(ana, f"api/v1/organize/{path}", **body))[1]

        until(lambda: on_page("model/forecast").get("expected_s"))
        assert on_page("model/train", nonce="first")["outcome"] == "done"
        club.local.kill_orchestrator()
        with dcnr.connect(standby.commands) as at_standby:
            until(lambda: at_standby.status().waits_for)
        taken = CliRunner().invoke(app, ["store", "take-over", "--home", str(standby.home)])
        assert taken.exit_code == 0, taken.output
        votes = standby.home / "store/people/votes"
        until(lambda: any(b'"open"' in path.read_bytes() or b"failed" in path.read_bytes() for path in votes.iterdir()))
        assert on_page("model")["vote"]["candidate"] == "training-1"
