"""LoRA sessions on real processes: the bits of the oracle, without the frozen weights in anything that a session writes."""

from __future__ import annotations

import hashlib
import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.cli.verification.evidence_child import Rerun
from dcnr.cli.verification.evidence_sum import recompute_sum
from dcnr.cli.verification.session import collect, recompute
from dcnr.cli.verification.session_child import NetworkRows
from dcnr.client.blocking import Client, Run
from dcnr.community.trust.evidence import from_file
from dcnr.compute.oracle import Trainer
from dcnr.protocol.session.events import CheckpointCommitted, Evaluated
from dcnr.protocol.session.record import Record
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.driver.keys import verify
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork
from tests import small_gpt2
from tests.e2e.following import ENDLESS, Following, recorded
from tests.e2e.processes import Processes, hosts, wait_for_nodes
from tests.e2e.test_misbehaving import found_community, processes
from tests.e2e.test_releases import Half
from tests.waiting import until

__all__ = ["processes"]

BASE = Half(
    dcnr.templates.llama(layers=2, dim=64, heads=2, vocab=257, context=48, tied=True).definition(),
    small_gpt2.tokenizer().to_str().encode(),
    chat_template="{% for m in messages %}{{ m.role[0] }}:{{ m.content }}<|endoftext|>{% endfor %}"
    "{% if add_generation_prompt %}a:{% endif %}",
)
OBJECTS = dict(BASE.weights())
NAMES = {vnode: hashlib.sha256(data).hexdigest() for vnode, data in OBJECTS.items()}
ROOM = 1_500_000
"""Bytes for VNodes on each PNode: less than the model needs, but enough for half of it."""


def train(client: Client, folder: Path, steps: int = ENDLESS, precision: str = "float32", **options: Any) -> Run:
    """Starts a LoRA session on chats of unequal length."""
    chats = ({"prompt": f"{n} " + "x" * (n % 19), "completion": "y" * (1 + n % 7)} for n in range(200))
    (folder / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    base, data = client.add_release(BASE).release.name, str(folder / "chats.jsonl")
    options = {"batch_size": 6, "microbatches": 3, "checkpoint_every": 2, "eval_every": 0, "public": True} | options
    return client.train(
        base, data, lora=dcnr.LoRA(rank=2, base_precision=precision), steps=steps, schedule=dcnr.Constant(), **options
    )


def assert_bits_of_the_oracle(client: Client, run: Run) -> Trainer:
    files = run.files()
    record, manifest = Record.from_bytes(files.record), run.manifest(files)
    assert record.recipe.trim_padding
    oracle = Trainer(BASE.definition, record.recipe, NetworkRows(client, run.id, record, ("tokens", "targets")))
    oracle.load_weights(OBJECTS)
    assert {(done.step, done.loss) for done in oracle.run(manifest.step)} >= set(manifest.losses) > set()
    adapters = {vnode: hashlib.sha256(data).hexdigest() for vnode, data in oracle.state_objects().items()}
    assert {vnode: state.sha256 for vnode, state in manifest.states.items()} == NAMES | adapters
    return oracle


def assert_only_adapters_are_written(root: Path, oracle: Trainer) -> None:
    """In the store and in each home, a session has a few times the adapters' states."""
    adapter_bytes = sum(map(len, oracle.state_objects().values()))
    for folder in (
        *root.glob("store/sessions/*/objects"),
        *root.glob("pnode-*/snapshots"),
        *root.glob("pnode-*/guarded"),
    ):
        files = list(folder.rglob("*.safetensors"))
        assert not {file.stem for file in files} & set(NAMES.values())
        assert sum(file.stat().st_size for file in files) <= 4 * adapter_bytes, folder


def audits(client: Client, peer: str, result: str) -> list[dict[str, Any]]:
    found = (json.loads(event.data) for event in client.events() if event.kind == "audited")
    return [audit for audit in found if (audit["peer"], audit["result"]) == (peer, result)]


def test_three_contributors_of_which_one_is_killed_have_the_bits_of_the_oracle(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path, 3, 1) as local, dcnr.connect(local.address) as client:
        run = train(client, tmp_path, eval_every=2)
        following = Following(run)
        following.until_step(3)
        local.kill(hosts(local, run)[0])
        following.until_further_step()
        stored = following.suspend()
        run.resume()  # From a checkpoint, which names the weights of the release in float16.
        next(event for event in run if isinstance(event, CheckpointCommitted) and event.step > stored)
        run.suspend()
        oracle = assert_bits_of_the_oracle(client, run)
        assert_only_adapters_are_written(tmp_path, oracle)
        assert recorded(client, run, Evaluated)
        assert 0 < run.validate().loss < 6
        assert recompute(client.address, collect(client, run, stored)).equal
        checked = CliRunner().invoke(app, ["store", "check", "--store", str(tmp_path / "store")])
        assert checked.exit_code == 0, checked.output
        run.delete()
        until(lambda: not list(tmp_path.glob("store/sessions/*/objects/*")))
        assert {file.stem for file in (tmp_path / "store" / WEIGHTS).iterdir()} == set(NAMES.values())


@pytest.mark.trial
@pytest.mark.parametrize(("pnodes", "redundancy"), [(3, 1), pytest.param(4, 2, marks=pytest.mark.trial(long=True))])
def test_a_pipeline_with_trimmed_microbatches_has_the_bits_of_the_oracle_and_passes_audits(
    tmp_path: Path, pnodes: int, redundancy: int
) -> None:
    network = LocalNetwork(tmp_path, pnodes, 1, memory_bytes=ROOM, fault_setup=FaultSetup(untrusted={0: "", 1: ""}))
    with network as local, dcnr.connect(local.address) as client:
        wait_for_nodes(client, pnodes)
        run = train(client, tmp_path, redundancy=redundancy)
        following = Following(run)
        following.until_step(3)
        assert (len(hosts(local, run)), len(run.info().twins)) == (2, 2 * (redundancy - 1))
        if redundancy == 1:
            for host in local.pnodes[:2]:
                until(lambda host=host: audits(client, host.peer, "passed"))
        following.suspend()
        assert not [event for event in client.events() if event.kind in ("corrected", "quarantined")]
        assert_only_adapters_are_written(tmp_path, assert_bits_of_the_oracle(client, run))


@pytest.mark.trial
@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("precision", "memory", "wrong"),
    [
        pytest.param("float32", "1G", "the sum of the gradients", id="sum", marks=pytest.mark.trial(long=True)),
        pytest.param("float32", str(ROOM), "between VNodes", id="stage"),
        pytest.param("int8", "1G", "the sum of the gradients", id="sum on int8"),
        pytest.param("int8", "900000", "between VNodes", id="stage on int8", marks=pytest.mark.trial(long=True)),
    ],
)
def test_a_liar_is_proven_wrong_by_evidence_that_only_names_the_base(
    processes: Processes, tmp_path: Path, precision: str, memory: str, wrong: str, idling_steps: dict[str, int]
) -> None:
    address, invite = found_community(processes, "--test")
    joined = ("pnode", "--listen", "127.0.0.1:0", "--bootstrap", invite)
    liar = processes.start("liar", *joined, "--memory", memory, "--misbehave", "scaled").peer
    with dcnr.connect(address) as client:

        def start_trusted(name: str, *options: str) -> None:
            peer = processes.start(name, *joined, *options).peer
            assert CliRunner().invoke(app, ["trust", "issue", peer, "--network", address]).exit_code == 0
            until(lambda: any(node.operator for node in client.nodes() if node.descriptor.peer == peer))

        start_trusted("trusted", "--memory", memory)
        stranger = processes.start("stranger", *joined).peer
        if memory != "1G":  # The trusted PNode audits two stages. The second auditor would hold the whole model.
            processes.start("host", *joined, "--memory", memory)
            wait_for_nodes(client, 4)
            client.drain(stranger)
        wait_for_nodes(client, 3)
        # Until the first checkpoint is due, a rollback can also undo the steps that were settled before an auditor had joined.
        options = idling_steps if memory == "1G" else {}
        run = train(client, tmp_path, precision=precision, checkpoint_every=ENDLESS, **options)
        until(lambda: run.info().placement)
        client.drain(stranger, on=False)
        until(lambda: audits(client, liar, "failed"))
        failed = audits(client, liar, "failed")[0]
        until(lambda: any(node.quarantine for node in client.nodes()))
        Following(run).until_further_step()
        run.suspend()
        assert_bits_of_the_oracle(client, run)
        saved = tmp_path / "evidence"
        saved.write_bytes(client.evidence(failed["evidence"]))
    processes.end()
    checked = CliRunner().invoke(app, ["trust", "check", str(saved)], env={"DCNR_KERNELS": "generic"})
    assert (checked.exit_code, "PROVEN WRONG" in checked.output) == (0, True), checked.output
    assert wrong in checked.output
    assert not {file.stem for file in processes.store.glob("community/evidence/*/*")} & set(NAMES.values())
    if precision == "int8":
        opened, objects = from_file(saved.read_bytes(), verify)
        evidence = opened.evidence
        if memory == "1G":  # What the auditors have signed is found to be right.
            assert recompute_sum(replace(evidence, receipt=evidence.auditors[0]), objects, False)["differences"] == []
        else:
            assert Rerun(evidence, objects).run().result == evidence.others[0].result
