"""The fork server of the tests: it preloads more than DCNR's own, and its PNodes also fork the workers that run native kernels.

Such a worker normally is a new program without torch, whose imports and kernels take a second or two. Here it runs the same code in a process
of its own, but it has torch in its memory. As a child of the server, it lacks its PNode's network namespace, priority and CPU affinity.
Tests of any of these have the marker ``plain_processes``.
"""

import asyncio
import gc
import importlib
import os
import sys
import threading
from asyncio.base_subprocess import BaseSubprocessTransport
from asyncio.subprocess import PIPE, Process, SubprocessStreamProtocol

from dcnr.base.platform import children
from dcnr.runtime.local import forks
from dcnr.runtime.local.forks import FORK_SERVERS, ORCHESTRATOR, PNODE, SERVER
from tests.sources import KERNEL_CACHE

PLAIN = "PLAIN_PROCESSES"
"""Environment variable with which processes come from DCNR's own fork server."""
MICROBATCH_DELAY = "PYTEST_MICROBATCH_DELAY"
"""Environment variable of a slow PNode: the seconds that it idles before each data-parallel microbatch. Only the workers that this server
forks obey it. With its prefix, it needs no further server."""
READ_LATER = (
    "GALLIVM_",
    "GGML_",
    "GPU_FAULT_FILE",
    "LITELLM_",
    "LLM_USER_PATH",
    "LP_",
    "MESA_",
    "OLLAMA_",
    "OPENAI_",
    "VK_",
)
"""Further prefixes of variables that tests set and no preloaded module reads. Each value would otherwise need servers of its own."""
READ_BUFFER_BYTES = 1 << 16
SERVICES = (
    "dcnr.client.blocking",
    "dcnr.client.dashboard.watch",
    "dcnr.documents.readers.reader",
    "dcnr.gateway.application",
    "dcnr.gateway.connections",
    "dcnr.client.wiring",
    "dcnr.gateway.process",
    "dcnr.gateway.metrics_endpoint",
    "dcnr.orchestrator.process.standby_main",
    "dcnr.gateway.text_models",
    "dcnr.gateway.web_server",
    "encodings.idna",
)
COMMANDS = (
    "async_upnp_client.exceptions",
    "dcnr.client.fitting",
    "dcnr.compute.formats",
    "dcnr.compute.oracle",
    "pytest",
    "rich.console",
)
"""What the commands in network namespaces load, which the server of PNodes forks too."""
WORKERS = (
    "dcnr.compute.inference.streamed_model",
    "dcnr.pnode.workers.serving.audit_loop",
    "dcnr.pnode.workers.serving.loop",
)

start_program, start_program_async = children.start, children.start_async


def install():
    """Lets this process use this server, except for the processes of other versions or environments."""
    own_code = sys.executable, os.environ["PYTHONPATH"]

    def start(module, arguments, environment=None, **options):
        if (
            module == SERVER
            and PLAIN not in environment
            and (sys.executable, environment.get("PYTHONPATH")) == own_code
        ):
            module = __name__
        return start_program(module, arguments, environment, **options)

    children.start = start
    forks._READ_LATER += READ_LATER


def fork(module, arguments, environment):
    return FORK_SERVERS._own.fork(module, list(map(str, arguments)), environment, sys.stderr)


def start_worker(module, arguments, environment=None, **options):
    """Replaces ``children.start`` in forked processes."""
    if module == "dcnr.pnode.process.kernel_process" or (
        module == "dcnr.pnode.process.contributing" and arguments[1] == "int8"
    ):
        return fork(module, arguments, environment)
    return start_program(module, arguments, environment, **options)


async def start_worker_async(module, arguments, environment=None, **options):
    """Replaces ``children.start_async`` in forked processes."""
    if module != "dcnr.pnode.process.serving":
        return await start_program_async(module, arguments, environment, **options)
    loop = asyncio.get_running_loop()
    protocol, connected = SubprocessStreamProtocol(READ_BUFFER_BYTES, loop), loop.create_future()
    streams = {"stdin": PIPE, "stdout": PIPE, "stderr": None, "bufsize": 0}
    transport = ForkedTransport(loop, protocol, (module, arguments, environment), False, **streams, waiter=connected)
    try:
        await connected
    except asyncio.CancelledError:
        transport.close()
        raise
    return Process(transport, protocol, loop)


class ForkedTransport(BaseSubprocessTransport):
    """asyncio's side of a forked process."""

    def _start(self, args, **_options):
        self._proc = fork(*args)
        self._proc.stderr = None
        self._loop.add_reader(self._proc._handle, self._reap)

    def _reap(self):
        self._loop.remove_reader(self._proc._handle)
        self._process_exited(self._proc.wait())


def load_kernels():
    from dcnr.compute.inference.serving_class import find_backend
    from dcnr.compute.kernels.target import cache_in
    from dcnr.compute.qlora.engines import int8_engines

    cache_in(KERNEL_CACHE)
    find_backend("int8", 1)
    int8_engines(1)()


def allow_slow_pnodes():
    from dcnr.pnode.workers.data_parallel.executor import _OpenModel

    compute = _OpenModel._on_cpu

    def compute_after_delay(*arguments):
        threading.Event().wait(float(os.environ.get(MICROBATCH_DELAY, 0)))
        return compute(*arguments)

    _OpenModel._on_cpu = compute_after_delay


def main():
    gc.disable()
    server = importlib.import_module(SERVER)
    load_orchestrator, load_pnode = server.load_orchestrator, server.load_pnode

    def load_services():
        load_orchestrator()
        server._load(*SERVICES)
        importlib.import_module("dcnr.model.io.node_packages").install()  # It reads the metadata of all packages.
        importlib.import_module("tests.markers.tap").install()

    def load_everything(portable):
        load_pnode(portable=portable)
        load_services()
        server._load(*COMMANDS, *WORKERS)
        load_kernels()
        children.start, children.start_async = start_worker, start_worker_async
        allow_slow_pnodes()

    if sys.argv[1] == ORCHESTRATOR:
        server.load_orchestrator = load_services
    elif sys.argv[1] == PNODE:
        server.load_pnode = load_everything
    server.main()


if __name__ == "__main__":
    main()
