"""A local network in child processes: orchestrators on one store and PNodes, each with its own home.

No child survives the parent, even after a SIGKILL: each exits at the end of a pipe that only the parent holds. The
parent never loads gRPC, so it can start processes at any time. :mod:`dcnr.runtime.local.restarting` restarts children.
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
from dataclasses import dataclass, field
from pathlib import Path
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
"""Deadline for a child's start. A PNode imports torch and measures kernels: 3 s alone, over 60 s under heavy load."""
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
    """Gets the child's first line on stdout, which reports that it is ready; empty bytes if it ended before."""
    started_at: float
    """Start time on the monotonic clock."""
    started: str
    """Start time as the operating system records it, which detects a reused process id."""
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
        """The child's name in messages; for a PNode that of `dcnr nodes`, which may only be known once it is ready."""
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
                self.listen, self.community = report["listen"], report["community"]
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
_ANY_PORT = "127.0.0.1:0"


@dataclass(frozen=True, slots=True, kw_only=True)
class OrchestratorSetup:
    """The orchestrators of a local network. Fields without a description are options of `dcnr orchestrator`."""

    count: int = 1
    listen: str = _ANY_PORT
    """The first orchestrator's address. The others use free ports of 127.0.0.1."""
    mirror: str | None = None
    charter: Path | None = None
    upnp: bool = False
    split_for_speed: bool = True
    data_from: str = ""
    """Comma-separated hosts from which data may be read. PNodes read from them too, unless they can be cut off."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PNodeSetup:
    """The PNodes of a local network, with options of `dcnr pnode`. Only the first one gets those for a GPU."""

    listen: str | None = _ANY_PORT
    """Address and port range; ``None`` = the default of `dcnr pnode`."""
    name: str = ""
    """The machine's name. Its PNodes are NAME-0, NAME-1 and so on, counted from ``first_number``."""
    first_number: int = 0
    portable: bool = False
    gpu: bool = False
    device: str = "auto"
    gpu_memory_bytes: int = 0
    arguments: Sequence[str] = ()
    """Further arguments of each `dcnr pnode`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultSetup:
    """The faults that tests and demonstrations can inject into a local network."""

    cuttable: bool = False
    """Connections of PNodes pass through a :class:`~dcnr.runtime.local.switch.Switch` here, which is slower."""
    untrusted: Mapping[int, str] = field(default_factory=dict)
    """Untrusted PNodes by number, each with its `dcnr pnode --misbehave` or ''. Misbehavior founds a test network."""


class LocalNetwork:
    """A network of child processes. ``with LocalNetwork(home) as net:`` starts them and waits until all are ready.

    ``home`` contains ``orchestrator/`` (then ``orchestrator-1/`` and so on), ``pnode-<i>/`` and, unless ``store`` is
    given, ``store/``; an existing one is continued. Raises :class:`Unavailable` with the end of a child's log if it
    cannot start; then no process is left.

    - ``community``: the processes form a community, as they do anyway if other machines reach an orchestrator.
    - ``gateway``: options of a `dcnr gateway` for this network; empty = there is none.
    - ``metrics``: the ``--metrics`` options of each orchestrator, and then of each PNode.
    - ``on_start``: called with each process when it is started and again when it is ready, but not for later restarts.
    """

    main: ClassVar[str] = "dcnr.cli.main"
    """The module that runs the processes."""

    def __init__(
        self,
        home: Path,
        pnodes: int = 3,
        threads: int = 1,
        *,
        store: str | None = None,
        community: bool = False,
        memory_bytes: int | None = None,
        gateway: Sequence[str] = (),
        metrics: Sequence[Sequence[str]] = (),
        on_start: Callable[[Child], None] = lambda child: None,
        orchestrator_setup: OrchestratorSetup | None = None,
        pnode_setup: PNodeSetup | None = None,
        fault_setup: FaultSetup | None = None,
    ) -> None:
        self.home = Path(home)
        self._pnodes_at_start, self._threads, self._memory_bytes = pnodes, threads, memory_bytes
        self._store = store or str(self.home / "store")
        self._gateway, self._metrics, self._on_start = gateway, dict(enumerate(metrics)), on_start
        self._orchestrator_setup = orchestrator_setup or OrchestratorSetup()
        self.pnode_setup = pnode_setup or PNodeSetup()
        """The setup of the PNodes that are started from now on."""
        self._faults = fault_setup or FaultSetup()
        listen = self._orchestrator_setup.listen
        self._listen = [listen] + [_ANY_PORT] * (self._orchestrator_setup.count - 1)
        """The address on which each orchestrator of the local network listens, by number."""
        self._community = community or bool(self._faults.untrusted) or not listen.startswith(LOOPBACK)
        self._commands = [_ANY_PORT if listen.startswith(LOOPBACK) else f"127.0.0.1:{listen.rpartition(':')[2]}"]
        """Loopback addresses on which the orchestrators of a community accept commands from this machine."""
        self._invite = self._untrusted_invite = ""
        """Invites with which trusted and untrusted PNodes join a community."""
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

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        try:
            self._exit_stack.enter_context(FORK_SERVERS.hold())
            if self._pnodes_at_start:  # To load torch takes longest.
                FORK_SERVERS.prepare(self._environment(), computing(self._threads, self.pnode_setup.portable))
            if self._faults.cuttable:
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
                if self._faults.untrusted:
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
        """Start a process in place of another, which is killed if it still runs. Does not wait until it is ready."""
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
        """Send SIGTERM to all processes, orchestrators last, so that they can leave, and then SIGKILL to the rest."""
        for children in ([*self.gateways, *self.pnodes], self.orchestrators):
            deadline = time.monotonic() + _STOP_TIMEOUT_S
            for child in children:
                child.request_stop()
            for child in children:
                try:
                    child.reap(max(0.1, deadline - time.monotonic()))
                except subprocess.TimeoutExpired:
                    child.kill()
        self.orchestrators, self.pnodes, self.gateways = [], [], []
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
        setup = self._orchestrator_setup
        # Several orchestrators find each other in the store.
        options = as_arguments(
            listen=self._listen[number],
            store=self._store,
            commands=self._community and self._commands[number],
            charter=setup.charter.absolute() if setup.charter else self._test_charter(),
            mirror=setup.mirror,
            upnp=setup.upnp,
            no_split_for_speed=not setup.split_for_speed,
            data_from=setup.data_from or None,
        )
        name = f"orchestrator-{number}" if number else "orchestrator"
        return self._spawn(name, ["orchestrator", *options, *self._metrics.get(number, ())])

    def _test_charter(self) -> Path | None:
        """The charter of a test network, which names the first orchestrator; ``None`` = no PNode misbehaves."""
        if not any(self._faults.untrusted.values()):
            return None
        file = self.home / "charter.json"
        if not file.exists():
            key = _output("identity", "show", "--home", str(self.home / "orchestrator")).strip()
            _output("charter", "new", "--name", "test", "--test", "--orchestrator", key, "--output", str(file))
        return file

    def _spawn_pnode(self, number: int) -> Child:
        setup, untrusted, switch, name = self.pnode_setup, self._faults.untrusted, self._switch, f"pnode-{number}"
        invite = self._untrusted_invite if number in untrusted else self._invite
        machine = setup.name or ("" if self._community else socket.gethostname()[:_HOST_CHARACTERS])
        pnode_name = machine and f"{machine}-{setup.first_number + number}"
        options = as_arguments(
            bootstrap=not invite and self.address,
            threads=self._threads,
            memory=self._memory_bytes,
            listen=setup.listen,
            portable=setup.portable,
            misbehave=untrusted.get(number) or None,
            http_proxy=switch and f"http://{name}@{switch.address}",
            data_from=None if switch else self._orchestrator_setup.data_from or None,
            store=not (switch or number in untrusted or self._store.startswith("s3://")) and self._store,
        )
        gpu = as_arguments(device=setup.device, gpu_memory=setup.gpu_memory_bytes or None, gpu=setup.gpu)
        options += ["--device", "cpu"] if number else gpu
        options += [f"--name={pnode_name}"] if pnode_name else []
        arguments = ["pnode", *self._metrics.get(len(self._listen) + number, ()), *setup.arguments, *options]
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
        """Start a child. ``without``: a prefix of variables that it does not get; ``secrets``: variables for it."""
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
            ended = f"{child.title} ended with exit code {child.process.returncode} before it was ready"
            raise Unavailable(f"{ended}:\n{child.log_tail()}")
        self.record()


def as_arguments(**values: object) -> list[str]:
    """Spells options for a child. ``True`` gives a switch; ``None`` and ``False`` leave the option out."""
    words: list[str] = []
    for name, value in values.items():
        if value is not None and value is not False:
            words += [f"--{name.replace('_', '-')}", *([] if value is True else [str(value)])]
    return words


def _invite(address: str, *, trusted: bool) -> str:
    """Get an invite from an orchestrator of this machine. ``trusted``: this user certifies the PNodes that join."""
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
    """Run a `dcnr` command in a child process, because this one must not load gRPC, and return its stdout."""
    with FORK_SERVERS.running("dcnr.cli.main", arguments, os.environ, ORCHESTRATOR) as (process, errors):
        if process.wait(_READY_TIMEOUT_S) != 0:  # Its few lines fit into the pipe.
            raise Unavailable(f"`dcnr {' '.join(arguments[:2])}` failed: {errors()}")
        return process.stdout.read().decode()


def _read_first_line(stdout: IO[bytes], lines: queue.Queue[bytes]) -> None:
    """Pass on the first line (empty if the child ended before it), then read on, so that the pipe never fills."""
    with stdout:
        lines.put(stdout.readline())
        while stdout.read(1 << 16):
            pass
