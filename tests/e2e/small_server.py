"""A rented server: its commands are new programs of an account without privileges, and share 1 GiB of memory."""

import mmap
import os
import shlex
import threading
from contextlib import suppress
from pathlib import Path

import psutil

from dcnr.devtools.namespaces import run
from tests.e2e.machines import Machine
from tests.waiting import until

MEMORY_BYTES = 1 << 30
SAMPLE_S = 0.1


def limited_cgroup(name):
    """A cgroup below this process's that has the server's memory; ``None`` where memory is not controlled by cgroups of version 1."""
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers == "memory":
            with suppress(OSError):
                folder = Path(f"/sys/fs/cgroup/memory{path}/{name}")
                folder.mkdir()
                (folder / "memory.limit_in_bytes").write_text(str(MEMORY_BYTES))
                return folder
    return None


def anonymous_bytes(pid):
    """Returns the resident memory of a process without that of files; 0 = it has ended."""
    with suppress(FileNotFoundError, ProcessLookupError), open(f"/proc/{pid}/statm", "rb", buffering=0) as file:
        _, resident, shared, *_ = file.read().split()
        return (int(resident) - int(shared)) * mmap.PAGESIZE
    return 0


def sizes_by_name(pids):
    """Returns the anonymous memory of each process, by its id and the beginning of its command line."""
    sizes = {}
    for pid in pids:
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            words, size = process.cmdline(), anonymous_bytes(pid)
            # Until it has started its program, a child shares the memory of its parent.
            if words != psutil.Process(process.ppid()).cmdline():
                sizes[f"{pid} {' '.join(Path(word).name[-12:] for word in words[1:6] if word[:1] != '-')}"] = size
    return sizes


class SmallServer(Machine):
    """``peak``: the anonymous memory in bytes of each process, at the sample with the largest sum. It is checked even without a cgroup."""

    def __init__(self, host, folder, *, programs, **options):
        super().__init__(host, folder, **options)
        self._programs = programs
        host.run("sysctl", "-w", "net.ipv4.ip_unprivileged_port_start=80")  # In place of systemd's capability.
        self.cgroup, self.peak = limited_cgroup(host.name), {}
        self._closed, self._sampler = threading.Event(), threading.Thread(target=self._sample, daemon=True)
        self._sampler.start()

    def start(self, line, *, python=False):
        assert not python
        # A namespace has a /sys of its own, without cgroups.
        limit = f"echo $$ >/proc/{os.getpid()}/root{self.cgroup}/cgroup.procs; " if self.cgroup else ""
        programs = shlex.quote(str(self._programs))  # Without systemctl, services stay in the namespace.
        return super().start(f"{limit}exec unshare --map-user=1000 --map-group=1000 env PATH={programs} {line}")

    def take_peak(self):
        """Returns the peak since the previous call."""
        peak, self.peak = self.peak, {}
        return peak

    def check_memory(self):
        """Checks and prints the peak since the previous call."""
        peak = self.take_peak()
        print(f"server: {sum(peak.values()) >> 20} MiB at most:", {name: size >> 20 for name, size in peak.items()})  # noqa: T201
        assert 0 < sum(peak.values()) < MEMORY_BYTES
        self.check_no_kill()

    def check_no_kill(self):
        if self.cgroup:
            assert "oom_kill 0" in (self.cgroup / "memory.oom_control").read_text(), "the server ran out of memory"

    def kill(self):
        """Ends all processes with SIGKILL, and nobody is told so: the host answers ARP as a router would, and drops all other packets."""
        chains = (
            f"chain {hook} {{ type filter hook {hook} priority filter; policy drop; }}" for hook in ("input", "output")
        )
        self.host.run("nft", "-f", "-", stdin="table inet dead {\n" + "\n".join(chains) + "\n}")
        until(self._kill_all)

    def close(self):
        self._closed.set()
        self._sampler.join()
        until(self._kill_all)
        if self.cgroup:
            until(lambda: not (self.cgroup / "tasks").read_text())
            self.cgroup.rmdir()
        super().close()

    def _pids(self):
        listed = (
            (self.cgroup / "cgroup.procs").read_text() if self.cgroup else run("ip", "netns", "pids", self.host.name)
        )
        return set(map(int, listed.split())) - {os.getpid()}

    def _kill_all(self):
        for pid in self._pids():
            with suppress(psutil.NoSuchProcess):
                psutil.Process(pid).kill()
        return not self._pids()

    def _sample(self):
        while not self._closed.wait(SAMPLE_S):
            pids = self._pids()
            if sum(map(anonymous_bytes, pids)) > sum(self.peak.values()):
                self.peak = max(self.peak, sizes_by_name(pids), key=lambda sizes: sum(sizes.values()))
