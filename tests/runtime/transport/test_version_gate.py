"""Peers that are too old are refused, with both versions and the command that upgrades them."""

from dataclasses import replace

import pytest

from dcnr.base.limits import OLDEST_VERSION, STORE_FORMAT_SINCE, VERSION
from dcnr.errors import VersionMismatch
from dcnr.protocol import messages as m
from dcnr.runtime.transport.grpc import version_gate
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.data_client import DataClient
from tests.community.membership.test_health import WELL, pnode
from tests.runtime.transport.peers import Peer
from tests.runtime.transport.test_services import serving

pytestmark = pytest.mark.portable

UPGRADE = f"install dcnr-{VERSION}-py3-none-any.whl"


def registration(version, peer="b"):
    return m.Register(descriptor=Peer(peer).hub.descriptor, capabilities=pnode("attic", version=version).capabilities)


def report(version):
    return m.ReportStandby(state=m.StandbyState(peer="c" * 40, version=version))


def answer(message):
    match message:
        case m.Register():
            return m.Registered(descriptor=WELL.descriptor, heartbeat_interval_s=0.5)
        case m.ReportStandby():
            return m.StandbyReported(stores=(), orchestrators=(), standbys=())
    return WELL


def send_as(monkeypatch, **metadata):
    pairs = tuple((f"dcnr-{key.replace('_', '-')}", value) for key, value in metadata.items())
    monkeypatch.setattr(version_gate, "METADATA", pairs)


@pytest.mark.parametrize(
    "version", ["0.5.9", "0.5.0rc1", "unknown", pytest.param("0" * 5000 + ".1", id="long"), "\x1b[2J"]
)
@pytest.mark.parametrize(("request_of", "role"), [(registration, "pnode"), (report, "standby")])
async def test_a_machine_is_refused_and_listed_until_its_upgrade(request_of, role, version):
    oldest = STORE_FORMAT_SINCE if role == "standby" else OLDEST_VERSION
    async with serving() as service, OrchestratorClient(service.address) as client:
        service.calls.answer = answer
        for _ in range(2):
            with pytest.raises(VersionMismatch, match=f"DCNR {VERSION} needs at least {oldest}") as refusal:
                await client.call(request_of(version))
        assert service.calls.asked == []
        [listed] = (await client.call(m.GetStatus())).too_old
        assert (listed.role, listed.reason) == (role, str(refusal.value))
        assert UPGRADE in listed.reason
        assert listed.reason.isprintable()

        await client.call(request_of(oldest))
        assert (await client.call(m.GetStatus())).too_old == ()


async def test_the_list_is_bounded_and_forgets_machines_that_have_stopped(monkeypatch):
    monkeypatch.setattr(version_gate, "_LISTED_MOST", 2)
    async with serving() as service, OrchestratorClient(service.address) as client:
        service.calls.answer = answer
        for peer in "bcd":
            with pytest.raises(VersionMismatch, match=r"the PNode has DCNR 0\.5 or older"):
                await client.call(registration("", peer))
        assert [machine.name for machine in (await client.call(m.GetStatus())).too_old] == ["attic"] * 2
        monkeypatch.setattr(version_gate, "_LISTED_S", 0.0)
        assert (await client.call(m.GetStatus())).too_old == ()


async def test_a_standby_passes_on_the_list_of_the_store():
    status = replace(WELL, too_old=(m.TooOld(role="pnode", name="attic", reason="too old"),))
    async with serving() as service, OrchestratorClient(service.address) as client:
        service.calls.answer = lambda _: status
        assert await client.call(m.GetStatus(of_store=True)) == status


async def test_a_client_without_a_version_counts_as_0_6_0_for_every_service(monkeypatch):
    async with (
        serving() as service,
        OrchestratorClient(service.address) as client,
        DataClient(service.address) as data,
    ):
        calls = (
            lambda: client.call(m.ListNetworks()),
            lambda: anext(client.stream(m.FollowEvents())),
            data.list_datasets,
        )
        monkeypatch.setattr(version_gate, "OLDEST_VERSION", VERSION)
        for call in calls:
            await call()
        send_as(monkeypatch)
        for call in calls:
            with pytest.raises(VersionMismatch, match=rf"the client has DCNR 0\.6\.0, .*{UPGRADE}"):
                await call()
        monkeypatch.setattr(version_gate, "OLDEST_VERSION", "0.6.0")
        for call in calls:
            await call()


@pytest.mark.parametrize("message", [m.GetStatus(), registration("10.0.0")])
async def test_a_server_that_is_too_old_for_its_caller_says_so(message, monkeypatch):
    async with serving() as service, OrchestratorClient(service.address) as client:
        service.calls.answer = answer
        send_as(monkeypatch, version="10.0.0", oldest_version=VERSION)
        await client.call(message)
        send_as(monkeypatch, version="10.0.0", oldest_version="0.100.0")
        with pytest.raises(VersionMismatch, match=rf"the server has DCNR {VERSION}, .* 0\.100\.0.*dcnr-10\.0\.0-"):
            await client.call(message)


async def test_a_peer_that_is_too_old_gets_no_link(monkeypatch):
    async with Peer("a") as old, Peer("b") as new:
        send_as(monkeypatch, version="0.5.0")
        old.dial(new)
        await old.events.count("down", 1)
        assert UPGRADE in old.events.told[0][2]
        assert new.events.told == []
