"""A peer without a machine, for ``test_behind_routers.py``: ``python -m tests.e2e.lone_peer LISTEN [ORCHESTRATOR ...]``.

It serves as a relay and connects back to others. With ``ORCHESTRATOR`` it finds out how others reach it, and prints each result
as a line of JSON.
"""

from __future__ import annotations

import asyncio
import json
import sys
from dataclasses import replace

from dcnr.base.limits import LIMITS
from dcnr.community.membership.reachability import ReachabilityVerdict
from dcnr.runtime.transport.grpc.reach import Reach
from dcnr.runtime.transport.port_mapping import PortMapper
from tests.runtime.transport.peers import Peer


def tell(**facts: object) -> None:
    sys.stdout.write(json.dumps(facts) + "\n")
    sys.stdout.flush()


async def live(listen: str, *orchestrators: str) -> None:
    name = "b" if orchestrators else "a"
    async with Peer(name, relay=True, listen=listen, limits=replace(LIMITS, dial_timeout_s=1.0)) as peer:
        if not orchestrators:
            tell(ready=True)
            await asyncio.Event().wait()

        def report(verdict: ReachabilityVerdict) -> None:
            tell(state=verdict.state, addresses=reach._addresses)

        async def announce() -> None: ...

        reach = Reach(
            hub=peer.hub,
            server=peer.address,
            orchestrators=lambda: orchestrators,
            report=report,
            announce=announce,
            map_port=PortMapper().map,
            only_confirmed=True,
        )
        await reach.ready(orchestrators[0])
        await reach.run()


def main() -> None:
    asyncio.run(live(*sys.argv[1:]))


if __name__ == "__main__":
    main()
