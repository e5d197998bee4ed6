"""Until when a PNode may misbehave on purpose, and what the careful kind knows of others."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest

from dcnr.community.membership.identity import peer_of
from dcnr.community.trust.charter import id_of
from dcnr.errors import Refused
from dcnr.ids import SessionId, Sha256
from dcnr.pnode.audit.misbehavior_names import MISLABELLED, TIMED
from dcnr.pnode.process import misbehaving
from dcnr.pnode.process.misbehaving import Liar, Mislabelling
from dcnr.protocol.messages import ListNodes, NodeInfo, NodeList
from dcnr.runtime.home.charter_files import seal
from dcnr.runtime.transport.grpc.credentials import Security
from tests.cli.test_nodes import node
from tests.pnode.workers.test_executor import Table
from tests.runtime.transport.community import CHARTER, GOVERNOR, PRODUCER, community

TEST = replace(CHARTER, test=True)
ME = peer_of(PRODUCER.key)


class Orchestrator:
    """Answers with ``nodes``, which change with every question. After the last one, the charter ends the test."""

    def __init__(self, security: Security, *nodes: NodeInfo) -> None:
        self.security = security
        self.nodes = list(nodes)

    def __call__(self, address: str, limits: Any, *, security: Security) -> Orchestrator:
        assert (address, security) == ("orchestrator:1", self.security)
        return self

    async def __aenter__(self) -> Orchestrator:
        return self

    async def __aexit__(self, *error: object) -> None:
        if not self.nodes:
            real = replace(TEST, version=2, previous=(id_of(TEST.to_bytes()),), test=False)
            self.security.community.charters.offer([seal(real.to_bytes(), GOVERNOR)])

    async def call(self, message: Any, timeout_s: float) -> NodeList:
        assert isinstance(message, ListNodes)
        return NodeList(nodes=(self.nodes.pop(0),))


@pytest.mark.parametrize(
    ("last", "idle"),
    [
        (node(), True),
        (node(vnodes=("session/a",)), False),
        (replace(node(), colour="red"), False),
        (replace(node(), descriptor=replace(node().descriptor, peer=ME)), False),
    ],
    ids=["idle", "busy", "silent", "itself"],
)
def test_a_careful_liar_knows_who_is_idle_and_ends_with_the_test(
    last: NodeInfo, idle: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    security = Security(signer=PRODUCER, peer=ME, community=community(TEST))
    monkeypatch.setattr(misbehaving, "OrchestratorClient", Orchestrator(security, node(), last))
    monkeypatch.setattr(misbehaving, "_CHECK_INTERVAL_S", 0.0)
    table: Any = Table()
    liar = Liar([TIMED], table, table, security)
    with pytest.raises(Refused, match="the charter of 'test' does not declare one"):
        asyncio.run(asyncio.wait_for(liar.watch(lambda: ["orchestrator:1"]), 20))
    (misbehaviour,) = liar._misbehaviours
    assert misbehaviour.others_idle is idle


def test_a_pnode_names_another_hash_for_what_it_uploads() -> None:
    sent: list[Any] = []

    class Transfer:
        async def put_object(self, *given: Any) -> None:
            sent.append(given)

    honest: Any = Transfer()
    table: Any = Table()
    security = Security(signer=PRODUCER, peer=ME, community=community(TEST))
    assert Liar([TIMED], table, table, security).transfer(honest) is honest
    lying = Liar([TIMED, MISLABELLED], table, table, security).transfer(honest)
    assert isinstance(lying, Mislabelling)
    asyncio.run(lying.put_object(ME, SessionId("s"), Sha256("a" * 64), "token", b"state"))
    ((peer, session, sha256, token, data, address),) = sent
    assert (peer, session, token, data, address) == (ME, "s", "token", b"state", "")
    assert len(sha256) == 64
    assert sha256 != "a" * 64
