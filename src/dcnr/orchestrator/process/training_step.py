"""The child process of :mod:`dcnr.orchestrator.process.training_requests`. Its argument is the address for commands, and its one line of output has its
failure as JSON, or is ``{}``."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator

from dcnr.base.platform import allocator
from dcnr.errors import DCNRError, InvalidData, NoCapacity, StoreUnavailable
from dcnr.orchestrator.process.training_requests import STORE_AWAY
from dcnr.runtime.process.child import json_lines

_REASON_CHARACTERS = 2000
"""Length limit of the reason, which the votes' log keeps for ever."""


async def _advance(address: str) -> None:
    from dcnr.client.connect import AsyncClient
    from dcnr.client.requested_training import advance
    from dcnr.client.wiring import TOOLKIT

    async with AsyncClient(address, TOOLKIT) as client:
        await advance(client)


def failure_of(error: DCNRError) -> dict[str, str]:
    reason_code = "training_failed"
    reason = str(error)
    if isinstance(error, StoreUnavailable):
        reason_code = STORE_AWAY
    elif isinstance(error, NoCapacity):
        reason_code = "no_training_memory"
    elif isinstance(error, InvalidData):  # Its text may quote an example, which nobody could erase from the log.
        reason_code = "unusable_examples"
        reason = "`dcnr train current --data community --lora` says why"
    return {"reason_code": reason_code, "reason": reason[:_REASON_CHARACTERS]}


@json_lines
def main() -> Iterator[dict[str, str]]:
    allocator.use_one_arena()  # A thread then reuses what another has freed.
    try:
        asyncio.run(_advance(sys.argv[1]))
    except DCNRError as error:
        yield failure_of(error)
    else:
        yield {}


if __name__ == "__main__":
    main()
