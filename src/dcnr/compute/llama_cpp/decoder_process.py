"""The child process that alone loads llama.cpp's library (``python -m dcnr.compute.llama_cpp.decoder_process``).

A GPU's driver may crash or hang, and only the end of a process surely frees its memory. Without NumPy or torch here, no other copy of the
C++ or OpenMP runtime conflicts with the library's. A call is a line of JSON, and so is its reply, which ``size`` bytes of logits follow.
"""

from __future__ import annotations

import ctypes
import json
import os
import threading
from contextlib import suppress
from queue import SimpleQueue
from typing import NoReturn

from dcnr.base.platform import processes
from dcnr.compute.llama_cpp.llama_model import LlamaModel, Step
from dcnr.errors import ComputeError


def serve(model: LlamaModel) -> NoReturn:
    """Carries out the calls that arrive on stdin, and ends when that is closed, even if the GPU hangs."""
    processes.ignore_interrupt()
    calls, stdin, stdout = SimpleQueue[bytes](), os.fdopen(processes.take_stdin(), "rb"), os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)

    def read() -> None:
        with suppress(OSError):
            for line in stdin:
                calls.put(line)
        os._exit(0)

    threading.Thread(target=read, name="calls", daemon=True).start()
    while True:
        reply, logits = _answer(model, *json.loads(calls.get()))
        try:
            stdout.writelines((json.dumps(reply | {"size": sum(map(len, logits))}).encode(), b"\n", *logits))
            stdout.flush()
        except OSError:
            os._exit(0)


def _answer(model: LlamaModel, method: str, *arguments: object) -> tuple[dict[str, object], list[bytes]]:
    try:
        result = getattr(model, method)(*arguments)
    except (ComputeError, OSError) as error:
        return {"error": str(error)}, []
    except (TypeError, ValueError, KeyError, ctypes.ArgumentError) as error:
        return {"error": f"this llama.cpp has changed its interface ({error}): upgrade DCNR"}, []
    if isinstance(result, Step):
        return {"result": result.seconds}, result.logits
    return {"result": result}, []


if __name__ == "__main__":
    serve(LlamaModel())
