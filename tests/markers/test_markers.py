"""No marker reaches a machine or a person that may not read it, as text or as tokens, whatever happens in a community's week."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e import test_standby_commands
from tests.e2e.test_standby_commands import lasting_address, run
from tests.gateway import test_routes
from tests.gateway.test_organizers import community, gateway
from tests.markers import tap
from tests.markers.club import MarkedClub
from tests.waiting import until

pytestmark = [pytest.mark.trial, pytest.mark.timeout(600)]

processes, routes = test_standby_commands.processes, test_routes.routes

OF_MEMBERS = {"document", "example", "withdrawn", "weights"}


@pytest.fixture
def endpoints(routes):
    """The method and path of each route of a gateway, except those of its files."""

    async def start():
        async with gateway(community()):
            pass

    asyncio.run(start())
    served = [route for route in routes if not route.path.startswith("/static/")]
    return [(method, route.path) for route in served for method in sorted(route.methods - {"HEAD"})]


def test_a_week_with_a_guest_a_members_machine_and_a_liar(processes, endpoints):
    club, standby_http = MarkedClub(processes), lasting_address()
    standby = club.start_standby("standby", standby_http)
    club.join("trusted", trusted=True)
    club.join("bens", owner="Ben")
    club.join("liar", "--misbehave", "responses", owner="Lea")
    club.join("guest")
    with club.client() as net:
        club.keys["Uli"] = club.post("", "join", secret=net.create_join_link().secret, name="Uli")["key"]
        net.remove_person("Rex")

    # Under overload, only Eva's opened questions go to members' machines, and the liar is caught.
    club.post("Eva", "me/questions", opened=True)
    club.load_on("liar", "Eva", "erased")
    with club.overloaded():
        assert club.ask("Cem", "question") == club.ask("Cem", "question", guess=False) == 200
        until(lambda: club.ask("Eva", "erased") == 200 and club.node("liar").responses_wrong)
    until(club.publish_evidence)
    assert "erased" in club.holds("orchestrator")
    assert club.received("liar") == {"erased", "document"}

    # Cem's questions also stay on the trusted machine while it is away.
    club.machines["trusted"].kill()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(club.ask, "Cem", "question")
        until(lambda: club.node("trusted").colour == "gone")
        club.join("trusted")
        assert waiting.result() in (200, 503)
    until(lambda: club.ask("Cem", "question") == 200)
    assert "question" in club.received("trusted")

    # Ben's machine helps to train.
    club.submit_approved("Ana", "example")
    club.submit_approved("Cem", "withdrawn")
    training = "--data", "community", "--lora", "--batch-size", 8, "--microbatches", 8, "--steps", 100_000
    club.command("train", "current", *training, "--name", "week", "--detach")
    seen = set()
    until(lambda: seen.update(club.received("bens")) or {"example", "withdrawn"} <= seen)
    until(lambda: club.node("bens").computed_flops)
    club.command("session", "suspend", "week")
    club.publish_ids_of("week", "club-v1")
    with club.only("bens"):
        until(lambda: club.ask("Ben", "document") == 200 and "weights" in club.holds("bens"))
    assert "question" not in seen | club.received("bens") | club.holds("bens")
    assert club.found_by_rpcs("bens", "Ben") == OF_MEMBERS | {"erased"}
    assert club.found_by_rpcs("guest", "Uli", "Rex") == club.found_by_rpcs("stranger", "Uli") == set()

    # Cem withdraws his examples, and Eva is erased.
    club.post("Cem", "submissions/withdraw", all=True)
    club.command("people", "erase", "Eva", "--yes")
    club.received("bens")
    assert club.found_by_rpcs("bens", "Ben", "Uli", "Rex", "Eva") <= OF_MEMBERS - {"withdrawn"}
    until(
        lambda: not any("erased" in club.holds(name) for name in ("orchestrator", "gateway", "standby", *club.machines))
    )
    for name in ("", "Uli", "Rex", "Eva"):
        assert club.found_by_routes(name, endpoints) == set(), name
    assert {"document"} <= club.found_by_routes("Lea", endpoints) <= {"document", "example"}

    # The server is lost, and the standby takes over.
    club.copied(standby)
    club.founder.kill()
    club.http = standby_http
    until(lambda: club.ask("Cem", "question") == 200)
    assert club.found_by_rpcs("guest", "Uli", "Rex") == set()
    run("store", "take-over", "--home", standby.home)
    club.server = standby
    until(lambda: club.ask("Cem", "question") == 200)
    assert not {"question", "withdrawn", "erased"} & (club.received("bens") | club.holds("bens"))
    assert "question" not in club.received("liar") | club.holds("liar")

    # Ben is removed, and the liar's machine is blocked.
    club.command("people", "remove", "Ben")
    club.command("nodes", "block", club.machines["liar"].peer)
    for name in ("bens", "liar"):
        assert club.found_by_rpcs(name, "Ben") == set(), name
        until(lambda: not club.holds(name))  # noqa: B023
    assert club.ask("Cem", "question") == 200
    assert club.found_by_routes("Ben", endpoints) == set()
    assert club.received("guest") == club.holds("guest") == set()


def test_a_planted_leak_is_found_in_messages_and_in_replies(processes, monkeypatch):
    monkeypatch.setenv(tap.LEAK, "1")
    club = MarkedClub(processes)
    club.join("trusted", trusted=True)
    club.join("guest")
    assert club.found_by_rpcs("guest") == {"document"}
    club.load_on("guest", "Cem", "question")
    with club.overloaded():
        until(lambda: club.ask("Cem", "question") and "question" in club.received("guest"))
