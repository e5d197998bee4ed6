"""Untrusted PNodes in network namespaces serve a split model, and one trusted PNode that is too small for it finds a lying stage.

``UNTRUSTED_MODEL`` names the folder of SmolLM2-1.7B-Instruct. Without it, the model is tiny. ``pytest -s`` shows the figures.
"""

import json
import os
import time
from contextlib import ExitStack
from statistics import median

import pytest

from dcnr.protocol.session.release import WEIGHTS
from tests.e2e.club import HTTP, Gateway, wait_for_nodes
from tests.e2e.machines import Machine
from tests.e2e.namespaces import Internet, require_namespaces
from tests.e2e.stages_client import add_model, evidence, nodes, stages, wait_until_all_serve
from tests.e2e.test_pool import BESIDE_SERVING, PNode, report, watching
from tests.fork_server import PLAIN
from tests.waiting import until

GIVEN = os.environ.get("UNTRUSTED_MODEL")
PATIENCE_S, PERIOD = 3600 if GIVEN else 300, 5

pytestmark = [pytest.mark.trial, pytest.mark.timeout(PATIENCE_S)]


class Community:
    def __init__(self, stack, folder):
        self._internet, self._stack, self._folder = stack.enter_context(Internet()), stack, folder
        home = self.home = self._machine("founder")
        home.run("dcnr charter new --name lab --test")
        home.start("dcnr orchestrator --charter charter.json --listen 0.0.0.0:50050 --store store").shows("listens on")
        until(lambda: home.start("dcnr model list").process.wait() == 0)
        self.stage_bytes, self.auditor_bytes = home.call(add_model, GIVEN)
        self.objects = {path.name: path for path in (home.folder / "store" / WEIGHTS).iterdir()}
        home.run("dcnr people add Ana")
        self.gateway = Gateway("founder", home, self._machine("phone"))
        self.named, self.pnodes = {}, []

    def _machine(self, name):
        machine = Machine(self._internet.host(name), self._folder / name)
        self._stack.callback(machine.close)
        return machine

    def add(self, name, options="", trusted=False):
        invite = json.loads(self.home.run(f"dcnr invite --json {'--trusted' * trusted}").output)["invite"]
        memory_bytes, machine = self.auditor_bytes if trusted else self.stage_bytes, self._machine(name)
        line = f"dcnr pnode --bootstrap {invite} --listen 0.0.0.0:50051 --threads 1 --serving-threads 1 --name {name}"
        with pytest.MonkeyPatch.context() as patch:
            if trusted:  # The memory of its processes is measured.
                patch.setenv(PLAIN, "1")
            command = machine.start(f"{line} --memory {memory_bytes} {options}")
        self.named[name] = PNode(machine, command, measured=trusted)
        self.pnodes.append(self.named[name])
        self.home.call(wait_for_nodes, name)

    def start_gateway(self):
        self.home.start(f"dcnr gateway --listen 0.0.0.0:{HTTP}").shows("API key")
        # A person's rate limit would not allow this test's polling.
        self.key = (self.home.state / "dcnr/gateway/api-keys").read_text().strip()

    def restart(self, name, options):
        pnode = self.named[name]
        pnode.command.interrupt()
        pnode.command = pnode.machine.start(f"{pnode.command.line} {options}")

    def remove(self, pnode):
        pnode.command.process.kill()

    def chat(self, number):
        """Returns an answer's text, and the seconds that it took."""
        question, asked_at = [{"role": "user", "content": f"What is {number} plus {number}?"}], time.monotonic()
        body = {"model": "current", "messages": question, "max_tokens": 8, "temperature": 0, "audience": "public"}
        status, reply = self.gateway.request(self.key, "/v1/chat/completions", PATIENCE_S, **body)
        assert status == 200, reply
        assert len(reply["uncertified"]) >= 3
        return reply["choices"][0]["message"]["content"], time.monotonic() - asked_at

    def check(self, evidence):
        """Returns the output of `dcnr trust check`, once the weights are copied to the evidence."""
        while True:
            command = self.home.start(f"dcnr trust check {evidence[:12]}")
            command.process.wait()
            if "still being stored" not in command.screen:
                return command.finish().screen

    def excluded(self):
        return {name for name, node in self.home.call(nodes).items() if node["excluded"]}


@pytest.fixture
def community(tmp_path):
    require_namespaces()
    with ExitStack() as stack, watching(found := Community(stack, tmp_path)):
        yield found


def test_a_small_trusted_pnode_excludes_a_lying_stage_at_its_first_lie(community):
    home = community.home
    for name in ("one", "two", "three"):
        community.add(name)
    community.add("auditor", trusted=True)
    community.start_gateway()
    first, liar, last = home.call(stages)
    community.restart(liar, f"--misbehave stage:{PERIOD}")
    home.call(wait_until_all_serve)
    assert home.call(stages) == [first, liar, last]
    community.add("spare")
    report("the stages and the auditor are ready, before any request")

    texts, times_s = zip(*(community.chat(0) for _ in range(PERIOD)), strict=True)
    assert len(set(texts)) == 1, "the lie was answered again"
    assert community.excluded() == {liar}
    assert home.call(nodes)[first]["checked"] >= PERIOD - 1
    assert home.call(stages) == [first, "spare", last]
    report(f"a validated answer takes {median(times_s):.1f} s")

    community.add("fifth")  # It is the second auditor, unless the trusted PNode has repeated its audit.
    audit = home.call(evidence)
    assert audit["peer"] == home.call(nodes)[liar]["peer"]
    assert home.call(nodes)[liar]["quarantine"]
    checked = community.check(audit["evidence"])
    assert "PROVEN WRONG" in checked
    report(checked)

    peak_bytes = community.named["auditor"].peak_bytes
    report(f"the auditor's PNode took {peak_bytes >> 20} MiB")
    assert 0 < peak_bytes < community.auditor_bytes + BESIDE_SERVING


@pytest.mark.trial(long=True)
def test_a_first_stage_that_aborts_its_wrong_responses_is_excluded(community):
    home = community.home
    for name in ("one", "two", "three"):
        community.add(name)
    community.add("auditor", trusted=True)
    community.start_gateway()
    liar, *honest = home.call(stages)
    community.restart(liar, "--misbehave aborting")
    home.call(wait_until_all_serve)
    assert home.call(stages) == [liar, *honest]
    community.add("spare")
    community.chat(0)
    assert community.excluded() == {liar}
