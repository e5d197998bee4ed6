"""The line to a peer: whether the peer is alive, and how many bytes may be in transfer.

Written bytes are queued here, in both operating systems, or in a router. A sign of life must wait until the line has carried all
of them. So the bytes in transfer are limited to what the line carries in a round trip and ``line_queue_s`` more. Both are measured
from the receiver's answers, as in BBR (Cardwell et al., "BBR: Congestion-Based Congestion Control", ACM Queue 2016): the bytes
delivered between sending a chunk and learning of its arrival, divided by that time.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from dcnr.config import Limits
from dcnr.machine import Instant
from dcnr.membership.liveness import Colour, Pulse


@dataclass(frozen=True, slots=True, kw_only=True)
class _Asked:
    """A chunk whose arrival the peer will answer. Offsets count all bytes that were sent on the line."""

    end: int
    at: Instant
    delivered: int
    """Bytes that were known to have arrived when the chunk was sent."""
    delivered_at: Instant
    """When that became known."""


class Line:
    """One end of a line. ``answers``: the peer sends signs of life and answers chunks. A peer of an older version does neither. It
    never counts as silent, and the transport limits the bytes in transfer."""

    def __init__(self, limits: Limits, now: Instant, *, answers: bool) -> None:
        self.answers = answers
        self.window_bytes = limits.line_window_least_bytes
        """Largest number of bytes in transfer."""
        self.bytes_per_s = 0.0
        """The last measured speed; 0 = not measured yet."""
        self.saturated = False
        """Whether chunks have queued on the line at about that speed. Until then, it is only a lower bound."""
        self.round_trip_s = 0.0
        """The shortest measured round trip; 0 = none yet."""
        self._limits = limits
        self._pulse = Pulse(heard_at=now)
        self._looked_at = now
        self._wrote_at = now
        self._sent = 0
        self._delivered = 0
        self._delivered_at = now
        self._asked: deque[_Asked] = deque()
        self._full_at = -1
        """Bytes that had been sent when the limit was last reached."""
        self._waited = 0
        """How many more of the recent chunks have waited on the line than not."""
        self._question = 0
        self._asked_at = Instant(now - limits.round_trip_interval_s)

    # --- liveness ----------------------------------------------------------------------------------------

    def heard(self, now: Instant) -> None:
        """Called when anything has arrived from the peer."""
        self._pulse.heard(now, self._limits)

    def wrote(self, now: Instant) -> None:
        """Called when something was written, which is a sign of life for the peer."""
        self._wrote_at = now

    def look(self, now: Instant) -> tuple[bool, str]:
        """Call this every ``heartbeat_interval_s``. Returns whether a sign of life is due, and why the peer counts as lost, or ''."""
        interval_s = self._limits.heartbeat_interval_s
        gap_s, self._looked_at = now - self._looked_at, now
        if gap_s > 2 * interval_s:
            # This process was paused, and messages from that time have not been read yet.
            self._pulse.shift(gap_s, now)
        due = self.answers and now - self._wrote_at > 0.9 * interval_s
        if self.answers and self._pulse.colour(now, self._limits) is Colour.RED:
            return due, f"the peer was silent for {now - self._pulse.heard_at:.1f} s"
        return due, ""

    # --- round trips ---------------------------------------------------------------------------------------

    def question(self, now: Instant) -> int:
        """A number that the peer shall repeat at once; 0 = the last one is not old yet."""
        if not self.answers or now - self._asked_at < self._limits.round_trip_interval_s:
            return 0
        self._asked_at, self._question = now, self._question + 1
        return self._question

    def answered(self, now: Instant, question: int) -> None:
        """The peer has repeated a number."""
        if question == self._question:
            took_s = now - self._asked_at
            self.round_trip_s = min(self.round_trip_s or took_s, took_s)

    # --- bytes in transfer ---------------------------------------------------------------------------------

    @property
    def piece_bytes(self) -> int:
        """Size of a piece: small compared with the window, so that urgent messages do not wait long."""
        if not self.answers:
            return self._limits.chunk_bytes
        return min(max(self.window_bytes // 8, self._limits.chunk_least_bytes), self._limits.chunk_bytes)

    def has_room(self) -> bool:
        """Whether another piece may be sent. If not, it may be sent after an answer."""
        on_its_way = self._sent - self._delivered
        # If no answer is due, the next piece requests one, because the window may have shrunk since the last one.
        if not self.answers or not self._asked or on_its_way + self.piece_bytes <= self.window_bytes:
            return True
        self._full_at = self._sent
        return False

    def sent(self, now: Instant, size: int, *, ask: bool = True) -> bool:
        """Called when a piece of ``size`` bytes is sent. Returns whether the peer should answer it, which it need not do without
        ``ask``."""
        if self._sent == self._delivered:
            self._delivered_at = now  # The line was idle, which does not mean that it is slow.
        self._sent += size
        if not (self.answers and ask):
            return False
        asked = self._asked[-1].end if self._asked else self._delivered
        if self._sent - asked < self.window_bytes // 8:
            return False
        self._asked.append(_Asked(end=self._sent, at=now, delivered=self._delivered, delivered_at=self._delivered_at))
        return True

    def lost(self, size: int) -> None:
        """The arrival of so many bytes will never be answered. They say nothing of the speed."""
        if size > 0:
            self._sent = max(self._sent - size, self._delivered)
            self._asked.clear()

    def arrived(self, now: Instant, total: int) -> None:
        """The peer has read ``total`` bytes of pieces since the start of the line."""
        if total <= self._delivered:
            return
        self._delivered, self._delivered_at = min(total, self._sent), now
        newest: _Asked | None = None
        while self._asked and self._asked[0].end <= self._delivered:
            newest = self._asked.popleft()
        if newest is None or now <= newest.at:
            return
        took_s = now - newest.at
        self.round_trip_s = min(self.round_trip_s or took_s, took_s)
        rate = (self._delivered - newest.delivered) / (now - newest.delivered_at)
        if rate > self.bytes_per_s:
            self.bytes_per_s = rate
        elif self._full_at >= newest.end:
            # With little traffic the measurement does not show the speed of the line, so only a full line can become slower. This
            # is applied slowly, because answers also wait behind the peer's own data.
            self.bytes_per_s += (rate - self.bytes_per_s) / 8
        # A busy processor delays answers too, but then the rate is far below the best one.
        late = took_s - self.round_trip_s >= max(self._limits.line_waited_s, self.round_trip_s / 2)
        self._waited = max(0, self._waited + (1 if late and 3 * rate >= self.bytes_per_s else -1))
        self.saturated |= self._waited >= self._limits.line_waited_chunks
        window = self.bytes_per_s * (self.round_trip_s + self._limits.line_queue_s)
        least, most = self._limits.line_window_least_bytes, self._limits.line_window_most_bytes
        self.window_bytes = int(min(max(window, least), most))


class Pieces:
    """Sizes of the messages of a download, for which the sender gets no answers.

    A reader only notices complete messages, so on a slow line they must be small. On a fast line large ones cost less. The speed
    is known within limits: of the bytes that were written, at most ``download_ahead_bytes`` have not arrived.
    """

    def __init__(self, limits: Limits, now: Instant) -> None:
        self._limits = limits
        self._size = float(limits.download_piece_bytes)
        self._since = now
        self._written = 0

    def next_bytes(self, now: Instant) -> int:
        """The size of the piece that is written now. The line carries it in an eighth of ``line_queue_s``."""
        limits = self._limits
        took_s, ahead = now - self._since, limits.download_ahead_bytes
        if took_s > 0:
            part = limits.line_queue_s / 8 / took_s
            self._size = min(max(self._size, (self._written - ahead) * part), (self._written + ahead) * part)
        if self._written >= 2 * ahead:
            self._since, self._written = now, 0  # The speed may change.
        size = int(min(max(self._size, limits.download_piece_bytes), limits.object_chunk_bytes))
        self._written += size
        return size
