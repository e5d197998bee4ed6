"""Members' machines train on the community's data, guests' only on public data, and none on a withdrawn text."""

import json

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.cli.verification.session import collect, recompute
from dcnr.community.membership.names import Names
from dcnr.errors import Refused, UsageError
from dcnr.protocol import messages as m
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests.e2e.following import Following
from tests.e2e.test_contributors import train
from tests.e2e.test_frozen import audits
from tests.e2e.test_training_requests import club_in
from tests.fork_server import MICROBATCH_DELAY
from tests.orchestrator.test_people import submit
from tests.owners import make_members
from tests.waiting import until

pytestmark = pytest.mark.trial


def test_a_members_machine_computes_its_share_and_a_guests_joins_when_the_data_is_public(tmp_path, monkeypatch):
    monkeypatch.setenv(MICROBATCH_DELAY, "0.05")  # So that every PNode is worth its microbatches.
    with (
        LocalNetwork(tmp_path, 3, 1, fault_setup=FaultSetup(untrusted={1: "", 2: ""})) as local,
        dcnr.connect(local.address) as net,
    ):
        trusted, member, guest = (pnode.peer for pnode in local.pnodes)
        make_members(net, [member])

        def command(*words):
            result = CliRunner().invoke(app, [*words, "--network", local.address], catch_exceptions=False)
            assert result.exit_code == 0, result.output
            return " ".join(result.output.split())

        def node(peer):
            return next(info for info in net.nodes() if info.descriptor.peer == peer)

        run = train(net, batch_size=24, microbatches=12, public=False)
        following, dataset, name = Following(run), run.info().dataset, Names(net.nodes()).of(guest)
        until(lambda: audits(net, member, "passed") and node(member).computed_flops > node(trusted).computed_flops / 2)
        assert not node(guest).computed_flops
        assert not list(local.pnodes[2].home.rglob("*.safetensors"))
        model = run.info().network
        for words in (["status"], ["plan", model, "--data", dataset], ["explain", "1"], ["explain", run.id[:8]]):
            assert f"leaves out {name}, because" in command(*words), words
        explained = json.loads(command("explain", run.id, "--json"))
        assert (explained["pnodes"], explained["unused"]) == (", ".join(sorted((trusted, member))), "")
        assert "member (Olga)" in command("nodes")
        assert "--public would add it" in command("train", model, "--data", dataset, "--steps", "1", "--detach")
        assert "leaves out" not in command("plan", model, "--data", dataset, "--public")
        assert "only trusted machines and those of members may read" in command("explain", guest)
        assert "lends a computer" in node(guest).idle
        assert "members' and trusted machines" in command("data", "list")

        command("data", "publish", dataset)
        assert json.loads(command("data", "list", "--json"))["audience"] == "public"
        until(lambda: audits(net, guest, "passed"))
        assert "leaves out" not in command("status")
        following.until_further_step()
        following.suspend()
        assert recompute(local.address, collect(net, run)).equal


def test_a_withdrawal_stops_the_session_and_the_organizers_training_starts_again(tmp_path, monkeypatch):
    monkeypatch.setenv(MICROBATCH_DELAY, "0.2")
    with club_in(tmp_path, community=True) as club:
        net = club.net
        (secret,) = club.send(submit(club.ana, "Whose secret is it?"))["submissions"]
        club.send(m.ReviewSubmission(key=club.ben, submission=secret, approve=True))
        with pytest.raises(UsageError, match="cannot be public"):
            net.train("current", "community", lora=dcnr.LoRA(), public=True)
        club.organize(m.RequestTraining(id="first"))
        club.wait_for(lambda training: training["session"])
        first = net.session(club.training["session"])
        with pytest.raises(Refused, match="cannot be public"):
            net.publish_data("community-v1")

        club.send(m.WithdrawExamples(key=club.ana, submissions=(secret,)))
        until(lambda: first.info().state == "stopped")
        assert "holds a text that has been withdrawn" in first.info().reason
        club.wait_for(lambda training: training["session"] not in ("", first.id))
        assert net.session(club.training["session"]).info().dataset == net.dataset("community-v2")[0]
        club.restart()
        until(lambda: "nobody: a text was withdrawn" in " ".join(club.command("data", "list").split()))
        with dcnr.connect(club.local.address) as again, pytest.raises(Refused, match="withdrawn"):
            again.session(first.id).resume()
