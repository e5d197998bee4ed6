"""LoRA on an int8 base on real processes: the bits of one process, whatever the kernels, the placement and the faults."""

from __future__ import annotations

import json
import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.cli.planning.candidates import usable
from dcnr.client.blocking import Client, Run
from dcnr.model.int8_memory import WORKER_BYTES
from dcnr.model.recipe.recipe import LORA_INT8
from dcnr.pnode.process import kernel_process
from dcnr.protocol.session.events import Evaluated, StepDone
from dcnr.runtime.driver import process_worker
from dcnr.runtime.local.supervisor import Child
from tests.children import children_running
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_frozen import BASE, assert_bits_of_the_oracle, audits
from tests.e2e.test_misbehaving import found_community, processes, trusted_invite
from tests.waiting import until

__all__ = ["processes"]

ROOM = "900000"
"""Memory of a machine that holds a part of the model, but not all of it, with the microbatches of :func:`train`."""


def train(client: Client, folder: Path, **options: Any) -> Run:
    chats = ({"prompt": f"{n} " + "x" * (n % 19), "completion": "y" * (1 + n % 7)} for n in range(200))
    (folder / "chats.jsonl").write_text("\n".join(map(json.dumps, chats)))
    base, lora = client.add_release(BASE).release.name, dcnr.LoRA(rank=2, base_precision="int8")
    options = {"batch_size": 6, "microbatches": 3, "checkpoint_every": 2, "eval_every": 0, "public": True} | options
    return client.train(
        base, str(folder / "chats.jsonl"), lora=lora, steps=ENDLESS, schedule=dcnr.Constant(), **options
    )


def start_pnode(processes: Processes, name: str, bootstrap: str, *options: str, kernels: str = "") -> Child:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("DCNR_KERNELS", kernels)
        patch.setenv("DCNR_OFFER_PORTABLE", "0")
        return processes.start(name, "pnode", "--listen", "127.0.0.1:0", "--bootstrap", bootstrap, *options)


def start_orchestrator(processes: Processes) -> str:
    listening = "--listen", "127.0.0.1:0", "--store", str(processes.store)
    return processes.start("orchestrator", "orchestrator", *listening).address


def child_of(pnode: Child, program: str) -> psutil.Process:
    until(lambda: children_running(program, pnode.pid))
    return children_running(program, pnode.pid)[0]


def mapped_files(process: psutil.Process) -> list[str]:
    return [mapping.path for mapping in process.memory_maps()]


def files_mapped_by_children(pnode: Child, program: str) -> list[str]:
    """The mapped files of all children that run ``program``. The serving process of an evaluation may end at any time."""
    files = []
    for child in children_running(program, pnode.pid):
        with suppress(psutil.NoSuchProcess):
            files += mapped_files(child)
    return files


def assert_a_request_pauses(worker: psutil.Process, client: Client, pnode: Child) -> None:
    """Keeps a request open, by stopping the replica's process, until the training worker has stopped too."""
    (serving,), base = children_running("dcnr.pnode.process.serving", pnode.pid), client.add_release(BASE).release.name
    with ThreadPoolExecutor(1) as pool:
        serving.suspend()
        try:
            response = pool.submit(lambda: list(client.generate(base, "1 x", max_tokens=4)))
            until(lambda: response.done() or worker.status() == psutil.STATUS_STOPPED)
            assert not response.done()
        finally:
            serving.resume()
        assert response.result()


@pytest.mark.trial
@pytest.mark.timeout(400)
@pytest.mark.parametrize("links", [pytest.param("fast", marks=pytest.mark.trial(long=True)), "home"])
def test_pnodes_with_different_kernels_one_killed_and_one_lying_have_the_bits_of_one(
    processes: Processes, tmp_path: Path, links: str, idling_steps: dict[str, int]
) -> None:
    address, invite = found_community(processes, "--test")
    with dcnr.connect(address) as client:
        trusted = start_pnode(processes, "trusted", invite)
        assert CliRunner().invoke(app, ["trust", "issue", trusted.peer, "--network", address]).exit_code == 0
        until(lambda: any(node.operator for node in client.nodes()))
        killed = start_pnode(processes, "killed", invite, kernels="generic")
        liar = start_pnode(processes, "liar", invite, "--misbehave", "scaled", kernels="sse2")
        run = train(client, tmp_path, checkpoint_every=ENDLESS, links=links, **idling_steps)
        until(lambda: audits(client, liar.peer, "failed") and audits(client, killed.peer, "passed"))
        killed.kill()
        Following(run).until_further_step()
        run.suspend()
        assert {node.descriptor.peer for node in client.nodes() if node.quarantine} == {liar.peer}
        assert_bits_of_the_oracle(client, run)


@pytest.mark.plain_processes
@pytest.mark.trial
@pytest.mark.timeout(400)
def test_training_evaluation_and_serving_map_one_file_without_torch_and_a_crash_ends_only_the_worker(
    processes: Processes, tmp_path: Path
) -> None:
    address = start_orchestrator(processes)
    pnode = start_pnode(processes, "pnode", address, "--memory", "1G")
    without = start_pnode(processes, "without", address, "--memory", "100M", kernels="torch")
    with dcnr.connect(address) as client:
        features = {node.descriptor.peer: LORA_INT8 in node.capabilities.features for node in client.nodes()}
        assert features == {pnode.peer: True, without.peer: False}
        assert list(client.generate(client.add_release(BASE).release.name, "1 x", max_tokens=4))
        run = train(client, tmp_path, eval_every=2)
        following = Following(run)
        following.until(Evaluated)
        (packed,) = pnode.home.rglob("*.packed")
        for program in ("dcnr.pnode.process.serving", process_worker.PROGRAM):
            files = files_mapped_by_children(pnode, program)
            assert str(packed) in files
            assert not [file for file in files if "libtorch" in file]
        worker = child_of(pnode, process_worker.PROGRAM)
        assert_a_request_pauses(worker, client, pnode)
        following.until_further_step()
        assert not {"worker_restarted", "task_failed"} & {event.kind for event in client.events()}
        os.kill(worker.pid, signal.SIGSEGV)
        following.until_further_step()
        following.suspend()
        assert pnode.process.poll() is None
        assert list(pnode.home.rglob("*.packed")) == [packed]
        # A plan counts the replica's packed weights and spare KV cache as free, as placement does.
        (node,) = (node for node in client.nodes() if node.descriptor.peer == pnode.peer)
        (plain,), (sharing,) = usable([node]), usable([node], run.info().network)
        assert plain.memory_bytes - node.memory_free_bytes == node.servings[0].spare_bytes > 0
        assert sharing.memory_bytes - plain.memory_bytes == node.packed[0].size_bytes > 0
        assert_bits_of_the_oracle(client, run)

        # The promoted adapter, training on top of it, and the next candidate need no further file or serving process.
        inode = packed.stat().st_ino
        client.drain(without.peer)  # If it has measured the higher speed, new sessions get a float32 base for its sake.
        until(lambda: any(node.leaving for node in client.nodes()))
        client.promote(run.id, "first")
        second = client.train("first", str(tmp_path / "chats.jsonl"), steps=1, batch_size=2, eval_every=0)
        second.wait(progress=False)
        client.promote(second.id, "second")
        for name in ("first", "second", second.id):
            assert list(client.generate(name, "1 x", max_tokens=4))
        assert [file.stat().st_ino for file in pnode.home.rglob("*.packed")] == [inode]
        assert len(children_running("dcnr.pnode.process.serving", pnode.pid)) == 1


@pytest.mark.plain_processes
@pytest.mark.trial
@pytest.mark.timeout(400)
def test_a_model_that_fits_no_machine_trains_as_a_pipeline_whose_crash_ends_no_pnode(
    processes: Processes, tmp_path: Path
) -> None:
    address = start_orchestrator(processes)
    pnodes = [start_pnode(processes, name, address, "--memory", ROOM, kernels=name) for name in ("native", "generic")]
    with dcnr.connect(address) as client:
        run = train(client, tmp_path)
        following = Following(run)
        following.until_step(3)
        assert {place.peer for place in run.info().placement} == {pnode.peer for pnode in pnodes}
        kernels = child_of(pnodes[0], kernel_process.PROGRAM)
        assert [Path(file).suffix for file in mapped_files(kernels) if "libtorch" in file or "packed" in file] == [
            ".packed"
        ]
        os.kill(kernels.pid, signal.SIGSEGV)
        following.until_further_step()
        kernels = child_of(pnodes[0], kernel_process.PROGRAM)
        following.suspend()
        until(lambda: not kernels.is_running())
        assert [pnode.process.poll() for pnode in pnodes] == [None, None]
        assert_bits_of_the_oracle(client, run)


@pytest.mark.trial
@pytest.mark.timeout(400)
def test_a_split_model_waits_until_a_trusted_pnode_of_the_same_size_joins_and_catches_the_liar(
    processes: Processes, tmp_path: Path
) -> None:
    address, invite = found_community(processes, "--test")
    liar = start_pnode(processes, "liar", invite, "--memory", ROOM, "--misbehave", "scaled")
    start_pnode(processes, "host", invite, "--memory", ROOM)
    with dcnr.connect(address) as client:
        run = train(client, tmp_path)
        until(lambda: "no trusted PNode is available" in run.info().reason)
        assert all("`dcnr invite --trusted`" in node.idle for node in client.nodes())
        start_pnode(processes, "idle", trusted_invite(address), "--memory", ROOM)
        until(lambda: [node.descriptor.peer for node in client.nodes() if node.distrust] == [liar.peer])
        assert run.info().distrusted == (liar.peer,)
        assert (
            ": distrusted, because" in CliRunner().invoke(app, ["session", "show", run.id, "--network", address]).output
        )
        start_pnode(processes, "second", trusted_invite(address), "--memory", ROOM)
        until(lambda: liar.peer not in {place.peer for place in run.info().placement})
        Following(run).until_further_step()


@pytest.mark.plain_processes
@pytest.mark.trial
@pytest.mark.timeout(400)
def test_a_model_that_fits_no_machine_trains_in_a_group(
    processes: Processes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    address = start_orchestrator(processes)
    room = str(WORKER_BYTES * 3 // 4)
    leading = "--bootstrap", address, "--listen", "127.0.0.1:0", "--lead", "127.0.0.1:0"
    leader = processes.launch("leader", "pnode", "--memory", room, *leading)
    code = leader.lines.get(timeout=90).decode().split()[-1]
    monkeypatch.setenv("DCNR_KERNELS", "generic")
    # With these settings its torch has another numeric class, as that of another CPU would.
    processes.launch("member", "pnode", "--memory", room, "--group", code, "--portable")
    with dcnr.connect(address) as client:
        wait_for_nodes(client, 1)
        until(lambda: client.nodes()[0].capabilities.member_bytes)
        run = train(client, tmp_path)
        following = Following(run)
        following.until(StepDone, lambda done: done.step >= 3)
        assert not [file for file in mapped_files(child_of(leader, process_worker.PROGRAM)) if "libtorch" in file]
        following.suspend()
        assert_bits_of_the_oracle(client, run)


@pytest.mark.trial(long=True)
@pytest.mark.timeout(100)
def test_a_pnode_whose_kernels_fail_withdraws_the_feature_and_another_one_trains(
    processes: Processes, tmp_path: Path
) -> None:
    address = start_orchestrator(processes)
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "llvmlite.py").write_text("raise OSError('the library is damaged')")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(tmp_path / "site"), prepend=os.pathsep)
        broken = start_pnode(processes, "broken", address)
    with dcnr.connect(address) as client:
        run = train(client, tmp_path)
        until(lambda: LORA_INT8 not in client.nodes()[0].capabilities.features)
        assert "the library is damaged" in (broken.home / "log.jsonl").read_text()
        start_pnode(processes, "sound", address)
        following = Following(run)
        following.until_step(2)
        following.suspend()
        assert [event.kind for event in client.events()].count("task_failed") == 1
        assert_bits_of_the_oracle(client, run)
