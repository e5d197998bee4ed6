"""Operators certify PNodes, and orchestrators that share a store tell them within seconds."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from dcnr.community.membership.identity import sign
from dcnr.community.trust.charter import id_of
from dcnr.community.trust.operators import CERTIFICATE, OperatorCertificate
from dcnr.community.trust.store_keys import charter_key
from dcnr.errors import Refused
from dcnr.ids import SessionId, Sha256
from dcnr.orchestrator.community.admissions import invite_key, slot_key
from dcnr.orchestrator.community.operators import certificate_key
from dcnr.orchestrator.process.metrics import OrchestratorMetrics
from dcnr.pnode.process import volunteer
from dcnr.protocol import messages as m
from dcnr.protocol.session.log import object_key
from dcnr.runtime.driver.keys import PrivateKey
from dcnr.runtime.home.charter_files import seal
from tests.cli.test_usage import dcnr
from tests.orchestrator.process.metrics.scraping import values
from tests.orchestrator.test_charter import Community
from tests.orchestrator.test_orchestrator import asked
from tests.runtime.transport.community import CHARTER, GOVERNOR

ANN, BEN = (PrivateKey(bytes([n]) * 32) for n in (20, 21))
INVITE = "0123456789ab"
FIRST = replace(CHARTER, operators=(ANN.key.hex(), BEN.key.hex()))
COMMUNITY = id_of(FIRST.to_bytes())
WITHIN_S = 10.0
START_UNIX_S = 10**9
DAY_S = 86400


def certificate(
    subject: str, serial: int = 1, until_unix_s: int = START_UNIX_S + 1000, *, by: PrivateKey = ANN
) -> m.Signed:
    stated = OperatorCertificate(community=COMMUNITY, subject=subject, serial=serial, until_unix_s=until_unix_s)
    return sign(by, CERTIFICATE, stated.to_bytes())


class Trusting(Community):
    """Two PNodes, of which the second one has joined by :data:`INVITE`, and two orchestrators."""

    def __init__(self) -> None:
        super().__init__(FIRST, client_at_s=1000.0, certified=0)
        objects = self.world.store.objects
        objects[invite_key(INVITE)] = b"{}"
        for pnode, invite in zip(self.pnodes, ("", INVITE), strict=True):
            objects[f"community/members/{pnode.peer}"] = f"key {invite}".encode()
        self.run_for(WITHIN_S)

    def certify(self, signed: m.Signed) -> Any:
        (answer,) = asked(self, m.Certify(certificate=signed))
        return answer

    def trusted(self) -> list[list[str]]:
        """By whom each PNode is certified: what both orchestrators say, and what the PNode knows."""
        self.run_for(WITHIN_S)
        found = []
        for orchestrator in self.orchestrators:
            infos = orchestrator.machine._effects.nodes  # type: ignore[union-attr]
            found.append([infos[pnode.peer].operator for pnode in self.pnodes])
        found.append([pnode.machine.community.operator for pnode in self.pnodes])  # type: ignore[union-attr]
        return found


@pytest.fixture
def stage() -> Trusting:
    return Trusting()


def test_other_pnodes_learn_who_may_read_also_if_that_machine_is_away(stage: Trusting) -> None:
    holder, reader = stage.pnodes

    def read() -> None:
        stage.run_for(WITHIN_S)
        known = holder.machine.community  # type: ignore[union-attr]
        known.peer_reads.check(known.charter, reader.peer, INVITE, object_key(SessionId("s"), Sha256("")), "")

    stage.certify(certificate(INVITE))
    read()
    stage.world.stop(reader, "it hides from the orchestrators")
    stage.certify(certificate(reader.peer, until_unix_s=0))
    with pytest.raises(Refused, match="may not read"):
        read()


def test_trusted_machines_that_are_off_are_listed_by_name_after_a_restart(stage: Trusting) -> None:
    for pnode, subject, name in zip(stage.pnodes, (stage.pnodes[0].peer, INVITE), ("attic", "shed"), strict=True):
        stage.world.stop(pnode, "it is renamed")
        pnode.capabilities = replace(pnode.capabilities, name=name)
        stage.start(pnode)
        stage.certify(certificate(subject))
    objects = stage.world.store.objects
    objects[slot_key(INVITE, 1)] = stage.pnodes[1].peer.encode()
    stage.run_for(WITHIN_S)
    for process in (*stage.pnodes, stage.orchestrator):
        stage.world.stop(process, "it is switched off")
    stage.start(stage.orchestrator)
    stage.run_for(WITHIN_S)
    (listed,) = asked(stage, m.ListMachines())
    assert isinstance(listed, m.MachineList)
    assert {(info.name, info.trusted, info.connected) for info in listed.machines} == {
        ("attic", True, False),
        ("shed", True, False),
    }


def test_a_pnode_is_trusted_until_that_is_revoked(stage: Trusting) -> None:
    ann = ANN.key.hex()
    assert stage.trusted() == [["", ""]] * 3
    signed = certificate(stage.pnodes[0].peer)
    assert stage.certify(signed) == m.Certified()
    assert stage.trusted() == [[ann, ""]] * 3
    assert stage.certify(signed) == m.Certified(), "the answer to a request may be lost"
    (listed,) = asked(stage, m.ListNodes())
    assert isinstance(listed, m.NodeList)
    assert [(info.operator, info.untrusted) for info in listed.nodes] == [(ann, False), ("", True)]
    assert stage.certify(certificate(stage.pnodes[0].peer, 2, 0)) == m.Certified()
    assert stage.trusted() == [["", ""]] * 3
    assert "at the same moment" in stage.certify(signed).reason, "nobody brings back an old certificate"
    assert certificate_key(3) not in stage.world.store.objects


def test_an_invite_is_certified_for_all_that_have_joined_by_it(stage: Trusting) -> None:
    assert stage.certify(certificate(INVITE)) == m.Certified()
    assert stage.trusted() == [["", ANN.key.hex()]] * 3
    stage.kill(stage.pnodes[1])
    stage.kill(stage.orchestrator)
    stage.start(stage.orchestrator)
    stage.start(stage.pnodes[1])
    assert stage.trusted() == [["", ANN.key.hex()]] * 3


def test_trust_ends_by_itself(stage: Trusting) -> None:
    stage.certify(certificate(INVITE, until_unix_s=START_UNIX_S + 40))
    assert stage.trusted() == [["", ANN.key.hex()]] * 3
    stage.run_for(40.0)
    assert stage.trusted() == [["", ""]] * 3
    (listed,) = asked(stage, m.ListCertificates())
    assert isinstance(listed, m.CertificateList)
    assert [(info.subject, info.valid) for info in listed.certificates] == [(INVITE, False)]


def expiry_warnings(stage: Trusting) -> str:
    stage.run_for(WITHIN_S)
    return "\n".join(asked(stage, m.GetStatus())[0].expiry_warnings)


async def gauges(stage: Trusting) -> dict:
    return values(await OrchestratorMetrics(stage.orchestrator.machine, None, None, None).collect())


async def test_the_status_and_a_gauge_announce_the_end_of_trust(stage: Trusting, monkeypatch) -> None:
    until_unix_s = START_UNIX_S + 365 * DAY_S
    stage.certify(certificate(INVITE, until_unix_s=until_unix_s))
    assert (await gauges(stage))["dcnr_trust_expiry_timestamp_seconds", INVITE] == until_unix_s
    stage.clock_s += 334 * DAY_S
    assert not expiry_warnings(stage)
    stage.clock_s += DAY_S
    net = SimpleNamespace(status=lambda people: asked(stage, m.GetStatus())[0], sessions=tuple, nodes=tuple)
    monkeypatch.setattr("dcnr.cli.status.open_client", lambda _: nullcontext(net))
    assert f"within 30 days. An operator renews it with `dcnr trust issue {INVITE} --days 365`" in dcnr("status").stderr
    stage.clock_s += 30 * DAY_S
    assert "has expired" in expiry_warnings(stage)
    stage.clock_s += 30 * DAY_S
    assert not expiry_warnings(stage)


@pytest.mark.parametrize("until_unix_s", [START_UNIX_S + 365 * DAY_S, 0], ids=["renewed", "revoked"])
async def test_a_pnode_warns_until_the_operator_decides(stage: Trusting, until_unix_s: int, monkeypatch) -> None:
    pnode = stage.pnodes[1]
    monkeypatch.setattr(volunteer, "time", SimpleNamespace(time=lambda: START_UNIX_S))
    monkeypatch.setattr(volunteer, "_NARRATE_S", 0)

    async def told() -> list[str]:
        lines: list[str] = []
        task = asyncio.create_task(volunteer.warn_of_expiry(pnode.peer, pnode.machine.community, lines.append))
        for _ in range(3):
            await asyncio.sleep(0)
        task.cancel()
        return lines

    stage.certify(certificate(INVITE))
    assert "within a day" in expiry_warnings(stage)
    (line,) = await told()
    assert f"`dcnr trust issue {pnode.peer} --days 365`" in line
    stage.certify(certificate(pnode.peer, until_unix_s=until_unix_s))
    assert (expiry_warnings(stage), await told()) == ("", [])


async def test_the_end_of_the_charter_is_announced(stage: Trusting) -> None:
    second = replace(FIRST, version=2, previous=(COMMUNITY,), expires=START_UNIX_S + 31 * DAY_S)
    stage.world.store.objects[charter_key(2)] = seal(second.to_bytes(), GOVERNOR)
    assert not expiry_warnings(stage)
    assert (await gauges(stage))["dcnr_charter_expiry_timestamp_seconds"] == second.expires
    stage.clock_s += DAY_S
    assert "`dcnr charter propose --expires 2002-09-10`" in expiry_warnings(stage)


def test_trust_follows_the_clock_in_both_directions(stage: Trusting) -> None:
    stage.certify(certificate(INVITE))
    stage.clock_s += 86400.0
    assert stage.trusted() == [["", ""]] * 3
    stage.clock_s -= 86400.0
    assert stage.trusted() == [["", ANN.key.hex()]] * 3


def test_removing_an_operator_from_the_charter_voids_its_certificates(stage: Trusting) -> None:
    stage.certify(certificate(stage.pnodes[0].peer))
    stage.certify(certificate(INVITE, by=BEN))
    assert stage.trusted() == [[ANN.key.hex(), BEN.key.hex()]] * 3
    second = replace(FIRST, version=2, previous=(COMMUNITY,), operators=(BEN.key.hex(),))
    stage.world.store.objects[charter_key(2)] = seal(second.to_bytes(), GOVERNOR)
    assert stage.trusted() == [["", BEN.key.hex()]] * 3
    assert "--add-operator" in stage.certify(certificate(stage.pnodes[0].peer, 2)).reason


def test_an_invalid_certificate_of_an_operator_changes_nothing(stage: Trusting) -> None:
    peer = stage.pnodes[0].peer
    other = OperatorCertificate(community="0" * 64, subject=peer, serial=1, until_unix_s=START_UNIX_S + 1000)
    for signed, reason in (
        (certificate(peer, by=GOVERNOR), f"--add-operator {GOVERNOR.key.hex()}"),
        (replace(certificate(peer), body=certificate(INVITE).body), "signature of the certificate is wrong"),
        (sign(ANN, "another purpose", certificate(peer).body), "signature of the certificate is wrong"),
        (sign(ANN, CERTIFICATE, other.to_bytes()), "of another community"),
        (certificate(peer, until_unix_s=1), "has ended already"),
        (certificate("../../charter"), "expected the id of a PNode or of an invite"),
        (certificate("f" * 40), "no machine has joined with the id"),
        (certificate("f" * 12), "no machine has joined with the id"),
    ):
        answer = stage.certify(signed)
        assert isinstance(answer, m.Refusal)
        assert reason in answer.reason
    stage.world.store.objects[certificate_key(1)] = b"damaged"
    assert stage.trusted() == [["", ""]] * 3
    assert stage.certify(certificate(peer)) == m.Certified()
    assert stage.trusted() == [[ANN.key.hex(), ""]] * 3


def test_a_network_without_a_community_trusts_everybody() -> None:
    from tests.orchestrator.test_orchestrator import a_stage

    stage = a_stage()
    stage.run_for(1.0)
    (listed,) = asked(stage, m.ListNodes())
    assert isinstance(listed, m.NodeList)
    assert listed.nodes
    assert not any(info.untrusted for info in listed.nodes)
    (refusal,) = asked(stage, m.ListCertificates())
    assert isinstance(refusal, m.Refusal)
    assert "has no community" in refusal.reason
