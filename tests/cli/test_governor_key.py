"""The advice of a server that still has the governor's key. `tests/e2e` moves it."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from dcnr.cli import governor_key, identity
from dcnr.community.membership.identity import peer_of
from dcnr.errors import UsageError
from dcnr.runtime.driver.keys import open_key
from dcnr.runtime.process.state import joined_home, key_offer, state_folder
from tests.cli.test_nodes import node


def test_the_key_is_not_moved_to_the_servers_own_pnode(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    own, laptop = (node(64 * digit, name, operator="ana") for digit, name in (("a", "server"), ("b", "laptop")))
    for home in (joined_home(), state_folder() / "orchestrator"):
        home.mkdir(parents=True)
    (joined_home() / "peer_id").write_text(own.descriptor.peer)
    server = SimpleNamespace(peer=peer_of(open_key(state_folder() / "orchestrator" / "key").key))
    status = SimpleNamespace(keeps_governor_key=True, descriptor=server)

    assert governor_key.warnings(status, [own], is_governor=True)[0].endswith("move MACHINE")
    assert governor_key.warnings(status, [own, laptop], is_governor=True)[0].endswith(f"move {12 * 'b'}")

    net = SimpleNamespace(status=lambda: status, nodes=lambda: [own, laptop])
    monkeypatch.setattr(identity, "open_client", lambda network: nullcontext(net))
    with pytest.raises(UsageError, match="own PNode"):
        identity.move("server")
    assert not key_offer().exists()
