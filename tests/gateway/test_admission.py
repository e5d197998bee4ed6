"""People who ask for much lock out nobody who asks for little, and the memory of all open requests is bounded."""

import asyncio
import ssl
import tracemalloc
from contextlib import ExitStack, closing
from itertools import product
from urllib.parse import urlsplit

import pytest

from dcnr.base.limits import LIMITS
from dcnr.errors import NoCapacity
from dcnr.gateway.admission import Admission
from dcnr.gateway.personal_keys import Caller
from dcnr.gateway.web_server import tls_context
from tests.gateway.proxies import write_certificate
from tests.gateway.serving import Model, served
from tests.gateway.test_entrance import connect, read
from tests.gateway.test_people import ANA, BEN, CHAT, KEYED, Orchestrator, gateway

COMPLETE = "/v1/chat/completions"


def hold(stack, admission, person, count, *, unconfirmed=False, **size):
    """Opens up to ``count`` requests of a person, and returns how many are admitted."""
    for admitted in range(count):
        with ExitStack() as attempt:
            try:
                attempt.enter_context(admission.admitted(Caller(person=person, key="", unconfirmed=unconfirmed))).cover(
                    **size
                )
            except NoCapacity:
                return admitted
            stack.enter_context(attempt.pop_all())
    return count


@pytest.mark.parametrize(
    ("greedy", "how"),
    [
        (32, {}),
        (100, {}),
        (32, {"body_bytes": LIMITS.http_body_bytes}),
        (32, {"body_bytes": 30_000}),
        (32, {"completions": LIMITS.http_answers}),
        (800, {"unconfirmed": True}),
    ],
)
def test_a_hundred_members_can_ask_poll_and_submit_whatever_others_hold(greedy, how):
    admission = Admission(LIMITS.http_people_requests)
    for _ in range(2):  # All is given back.
        with ExitStack() as stack:
            held = [hold(stack, admission, f"greedy {number}", 8, **how) for number in range(greedy)]
            assert held[0] > 0
            assert [hold(stack, admission, f"member {number}", 3) for number in range(100)] == [3] * 100


@pytest.mark.parametrize(("keys", "unconfirmed"), [(1, False), (50, True)])
def test_one_person_or_one_leaked_link_leaves_room_for_the_largest_request(keys, unconfirmed):
    admission = Admission(LIMITS.http_people_requests)
    with ExitStack() as stack:
        for number, body_bytes in product(range(keys), (2_500_000, 200_000, 100)):
            hold(stack, admission, str(number), 8, unconfirmed=unconfirmed, body_bytes=body_bytes)
        assert hold(stack, admission, "member", 2) == 2
        assert hold(stack, admission, "member", 1, body_bytes=LIMITS.http_body_bytes) == 1


def test_all_other_people_can_ask_once_beside_32_with_all_their_requests():
    admission = Admission(LIMITS.http_people_requests)
    with ExitStack() as stack:
        counts = [LIMITS.person_requests_open] * 32 + [1] * 968
        assert [hold(stack, admission, str(number), count) for number, count in enumerate(counts)] == counts


@pytest.mark.parametrize("body_bytes", [100, 8_000, 30_000, 200_000, LIMITS.http_body_bytes])
def test_all_bodies_of_one_size_together_have_at_most_ten_mib(body_bytes):
    admission = Admission(LIMITS.http_people_requests)
    with ExitStack() as stack:
        admitted = sum(hold(stack, admission, str(number), 8, body_bytes=body_bytes) for number in range(1000))
    assert 0 < admitted <= LIMITS.http_people_requests
    assert admitted * body_bytes <= 10 << 20


@pytest.mark.parametrize("large", [{"n": 128}, {"padding": "x" * 70_000}])
async def test_a_large_request_counts_several_times_and_the_gateways_keys_count_apart(large):
    model = Model(go_on=asyncio.Event())
    async with gateway(model, http_people_requests=72, http_requests=1, max_num_seqs=1000) as call:
        calls = [asyncio.create_task(call(COMPLETE, CHAT | large)) for _ in range(3)]
        (refused,), _ = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        assert refused.result()[0] == 429
        calls += [asyncio.create_task(call(COMPLETE, CHAT, key)) for key in (BEN, "operator")]
        await model.computes(2 * large.get("n", 1) + 2)
        model.go_on.set()
        assert sorted(status for status, _ in await asyncio.gather(*calls)) == [200, 200, 200, 200, 429]


async def test_one_persons_uploads_leave_room_for_those_of_others():
    def begin_upload(connection, key):
        head = f"POST /api/v1/documents/upload HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {key}\r\n"
        connection.sendall(f"{head}Content-Length: 9\r\nExpect: 100-continue\r\n\r\n".encode())

    statuses = []
    async with served(Model(), KEYED, calls=Orchestrator()) as address:
        with ExitStack() as stack:
            for key in (ANA, ANA, ANA, ANA, BEN):
                begin_upload(connection := stack.enter_context(closing(connect(address))), key)
                statuses.append(int((await read(connection)).split()[1]))
    assert statuses == [100, 100, 429, 429, 100]


async def test_a_tls_connection_takes_less_memory_than_a_request(tmp_path):
    files, writers = write_certificate(tmp_path), []
    client_tls = ssl.create_default_context(cafile=files[0])
    async with served(Model(), tls=tls_context(*files)) as address:
        tracemalloc.start()
        try:
            for _ in range(10):
                port = urlsplit(address).port
                writers.append(
                    (await asyncio.open_connection("127.0.0.1", port, ssl=client_tls, server_hostname="localhost"))[1]
                )
            both_ends_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        for writer in writers:
            writer.close()
            await writer.wait_closed()
    assert both_ends_bytes / len(writers) < 100_000
