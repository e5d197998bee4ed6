"""Commit-reveal draws that pick who is audited. All orchestrators draw for every interval, so one honest one is enough::

    community/intervals/<id>/receipts.json       the receipts of an interval, until it is settled
    community/intervals/<id>/<orchestrator>      a draw for it
    community/draws/<orchestrator>/<boot>/<n>    the same draw, and the commitment to the secret of the next one
    .../<n>.answers                              what the auditors have signed; the newest of both are kept

The owner of the session audits everybody who was drawn by anybody.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Iterable

from dcnr.community.membership.identity import is_signed, sign
from dcnr.community.trust.draws import DRAW, Draw, commitment
from dcnr.community.trust.intervals import IntervalReceipts
from dcnr.errors import ProtocolError
from dcnr.ids import Sha256
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.effects import Effects
from dcnr.protocol.machine import StoreDelete
from dcnr.protocol.machine.flow import Asked
from dcnr.protocol.messages import Signed
from dcnr.protocol.session.log import signed_from_json, signed_to_json

_INTERVALS = "community/intervals/"
_RECEIPTS = "receipts.json"
_DRAWS_KEPT = 10_000
"""Audit draws (random choices of whom to audit) and verdicts that the store keeps per orchestrator start: a few days, 2
KB each."""
_DRAW_PATIENCE_S = 3.0
"""How long a session's owner waits for the other orchestrators' random choices of whom to audit. Audits come later
anyway."""


class AuditDraws:
    """This orchestrator's part in the lottery that selects hosts for audits. ``others``: whether other orchestrators are alive."""

    def __init__(self, effects: Effects, others: Callable[[], bool]) -> None:
        self._effects = effects
        self._others = others
        self._secret = ""
        """The secret for the next round of the audit lottery, whose hash this orchestrator has published; empty = none yet."""
        self._count = 0
        self._waiting: deque[tuple[Sha256, Callable[[Draw], None]]] = deque()
        self._drawing = False
        self._own: dict[Sha256, str] = {}
        """Store key of this orchestrator's lottery draw for each of its own step ranges whose audits are not over, by receipts' hash."""
        self._drawn: set[Sha256] = set()
        """Hashes of other orchestrators' stored receipts for which this one has already made its draw in the audit lottery."""

    def begin(self) -> None:
        """Joins the audit lottery: commits to a first secret, and starts polling for receipts that other orchestrators store."""
        self._draw(Sha256("")).ask(lambda draw: None)
        self._look_for_intervals()

    async def draw(self, receipts: IntervalReceipts) -> tuple[Draw, ...]:
        """Stores the receipts of a range of steps, and returns the audit lottery's draws of all orchestrators that answer in time."""
        id = receipts.id
        self._own[id] = ""
        await self._effects.write(f"{_INTERVALS}{id}/{_RECEIPTS}", receipts.to_bytes())
        own = await self._draw(id)
        if not self._others():
            return (own,)
        await self._effects.pause(_DRAW_PATIENCE_S)
        return (own, *await self._drawn_by_others(id))

    def over(self, receipts: IntervalReceipts, answers: Iterable[Signed]) -> None:
        """Deletes the stored receipts of a step range whose audits are over, and stores its auditors' (``answers``) beside the draw."""
        id, effects = receipts.id, self._effects
        key = self._own.pop(id, "")  # It is missing if this orchestrator has taken the session over again meanwhile.
        if key and (signed := [signed_to_json(answer) for answer in answers]):
            effects.flows.start(effects.write(f"{key}.answers", json_bytes(signed)))
        effects.out.append(StoreDelete(keys=(f"{_INTERVALS}{id}/{_RECEIPTS}",)))
        if self._others():
            effects.flows.start(self._delete(id))

    async def _delete(self, interval: Sha256) -> None:
        """Deletes all orchestrators' audit lottery draws for a range of steps from the store."""
        if keys := await self._effects.listed_once(f"{_INTERVALS}{interval}/"):
            self._effects.out.append(StoreDelete(keys=keys))

    # --- own draws ------------------------------------------------------------------------------------------

    def _draw(self, interval: Sha256) -> Asked[Draw]:
        """Queues a draw of the audit lottery. Draws are serialized, because each reveals the secret to which the previous one committed."""

        def ask(then: Callable[[Draw], None]) -> None:
            self._waiting.append((interval, then))
            if not self._drawing:
                self._drawing = True
                self._effects.flows.start(self._draw_all())

        return Asked(ask)

    async def _draw_all(self) -> None:
        effects = self._effects
        while self._waiting:
            interval, then = self._waiting.popleft()
            following = effects.draw_key()
            draw = Draw(interval=interval, secret=self._secret, next=commitment(following))
            key = self._key(self._count)
            if interval in self._own:
                self._own[interval] = key
            if self._count >= _DRAWS_KEPT:
                old = self._key(self._count - _DRAWS_KEPT)
                effects.out.append(StoreDelete(keys=(old, f"{old}.answers")))
            await effects.write(key, self._sealed(draw))
            self._secret, self._count = following, self._count + 1
            then(draw)
        self._drawing = False

    def _key(self, number: int) -> str:
        author = self._effects.author
        return f"community/draws/{author.peer}/{author.incarnation.boot:020d}/{number:020d}"

    # --- draws of others ------------------------------------------------------------------------------------

    def _look_for_intervals(self) -> None:
        """Makes audit lottery draws for the receipts that other orchestrators have stored, now and every few seconds."""
        if self._others() and not self._effects.pace.idle:
            self._effects.flows.start(self._draw_for_others())
        self._effects.after(self._effects.limits.draw_look_s, self._look_for_intervals)

    async def _draw_for_others(self) -> None:
        keys = await self._effects.listed_once(_INTERVALS)
        if keys is None:
            return
        names = [key.removeprefix(_INTERVALS).partition("/") for key in keys]
        stored = {Sha256(id) for id, _, name in names if name == _RECEIPTS}
        self._drawn &= stored
        for id in sorted(stored - self._drawn - self._own.keys()):
            self._drawn.add(id)
            self._effects.flows.start(self._publish(id))

    async def _publish(self, interval: Sha256) -> None:
        draw = await self._draw(interval)
        await self._effects.write(f"{_INTERVALS}{interval}/{self._effects.author.peer}", self._sealed(draw))

    def _sealed(self, draw: Draw) -> bytes:
        assert self._effects.signer is not None
        return json_bytes(signed_to_json(sign(self._effects.signer, DRAW, draw.to_bytes())))

    async def _drawn_by_others(self, interval: Sha256) -> list[Draw]:
        """Reads the audit lottery draws that other orchestrators have made for a step range of this one."""
        prefix = f"{_INTERVALS}{interval}/"
        draws: list[Draw] = []
        for key in await self._effects.listed_once(prefix) or ():
            if key != f"{prefix}{_RECEIPTS}":
                data = await self._effects.read(key)
                if (draw := self._verified(data or b"", interval)) is not None:
                    draws.append(draw)
        return draws

    def _verified(self, data: bytes, interval: Sha256) -> Draw | None:
        """Parses a stored audit lottery draw; ``None`` unless an orchestrator of the charter has signed it for these receipts."""
        community = self._effects.community
        assert community is not None
        try:
            signed = signed_from_json(json.loads(data))
            draw = Draw.from_bytes(signed.body)
        except (ValueError, TypeError, RecursionError, ProtocolError):
            return None
        known = signed.key.hex() in community.orchestrators and is_signed(signed, DRAW, community.verify)
        return draw if known and draw.interval == interval else None
