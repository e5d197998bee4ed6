"""Samples the memory of a PNode's service with all its processes, and the processor time of those that train."""

import re
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from dcnr.runtime.home.home_lock import named_user

SAMPLE_S = 0.2
RESOLUTION_BYTES = 4 << 20
"""Growth beyond the peak from which the PSS is read again."""
PROCESSOR_SHARE = 0.03
"""Share of one core that reading the PSS may take."""
TRAINING = ("contributing", "kernel_process")
_MAPPING = re.compile(rb"\n\w+-\w+ \S+ (\w+ \S+ (\d+)).*\n(?:.*\n)*?Rss: +(\d+) kB\nPss: +(\d+)")


def proportional_bytes(pids):
    """Returns the PSS of each process, as if they had the machine to themselves.

    The kernel also divides a library's pages among the processes of the other simulated machines. So each mapping of a file counts at
    least as much as one of ``pids`` has resident of it.
    """
    sizes, shares, resident = Counter(), defaultdict(Counter), Counter()
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):
            for place, inode, rss_kib, pss_kib in _MAPPING.findall(b"\n" + Path(f"/proc/{pid}/smaps").read_bytes()):
                if not int(inode):
                    sizes[pid] += int(pss_kib) << 10
                elif int(pss_kib):
                    shares[place][pid] += int(pss_kib) << 10
                    resident[place] = max(resident[place], int(rss_kib) << 10)
    for place, by_process in shares.items():
        scale = max(1, resident[place] / by_process.total())
        for pid, share in by_process.items():
            sizes[pid] += round(share * scale)
    return sizes


def role_of(words):
    """A short name for the process with this command line."""
    if "service" in words:
        return "watchdog" if "watch" in words else "pnode"
    modules = [word for word in words if word.startswith("dcnr.")]
    return modules[0].rpartition(".")[2].replace("main", "pnode") if modules else "other"


class PNodeMeter:
    """Reading the PSS walks the page tables. So only the RSS is read at each sample, and the PSS if that may have reached a new peak."""

    def __init__(self, machine):
        self._service = machine.state / "dcnr" / "services" / "join"
        self._lock, self._stopped = threading.Lock(), threading.Event()
        self._peak, self._measured_bytes, self._measured_rss = {}, 0, {}
        self._training_s = Counter()
        self.training = []
        """For each sample, its Unix time and the processor seconds of all training so far."""

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(1) as pool:
            sampling = pool.submit(self._keep_sampling)
            try:
                yield
            finally:
                self._stopped.set()
            sampling.result()

    def take_peak(self):
        """Returns the bytes of each process at the largest sum since the previous call."""
        with self._lock:
            self._sample()
            peak, self._peak = self._peak, {}
        return peak

    def _keep_sampling(self):
        pause_s = SAMPLE_S
        while not self._stopped.wait(pause_s):
            before_s = time.thread_time()
            with self._lock:
                self._sample()
            pause_s = max(SAMPLE_S, (time.thread_time() - before_s) / PROCESSOR_SHARE)

    def _sample(self):
        roles, rss = {}, {}
        for process, role in self._processes(named_user(self._service)):
            with suppress(psutil.NoSuchProcess):
                roles[process.pid], rss[process.pid] = role, process.memory_info().rss
                if role in TRAINING:
                    times = process.cpu_times()
                    self._training_s[process.pid] = times.user + times.system
        self.training.append((time.time(), self._training_s.total()))
        growth = sum(max(0, size - self._measured_rss.get(pid, 0)) for pid, size in rss.items())
        peak_bytes = sum(self._peak.values())
        if self._measured_bytes + growth > peak_bytes + RESOLUTION_BYTES:
            sizes = proportional_bytes(rss)
            self._measured_bytes, self._measured_rss = sizes.total(), rss
            if sizes.total() > peak_bytes:
                self._peak = {f"{pid} {roles[pid]}": size for pid, size in sizes.items()}

    def _processes(self, pid, parent_words=()):
        """Yields a process and its descendants, each with its role."""
        with suppress(psutil.NoSuchProcess, FileNotFoundError, ProcessLookupError):
            process = psutil.Process(pid)
            words = process.cmdline()
            if words == parent_words:  # Until it has started its program, a child shares the memory of its parent.
                return
            yield process, role_of(words)
            for children in Path(f"/proc/{pid}/task").glob("*/children"):
                for child in children.read_text().split():
                    yield from self._processes(int(child), words)
