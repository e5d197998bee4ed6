"""Flow control and liveness of a connection to a peer, without I/O.

Written bytes are queued here, in both operating systems, or in a router, and a keepalive waits behind all of them. So the bytes in flight
are limited to what the connection carries in a round trip and ``connection_queue_s`` more. Bandwidth and round trip are measured from
acknowledgments, as in BBR (Cardwell et al., "BBR: Congestion-Based Congestion Control", ACM Queue 2016): the bytes delivered between
sending a chunk and its acknowledgment, divided by that time.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from dcnr.base.limits import Limits
from dcnr.community.membership.liveness import Colour, Pulse
from dcnr.protocol.machine import Instant

_MIN_CHUNK_BYTES = 8 << 10
"""Least payload of one chunk: 0.07 s at 1 Mbit/s, and its frame adds less than 1 %."""
_CONNECTION_WAITED_S = 0.02
"""Delay beyond a round trip (and half of one at least) from which a chunk counts as queued. Processes add
milliseconds."""
_CONNECTION_WAITED_CHUNKS = 8
"""Surplus of queued chunks at which a connection counts as saturated. A single pause of a process delays one
acknowledgment."""
_DOWNLOAD_AHEAD_BYTES = 5 << 20
"""Written bytes of a download that may still be buffered, and so do not show the speed. gRPC allows 4 MiB
(measured)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Unacked:
    """A chunk that the peer will acknowledge. Offsets count all bytes that were sent on the connection."""

    end: int
    at: Instant
    delivered: int
    """Total bytes that the peer had acknowledged when this chunk was sent: the start of a bandwidth sample, as in BBR."""
    delivered_at: Instant
    """Time of the last acknowledgment before this chunk was sent, or of the end of an idle period: the start of a bandwidth sample."""


class ConnectionState:
    """Send window, bandwidth estimate and liveness at one end of a connection."""

    def __init__(self, limits: Limits, now: Instant) -> None:
        self.window_bytes = limits.connection_window_least_bytes
        """The send window: most bytes in flight."""
        self.bytes_per_s = 0.0
        """Estimated send bandwidth of the connection, from acknowledgments: it rises at once and falls slowly; 0 = not measured yet."""
        self.saturated = False
        """Whether this connection was ever the bottleneck: data queued at about the measured speed. Until then that is a lower bound."""
        self.round_trip_s = 0.0
        """The shortest measured round trip; 0 = none yet."""
        self._limits = limits
        self._pulse = Pulse(heard_at=now)
        self._ticked_at = now
        self._wrote_at = now
        self._sent = 0
        self._delivered = 0
        self._delivered_at = now
        self._unacked: deque[_Unacked] = deque()
        self._full_at = -1
        """Total bytes sent on the connection when its send window was last full. Only samples up to it may lower the bandwidth estimate."""
        self._waited = 0
        """Score for detecting a saturated connection: +1 per acknowledgment with a queueing delay, -1 per other one, never below 0."""
        self._ping = 0
        self._pinged_at = Instant(now - limits.round_trip_interval_s)

    # --- liveness ----------------------------------------------------------------------------------------

    def heard(self, now: Instant) -> None:
        """Record that anything has arrived from the peer."""
        self._pulse.heard(now, self._limits)

    def wrote(self, now: Instant) -> None:
        """Record a write, which serves as a keepalive for the peer."""
        self._wrote_at = now

    def tick(self, now: Instant) -> tuple[bool, str]:
        """Returns whether a keepalive is due, and why the peer counts as lost, or ''. Call it every ``heartbeat_interval_s``."""
        interval_s = self._limits.heartbeat_interval_s
        gap_s, self._ticked_at = now - self._ticked_at, now
        if gap_s > 2 * interval_s:
            # This process was paused, and messages from that time have not been read yet.
            self._pulse.shift(gap_s, now)
        due = now - self._wrote_at > 0.9 * interval_s
        if self._pulse.colour(now, self._limits) is Colour.RED:
            return due, f"the peer was silent for {now - self._pulse.heard_at:.1f} s"
        return due, ""

    # --- round trips ---------------------------------------------------------------------------------------

    def next_ping(self, now: Instant) -> int:
        """Returns the number of a new ping, which the peer echoes at once; 0 = none is due."""
        if now - self._pinged_at < self._limits.round_trip_interval_s:
            return 0
        self._pinged_at, self._ping = now, self._ping + 1
        return self._ping

    def ping_echoed(self, now: Instant, ping: int) -> None:
        """Record the echo of a ping as a round-trip sample."""
        if ping == self._ping:
            took_s = now - self._pinged_at
            self.round_trip_s = min(self.round_trip_s or took_s, took_s)

    # --- bytes in flight -----------------------------------------------------------------------------------

    @property
    def piece_bytes(self) -> int:
        """Size of the chunks in which large messages are sent: small relative to the send window, so that urgent ones do not wait long."""
        return min(max(self.window_bytes // 8, _MIN_CHUNK_BYTES), self._limits.chunk_bytes)

    def has_room(self) -> bool:
        """Whether the window has room for another piece. If not, an acknowledgment makes room."""
        in_flight = self._sent - self._delivered
        # If no acknowledgment is due, the next piece requests one, because the window may have shrunk since the last one.
        if not self._unacked or in_flight + self.piece_bytes <= self.window_bytes:
            return True
        self._full_at = self._sent
        return False

    def sent(self, now: Instant, size: int, *, ask: bool = True) -> bool:
        """Record a sent piece of ``size`` bytes. Returns whether the peer should acknowledge it, which is never so without ``ask``."""
        if self._sent == self._delivered:
            self._delivered_at = now  # The connection was idle, which does not mean that it is slow.
        self._sent += size
        if not ask:
            return False
        asked = self._unacked[-1].end if self._unacked else self._delivered
        if self._sent - asked < self.window_bytes // 8:
            return False
        self._unacked.append(
            _Unacked(end=self._sent, at=now, delivered=self._delivered, delivered_at=self._delivered_at)
        )
        return True

    def lost(self, size: int) -> None:
        """Remove ``size`` bytes that the peer will never acknowledge from the bytes in flight, without affecting the bandwidth estimate."""
        if size > 0:
            self._sent = max(self._sent - size, self._delivered)
            self._unacked.clear()

    def arrived(self, now: Instant, total: int) -> None:
        """Process an acknowledgment of ``total`` bytes since the start of the connection, and update the estimates and the window."""
        if total <= self._delivered:
            return
        self._delivered, self._delivered_at = min(total, self._sent), now
        newest: _Unacked | None = None
        while self._unacked and self._unacked[0].end <= self._delivered:
            newest = self._unacked.popleft()
        if newest is None or now <= newest.at:
            return
        took_s = now - newest.at
        self.round_trip_s = min(self.round_trip_s or took_s, took_s)
        rate = (self._delivered - newest.delivered) / (now - newest.delivered_at)
        if rate > self.bytes_per_s:
            self.bytes_per_s = rate
        elif self._full_at >= newest.end:
            # An application-limited sample does not show the bandwidth, so only a full window can lower the estimate. It falls slowly,
            # because acknowledgments also wait behind the peer's own data.
            self.bytes_per_s += (rate - self.bytes_per_s) / 8
        # A busy CPU delays acknowledgments too, but then the rate is far below the best one.
        late = took_s - self.round_trip_s >= max(_CONNECTION_WAITED_S, self.round_trip_s / 2)
        self._waited = max(0, self._waited + (1 if late and 3 * rate >= self.bytes_per_s else -1))
        self.saturated |= self._waited >= _CONNECTION_WAITED_CHUNKS
        window = self.bytes_per_s * (self.round_trip_s + self._limits.connection_queue_s)
        least, most = self._limits.connection_window_least_bytes, self._limits.connection_window_most_bytes
        self.window_bytes = int(min(max(window, least), most))


class PieceSizer:
    """Chooses the message sizes of a download without acknowledgments.

    A reader only notices complete messages, so on a slow connection they must be small. On a fast one large ones cost less. The speed is
    known within limits: of the bytes that were written, at most ``_DOWNLOAD_AHEAD_BYTES`` have not arrived.
    """

    def __init__(self, limits: Limits, now: Instant) -> None:
        self._limits = limits
        self._size = float(limits.download_piece_bytes)
        self._since = now
        self._written = 0

    def next_bytes(self, now: Instant) -> int:
        """Returns the size of the piece to write now, which the connection carries in an eighth of ``connection_queue_s``."""
        limits = self._limits
        took_s, ahead = now - self._since, _DOWNLOAD_AHEAD_BYTES
        if took_s > 0:
            part = limits.connection_queue_s / 8 / took_s
            self._size = min(max(self._size, (self._written - ahead) * part), (self._written + ahead) * part)
        if self._written >= 2 * ahead:
            self._since, self._written = now, 0  # The speed may change.
        size = int(min(max(self._size, limits.download_piece_bytes), limits.object_chunk_bytes))
        self._written += size
        return size
