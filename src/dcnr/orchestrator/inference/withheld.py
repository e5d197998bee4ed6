"""Withholds the findings about a ballot's responses until its vote has ended, because evidence tells which model gives which answer.

::

    community/ledger/withheld/<vote>.<peer>.<response>.distrust    the PNode stays distrusted while the vote runs
    community/ledger/withheld/<vote>.<peer>.proven.evidence        one piece of evidence, with the size of its weights

Every orchestrator lists the keys with the ledger, and no request reads them. Older versions ignore and mirror them.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping

from dcnr.errors import ProtocolError, Unavailable
from dcnr.flow import Flow
from dcnr.ids import PeerId
from dcnr.json_documents import parsing
from dcnr.machine import StoreDelete
from dcnr.model.graph import json_bytes
from dcnr.orchestrator.community.distrust import Distrust
from dcnr.orchestrator.community.ledger import StoredLedger
from dcnr.orchestrator.effects import Effects
from dcnr.people.votes import Votes
from dcnr.trust.responses import WrongResponse

PREFIX = "community/ledger/withheld/"
_VOTE_DIGITS_MOST = 9


def is_vote_number(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) <= _VOTE_DIGITS_MOST


def _parse(key: str) -> tuple[int, PeerId, str] | None:
    """Returns the vote, the PNode and the response that a store key names; ``None`` = it is another kind of key."""
    match key.removeprefix(PREFIX).split("."):
        case [vote, peer, response, "distrust" | "evidence"] if is_vote_number(vote):
            return int(vote), PeerId(peer), response
    return None


def _key(vote: str, peer: PeerId, response: str, kind: str) -> str:
    return f"{PREFIX}{vote}.{peer}.{response:.32}.{kind}"


def renew_distrust(effects: Effects, distrust: Distrust, keys: Iterable[str]) -> None:
    """Passes the ledger's keys to ``distrust``, which lets replicas be placed, after renewing it for the PNodes with withheld findings."""
    keys = list(keys)
    if findings := list(filter(None, map(_parse, keys))):
        distrust.take(keys)
    for _, peer, response in findings:
        expiring = effects.nodes.distrusted_s(peer) < effects.limits.quarantine_first_s / 2
        if expiring and not distrust.is_cleared(peer, response):  # The listing may be older than the withdrawal.
            effects.flows.start(distrust.begin(peer, response))
    distrust.ledger_read(keys)


class WithheldFindings:
    """The withheld findings in the store. ``publish`` quarantines a PNode, given the evidence and the size of its weights."""

    def __init__(
        self,
        effects: Effects,
        distrust: Distrust,
        ledger: StoredLedger,
        read_votes: Callable[[], Flow[Votes]],
        publish: Callable[[WrongResponse, int], object],
    ) -> None:
        self._effects, self._distrust, self._ledger = effects, distrust, ledger
        self._read_votes, self._publish = read_votes, publish
        self._releasing = False

    async def exclude(self, vote: str, peer: PeerId, response: str) -> None:
        await self._effects.write(_key(vote, peer, response, "distrust"), b"{}")

    def readmit(self, vote: str, peer: PeerId, response: str) -> None:
        self._effects.out.append(StoreDelete(keys=(_key(vote, peer, response, "distrust"),)))

    async def keep(self, vote: str, evidence: WrongResponse, size_bytes: int) -> None:
        data = json_bytes([json.loads(evidence.to_bytes()), size_bytes])
        await self._effects.write(_key(vote, evidence.accused, "proven", "evidence"), data)

    def ledger_read(self, keys: Iterable[str]) -> None:
        """Renews the distrust of the PNodes with findings, and releases the findings of ended votes."""
        keys = list(keys)
        renew_distrust(self._effects, self._distrust, keys)
        findings = {key: parsed for key in keys if (parsed := _parse(key))}
        if findings and not self._releasing:
            self._effects.flows.start(self._release(findings))

    async def _release(self, findings: Mapping[str, tuple[int, PeerId, str]]) -> None:
        self._releasing = True
        try:
            running = (await self._read_votes()).running
            for key, (vote, _, _) in findings.items():
                if running is None or running.number != vote:
                    if key.endswith(".evidence"):
                        await self._publish_stored(key)
                    self._effects.out.append(StoreDelete(keys=(key,)))
        except Unavailable:
            pass  # The keys are listed again with the ledger.
        self._releasing = False

    async def _publish_stored(self, key: str) -> None:
        if (data := await self._effects.read(key)) is None:
            return
        try:
            with parsing("withheld evidence"):
                value, size = json.loads(data)
                evidence, size_bytes = WrongResponse.from_json(value), int(size)
            evidence.check(self._effects.verify)
        except ProtocolError as error:
            self._effects.emit("evidence_refused", None, {"peer": key.split(".")[1], "reason": str(error)})
            return
        self._publish(evidence, size_bytes)
        while self._ledger.has_unwritten_failure:
            await self._effects.pause(self._effects.limits.store_retry_s)
