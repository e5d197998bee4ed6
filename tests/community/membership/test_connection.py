"""A line in virtual time: what is on its way, how long a sign of life waits behind it, and who is given up."""

from __future__ import annotations

import heapq
import itertools
import random
from collections.abc import Callable

import pytest

from dcnr.base.limits import Limits
from dcnr.community.membership.connection import ConnectionState, PieceSizer
from dcnr.protocol.machine import Instant

LIMITS = Limits()


class Way:
    """One direction of a line: ``bytes_per_s``, and a delay after that."""

    def __init__(self, bytes_per_s: float, delay_s: float) -> None:
        self.bytes_per_s = bytes_per_s
        self.delay_s = delay_s
        self.free_at = 0.0

    def arrival(self, now: float, size: int) -> float:
        """When the last of ``size`` bytes that are written now arrives."""
        self.free_at = max(self.free_at, now) + size / self.bytes_per_s
        return self.free_at + self.delay_s


class Transfer:
    """Sends as much as the line allows, one way or both, and asks at every moment how long a sign of life would take."""

    def __init__(self, bytes_per_s: float, delay_s: float, *, both: bool = False) -> None:
        self.now = 0.0
        self.ways = [Way(bytes_per_s, delay_s), Way(bytes_per_s, delay_s)]
        self.lines = [ConnectionState(LIMITS, Instant(0.0)) for _ in self.ways]
        self.senders = (0, 1) if both else (0,)
        self.arrived = [0, 0]
        self.longest_wait_s = 0.0
        self._numbers = itertools.count()
        self._events: list[tuple[float, int, Callable[[], None]]] = []

    def run(self, until_s: float) -> None:
        for end in self.senders:
            self._send(end)
        while self._events and self._events[0][0] <= until_s:
            self.now, _, event = heapq.heappop(self._events)
            event()

    def _at(self, when: float, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (when, next(self._numbers), event))

    def _send(self, end: int) -> None:
        line, way = self.lines[end], self.ways[end]
        while line.has_room():
            size = line.piece_bytes
            ask = line.sent(Instant(self.now), size)
            self._at(way.arrival(self.now, size), lambda size=size, ask=ask: self._arrive(end, size, ask))  # type: ignore[misc]
        self.longest_wait_s = max(self.longest_wait_s, way.free_at + way.delay_s - self.now)

    def _arrive(self, end: int, size: int, ask: bool) -> None:
        self.arrived[end] += size
        if ask:
            total = self.arrived[end]
            self._at(self.ways[1 - end].arrival(self.now, 20), lambda: self._answer(end, total))

    def _answer(self, end: int, total: int) -> None:
        self.lines[end].arrived(Instant(self.now), total)
        self._send(end)


@pytest.mark.parametrize(("both", "share"), [(False, 0.95), (True, 0.65)])
@pytest.mark.parametrize("delay_s", [0.001, 0.05, 0.1, 0.3])
@pytest.mark.parametrize("bytes_per_s", [125e3, 1e6, 12.5e6, 50e6])
def test_a_line_is_full_and_a_sign_of_life_waits_for_little(
    bytes_per_s: float, delay_s: float, both: bool, share: float
) -> None:
    """Where both ends send, answers wait behind the other one's bytes, and the line is not quite full."""
    transfer = Transfer(bytes_per_s, delay_s, both=both)
    transfer.run(10.0)
    before = list(transfer.arrived)
    transfer.run(20.0)
    for end in transfer.senders:
        assert transfer.arrived[end] - before[end] > share * 10 * bytes_per_s
    assert transfer.longest_wait_s < 0.75 + delay_s


@pytest.mark.parametrize("delay_s", [0.001, 0.1])
@pytest.mark.parametrize("bytes_per_s", [125e3, 12.5e6])
def test_a_full_line_knows_its_speed(bytes_per_s: float, delay_s: float) -> None:
    transfer = Transfer(bytes_per_s, delay_s)
    transfer.run(5.0)
    assert transfer.lines[0].saturated
    assert transfer.lines[0].bytes_per_s == pytest.approx(bytes_per_s, rel=0.1)


@pytest.mark.parametrize(("round_trip_s", "pause_s"), [(0.1, 0.0), (0.001, 0.1)], ids=["far", "busy processor"])
def test_late_answers_alone_do_not_make_a_line_saturated(round_trip_s: float, pause_s: float) -> None:
    line, draw = ConnectionState(LIMITS, Instant(0.0)), random.Random(0)
    for number in range(500):
        line.sent(Instant(number), 4 << 20)
        line.arrived(Instant(number + round_trip_s + pause_s * draw.random()), (number + 1) * (4 << 20))
    assert line.bytes_per_s > 0
    assert not line.saturated


def test_a_line_that_becomes_slower_is_noticed() -> None:
    transfer = Transfer(12.5e6, 0.05)
    transfer.run(5.0)
    before = transfer.lines[0].window_bytes
    transfer.ways[0].bytes_per_s = 125e3
    transfer.run(120.0)
    transfer.longest_wait_s = 0.0
    transfer.run(130.0)
    assert transfer.lines[0].window_bytes < before / 20
    assert transfer.longest_wait_s < 1.0


def test_little_that_is_sent_does_not_make_a_line_slow() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    total = 0
    for number in range(100):
        size = 60_000 if number < 10 else 9_000
        now = float(number)
        assert line.has_room()
        line.sent(Instant(now), size)
        total += size
        line.arrived(Instant(now + 0.1), total)
    assert line.bytes_per_s == pytest.approx(600_000)


def test_a_window_that_shrinks_below_what_nobody_answers_leaves_no_line_waiting() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    line.sent(Instant(0.0), 8192)
    line.arrived(Instant(0.001), 8192)
    assert line.window_bytes > 1 << 20
    assert not line.sent(Instant(1.0), 200_000)
    line.window_bytes = LIMITS.connection_window_least_bytes
    assert line.has_room()
    assert line.sent(Instant(1.0), line.piece_bytes)
    assert not line.has_room()


def test_a_peer_cannot_acknowledge_more_than_was_sent() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    line.sent(Instant(0.0), 10_000)
    line.arrived(Instant(0.1), 1 << 60)
    assert line.window_bytes <= 10 * 10_000 * (0.1 + LIMITS.connection_queue_s) + LIMITS.connection_window_least_bytes


# --- liveness --------------------------------------------------------------------------------------------


def given_up_at(line: ConnectionState, since: float) -> float:
    """Looks twice a second until the peer is given up."""
    for tick in range(1, 1000):
        now = since + tick * LIMITS.heartbeat_interval_s
        if line.tick(Instant(now))[1]:
            return now - since
    return float("inf")


def test_a_silent_peer_is_given_up() -> None:
    assert given_up_at(ConnectionState(LIMITS, Instant(0.0)), 0.0) < LIMITS.red_after_s + 1


def test_patience_grows_with_the_silences_of_the_line_and_shrinks_again() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    now = 0.0
    for _ in range(5):
        for _ in range(8):
            now += 0.5
            assert not line.tick(Instant(now))[1]
        line.heard(Instant(now))
    assert given_up_at(line, now) == pytest.approx(8.5)
    for _ in range(200):
        now += 0.5
        line.tick(Instant(now))
        line.heard(Instant(now))
    assert given_up_at(line, now) < LIMITS.red_after_s + 1


def test_a_process_that_was_paused_gives_nobody_up() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    line.tick(Instant(0.5))
    assert line.tick(Instant(60.0)) == (True, "")


def test_a_message_read_before_the_first_look_after_a_pause_counts_from_when_it_was_read() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    line.tick(Instant(0.5))
    line.heard(Instant(60.5))
    assert line.tick(Instant(60.5)) == (True, "")
    assert given_up_at(line, 60.5) < LIMITS.red_after_s + 1


def test_a_message_after_a_pause_does_not_make_the_line_seem_slow() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    line.tick(Instant(0.5))
    line.heard(Instant(60.5))
    line.tick(Instant(60.5))
    line.heard(Instant(61.0))
    assert given_up_at(line, 61.0) < LIMITS.red_after_s + 1


def test_a_sign_of_life_is_due_where_nothing_else_was_written() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    assert line.tick(Instant(0.5))[0]
    line.wrote(Instant(0.6))
    assert not line.tick(Instant(1.0))[0]
    assert line.tick(Instant(1.5))[0]


# --- downloads ---------------------------------------------------------------------------------------------


def download(pieces: PieceSizer, bytes_per_s: float, size: int, begin_s: float = 0.0) -> tuple[float, list[float]]:
    """Write ``size`` bytes as the transport allows: 4 MiB ahead of the line. The end, and how long the line carries each piece."""
    written, took = 0, []
    while written < size:
        now = begin_s + max(written - (4 << 20), 0) / bytes_per_s + written / 1e9
        took.append(pieces.next_bytes(Instant(now)) / bytes_per_s)
        written += int(took[-1] * bytes_per_s)
    return begin_s + size / bytes_per_s, took


@pytest.mark.parametrize("megabits", [0.1, 1, 10, 100, 1000])
def test_a_piece_of_a_download_takes_little_time_and_a_fast_line_has_few(megabits: float) -> None:
    speed = megabits * 125_000
    _, took = download(PieceSizer(LIMITS, Instant(0.0)), speed, 100 << 20)
    assert max(took) <= max(LIMITS.download_piece_bytes / speed, LIMITS.connection_queue_s / 4)
    if megabits >= 100:
        assert len(took) < 600


def test_pieces_shrink_when_the_line_becomes_slow() -> None:
    pieces = PieceSizer(LIMITS, Instant(0.0))
    end, took = download(pieces, 125e6, 100 << 20)
    assert took[-1] * 125e6 == pytest.approx(LIMITS.object_chunk_bytes, abs=1)
    _, took = download(pieces, 125e3, 20 << 20, end)
    assert took[-1] * 125e3 == pytest.approx(LIMITS.download_piece_bytes, abs=1)


def test_a_round_trip_is_measured_now_and_then_and_the_shortest_counts() -> None:
    line = ConnectionState(LIMITS, Instant(0.0))
    took_s = iter((0.3, 0.1, 0.2))
    for now in range(35):
        if question := line.next_ping(Instant(now)):
            line.ping_echoed(Instant(now + 0.01), question - 1)  # A late answer to an older question.
            line.ping_echoed(Instant(now + next(took_s, 0.0)), question)
            if now == 20:
                assert line.round_trip_s == pytest.approx(0.1)
    assert next(took_s, None) is None, "every ten seconds"
