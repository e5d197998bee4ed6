"""What the commands show of the audits of responses."""

import asyncio
import json
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.client.dashboard.machines import split_replicas
from dcnr.protocol import messages as m
from dcnr.protocol.messages.inference import auditor_id
from tests.cli.test_standby_messages import dcnr
from tests.gateway.dashboard.crowd import Crowd


@pytest.fixture(autouse=True)
def nodes(monkeypatch):
    crowd = Crowd(pnodes=5)
    crowd.unaudited = (m.UnauditedModel(name="big", reason="add a trusted PNode"),)
    crowd.responses[0] = {"responses_reported": 1200, "responses_checked": 130, "responses_wrong": 2}
    for number, state in enumerate(("ready", "ready", "loading", "failed"), 1):
        crowd.servings[number] = (m.ServingState(serving=auditor_id("id"), state=state, name="small"),)
    status, nodes = asyncio.run(crowd.status()), asyncio.run(crowd.nodes())
    status = replace(status, replica_warnings=(f"The split has failed because of {nodes[3].descriptor.peer[:12]}",))
    net = SimpleNamespace(status=lambda people: status, nodes=lambda: nodes, sessions=tuple)
    for command in ("status", "nodes"):
        monkeypatch.setattr(f"dcnr.cli.{command}.open_client", lambda _: nullcontext(net))
    return nodes


def test_status_names_the_auditors_and_the_models_without_one():
    shown = dcnr("status")
    assert "machine-1, machine-2\n" in shown.stdout
    assert "responses of 'big': add a trusted PNode" in shown.stderr
    assert "has failed because of machine-3" in shown.stderr
    assert json.loads(dcnr("status", "--json").stdout)["unaudited"] == [
        {"name": "big", "reason": "add a trusted PNode"}
    ]


def test_nodes_counts_checked_responses_and_shows_no_auditor_as_a_replica(nodes):
    shown = dcnr("nodes").stdout
    for words in ("130 of 1,200 responses", "machine-1 is ready to audit", "preparing to audit", "unable to audit"):
        assert words in shown
    assert "which found 2 wrong" in shown
    host, auditor, *_ = map(json.loads, dcnr("nodes", "--json").stdout.splitlines())
    assert (host["responses_checked"], auditor["servings"], len(auditor["auditing"])) == (130, [], 1)
    assert split_replicas(nodes) == []
