"""The homes and the backup of a community that a released version has founded are opened by this version."""

import json
import time

import pytest

from dcnr.base.limits import VERSION
from tests.e2e import test_tutorials
from tests.e2e.club import wait_for_nodes
from tests.released import FOLDER
from tests.released.community import BACKUP, Machines, has_whole_copy
from tests.waiting import until
from tests.week.installation import run_at_start

world = test_tutorials.world

YEAR_S = 365.25 * 86400
COMMITS = sorted(file.name.split(".")[0].removeprefix("community-") for file in FOLDER.glob("community-*.tar.xz"))

pytestmark = [pytest.mark.trial, pytest.mark.timeout(600), pytest.mark.parametrize("commit", COMMITS)]


@pytest.fixture(params=[0, pytest.param(10, marks=pytest.mark.trial(long=True))], ids="+{} years".format)
def years(request):
    return request.param


@pytest.fixture
def machines(world, tmp_path, years):
    """Machines whose clocks are ``years`` ahead. Forked commands would have the clock of their fork server."""
    machines = Machines(world, tmp_path, forks=not years)
    ahead = f"import time; time.time = lambda now_ns=time.time_ns: now_ns() / 1e9 + {years * YEAR_S}"
    run_at_start(machines.installation, "clock", ahead)
    return machines


def start_pnodes(machines):
    for machine in (machines.ana, machines.ben):
        machine.run("dcnr service start join")
    machines.ana.call(wait_for_nodes, "ana", "ben")


def assert_nothing_is_lost(machines, facts, years):
    until(lambda: machines.members()["machines"]["ana"][1])  # Its certificate is read after it has registered.
    assert machines.members() == facts["members"]
    assert machines.seen_by(facts["keys"]["Ben"]) == facts["seen_by_ben"]
    health = machines.call(facts["keys"]["Ana"], "/api/v1/organize/health")
    assert {machine["version"] for machine in health["machines"]} == {VERSION}
    assert round((health["unix_s"] - time.time()) / YEAR_S) == years
    assert machines.gateway.request(facts["keys"]["Cem"], "/api/v1/corrections")[0] == 403, "he is not confirmed"

    key = machines.call("", "/api/v1/join", secret=facts["join_secret"], name="Dan")["key"]
    machines.call(facts["keys"]["Ana"], "/api/v1/organize/people/confirm", name="Dan")
    assert machines.gateway.chat(key)
    machines.home("eve").start(f"dcnr join --name eve '{facts['invite']}'")
    machines.ana.call(wait_for_nodes, "eve")
    assert "applies" in machines.ana.run("dcnr charter propose --approvals 2").output


def test_the_installed_services_start_with_all_that_their_homes_have(machines, commit, years, tmp_path):
    facts = machines.unpack(commit, tmp_path / "archive", ("server", "ana", "ben"))
    for service in ("orchestrator", "gateway"):
        machines.server.run(f"dcnr service start {service}")
    start_pnodes(machines)
    assert_nothing_is_lost(machines, facts, years)
    assert machines.gateway.chat(facts["api_key"])
    assert json.loads(machines.ben.run("dcnr limits --json").output)["limits"]["cpu"] == "80%"
    machines.ana.run("dcnr train current --data community --lora --steps 1")
    until(lambda: has_whole_copy(machines.ana))


def test_the_backup_makes_a_new_server_to_which_the_machines_return(machines, commit, years, tmp_path):
    facts = machines.unpack(commit, tmp_path / "archive", ("ana", "ben"))
    key = tmp_path / "governor.key"
    machines.ana.run(f"dcnr identity backup {key}")
    machines.server.run(f"dcnr init --restore {tmp_path / 'archive' / BACKUP} --key {key} --yes")
    start_pnodes(machines)
    assert_nothing_is_lost(machines, facts, years)
