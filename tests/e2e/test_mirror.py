"""A community loses its store in the middle of a run, and goes on from the mirror."""

from __future__ import annotations

import shutil

import numpy as np
import pytest
from typer.testing import CliRunner

import dcnr
from dcnr.cli.main import app
from dcnr.cli.verification.session import collect, recompute
from dcnr.community.membership.invite import Invite
from dcnr.errors import Unavailable
from dcnr.protocol.session.events import CheckpointCommitted
from tests.e2e.following import ENDLESS, Following
from tests.e2e.processes import Processes, wait_for_nodes
from tests.e2e.test_misbehaving import processes
from tests.waiting import until

__all__ = ["processes"]

EXCLUDED = "e" * 32


def run_command(*arguments: str) -> str:
    result = CliRunner().invoke(app, list(arguments))
    assert result.exit_code == 0, result.output
    return result.output


def is_ready(client) -> bool:
    try:
        return bool(client.sessions())
    except Unavailable:
        return False


@pytest.mark.timeout(300)
@pytest.mark.trial
def test_the_community_goes_on_from_the_mirror_and_the_old_store_is_refused(processes: Processes) -> None:
    store, mirror, found_again = processes.store, processes.folder / "mirror", processes.folder / "found-again"
    run_command("charter", "new", "--name", "lab")
    options = ("--listen", "127.0.0.1:0", "--store", str(store), "--mirror", str(mirror), "--charter", "charter.json")
    first = processes.start("orchestrator", "orchestrator", *options)
    tokens = np.random.default_rng(0).integers(0, 64, size=(200, 17))
    data = {"tokens": tokens[:, :-1].astype(np.int64), "targets": tokens[:, 1:].astype(np.int64)}
    model = dcnr.templates.gpt(layers=1, dim=16, heads=2, vocab=64, context=16)
    with dcnr.connect(first.address) as client:
        created = client.invite(4, 600.0)
        invite = Invite(community=created.community, addresses=created.addresses, join_key=created.join_key)
        pnode = processes.start("pnode", "pnode", "--listen", "127.0.0.1:0", "--bootstrap", str(invite))
        wait_for_nodes(client, 1)
        run_command("trust", "issue", pnode.peer, "--network", first.address)
        assert "the mirror " in run_command("nodes", "block", EXCLUDED, "--network", first.address)
        run = client.train(model, data=data, steps=ENDLESS, batch_size=8, microbatches=2, checkpoint_every=10)
        old, events = run.id, Following(run)
        committed = events.until(CheckpointCommitted).step
        until(lambda: client.mirrored("work").behind_s == client.mirrored("community").behind_s == 0)
        assert f"{mirror.as_uri()}, at most " in run_command("status", "--network", first.address)
        # The PNode gets ahead of the mirror.
        mirror.rename(processes.folder / "unplugged")
        events.until_step(run.info().step + 12)
        ahead = run.info().step
        store.rename(found_again)
        first.kill()
        (processes.folder / "unplugged").rename(mirror)

    (listen,) = created.addresses
    second = processes.start("orchestrator", "orchestrator", "--listen", listen, "--store", str(mirror))
    assert f"session {old[:12]} is session " in second.log_text()
    with dcnr.connect(second.address) as client:
        until(lambda: is_ready(client))
        run = client.session(old[:8])
        assert run.id != old
        assert committed <= int(second.log_text().partition("checkpoint of step ")[2].partition(":")[0]) < ahead
        events = Following(run)
        events.until_step(ahead)
        last = events.suspend()
        assert recompute(second.address, collect(client, run)).equal
        assert [node.descriptor.peer for node in client.nodes()] == [pnode.peer]
        until(lambda: not list((pnode.home / "snapshots").glob(f"{old}/*")))
        assert EXCLUDED in (mirror / "community/excluded" / f"{1:020d}").read_text()

        # There is no mirror any more, but the PNode still has the newest states.
        lost = (
            mirror
            / f"sessions/{run.id}/objects/{next(iter(run.manifest(run.files(), last).states.values())).sha256}.safetensors"
        )
        lost.write_bytes(b"rotten")
        assert "is damaged: repaired" in run_command("store", "check", "--repair", "--network", second.address)
    second.kill()

    # The old store is back, and its mirror is out of reach. The PNode knows.
    found_again.rename(store)
    shutil.move(mirror, processes.folder / "elsewhere")
    late = processes.start("orchestrator", "orchestrator", "--listen", listen, "--store", str(store))
    assert late.process.wait(120) == 1
    assert "dcnr store compare" in late.log_text()
    with pytest.raises(Unavailable, match="was continued from its mirror"):
        processes.start("orchestrator", "orchestrator", "--listen", listen, "--store", str(store))
    assert f"session {old[:12]}" in run_command("store", "compare", str(store), str(processes.folder / "elsewhere"))
