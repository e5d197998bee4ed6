"""Groups: machines of one local network that contribute to data-parallel sessions as one PNode, their leader. The other group machines are
no PNodes: each holds a partition of the model, and only speaks to the leader. Importing this module loads neither torch nor gRPC."""

from __future__ import annotations

import json
import os
import socket
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from dcnr.base.limits import LIMITS
from dcnr.base.platform import processes
from dcnr.base.sizes import mb
from dcnr.compute.training.environment import supports_portable
from dcnr.errors import Unreachable
from dcnr.pnode.process.capabilities import measure_capabilities
from dcnr.protocol.machine import Member
from dcnr.protocol.messages import Capabilities
from dcnr.runtime.local.forks import OFFER_PORTABLE
from dcnr.runtime.process.lifecycle import Restart, end_process, process_in

if TYPE_CHECKING:
    from dcnr.runtime.driver.ports import MemberCalls, Parcel
    from dcnr.runtime.transport.grpc.group import Leader

SECRET = "group.secret"
"""File in a group leader's home with the secret that machines need to join its group. If it is missing, a start makes a new one."""
MEMBER_OPTIONS = ("memory_bytes", "threads", "portable", "low_priority")
"""The options of a PNode that also apply to a group machine."""


async def lead(
    address: str,
    home: Path,
    own: Capabilities,
    changed: Callable[[tuple[Member, ...]], None],
    tell: Callable[[str], None],
) -> Leader:
    """Make this PNode the leader of a group of LAN machines: listen at ``address``, and tell how to join. Raises :class:`AddressInUse`."""
    from dcnr.runtime.driver.keys import open_secret
    from dcnr.runtime.transport.grpc.group import GroupCredentials, Leader

    def on_change(members: tuple[Member, ...]) -> None:
        lent = sum(member.memory_bytes for member in members)
        count = f"{len(members) + 1} machines" if members else "no other machine"
        tell(f"this group has {count}, and {mb(own.memory_bytes + lent)}")
        changed(members)

    secret = open_secret(home / SECRET)
    leader = Leader(GroupCredentials(secret), own, on_change)
    port, host = await leader.listen(address), address.rpartition(":")[0]
    host = socket.gethostname() if host in ("0.0.0.0", "[::]") else host
    tell(f"other machines of this local network join its group with:  dcnr join --group {secret}@{host}:{port}")
    return leader


def connect(home: Path, address: str) -> MemberCalls:
    """Connects the worker process of the leader with this home to the group machine at ``address``."""
    from dcnr.runtime.driver.keys import open_secret
    from dcnr.runtime.transport.grpc.group import GroupCredentials, GroupMachineClient

    return GroupMachineClient(GroupCredentials(open_secret(home / SECRET)), address)


def run_member(
    *,
    leader: str,
    secret: str,
    home: Path,
    memory_bytes: int | None,
    threads: int,
    portable: bool,
    low_priority: bool,
    tell: Callable[[str], None],
    restart_with: Sequence[str] = (),
) -> NoReturn:
    """Runs a group machine: lends this machine to the leader whenever that is reachable, until a signal ends the process. If a computation
    hangs, or if the leader has other kernels, the process restarts, with the arguments ``restart_with`` of ``dcnr`` or else with its own command line.

    Raises :class:`~dcnr.errors.Refused`, and :class:`~dcnr.errors.Unavailable` (home, memory).
    """
    restart, follows = Restart(restart_with), not portable
    portable = portable or os.environ.get(OFFER_PORTABLE) == "1"
    if low_priority:
        processes.lower_priority()
    processes.on_stop(lambda _: end_process(0))  # It has nothing to hand over.
    with process_in(home, quiet=True):
        own = measure_capabilities(1, memory_bytes, portable)  # Each microbatch has one thread.
        own = replace(own, gflops=threads * own.gflops, kernel_gflops=threads * own.kernel_gflops)
        own = replace(own, threads=threads, contributing_class=own.numeric_class)
        from dcnr.model.int8_base import INT8_CLASS
        from dcnr.model.recipe.recipe import LORA_INT8
        from dcnr.pnode.process.int8_training import chosen_engines
        from dcnr.pnode.workers.data_parallel.remote_partition import PartitionServer
        from dcnr.runtime.driver.watchdog import Backoff, WatchedExecutor
        from dcnr.runtime.transport.grpc.group import GroupCredentials, GroupRefused, lend

        shown, part, waits = GroupCredentials(secret), PartitionServer(tell, chosen_engines(threads)), False

        def method_of(parcel: Parcel) -> str:
            if (method := str(json.loads(parcel[0])[1])) == "open":
                watched.reset()
            return method

        def restart_after_hang() -> None:
            tell(f"starting again, because {watched.wait_for_hang()}")
            restart()

        def idle(reason: str) -> None:
            if reason:
                tell(f"waiting: {reason}")

        watched = WatchedExecutor(part, method_of, LIMITS, Backoff(restart.factor))
        threading.Thread(target=restart_after_hang, name="watchdog", daemon=True).start()

        def accepted() -> None:
            nonlocal waits
            waits = False
            tell(f"this machine is in the group of {leader}, and lends it {mb(own.memory_bytes)}")
            if own.contributing_class == INT8_CLASS:
                tell("its numeric class is not the leader's, so it only takes part in LoRA sessions with an int8 base")

        while True:
            try:
                lend(shown, leader, own, watched, accepted, idle)
            except GroupRefused as error:
                if follows and error.portable != portable and supports_portable():
                    tell(f"starting again with {'portable' if error.portable else 'native'} kernels, as the leader has")
                    restart.with_variable(OFFER_PORTABLE, str(int(error.portable)))
                if not error.int8_base or LORA_INT8 not in own.features or own.contributing_class == INT8_CLASS:
                    raise
                own = replace(own, contributing_class=INT8_CLASS)
                continue
            except Unreachable as error:
                part.close()
                if not waits:
                    tell(f"waiting for the leader at {leader}: {error}")
                waits = True
            threading.Event().wait(LIMITS.redial_most_s)
