"""Fork server: imports the code of orchestrators or PNodes once, and forks itself for each new process (:mod:`dcnr.runtime.local.forks`).

Started as ``python -m dcnr.cli.processes.fork_server orchestrator|pnode|portable-pnode``. Requests arrive on standard input, a socket. When
that is closed, the server exits, but not before it has loaded its code. It never has a second thread or a gRPC channel, because neither
survives a fork.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import os
import sys
import threading

from dcnr.base.installation import has_torch
from dcnr.base.platform.children import command
from dcnr.base.platform.forks import serve
from dcnr.cli.main import exit_without_finalizing, parser
from dcnr.compute.training.environment import measure_kernels, prepare, variables
from dcnr.errors import DCNRError
from dcnr.runtime.local.forks import FORK_SERVERS, ORCHESTRATOR, PORTABLE_PNODE

_EVERY_ROLE = (
    "dcnr.runtime.transport.grpc.reach",
    "dcnr.runtime.transport.grpc.server",
    "dcnr.runtime.transport.port_mapping",
    "dcnr.runtime.home.logs",
    "dcnr.runtime.process.joining",
    "dcnr.runtime.driver.driver",
)
_ORCHESTRATOR = (
    "dcnr.compute.datasets.remote.tables",
    "dcnr.orchestrator.process.numpy_sampler",
    "dcnr.runtime.store.folder",
    "dcnr.runtime.store.opening",
    "dcnr.runtime.data_service.service",
    "dcnr.orchestrator.orchestrator",
    "dcnr.orchestrator.placement.search",
    "dcnr.orchestrator.process.main",
    "dcnr.orchestrator.process.primary",
)
_PNODE = (
    "dcnr.runtime.transport.grpc.data_client",
    "dcnr.pnode.workers.executor",
    "dcnr.runtime.data_service.snapshot_store",
    "dcnr.pnode.pnode",
    "dcnr.pnode.workers.data_parallel.executor",
    "dcnr.pnode.process.main",
    "dcnr.pnode.process.wiring",
)


def main() -> None:
    from setproctitle import getproctitle, setproctitle  # Only for Linux, as all of this.

    getproctitle()  # It finds the place of the title by the first environment.
    # Autograd cannot be used after a fork if it has seen a GPU before. Children get their own value back, for their GPU's process.
    os.environ["CUDA_VISIBLE_DEVICES"] = ""
    before = dict(os.environ)
    gc.disable()  # Nearly all that is loaded stays, so looking for garbage in it would be a waste of time.
    with contextlib.suppress(DCNRError, ImportError, OSError):  # The child itself says what is wrong.
        if sys.argv[1] == ORCHESTRATOR:
            load_orchestrator()
        else:
            load_pnode(portable=sys.argv[1] == PORTABLE_PNODE)
    # Variables that were set while loading, which libraries have already read.
    made = {name: value for name, value in os.environ.items() if before.get(name) != value}
    # Later collections would write into all these objects, and their memory would no longer be shared.
    gc.collect()
    gc.freeze()
    gc.enable()
    request, own = serve()
    FORK_SERVERS.inherit(own)
    os.environ.clear()
    os.environ.update(request.environment | made)
    if request.folder:
        os.chdir(request.folder)
    sys.argv = [request.module, *request.arguments]
    sys.orig_argv = command(*sys.argv)
    setproctitle(" ".join(sys.orig_argv))
    try:
        sys.exit(importlib.import_module(request.module).main())
    except SystemExit as end:
        if not isinstance(end.code, int | None) or any(not each.daemon for each in threading.enumerate()[1:]):
            raise  # Python prints the message, and waits for the threads.
        # Unloading the modules would first copy all their shared pages, which takes a third of a second with torch.
        exit_without_finalizing(end.code or 0)


def load_orchestrator() -> None:
    _load(*_EVERY_ROLE, *_ORCHESTRATOR)


def load_pnode(*, portable: bool) -> None:
    """Preloads the PNode's modules and, if it is installed, torch, and measures their speeds and its numeric class.
    Raises :class:`DCNRError` if torch cannot be loaded so."""
    if has_torch():
        prepare(1, portable=portable)  # Before anything that imports numpy.
        _load(*_EVERY_ROLE, *_PNODE, "dcnr.compute.training.segment_program", "dcnr.compute.training.torch_arithmetic")
        measure_kernels(1, portable)
    else:
        os.environ.update(variables(1))
        _load(*_EVERY_ROLE, *_PNODE)
    from dcnr.pnode.process.kernel_speed import measure_kernel_gflops

    measure_kernel_gflops(1)


def _load(*modules: str) -> None:
    for module in modules:
        importlib.import_module(module)
    parser().commands["pnode"].make_context("pnode", [])  # The parser loads more for its first command.


if __name__ == "__main__":
    main()
