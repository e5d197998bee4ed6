"""Entry point of a serving process, which runs the inference engine for one model, one pipeline stage of it, or a base and its adapters.

``python -m dcnr.pnode.process.serving THREADS``; small models use fewer threads. The PNode (:mod:`dcnr.pnode.workers.serving.processes`) closes its standard
input to end it. It is a separate process so that a token never waits for a training task, and a crash of a kernel ends nothing else.
"""

from __future__ import annotations

import json
import logging
import os
import sys
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from dcnr.base.platform import allocator
from dcnr.errors import DCNRError
from dcnr.runtime.driver.frames import Pipes
from dcnr.runtime.process.child import open_pipes
from dcnr.runtime.process.kernel_choice import KERNEL_CACHE, KERNELS, chosen_target

if TYPE_CHECKING:
    from dcnr.compute.inference.compiler import Backend
    from dcnr.compute.inference.constraints.matcher import Vocabulary
    from dcnr.compute.inference.model_runner import ModelRunner
    from dcnr.model.model import Model
    from dcnr.pnode.workers.serving.loop import Codec
    from dcnr.pnode.workers.serving.stage import Stage

logger = logging.getLogger("dcnr")

FALLBACK = "torch serves many times more slowly, and only machines like this one give the same tokens"


class _ToPNode(logging.Handler):
    """Passes the warnings of the loading on to the PNode's log."""

    def __init__(self, pipes: Pipes) -> None:
        super().__init__(logging.WARNING)
        self._pipes = pipes

    def emit(self, record: logging.LogRecord) -> None:
        # With a progress, so that the PNode does not take the process for ready.
        self._pipes.report({"prepared": 0.0, "warning": record.getMessage()})


def main() -> int:
    pipes = open_pipes()
    try:
        _serve(pipes)
    except BrokenPipeError:
        os._exit(1)  # The PNode is gone, and a normal exit would flush the pipe again.
    except (DCNRError, OSError, ValueError, RuntimeError) as error:
        reason_code = error.reason_code if isinstance(error, DCNRError) else ""
        pipes.report({"failed": str(error) or type(error).__name__, "reason_code": reason_code})
    return 1


def _serve(pipes: Pipes) -> None:
    from dcnr.compute.inference.model_runner import load
    from dcnr.compute.inference.streamed_model import StreamedModel
    from dcnr.compute.kernels.target import cache_in
    from dcnr.model.analysis import analyse
    from dcnr.model.graph import from_canonical_json
    from dcnr.model.io import node_packages
    from dcnr.pnode.workers.serving.audit_loop import AuditLoop
    from dcnr.pnode.workers.serving.loop import EngineLoop, run_later_stage

    if folder := os.environ.get(KERNEL_CACHE):
        cache_in(Path(folder))
    codec = protobuf_codec()
    logger.addHandler(_ToPNode(pipes))
    settings = json.loads(pipes.inbox.get()[2])
    node_packages.install()
    written = analyse(from_canonical_json(settings["definition"].encode()))
    most = int(sys.argv[1])
    backend = serving_backend(written, settings["precision"], min(most, settings.get("threads") or most))
    if backend.fallback:
        logger.warning("the native kernels are not used: %s; %s", backend.fallback, FALLBACK)
    if settings.get("audits"):
        AuditLoop(StreamedModel(written, settings, backend), pipes, settings, load_vocabulary).run()
        return
    runner = load(written, settings, backend, lambda share: pipes.report({"prepared": share}))
    allocator.return_freed_memory()
    stage = _stage_of(runner, settings)
    if runner.stage:
        run_later_stage(stage, pipes)
        return
    loop = EngineLoop(runner, pipes, codec, settings.get("parser_bytes", 0), stage)
    if settings.get("gpu"):
        loop.use_gpu(written, settings)
    loop.run()


def _stage_of(runner: ModelRunner, settings: dict[str, Any]) -> Stage:
    from dcnr.pnode.workers.serving.stage import Stage

    if not settings.get("pipeline"):
        return Stage(runner)
    from dcnr.community.trust.stages import Pipeline
    from dcnr.pnode.workers.serving.lying_stage import LyingStage
    from dcnr.pnode.workers.serving.signing_stage import SigningStage
    from dcnr.runtime.driver.keys import open_key, verify

    pipeline, key = Pipeline.from_bytes(settings["pipeline"].encode()), open_key(Path(settings["key_file"]))
    if periods := settings.get("misbehave"):
        return LyingStage(runner, pipeline, key, verify, periods)
    return SigningStage(runner, pipeline, key, verify)


def serving_backend(written: Model, precision: str, most: int) -> Backend:
    """The backend of a replica with at most ``most`` threads. Torch gets one of a few usual counts, because its bits depend on it."""
    from dcnr.compute.inference.model_runner import threads_for
    from dcnr.compute.inference.serving_class import backend_for
    from dcnr.model.rewrite import SERVING, rewritten
    from dcnr.pnode.process.serving_threads import serving_threads

    backend = chosen_backend(precision, threads_for(written, serving_threads(most)))
    threads = threads_for(written, most)
    if threads > backend.threads and backend_for(rewritten(written, SERVING), backend).target is not None:
        return replace(backend, threads=threads)
    return backend


def chosen_backend(precision: str, threads: int) -> Backend:
    """The tested kernels for this CPU, or for the target that the environment variable :data:`KERNELS` names. Raises
    :class:`UsageError` if it names none."""
    from dcnr.compute.inference.compiler import Backend
    from dcnr.compute.inference.serving_class import find_backend

    if not (target := chosen_target()):
        return Backend(target=None, threads=threads, fallback=f"{KERNELS} is torch")
    return find_backend(precision, threads, target)


def protobuf_codec() -> Codec:
    from dcnr.pnode.workers.serving.loop import Codec
    from dcnr.runtime.transport.grpc.codec import from_proto, parse, to_proto
    from dcnr.runtime.transport.grpc.generated.messages_pb2 import Ask

    return Codec(
        lambda data: from_proto(parse(Ask, data)), lambda output: to_proto(output).SerializeToString(), load_vocabulary
    )


def load_vocabulary(data: bytes, size: int) -> Vocabulary:
    """Loads the first ``size`` tokens of a ``tokenizer.json`` for constrained decoding. Raises :class:`~dcnr.errors.InvalidData`."""
    from dcnr.compute.datasets.text.tokenizer import load_tokenizer
    from dcnr.compute.inference.constraints.matcher import Vocabulary

    tokenizer = load_tokenizer(data)
    tokens, special = tokenizer.token_bytes(size), tokenizer.special
    del tokenizer
    vocabulary = Vocabulary(tokens, special)
    allocator.return_freed_memory()  # Parsing the tokenizer has taken several times what remains.
    return vocabulary


if __name__ == "__main__":
    sys.exit(main())
