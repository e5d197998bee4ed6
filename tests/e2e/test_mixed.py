"""Volunteers with different CPU types, which environment variables imitate, and the emulated GPU, in one session."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from contextlib import ExitStack

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.devtools.bench.dates import examples
from dcnr.protocol.session.events import CheckpointCommitted, ExactnessLost
from dcnr.runtime.local.forks import OFFER_PORTABLE
from tests.compute.training.test_environment import portable_machine
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import wait_for_nodes
from tests.e2e.test_contributors import weights
from tests.e2e.test_misbehaving import found_community, processes
from tests.e2e.test_smollm2 import NAME, published
from tests.waiting import until

__all__ = ["processes"]

NATIVE = {}
AVX2 = {"ATEN_CPU_CAPABILITY": "avx2", "MKL_CBWR": "AVX2"}
OLD = {"ATEN_CPU_CAPABILITY": "default", "MKL_CBWR": "COMPATIBLE"}
FOREIGN = OLD | {OFFER_PORTABLE: "0"}
"""Like an ARM machine, it has a class of its own and no portable one."""


def command(*arguments):
    done = CliRunner().invoke(app, list(arguments))
    assert done.exit_code == 0, done.output
    return done.output


class Club:
    """A test community. Its volunteers run `dcnr pnode`, because the low priority of `dcnr join` starves them beside other tests."""

    def __init__(self, processes, stack):
        self.processes, self._stack, self.joined = processes, stack, {}
        self.address, _ = found_community(processes, "--test")
        self.invite = json.loads(command("invite", "--uses", "9", "--json", "--network", self.address))["invite"]
        self.net = stack.enter_context(dcnr.connect(self.address))

    def join(self, name, kernels, *options, command=("pnode", "--bootstrap")):
        variables = {key: value for key, value in os.environ.items() if key != OFFER_PORTABLE} | kernels
        home = self.processes.folder / name
        log = self._stack.enter_context(open(f"{home}.log", "w"))  # noqa: SIM115
        arguments = *command, self.invite, "--home", home, "--name", name, "--listen", "127.0.0.1:0", *options
        self.joined[name] = process = subprocess.Popen(
            [sys.executable, "-m", "dcnr.cli.main", *arguments], env=variables, stdout=log, stderr=log
        )
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)

    def node(self, name):
        return next(node for node in self.net.nodes() if node.capabilities.name == name)

    def trust(self, *names):
        for name in names:
            command("trust", "issue", self.node(name).descriptor.peer, "--network", self.address)
        until(lambda: all(self.node(name).operator for name in names))

    def audits(self, run, name):
        found = (json.loads(one.data) for one in self.net.events() if (one.kind, one.session) == ("audited", run.id))
        peer = self.node(name).descriptor.peer
        return [audit for audit in found if audit["peer"] == peer]

    def state(self, name):
        return "; ".join(one.state for one in self.node(name).contributions)

    def train(self, steps=ENDLESS, **options):
        tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
        return self.net.train(
            dcnr.templates.gpt(layers=1, dim=64, heads=2, vocab=64, context=16, dropout=0.1),
            data={"tokens": tokens[:, :-1], "targets": tokens[:, 1:]},
            **{"steps": steps, "batch_size": 48, "microbatches": 12, "gradient_bits": 8, "checkpoint_every": 5},
            schedule=dcnr.Constant(),
            public=True,
            **options,
        )


@pytest.fixture
def club(processes):
    with ExitStack() as stack:
        yield Club(processes, stack)


@pytest.mark.trial
@portable_machine
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    "others",
    [{"old": OLD}, pytest.param({"avx2": AVX2, "old": OLD}, marks=pytest.mark.trial(long=True))],
    ids=["two", "three"],
)
def test_several_cpu_types_compute_the_bits_of_one_pnode_by_default(club, others):
    kinds = {"native": NATIVE, **others}
    for name, kernels in kinds.items():
        club.join(name, kernels)
    wait_for_nodes(club.net, len(kinds))
    offered = [club.node(name).capabilities for name in kinds]
    assert len({one.contributing_class for one in offered}) > 1
    assert len({one.portable_class for one in offered} - {""}) == 1
    club.trust("native")
    run = club.train()
    following = Following(run)
    until(lambda: all(club.audits(run, name) for name in others))
    following.until_further_step()
    stored = following.suspend()
    assert {audit["result"] for name in kinds for audit in club.audits(run, name)} == {"passed"}
    assert not following.all(ExactnessLost)
    for name in others:
        club.joined[name].kill()
    until(lambda: sum(node.colour == "green" for node in club.net.nodes()) == 1)
    alone = club.train(stored)
    alone.wait()
    assert weights(run, stored) == weights(alone, stored)


@pytest.mark.trial(long=True)
@portable_machine
@pytest.mark.timeout(400)
def test_a_mixed_session_admits_every_class_and_a_gpu_and_finds_a_liar(club):
    club.join("updater", FOREIGN)
    club.join("gpu", {OFFER_PORTABLE: "0"}, "--device", "emulated:order,memory@60", "--gpu-memory", "1GiB")
    wait_for_nodes(club.net, 2)
    club.trust("updater")
    assert "emulated GPU" in command("nodes", "--network", club.address)
    run = club.train(exact="mixed")
    until(lambda: "computes on its GPU" in club.state("gpu"))
    until(lambda: "its CPU has taken over from its GPU" in club.state("gpu"))
    home = str(club.processes.folder / "gpu")
    assert "out of memory" in CliRunner().invoke(app, ["doctor", "--home", home]).output

    joined = "pnode", "--listen", "127.0.0.1:0", "--bootstrap", club.invite, "--name", "liar"
    club.processes.start("liar", *joined, "--misbehave", "scaled")
    until(lambda: club.audits(run, "liar"))
    failed = club.audits(run, "liar")[0]
    assert failed["result"] == "failed"
    next(event for event in run if isinstance(event, CheckpointCommitted) and event.step > failed["last"])
    run.stop()
    assert {audit["result"] for audit in club.audits(run, "gpu")} == {"passed"}
    assert [node.capabilities.name for node in club.net.nodes() if node.quarantine] == ["liar"]

    # The liar has the class of this process, so another one checks the evidence.
    arguments = "trust", "check", failed["evidence"][:12], "--network", club.address
    checked = subprocess.run(
        [sys.executable, "-m", "dcnr.cli.main", *arguments], env=os.environ | OLD, capture_output=True, text=True
    )
    assert (checked.returncode, "times the tolerance" in checked.stdout) == (0, True), checked.stdout + checked.stderr
    verdict = json.loads(command("session", "verify", run.id, "--network", club.address, "--json"))
    assert max(verdict["weight_distances"].values()) < 0.01
    assert verdict["loss_distance"] < 0.01
    club.net.promote(run.id, "tuned")
    for shown in (("model", "show", "tuned"), ("session", "show", run.id)):
        assert "repeating the run gives other bits" in " ".join(command(*shown, "--network", club.address).split())


@portable_machine
@pytest.mark.trial(long=True)
@pytest.mark.timeout(400)
def test_a_group_follows_the_kernels_of_its_leader(club):
    club.join("leader", NATIVE, "--lead", "127.0.0.1:0", command=["join"])
    log = club.processes.folder / "leader.log"
    until(lambda: "--group " in log.read_text())
    group = log.read_text().partition("--group ")[2].split()[0]
    member = subprocess.Popen(
        [sys.executable, "-m", "dcnr.cli.main", "join", "--group", group, "--home", club.processes.folder / "member"],
        env=os.environ | OLD,
    )
    try:
        until(lambda: any(node.capabilities.member_bytes for node in club.net.nodes()))
    finally:
        member.kill()
        member.wait()
    offered = club.node("leader").capabilities
    assert offered.contributing_class == offered.portable_class


@pytest.mark.trial(long=True)
@pytest.mark.skipif("MIXED_DATES" not in os.environ, reason="fine-tunes SmolLM2 four times; set MIXED_DATES=1")
@pytest.mark.timeout(3000)
def test_mixed_machines_that_fail_learn_dates_as_well_as_an_exact_session(club, tmp_path, record_property):
    known = examples(450)
    (tmp_path / "dates.jsonl").write_text("".join(json.dumps(example) + "\n" for example in known[:400]))
    net, memory = club.net, ("--memory", "3GiB")
    club.join("native", {OFFER_PORTABLE: "0"}, *memory)
    wait_for_nodes(net, 1)
    club.trust("native")
    net.add_release(dcnr.pretrained(published()), NAME)
    dataset = net.add_data(str(tmp_path / "dates.jsonl"), like=NAME, split=0.0)
    training = {
        "lora": dcnr.LoRA(base_precision="float32"),
        "steps": 20,
        "optimizer": dcnr.AdamW(lr=1e-3),
        "schedule": dcnr.Linear(warmup=2),
    }

    def score(run, name):
        run.wait()
        (result,) = net.evaluate(run.id, known[400:])
        record_property(name, {"exact match": result.exact_match, "loss": result.loss})
        return round(50 * result.exact_match)

    club.join("foreign", FOREIGN, *memory)
    club.join("gpu", {OFFER_PORTABLE: "0"}, "--device", "emulated:order", *memory)
    until(lambda: sum(node.colour == "green" for node in net.nodes()) == 3)
    run = net.train(NAME, dataset, seed=0, exact="mixed", **training)
    following = Following(run)
    for step, name, options in ((7, "foreign", (FOREIGN,)), (13, "gpu", ({OFFER_PORTABLE: "0"},))):
        following.until_step(step)
        until(lambda: "computes on its GPU" in club.state("gpu") or run.info().state == "finished")
        assert run.info().state == "running"
        club.joined[name].kill()
        club.joined[name].wait()
        club.join(name, *options)
    mixed = score(run, "mixed")
    results = {name: [audit["result"] for audit in club.audits(run, name)] for name in ("foreign", "gpu")}
    record_property("audits", results)
    assert all(each.count("passed") > 2 and "failed" not in each for each in results.values())
    for name in ("foreign", "gpu"):
        club.joined[name].kill()
    club.join("second", {OFFER_PORTABLE: "0"}, *memory)
    until(lambda: any(node.capabilities.name == "second" for node in net.nodes()))
    club.trust("second")
    exact = [score(net.train(NAME, dataset, seed=seed, **training), f"exact-{seed}") for seed in range(3)]
    assert abs(mixed - exact[0]) <= max(exact) - min(exact)
