"""The findings about a network's health, and how commands word them."""

import json
import tomllib
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from dcnr.base.limits import VERSION
from dcnr.community.membership.health import absent, copies, findings, serving, with_remedy
from dcnr.community.membership.versions import too_old
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Respond
from tests.cli.test_nodes import node
from tests.cli.test_usage import dcnr
from tests.orchestrator.test_join_links import club
from tests.orchestrator.test_people import Orchestrator

GIB, DAY_S, NOW = 1 << 30, 86400, 1.8e9
ROOMY, TIGHT = (
    m.DiskSpace(free_bytes=9 * GIB, size_bytes=20 * GIB),
    m.DiskSpace(free_bytes=GIB // 2, size_bytes=20 * GIB),
)
COPY = m.StandbyState(peer="c" * 40, copy_only=True, behind_s=1, age_s=1, silent_s=1, version=VERSION, disk=ROOMY)
READY = m.ServingState(serving="s", state="ready")
WELL = m.Status(
    descriptor=node().descriptor,
    **dict.fromkeys(("uptime_s", "nodes", "sessions_running", "sessions", "resident_bytes"), 1),
    store="file:///store",
    community="c",
    unix_s=NOW,
    version=VERSION,
    disk=ROOMY,
    standbys=(COPY,),
)


def pnode(name="laptop", version=VERSION, **fields):
    info = node(name.encode().hex().ljust(40, "0")[:40], name, operator="key")
    home = replace(ROOMY, used_bytes=4 * GIB, limit_bytes=4 * GIB)
    fields = {"disk": home, "servings": (READY,), "trusted_until_unix_s": int(NOW + 300 * DAY_S)} | fields
    return replace(info, capabilities=replace(info.capabilities, name=name, version=version), **fields)


def copy(**fields):
    return {"standbys": (replace(COPY, **fields),)}


def certificate(days):
    return {
        "domains": (m.DomainState(name="chat.example.org", expires_unix_s=NOW + days * DAY_S, problem="no port 80"),)
    }


UNCOPIED = {"single_copy": m.SingleCopy(since_unix_s=NOW, changes=2)}
REFUSED = m.TooOld(role="pnode", name="attic", reason=too_old("PNode", "", other=VERSION, oldest="0.6.0"))
CASES = [
    ({}, {}, []),
    ({"disk": None, "store": "s3://bucket"}, {"disk": None}, []),
    ({"disk": m.DiskSpace(free_bytes=20 * GIB, size_bytes=4000 * GIB)}, {}, []),
    ({"disk": TIGHT}, {}, ["disk server!"]),
    ({"disk": TIGHT, "store_full": True}, {}, ["store_full!"]),
    (copy(disk=TIGHT), {"disk": TIGHT}, ["disk standby!", "disk pnode"]),
    ({}, {"home_problem": "its disk limit is reached"}, ["home"]),
    (copy(version="", disk=None), {"version": "", "disk": None}, ["older standby", "older pnode"]),
    (copy(version="", disk=None, silent_s=-1, behind_s=-1), {"version": "", "colour": "gone"}, []),
    ({"too_old": (REFUSED, replace(REFUSED, role="standby"))}, {}, ["too_old standby", "too_old pnode"]),
    ({}, {"version": "0.10.0"}, ["older server", "older standby"]),
    ({}, {"version": "99.0.0", "untrusted": True}, ["no_trusted!"]),
    ({"nodes": 0}, {"colour": "gone"}, ["no_pnode!"]),
    ({"replica_warnings": ("Nothing serves it",)}, {"servings": ()}, ["serving_limited!"]),
    ({"unaudited": (m.UnauditedModel(name="m", reason="r"),)}, {"distrust": "differs"}, ["barred", "unaudited"]),
    ({}, {"route_problem": "it has no relay"}, ["unreachable pnode!"]),
    (UNCOPIED, {}, ["uncopied"]),
    (UNCOPIED | copy(silent_s=600), {}, ["uncopied!"]),
    ({"single_copy": m.SingleCopy(since_unix_s=NOW, everything=True), "standbys": ()}, {}, ["no_copy!"]),
    (copy(behind_s=3 * DAY_S, problem="its disk is full"), {}, ["copy_old", "copy_failing"]),
    ({"uptime_s": 3 * DAY_S} | copy(silent_s=-1, behind_s=-1), {}, ["copy_old"]),
    ({"standbys": (), "set_aside": 1}, {}, ["no_standby", "set_aside"]),
    (copy(copy_only=False), {}, ["standby_unreachable"]),
    (copy(copy_only=False, addresses=("a.org:1",)), {}, ["standby_without_gateway"]),
    (certificate(20), {}, ["certificate"]),
    (copy(**certificate(-1)), {}, ["certificate!"]),
    (
        {"charter_expires_unix_s": int(NOW + DAY_S)},
        {"trusted_until_unix_s": int(NOW + 20 * DAY_S)},
        ["trust", "charter!"],
    ),
]


@pytest.mark.parametrize(("status", "machine", "expected"), CASES)
def test_findings(status, machine, expected):
    found = findings(replace(WELL, **status), [pnode(**machine)])
    assert [f"{finding.kind} {finding.role}".strip() + "!" * finding.urgent for finding in found] == expected


def test_a_community_on_a_bucket_misses_its_other_server():
    status = replace(WELL, store="s3://bucket")
    assert [finding.kind for finding in findings(status, [], servers=2)] == ["one_server"]
    assert findings(replace(status, others=("b.org:1",)), [], servers=2) == []


def test_a_finding_names_the_machines_whose_return_would_end_it():
    nodes = [pnode("paused", paused=True), pnode("small", servings=()), pnode("lost", colour="gone")]
    peers = [info.descriptor.peer for info in nodes]
    admitted = [
        m.MachineInfo(machine=peers[0], name="paused", connected=True, trusted=False, owner="Ben"),
        m.MachineInfo(machine=peers[1], name="small", connected=True, trusted=True),
        m.MachineInfo(machine=peers[2], name="lost", connected=False, trusted=True, copy=COPY.peer),
        m.MachineInfo(machine="f" * 40, name="guest", connected=False, trusted=False),
    ]

    def switch_on(**status):
        found = findings(replace(WELL, **status), nodes)
        return [with_remedy(finding, absent(nodes, admitted)).switch_on for finding in found]

    assert switch_on(replica_warnings=("Nothing serves it",)) == [("lost", "paused")]
    for status in ({"nodes": 0}, UNCOPIED | copy(silent_s=600), copy(behind_s=3 * DAY_S)):
        assert switch_on(**status) == [("lost",)]


def test_a_copy_is_not_up_to_date_beside_a_finding_about_what_it_lacks():
    statuses = {}, UNCOPIED, copy(problem="its disk is full"), copy(behind_s=-1), copy(behind_s=600)
    current = [known.is_current for status in statuses for known in copies(replace(WELL, **status))]
    assert current == [True, False, False, False, False]


def test_only_ready_replicas_that_get_requests_serve():
    others = replace(READY, state="loading"), replace(READY, serving="audit-1")
    nodes = [pnode(), pnode(servings=others), pnode(colour="gone"), pnode(quarantine="wrong")]
    assert serving(nodes) == nodes[:1]


def test_the_version_is_that_of_the_package():
    assert tomllib.loads((Path(__file__).parents[3] / "pyproject.toml").read_text())["project"]["version"] == VERSION


def test_status_and_nodes_show_disks_and_versions(monkeypatch):
    status = replace(WELL, disk=TIGHT, lacks_organizer=True)
    nodes = [pnode(), pnode("attic", version="", disk=None), pnode("odd", version="0.6.0\x1b[2J")]
    net = SimpleNamespace(status=lambda people: status, nodes=lambda: nodes, sessions=tuple)
    for command in ("status", "nodes"):
        monkeypatch.setattr(f"dcnr.cli.{command}.open_client", lambda _: nullcontext(net))
    shown, listed = dcnr("status"), dcnr("nodes")
    assert "512.0 MiB of 20.0 GiB free" in shown.stdout
    assert f"version {VERSION}, disk 9.0 GiB of 20.0 GiB free" in shown.stdout
    for advice in (
        "dcnr store clean",
        "an older version of DCNR runs on PNodes attic, odd:",
        "dcnr people organizer NAME",
    ):
        assert advice in shown.stderr
    assert f" {VERSION} 9.0 GiB of 20.0 GiB free 4.0 GiB of" in " ".join(listed.stdout.split())
    assert max(map(len, listed.stdout.splitlines())) <= 80
    assert "\x1b" not in listed.stdout
    attic = json.loads(dcnr("nodes", "--json").stdout.splitlines()[1])
    assert (attic["version"], attic["disk"]) == (None, None)


def test_the_status_knows_the_people_after_a_restart_and_does_not_wait_for_a_stalled_store():
    objects, request = {}, m.GetStatus(people=True)
    assert not Orchestrator(objects).ask(request).lacks_organizer
    other = club(objects)
    status = (restarted := Orchestrator(objects)).ask(request)
    assert (status.lacks_organizer, status.unconfirmed_people) == (True, 2)
    other.ask(m.SetOrganizer(name="Ana", organizer=True))
    assert not restarted.ask(request).lacks_organizer
    restarted.store.settle = lambda: None
    restarted.run_for(10)
    id = restarted.send(request)
    assert any(isinstance(effect, Respond) and effect.id == id for effect in restarted.out)
