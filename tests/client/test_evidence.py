"""Downloading evidence that a quarantine names before the orchestrator has stored it."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from dcnr.client.connect import AsyncClient
from dcnr.community.trust.ledger import check_command
from dcnr.errors import NotFound
from dcnr.protocol import messages as m
from tests.client.fake import QUICK, FakeNetwork

ID = "ac3909e1700b" + "0" * 52


class Storing(FakeNetwork):
    """A network with one quarantined PNode, whose evidence is stored after it has been asked for ``missing`` times."""

    def __init__(self, missing):
        node = SimpleNamespace(quarantine=f"its response was wrong; check the evidence with `{check_command(ID)}`")
        super().__init__({m.ListNodes: m.NodeList(nodes=(node,))})
        self.missing = missing

    async def get_evidence(self, name):
        self.missing -= 1
        if self.missing >= 0:
            raise NotFound("no evidence is stored")
        return b"sealed"

    def client(self, **limits):
        return AsyncClient("here:1", self.toolkit(), replace(QUICK, store_retry_s=0.0, **limits))


@pytest.mark.parametrize("name", [ID, ID[:12], ID[:6]])
async def test_evidence_of_a_quarantine_is_waited_for(name):
    async with Storing(3).client() as client:
        assert await client._sealed_evidence(name) == b"sealed"


async def test_other_evidence_is_missing_at_once():
    async with Storing(1).client() as client:
        with pytest.raises(NotFound, match="no evidence is stored"):
            await client.evidence("ffff")


async def test_the_wait_for_evidence_ends():
    async with Storing(1).client(client_patience_s=0.0) as client:
        with pytest.raises(NotFound, match="still being stored"):
            await client.evidence(ID)
