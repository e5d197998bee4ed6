"""Fault injection for a PNode of a test network, which gives wrong results on purpose."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import replace
from typing import Any

from dcnr.base.limits import LIMITS
from dcnr.base.platform.durable import Content
from dcnr.errors import DCNRError, Refused, Unavailable
from dcnr.ids import PeerId, SessionId, Sha256, sha256_of
from dcnr.pnode.audit.misbehaving import Misbehaviour, wrong_gradient
from dcnr.pnode.audit.misbehavior_names import ABORTING, MISLABELLED, RESPONSES, TEXTS, TIMED, is_due
from dcnr.pnode.data_parallel.tasks import Microbatch
from dcnr.pnode.workers.misbehaving import MisbehavingExecutor
from dcnr.pnode.workers.serving.processes import ServingProcesses
from dcnr.protocol.messages import Ask, ListNodes, NodeList
from dcnr.runtime.driver.ports import Executor, ObjectTransfer, TensorTable
from dcnr.runtime.transport.grpc.client import OrchestratorClient
from dcnr.runtime.transport.grpc.credentials import Security
from dcnr.runtime.transport.grpc.generated.messages_pb2 import Answered

logger = logging.getLogger(__name__)

_CHECK_INTERVAL_S = 1.0
"""Interval at which a PNode checks that the charter still allows it to misbehave."""
_CHECKS_PER_QUERY = 20
"""A PNode that cheats on purpose only while no peer is free to audit asks for idle peers once in this many charter checks."""


class Liar:
    """Injects the faults in ``kinds`` into a PNode. ``executor`` takes the place of the honest executor."""

    def __init__(self, kinds: Sequence[str], honest: Executor, table: TensorTable, security: Security) -> None:
        self.executor, kinds = honest, [kind.partition(":")[0] for kind in kinds]
        self._misbehaviours = [Misbehaviour(kind) for kind in kinds]
        self._security = security
        for misbehaviour in self._misbehaviours:
            self.executor = MisbehavingExecutor(self.executor, table, misbehaviour)
        logger.warning("on purpose, this PNode %s", "; it ".join(TEXTS[kind] for kind in kinds))

    def task(self, task: Any) -> Any:
        """Returns the task to pass to the data-parallel worker. There, every gradient fault makes the gradient some 5 % too large."""
        if not isinstance(task, Microbatch):
            return task
        if not any(wrong_gradient(one.kind, task.step, task.microbatch) for one in self._misbehaviours):
            return task
        return replace(task, valid_targets=tuple(max(int(count / 1.05), 1) for count in task.valid_targets))

    def transfer(self, honest: ObjectTransfer) -> ObjectTransfer:
        """Returns the transfer of examples and states to use, which mislabels uploads if that fault is chosen."""
        return Mislabelling(honest) if any(one.kind == MISLABELLED for one in self._misbehaviours) else honest

    def check(self) -> None:
        """Raises :class:`Refused` if the charter, once it is known, does not declare a test network."""
        community = self._security.community
        if community.charters.versions and not community.charter.test:
            raise Refused(
                f"--misbehave is only for test networks, and the charter of {community.charter.name!r} does not declare one. Start the "
                "PNode without it, or found a test network with `dcnr charter new --test`"
            )

    async def watch(self, orchestrators: Callable[[], Sequence[str]]) -> None:
        """Keeps checking that the charter allows fault injection and, for timed faults, whether other PNodes are free to audit. Ends by
        raising :class:`Refused`. ``orchestrators`` returns the addresses of the linked ones."""
        checks_done = 0
        while True:
            self.check()
            timed = [lie for lie in self._misbehaviours if lie.kind == TIMED]
            if timed and checks_done % _CHECKS_PER_QUERY == 0 and (linked := orchestrators()):
                idle = await self._others_idle(linked[0])
                for lie in timed:
                    lie.others_idle = idle
            checks_done += 1
            await asyncio.sleep(_CHECK_INTERVAL_S)

    async def _others_idle(self, address: str) -> bool:
        """Whether some other live PNode hosts nothing, and so has time to audit this one. ``False`` if the orchestrator does not say."""
        with contextlib.suppress(DCNRError):
            async with OrchestratorClient(address, LIMITS, security=self._security) as client:
                listing: NodeList = await client.call(ListNodes(), LIMITS.dial_timeout_s)
            return any(
                node.colour == "green" and not node.vnodes and node.descriptor.peer != self._security.peer
                for node in listing.nodes
            )
        return False


class LyingServingProcesses(ServingProcesses):
    """Fault injection: serving processes whose responses have wrong tokens, and end where the true ones do, or break off before
    that. Their audits are honest."""

    _responses = 0

    async def ask(self, ask: Ask, data: bytes) -> AsyncGenerator[bytes]:
        replica = self._ready(ask.serving)
        vocabulary = replica.vocabulary
        self._responses += 1
        aborts, lies = (is_due(self._settings["misbehave"], kind, self._responses) for kind in (ABORTING, RESPONSES))

        def falsified(token: int) -> int:
            others = ((token + distance) % vocabulary for distance in range(1, vocabulary))
            return token if token in ask.stop else next((other for other in others if other not in ask.stop), token)

        async with contextlib.aclosing(super().ask(ask, data)) as chunks:
            async for chunk in chunks:
                answered = Answered.FromString(chunk)
                if aborts and answered.finish:
                    raise Unavailable("this PNode has broken off its response")
                if (aborts or lies) and not replica.model.pipeline:  # Otherwise its stage lies, before it signs.
                    answered.tokens[:] = [falsified(token) for token in answered.tokens]
                    for scored, token in zip(answered.logprobs, answered.tokens, strict=False):
                        scored.token = token
                yield answered.SerializeToString()


class Mislabelling:
    """Fault injection: wraps an :class:`~dcnr.runtime.driver.ports.ObjectTransfer` so that every object is uploaded under a wrong hash."""

    def __init__(self, honest: ObjectTransfer) -> None:
        self._honest = honest

    def __getattr__(self, name: str) -> Any:
        return getattr(self._honest, name)

    async def put_object(
        self, peer: PeerId, session: SessionId, sha256: Sha256, token: str, data: Content, address: str = ""
    ) -> None:
        wrong = sha256_of(sha256.encode())
        await self._honest.put_object(peer, session, wrong, token, data, address)
