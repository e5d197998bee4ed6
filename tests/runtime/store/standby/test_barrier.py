"""Which replies wait for a standby, for how long, and what they and the status say."""

import asyncio
import json
from dataclasses import replace

import pytest

from dcnr.protocol import messages as m
from dcnr.protocol.session.standby import SINGLE_COPY
from dcnr.runtime.store.standby.barrier import feed_for
from dcnr.runtime.store.standby.changes import Feed
from dcnr.runtime.transport.grpc.client import _METHODS
from tests.devtools.sim.standbys.loop import elapse
from tests.devtools.sim.standbys.script import run_standbys
from tests.devtools.sim.standbys.site import Connection

UNACKNOWLEDGED = {
    # Sessions, their checkpoints and uploads are copied asynchronously.
    *("CreateNetwork", "CreateSession", "ControlSession", "CollectGarbage", "RecallStates", "FreezeCandidate"),
    *("PrepareRelease", "CreateRelease", "AddEncoderPiece", "PublishDataset"),
    # Machines repeat these.
    *("AnnounceGateway", "ReportDomain", "ReportAnswer", "ReportStandby", "DeliverQueue", "DeliverSetAside"),
    # These write nothing.
    *("Register", "Introduce", "DrainNode", "Locate", "Generate", "Forward", "ValidateSession", "SessionQuery"),
    *("CheckFit", "PrepareBallot", "SearchSubmissions", "InspectStandby", "CompareStore", "TakeOver"),
    *("PlanCleanup", "FetchGovernorKey", "ReleaseGovernorKey"),
}


def test_every_request_that_may_write_is_a_decision_or_known_not_to_be():
    writing = [kind for kind in _METHODS if not kind.__name__.startswith(("List", "Get", "Read", "Follow"))]
    requests = {
        kind.__name__: kind(
            **dict.fromkeys(kind.__slots__, "given") | ({"check_only": False} if kind is m.JoinByLink else {})
        )
        for kind in writing
    }
    requests["AsOrganizer"] = m.AsOrganizer.of("key", requests["ChangePerson"])
    unmarked = {name for name, request in requests.items() if not feed_for(request)}
    assert unmarked == UNACKNOWLEDGED
    assert not feed_for(m.ReviewSubmission(key="k"))


def test_a_feed_says_when_it_has_forgotten_keys():
    feed = Feed()
    for number in (*range(2001), 2000):
        feed.add(str(number))
    assert (feed.after(1999), feed.after(2001), feed.after(0), feed.after(2002)) == (("1999", "2000"), (), None, None)


class Founder:
    """Calls at the store of a simulated community, with their virtual durations."""

    def __init__(self, script):
        self.world, (self.site, *self.standbys), self._count = script.world, script.world.sites, 0

    async def call(self, message):
        return await Connection(self.site, self.site).call(message)

    async def submit(self, text=""):
        """Returns whether the submission is on one machine only, and its seconds."""
        self._count, began = self._count + 1, self.world.now_us
        example = {"prompt": [{"role": "user", "content": "?"}], "chosen": text or f"answer {self._count} of ida"}
        reply = await self.call(m.SubmitExamples(key="ida", examples=(json.dumps(example).encode(),)))
        return reply.single_copy, (self.world.now_us - began) / 1e6

    async def single_copy(self):
        return (await self.call(m.GetStatus())).single_copy


def simulated(test):
    async def course(script):
        await script.start()
        await elapse(10)
        await test(Founder(script))

    def run():
        assert run_standbys(0, course=course).violation == ""

    return run


@simulated
async def test_one_standby_suffices_and_sleeping_ones_delay_only_the_first_write(founder):
    world, (awake, *others) = founder.world, founder.standbys
    for site in others:
        world.pause(site)
    single, seconds = await founder.submit()
    assert (single, seconds < 0.5, await founder.single_copy()) == (False, True, None)
    world.pause(awake)
    await elapse(0.5)
    began_unix_s = world.unix_s
    results = [await founder.submit(f"answer {number} of ida") for number in (7, 8, 9, 9)]
    assert [(single, round(seconds)) for single, seconds in results] == [(True, 3), (True, 0), (True, 0), (True, 0)]
    state = await founder.single_copy()
    assert (state.changes, state.everything, round(state.since_unix_s - began_unix_s)) == (3, False, 0)
    await elapse(2)
    world.launch(founder.site)
    await elapse(10)
    assert await founder.single_copy() == state, "it outlasts a restart"
    assert (await founder.submit("answer 9 of ida"))[0], "and a repeated request says so too"
    world.unpause(awake)
    await elapse(10)
    assert (await founder.single_copy(), (await founder.submit())[0]) == (None, False)


@simulated
async def test_a_slow_standby_delays_one_write_and_counts_again_when_it_is_fast(founder):
    slow, *others = founder.standbys
    for site in others:
        founder.world.stop(site, "killed")
    await elapse(12)
    delay_us, slow.disk.delay_us = slow.disk.delay_us, (250_000, 250_000)
    results = []
    for _ in range(3):
        results.append(await founder.submit())
        await elapse(20)
    assert [(single, round(seconds)) for single, seconds in results] == [(True, 3), (True, 0), (True, 0)]
    slow.disk.delay_us = delay_us
    await founder.submit()
    await elapse(1)
    assert not (await founder.submit())[0]


@simulated
async def test_a_promotion_is_on_two_disks_only_with_its_weights_and_delays_no_submission(founder):
    from dcnr.devtools.sim import releases
    from dcnr.protocol.session.release import DESCRIPTIONS, WEIGHTS

    arrived, answer = asyncio.Event(), founder.site.calls._source.answer

    async def slow_weights(message):
        if isinstance(message, m.ReadStore) and message.key.startswith(WEIGHTS):
            await arrived.wait()
        return await answer(message)

    founder.site.calls._source.answer = slow_weights
    for site in founder.standbys:
        for key in [key for key in site.disk.objects if key.startswith((WEIGHTS, DESCRIPTIONS))]:
            del site.disk.objects[key]
    current = (await founder.call(m.ListReleases(name="current"))).releases[0].description
    other = next(name for name in releases.SERVED if name != json.loads(current)["name"])
    promotion = Connection(founder.site, founder.site).stream(m.PromoteSession(session="", step=0, release=other))
    assert (await anext(promotion)).single_copy
    single, seconds = await founder.submit()
    assert (single, seconds < 0.5, (await founder.single_copy()).changes) == (False, True, 1)
    arrived.set()
    await elapse(5)
    assert await founder.single_copy() is None


@simulated
async def test_an_idle_store_is_listed_every_ten_minutes_and_its_copy_stays_fresh(founder):
    listings, answer = [], founder.site.calls._source.answer

    async def counted(message):
        listings.append(message)
        return await answer(message)

    for site in founder.standbys[1:]:
        founder.world.stop(site, "killed")
    await elapse(30)
    founder.site.calls._source.answer = counted
    await founder.submit()
    await elapse(120)
    assert not [message for message in listings if isinstance(message, m.ListStore)]
    state = (await founder.call(m.GetStatus())).standbys[0]
    assert 0 <= state.behind_s < 15
    assert 0 <= state.age_s < 15


@pytest.mark.parametrize("saved", [b"", b'{"holders": 3}'])
def test_everything_is_on_one_machine_until_a_standby_has_a_copy(saved):
    async def course(script):
        founder = Founder(script)
        founder.site.disk.objects[SINGLE_COPY] = saved
        founder.world.launch(founder.site)
        await elapse(10)
        state = await founder.single_copy()
        assert state == replace(state, everything=True, changes=0)
        single, seconds = await founder.submit()
        assert (single, seconds < 0.5) == (True, True)
        await script.start()
        await elapse(10)
        assert await founder.single_copy() is None

    assert run_standbys(0, course=course).violation == ""
