"""The placement of releases that share a GGUF base, with the state machines of real PNodes."""

from dataclasses import replace

import pytest

from dcnr.devtools.sim.releases import a_release
from dcnr.model.lora import LoRA
from dcnr.orchestrator.audit.responses.auditor_set import FINGERPRINT_DIGITS, AuditNeeds, AuditorSet
from dcnr.orchestrator.inference.model_version import ModelVersion
from dcnr.orchestrator.inference.source import ModelSource
from dcnr.protocol import messages as m
from dcnr.protocol.machine import Serve, Served
from tests.gguf_releases import BASE, DEFINITION, WRITTEN, order
from tests.gguf_types import quantized
from tests.orchestrator.test_replicas import Bench
from tests.pnode.lab import Lab
from tests.pnode.test_shared_base import BYTES, NEEDS

LEAST = NEEDS.fixed + NEEDS.least
RELEASES = {"base": (None, BASE), "a": (LoRA(8), BASE), "other": (None, quantized(DEFINITION, "Q4_0", seed=1)[1])}


class Network(Bench):
    def __post_init__(self):
        super().__post_init__()
        self.labs = {}

    def add(self, name, memory_bytes, gflops=10.0):
        self.labs[self.join(name, gflops, memory_bytes=memory_bytes)] = Lab(memory_bytes=memory_bytes).link()

    async def _find(self, name, precision):
        objects, (lora, base) = {}, RELEASES[name]
        message = order(objects, name, lora, base=base)
        release = a_release(name, WRITTEN, {ref.vnode: objects[ref.sha256] for ref in message.states})
        release = replace(release, rewrites=message.rewrites)
        return ModelVersion(
            effects=self.effects, source=ModelSource.fixed(WRITTEN, release), step=0, manifest=release.manifest,
            precision=precision, tokenizer=None, release=release, released=True,
        )  # fmt: skip

    def ask(self, *names):
        """Follows releases together. Returns the PNodes of their ready replicas."""
        for name in names:
            self.effects.flows.start(self.models.follow(name, m.FollowReplicas(target=name), self._find))
        self.settle()
        for peer, lab in self.labs.items():
            for message in self.asked[peer].values():
                own = (
                    replace(p, host=replace(p.host, peer=lab.machine.peer)) if p.host.peer == peer else p
                    for p in message.parts
                )
                lab.deliver(replace(message, parts=tuple(own)))
            for serve in lab.take(Serve):
                lab.do(Served(serving=serve.model.serving, state="ready", slots=16))
            node, heartbeat = self.effects.nodes[peer], lab.heartbeat()
            node.servings, node.packed = heartbeat.servings, heartbeat.packed
            node.foreign_bytes = sum(state.reserved_bytes for state in node.servings)
            assert {state.state for state in node.servings} <= {"ready", "loading"}
        self.look()
        return [self.ready(name) for name in names]


@pytest.mark.parametrize("groups", [[("base", "a")], [("base",), ("a",)], [("a",), ("base",)]])
def test_a_pnode_with_room_for_one_model_gets_both_releases_of_a_vote(groups):
    network = Network()
    network.add("only", LEAST + 4 * BYTES["a"])
    assert [ready for names in groups for ready in network.ask(*names)] == [["only"]] * 2
    assert network.told["a"].replicas[0].context == network.told["base"].replicas[0].context
    assert network.ask("other") == [[]], "it has the same definition, but other weights"
    assert "less free memory" in network.told["other"].reason


def test_an_auditor_beside_its_base_is_counted_as_its_pnode_counts_it():
    network = Network()
    network.add("only", 2 << 30)
    network.ask("a")
    (served,), (message,) = network.models._served.values(), network.asked["only"].values()
    node, lab = network.effects.nodes["only"], network.labs["only"]
    auditors = AuditorSet(effects=network.effects, weights=served.weights)
    missing_bytes = auditors.missing_bytes(node, AuditNeeds(split=True, serving_class=None))
    lab.deliver(replace(message, serving="audit-a", audits=message.serving))
    granted_bytes = lab.heartbeat().budget[-1].least_bytes
    room_bytes = network.effects.nodes.free_bytes(node, None) + node.servings[0].spare_bytes
    assert missing_bytes + room_bytes == granted_bytes < served.weights.auditor_bytes


def test_an_auditor_can_wait_for_the_memory_of_an_ending_stage_of_its_model():
    network = Network()
    network.add("only", 2 << 30)
    network.ask("a")
    (served,), node = network.models._served.values(), network.effects.nodes["only"]
    auditors = AuditorSet(effects=network.effects, weights=served.weights)
    stage = replace(node.servings[0], serving=served.weights.id[:FINGERPRINT_DIGITS].ljust(64, "0"))
    for state, size_bytes in (("ready", 0), ("ending", stage.reserved_bytes - stage.spare_bytes)):
        node.servings = (replace(stage, state=state),)
        assert auditors._yielding_bytes(node) == size_bytes


def test_a_pnode_that_serves_the_base_is_preferred():
    network = Network()
    network.add("slow", 1 << 30, 1.0)
    assert network.ask("base") == [["slow"]]
    network.add("fast", 1 << 30, 9.0)
    assert network.ask("a", "other") == [["slow"], ["fast"]]


def test_an_adapter_counts_in_the_memory_of_its_replica():
    network = Network()
    network.add("small", LEAST + BYTES["a"] - 1)
    assert network.ask("a", "base") == [[], ["small"]]


def test_a_split_replica_gets_the_stages_of_one_with_its_base_and_shares_their_weights(monkeypatch):
    monkeypatch.setattr("dcnr.orchestrator.inference.replicas.choose_pnode", lambda *_, **__: "it fits on none")
    network = Network()
    for name in "xy":
        network.add(name, 1 << 30)
    assert network.ask("base") == [["x"]]
    network.add("z", 2 << 30, 99.0)
    assert network.ask("a") == [["x"]]
    network.ask("other")
    assert [message.name for message in network.asked["z"].values()] == ["other"]
    base, adapter = (message for message in network.asked["y"].values() if message.name != "other")
    assert base.parts == adapter.parts
    for lab in (network.labs["x"], network.labs["y"]):
        memory, heartbeat = lab.machine._memory, lab.heartbeat()
        assert memory.limit_bytes - memory.free_bytes() == sum(state.reserved_bytes for state in heartbeat.servings)
        assert any(grant.shared_bytes for grant in heartbeat.budget)
        assert not heartbeat.packed, "training cannot map the file of a stage"
