"""A community of processes that speak TLS: founded, joined by invite, and still there when all that it began with is gone."""

from __future__ import annotations

import hashlib
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import psutil
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.community.membership.discovery import REMEMBERED
from dcnr.community.membership.invite import Invite
from dcnr.community.trust.charter import Charter
from dcnr.compute.oracle import Trainer
from dcnr.errors import Refused
from dcnr.protocol.session.record import Record
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.home.charter_files import seal, to_file
from dcnr.runtime.home.home import HomeFolder, community_of
from dcnr.runtime.local.supervisor import Child
from dcnr.runtime.process.state import client_key, joined_home
from tests.e2e.processes import Processes, wait_for_nodes
from tests.waiting import until

pytestmark = pytest.mark.trial


STEPS = 30


@pytest.fixture
def processes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Processes]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "person"))
    client_key().parent.mkdir(parents=True)
    person = open_key(client_key())
    keys = []
    for name in ("first", "second"):
        home = HomeFolder(tmp_path / name)
        keys.append(home.key.key.hex())
        home.close()
    charter = Charter(
        name="people",
        keys=(person.key.hex(),),
        orchestrators=tuple(keys),
        producers=(person.key.hex(),),
        operators=(person.key.hex(),),
    )
    (tmp_path / "charter.json").write_bytes(to_file([seal(charter.to_bytes(), person)]))
    found = Processes(tmp_path)
    try:
        yield found
    finally:
        found.end()


def start_orchestrator(processes: Processes, name: str) -> Child:
    charter = str(processes.folder / "charter.json")
    store = str(processes.store)
    return processes.start(name, "orchestrator", "--listen", "127.0.0.1:0", "--store", store, "--charter", charter)


@pytest.mark.timeout(200)
def test_a_community_outlives_all_that_it_began_with(processes: Processes, tmp_path: Path) -> None:
    first = start_orchestrator(processes, "first")
    second = start_orchestrator(processes, "second")
    with dcnr.connect(first.address) as near:
        created = near.invite(2, 60.0)
    assert CliRunner().invoke(app, ["trust", "issue", created.invite, "--network", first.address]).exit_code == 0
    invite = Invite(community=created.community, addresses=created.addresses[:1], join_key=created.join_key)
    joined = ("pnode", "--listen", "127.0.0.1:0")
    pnodes = [processes.start(f"pnode-{n}", *joined, "--bootstrap", str(invite)) for n in range(2)]

    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    data = {"tokens": tokens[:, :-1].astype(np.int64), "targets": tokens[:, 1:].astype(np.int64)}
    model = dcnr.templates.gpt(layers=1, dim=32, heads=2, vocab=64, context=16)
    with dcnr.connect(second.address) as near, dcnr.connect(str(invite.place)) as far:
        wait_for_nodes(near, 2)
        run = far.train(model, data=data, steps=STEPS, batch_size=8, microbatches=2, checkpoint_every=10_000)
        for event in run:
            if isinstance(event, dcnr.StepDone) and event.step == 5:
                break
        first.kill()  # For good: the only address of the invite.
        # What it has signed does not count any more, the admissions of the PNodes included.
        remove = ["charter", "propose", "--remove-orchestrator", open_key(tmp_path / "first" / "key").key.hex()]
        removed = CliRunner().invoke(app, remove, env={"DCNR_NETWORK": second.address})
        assert "Version 2 of the charter applies" in removed.output
        for number, pnode in enumerate(pnodes):
            pnode.process.send_signal(signal.SIGTERM)
            pnode.reap(60)
            # It finds the community by what its home remembers, not by the dead address that it is given.
            pnodes[number] = processes.start(f"pnode-{number}", *joined, "--bootstrap", str(invite.place))
            wait_for_nodes(near, 2)
        rest = near.session(run.id)
        assert [event.kind for event in rest][-1] == "finished"
        files = rest.files()
        oracle = Trainer(model, Record.from_bytes(files.record).recipe, data)
        assert rest.losses == {result.step: result.loss for result in oracle.run(STEPS)}
        hashes = {vnode: hashlib.sha256(state).hexdigest() for vnode, state in oracle.state_objects().items()}
        assert {vnode: state.sha256 for vnode, state in rest.manifest(files).states.items()} == hashes


def test_an_orchestrator_that_has_moved_is_found_through_the_peers_that_it_remembers(processes: Processes) -> None:
    """Nobody else knows its new address, and there is no other orchestrator."""
    first = start_orchestrator(processes, "first")
    with dcnr.connect(first.address) as near:
        created = near.invite(2, 60.0)
        invite = str(Invite(community=created.community, addresses=created.addresses, join_key=created.join_key))
        pnodes = [
            processes.start(f"pnode-{n}", "pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite) for n in range(2)
        ]
        wait_for_nodes(near, 2)
    remembered = processes.folder / "first" / REMEMBERED
    until(lambda: remembered.exists() and all(pnode.peer in remembered.read_text() for pnode in pnodes))
    first.kill()
    # The charter is in the store.
    again = processes.start("first", "orchestrator", "--listen", "127.0.0.1:0", "--store", str(processes.store))
    with dcnr.connect(again.address) as near:
        wait_for_nodes(near, 2)


def test_the_owner_of_a_machine_that_has_joined_sees_the_community_and_changes_nothing(
    processes: Processes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = start_orchestrator(processes, "first")
    with dcnr.connect(first.address) as near:
        created = near.invite(1, 60.0)
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "volunteer"))
        joined_home().mkdir(parents=True)
        (tmp_path / "pnode").symlink_to(joined_home())
        invite = str(Invite(community=created.community, addresses=created.addresses, join_key=created.join_key))
        pnode = processes.start("pnode", "pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite)
        assert created.join_key not in " ".join(psutil.Process(pnode.pid).cmdline())
        wait_for_nodes(near, 1)
    until(lambda: (known := community_of(joined_home())) is not None and known.addresses)  # It is written meanwhile.
    listed = CliRunner().invoke(app, ["nodes"])
    assert "green" in listed.output
    assert "No PNode is trusted" in listed.output
    assert "dcnr trust issue" not in listed.output
    with dcnr.connect(
        ",".join(created.addresses)
    ) as member:  # It knows that these are no addresses of a plain network.
        assert len(member.nodes()) == 1
        with pytest.raises(Refused, match=open_key(client_key()).key.hex()):
            member.drain(listed.output.splitlines()[1].split()[0])
    again = CliRunner().invoke(app, ["join"])
    assert "this machine already takes part" in again.output


def test_a_person_whom_the_charter_does_not_name_is_admitted_by_the_command_in_the_message(
    processes: Processes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = start_orchestrator(processes, "first")
    with dcnr.connect(first.address) as near:
        created = near.invite(1, 60.0)
    place = str(Invite(community=created.community, addresses=created.addresses))
    with dcnr.connect(place) as far:
        assert far.status().sessions == 0
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "somebody"))
    with dcnr.connect(place) as stranger, pytest.raises(Refused, match="--add-producer") as refused:
        stranger.status()
    (command,) = re.findall(r"`dcnr (.*)`", str(refused.value))
    assert open_key(client_key()).key.hex() in command
    governor = {"XDG_STATE_HOME": str(tmp_path / "person"), "DCNR_NETWORK": first.address}
    admitted = CliRunner().invoke(app, command.split(), env=governor)
    assert "Version 2 of the charter applies" in admitted.output
    with dcnr.connect(place) as member:
        assert member.status().sessions == 0
