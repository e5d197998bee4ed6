"""Communities with standbys: drawn seeds, and fixed courses for the bugs that seeds have found."""

from __future__ import annotations

import asyncio
import itertools
import json
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from dcnr.base.limits import LIMITS
from dcnr.cli.connection import find_network
from dcnr.community.people.directory import key_sha256
from dcnr.community.trust.charter import read_charter
from dcnr.devtools.sim import community
from dcnr.devtools.sim.process import Process
from dcnr.errors import Refused, Unreachable
from dcnr.orchestrator.standby.copy_age import CopyAge
from dcnr.protocol.machine import Dial, Effect, Event, GetPiece, Instant, LinkDown, Tick
from dcnr.protocol.messages import ChangePerson, GetProfile, ListSetAside, StandbyState, SubmitExamples, TakeOver
from dcnr.protocol.session.lineage import SUPERSEDED
from dcnr.runtime.store.standby.reports import Standbys
from tests.devtools.sim.standbys.loop import elapse
from tests.devtools.sim.standbys.script import Script, run_standbys
from tests.devtools.sim.standbys.site import Connection


@pytest.mark.trial
def test_a_seed_always_has_the_same_trace() -> None:
    first, second = run_standbys(1), run_standbys(1)
    assert first.ok, first.violation
    assert first.trace_digest == second.trace_digest


def trouble_in(seeds: range) -> set[str]:
    """Checks that no seed has a violation, and returns the kinds of trouble that have occurred."""
    seen: Counter[str] = Counter()
    for seed in seeds:
        result = run_standbys(seed)
        assert result.ok, f"seed {seed}: {result.violation}"
        seen.update(result.stats)
    return set(seen)


@pytest.mark.trial
def test_ten_seeds_have_no_violation() -> None:
    assert "takeovers" in trouble_in(range(10))


@pytest.mark.trial(long=True)
@pytest.mark.timeout(600)
def test_seeds_have_all_kinds_of_trouble_and_no_violation() -> None:
    assert trouble_in(range(150)) >= {
        "takeovers",
        "forks",
        "deleted stores",
        "queued withdrawals",
        "expiries",
        "refused keys",
    }


@pytest.mark.trial
@pytest.mark.parametrize("home", ["up", "orchestrator"])
def test_the_old_founders_commands_name_the_new_store(
    home: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    marker, successors = tmp_path / "dcnr" / home / "store" / SUPERSEDED, []
    marker.parent.mkdir(parents=True)

    async def course(script: Script) -> None:
        await script.start()
        await elapse(6)
        founder, _, successor = script.world.sites[:3]
        script.world.stop(founder, "killed")
        await elapse(6)
        await script.try_takeover(successor)
        await elapse(5)
        script.world.launch(founder)
        await elapse(30)
        successors.append(successor.address)
        marker.write_bytes(await founder.port.get(SUPERSEDED))

    assert run_standbys(0, course=course).violation == ""
    with pytest.raises(Unreachable, match=f"store is now at {successors[0]}. Run `dcnr invite` there"):
        find_network(None)


def test_the_later_of_two_takeovers_ends_although_it_dials_nobody_and_no_pnode_runs() -> None:
    async def course(script: Script) -> None:
        await script.start()
        world = script.world
        founder, first, second = world.sites[:3]
        for process in set(world.processes) - {first, second}:
            process.paused = True
        handshake = world._handshake

        def only_inbound(process: Process, dial: Dial) -> Event | None:
            return LinkDown(peer=dial.peer, reason="firewall") if process is second else handshake(process, dial)

        world._handshake = only_inbound  # type: ignore[method-assign]
        world.network.cut(first, second)
        await elapse(6)
        await script.try_takeover(first)
        await script.try_takeover(second, wait_s=2)
        await elapse(5)
        assert (first.follower, second.follower, founder.ended) == (None, None, False)
        world.network.heal(first, second)
        await elapse(30)
        assert (first.ended, second.ended) == (False, True)

    assert run_standbys(0, course=course).violation == ""


def test_a_standby_that_learns_of_an_earlier_takeover_before_its_restart_ends_as_the_store() -> None:
    async def course(script: Script) -> None:
        await script.start()
        world = script.world
        first, second = world.sites[1:3]
        for process in set(world.processes) - {first, second}:
            process.paused = True
        world.network.cut(first, second)
        await elapse(6)
        await script.try_takeover(first)
        await script.try_takeover(second, wait_s=2)
        assert second.standby is not None
        first.introduce(world.communities[second])
        second.post(Tick())
        await elapse(30)
        assert (first.ended, second.ended) == (False, True)
        assert b"a standby has taken over" in second.disk.objects[SUPERSEDED]

    assert run_standbys(0, course=course).violation == ""


@pytest.mark.parametrize("frozen", [False, True])
def test_a_replica_that_was_loading_from_the_lost_store_loads_from_a_standby(frozen: bool) -> None:
    async def course(script: Script) -> None:
        await script.start()
        world, loading = script.world, asyncio.Event()
        founder, standby = world.sites[:2]

        def observe(process: Process, effect: Effect) -> None:
            if isinstance(effect, GetPiece) and not loading.is_set():
                loading.set()
                world.pause(founder) if frozen else world.stop(founder, "killed")

        world.on_effect = observe
        await asyncio.gather(script.chat(founder), loading.wait(), return_exceptions=True)
        await script.replace_replica(standby)

    assert run_standbys(0, course=course).violation == ""


async def test_a_report_without_addresses_does_not_displace_saved_ones_that_are_read_later() -> None:
    charter = replace(read_charter(community.CHARTER), standbys=(community.signer_of("anna").key.hex(),))
    known = community.knowing((charter.to_bytes(),))
    standbys, (peer,) = Standbys(None, known, LIMITS, lambda event: None), known.standbys
    standbys.heard(StandbyState(peer=peer, silent_s=0.0, waiting=3))
    standbys.heard(StandbyState(peer=peer, addresses=("anna:1",)))
    assert [(state.addresses, state.waiting) for state in standbys.states()] == [(("anna:1",), 3)]


def test_a_copy_that_began_before_a_sleep_does_not_count_as_new() -> None:
    age, week_s = CopyAge(None, "store", []), 7 * 86_400
    age.advance(Instant(10), 1010)
    age.copied(Instant(10), 1010, "store", 1)
    age.advance(Instant(16), 1016 + week_s)
    age.copied(Instant(16), 1016 + week_s, "store", 2)
    assert age.seconds == 7 + week_s
    age.advance(Instant(20), 1020 + week_s)
    age.copied(Instant(20), 1020 + week_s, "store", 3)
    assert age.seconds == 3


def test_a_standby_takes_over_from_a_successor_that_is_lost_before_it_is_copied() -> None:
    async def course(script: Script) -> None:
        await script.start()
        await elapse(6)
        world = script.world
        founder, successor, last = world.sites[:3]
        for other in world.sites[3:]:
            world.stop(other, "killed")
        world.stop(founder, "killed")
        await elapse(6)
        await script.try_takeover(successor)
        while last.store != successor.name:
            await elapse(0.01)
        world.stop(successor, "its disk is deleted")
        await elapse(10)
        assert last.standby.age_s < 0
        await script.try_takeover(last)
        await elapse(5)
        assert last.follower is None
        assert b'"ida"' in (await Connection(last, last).call(GetProfile(key="ida"))).json

    assert run_standbys(0, course=course).violation == ""


@pytest.mark.parametrize("lost", [["lost"], ["lost", "gone", "away"]], ids=["shorter log", "longer log"])
def test_a_takeover_does_not_catch_up_from_a_standby_with_another_history(lost: list[str]) -> None:
    async def add_people(site, *names):
        for name in names:
            await Connection(site, site).call(ChangePerson(action="add", name=name, key_sha256=key_sha256(name)))
        await elapse(6)

    async def course(script: Script) -> None:
        await script.start()
        await elapse(6)
        world = script.world
        founder, before, after = world.sites[:3]
        backup = dict(founder.disk.objects)
        for standby in world.sites[2:]:
            world.stop(standby, "killed")
        await add_people(founder, *lost)
        for site in (founder, before):
            world.stop(site, "killed")
        await elapse(1)
        script.checker.durability.lose(founder, backup)
        for site in (founder, after):
            world.launch(site)
        await elapse(10)
        for answer in ("one", "two", "three"):
            example = json.dumps({"prompt": [{"role": "user", "content": "?"}], "chosen": f"answer 1 of {answer}"})
            await Connection(founder, founder).call(SubmitExamples(key="ida", examples=(example.encode(),)))
        await add_people(founder, "new", "newer")
        world.stop(founder, "killed")
        world.launch(before)
        await elapse(10)
        with pytest.raises(Refused, match="another history"):
            await Connection(before, before).call(TakeOver(catch_up=True))
        await script.try_takeover(after)
        await elapse(20)
        waiting = (await Connection(after, after).call(ListSetAside())).decisions
        assert [decision.description.split()[0] for decision in waiting] == lost

    assert run_standbys(0, course=course).violation == ""


def test_replies_name_the_single_copy_after_the_last_standby_has_taken_over() -> None:
    async def course(script: Script) -> None:
        await script.start()
        await elapse(6)
        for store, heir in itertools.pairwise(script.world.sites):
            script.world.stop(store, "killed")
            await elapse(6)
            await script.try_takeover(heir)
            await elapse(30)
        assert (heir.follower, script.world.communities[heir].charter.standbys) == (None, ())
        reply = await Connection(heir, heir).call(ChangePerson(action="add", name="new", key_sha256=key_sha256("new")))
        assert reply.single_copy

    assert run_standbys(0, course=course).violation == ""


@pytest.mark.trial(long=True)
@pytest.mark.parametrize("seed", [464, 1038, 5225, 8139])
def test_a_seed_that_has_found_a_bug_has_no_violation(seed: int) -> None:
    trouble_in(range(seed, seed + 1))
