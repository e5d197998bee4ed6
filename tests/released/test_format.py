"""Real processes of 0.6.0 beside store format 2."""

import json

import pytest

import dcnr
from dcnr.errors import Unavailable
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_standby_commands import Club, processes, run
from tests.orchestrator.process.metrics.scraping import free_address
from tests.released import old_command, old_version
from tests.released.test_rolling_upgrade import stop
from tests.waiting import until

__all__ = ["processes"]

pytestmark = pytest.mark.trial


def format_of(store):
    return json.loads((store / "store.json").read_text())["format"]


def test_the_migration_waits_for_an_old_orchestrator_which_then_refuses_the_store(processes):
    store, address = ("--store", str(processes.store)), free_address()
    old = processes.start_role("orchestrator", *store, old=True)
    processes.launch("new", "orchestrator", *store, "--listen", address)

    def refusal():
        try:
            with dcnr.connect(address) as net:
                net.releases()
        except Unavailable as error:
            return str(error)
        return ""

    until(lambda: f"an older one ({old.address}) holds a lease" in refusal())
    assert format_of(processes.store) == 1
    stop(old)
    until(lambda: not refusal())
    assert format_of(processes.store) == 2
    refused = old_command("orchestrator", *store, "--home", old.home, "--listen", "127.0.0.1:0")
    assert (refused.returncode != 0, "has storage format 2" in refused.stderr) == (True, True), refused.stderr


def test_an_old_copy_gets_nothing_until_its_upgrade_while_its_pnode_works(processes, tmp_path):
    club = Club(processes, "unused")
    network = "--network", club.founder.address
    invite = json.loads(run("invite", "--copy", "--json", *network).stdout)["invite"]
    with old_version():
        laptop = club.start_pnode("laptop", invite=invite)
    copy = laptop.home / "copy" / "store"
    with dcnr.connect(club.founder.address) as net:
        net.add_person("Ana")
        until(lambda: net.status().too_old)
        assert "cannot copy the store: the standby has DCNR 0.6.0" in " ".join(run("status", *network).output.split())
        wait_for_nodes(net, 1)
    assert (format_of(copy), (copy / "people").exists()) == (1, False)

    assert "needs at least 0.7.0" in old_command("backup", "old.tar", *network).stderr
    run("backup", "new.tar", *network)
    assert "is a backup of format 2" in old_command("backup", "new.tar", "--takeover").stderr

    stop(laptop)
    club.start_pnode("laptop", invite=invite)
    until((copy / "people").exists)
    assert format_of(copy) == 2
