"""The entry point of a PNode process: checks its options, measures the machine, and runs :mod:`dcnr.pnode.process.wiring`.

Large packages are imported inside functions, so that importing this module loads neither torch nor gRPC.
"""

from __future__ import annotations

import asyncio
import importlib.util
import os
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

from dcnr.base.installation import has_torch, require_torch, torch_command
from dcnr.base.keywords import function_of
from dcnr.base.platform import allocator, processes
from dcnr.community.membership.invite import Invite
from dcnr.errors import UsageError
from dcnr.pnode.process.capabilities import measure_capabilities
from dcnr.pnode.process.gpu import check_serving_device
from dcnr.pnode.process.options import PNodeOptions
from dcnr.protocol.messages import Capabilities
from dcnr.runtime.home.addresses import is_local
from dcnr.runtime.home.home_cleanup import KERNELS
from dcnr.runtime.local.devices import check_device
from dcnr.runtime.process.kernel_choice import KERNEL_CACHE
from dcnr.runtime.process.lifecycle import Restart, end_process, process_in, supervised

_PORTS = range(50051, 51051)


@function_of(PNodeOptions)
def run_pnode(options: PNodeOptions) -> NoReturn:
    """Run a PNode until it gets a signal, then exit the process.

    Raises :class:`AddressInUse`, :class:`UsageError`, :class:`Unavailable` (home), and :class:`NotAdmitted`.
    """
    from dcnr.community.membership.names import check_machine_name, invented
    from dcnr.runtime.store.nearby import open_nearby

    check_machine_name(options.name)
    options = replace(options, device=check_device(options.device))
    check_serving_device(options.device, gpu=options.gpu)
    if options.portable:
        require_torch("--portable")
    elif options.misbehave:
        require_torch("--misbehave")
    elif options.device not in ("auto", "cpu") and not options.gpu:
        require_torch("training on a GPU (add --gpu to serve on it)")
    restart, tell, page = Restart(options.restart_with), options.tell, options.page
    if options.low_priority:
        processes.lower_priority()
    store = None if options.store is None else open_nearby(options.store)
    if options.invite is None and not options.insecure:
        options = replace(options, invite=_joined(options.home, options.bootstrap))
    if options.misbehave and options.invite is None:
        raise UsageError(
            "--misbehave is only for communities whose charter declares a test network (`dcnr charter new --test`): use the invite of "
            "one as --bootstrap"
        )
    addresses = _listen_addresses(options)
    # Without the cache, compiling takes a third of the start of every worker process.
    os.environ.setdefault(KERNEL_CACHE, str(options.home.absolute() / KERNELS))
    allocator.use_one_arena()  # Before any thread is started, so that all share one heap.
    if has_torch():
        allocator.keep_freed_memory()
    with process_in(options.home, quiet=tell is not None) as (folder, sink):
        if options.invite is not None and not supervised():
            from dcnr.runtime.process.forgetting import forgetting_if_refused
            from dcnr.runtime.process.joining import join_first

            joining = join_first(folder, options.invite, options.http_proxy, os.environ)
            asyncio.run(forgetting_if_refused(joining, folder.path))
            options.joined()
        if tell is not None:
            tell(f"others see this machine as {options.name or invented(folder.peer)}, with the id {folder.peer[:12]}")
        capabilities = _capabilities(options)
        if tell is not None and not has_torch():
            tell(
                "without torch, this machine serves models and fine-tunes them on quantized weights. For all other training, "
                f"add it: {torch_command()}"
            )

        async def run() -> tuple[int, str]:
            from dcnr.pnode.process.wiring import PNodeProcess  # Loads NumPy, so the measurement must come first.

            return await PNodeProcess(options, folder, capabilities).run(addresses, store, restart.factor, sink)

        code, hung = asyncio.run(run())
    if page is not None and page.requested is not None:
        page.restart(page.requested)
    if tell is not None:
        tell(f"starting again, because {hung}" if hung else "ended")
    if hung:
        restart()
    # Do not exit normally: unloading torch takes a second, and the compute thread may still run.
    end_process(code)


def _joined(home: Path, bootstrap: tuple[str, ...]) -> Invite | None:
    """Returns an invite of the community that this home has joined, so that the PNode uses TLS; ``None`` without one, or on loopback."""
    from dcnr.community.membership.community import COMMUNITY, recall

    path = home / COMMUNITY
    if not path.exists() or all(map(is_local, bootstrap)):
        return None
    return Invite(community=recall(path.read_bytes()).community, addresses=bootstrap)


def _listen_addresses(options: PNodeOptions) -> list[str]:
    """Returns the addresses on which the PNode tries to listen, in order. Raises :class:`UsageError` for one that is not allowed."""
    if options.listen is None:
        return [f"{'127.0.0.1' if options.invite is None else '[::]'}:{port}" for port in _PORTS]
    if options.invite is None:
        _check_listen(options.listen, options.insecure)
    host, _, port = options.listen.rpartition(":")
    return [options.listen, *(f"{host}:{further}" for further in range(int(port) + 1, options.last_port + 1))]


def _check_listen(listen: str, insecure: bool) -> None:
    """Refuse addresses other than loopback without ``insecure``, because there is no authentication."""
    if not is_local(listen) and not insecure:
        raise UsageError(
            f"{listen} is reachable from other machines: join a community with `dcnr join INVITE`, or listen on 127.0.0.1. On a "
            "network that you trust, `dcnr orchestrator` and `dcnr pnode` also take --insecure"
        )


def _capabilities(options: PNodeOptions) -> Capabilities:
    offered = replace(measure_capabilities(options.threads, options.memory_bytes, options.portable), name=options.name)
    if importlib.util.find_spec("pyarrow") is not None:  # Tables cannot be read without it.
        offered = replace(offered, data_from=tuple(options.data_from))
    return offered
