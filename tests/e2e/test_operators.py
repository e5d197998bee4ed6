"""The PNodes of a local network are trusted if the person who starts it is an operator."""

from __future__ import annotations

from pathlib import Path

import psutil
import pytest

import dcnr
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.local.supervisor import LocalNetwork
from dcnr.runtime.process.state import client_key

pytestmark = pytest.mark.trial


def test_the_founder_certifies_the_invite_of_the_pnodes_and_somebody_else_starts_the_network_without(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "founder"))
    for pnodes in (1, 0):  # The second time as somebody whom the charter does not name.
        with (
            LocalNetwork(tmp_path / "network", pnodes, 1, community=True) as network,
            dcnr.connect(network.address) as net,
        ):
            certificates = net.certificates().certificates
            # Everybody on the machine can read this, and the invite has a key.
            assert not any("dcnr://" in word for pid in network.pids for word in psutil.Process(pid).cmdline())
        monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "somebody"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "founder"))
    (certificate,) = certificates
    assert certificate.valid
    assert certificate.operator == open_key(client_key()).key.hex()
