"""A community on Ceph, founded with the guide's commands, loses one of its two servers. With ``-s``, the seconds are printed."""

import json
import re
import time
from urllib.parse import urlsplit

import pytest

from dcnr.runtime.process.state import copy_home
from tests import reciting_model
from tests.e2e import test_tutorials
from tests.s3_server import keys
from tests.waiting import until
from tests.week import phone
from tests.week.club import DOMAIN
from tests.week.person import Person
from tests.week.two_servers import S3_PORT, SECOND, TwoServers, forwarding

pytestmark = pytest.mark.timeout(600)

world = test_tutorials.world
PATIENCE_S = 120
STEP_PAUSE_S = 1
ONE_SERVER = "other server does not run"
TRAIN = "dcnr train current --data examples/club.csv --lora --batch-size 2"


@pytest.fixture
def club(world, s3, tmp_path):
    club = TwoServers(world, tmp_path, s3)
    club.offer_tiny_models(reciting_model.write(tmp_path / "reciting", 2048))
    with forwarding(club.provider, s3.port):
        yield club


def start(club):
    """Types the commands of both servers and of the laptop. Returns what the first one has printed."""
    printed = club.found()
    [waiting] = club.objects("handover")
    club.start_laptop(printed["own"], threads=1, memory_mib=2048)
    second = club.servers[SECOND]
    second.run(printed["second"])
    until(lambda: ONE_SERVER not in second.run("dcnr status").screen)
    assert (second.state / "dcnr" / "orchestrator" / "key").read_bytes() == waiting
    assert club.objects("handover") == []
    assert not (second.state / "dcnr" / "client" / "key").exists()
    [definition] = [file for file in second.state.glob("dcnr/services/*/service.json") if "AWS_" in file.read_text()]
    assert (definition.parent.name, definition.stat().st_mode & 0o077) == ("orchestrator", 0)
    club.move_key_home()
    return printed


def person(club, key, name):
    return Person(club, key, PATIENCE_S, (name, club.servers[name].host.ipv4))


def join(club, printed, name, server):
    secret = printed["members"][server].partition("#join=")[2]
    return person(club, "", server).call("join", secret=secret, name=name)["key"]


def submit(member, question):
    example = {"prompt": [{"role": "user", "content": question}], "chosen": "Yes."}
    return member.call("submissions", examples=[example])["submissions"]


def connect_to_pnode(member):
    """Gives a gateway a connection to the PNode, which may lead through the relay of the server that dies."""
    assert list(member.stream("/v1/chat/completions", messages=[{"role": "user", "content": "Hi"}], stream=True))


async def ask(tab, request):
    """Has the model write something, because quotes would also come without a PNode."""
    assert "never on Fridays" in await phone.ask(tab, request)


async def vote(tab, question, left):
    await tab.evaluate("location.hash = '#/vote'")
    await tab.get_by_label("Your question").fill(question)
    await phone.press(tab, "Ask both")
    await tab.locator(".picks button").first.click()
    await tab.get_by_text(f"{left} of 20").wait_for()
    await tab.evaluate("location.hash = '#/chat'")


def step_times(events, begun):
    """Returns the Unix times of the steps that a running `dcnr events --follow --json` has shown since ``begun``."""
    *lines, _ = events.output.split("\n")
    return [
        event["unix_s"] for event in map(json.loads, lines) if event["kind"] == "step_done" and event["unix_s"] > begun
    ]


def check_that_both_are_named(club):
    with club.guide as guide:
        for command in ("dcnr invite", "dcnr people link", "dcnr people add"):
            output = guide.run(club.ana, command).output
            assert [name in output for name in club.servers] == [True, True], output


@pytest.mark.parametrize(
    ("lost", "left"),
    [
        pytest.param(DOMAIN, SECOND, marks=pytest.mark.trial),
        pytest.param(SECOND, DOMAIN, marks=pytest.mark.trial(long=True)),
    ],
)
async def test_a_server_dies_during_training_and_a_vote(club, lost, left):
    printed, laptop = start(club), club.ana
    ben = join(club, printed, "Ben", lost)
    async with club.browser(set(club.servers)) as tab:
        await phone.join(tab, printed["members"][lost], "Cem", lambda _: laptop.run("dcnr people confirm Ben Cem"))
        await ask(tab, "Write a motto.")
        laptop.run(f"{TRAIN} --name week1 --steps 2")
        laptop.run("dcnr vote open week1")
        await tab.reload()
        await vote(tab, "Who may join?", left=19)

        connect_to_pnode(person(club, ben, left))

        community, begun = printed["own"].split("'")[1].partition("@")[0], time.time()
        club.pause_steps(STEP_PAUSE_S)
        events = laptop.start(f"dcnr events --follow --json --network {community}@{left}:50050")
        train = laptop.start(
            f"{TRAIN} --name week2 --steps 100000 --lr 0.00001 --json --network {community}@{lost}:50050"
        )
        train.shows('"step"')
        submitted = submit(person(club, printed["founder"], lost), "Before?")
        assert not step_times(events, begun), "the session's owner is the server that stays"

        club.servers[lost].kill()
        died = time.time()
        await ask(tab, "Write a poem.")
        answered_s = time.time() - died
        until(lambda: step_times(events, begun))
        step_s = step_times(events, begun)[0] - died
        print(f"\nwithout {lost}: answer after {answered_s:.1f} s, next step after {step_s:.1f} s")  # noqa: T201
        shown = train.output.count("\n")
        until(lambda: train.output.count("\n") > shown or train.process.poll())
        laptop.run("dcnr session suspend week2")
        train.finish()

        await vote(tab, "What does it cost?", left=18)
        eve = join(club, printed, "Eve", left)
        laptop.run("dcnr people confirm Eve")
        submitted += submit(person(club, eve, left), "After?")
        reviewer, reviewed = person(club, ben, left), []
        reply = reviewer.call("review", after=0)
        while reply["next"]:
            reviewed.append(reply["next"]["id"])
            reply = reviewer.call("review", submission=reviewed[-1], approve=True)
        assert sorted(reviewed) == sorted(submitted)
        copy = copy_home(laptop.state / "dcnr" / "joined") / "store"
        until(lambda: all(any(copy.glob(f"people/*/{id}.json")) for id in submitted))
        assert len(json.loads(laptop.run("dcnr vote show --json").output)["ballots"]) == 2
        check_that_both_are_named(club)
        assert ONE_SERVER in laptop.run("dcnr status").screen
        assert laptop.run("dcnr session verify week2").output.endswith("equal\n")

        await tab.reload()  # From the service worker's cache.
        await ask(tab, "Write a letter.")
        assert tab.url.startswith(f"https://{lost}/")
        assert "Write a motto." in await tab.evaluate("JSON.stringify(localStorage)")


@pytest.mark.trial(long=True)
async def test_a_server_of_an_idle_community_dies_and_a_volunteer_joins(club):
    def is_idle():
        return [json.loads(lease)["duration_s"] > 60 for lease in club.objects("orchestrators")] == [True, True]

    printed = start(club)
    async with club.browser(set(club.servers)) as tab:
        await phone.join(tab, printed["members"][DOMAIN], "Cem", person(club, printed["founder"], DOMAIN).confirm)
        await ask(tab, "Write a motto.")
        connect_to_pnode(person(club, printed["founder"], SECOND))
        until(is_idle)
        club.server.kill()
        died = time.time()
        await ask(tab, "Write a poem.")
        print(f"\nidle, without {DOMAIN}: answer after {time.time() - died:.1f} s")  # noqa: T201
        club.ben.run(printed["volunteer"])
        until(lambda: "ben" in club.ana.run("dcnr nodes").output)


@pytest.mark.trial(long=True)
def test_the_copy_at_home_outlasts_the_bucket(club):
    printed, laptop = start(club), club.ana
    until(lambda: json.loads(laptop.run("dcnr status --json").output)["single_copy"] is None)
    ben = join(club, printed, "Ben", SECOND)
    laptop.run("dcnr people confirm Ben")
    submitted = [submit(person(club, ben, name), f"At {name}?")[0] for name in club.servers]
    club.close_bucket()
    assert "cannot read its store" in laptop.run("dcnr backup club.tar").screen
    for server in club.servers.values():
        for service in ("gateway", "orchestrator"):
            server.run(f"dcnr service stop {service}")

    club.replace_server()
    laptop.run(f"cp club.tar club.tar.server-key club.tar.takeover {club.server.folder}")
    restored = club.server.run("dcnr init --restore club.tar --accept-terms --yes")
    assert f"links to https://{SECOND} will not work" in restored.screen
    member = Person(club, ben, PATIENCE_S)
    assert sorted(submission["id"] for submission in member.call("submissions")["submissions"]) == sorted(submitted)
    until(lambda: "ana" in laptop.run("dcnr nodes").output)
    connect_to_pnode(member)
    link = json.loads(laptop.run("dcnr people link --json").output)
    assert (urlsplit(link["link"]).hostname, link["other_links"]) == (DOMAIN, [])
    until(lambda: json.loads(laptop.run("dcnr status --json").output)["single_copy"] is None)
    assert SECOND not in laptop.run("dcnr invite").output


@pytest.mark.trial(long=True)
def test_in_a_local_network_a_lost_server_is_replaced(world, s3):
    first, second, spare = servers = [world.machine(world.internet.host(name)) for name in ("first", "second", "spare")]
    provider = world.internet.host("provider")
    for server in servers:
        server.hide_service_manager()
        server.variables |= keys() | {"AWS_ENDPOINT_URL": f"http://{provider.ipv4}:{S3_PORT}"}
    world.offer_model(first)

    def result(machine, command):
        return json.loads(machine.run(f"dcnr {command} --json").output)

    with forwarding(provider, s3.port):
        options = f"--store s3://{s3.new_bucket()} --second-server {second.host.ipv4} --name Club --yes"
        [command] = re.findall(r"dcnr init .*", first.run(f"dcnr init {options}").output)
        assert "has founded a community" in first.start(command).finish(1).screen
        assert "You govern" not in second.run(command).screen
        assert "service install" not in second.run("dcnr init").screen
        link = result(second, "people link")
        assert [urlsplit(url).hostname for url in (link["link"], *link["other_links"])] == [
            first.host.ipv4,
            second.host.ipv4,
        ]

        volunteer = world.machine(world.internet.host("volunteer"))
        volunteer.start(
            f"dcnr join {result(second, f'invite --address {second.host.ipv4}:50050')['invite']} --name ben"
        )
        until(lambda: "ben" in first.run("dcnr nodes").output)
        second.run("dcnr service uninstall orchestrator")
        command = command.replace(second.host.ipv4, spare.host.ipv4)
        [proposal] = re.findall(r"dcnr charter propose .*", spare.start(command).finish(1).screen)
        old = second.run(f"dcnr identity show --home {second.state}/dcnr/orchestrator").output.strip()
        first.run(f"{proposal} --remove-orchestrator {old}")
        spare.run(command)
        until(lambda: result(first, "people link")["other_links"])
        assert [urlsplit(url).hostname for url in result(first, "people link")["other_links"]] == [spare.host.ipv4]
        until(lambda: "ben" in spare.run("dcnr nodes").output)
