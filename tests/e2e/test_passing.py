"""Real PNodes keep a release between sessions, get it from each other, and stay within their cache limit."""

from __future__ import annotations

from pathlib import Path

import pytest

import dcnr
from dcnr.base.limits import LIMITS
from dcnr.model.analysis import analyse
from dcnr.protocol.session.release import WEIGHTS
from dcnr.runtime.local.supervisor import FaultSetup, LocalNetwork, PNodeSetup
from tests.e2e.test_releases import Half
from tests.waiting import until


@pytest.mark.trial
def test_a_release_is_fetched_once_passed_on_and_evicted_by_the_next(tmp_path: Path) -> None:
    (text := tmp_path / "text.txt").write_text("to be, or not to be. " * 200)
    large, small = (
        Half(
            analyse(dcnr.templates.gpt(layers=1, dim=dim, heads=2, vocab=vocab, context=8).definition()).definition, b""
        )
        for dim, vocab in ((32, 140_000), (16, 300))
    )

    def cache(number: int) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in network.pnodes[number].home.glob("serving/*")}

    # PNodes whose connections can be cut do not read the store's folder.
    with (
        LocalNetwork(tmp_path / "network", 1, 1, fault_setup=FaultSetup(cuttable=True)) as network,
        dcnr.connect(network.address) as net,
    ):
        data = net.add_data(str(text), tokenizer="bytes")

        def train(name: str, **options: int) -> None:
            net.train(name, data, steps=1, batch_size=2, microbatches=2, **options).wait(progress=False)

        net.add_release(large, name="large")
        stored = {path: path.read_bytes() for path in (network.home / "store" / WEIGHTS).iterdir()}
        released = {path.name: content for path, content in stored.items()}
        assert max(map(len, released.values())) > LIMITS.piece_bytes
        train("large")
        assert cache(0) == released

        # From here on, the store can give nobody these weights.
        for path, content in stored.items():
            path.unlink()
            path.write_bytes(bytes(len(content)))
        network.kill(0)
        network.start_pnode(0)
        train("large")
        network.start_pnode()
        train("large", gradient_bits=8)
        until(lambda: cache(1) == released)

    with (
        LocalNetwork(network.home, 1, 1, pnode_setup=PNodeSetup(arguments=["--cache-limit=1M"])) as network,
        dcnr.connect(network.address) as net,
    ):
        net.add_release(small, name="small")
        train("small")
        kept = list(network.pnodes[0].home.glob("serving/*"))
        assert sum(path.stat().st_size for path in kept) <= 1 << 20
        new = [path for path in kept if path.name not in released]
        assert len(new) == len(small.arrays)
        assert all(path.samefile(network.home / "store" / WEIGHTS / path.name) for path in new), "no second copy"
