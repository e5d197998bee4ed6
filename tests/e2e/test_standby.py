"""The model answers while its founder is killed, frozen or cut off, and a standby takes over: real processes in network namespaces."""

import asyncio
import json
import shutil
import signal
from contextlib import ExitStack, contextmanager

import pytest

from tests.e2e.asking import wait_for_a_step
from tests.e2e.club import JOIN, UP, Club, newest_checkpoint, nodes, note, wait_for_nodes, wait_for_standbys
from tests.e2e.following import ENDLESS
from tests.e2e.namespaces import require_namespaces
from tests.e2e.test_tutorials import QUESTION, World
from tests.gateway.dashboard.browser import PATIENCE_MS, browser, shows
from tests.waiting import until
from tests.week.phone import ask, press, visit

ANSWER_WITHIN_S = 15
TRAIN = "dcnr train base --data examples/club.csv --lora --lr 0.001 --schedule constant --warmup 0 --batch-size 4 --eval-every 0"

pytestmark = [pytest.mark.plain_processes, pytest.mark.trial(long=True), pytest.mark.timeout(900)]


@pytest.fixture
def world(tmp_path, monkeypatch):
    require_namespaces()
    with ExitStack() as stack:
        yield World(tmp_path, stack, monkeypatch)


@pytest.fixture
def club(world):
    club = Club(world)
    club.found()
    yield club
    assert not club.tracebacks()


@contextmanager
def killed(club):
    club.kill_founder()
    yield
    club.start_founder()


@contextmanager
def frozen(club):
    club.signal_founder(signal.SIGSTOP)
    yield
    club.signal_founder(signal.SIGCONT)


def cut_off_from_the_standbys(club):
    """The founder still trains with two PNodes, which take orders from it and from the standbys."""
    return club.founder.host.cut_off(club.north.host, club.router)


@contextmanager
def cut_off_from_all_but_one_standby(club):
    """That standby reaches the store, whose orchestrator has no PNode for a replica."""
    home = club.founder.state / "dcnr" / "up" / "pnode-0"
    club.founder.run(f"dcnr pause --home {home}")
    until(lambda: not club.founder.call(nodes).get("founder-0"))
    with club.founder.host.cut_off(club.pnodes["server"].host, club.router, club.other_router):
        yield
    club.founder.run(f"dcnr pause --undo --home {home}")


def replace_replicas(club):
    """Kills the PNodes that have a replica, and starts them again when others have answered."""
    serving = sorted({name for at in club.standbys.values() for name, ready in at.call(nodes).items() if ready})
    victims = [name for name in serving if name in club.pnodes]
    assert victims
    club.kill(*victims)
    if len(victims) == len(club.pnodes):
        club.start_pnode(victims.pop())
    club.chat_at_standbys(f"the replicas on {' and '.join(serving)} are killed")
    for name in victims:
        club.start_pnode(name)


def restart_everything(club):
    """Kills all standbys and PNodes. Then each PNode in turn is the only one, so that every route from a gateway is used."""
    club.kill(*club.standbys, *club.pnodes)
    for name in club.standbys:
        club.start_standby(name)
    for name in club.standbys:
        club.commands[name].shows("/v1")
    for name in club.pnodes:
        club.start_pnode(name)
        club.chat_at_standbys(f"after restarts, only {name} runs")
        club.kill(name)
    for name in club.pnodes:
        club.start_pnode(name)


def check_that_decisions_wait(club, gateways):
    for gateway in gateways:
        reply = club.submit(gateway)
        assert reply["waiting"]
        listed = {one["id"]: one["status"] for one in gateway.submissions(club.cem)}
        assert listed[reply["submissions"][0]] == "waiting"
        status, reply = gateway.request(club.ben, "/api/v1/review", after=0)
        assert status == 503
        assert "review waits for" in reply["error"]["message"]
        assert club.founder.host.ipv4 in reply["error"]["message"]


def check_submissions(club, gateway, home):
    """Checks that the log of the store in ``home``, and a gateway's list, have each acknowledged submission once."""
    entries = (json.loads(path.read_bytes()) for path in (home / "store" / "people" / "submissions").glob("[0-9]*"))
    appended = [id for entry in entries if entry["do"] == "submit" for id, _ in entry["texts"]]
    listed = gateway.submissions(club.cem)
    questions = [one["example"]["prompt"][0]["content"] for one in listed]
    assert len(set(appended)) == len(appended)
    assert len(set(questions)) == len(questions)
    assert set(club.acknowledged) <= {one["id"] for one in listed if one["status"] != "waiting"} <= set(appended)
    note(f"the store has all {len(club.acknowledged)} acknowledged submissions once")


def check_weights(machine, session):
    """Suspends a session, and compares it with a run of as many steps to which nothing happens."""
    machine.call(wait_for_a_step, session)
    machine.run(f"dcnr session suspend {session}")
    steps, states = machine.call(newest_checkpoint, session)
    machine.run(f"{TRAIN} --steps {steps} --name undisturbed")
    assert machine.call(newest_checkpoint, "undisturbed") == [steps, states]
    note(f"the weights after {steps} steps equal those of an undisturbed run")


@pytest.mark.parametrize("outage", [killed, frozen, cut_off_from_the_standbys, cut_off_from_all_but_one_standby])
def test_standbys_serve_until_the_founder_returns(club, outage):
    founder = club.founder
    without_store = club.at_standbys[outage is cut_off_from_all_but_one_standby :]
    invite = founder.run("dcnr invite").output.strip()
    founder.run(f"{TRAIN} --steps {ENDLESS} --name week --detach")
    with club.busy():
        founder.call(wait_for_a_step, "week")
        until(lambda: len(club.acknowledged) >= 3)
        with outage(club):
            note(outage.__name__)
            assert club.chat_at_standbys("the founder is away") < ANSWER_WITHIN_S
            check_that_decisions_wait(club, without_store)
            assert club.slowest_chat_s() < ANSWER_WITHIN_S
            replace_replicas(club)
            if outage in (killed, frozen):
                newcomer = club.outside.start(f"{JOIN} --name newcomer '{invite}'")
                newcomer.shows("admitting a new member waits for")
                restart_everything(club)
            check_that_decisions_wait(club, without_store)
        note("the founder is back")
        club.chat_at_standbys("the founder is back")
        founder.call(wait_for_nodes, *club.pnodes, *["newcomer"] * (outage in (killed, frozen)))
        founder.call(wait_for_a_step, "week")
    check_weights(founder, "week")
    founder.call(wait_for_standbys, 2)
    check_submissions(club, club.at_founder, founder.state / "dcnr" / "up")
    for gateway in (club.at_founder, *club.at_standbys):
        assert gateway.chat(club.ana) == club.answer
        assert gateway.request(club.ben, "/api/v1/review", after=0)[0] == 200
        assert not club.submit(gateway).get("waiting")


async def correct(tab, answer):
    """Chats at a standby without the store, and submits a better answer."""
    await ask(tab, QUESTION)
    await press(tab, "Write a better one")
    await tab.get_by_label("Better answer").fill(answer)
    await press(tab, "Submit")
    await shows(tab, "It waits at this standby")
    await tab.get_by_role("link", name="Examples").click()
    await shows(tab, "Your examples (1)", answer, "Waits for the main server")
    await tab.get_by_role("link", name="Review").click()
    await shows(tab, "Review waits for the main server")


async def lose_the_founder_while_browsing(club):
    """Ana's open page leads her to the public standby. Then she visits the one in her own LAN."""
    hosts = {club.founder.host.ipv4, club.north.host.ipv4}
    wide = {"width": 1920, "height": 1080}  # In a narrower window, her tabs and a badge become a menu.
    async with browser(hosts, club.guest.launcher, ignore_https_errors=True, viewport=wide) as first:
        await visit(first, club.people["Ana"]["link"], "Chat")
        await ask(first, QUESTION)
        club.kill_founder()
        at_north = f"https://{club.north.host.ipv4}:8000"
        async with first.expect_response(f"{at_north}/api/v1/me"):
            pass  # The page turns to the standby by itself.
        await first.route(f"{at_north}/**", lambda route: route.abort())  # As if it were too old for CORS.
        await shows(first, "Continue at")
        assert not await first.get_by_role("link", name=club.south.host.ipv4).count()
        async with first.context.expect_page() as opened:
            await first.get_by_role("link", name=club.north.host.ipv4).click()
        tab = await opened.value
        tab.set_default_timeout(PATIENCE_MS)
        await tab.get_by_role("link", name="Chat").click()  # The offer has brought her key here.
        await correct(tab, "On Mondays.")
        await visit(tab, f"https://{club.south.host.ipv4}:8000/#key={club.ana}", "Chat")
        await correct(tab, "On Fridays.")


def test_a_standby_takes_over_when_the_founders_disk_is_gone(club):
    founder, north, (at_north, at_south) = club.founder, club.north, club.at_standbys
    founder.run(f"dcnr identity backup {north.folder / 'governor.key'}")
    take_over = "dcnr store take-over --key governor.key --yes"
    founder.run(f"{TRAIN} --steps {ENDLESS} --name week --detach")
    founder.call(wait_for_a_step, "week")
    founder.run("dcnr session suspend week")
    club.submit(club.at_founder)
    founder.call(wait_for_standbys, 2)
    assert "the store answers" in north.start(take_over).finish(1).screen

    asyncio.run(lose_the_founder_while_browsing(club))
    note("the browser has chatted and submitted at both standbys")
    saved = founder.state.with_name("saved")
    shutil.copytree(founder.state, saved, ignore=shutil.ignore_patterns("sockets"))
    shutil.rmtree(founder.state)
    check_that_decisions_wait(club, club.at_standbys)
    told = north.run(take_over).screen
    assert "old. Later changes are missing" in told
    note("north has taken over")

    north.call(wait_for_standbys, 1)  # The other standby restarts to follow, and refuses requests meanwhile.
    assert club.chat_at_standbys("after the takeover") < ANSWER_WITHIN_S
    north.call(wait_for_nodes, *club.pnodes)
    check_submissions(club, at_north, north.state / "dcnr" / "standby")
    assert sorted(one["example"]["chosen"] for one in at_north.submissions(club.ana)) == ["On Fridays.", "On Mondays."]
    for gateway in club.at_standbys:
        assert gateway.request(club.ben, "/api/v1/review", after=0)[0] == 200
        assert not club.submit(gateway).get("waiting")
    note("the queues are delivered")
    north.run("dcnr session resume week")
    check_weights(north, "week")

    saved.rename(founder.state)
    club.commands["founder"] = founder.start(UP).shows("a standby has taken over")
    club.kill_founder()
    with founder.host.cut_off(north.host, club.router, club.other_router, club.pnodes["server"].host):
        assert "a standby has taken over" in founder.start(UP).finish(1).screen  # Its store remembers that.
        assert f"store is now at {north.host.ipv4}:" in founder.start("dcnr status").finish(1).screen
    note("the old founder is refused")

    club.kill("north")  # The former standby is the store also after a restart.
    club.start_standby("north")
    club.commands["north"].shows("has the community's store").shows("/v1")
    north.call(wait_for_standbys, 1)
    club.chat_at_standbys("the new store has restarted")
    check_submissions(club, at_south, north.state / "dcnr" / "standby")
