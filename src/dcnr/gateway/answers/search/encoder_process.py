"""The child process of :class:`dcnr.gateway.answers.search.encoder.Encoder`. Its arguments are the encoder file, the threads and the priority.

A request is a ``DATA`` frame with a JSON list of texts. Its reply is a ``DATA`` frame with the float32 vectors, whose number is their
dimension, or an ``END`` frame with the reason why the process ends.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from dcnr.base.json_documents import parsing
from dcnr.base.platform import allocator, machine, processes
from dcnr.base.platform.durable import open_file
from dcnr.errors import DCNRError
from dcnr.runtime.driver import frames
from dcnr.runtime.process.child import open_pipes
from dcnr.runtime.process.kernel_choice import KERNEL_CACHE, chosen_target


def main() -> None:
    path, threads, priority = sys.argv[1:]
    if priority == "background":
        processes.lower_priority()
        processes.lower_thread_priority()
    # These libraries would start a thread for each core.
    os.environ.update(OPENBLAS_NUM_THREADS="1", TOKENIZERS_PARALLELISM="false")
    pipes = open_pipes()
    try:
        _serve(pipes, Path(path), int(threads))
    except (DCNRError, OSError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        pipes.send(frames.END, data=reason.encode(errors="replace"), flush=True)


def _serve(pipes: frames.Pipes, path: Path, threads: int) -> None:
    from dcnr.compute.inference.encoder import EncoderModel
    from dcnr.compute.inference.encoder_file import EncoderFile
    from dcnr.compute.kernels.target import NATIVE, cache_in, find_target

    if folder := os.environ.get(KERNEL_CACHE, machine.cache_folder(os.environ) / "kernels"):
        cache_in(Path(folder))
    with parsing("encoder file"):
        file = EncoderFile(open_file(path))
    allocator.return_freed_memory()  # Parsing the tokenizer has taken twice its size. LLVM is loaded only now.
    model = EncoderModel(file, find_target(chosen_target() or NATIVE), threads)
    while True:
        _, _, texts = pipes.inbox.get()
        pipes.send(frames.DATA, file.config.dim, model.encode(json.loads(texts)).tobytes(), flush=True)


if __name__ == "__main__":
    main()
