"""A local network in child processes: orchestrators on one store and PNodes, each with its own home.

No child survives the parent, even after a SIGKILL: each exits at the end of a pipe that only the parent holds. The parent never loads gRPC,
so it can start processes at any time. :class:`LocalNetwork` starts and ends the children, :mod:`dcnr.runtime.local.restarting` restarts them, and
``processes.json`` in the home lists them for other commands.
"""

from __future__ import annotations

import json
import os
import queue
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import IO, TYPE_CHECKING, ClassVar, Self

from dcnr.base.platform import files, processes
from dcnr.base.platform.children import ChildProcess
from dcnr.base.platform.durable import open_file, remove, replace_whole
from dcnr.base.platform.process_start import start_of
from dcnr.community.membership.names import invented, readable
from dcnr.errors import Unavailable
from dcnr.runtime.local.forks import FORK_SERVERS, OFFER_PORTABLE, ORCHESTRATOR, computing

if TYPE_CHECKING:
    from dcnr.runtime.local.switch import Switch

PROCESSES = "processes.json"
"""File in the home of a local network with its current processes."""

_READY_TIMEOUT_S = 180.0
"""Deadline for a child to be ready. A PNode imports torch and measures kernels: 3 s alone, over 60 s on two cores with a load of 12."""
_STOP_TIMEOUT_S = 5.0
_LOG_TAIL_CHARACTERS = 2000
_HOST_CHARACTERS = 20
"""Characters of the host name that fit into the default name of a PNode."""


@dataclass(slots=True, kw_only=True, eq=False)
class Child:
    """A supervised process of a local network: an orchestrator, a PNode or a gateway."""

    name: str
    home: Path
    process: ChildProcess
    lines: queue.Queue[bytes]
    """Queue for the child process's first line on stdout, which reports that it is ready; empty bytes if it ended before."""
    started_at: float
    """Start time on the monotonic clock."""
    started: str
    """Start time as the operating system records it, which detects a reused process id (:mod:`~dcnr.base.platform.process_start`)."""
    log_from: int = 0
    """Position in the log file, in bytes, where the output of this process starts."""
    log_read: int = 0
    """Bytes of this process's log output that :meth:`new_log_lines` has already returned."""
    address: str = ""
    """Address at which this machine reaches the child; empty until it is ready."""
    listen: str = ""
    """Address on which the child listens for other machines."""
    peer: str = ""
    community: bool = False
    """Whether this orchestrator serves a community."""
    pnode_name: str | None = None
    """The ``--name`` of a PNode, or '' if it has none; ``None`` = the process is no PNode."""

    @property
    def title(self) -> str:
        """The child's name in messages; for a PNode the one that `dcnr nodes` shows. A generated name is only known once it is ready."""
        if self.pnode_name is None:
            return self.name
        shown = readable(self.pnode_name) or (self.peer and invented(self.peer))
        return f"PNode {shown}" if shown else f"the PNode in folder {self.name}"

    @property
    def pid(self) -> int:
        return self.process.pid

    @property
    def running(self) -> bool:
        return self.process.poll() is None

    @property
    def ready(self) -> bool:
        return bool(self.address)

    @property
    def log(self) -> Path:
        """The file that receives the child's stderr."""
        return self.home / "stderr.log"

    def poll_ready(self, timeout_s: float = 0.0) -> bool:
        """Returns whether the child has reported that it is ready, after waiting for at most ``timeout_s``."""
        if not self.ready:
            try:
                line = self.lines.get(timeout_s > 0, timeout_s or None)
            except queue.Empty:
                return False
            if line:
                report = json.loads(line)
                self.address, self.peer = report["address"], report["peer"]
                # Processes of the first release report neither of these two.
                self.listen = report.get("listen", self.address)
                self.community = report.get("community", False)
        return self.ready

    def log_tail(self) -> str:
        """Returns the last lines of the child's stderr."""
        return self.log_text()[-_LOG_TAIL_CHARACTERS:].strip()

    def log_text(self) -> str:
        """Returns all that this process has written to stderr: its warnings and errors."""
        return self.log.read_bytes()[self.log_from :].decode(errors="replace")

    def new_log_lines(self) -> list[str]:
        """Returns the complete lines that the child has written to stderr since the last call."""
        try:
            with self.log.open("rb") as log:
                log.seek(self.log_from + self.log_read)
                lines, end, _ = log.read().rpartition(b"\n")
        except OSError:  # Somebody has deleted it, or its disk is away.
            return []
        self.log_read += len(lines + end)
        return lines.decode(errors="replace").splitlines()

    def request_stop(self) -> None:
        """Ask the process to hand over its work and exit, if it still runs. Does not wait."""
        if self.running:
            with suppress(ProcessLookupError):
                processes.request_stop(self.pid)

    def kill(self) -> None:
        """Send SIGKILL if it still runs, wait for its end, and close its pipe."""
        self.process.kill()
        self.reap(None)

    def reap(self, timeout_s: float | None) -> None:
        """Wait for the child to exit, and close its pipe. Raises :class:`subprocess.TimeoutExpired`."""
        self.process.wait(timeout_s)
        self.process.stdin.close()


LOOPBACK = ("127.", "localhost:", "[::1]:")
"""Prefixes of loopback addresses."""


class LocalNetwork:
    """A network of child processes on this machine. ``with LocalNetwork(home, pnodes=3) as net:`` starts them and waits until all are
    ready.

    ``home`` contains ``orchestrator/`` (then ``orchestrator-1/`` and so on), ``pnode-<i>/`` and, unless ``store`` is given, ``store/``; an
    existing one is continued. Raises :class:`Unavailable` with the end of a child's log if it cannot start; then no process is left.

    - ``listen``: the first orchestrator's address; the others use free ports of 127.0.0.1. ``upnp``: map its port at the router.
    - ``community``: the processes form a community, as they do anyway if other machines reach ``listen``.
    - ``untrusted``: untrusted PNodes by number, each with its `dcnr pnode --misbehave` or ''. Misbehavior founds a test network.
    - ``pnode_listen``: address and port range of the PNodes, as for `dcnr pnode --listen`; ``None`` = the default there.
    - ``cuttable``: connections of PNodes pass through a :class:`~dcnr.runtime.local.switch.Switch` in this process, which is slower.
    - ``data_from``: comma-separated hosts from which the processes may read data; if ``cuttable``, only orchestrators do.
    - ``pnode_arguments``: further ones of each `dcnr pnode`. ``name``: the machine's; its PNodes are NAME-0, NAME-1 and so on.
    - ``on_start``: called with each process when it is started and again when it is ready, but not for later restarts.
    - ``gpu``, ``device``, ``gpu_memory_bytes``: the GPU of the first PNode, as for `dcnr pnode`. The others use none.
    - ``gateway``: options of a `dcnr gateway` for this network; empty = there is none.
    - ``metrics``: the ``--metrics`` options of each orchestrator, and then of each PNode.
    """

    main: ClassVar[str] = "dcnr.cli.main"
    """The module that runs the processes."""

    def __init__(
        self,
        home: Path,
        pnodes: int = 3,
        threads: int = 1,
        *,
        portable: bool = False,
        orchestrators: int = 1,
        store: str | None = None,
        mirror: str | None = None,
        charter: Path | None = None,
        listen: str = "127.0.0.1:0",
        memory_bytes: int | None = None,
        pnode_listen: str | None = "127.0.0.1:0",
        cuttable: bool = False,
        upnp: bool = False,
        split_for_speed: bool = True,
        data_from: str = "",
        pnode_arguments: Sequence[str] = (),
        name: str = "",
        on_start: Callable[[Child], None] = lambda child: None,
        community: bool = False,
        untrusted: Mapping[int, str] | None = None,
        gateway: Sequence[str] = (),
        first_number: int = 0,
        device: str = "auto",
        gpu_memory_bytes: int = 0,
        gpu: bool = False,
        metrics: Sequence[Sequence[str]] = (),
    ) -> None:
        self.home = Path(home)
        self._pnodes_at_start = pnodes
        self._threads = threads
        self.portable = portable
        """Whether the PNodes that are started from now on use `--portable` kernels."""
        self._gpu = ["--device", device, *(["--gpu-memory", str(gpu_memory_bytes)] if gpu_memory_bytes else [])]
        self._gpu += ["--gpu"] if gpu else []
        self._store = store or str(self.home / "store")
        self._listen = [listen] + ["127.0.0.1:0"] * (orchestrators - 1)
        """The address on which each orchestrator of the local network listens, by number."""
        self._community = community or bool(untrusted) or not listen.startswith(LOOPBACK)
        self._untrusted = untrusted or {}
        self._commands = ["127.0.0.1:0" if listen.startswith(LOOPBACK) else f"127.0.0.1:{listen.rpartition(':')[2]}"]
        """Loopback addresses on which the orchestrators of a community accept commands from this machine."""
        self._invite = self._untrusted_invite = ""
        """Invites with which the PNodes join a community: the first for trusted PNodes, the second for untrusted ones."""
        self._memory_bytes = memory_bytes
        self._pnode_listen = pnode_listen
        self._cuttable = cuttable
        self._mirror = [] if mirror is None else ["--mirror", mirror]
        self._charter = [] if charter is None else ["--charter", str(charter.absolute())]
        self._upnp = ["--upnp"] if upnp else []
        self._no_splits = [] if split_for_speed else ["--no-split-for-speed"]
        self._data_from = ["--data-from", data_from] if data_from else []
        self._pnode_arguments = list(pnode_arguments)
        self._name = name
        self._on_start = on_start
        self._gateway = gateway
        self._metrics = dict(enumerate(metrics))
        self._first_number = first_number
        """Number in the name of the first PNode."""
        self._switch: Switch | None = None
        self._exit_stack = ExitStack()
        self._recorded = False
        self.orchestrators: list[Child] = []
        self.pnodes: list[Child] = []
        """The PNodes by number. Like an orchestrator, a killed one keeps its slot until it is restarted."""
        self.gateways: list[Child] = []
        """The gateway process, if there is one."""

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.stop()

    def start(self) -> None:
        try:
            self._exit_stack.enter_context(FORK_SERVERS.hold())
            if self._pnodes_at_start:  # To load torch takes longest.
                FORK_SERVERS.prepare(self._environment(), computing(self._threads, self.portable))
            if self._cuttable:
                from dcnr.runtime.local.switch import Switch  # Import it only here, because it loads asyncio.

                self._switch = Switch()
                self._switch.start()
            for number in range(len(self._listen)):
                self.orchestrators.append(self._spawn_orchestrator(number))
                self._on_start(self.orchestrators[number])
            for child in self.orchestrators:
                self._wait_ready(child)
                self._on_start(child)
            self._listen = [child.listen for child in self.orchestrators]
            self._community = any(child.community for child in self.orchestrators)
            if self._community:
                self._commands = [child.address for child in self.orchestrators]
                self._invite = _invite(self._commands[0], trusted=True)
                if self._untrusted:
                    self._untrusted_invite = _invite(self._commands[0], trusted=False)
            for number in range(self._pnodes_at_start):
                self.pnodes.append(self._spawn_pnode(number))
                self._on_start(self.pnodes[number])
            if self._gateway:
                self.gateways.append(self._spawn_gateway())
                self._on_start(self.gateways[0])
            for child in (*self.pnodes, *self.gateways):
                self._wait_ready(child)
                self._on_start(child)
        except BaseException as error:
            orchestrators = list(self.orchestrators)
            self.stop()
            for child in orchestrators:  # A store may only learn from its first peers that it was replaced.
                if isinstance(error, Unavailable) and child.ready and child.process.returncode == 1:
                    raise Unavailable(f"{child.title} ended right after its start:\n{child.log_tail()}") from error
            raise

    # --- queries -------------------------------------------------------------------------------------------

    @property
    def children(self) -> list[Child]:
        """All child processes of the local network: orchestrators, then PNodes, then the gateway."""
        return [*self.orchestrators, *self.pnodes, *self.gateways]

    @property
    def orchestrator(self) -> Child:
        if not self.orchestrators:
            raise Unavailable("the local network is not running")
        return self.orchestrators[0]

    @property
    def address(self) -> str:
        """The addresses of all orchestrators for clients, separated by commas."""
        if not self.orchestrators:
            raise Unavailable("the local network is not running")
        return ",".join(self._commands if self._community else self._listen)

    @property
    def addresses(self) -> list[str]:
        """The addresses of the PNodes, by number."""
        return [child.address for child in self.pnodes]

    @property
    def pids(self) -> list[int]:
        """The process ids of the PNodes, by number."""
        return [child.pid for child in self.pnodes]

    # --- starting and killing ------------------------------------------------------------------------------

    def start_orchestrator(self, number: int = 0) -> Child:
        """Start an orchestrator again, at the same address, after a kill."""
        return self._restart_and_wait(self.orchestrators[number])

    def start_pnode(self, number: int | None = None) -> Child:
        """Start one more PNode, or number ``number`` again in its old home; waits until it is ready."""
        if number is not None and number < len(self.pnodes):
            return self._restart_and_wait(self.pnodes[number])
        child = self._spawn_pnode(len(self.pnodes))
        self.pnodes.append(child)
        self._wait_ready(child)
        return child

    def _restart_and_wait(self, previous: Child) -> Child:
        child = self.start_again(previous)
        self._wait_ready(child)
        return child

    def start_again(self, previous: Child) -> Child:
        """Start a process in place of another one, which is killed if it still runs. Does not wait until it is ready."""
        previous.kill()
        if previous in self.orchestrators:
            number = self.orchestrators.index(previous)
            child = self.orchestrators[number] = self._spawn_orchestrator(number)
        elif previous in self.gateways:
            child = self.gateways[0] = self._spawn_gateway()
        else:
            number = self.pnodes.index(previous)
            child = self.pnodes[number] = self._spawn_pnode(number)
        self.record()
        return child

    def kill(self, number: int, signal_number: int = processes.KILL) -> int:
        """Send PNode ``number`` a signal; returns its process id."""
        child = self.pnodes[number]
        if signal_number == processes.KILL:
            child.kill()
        elif signal_number == processes.TERMINATE:
            child.request_stop()
        else:
            child.process.send_signal(signal_number)
        return child.pid

    def kill_orchestrator(self, number: int = 0) -> int:
        self.orchestrators[number].kill()
        return self.orchestrators[number].pid

    def stop(self) -> None:
        """Send SIGTERM to all processes, orchestrators last, so that they can leave, and then SIGKILL to those that still run."""
        for children in ([*self.gateways, *self.pnodes], self.orchestrators):
            deadline = time.monotonic() + _STOP_TIMEOUT_S
            for child in children:
                child.request_stop()
            for child in children:
                try:
                    child.reap(max(0.1, deadline - time.monotonic()))
                except subprocess.TimeoutExpired:
                    child.kill()
        self.gateways = []
        self.pnodes = []
        self.orchestrators = []
        if self._switch is not None:
            self._switch.stop()
            self._switch = None
        self._exit_stack.close()
        if self._recorded:  # Otherwise it may belong to another network in the same home.
            remove(self.home / PROCESSES)

    def record(self) -> None:
        """Write the orchestrators and PNodes to :data:`PROCESSES` for other commands."""
        children = [
            {
                "name": child.name,
                "pid": child.pid,
                "process_started": child.started,
                "ready": child.ready,
                "peer": child.peer,
                "address": child.address,
                "home": str(child.home),
            }
            for child in (*self.orchestrators, *self.pnodes)
        ]
        switch = "" if self._switch is None else self._switch.address
        record = {"parent": os.getpid(), "switch": switch, "children": children}
        replace_whole(self.home / PROCESSES, json.dumps(record).encode())
        self._recorded = True

    # --- children ------------------------------------------------------------------------------------------

    def _spawn_orchestrator(self, number: int) -> Child:
        name = f"orchestrator-{number}" if number else "orchestrator"
        # Several orchestrators find each other in the store.
        arguments = ["orchestrator", "--listen", self._listen[number], "--store", self._store, *self._no_splits]
        arguments += self._metrics.get(number, ())
        if self._community:
            arguments += ["--commands", self._commands[number]]
        if any(self._untrusted.values()):
            arguments += ["--charter", str(self._test_charter())]
        return self._spawn(name, [*arguments, *self._mirror, *self._charter, *self._upnp, *self._data_from])

    def _test_charter(self) -> Path:
        """The charter of a test network. It names the first orchestrator."""
        file = self.home / "charter.json"
        if not file.exists():
            key = _output("identity", "show", "--home", str(self.home / "orchestrator")).strip()
            _output("charter", "new", "--name", "test", "--test", "--orchestrator", key, "--output", str(file))
        return file

    def _spawn_pnode(self, number: int) -> Child:
        invite = self._untrusted_invite if number in self._untrusted else self._invite
        bootstrap = () if invite else ("--bootstrap", self.address)
        arguments = ["pnode", *bootstrap, "--threads", str(self._threads)]
        arguments += self._metrics.get(len(self._listen) + number, ())
        if kind := self._untrusted.get(number):
            arguments += ["--misbehave", kind]
        arguments += self._pnode_arguments + (["--device", "cpu"] if number else self._gpu)
        machine = self._name or ("" if self._community else socket.gethostname()[:_HOST_CHARACTERS])
        if pnode_name := machine and f"{machine}-{self._first_number + number}":
            arguments.append(f"--name={pnode_name}")
        if self.portable:
            arguments.append("--portable")
        if self._pnode_listen is not None:
            arguments += ["--listen", self._pnode_listen]
        if self._memory_bytes is not None:
            arguments += ["--memory", str(self._memory_bytes)]
        name = f"pnode-{number}"
        if self._switch is not None:
            arguments += ["--http-proxy", f"http://{name}@{self._switch.address}"]
        else:
            arguments += self._data_from
        if self._switch is None and number not in self._untrusted and not self._store.startswith("s3://"):
            arguments += ["--store", self._store]
        # Only orchestrators get the keys of a store elsewhere.
        # Everybody on the machine can read the arguments of a process, and an invite has a key.
        # Without a community, all PNodes are on this machine and have one numeric class.
        own = {"DCNR_PNODE_BOOTSTRAP": invite} if invite else {OFFER_PORTABLE: "0"}
        child = self._spawn(name, arguments, without="AWS_", secrets=own)
        child.pnode_name = pnode_name
        return child

    def _spawn_gateway(self) -> Child:
        return self._spawn("gateway", ["gateway", "--network", self.address, *self._gateway], without="AWS_")

    def _environment(self) -> dict[str, str]:
        environment = os.environ | {"DCNR_LIFELINE": "1"}
        environment["DCNR_PNODES_HERE"] = str(self._pnodes_at_start)
        # These variables are for processes that are started by hand. Here, all children would use the same port.
        for variable in ("DCNR_CONFIG", "DCNR_PNODE_LISTEN", "DCNR_PNODE_METRICS", "DCNR_ORCHESTRATOR_METRICS"):
            environment.pop(variable, None)
        # If it is set, gRPC ignores no_proxy, which may contain this machine.
        environment["no_grpc_proxy"] = ""
        return environment

    def _spawn(
        self,
        name: str,
        arguments: Sequence[str],
        *,
        without: str | None = None,
        secrets: Mapping[str, str] | None = None,
    ) -> Child:
        """Start a child. ``without``: a prefix of environment variables that it does not get; ``secrets``: variables for it alone."""
        home = self.home / name
        files.make_private_folder(home)
        environment = self._environment() | {**(secrets or {})}
        if without is not None:
            environment = {key: value for key, value in environment.items() if not key.startswith(without)}
        loaded = computing(self._threads, "--portable" in arguments) if arguments[0] == "pnode" else ORCHESTRATOR
        with open_file(home / "stderr.log", "ab") as log:
            log_from = log.tell()
            process = FORK_SERVERS.popen(self.main, [*arguments, "--home", str(home)], environment, log, loaded)
        lines: queue.Queue[bytes] = queue.Queue(1)
        threading.Thread(target=_read_first_line, args=(process.stdout, lines), daemon=True).start()
        return Child(
            name=name,
            home=home,
            process=process,
            lines=lines,
            started_at=time.monotonic(),
            log_from=log_from,
            # The parent has not waited for it yet, so its entry exists even if it has ended.
            started=start_of(process.pid),
        )

    def _wait_ready(self, child: Child) -> None:
        begun = time.monotonic()
        if not child.poll_ready(_READY_TIMEOUT_S):
            if time.monotonic() - begun >= _READY_TIMEOUT_S:
                raise Unavailable(f"{child.title} was not ready within {_READY_TIMEOUT_S:g} s; its log is {child.log}")
            child.process.wait()
            raise Unavailable(
                f"{child.title} ended with exit code {child.process.returncode} before it was ready:\n{child.log_tail()}"
            )
        self.record()


def _invite(address: str, *, trusted: bool) -> str:
    """Get an invite from an orchestrator of this machine. ``trusted``: PNodes that join with it are trusted, with this user as operator."""
    # PNodes may be added as long as the network runs.
    options = ("invite", "--uses", "1000", "--days", "36500", "--network", address, "--json")
    try:
        made = _output(*options, *(("--trusted",) if trusted else ()))
    except Unavailable:
        if not trusted:
            raise
        made = _output(*options)  # The charter may not name this person as an operator.
    return str(json.loads(made)["invite"])


def _output(*arguments: str) -> str:
    """Run a `dcnr` command and return its stdout. It runs in a child process, because this one must not load gRPC."""
    with FORK_SERVERS.running("dcnr.cli.main", arguments, os.environ, ORCHESTRATOR) as (process, errors):
        if process.wait(_READY_TIMEOUT_S) != 0:  # Its few lines fit into the pipe.
            raise Unavailable(f"`dcnr {' '.join(arguments[:2])}` failed: {errors()}")
        return process.stdout.read().decode()


def _read_first_line(stdout: IO[bytes], lines: queue.Queue[bytes]) -> None:
    """Pass on the first line (empty if the child ended before it), then continue to read, so that the pipe never fills."""
    with stdout:
        lines.put(stdout.readline())
        while stdout.read(1 << 16):
            pass
