"""Members offer themselves to the leader of a group, which calls them."""

import asyncio
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import ComputeError, Refused, Unreachable
from dcnr.model.int8_base import INT8_CLASS
from dcnr.model.recipe.recipe import LORA_INT8
from dcnr.protocol.messages import Capabilities
from dcnr.runtime.transport.grpc.group import GroupCredentials, GroupMachineClient, GroupRefused, Leader, lend
from tests.waiting import until

SECRET, OTHER = "0" * 32, "1" * 32
OWN = Capabilities(
    cores=1,
    memory_bytes=1000,
    architecture="",
    numeric_class="same",
    class_facts=(),
    gflops=1.0,
    threads=2,
    node_types=("linear",),
    contributing_class="same",
)


class Echo:
    def execute(self, parcel):
        if parcel[0] == "fail":
            raise ComputeError("it does not fit", "head", reason_code="no_kernels")
        return parcel


async def leading():
    changes = asyncio.Queue()
    leader = Leader(GroupCredentials(SECRET), OWN, changes.put_nowait)
    return leader, f"127.0.0.1:{await leader.listen('127.0.0.1:0')}", changes


def lending(address, secret=SECRET, own=OWN):
    return asyncio.create_task(asyncio.to_thread(lend, GroupCredentials(secret), address, own, Echo(), lambda: None))


async def test_a_member_answers_its_leader_and_nobody_else():
    leader, address, changes = await leading()
    lent = lending(address)
    (member,) = await changes.get()
    assert (member.memory_bytes, member.threads) == (1000, 2)
    client, stranger = (
        GroupMachineClient(GroupCredentials(SECRET), member.address),
        GroupMachineClient(GroupCredentials(OTHER), member.address),
    )
    try:
        parcel = "head", [b"", bytes(range(251)) * (LIMITS.chunk_bytes // 100), b"end"]
        assert await asyncio.to_thread(client.call, parcel) == parcel
        with pytest.raises(ComputeError, match="does not fit") as failed:
            await asyncio.to_thread(client.call, ("fail", []))
        assert (failed.value.vnode, failed.value.reason_code) == ("head", "no_kernels")
        with pytest.raises(Unreachable):
            await asyncio.to_thread(stranger.call, parcel)
    finally:
        await leader.close()
    with pytest.raises(Unreachable):
        await lent
    assert await changes.get() == ()
    with closing(client), closing(stranger), pytest.raises(Unreachable):
        await asyncio.to_thread(client.call, parcel)


@pytest.mark.trial
async def test_a_call_that_meets_the_end_of_its_member_always_fails():
    for _ in range(30):
        await test_a_member_answers_its_leader_and_nobody_else()


async def test_a_member_hears_once_why_it_is_idle():
    leader, address, changes = await leading()
    heard, loop = asyncio.Queue(), asyncio.get_running_loop()
    idle = partial(loop.call_soon_threadsafe, heard.put_nowait)
    lent = asyncio.create_task(
        asyncio.to_thread(lend, GroupCredentials(SECRET), address, OWN, Echo(), lambda: None, idle)
    )
    try:
        (member,) = await changes.get()
        leader.note(member.address, "untrusted")
        assert await heard.get() == "untrusted"
        leader.note(member.address, "untrusted")
        await asyncio.to_thread(until, leader._notes[member.address].empty)
        leader.note(member.address, "")
        assert await heard.get() == ""
    finally:
        await leader.close()
    with pytest.raises(Unreachable):
        await lent


@pytest.mark.parametrize(
    ("secret", "own", "reason"),
    [
        (OTHER, OWN, "does not have this secret"),
        (SECRET, replace(OWN, contributing_class="other"), "its numeric class is same, that of this machine other"),
        (SECRET, replace(OWN, node_types=()), "lacks some of its node types"),
    ],
)
async def test_a_machine_that_does_not_fit_is_refused(secret, own, reason):
    leader, address, changes = await leading()
    try:
        with pytest.raises(Refused, match=reason):
            await lending(address, secret, own)
    finally:
        await leader.close()
    assert changes.empty()


async def test_a_machine_of_another_class_joins_for_an_int8_base_and_one_without_kernels_for_the_rest():
    own, changes = replace(OWN, features=(LORA_INT8, "gguf")), asyncio.Queue()
    leader = Leader(GroupCredentials(SECRET), own, changes.put_nowait)
    address, lent = f"127.0.0.1:{await leader.listen('127.0.0.1:0')}", []
    try:
        for features, may_join in (((LORA_INT8,), True), ((), False)):
            with pytest.raises(GroupRefused) as refused:
                await lending(address, own=replace(own, contributing_class="other", features=features))
            assert refused.value.int8_base == may_join
        for machine, expected in ((replace(own, contributing_class=INT8_CLASS), (True, False)), (OWN, (False, True))):
            lent.append(lending(address, own=machine))
            member = (await changes.get())[-1]
            assert (member.int8_base, member.same_class) == expected
    finally:
        await leader.close()
        await asyncio.gather(*lent, return_exceptions=True)
