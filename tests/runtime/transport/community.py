"""A community in one process: its charter, and hubs of its members that speak TLS over loopback."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from dcnr.community.membership.community import Community, admit
from dcnr.community.membership.identity import RECORD, PeerRecord, peer_of, sign
from dcnr.community.trust.charter import Charter, Charters, id_of
from dcnr.ids import Incarnation
from dcnr.runtime.driver.keys import PrivateKey, open_certificate, verify
from dcnr.runtime.home.charter_files import open_envelope, seal
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.dial_back import DialBack
from dcnr.runtime.transport.grpc.server import serve
from dcnr.runtime.transport.grpc.tunnels import Tunnels
from tests.runtime.transport.peers import DEADLINE_S, Peer

GOVERNOR, ORCHESTRATOR, PRODUCER, STRANGER = (PrivateKey(bytes([n]) * 32) for n in range(1, 5))
CHARTER = Charter(
    name="test",
    keys=(GOVERNOR.key.hex(),),
    orchestrators=(ORCHESTRATOR.key.hex(),),
    producers=(PRODUCER.key.hex(),),
)


def community(charter: Charter = CHARTER) -> Community:
    charters = Charters(id_of(charter.to_bytes()), open_envelope)
    charters.offer((seal(charter.to_bytes(), GOVERNOR),))
    return Community(charters, verify)


class Member(Peer):
    """A :class:`Peer` of a community. ``admitted``: it has the admission of the orchestrator."""

    def __init__(
        self,
        folder: Path,
        key: PrivateKey,
        *,
        role: str = "pnode",
        admitted: bool = True,
        in_: Community | None = None,
        relay: bool = False,
        http_proxy: str = "",
        environment: Mapping[str, str] | None = None,
        commands: str = "",
        answers: Any = None,
        listen: str = "127.0.0.1:0",
        snapshots: Any = None,
    ) -> None:
        super().__init__("x", relay=relay)
        self._options = {"commands": commands, "answers": answers}
        self._listen, self._snapshots = listen, snapshots
        self.key = key
        self.id = peer_of(key.key)
        self.hub.descriptor = self.hub.descriptor.__class__(
            peer=self.id,
            incarnation=Incarnation(boot=1, nonce=self.id),
            role=role,
            addresses=(),
            version_min=1,
            version_max=1,
        )
        self.community = in_ or community()
        self.security = Security(
            signer=key,
            peer=self.id,
            community=self.community,
            certificate=open_certificate(folder / f"{self.id}.pem"),
            http_proxy=http_proxy,
            environment=environment,
        )
        if admitted:
            self.security.admission = (admit(ORCHESTRATOR, self.community.id, self.id, key.key, "invite"),)
        self.hub.security = self.security
        self.hub.channels = self.security
        self.hub.tunnels = Tunnels(self.security, self.hub.limits)
        self.hub.dial_back = DialBack(self.id, self.security, self.hub.limits)

    async def __aenter__(self) -> Member:
        self.server = await serve(
            self._listen, self.hub, *self.services(), self._snapshots, relay=self._relay, **self._options
        )
        assert self.security.certificate is not None
        record = PeerRecord(
            peer=self.id,
            incarnation=self.hub.descriptor.incarnation,
            sequence=1,
            role=self.hub.descriptor.role,
            addresses=self.hub.descriptor.addresses,
            certificate=self.security.certificate.sha256,
            community=self.community.id,
            version_min=1,
            version_max=1,
        )
        self.security.record = sign(self.key, RECORD, record.to_bytes())
        return self

    def services(self) -> tuple[Any, Any]:
        """The orchestrator's ones, if the test needs them."""
        return None, None

    async def refused(self, other: Peer) -> str:
        """Dial, and return the reason for which there is no link."""
        before = len(self.events.kinds("down"))
        self.dial(other)
        await self.events.count("down", before + 1)
        return str(self.events.kinds("down")[-1][2])


__all__ = ["CHARTER", "DEADLINE_S", "GOVERNOR", "ORCHESTRATOR", "PRODUCER", "STRANGER", "Member", "community"]
