"""The gateways of a community with two servers: who names them, and what their pages may do at each other."""

from dataclasses import replace

import aiohttp
import pytest

from dcnr.community.membership.identity import peer_of
from dcnr.community.people.directory import Directory
from dcnr.gateway.middleware import Access
from dcnr.gateway.siblings import siblings_in, without_homes
from dcnr.protocol import messages as m
from dcnr.runtime.driver.keys import PrivateKey
from tests.gateway.serving import LOCAL, Model, served
from tests.gateway.test_joining import Calls
from tests.gateway.test_people import Watched
from tests.orchestrator.test_join_links import EVE, club, link
from tests.orchestrator.test_people import Orchestrator
from tests.runtime.transport.community import CHARTER

KEYS = (*CHARTER.orchestrators[:1], PrivateKey(bytes(range(32))).key.hex())
TWO_SERVERS = replace(CHARTER, orchestrators=KEYS)
PEERS = [peer_of(bytes.fromhex(key)) for key in KEYS]
FIRST, SECOND, STRANGER = "https://one.example.org", "https://two.example.org", "https://other.example.org"
EXPOSED = Access(keys=("operator",))


def announce(orchestrator, *urls):
    for peer, url in zip(PEERS, urls, strict=True):
        reply = orchestrator.ask(m.AnnounceGateway(url=url, public=True, server=peer))
    return reply


def two_servers(*urls):
    calls = Calls()
    calls.orchestrator = club({}, TWO_SERVERS)
    announce(calls.orchestrator, *urls)
    return calls


def test_two_gateways_that_restart_append_nothing_and_a_new_name_replaces_only_its_own():
    objects = {}
    orchestrator = Orchestrator(objects, TWO_SERVERS)
    for _ in range(3):
        reply = announce(orchestrator, FIRST, SECOND)
    assert (reply.url, reply.server_urls, orchestrator.ask(link()).url) == (FIRST, (FIRST, SECOND), FIRST)
    assert Directory.key(3) in objects
    assert Directory.key(4) not in objects
    assert announce(orchestrator, FIRST, STRANGER).server_urls == (FIRST, STRANGER)


def test_a_server_that_the_charter_no_longer_names_is_left_out():
    objects = {}
    announce(Orchestrator(objects, TWO_SERVERS), FIRST, SECOND)
    people = {key: data for key, data in objects.items() if key.startswith("people/")}
    reply = Orchestrator(people, replace(CHARTER, orchestrators=KEYS[:1])).ask(m.ListPersonalKeys())
    assert (reply.url, reply.server_urls) == (FIRST, (FIRST,))


@pytest.mark.parametrize(
    ("standby", "named"),
    [
        ("https://standby.example.org:8443/ai", True),
        ("http://192.168.1.7:8000", False),
        ("https://standby.example.org; script-src *", False),
        ('https://standby.example.org/"><script>', False),
        ("https://standby.example.org\n", False),
    ],
)
def test_only_a_plain_https_address_of_a_standby_gets_into_an_https_page(standby, named):
    siblings = siblings_in(m.PersonList(people=(), url=FIRST, standby_urls=(standby,)))
    assert siblings == ({FIRST: FIRST, standby: "https://standby.example.org:8443"} if named else {})


def test_the_visitors_of_a_domain_do_not_learn_the_address_of_a_standby_in_a_home():
    home, server = "https://203.0.113.7:8000", "https://192.168.1.5:8000"
    assert list(without_homes(dict.fromkeys((FIRST, home, SECOND), ""))) == [FIRST, SECOND]
    assert list(without_homes(dict.fromkeys((server, home), ""))) == [server, home]


async def test_the_page_and_its_cached_copy_may_reach_the_gateways_of_the_community_and_no_others():
    async with (
        served(Model(), EXPOSED, Watched(), two_servers(FIRST, SECOND)) as url,
        aiohttp.ClientSession(url) as session,
    ):
        worker = await (await session.get("/service-worker.js")).text()
        assert SECOND in worker
        for path in ("/", "/" + worker.split('"page": "')[1].partition('"')[0]):
            response = await session.get(path)
            assert response.headers["Content-Security-Policy"].endswith(f"; connect-src 'self' {FIRST} {SECOND}")
            assert f'data-gateways="{FIRST} {SECOND}"' in await response.text()


@pytest.mark.parametrize(
    ("access", "origin", "key", "statuses"),
    [
        (EXPOSED, FIRST, EVE, (200, 200)),
        (replace(EXPOSED, hosts=frozenset()), FIRST, EVE, (200, 200)),
        (EXPOSED, STRANGER, EVE, (403, 403)),
        (EXPOSED, FIRST, "operator", (200, 403)),
        (LOCAL, FIRST, EVE, (403, 403)),
    ],
)
async def test_only_a_members_page_of_another_gateway_gets_through(access, origin, key, statuses):
    headers = {"Origin": origin, "Sec-Fetch-Site": "same-site"}
    async with (
        served(Model(), access, Watched(), two_servers(FIRST, SECOND)) as url,
        aiohttp.ClientSession(url, headers=headers) as session,
    ):
        preflight = await session.options("/api/v1/me", headers={"Access-Control-Request-Method": "GET"})
        response = await session.get("/api/v1/me", headers={"Authorization": f"Bearer {key}"})
        preflight.release()
        response.release()
        assert (preflight.status, response.status) == statuses
        assert ("Access-Control-Allow-Origin" in response.headers) == (preflight.status == 200)
