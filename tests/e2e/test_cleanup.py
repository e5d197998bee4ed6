"""Health and ``dcnr store clean`` with real processes: a server whose disk is full, its standby, and an older PNode."""

import json
import urllib.request

import pytest

import dcnr
from dcnr.base.limits import OLDEST_VERSION, VERSION
from dcnr.protocol import messages as m
from dcnr.protocol.session.events import Finished
from tests.e2e import test_full_disk, test_standby_commands
from tests.e2e.test_exact import text_like_columns, train
from tests.e2e.test_standby_commands import Club, call, run
from tests.orchestrator.process.metrics.scraping import free_address
from tests.released import old_version
from tests.waiting import until

processes, disk = test_standby_commands.processes, test_full_disk.disk


def large_files(store):
    return {
        file.name
        for folder in ("sessions", "datasets")
        for file in (store / folder).rglob("*")
        if file.suffix in (".safetensors", ".bin")
    }


@pytest.mark.trial(long=True)
@pytest.mark.timeout(300)
def test_a_full_server_is_cleaned_and_its_standby_follows(processes, disk):
    home, http = disk("dcnr/orchestrator"), free_address()
    club = Club(processes, "standby")
    network, copy = ("--network", club.founder.address), processes.folder / "standby" / "store"
    standby = club.start_standby("standby", http)
    club.start_pnode("laptop", "--name", "laptop", invite=run("invite", "--trusted", *network).stdout.strip())
    with dcnr.connect(club.founder.address) as client:
        session = train(client, text_like_columns(), 2)
        assert isinstance(list(session)[-1], Finished)
        run("model", "promote", session.id, "--name", "v1", *network)
        key = client.add_person("Ana").key
    assert "dcnr people organizer NAME" in run("status", *network).stderr
    run("people", "organizer", "Ana", *network)
    club.copied(standby)
    until(lambda: large_files(copy) == large_files(home / "store"))
    with old_version():
        club.start_pnode("attic", "--name", "attic")
    until(lambda: "attic" in run("nodes", *network).stdout)
    nodes = {node["name"]: node for node in map(json.loads, run("nodes", "--json", *network).stdout.splitlines())}
    assert (nodes["laptop"]["version"], nodes["laptop"]["disk"]["limit_bytes"] > 0) == (VERSION, True)
    assert nodes["attic"]["version"] == OLDEST_VERSION

    test_full_disk.fill(home)
    assert "dcnr store clean" in run("status", *network).stderr
    request = urllib.request.Request(
        f"http://{http}/api/v1/organize/health", headers={"Authorization": f"Bearer {key}"}
    )
    with urllib.request.urlopen(request) as response:
        health = json.load(response)
    assert {("disk", "server"), ("older", "pnode")} <= {(found["kind"], found["role"]) for found in health["findings"]}
    server, second = health["machines"][:2]
    assert (server["disk"]["size_bytes"], second["version"]) == (24 << 20, VERSION)
    assert second["disk"]["size_bytes"] > 24 << 20

    provenance = call(club.founder, m.GetProvenance(release="v1"))
    assert "add --yes" in run("store", "clean", *network, code=1).stderr
    assert json.loads(run("store", "clean", "--json", *network).stdout)["deleted"] == []
    assert large_files(home / "store")
    assert "deleted" in run("store", "clean", "--yes", *network).stdout
    assert not large_files(home / "store")
    until(lambda: not large_files(copy))
    assert "nothing can be deleted" in run("store", "clean", *network).stdout
    recorded = "origin", "dataset", "machines", "validation_losses"
    before, after = (
        json.loads(reply.json) for reply in (provenance, call(club.founder, m.GetProvenance(release="v1")))
    )
    assert [before[name] for name in recorded] == [after[name] for name in recorded]
    for store in (home / "store", copy):
        run("store", "check", "--store", store)
