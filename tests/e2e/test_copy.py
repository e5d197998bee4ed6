"""``dcnr invite --copy``, and the copy of the store beside a PNode, with real processes."""

import asyncio
import json
import re
import shlex
import shutil
import stat

import psutil
import pytest

import dcnr
from dcnr.cli.identity import open_identity
from dcnr.compute.formats import read_pretrained
from dcnr.protocol import messages as m
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.home.home import community_of
from dcnr.runtime.home.home_lock import named_user
from dcnr.runtime.home.totals import Totals
from dcnr.runtime.process.state import copy_home
from dcnr.runtime.store.folder import FolderStore
from dcnr.runtime.store.mirror.checking import check
from dcnr.runtime.store.replication import markers
from tests import small_qwen3
from tests.e2e import test_standby_commands, test_tutorials
from tests.e2e.asking import ask_every_replica
from tests.e2e.test_standby_commands import Club, call, run
from tests.orchestrator.process.metrics.scraping import free_address
from tests.waiting import until

processes, world = test_standby_commands.processes, test_tutorials.world


def found(processes):
    run("charter", "new", "--name", "club")
    return processes.start("orchestrator", "orchestrator", "--charter", "charter.json", "--listen", "127.0.0.1:0")


def join(processes, invite):
    return processes.start("laptop", "pnode", "--bootstrap", invite, "--threads", "1", "--listen", "127.0.0.1:0")


def findings(copy):
    return asyncio.run(check(FolderStore(copy / "store"), None))


def await_copy(founder):
    """Waits until a copy has all that the store has now, and returns its state."""

    def complete(part):
        states = call(founder, m.GetStatus(mirrored=part)).standbys
        copies = [state for state in states if state.copy_only and state.confirmed]
        return [state for state in copies if min(state.age_s, state.behind_s) >= 0]

    for part in ("community", "people", "current", "work"):
        until(lambda: complete(part))  # noqa: B023
    return call(founder, m.GetStatus()).standbys[-1]


def inodes(folder):
    return {file.name: file.stat().st_ino for file in folder.glob("*.safetensors")}


@pytest.mark.trial
def test_a_member_keeps_a_copy_from_its_invite_until_the_charter_drops_it(processes, tmp_path):
    founder, home = found(processes), processes.folder / "laptop"
    network, copy = ("--network", founder.address), copy_home(home)
    with dcnr.connect(founder.address) as client:
        release = client.add_release(read_pretrained(small_qwen3.write(tmp_path / "model")), name="base")
        client.promote("base")
    first = join(processes, run("invite", "--trusted", *network).stdout.strip())
    until(lambda: community_of(home))
    first.kill()

    invited = run("invite", "--copy", *network)
    [invite] = invited.stdout.splitlines()
    assert "Version 2 of the charter applies" in invited.stderr
    assert "warning: no standby" not in invited.stderr + run("people", "add", "Ana", *network).stderr
    run("pause", "--home", home)
    laptop = join(processes, invite)
    state = await_copy(founder)
    assert (state.copy_only, state.addresses) == (True, ())
    assert not inodes(home / "serving"), "a paused PNode loads no model"
    assert findings(copy) == []
    assert stat.S_IMODE(copy.stat().st_mode) == 0o700
    process = psutil.Process(named_user(copy))
    assert (process.ppid(), process.nice() > psutil.Process(laptop.pid).nice()) == (laptop.pid, True)
    assert psutil.CONN_LISTEN not in [connection.status for connection in process.net_connections()]

    run("pause", "--undo", "--home", home)
    until(lambda: [node for node in call(founder, m.ListNodes()).nodes if node.operator and not node.leaving])
    assert ask_every_replica("base", 1, founder.address)
    assert inodes(home / "serving") == inodes(copy / "store" / WEIGHTS) != {}

    removal = f"dcnr charter propose --remove-standby {state.peer[:12]}"
    assert removal in run("invite", "revoke", invite, *network).stderr
    run("charter", "propose", "--name", "renamed", *network)
    until(lambda: len(community_of(copy).charters) == 3)
    run(*removal.split()[1:], *network)
    until(lambda: not named_user(copy))
    assert removal not in run("invite", "revoke", invite, *network).stderr
    assert str(copy) in run("leave", "--home", home).stdout
    assert findings(copy) == []
    size_bytes = release.release.size_bytes
    assert size_bytes < Totals.load(home).received_bytes < 2 * size_bytes


@pytest.mark.trial
def test_a_blocked_machine_deletes_its_copy_and_copies_again_once_it_is_admitted(processes):
    founder = found(processes)
    network = "--network", founder.address
    run("people", "add", "Ana", *network)
    laptop = join(processes, run("invite", "--copy", *network).stdout.strip())
    people = copy_home(laptop.home) / "store" / "people"
    await_copy(founder)
    assert people.exists()
    run("nodes", "block", laptop.peer, *network)
    status = call(founder, m.GetStatus())
    assert "it is excluded" in status.standbys[0].problem
    assert status.single_copy.everything
    until(lambda: not people.exists())
    run("nodes", "block", laptop.peer, "--undo", *network)
    until(people.exists)


@pytest.mark.trial
def test_a_copy_begins_with_the_last_signature(processes, tmp_path):
    def sign_and_publish(file):
        with pytest.MonkeyPatch.context() as others_machine:
            others_machine.setenv("XDG_STATE_HOME", str(tmp_path / "other"))
            run("charter", "sign", file)
        run("charter", "publish", file, "--network", founder.address)

    other = open_identity(tmp_path / "other" / "dcnr" / "client" / "key")
    founder = found(processes)
    run("charter", "propose", "--add-governor", other.key.hex(), "--threshold", 2, "--network", founder.address)
    sign_and_publish("charter-2.json")
    invited = run("invite", "--copy", "--json", "--network", founder.address)
    assert not call(founder, m.GetStatus()).standbys
    laptop = join(processes, json.loads(invited.stdout)["invite"])
    assert not (copy_home(laptop.home) / "store").exists()
    [file] = tmp_path.glob("charter-3-*.json")
    assert f"dcnr charter sign {file.name}" in invited.stderr
    sign_and_publish(file)
    assert await_copy(founder).peer == json.loads(invited.stdout)["standby"]
    laptop.kill()
    until(lambda: not named_user(copy_home(laptop.home)))


@pytest.mark.trial
def test_a_copy_follows_a_takeover(processes):
    club = Club(processes, "standby")
    standby = processes.start("standby", "standby", club.invite, "--listen", free_address(), "--http", "127.0.0.1:0")
    laptop = join(processes, run("invite", "--copy", "--network", club.founder.address).stdout.strip())
    copy = copy_home(laptop.home)
    club.copied(standby)
    await_copy(club.founder)
    club.founder.kill()
    until(lambda: call(standby, m.GetStatus()).waits_for)
    run("store", "take-over", "--home", standby.home)
    run("people", "add", "Ana", "--network", standby.address)
    await_copy(standby)
    mirror, store = FolderStore(copy / "store"), FolderStore(standby.home / "store")
    assert asyncio.run(markers.source_of(mirror)).stores == asyncio.run(markers.stores_of(store))
    assert mirror.list_now("people/directory/") == store.list_now("people/directory/") != []
    assert standby.listen in community_of(copy).addresses


@pytest.mark.trial(long=True)
@pytest.mark.timeout(300)
def test_one_command_mends_a_community_whose_copy_then_follows_a_restore(world):
    old, new = (world.machine(world.internet.host(name)) for name in ("old", "new"))
    _, laptop = world.home("router", "laptop")
    world.internet.resolve({"club.test": [old.host.ipv4]})
    world.offer_model(old)
    for machine in (old, new, laptop):
        machine.hide_service_manager()
    old.run("dcnr init --name Club --founder Ana --no-compute --yes")
    invite = old.run("dcnr invite --trusted --address club.test:50050").output.strip()
    laptop.run(f"dcnr identity new --from {old.state / 'dcnr/client/key'}")
    laptop.run(f"dcnr service install join '{invite}' --name laptop --threads 1 --no-low-priority")

    def has_copy(server):
        standbys = json.loads(server.run("dcnr status --json").output)["standbys"]
        return [standby for standby in standbys if (standby["behind_s"] or -1) >= 0]

    laptop.run('exec dcnr service install join "$(dcnr invite --copy)"')  # With a shell.
    until(lambda: has_copy(old))
    node = json.loads(laptop.run("dcnr nodes --json").output)
    assert (node["name"], node["trusted"]) == ("laptop", True)

    for service in ("gateway", "orchestrator"):
        old.run(f"dcnr service stop {service}")
    made = laptop.run("dcnr backup club.tar")
    for name in shlex.split(re.search(r"scp (.*) USER@", made.output)[1]):
        shutil.copy(laptop.folder / name, new.folder)
    world.internet.resolve({"club.test": [new.host.ipv4]})
    new.run(re.search(r"dcnr init --restore .*", made.output)[0] + " --yes")
    copy = FolderStore(copy_home(laptop.state / "dcnr" / "joined") / "store")
    until(lambda: (source := asyncio.run(markers.source_of(copy))) and len(source.stores) == 2)
    store = FolderStore(new.state / "dcnr" / "orchestrator" / "store")
    until(lambda: copy.list_now("charter/") == store.list_now("charter/") and has_copy(new))
