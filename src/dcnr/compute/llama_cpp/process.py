"""The parent's side of :mod:`~dcnr.compute.llama_cpp.decoder_process`: every call has a deadline, and a failure ends the process."""

from __future__ import annotations

import json
import os
import re
import subprocess
import threading
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Any, Final, NoReturn

from dcnr.base.limits import LIMITS
from dcnr.base.platform import children, processes
from dcnr.compute.llama_cpp.devices import Device
from dcnr.errors import ComputeError

PROGRAM_VARIABLE: Final = "DCNR_GPU_DECODER"
"""Environment variable with which benchmarks and tests name another module for the child, such as a simulated GPU."""
_PROGRAM: Final = "dcnr.compute.llama_cpp.decoder_process"
_WAIT_S: Final = 0.25
"""A deadline is counted in waits of this length, so that the time for which the machine sleeps does not count."""
_EXIT_S: Final = 5.0
"""Time for which a killed process may take to free its memory. One that hangs in the driver may never end."""
_FOLDERS: Final = re.compile(r"(?<![\w.])(?:[A-Za-z]:)?[\\/](?:[^\\/'\"\n:]+[\\/])+")
_REASON_CHARACTERS: Final = 300


_Reply = tuple[dict[str, Any], bytes]


class GpuProcess:
    """A process with llama.cpp's library. Any thread may use it. Its methods raise :class:`ComputeError`."""

    def __init__(self) -> None:
        try:
            self._child = children.start(os.environ.get(PROGRAM_VARIABLE) or _PROGRAM, ())
        except OSError as error:
            raise ComputeError(f"its process could not be started: {error.strerror}") from error
        self._replies = SimpleQueue[_Reply | None]()
        self.lock = threading.RLock()
        """Held during a call. A thread that holds it for several calls keeps those of other threads out."""
        self.pid = self._child.pid
        self.failure = ""
        """Why the process has ended; '' = it runs."""
        threading.Thread(target=self._read, name="gpu replies", daemon=True).start()

    def open(self, device: str) -> Device:
        """Loads the library, and returns the device that ``--device`` means."""
        return Device(*self.call("open", device, deadline_s=LIMITS.gpu_start_s))

    def call(self, method: str, *arguments: object, deadline_s: float = LIMITS.gpu_patience_s) -> Any:
        """Calls a method of :class:`~dcnr.compute.llama_cpp.llama_model.LlamaModel`, and returns its result."""
        return self.exchange(method, *arguments, deadline_s=deadline_s)[0]

    def exchange(self, method: str, *arguments: object, deadline_s: float) -> tuple[Any, bytes]:
        """Like :meth:`call`, but also returns the logits of a step."""
        with self.lock:
            if self.failure:
                raise ComputeError(self.failure)
            with suppress(OSError, ValueError):  # The reader finds out how the process has ended.
                self._child.stdin.write(json.dumps([method, *arguments]).encode() + b"\n")
                self._child.stdin.flush()
            if (reply := self._wait(deadline_s)) is None:
                if (code := self._child.poll()) is not None:
                    self.fail(f"its process has crashed ({processes.exit_reason(code)})")
                self.fail(f"it did not answer within {deadline_s:.0f} s")
            head, logits = reply
            if "error" in head:  # Other machines see the reason, but not the volunteer's folders.
                self.fail(_FOLDERS.sub("", head["error"])[:_REASON_CHARACTERS])
            return head["result"], logits

    def fail(self, reason: str) -> NoReturn:
        self.close(reason)
        raise ComputeError(self.failure)

    def close(self, reason: str = "it was turned off") -> None:
        """Ends the process, which frees the GPU's memory."""
        self.failure = self.failure or reason
        self._child.kill()
        with suppress(subprocess.TimeoutExpired):
            self._child.wait(_EXIT_S)

    def _wait(self, deadline_s: float) -> _Reply | None:
        for _ in range(round(deadline_s / _WAIT_S)):
            with suppress(Empty):
                return self._replies.get(timeout=_WAIT_S)
            if self.failure:
                break
        return None

    def _read(self) -> None:
        with suppress(OSError, ValueError):
            for line in self._child.stdout:
                head = json.loads(line)
                if len(logits := self._child.stdout.read(head["size"])) == head["size"]:
                    self._replies.put((head, logits))
        children.end(self._child)
        self._replies.put(None)
