"""The governor's key leaves a server. `tests/week` has the founder's joining command after `dcnr init --domain`."""

import json
import re
from contextlib import contextmanager

import pytest
from typer.testing import CliRunner

from dcnr.cli.main import app
from dcnr.orchestrator.process import governor_key
from dcnr.runtime.process.state import client_key
from tests.e2e.processes import Processes
from tests.e2e.test_standby_commands import Club, processes, run
from tests.waiting import until

__all__ = ["processes"]

pytestmark = pytest.mark.trial


class Machine:
    """A machine with a state folder of its own, whose PNode has joined."""

    def __init__(self, club, folder, invite, monkeypatch):
        self._folder, self._monkeypatch = folder, monkeypatch
        self.key = folder / "dcnr" / "client" / "key"
        self.processes = Processes(folder / "dcnr")
        with self.entered():
            options = "--name", folder.name, "--threads", "1", "--listen", "127.0.0.1:0"
            self.peer = self.processes.start("joined", "pnode", "--bootstrap", invite, *options).peer
        until(lambda: folder.name in run("nodes", "--network", club.founder.address).stdout)

    @contextmanager
    def entered(self):
        with self._monkeypatch.context() as patch:
            patch.setenv("XDG_STATE_HOME", str(self._folder))
            yield

    def run(self, *words):
        with self.entered():
            return " ".join(run(*words).output.split())


def test_the_server_deletes_the_key_only_after_the_named_machine_has_a_backup(
    processes, tmp_path, monkeypatch, request
):
    club = Club(processes, "unused")
    here, seed = ("--network", club.founder.address), client_key().read_bytes()
    trusted = json.loads(run("invite", "--trusted", "--json", *here).stdout)
    laptop, guest = (
        Machine(club, tmp_path / name, invite, monkeypatch)
        for name, invite in (("laptop", trusted["invite"]), ("guest", club.invite))
    )
    for machine in (laptop, guest):
        request.addfinalizer(machine.processes.end)

    def refusal(*words):
        done = CliRunner().invoke(app, [*words, *here])
        assert done.exit_code, done.output
        return " ".join(done.stderr.split())

    def warnings():
        return " ".join(json.loads(run("status", "--json", *here).stdout)["warnings"])

    laptop.run("identity", "backup", "own.key")
    own = laptop.key.read_bytes()
    assert (own != seed, "still on the server" in warnings()) == (True, False), "nothing is offered in a LAN"
    assert "is not trusted" in refusal("identity", "move", "guest")
    until(lambda: CliRunner().invoke(app, ["identity", "move", "laptop", *here]).exit_code == 0)
    assert "On your own machine, once it has joined:  dcnr identity backup FILE" in warnings()

    guest.run("identity", "backup", "guest.key")
    assert all(file.read_bytes() != seed for file in guest.key.parent.iterdir())

    told = laptop.run("identity", "backup", "own-again.key")
    assert (laptop.key.read_bytes(), client_key().read_bytes()) == (own, seed), "no key is overwritten or deleted"
    laptop.run(*re.search(r"dcnr (identity new --from \S+ --replace)", told)[1].split())
    assert "deleted there once you have made a backup here" in laptop.run("status")

    # Neither a file in the state folder nor the server's own key file is another copy.
    laptop.run("identity", "backup", laptop.key.with_name("copy"))
    with monkeypatch.context() as patch:
        patch.setattr(governor_key, "joined_home", lambda: laptop.processes.folder / "joined")
        assert "deleted" not in run("identity", "backup", "on-the-server.key").output
    assert client_key().read_bytes() == seed

    assert "The server has deleted its copy" in laptop.run("identity", "backup", "stick.key")
    assert (tmp_path / "stick.key").read_bytes() == laptop.key.read_bytes() == seed
    assert not any(seed in file.read_bytes() for file in processes.folder.rglob("*") if file.is_file())
    for words in (("charter", "propose", "--approvals", "2"), ("invite", "--trusted"), ("trust", "issue", guest.peer)):
        assert "has moved from this server" in refusal(*words)
    assert "still on the server" not in warnings()
    run("people", "add", "Ben", *here)
    assert "applies" in laptop.run("charter", "propose", "--approvals", "2")
