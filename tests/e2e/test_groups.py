"""Machines of which none has room for the model contribute in groups."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pytest

import dcnr
from dcnr.cli.show.nodes import group_of
from dcnr.cli.verification.session import collect, recompute
from dcnr.protocol.session.events import Other
from dcnr.protocol.session.log import Entry, Kind
from dcnr.runtime.local.supervisor import Child, LocalNetwork
from tests.e2e.following import ENDLESS, Following
from tests.waiting import until

MEMORY = "4M"
"""A contributor needs 4.3 MiB, an updater 12.6."""


@pytest.mark.trial
def test_two_groups_train_and_a_member_is_lost(tmp_path: Path) -> None:
    with LocalNetwork(tmp_path, 0, 1) as network, dcnr.connect(network.address) as client, ExitStack() as stack:

        def start(name: str, *options: str) -> Child:
            child = network._spawn(name, ["pnode", "--memory", MEMORY, *options])
            stack.callback(child.kill)
            return child

        def sizes() -> list[int]:
            return sorted(len(node.capabilities.member_bytes) + 1 for node in client.nodes())

        leading = "--bootstrap", network.address, "--listen", "127.0.0.1:0", "--lead", "127.0.0.1:0"
        leaders = [start(f"leader-{number}", *leading) for number in range(2)]
        codes = [leader.lines.get(timeout=180).decode().split()[-1] for leader in leaders]
        members = [start(f"member-{number}", "--group", codes[number % 2]) for number in range(6)]
        until(lambda: sizes() == [4, 4])
        assert all(group_of(node).startswith("a group of 4 machines") for node in client.nodes())
        tokens = np.random.default_rng(0).integers(0, 64, size=(200, 9))
        run = client.train(
            dcnr.templates.gpt(layers=4, dim=64, heads=2, vocab=64, context=8, dropout=0.1),
            data={"tokens": tokens[:, :-1], "targets": tokens[:, 1:]},
            steps=ENDLESS,
            batch_size=6,
            microbatches=6,
            gradient_bits=8,
            delay=1,
            seed=7,
        )
        following = Following(run)
        following.until_step(1)
        assert len(run.info().twins) == 1
        members[0].kill()
        following.until(Other, lambda event: event.name == "updater_lost")
        following.until_further_step()
        following.suspend()
        kinds = [Entry.from_bytes(entry).kind for entry in run.files().entries]
        assert Kind.ROLLBACK not in kinds
        assert Kind.REPLACE in kinds
        until(lambda: sizes() == [3, 4])
        assert recompute(client.address, collect(client, run)).equal
