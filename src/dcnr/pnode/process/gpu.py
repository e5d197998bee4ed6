"""A PNode's GPU: the choice of ``--device``, and the child process that alone uses it (``python -m dcnr.pnode.process.gpu``).

A GPU's errors are permanent in a process, and its driver may hang or crash, so every call has a deadline. Importing this module loads no torch.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import logging
import os
import sys
import threading
from concurrent.futures import Future
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path

from dcnr.base.limits import LIMITS
from dcnr.base.platform import children
from dcnr.base.platform.durable import read_file, replacing
from dcnr.errors import ComputeError, UsageError
from dcnr.protocol.machine import Computed
from dcnr.runtime.driver import frames
from dcnr.runtime.driver.ports import Parcel
from dcnr.runtime.process.child import open_pipes

logger = logging.getLogger("dcnr.pnode.process.main")

STATUS = "gpu.json"
"""File in a PNode's home with the newest :class:`GpuReport`, for ``dcnr doctor``."""
_REASON_CHARACTERS = 200
_NVIDIA_DRIVER = "nvcuda.dll" if sys.platform == "win32" else "libcuda.so.1"
"""The library that CUDA's runtime loads."""


def check_serving_device(device: str, *, gpu: bool) -> None:
    """Raises :class:`UsageError` if ``--gpu`` and ``--device`` contradict each other."""
    if gpu and device == "cpu":
        raise UsageError("--gpu needs a GPU, and --device cpu names none: leave out one of them")
    if not gpu and device.startswith("vulkan"):
        raise UsageError(f"--device {device} can only serve: add --gpu")


def may_have_gpu(device: str) -> bool:
    """Whether ``device`` names a GPU for torch, or is ``auto`` on a machine where torch might find one."""
    if device != "auto":
        return device != "cpu" and not device.startswith("vulkan")
    import torch

    # PyPI's torch for Linux is built for CUDA, and the process that looks for a GPU takes seconds to import it.
    return _has_nvidia_driver() if torch.version.cuda else is_torch_built_for_gpus()


def is_torch_built_for_gpus() -> bool:
    """Whether the installed torch supports CUDA, ROCm or MPS."""
    import torch

    return bool(torch.backends.cuda.is_built() or torch.backends.mps.is_built())  # type: ignore[no-untyped-call]


def _has_nvidia_driver() -> bool:
    """Whether the library of NVIDIA's driver loads. None of its functions is called, so no GPU is touched."""
    try:
        ctypes.CDLL(_NVIDIA_DRIVER)
    except OSError:
        return False
    return True


@dataclass(frozen=True, slots=True, kw_only=True)
class GpuReport:
    """The result of a GPU's self-test, or its later failure."""

    device: str
    name: str = ""
    memory_bytes: int = 0
    """The memory that DCNR may use."""
    gflops: float = 0.0
    errors: dict[str, float] = field(default_factory=dict)
    """The largest difference from the CPU in each test, as a share of the tolerance."""
    failure: str = ""
    reason_code: str = ""

    def save(self, home: Path) -> None:
        with contextlib.suppress(OSError), replacing(home / STATUS, durable=False) as file:
            file.write(json.dumps(asdict(self)).encode())

    @staticmethod
    def load(home: Path) -> GpuReport | None:
        """Returns the report in a PNode's home; ``None`` = it has none that this version can read."""
        try:
            return GpuReport(**json.loads(read_file(home / STATUS)))
        except (OSError, ValueError, TypeError):
            return None


def examine(device: str, limit_bytes: int) -> GpuReport:
    """Runs the self-test of a GPU in a child process, within a deadline."""
    gpu = GpuProcess(device, limit_bytes)
    try:
        gpu.start()
    except ComputeError as error:
        return GpuReport(device=device, failure=str(error), reason_code=error.reason_code)
    finally:
        gpu.end()
    return gpu.report


class GpuProcess:
    """Handle of the child process of a GPU (a :class:`dcnr.pnode.workers.gpu.offload.Gpu`). Only one call may run at a time."""

    def __init__(self, device: str, limit_bytes: int, home: Path | None = None) -> None:
        """``home``: where the GPU's status is saved."""
        self._device, self._limit_bytes, self._home = device, limit_bytes, home
        self._process: children.ChildProcess | None = None
        self.report = GpuReport(device=device)
        self.waiting = False
        """Whether a call waits for the GPU, so that this process uses no CPU without hanging."""

    def start(self) -> None:
        from dcnr.pnode.workers.data_parallel.parcels import packed, unpacked

        if self._process is None:
            # Libraries that ignore torch's settings obey this one.
            environment = os.environ | {"NVIDIA_TF32_OVERRIDE": "0"}
            try:
                self._process = children.start("dcnr.pnode.process.gpu", (), environment)
            except OSError as error:
                raise ComputeError(f"its process could not be started: {error}") from error
        facts = unpacked(self.call(packed(("select", self._device, self._limit_bytes)), LIMITS.gpu_start_s))
        self.report = GpuReport(device=self._device, **facts)
        if self._home is not None:
            self.report.save(self._home)

    def call(self, parcel: Parcel, deadline_s: float) -> Parcel:
        process, reply = self._process, Future[Parcel]()
        if process is None:
            raise ComputeError("its process has ended")
        # In a thread, because a process that hangs in the driver may survive SIGKILL with its pipes open.
        threading.Thread(target=_exchange, args=(process, parcel, reply), name="gpu call", daemon=True).start()
        self.waiting = True
        try:
            return reply.result(deadline_s)
        except TimeoutError:
            self.end()
            raise ComputeError(f"it did not answer within {deadline_s:.0f} s") from None
        finally:
            self.waiting = False

    def end(self, failure: str = "", reason_code: str = "") -> None:
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            threading.Thread(target=children.end, args=(process,), name="gpu end", daemon=True).start()
        if failure and self._home is not None:
            logger.warning("GPU: the CPU takes over from the GPU for this session: %s", failure)
            if (saved := GpuReport.load(self._home)) is not None and saved.failure == failure:
                return  # A later worker process of the session gets only the text of this failure.
            replace(self.report, failure=failure, reason_code=reason_code).save(self._home)


def _exchange(process: children.ChildProcess, parcel: Parcel, reply: Future[Parcel]) -> None:
    try:
        frames.write_parcel(process.stdin, parcel)
        reply.set_result(frames.read_parcel(lambda: frames.read(process.stdout)))
    except ComputeError as error:
        reply.set_exception(error)
    except (OSError, ValueError, EOFError):
        reply.set_exception(ComputeError(f"its process has ended with code {process.wait()}"))


def main() -> int:
    """Runs the calls that arrive on stdin, and ends when that is closed, even if the GPU hangs."""
    pipes = open_pipes()
    import torch

    from dcnr.model.io import node_packages
    from dcnr.pnode.workers.gpu.server import GpuServer
    from dcnr.runtime.driver.worker import outcome

    torch.set_num_threads(1)
    node_packages.install()
    server = GpuServer()
    while True:
        done = outcome(server, 0, frames.read_parcel(pipes.inbox.get))
        if isinstance(done, Computed):
            frames.write_parcel(pipes.out, done.result)
        else:
            reason = done.reason.strip().partition("\n")[0][:_REASON_CHARACTERS]
            pipes.send(frames.END, data=frames.failure(reason, done.reason_code), flush=True)


if __name__ == "__main__":
    sys.exit(main())
